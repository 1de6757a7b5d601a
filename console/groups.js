// The groups, highest lag first: all of them, or those of one topic.

import { get, SLOW_MS } from './api.js';
import { empty } from './dom.js';
import { counted } from './format.js';
import { history } from './lag.js';
import { list } from './list.js';

export const PAUSED = { text: 'paused', kind: 'warn' };
export const REBALANCING = { text: 'rebalancing', kind: 'warn' };
export const INCOMPLETE = 'Some groups may be missing: a broker that coordinates groups is unavailable, or runs an older release.';

/** @param {{ partitions: Position[] }} group */
export const lagOf = ({ partitions }) => partitions.reduce((sum, { lag }) => sum + (lag ?? NaN), 0);

/** @param {GroupRow} group @returns {Told} */
function state({ kind, members, lag, paused, rebalancing, stuck, dead_letters: dead }) {
  if (paused) return PAUSED;
  if (rebalancing) return REBALANCING;
  if (stuck) return { text: `no consumer for ${stuck}`, kind: 'bad' };
  if (lag === null) return { text: 'leader unreachable', kind: 'bad' };
  if (dead) return { text: counted(dead, 'dead letter'), kind: 'warn' };
  if (lag) return { text: 'behind', kind: 'warn' };
  return members || kind === 'queue' ? { text: 'up to date', kind: 'good' } : { text: 'no members', kind: 'quiet' };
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

/** @param {string} path @param {AbortSignal} signal @param {(group: GroupRow) => Cell[]} row */
async function load(path, signal, row) {
  /** @type {{ groups: GroupRow[], groups_complete: boolean }} */
  const found = await get(path, signal, SLOW_MS);
  return { rows: found.groups.map(row), warning: found.groups_complete ? '' : INCOMPLETE };
}

/** @param {string} topic to suggest @returns {Listed['none']} */
const none = (topic) => (text) => (text ? empty(`No group matches “${text}”.`) : empty('No groups to show. To create one, start a consumer:', `pubsub subscribe ${topic} --group-id NEW_GROUP`));

/** @type {View} */
export const groups = (main, signal) =>
  list(main, signal, {
    title: 'Groups',
    columns: ['Group', 'Kind', '#Members', '#Lag', 'Trend', 'State'],
    sortedBy: 3,
    none: none('demo-topic'),
    load: () => load('ui/groups', signal, (group) => [link(group), ...readers(group), group.lag, trend(group), state(group)]),
  });

/** Shows a topic's groups with their lag in it. There is no trend, because the history covers all of a group's topics. @type {(place: HTMLElement, signal: AbortSignal, topic: string) => void} */
export const groupsOf = (place, signal, topic) =>
  list(place, signal, {
    title: 'Groups',
    isTab: true,
    columns: ['Group', 'Kind', '#Members', '#Lag', 'State'],
    sortedBy: 3,
    none: none(topic),
    load: () => load(`ui/groups?${new URLSearchParams({ topic })}`, signal, (group) => [link(group), ...readers(group), group.lag, state(group)]),
  });
