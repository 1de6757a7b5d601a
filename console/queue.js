// A group's work queue on one topic: its tabs, its state and lag, pausing, and its settings.

import { change, get, permitted, SLOW_MS, segment } from './api.js';
import { healthy } from './cluster.js';
import { button, h, put, say } from './dom.js';
import { editor } from './editor.js';
import { input, labelled, report, showWarnings } from './form.js';
import { counted, duration } from './format.js';
import { lagOf } from './groups.js';
import { jobs } from './jobs.js';
import { deadLetters } from './redrive.js';

/** Name, label, minimum and hint of each setting. @type {[Setting, string, number, string][]} */
const FIELDS = [
  ['max_in_flight', 'Maximum jobs in flight', 0, '0: no limit.'],
  ['max_in_flight_per_key', 'Jobs in flight per key', 0, 'For unordered queues. 0: no limit.'],
  ['max_attempts', 'Maximum attempts', 0, 'Then a job is dead-lettered. 0: no limit.'],
  ['ack_wait_ms', 'Visibility timeout (ms)', 1_000, 'Time to acknowledge or renew a job.'],
  ['backoff_initial_ms', 'Initial backoff (ms)', 0, 'Delay before the first retry.'],
  ['backoff_multiplier', 'Backoff multiplier', 1, 'Applied after each further failure.'],
  ['backoff_max_ms', 'Maximum backoff (ms)', 0, 'Longest delay between attempts.'],
  ['backoff_jitter_percent', 'Backoff jitter (%)', 0, 'Shortens each delay at random, by up to this much.'],
  ['rate_limit', 'Rate limit (jobs)', 0, 'Deliveries per period. 0: no limit.'],
  ['rate_period_ms', 'Rate period (ms)', 1, 'Deliveries are spread evenly over it.'],
  ['dead_letter_retention_ms', 'Dead-letter retention (ms)', 0, 'For all groups that use the dead-letter topic. 0: pending ones stay forever.'],
];

/** The causes of a blocked queue that its owner has chosen, and that are therefore not faults. */
const LIMITS = ['max_in_flight', 'rate_limit'];

/**
 * Returns a group's queue, with what the user may do with it.
 * @param {string} group
 * @param {Work} work
 * @param {Permitted} onGroup
 * @param {AbortSignal} signal
 * @returns {Promise<Queue>}
 */
export async function queueOf(group, { topic, dead_letter_topic: deadTopic }, onGroup, signal) {
  const [onTopic, onDead] = onGroup.administer ? [onGroup, onGroup] : await Promise.all([topic, deadTopic].map((topic) => permitted({ topic }, signal)));
  const manage = onGroup.manage && (onTopic.read || onTopic.publish || onTopic.manage);
  const readJobs = onGroup.read && onTopic.read;
  return { group, topic, path: `groups/${segment(group)}`, may: { manage, redrive: onTopic.publish, readJobs, readDeadLetters: readJobs && onDead.read } };
}

/** @param {Group} group @param {string} topic */
function workOf(group, topic) {
  const work = group.work?.find((on) => on.topic === topic);
  if (!work) throw new Error(`The group no longer has a queue for ${topic}.`);
  return work;
}

/**
 * Returns a queue's head, and the content of its tab unless that is the offsets.
 * @param {Queue} queue
 * @param {Group} group
 * @param {string} tab
 * @param {AbortSignal} signal
 */
export function openQueue(queue, group, tab, signal) {
  const { topic, may } = queue;
  const offered = ['offsets', ...(may.readJobs ? ['jobs'] : []), ...(may.readDeadLetters ? ['dead-letters'] : []), 'settings'];
  const chosen = offered.includes(tab) ? tab : 'offsets';
  /** @type {(tab: string, topic: string) => string} */
  const link = (tab, topic) => `#/groups/${encodeURIComponent(queue.group)}/${tab}/${topic}`;
  const tabs = offered.map((to) => h('a', { href: link(to, topic), 'aria-current': to === chosen && 'page' }, to.replace('-', ' ')));
  const others = h('nav.topics', { 'aria-label': 'Queues' });
  const bar = status(queue);

  /** @param {Group} group @param {number} requestedAt */
  function show(group, requestedAt) {
    const topics = (group.work ?? []).map((on) => on.topic).sort();
    others.hidden = topics.length < 2;
    if (others.textContent !== `Queue:${topics.join('')}`) {
      put(others, 'Queue:', ...topics.map((to) => h('a', { href: link(chosen, to), 'aria-current': to === topic && 'page' }, to)));
    }
    bar.show(workOf(group, topic), requestedAt, group.partitions.filter((at) => at.topic === topic));
  }

  function content() {
    if (chosen === 'jobs') return jobs(queue, signal);
    if (chosen === 'dead-letters') return deadLetters(queue, signal);
    if (chosen === 'settings') return settings(queue, workOf(group, topic), signal);
  }

  return { head: h('div', others, bar.element, h('nav.tabs', { 'aria-label': queue.group }, ...tabs)), content: content(), show };
}

/** Shows whether the queue delivers jobs, its lag total, and the warnings about its settings. @param {Queue} queue */
function status({ path, topic, may }) {
  const [state, lag, outcome] = [h('span', { role: 'status' }), h('span.quiet'), h('output')];
  const [stuck, dead, warnings] = [h('span.bad', { hidden: true }), h('span.warn', { hidden: true }), h('div.warnings')];
  let [paused, changedAt] = [false, 0];
  const toggle = button('', { onclick: () => report(outcome, pause) });

  /** @param {Work} work */
  function draw(work) {
    const { text, kind = '' } = delivery(work);
    paused = Boolean(work.paused);
    // A queue that is stuck is running, but not well.
    state.className = kind === 'good' && !stuck.hidden ? '' : kind;
    say(state, text);
    say(toggle, paused ? 'Resume' : 'Pause');
  }

  async function pause() {
    draw(await change('PATCH', path, { topic, paused: !paused }));
    changedAt = performance.now();
  }

  /** @param {Work} work @param {number} since when `work` was requested @param {Position[]} partitions */
  function show(work, since, partitions) {
    const total = lagOf({ partitions });
    say(lag, Number.isNaN(total) ? `Unfinished jobs in ${topic}: unknown` : `${counted(total, 'unfinished job')} in ${topic}`);
    const stalled = Math.max(0, ...partitions.map((at) => at.stalled_ms ?? 0));
    stuck.hidden = !stalled;
    say(stuck, stalled ? `Stuck: no progress for ${duration(stalled)}` : '');
    dead.hidden = !work.pending_dead_letters;
    say(dead, `${work.pending_dead_letters_partial ? 'At least ' : ''}${counted(work.pending_dead_letters ?? 0, 'pending dead letter')}`);
    showWarnings(warnings, work.warnings);
    // A response from before the last change would undo it on the page.
    if (since > changedAt) draw(work);
  }

  return { element: h('div', h('div.row', may.manage && toggle, state, stuck, lag, dead, outcome), warnings), show };
}

/** Returns whether a queue delivers jobs, or else why not. @param {Work} work */
function delivery({ paused, blocked }) {
  if (paused) return { text: 'Paused: workers get no jobs', kind: 'warn' };
  if (!blocked) return healthy('Running');
  return LIMITS.includes(blocked.cause) ? { text: `Limited: ${blocked.message}`, kind: 'warn' } : { text: `Blocked: ${blocked.message}`, kind: 'bad' };
}

/** @param {Queue} queue @param {Work} work @param {AbortSignal} signal */
function settings({ path, topic, may }, work, signal) {
  // A broker of the previous release reports only some.
  const known = FIELDS.filter(([field]) => field in work);
  const fields = known.map(([field, label, min, hint]) => labelled(label, input(field, { type: 'number', min, step: field === 'backoff_multiplier' && 'any', required: true }), hint));
  const fair = 'fair' in work && h('div', h('label.check', input('fair', { type: 'checkbox' }), 'Keys take turns'));

  async function load() {
    const now = workOf(await get(path, signal, SLOW_MS), topic);
    return { ...Object.fromEntries(known.map(([field]) => [field, String(now[field] ?? '')])), fair: now.fair ? 'on' : '' };
  }

  /** @param {Record<string, string>} changes */
  async function save(changes) {
    const values = Object.entries(changes).map(([field, text]) => [field, field === 'fair' ? Boolean(text) : Number(text)]);
    return (await change('PATCH', path, { topic, ...Object.fromEntries(values) })).warnings;
  }

  return h('div.narrow', editor(signal, { load, save, mayChange: may.manage }, h('div.fields', ...fields, fair)));
}
