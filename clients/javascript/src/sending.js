// The options that apply to a whole publish request: its idempotency key and its delay.

import { Refused } from './errors.js';
import { TIME, checked, timeMs } from './options.js';

/** @typedef {import('./records.js').RecordOptions} RecordOptions */

/**
 * How a record is sent.
 * @typedef {{ idempotencyKey?: string, delayMs?: number, deliverAtMs?: number, isDelayed: boolean }} Sending
 */

const DELAY_MS_MAX = 30 * 24 * 3_600_000;
/** @type {Record<keyof RecordOptions, import('./options.js').Kind>} */
export const RECORD_OPTIONS = {
  idempotencyKey: [(value) => typeof value === 'string' && /^[!-~]{1,255}$/.test(value), '1 to 255 visible ASCII characters, without spaces'],
  delayMs: [(value) => Number(value) >= 0 && Number(value) <= DELAY_MS_MAX, 'a number of milliseconds, at most 30 days'],
  at: TIME,
};

/**
 * Returns how a record is sent; throws a TypeError for invalid options.
 * @param {RecordOptions} record
 * @param {{ delayMs?: number, acks: string }} producer
 * @returns {Sending}
 */
export function sendingOf(record, producer) {
  const given = { idempotencyKey: record.idempotencyKey, delayMs: record.delayMs, at: record.at };
  const { idempotencyKey, delayMs: own, at } = checked('a record', given, RECORD_OPTIONS);
  if (own !== undefined && at !== undefined) throw new TypeError('delayMs and at cannot be combined: pass one of them');
  const hasOwnDelay = Number(own) > 0 || at !== undefined;
  if (hasOwnDelay && producer.acks !== 'all') throw new TypeError(`acks is '${producer.acks}': a delay requires acks: 'all'`);
  if (at !== undefined) return { idempotencyKey, deliverAtMs: timeMs(at), isDelayed: true };
  // Brokers accept only whole numbers.
  const delayMs = Math.ceil(own ?? producer.delayMs ?? 0) || undefined;
  return { idempotencyKey, delayMs, isDelayed: delayMs !== undefined };
}

/**
 * Whether two records can be in one request. A delayed one cannot, because its id covers the whole request.
 * @param {Sending} one
 * @param {Sending} other
 */
export function canShare(one, other) {
  return !one.isDelayed && !other.isDelayed && (one.idempotencyKey === undefined) === (other.idempotencyKey === undefined);
}

/**
 * Returns a publish request with an idempotency key, which makes it safe to repeat.
 * @param {import('./transport.js').Request} request
 * @param {string} idempotencyKey
 * @returns {import('./transport.js').Request}
 */
export function withKey(request, idempotencyKey) {
  // Brokers of 0.2.0 would ignore the header and store duplicates, but they reject the parameter.
  return { ...request, query: { ...request.query, dedup: true }, headers: { 'idempotency-key': idempotencyKey }, once: false };
}

/** Whether a publish was refused because the cluster does not support idempotency keys. @param {unknown} error */
export function lacksDeduplication(error) {
  if (!(error instanceof Refused)) return false;
  const { detail } = error.problem;
  return error.code === 'UNSUPPORTED' || (Array.isArray(detail) && detail.some((field) => String(field?.loc) === 'query,dedup'));
}
