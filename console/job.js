// One job of a work queue: its state and its record, and cancelling it.

import { change, look, SLOW_MS } from './api.js';
import { confirmation, dialog } from './dialog.js';
import { button, h, put, say } from './dom.js';
import { form, input, labelled } from './form.js';
import { clock, count } from './format.js';
import { members } from './json.js';
import { parsePlace } from './position.js';
import { whole } from './record.js';

/** A redriven job has a partition from this one on, and its record is in the dead-letter topic. */
const REDRIVEN_PARTITION_FIRST = 1_000_000;

/** The states of a job that was delivered and is not finished. @type {Record<Job['state'], Told>} */
export const OPEN_STATES = { waiting: { text: 'awaiting retry', kind: 'warn' }, in_flight: { text: 'in flight' }, dead_lettering: { text: 'dead-lettering', kind: 'bad' } };

/** @type {Record<JobDetail['state'], Told>} */
const STATES = {
  ...OPEN_STATES,
  pending: { text: 'not delivered yet' },
  blocked: { text: 'waiting for an earlier job with its key', kind: 'warn' },
  finished: { text: 'finished: acknowledged, dead-lettered, cancelled or skipped' },
  removed: { text: 'removed from the log, so its outcome is unknown' },
};

/** Returns a job's state as a cell. @param {Pick<JobDetail, 'state' | 'cancelled'>} job @returns {Told} */
export const stateOf = ({ state, cancelled }) => (cancelled ? { ...STATES[state], text: `${STATES[state].text}, cancelled` } : STATES[state]);

/** Returns when a waiting job can be delivered again. @param {number} dueMs */
export const nextAttempt = (dueMs) => (dueMs > Date.now() ? clock(dueMs) : 'now');

/** Returns a job, and its record as the broker sent it. @param {Queue} queue @param {Place} place @param {AbortSignal} signal */
export async function loadJob({ path, topic }, { partition, offset }, signal) {
  const text = await (await look(`${path}/jobs/${partition}/${offset}?topic=${topic}`, signal, undefined, SLOW_MS)).text();
  /** @type {JobDetail} */
  const job = JSON.parse(text);
  return { job, record: job.record && members(text).record };
}

/** Opens a dialog that looks up jobs. @param {Queue} queue @param {AbortSignal} signal @param {Place} [first] a job to show at once */
export function lookUpJob(queue, signal, first) {
  const [found, outcome] = [h('div'), h('output')];

  /** @param {Place} place */
  async function show(place) {
    put(found);
    const { job, record: text } = await loadJob(queue, place, signal);

    const isOver = job.cancelled || job.state === 'finished' || job.state === 'removed';
    const action = queue.may.manage && !isOver && h('div.row', button('Cancel…', { class: 'bad', onclick: () => confirmCancel(place) }));
    const source = place.partition < REDRIVEN_PARTITION_FIRST ? { name: queue.topic } : undefined;
    const record = text && job.record && h('div.found', whole({ text, at: job.record.ts_ms }, source));
    put(found, facts(job), action, record);
  }

  /** @param {Place} place */
  function confirmCancel(place) {
    const effect = `Job ${place.partition}:${place.offset} will count as acknowledged in ${queue.group}, and will not be dead-lettered. A worker that has it is not interrupted. Other groups still receive the record.`;
    confirmation('Cancel the job', effect, async () => {
      say(outcome, await cancel(queue, place));
      await show(place).catch((error) => put(found, h('p.bad', error.message)));
    });
  }

  const partition = input('partition', { type: 'number', min: 0, value: first?.partition ?? 0, required: true });
  const ask = form(
    'Look up',
    async (given) => {
      say(outcome, '');
      const place = await parsePlace(`offset:${given('offset').trim()}`);
      partition.value = String(place.partition ?? given('partition'));
      return show({ partition: Number(partition.value), offset: Number(place.from) });
    },
    h('div.fields', labelled('Partition', partition), labelled('Offset', input('offset', { value: first?.offset, required: true }))),
  );
  dialog(`Job in ${queue.topic}`, ask, outcome, found);
  if (first) ask.requestSubmit();
}

/** @param {JobDetail} job */
function facts({ partition, offset, state, cancelled, attempts, last_error: error, next_attempt_ms: due }) {
  /** @type {(name: string, text: string, kind?: string) => HTMLElement} */
  const fact = (name, text, kind) => h('div', h('dt', name), h('dd', { class: kind }, text));
  const { text, kind } = stateOf({ state, cancelled });
  return h(
    'dl.job',
    fact('Job', `${partition}:${offset}`),
    fact('State', text, kind),
    attempts !== undefined && fact('Attempts', count(attempts)),
    due !== undefined && fact('Next attempt', nextAttempt(due)),
    error && fact('Last error', error),
  );
}

/** Cancels a job, and returns what became of it. @param {Queue} queue @param {Place} place */
async function cancel({ path, topic }, place) {
  /** @type {JobsCancelled} */
  const { cancelled, in_flight: inFlight } = await change('POST', `${path}/cancel`, { topic, jobs: [place] });
  const name = `${place.partition}:${place.offset}`;
  if (!cancelled) return `${name} was already finished.`;
  return inFlight ? `Cancelled ${name}. It finishes when its worker reports or times out.` : `Cancelled ${name}.`;
}
