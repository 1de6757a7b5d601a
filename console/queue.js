// A group's work queue on one topic: its tabs, its state and lag, pausing, and its settings.

import { change, permitted, segment } from './api.js';
import { button, h, put, say } from './dom.js';
import { form, input, labelled, report, showWarnings } from './form.js';
import { counted } from './format.js';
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
  ['dead_letter_retention_ms', 'Dead-letter retention (ms)', 0, 'For all groups that use the dead-letter topic. 0: no limit.'],
];

/** The causes of a blocked queue that its owner has chosen, and that are therefore not faults. */
const LIMITS = ['max_in_flight', 'rate_limit'];

/** Shows the queue that the address names, or else the group's first. @param {AbortSignal} signal @param {string[]} place */
export function queues(signal, [group, tab, topic]) {
  const head = h('div');
  /** @type {Awaited<ReturnType<typeof open>> | undefined} */
  let opened;

  /** Returns the tab's content, unless that is the offsets. @param {Group} seen @param {number} since when it was requested */
  async function show({ work: all = [], partitions }, since) {
    // Once shown, the buttons must stay with their topic.
    const work = all.find((on) => on.topic === topic) ?? (opened ? undefined : all[0]);
    head.hidden = !work;
    if (!work) return false;
    topic = work.topic;
    opened ??= await open(head, signal, [group, tab], work, all.map((on) => on.topic));
    opened.show(work, since, lagOf({ partitions: partitions.filter((at) => at.topic === topic) }));
    return opened.content;
  }

  return { head, show };
}

/** @param {HTMLElement} head @param {AbortSignal} signal @param {string[]} place @param {Work} work @param {string[]} topics */
async function open(head, signal, [group, tab], work, topics) {
  const { topic } = work;
  const [onGroup, onTopic, onDead] = await Promise.all([{ group }, { topic }, { topic: work.dead_letter_topic }].map((on) => permitted(on, signal)));
  const manage = onGroup.manage && (onTopic.read || onTopic.publish || onTopic.manage);
  const reads = onGroup.read && onTopic.read;
  /** @type {Queue} */
  const shown = { group, topic, path: `groups/${segment(group)}`, may: { manage, redrive: onTopic.publish } };
  const offered = ['offsets', ...(reads ? ['jobs'] : []), ...(reads && onDead.read ? ['dead-letters'] : []), 'settings'];
  const chosen = offered.includes(tab) ? tab : 'offsets';
  /** @type {(tab: string, topic: string) => string} */
  const link = (tab, topic) => `#/groups/${encodeURIComponent(group)}/${tab}/${topic}`;
  const tabs = offered.map((to) => h('a', { href: link(to, topic), 'aria-current': to === chosen && 'page' }, to.replace('-', ' ')));
  const others = topics.length > 1 && h('nav.topics', { 'aria-label': 'Queues' }, 'Queue:', ...topics.sort().map((to) => h('a', { href: link(chosen, to), 'aria-current': to === topic && 'page' }, to)));
  const bar = status(shown);
  put(head, others, bar.element, h('nav.tabs', { 'aria-label': group }, ...tabs));
  const content = chosen === 'jobs' ? jobs(shown, signal) : chosen === 'dead-letters' ? deadLetters(shown, signal) : chosen === 'settings' && settings(shown, work);
  return { content, show: bar.show };
}

/** Shows whether the queue delivers jobs, its lag total, and the warnings about its settings. @param {Queue} queue */
function status({ path, topic, may }) {
  const [state, lag, outcome] = [h('span', { role: 'status' }), h('span.quiet'), h('output')];
  const [dead, warnings] = [h('span.warn', { hidden: true }), h('div.warnings')];
  let [paused, changedAt] = [false, 0];
  const toggle = button('', { onclick: () => report(outcome, pause) });

  /** @param {Work} work */
  function draw(work) {
    const { text, kind } = delivery(work);
    paused = Boolean(work.paused);
    state.className = kind;
    say(state, text);
    say(toggle, paused ? 'Resume' : 'Pause');
  }

  async function pause() {
    draw(await change('PATCH', path, { topic, paused: !paused }));
    changedAt = performance.now();
  }

  /** @param {Work} work @param {number} since when `work` was requested @param {number} total */
  function show(work, since, total) {
    say(lag, `${counted(total, 'unfinished job')} in ${topic}`);
    dead.hidden = !work.pending_dead_letters;
    say(dead, `${work.pending_dead_letters_partial ? 'At least ' : ''}${counted(work.pending_dead_letters ?? 0, 'pending dead letter')}`);
    showWarnings(warnings, work.warnings);
    // A response from before the last change would undo it on the page.
    if (since > changedAt) draw(work);
  }

  return { element: h('div', h('div.row', may.manage && toggle, state, lag, dead, outcome), warnings), show };
}

/** Returns whether a queue delivers jobs, or else why not. @param {Work} work */
function delivery({ paused, blocked }) {
  if (paused) return { text: 'Paused: workers get no jobs', kind: 'warn' };
  if (!blocked) return { text: 'Running', kind: 'good' };
  return LIMITS.includes(blocked.cause) ? { text: `Limited: ${blocked.message}`, kind: 'warn' } : { text: `Blocked: ${blocked.message}`, kind: 'bad' };
}

/** @param {Queue} queue @param {Work} work */
function settings({ path, topic, may }, work) {
  const now = { ...work };
  // A broker of the previous release reports only some.
  const known = FIELDS.filter(([field]) => field in now);
  const fields = known.map(([field, label, min, hint]) => labelled(label, input(field, { type: 'number', min, step: field === 'backoff_multiplier' && 'any', value: now[field], required: true }), hint));
  const fair = input('fair', { type: 'checkbox', checked: now.fair });
  const controls = h('div.fields', ...fields, 'fair' in now && h('div', h('label.check', fair, 'Keys take turns')));
  if (!may.manage) return h('fieldset.narrow', { disabled: true }, controls);
  const warnings = h('div.warnings', { role: 'status' });
  const save = form(
    'Save',
    async (given) => {
      showWarnings(warnings);
      /** @type {Record<string, number | boolean>} */
      const wanted = Object.fromEntries(known.filter(([field]) => Number(given(field)) !== now[field]).map(([field]) => [field, Number(given(field))]));
      if (fair.checked !== Boolean(now.fair)) wanted.fair = fair.checked;
      if (!Object.keys(wanted).length) return 'Nothing to change.';
      /** @type {Work} */
      const saved = await change('PATCH', path, { topic, ...wanted });
      Object.assign(now, wanted);
      showWarnings(warnings, saved.warnings);
      return 'Saved.';
    },
    controls,
  );
  return h('div.narrow', save, warnings);
}
