// Up to 15 minutes of lag history.

import { h, line } from './dom.js';
import { count, duration } from './format.js';

/** Each broker reports 50 groups every 10 s. */
const [STEP_MS, STEPS_MAX, NAMED_MAX] = [10_000, 90, 50];

/** `rest` is how far others are behind, if that is known. @type {{ at: number, lags: Map<string, number>, rest: number }[]} */
const past = [];

/** @param {Load['lags']} found */
export function note(found) {
  if (Date.now() - (past.at(-1)?.at ?? 0) < STEP_MS) return;
  const lags = new Map();
  for (const { group_id: group, lag } of found) lags.set(group, (lags.get(group) ?? 0) + (lag ?? NaN));
  past.push({ at: Date.now(), lags, rest: found.length < NAMED_MAX ? 0 : NaN });
  past.splice(0, past.length - STEPS_MAX);
}

/** Draws a group's lag, from two samples on. @param {string} group @param {number} now */
export function history(group, now) {
  past.at(-1)?.lags.set(group, now);
  const lags = past.map(({ lags, rest }) => lags.get(group) ?? rest).filter((lag) => lag >= 0);
  if (lags.length < 2) return null;
  return h('span.history', line(lags, `Up to ${count(Math.max(...lags))}`), h('small', duration(lags.length * STEP_MS)));
}
