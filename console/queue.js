// A group's work queue on one topic: its tabs, its state and lag, pausing, and its settings.

import { change, get, permitted, SLOW_MS, segment } from './api.js';
import { healthy } from './cluster.js';
import { button, h, put, say } from './dom.js';
import { editor } from './editor.js';
import { input, labelled, report, showWarnings } from './form.js';
import { counted, duration } from './format.js';
import { lagOf } from './groups.js';
import { jobs } from './jobs.js';
import { alter } from './preview.js';
import { deadLetters } from './redrive.js';
import { replay } from './replay.js';
import { DURATION, NUMBER } from './units.js';

/** Name, label, unit and hint of each setting. @type {[Setting, string, Unit, string][]} */
const FIELDS = [
  ['max_in_flight', 'Maximum jobs in flight', NUMBER, '0: no limit.'],
  ['max_in_flight_per_key', 'Jobs in flight per key', NUMBER, 'For unordered queues. 0: no limit.'],
  ['max_attempts', 'Maximum attempts', NUMBER, 'Then a job is dead-lettered. 0: no limit.'],
  ['ack_wait_ms', 'Visibility timeout', DURATION, 'Time to acknowledge or renew a job, such as 30s.'],
  ['backoff_initial_ms', 'Initial backoff', DURATION, 'Delay before the first retry, such as 500ms.'],
  ['backoff_multiplier', 'Backoff multiplier', NUMBER, 'Applied after each further failure.'],
  ['backoff_max_ms', 'Maximum backoff', DURATION, 'Longest delay between attempts, such as 1h30m.'],
  ['backoff_jitter_percent', 'Backoff jitter (%)', NUMBER, 'Shortens each delay at random, by up to this much.'],
  ['rate_limit', 'Rate limit (jobs)', NUMBER, 'Deliveries per period. 0: no limit.'],
  ['rate_period_ms', 'Rate period', DURATION, 'Such as 1s. Deliveries are spread evenly over it.'],
  ['dead_letter_retention_ms', 'Dead-letter retention', DURATION, 'Such as 14d, for all groups that use the dead-letter topic. 0: pending ones stay forever.'],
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
function status(queue) {
  const { path, topic, may } = queue;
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

  const again = may.manage && may.readJobs && button('Replay…', { onclick: () => replay(queue) });
  return { element: h('div', h('div.row', may.manage && toggle, again, state, stuck, lag, dead, outcome), warnings), show };
}

/** Returns whether a queue delivers jobs, or else why not. @param {Work} work */
function delivery({ paused, blocked }) {
  if (paused) return { text: 'Paused: workers get no jobs', kind: 'warn' };
  if (!blocked) return healthy('Running');
  return LIMITS.includes(blocked.cause) ? { text: `Limited: ${blocked.message}`, kind: 'warn' } : { text: `Blocked: ${blocked.message}`, kind: 'bad' };
}

/** @param {Queue} queue @param {Work} work @param {AbortSignal} signal */
function settings({ group, path, topic, may }, work, signal) {
  // A broker of the previous release reports only some.
  const known = FIELDS.filter(([field]) => field in work);
  const fields = known.map(([field, label, unit, hint]) => labelled(label, input(field, { required: true, ...(unit === NUMBER && limitsOf(field)) }), hint));
  const fair = 'fair' in work && h('div', h('label.check', input('fair', { type: 'checkbox' }), 'Keys take turns'));

  /** The queue as it was last loaded. */
  let now = work;

  async function load() {
    now = workOf(await get(path, signal, SLOW_MS), topic);
    const texts = known.map(([field, , unit]) => [field, now[field] === undefined ? '' : unit.print(now[field])]);
    return { ...Object.fromEntries(texts), fair: now.fair ? 'on' : '' };
  }

  /** @param {Record<string, string>} changes */
  async function save(changes) {
    const changed = known.filter(([field]) => field in changes);
    const numbers = await Promise.all(changed.map(async ([field, label, unit]) => [field, await unit.parse(changes[field].trim(), label)]));
    const values = { topic, ...Object.fromEntries(numbers), ...('fair' in changes && { fair: Boolean(changes.fair) }) };

    const force = () => change('PATCH', path, values);
    const ms = values.dead_letter_retention_ms;
    if (ms === undefined) return (await force()).warnings;

    const rule = ms ? `Dead letters will be deleted after ${DURATION.print(ms)}, even if they are pending.` : 'Pending dead letters will stay forever.';
    const about = [rule, `This applies to the whole topic ${now.dead_letter_topic}, so also to the dead letters of other groups.`];
    const mustAsk = ms > 0 && ms < (now.dead_letter_retention_ms || Infinity);
    const proposal = { configure_queue: { group, settings: values } };
    return (await alter({ title: `Change ${now.dead_letter_topic}`, proposal, force, about, mustAsk }, signal)).warnings;
  }

  return h('div.narrow', editor(signal, { load, save, mayChange: may.manage }, h('div.fields', ...fields, fair)));
}

/** @param {Setting} field */
const limitsOf = (field) => (field === 'backoff_multiplier' ? { type: 'number', min: 1, step: 'any' } : { type: 'number', min: 0 });
