// How the cluster is: asked for once a second or so, for whichever view shows it.

import { every, get, learn, permitted } from './api.js';
import { note } from './lag.js';
import { greet } from './session.js';

const PAST_SECONDS = 180;

/** @type {Seen} */
const seen = { may: null, overview: null, down: [], lacksController: false, silentSince: 0, forbidden: false, into: [], out: [] };
/** @type {Set<(seen: Seen) => void>} */
const watchers = new Set();

/** Tells what is seen, now and after each look. @type {(signal: AbortSignal, tell: (seen: Seen) => void) => void} */
export function watch(signal, tell) {
  watchers.add(tell);
  signal.addEventListener('abort', () => watchers.delete(tell));
  tell(seen);
}

/** Calls `changed` when the results of the next four functions may have changed. @param {AbortSignal} signal @param {() => void} changed */
export function watchTrouble(signal, changed) {
  const summary = () => JSON.stringify([seen.down, seen.lacksController, unwritable()]);
  let former = summary();
  watch(signal, () => {
    if (summary() === former) return;
    former = summary();
    changed();
  });
}

/** Without a controller, nobody updates the metadata, which still has failed brokers as active, leading and in sync. */
export const lacksController = () => seen.lacksController;

/** @param {number} broker */
export const isDown = (broker) => seen.down.includes(broker);

/** Returns a good state, unless brokers cannot confirm it. @param {string} text @returns {Told} */
export const healthy = (text) => (seen.lacksController ? { text: 'unknown: no controller', kind: 'warn' } : { text, kind: 'good' });

/** Returns whether the overview names one of a topic's partitions as having a leader, but accepting no writes. @param {string} topic */
export const rejectsWrites = (topic) => unwritable().some((partition) => partition.startsWith(`${topic}/`));

function unwritable() {
  const health = seen.overview?.health;
  return [...(health?.partitions_below_min_isr.first ?? []), ...(health?.partitions_without_disk_space?.first ?? [])];
}

/** Returns the brokers that are down, including those that the metadata still has as active. @param {Overview} overview */
function downIn({ brokers, health }) {
  // A busy broker can miss the deadline for its load, so gossip must agree.
  const isSilent = (/** @type {Broker} */ { state, load, gossip }) => state !== 'fenced' && !load && gossip !== 'alive';
  return brokers.filter((broker) => health.brokers_down.includes(broker.broker_id) || isSilent(broker)).map((broker) => broker.broker_id);
}

/** Begins to look; less often while only the head of the page shows it. @param {() => boolean} isShown */
export function start(isShown) {
  let turn = 0;
  every(1_000, new AbortController().signal, async () => {
    if (turn++ % (isShown() && !seen.forbidden ? 1 : 3)) return;
    try {
      // Grants change, and so does the user if another tab signs in.
      if (!seen.may || !seen.overview || turn % 15 === 1) {
        const requestedAt = performance.now();
        seen.may = await permitted();
        greet(seen.may.subject, requestedAt);
      }
      /** @type {Overview | null} */
      const overview = seen.may.monitor ? await get('admin/overview') : null;
      if (overview) {
        learn(overview.brokers.map((broker) => broker.api_base));
        note(overview.brokers.flatMap((broker) => broker.load?.lags ?? []));
        if (seen.overview) measure(seen.overview.brokers, overview.brokers);
      }
      /** Every user may list the brokers. @type {{ brokers: Broker[] }} */
      const { brokers } = overview ?? (await get('admin/brokers'));
      const lacksController = !brokers.some((broker) => broker.controller);
      Object.assign(seen, { overview, down: overview ? downIn(overview) : [], lacksController, silentSince: 0, forbidden: !overview });
    } catch (/** @type {any} */ { status }) {
      if (status === 401) seen.may = null;
      if (status === 401 || status === 403) Object.assign(seen, { overview: null, down: [], lacksController: false, silentSince: 0, forbidden: true });
      else seen.silentSince ||= Date.now();
    }
    for (const tell of watchers) tell(seen);
  });
}

/** Makes rates of counts. @param {Broker[]} before @param {Broker[]} now */
function measure(before, now) {
  let [into, out] = [0, 0];
  for (const { broker_id: id, load } of now) {
    const former = before.find((broker) => broker.broker_id === id)?.load;
    // A process that was started again counts from zero.
    if (!load || !former || load.uptime_ms <= former.uptime_ms) continue;
    const seconds = (load.uptime_ms - former.uptime_ms) / 1_000;
    into += (load.records_published - former.records_published) / seconds;
    out += (load.records_read - former.records_read) / seconds;
  }
  seen.into = [...seen.into, into].slice(-PAST_SECONDS);
  seen.out = [...seen.out, out].slice(-PAST_SECONDS);
}
