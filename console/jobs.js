// A work queue's open jobs.

import { change, get } from './api.js';
import { button, h } from './dom.js';
import { remembered } from './form.js';
import { counted } from './format.js';
import { loadJob, lookUpJob, nextAttempt, OPEN_STATES, stateOf } from './job.js';
import { pager } from './pager.js';
import { brief } from './record.js';
import { nameOf } from './selection.js';

/** @param {Queue} queue @param {AbortSignal} signal */
export function jobs(queue, signal) {
  const { path, topic, may } = queue;
  const previews = recordPreviews(queue, signal);

  /** @param {Place[]} [jobs] all waiting jobs if omitted */
  const retry = (jobs) => list.act(async () => `${counted((await change('POST', `${path}/retry`, { topic, jobs })).retried, 'job')} released for retry.`);

  /** @param {Job} job */
  function row(job) {
    const { partition, offset, state, cancelled, attempts, last_error: error, next_attempt_ms: due } = job;
    const place = nameOf(job);
    const name = { text: place, key: place, kind: 'link', press: () => lookUpJob(queue, signal, { partition, offset }) };
    const action = state === 'waiting' && !cancelled && { text: 'Retry now', label: `Retry now: ${place}`, press: () => retry([{ partition, offset }]) };
    return [name, ...previews.of(job), stateOf(job), attempts, error, due ? { text: nextAttempt(due), sort: due } : null, ...(may.manage ? [action || null] : [])];
  }

  /** @returns {PagedQuery} */
  function query() {
    const parameters = [['topic', topic]];
    if (!only.value) return { path: `${path}/jobs`, parameters, none: 'No open jobs. Jobs appear here while they are in flight or awaiting a retry.' };
    return { path: `${path}/jobs`, parameters: [...parameters, ['state', only.value]], none: `No job matches the state “${only.selectedOptions[0].text}”.` };
  }

  const options = Object.entries(OPEN_STATES).map(([value, { text }]) => h('option', { value }, text));
  const only = remembered(h('select', { name: 'state', 'aria-label': 'State', onchange: () => list.restart() }, h('option', { value: '' }, 'all states'), ...options));
  const list = pager(
    signal,
    {
      caption: 'Jobs',
      columns: ['Job', '~Key', '~Value', 'State', '#Attempts', '*Last error', 'Next attempt', ...(may.manage ? ['Action'] : [])],
      query,
      member: 'jobs',
      prepare: previews.load,
      row,
      refreshMs: 3_000,
    },
    only,
    button('Look up…', { onclick: () => lookUpJob(queue, signal) }),
    may.manage && button('Retry all now', { onclick: () => retry() }),
  );
  return list.element;
}

/** The list of jobs has no records, so each is looked up, once while its job is on the page. @param {Queue} queue @param {AbortSignal} signal */
function recordPreviews(queue, signal) {
  /** @type {Map<string, string[] | undefined>} */
  let previews = new Map();
  let topicId = '';

  /** @param {Job[]} jobs */
  async function load(jobs) {
    // In a recreated topic, the same offsets are other records.
    const { id } = await get(`admin/topics/${queue.topic}`, signal);
    const known = id === topicId ? previews : new Map();
    const found = await Promise.all(jobs.map((job) => known.get(nameOf(job)) ?? lookUp(job)));
    previews = new Map(jobs.map((job, at) => [nameOf(job), found[at]]));
    topicId = id;
  }

  /** A job is listed even if its record cannot be read now. The next refresh tries again. @param {Place} place */
  async function lookUp(place) {
    const found = await loadJob(queue, place, signal).catch(() => undefined);
    if (found) return found.record ? brief(found.record) : ['', '(removed)'];
  }

  return { load, of: (/** @type {Place} */ place) => previews.get(nameOf(place)) ?? ['', '(not loaded)'] };
}
