// The first view: whether the cluster is well, who does what, and what happened.

import { every, get, SLOW_MS } from './api.js';
import { isDown, watch } from './cluster.js';
import { h, line, put, say } from './dom.js';
import { bytes, clock, count, counted, rate } from './format.js';
import { table } from './table.js';

const [EVENTS_MAX, LINES_MAX] = [500, 50];
/** The most groups with dead letters that are named. */
const GROUPS_MAX = 3;

/** Says in one sentence how the cluster is. @param {Overview} overview @param {number[]} down */
function verdict({ controller, electing, health, brokers }, down) {
  const voters = brokers.filter(({ voter }) => voter);
  const canElect = 2 * voters.filter(({ broker_id: id }) => !down.includes(id)).length > voters.length;
  if (controller === null) return electing && canElect ? 'Electing a controller' : 'No controller';
  return { ok: down.length ? 'Degraded' : 'Healthy', degraded: 'Degraded', down: 'Some partitions reject writes' }[health.status];
}

/** Says what is wrong, and what comes of it. @param {Overview} overview @param {number[]} down */
function reasons({ controller, health }, down) {
  const some = (/** @type {Troubled} */ { count: number, first }, /** @type {string} */ what) =>
    number && `${counted(number, 'partition')} ${what}: ${first.slice(0, 5).join(', ')}${number > 5 ? ' …' : ''}`;
  return [
    controller === null && 'Topics can’t be changed until a majority of the voters is up.',
    down.length > 0 && `No response from ${down.length > 1 ? 'brokers' : 'broker'} ${down.join(', ')}.`,
    controller === null && down.length > 0 && 'Publishes and reads can fail in every partition with a replica on a broker that is down.',
    some(health.partitions_without_leader, 'without a leader'),
    some(health.partitions_below_min_isr, 'with too few in-sync replicas to accept writes'),
    health.partitions_without_disk_space && some(health.partitions_without_disk_space, 'without disk space'),
    some(health.partitions_with_replicas_behind, 'with a replica out of sync'),
    ...(health.warnings ?? []),
  ].filter(Boolean);
}

/** @param {Broker} broker */
function row({ broker_id: id, controller, state, gossip, leads, holds, load }) {
  const sized = (/** @type {number} */ size, isBad = false) => ({ text: bytes(size), sort: size, kind: isBad ? 'bad' : '' });
  return [
    { text: `Broker ${id}`, sort: id, kind: controller ? 'controller' : '' },
    isDown(id) ? { text: 'not responding', kind: 'bad' } : { text: state, kind: state !== 'active' ? 'bad' : load ? 'good' : '' },
    { text: gossip ?? 'unknown', kind: gossip === 'alive' ? '' : 'bad' },
    isDown(id) ? null : leads,
    holds,
    load && sized(load.file_bytes),
    // With less than that it refuses records.
    load && sized(load.free_bytes, load.free_bytes < load.free_bytes_min),
  ];
}

/** Tells what happened, to what, and how it is now. @param {Happened} event */
function parts({ event, topic, partition, broker, epoch, leader, before, isr, cause, replicas, changed }) {
  const about = topic ? [topic, partition].filter((part) => part !== undefined).join('/') : broker ? `Broker ${broker}` : '';
  const now = leader === undefined ? (isr ?? replicas ?? changed ?? []).join(', ') : `${before ?? 'none'} → ${leader ?? 'none'}`;
  const why = cause?.replaceAll('_', ' ') ?? (epoch && `epoch ${epoch}`);
  return [event.replaceAll('_', ' ').replace('isr', 'ISR'), about, now + (why ? ` (${why})` : '')];
}

/** Shows events as they happen, the newest first. @param {HTMLElement} place @param {AbortSignal} signal */
function follow(place, signal) {
  let after = '';
  every(1_000, signal, async () => {
    if (place.parentElement?.hidden) return;
    const page = await get(`admin/events?limit=${EVENTS_MAX}${after}`, signal);
    // Another broker tells what it saw itself.
    after = page.reset ? '' : `&after=${page.last_id}`;
    if (page.reset) put(place);
    for (const event of page.events) {
      // What many partitions have in common is one line.
      const key = event.event + (event.partition === undefined ? event.id : Math.round(event.at_ms / 1_000));
      const line = /** @type {any} */ (document.getElementById(key)) ?? h('li', { id: key });
      const [what, about, now] = parts(event);
      line.value += 1;
      const told = line.value > 1 ? [what, `${line.value} partitions`] : [what, about, now];
      if (/fenced|silent|rolled_back/.test(event.event) || event.leader === null) line.className = 'bad';
      put(line, h('time', clock(event.at_ms)), ...told.map((text) => h('span', text)));
      place.prepend(line);
    }
    while (place.children.length > LINES_MAX) place.lastChild?.remove();
  });
}

/** Names the groups with the most dead letters, which do not affect the cluster's health. @param {HTMLElement} place @param {AbortSignal} signal */
function followDeadLetters(place, signal) {
  every(15_000, signal, async () => {
    /** @type {{ groups: GroupRow[] }} */
    const { groups } = await get('ui/groups', signal, SLOW_MS);
    const failing = groups.map(({ group_id: name, dead_letters: dead = 0 }) => ({ name, dead })).filter(({ dead }) => dead > 0);
    failing.sort((one, other) => other.dead - one.dead);

    const links = failing.slice(0, GROUPS_MAX).map(({ name, dead }) => h('a', { href: `#/groups/${encodeURIComponent(name)}` }, `${count(dead)} in ${name}`));
    const others = failing.length - links.length;
    put(place, h('span.warn', 'Pending dead letters:'), ...links, others > 0 && `and in ${counted(others, 'more group')}`);
    place.hidden = !failing.length;
  });
}

/** @type {View} */
export function overview(main, signal) {
  const [title, why, events] = [h('h1', { tabindex: -1 }, 'Overview'), h('div.reasons'), h('ol')];
  const numbers = ['In', 'Out', 'Controller', 'Topics'].map((name) => ({ name, value: h('strong', '–'), more: h('small') }));
  const shown = numbers.map(({ name, value, more }) => h('div', h('dt', name), h('dd', value, more)));
  const brokers = table('Brokers', ['Broker', 'State', 'Gossip', '#Leaders', '#Replicas', '#Data', '#Disk free']);
  const dead = h('p.row', { hidden: true });
  let followsDeadLetters = false;
  const body = h('div', why, dead, h('dl.numbers', ...shown), h('h2', 'Brokers'), brokers.element, h('h2', 'Events'), events);
  put(main, title, body);
  watch(signal, ({ may, overview: seen, down, silentSince, into, out }) => {
    if (may && !may.monitor) return location.replace('#/topics');
    body.hidden = !seen;
    body.classList.toggle('stale', Boolean(silentSince));
    if (!seen) return say(title, 'Overview');
    if (!followsDeadLetters) followDeadLetters(dead, signal);
    followsDeadLetters = true;
    const flow = (/** @type {number[]} */ rates) => [rates.length ? rate(rates[rates.length - 1]) : '–', 'records/s', line(rates, 'Trend')];
    const now = [
      flow(into),
      flow(out),
      [seen.controller === null ? 'none' : `Broker ${seen.controller}`, `epoch ${seen.controller_epoch}`],
      [count(seen.topics), `${counted(seen.brokers.reduce((sum, broker) => sum + broker.leads, 0), 'partition')}, including internal ones`],
    ];
    now.forEach(([value, ...more], at) => {
      say(numbers[at].value, String(value));
      put(numbers[at].more, ...more);
    });
    say(title, silentSince ? 'Disconnected' : verdict(seen, down));
    say(why, reasons(seen, down).join('\n'));
    brokers.fill(seen.brokers.map(row));
  });
  follow(events, signal);
}
