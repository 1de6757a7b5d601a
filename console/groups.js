// The groups, highest lag first: all of them, or those of one topic.

import { get, SLOW_MS } from './api.js';
import { healthy } from './cluster.js';
import { empty, put, title } from './dom.js';
import { count, counted, duration } from './format.js';
import { history } from './lag.js';
import { list } from './list.js';

export const PAUSED = { text: 'paused', kind: 'warn' };
export const REBALANCING = { text: 'rebalancing', kind: 'warn' };
export const INCOMPLETE = 'Some groups may be missing: a broker that coordinates groups is unavailable, or runs an older release.';

/** @param {{ partitions: Position[] }} group */
export const lagOf = ({ partitions }) => partitions.reduce((sum, { lag }) => sum + (lag ?? NaN), 0);

/** @param {GroupRow} group @returns {Told} */
function state({ kind, members, lag, paused, rebalancing, stuck, stalled_ms: stalled }) {
  if (paused) return PAUSED;
  if (rebalancing) return REBALANCING;
  if (stuck) return { text: `no consumer for ${stuck}`, kind: 'bad' };
  if (lag === null) return { text: 'leader unreachable', kind: 'bad' };
  if (stalled) return { text: `stuck: no progress for ${duration(stalled)}`, kind: 'bad' };
  if (lag) return { text: 'behind', kind: 'warn' };
  return members || kind === 'queue' ? healthy('up to date') : { text: 'no members', kind: 'quiet' };
}

/** @param {GroupRow} group @returns {Cell} */
function deadLetters({ kind, dead_letters: dead = 0 }) {
  return dead || kind === 'queue' ? { text: count(dead), sort: dead, kind: dead ? 'warn' : '' } : null;
}

/** A queue's workers are not members, so it shows their jobs. @param {GroupRow} group @returns {Cell[]} */
function readers({ kind, members, in_flight: jobs = 0 }) {
  const names = { consumer: 'consumers', queue: 'work queue', both: 'consumers, work queue' };
  return [kind && names[kind], kind === 'queue' ? { text: `${counted(jobs, 'job')} in flight`, sort: jobs } : members];
}

/** @param {GroupRow} group */
const link = ({ group_id: name }) => ({ text: name, href: `#/groups/${encodeURIComponent(name)}` });

/** @param {GroupRow} group @returns {Told} */
const trend = ({ group_id: name, lag }) => ({ text: '–', sort: lag ?? NaN, draw: () => history(name, lag ?? NaN) });

/** @param {string} path @param {AbortSignal} signal */
async function load(path, signal) {
  /** @type {{ groups: GroupRow[], groups_complete: boolean }} */
  const found = await get(path, signal, SLOW_MS);
  return { entries: found.groups, warning: found.groups_complete ? '' : INCOMPLETE };
}

/** @param {string} topic to suggest */
const none = (topic) => empty('No groups to show. To create one, start a consumer:', `pubsub subscribe ${topic} --group-id NEW_GROUP`);

/** @type {View} */
export function groups(main, signal) {
  const all = list(signal, {
    caption: 'Groups',
    noun: 'group',
    columns: ['*Group', 'Kind', '#Members', '#Lag', 'Trend', '#Dead letters', '*State'],
    sortedBy: 3,
    none: () => none('demo-topic'),
    row: (group) => [link(group), ...readers(group), group.lag, trend(group), deadLetters(group), state(group)],
    load: () => load('ui/groups', signal),
  });
  put(main, title('Groups'), all);
}

/** Lists a topic's groups with their lag in it. There is no trend, because the history covers all of a group's topics. @param {string} topic @param {AbortSignal} signal */
export function groupsOf(topic, signal) {
  return list(signal, {
    caption: 'Groups',
    noun: 'group',
    columns: ['*Group', 'Kind', '#Members', '#Lag', '#Dead letters', '*State'],
    sortedBy: 3,
    none: () => none(topic),
    row: (group) => [link(group), ...readers(group), group.lag, deadLetters(group), state(group)],
    load: () => load(`ui/groups?${new URLSearchParams({ topic })}`, signal),
  });
}
