// One group's members, offsets, work queues and selectors.

import { describePermissions } from './access.js';
import { goAfter } from './address.js';
import { change, get, permitted, SLOW_MS, segment } from './api.js';
import { healthy } from './cluster.js';
import { button, empty, h, put, say, title } from './dom.js';
import { reworded } from './failure.js';
import { count, counted, duration } from './format.js';
import { lagOf, PAUSED, REBALANCING } from './groups.js';
import { history } from './lag.js';
import { previewDialog } from './preview.js';
import { openQueue, queueOf } from './queue.js';
import { resetGroup } from './reset.js';
import { resource } from './resource.js';
import { table } from './table.js';

/** The most partitions that are named for a member. */
const ASSIGNED_MAX = 8;

/** `requestedAt` is on the clock of `performance`. @typedef {{ group: Group, may: Permitted, queue?: Queue, requestedAt: number }} GroupPage */

/** @type {View} */
export function group(main, signal, [name, tab, addressed]) {
  const path = `groups/${segment(name)}`;
  const reset = button('Reset…', { onclick: () => resetGroup(name, topics) });
  const actions = h('div.row', { hidden: true }, reset, button('Delete…', { class: 'bad', onclick: () => remove(name, path) }));
  /** The topic of the queue that is shown. Its buttons must not move to another one. @type {string | undefined} */
  let topic;
  /** The topics that the group reads. @type {string[]} */
  let topics = [];

  /** @returns {Promise<GroupPage>} */
  async function load() {
    const requestedAt = performance.now();
    /** @type {[Group, Permitted]} */
    const [group, may] = await Promise.all([get(path, signal, SLOW_MS), permitted({ group: name }, signal)]);
    topics = [...new Set(group.partitions.map((at) => at.topic))];
    const all = group.work ?? [];
    topic ??= (all.find((work) => work.topic === addressed) ?? all[0])?.topic;
    const work = all.find((work) => work.topic === topic);
    return { group, may, queue: work && (await queueOf(name, work, may, signal)), requestedAt };
  }

  /** @param {HTMLElement} place @param {GroupPage} page @param {AbortSignal} signal */
  function open(place, { group, may, queue }, signal) {
    const [about, trend] = [h('span'), h('span')];
    const opened = queue && openQueue(queue, group, tab, signal);
    const progress = opened?.content ? undefined : offsets();
    put(place, h('p', { class: 'quiet row' }, about, trend), opened?.head, opened?.content, progress?.element);
    actions.hidden = !may.manage;
    signal.addEventListener('abort', () => actions.toggleAttribute('hidden', true));

    return (/** @type {GroupPage} */ { group, requestedAt }) => {
      say(about, describe(group, may));
      put(trend, history(name, lagOf(group)));
      opened?.show(group, requestedAt);
      progress?.show(group);
    };
  }

  function notFound() {
    topic = undefined;
    return empty(`The group ${name} does not exist. It may have been deleted, or have expired.`);
  }

  put(main, title(name, actions), resource(signal, { refreshMs: 2_000, load, identity: ({ may, queue }) => [may, queue], open, notFound }));
}

/** @param {Group} group @param {Permitted} may */
function describe(group, may) {
  const [lag, how] = [lagOf(group), group.assignment];
  const protocol = how?.client_side ? `client-side assignment (${how.protocol_type}/${how.assignor})` : how?.consumer_protocol && 'consumer protocol (KIP-848)';
  return [activity(group), `lag ${Number.isNaN(lag) ? 'unknown' : count(lag)}`, protocol, describePermissions(may)].filter(Boolean).join(' · ');
}

/** The group's offsets, its members or workers, and its selectors. */
function offsets() {
  const positions = table('Offsets', ['*Topic', '#Partition', '#Next', '#End', '#Lag', '*Consumer', '*State']);
  const members = table('Members', ['*Consumer', '*Partitions']);
  const work = table('Work', ['*Topic', '#In flight', '#Awaiting retry', '#Dead-lettering', '#Dead letters', '#Idle workers', '*Dead-letter topic']);
  const [heading, command, stored] = [h('h2'), h('code'), selectors()];
  const nobody = h('p.empty', 'No active consumers. To read without moving this group’s offsets:', command);

  /** @param {Group} group */
  function show(group) {
    positions.fill(group.partitions.map((at) => [topicLink(at.topic), at.partition, at.next_offset, at.high_watermark, at.lag, at.consumer_id ?? 'none', state(at, group)]));
    members.fill(group.members.map((member) => [member.consumer_id, assignment(member, group)]));
    work.fill((group.work ?? []).map(workRow));
    stored.show(group.selectors ?? []);

    const isQueue = Boolean(group.work?.length);
    say(heading, isQueue ? 'Workers' : 'Members');
    say(command, `pubsub subscribe ${group.partitions[0]?.topic ?? `'${group.selectors?.[0]?.topics ?? 'TOPIC'}'`}`);
    work.element.hidden = !isQueue;
    members.element.hidden = !group.members.length;
    nobody.hidden = isQueue || group.members.length > 0;
  }

  return { element: h('div', h('h2', 'Offsets'), positions.element, heading, work.element, members.element, nobody, stored.element), show };
}

/** @param {string} topic @returns {Told} */
const topicLink = (topic) => ({ text: topic, href: `#/topics/${topic}` });

/** @param {Position} position @param {Group} group @returns {Told} */
function state({ topic, lag, missed, stuck, stalled_ms: stalled }, { assignment: how, work }) {
  if (lag === null) return { text: 'leader unreachable', kind: 'bad' };
  if (missed) return { text: `missed ${counted(missed, 'offset')}, deleted by retention or a purge`, kind: 'bad' };
  if (work?.some((on) => on.topic === topic && on.paused)) return PAUSED;
  if ((stuck || stalled) && how?.rebalancing) return REBALANCING;
  if (stuck) return { text: 'stuck: no consumer', kind: 'bad' };
  if (stalled) return { text: `stuck: no progress for ${duration(stalled)}`, kind: 'bad' };
  return lag ? { text: 'behind', kind: 'warn' } : healthy('up to date');
}

/** @param {Member} member @param {Group} group */
function assignment({ assigned }, group) {
  if (!assigned.length) return group.assignment?.client_side ? '' : 'none (standby)';
  const named = assigned.slice(0, ASSIGNED_MAX).map(({ topic, partition }) => `${topic}/${partition}`);
  return named.join(', ') + (assigned.length > named.length ? ` and ${count(assigned.length - named.length)} more` : '');
}

/** @param {Work} work @returns {Cell[]} */
function workRow(work) {
  const destination = work.dead_letter_error ? { text: reworded(work.dead_letter_error), kind: 'bad' } : topicLink(work.dead_letter_topic);
  return [work.topic, work.out, work.retries, work.dying, deadLetters(work), work.waiting_workers, destination];
}

/** A queue's workers are not members, so it reports their jobs. @param {Group} group */
function activity({ members, work = [] }) {
  const jobs = work.reduce((sum, { out }) => sum + out, 0);
  const parts = [(members.length || !work.length) && counted(members.length, 'member'), work.length && `work queue · ${counted(jobs, 'job')} in flight`];
  return parts.filter(Boolean).join(' · ');
}

/** @param {string} name @param {string} path */
function remove(name, path) {
  const about =
    'Deletes the group’s offsets, queue settings and open jobs. Its topics keep their records. A consumer or worker that returns starts as a new group, so it can repeat or skip records.';
  const force = () => change('DELETE', path);
  previewDialog(`Delete ${name}`, about, { delete_group: { group: name } }, { action: 'Delete the group', force, done: (request) => goAfter(request, '#/groups') });
}

/** @param {Work} work @returns {Told} */
function deadLetters({ pending_dead_letters: pending = NaN, pending_dead_letters_partial: isPartial }) {
  return { text: `${count(pending)}${isPartial ? '+' : ''}`, sort: pending, kind: pending ? 'warn' : '' };
}

/** The selectors that a group has stored, with the settings that they give to matching topics. */
function selectors() {
  const shown = table('Selectors', ['*Topics', '*Default settings']);
  const about = h('p.quiet', 'A matching topic gets these settings before its first job is delivered. If several selectors set the same one, the selector that was stored last applies.');
  const element = h('section', { hidden: true }, h('h2', 'Selectors'), about, shown.element);

  /** @param {StoredSelector} selector */
  function row({ topics, defaults }) {
    const settings = Object.entries(defaults).map(([name, value]) => `${name}: ${typeof value === 'string' ? value : JSON.stringify(value)}`);
    return [topics, settings.join(', ') || 'none'];
  }

  /** @param {StoredSelector[]} stored */
  function show(stored) {
    element.hidden = !stored.length;
    shown.fill(stored.map(row));
  }

  return { element, show };
}
