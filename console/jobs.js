// A work queue's open jobs.

import { change } from './api.js';
import { button, h } from './dom.js';
import { counted } from './format.js';
import { lookUpJob, nextAttempt, OPEN_STATES, stateOf } from './job.js';
import { pager } from './pager.js';

/** @param {Queue} queue @param {AbortSignal} signal */
export function jobs(queue, signal) {
  const { path, topic, may } = queue;

  /** @param {Place[]} [jobs] all waiting jobs if omitted */
  const retry = (jobs) => list.act(async () => `${counted((await change('POST', `${path}/retry`, { topic, jobs })).retried, 'job')} released for retry.`);

  /** @param {Job} job */
  function row({ partition, offset, state, cancelled, attempts, last_error: error, next_attempt_ms: due }) {
    const place = `${partition}:${offset}`;
    const name = { text: place, key: place, kind: 'brief', press: () => lookUpJob(queue, signal, { partition, offset }) };
    const action = state === 'waiting' && !cancelled && { text: 'Retry now', label: `Retry now: ${place}`, press: () => retry([{ partition, offset }]) };
    return [name, stateOf({ state, cancelled }), attempts, error, due ? { text: nextAttempt(due), sort: due } : null, ...(may.manage ? [action || null] : [])];
  }

  const options = Object.entries(OPEN_STATES).map(([value, { text }]) => h('option', { value }, text));
  const only = h('select', { 'aria-label': 'State', onchange: () => list.restart() }, h('option', { value: '' }, 'all states'), ...options);
  const list = pager(
    signal,
    {
      caption: 'Jobs',
      columns: ['Job', 'State', '#Attempts', '*Last error', 'Next attempt', ...(may.manage ? ['Action'] : [])],
      path: () => `${path}/jobs?topic=${topic}${only.value && `&state=${only.value}`}`,
      member: 'jobs',
      row,
      none: 'No open jobs. Jobs appear here while they are in flight or awaiting a retry.',
      refreshMs: 3_000,
    },
    only,
    button('Look up…', { onclick: () => lookUpJob(queue, signal) }),
    may.manage && button('Retry all now', { onclick: () => retry() }),
  );
  return list.element;
}
