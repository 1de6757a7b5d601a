// Positions in a topic as people type them: offsets and times.

import { clock, count } from './format.js';
import { milliseconds } from './units.js';

const ADVICE = 'Use an offset or a time: 12503, 2:12503 (in partition 2), 14:30:00, 2026-05-01 14:30, or 2h (ago).';

/** Tables print offsets with commas. */
const OFFSET = /^(?:(\d+):)?(\d+|\d{1,3}(?:,\d{3})+)$/;
/** A time of day that could also be a partition and an offset. */
const HOUR_AND_MINUTE = /^([01]?\d|2[0-3]):[0-5]\d$/;
const DATE = /^(\d{4})-(\d\d)-(\d\d)(?:[T ](.+))?$/i;
const TIME = /^(\d\d?):(\d\d)(?::(\d\d)(?:\.(\d{1,9}))?)?(?: ?(Z|UTC|[+-](?:[01]\d|2[0-3])(?::?[0-5]\d)?))?$/i;

const MINUTE_MS = 60_000;
/** By how much clocks are set back when daylight saving time ends. */
const SHIFTS_MS = [30 * MINUTE_MS, 60 * MINUTE_MS, 120 * MINUTE_MS];

/** Parses `12503` or `2:12503`. Returns nothing for any other text. @param {string} text */
export function parseOffset(text) {
  const [, partition, digits] = OFFSET.exec(text) ?? [];
  if (!digits) return undefined;

  const offset = Number(digits.replaceAll(',', ''));
  if (!Number.isSafeInteger(offset)) throw new Error(`The offset ${digits} is too large.`);
  return { offset, partition: partition ? Number(partition) : undefined };
}

/**
 * Parses where to start reading, as the API's `from`. `14:30` is a time, unless the topic has a partition 14.
 * @param {string} text
 * @param {number} partitions how many the topic has
 * @returns {{ from: string, partition?: number }}
 */
export function parseStart(text, partitions) {
  const isTime = HOUR_AND_MINUTE.test(text) && (/^0\d/.test(text) || Number.parseInt(text, 10) >= partitions);
  const place = isTime ? undefined : parseOffset(text);
  if (!place) return { from: `timestamp:${parseTime(text)}` };

  if ((place.partition ?? 0) >= partitions) throw new Error(`There is no partition ${place.partition}.`);
  return { from: String(place.offset), partition: place.partition };
}

/**
 * Parses the position of an operation that deletes or skips records, and so must not guess.
 * @param {string} text
 * @param {string} chosen the text of the form's field for a partition
 * @returns {Bound}
 */
export function parseBound(text, chosen) {
  const place = parseOffset(text);
  if (place && HOUR_AND_MINUTE.test(text)) {
    throw new Error(`${text} could be a time or an offset. Enter ${text}:00 for the time, or ${place.offset} with partition ${place.partition} for the offset.`);
  }

  const partition = onePartition(place?.partition, chosen);
  if (place) return { offset: place.offset, partition };

  // Such a time covers all records. It is often yesterday's, typed without its date.
  const ms = parseTime(text);
  if (ms > Date.now() + MINUTE_MS) throw new Error(`${clock(ms)} is in the future.`);
  return { ms, partition };
}

/** Returns how a position was understood. @param {Bound} bound */
export function describeBound({ offset, ms = 0, partition }) {
  const where = partition === undefined ? '' : ` in partition ${partition}`;
  return (offset === undefined ? clock(ms, ms % 1_000 !== 0) : `offset ${count(offset)}`) + where;
}

/** Returns the partition that a position or a form's field names. @param {number | undefined} named @param {string} chosen */
export function onePartition(named, chosen) {
  if (!chosen) return named;
  if (named !== undefined && named !== Number(chosen)) throw new Error(`The offset is in partition ${named}, but partition ${chosen} is chosen.`);
  return Number(chosen);
}

/** Parses a time into ms since 1970. `Date.parse` would find a date in almost any text with a digit. @param {string} text */
function parseTime(text) {
  if (/^timestamp:\d{1,15}$/.test(text)) return Number(text.slice('timestamp:'.length));
  const ago = milliseconds(text);
  if (ago !== undefined) return Math.max(0, Date.now() - ago);

  const date = DATE.exec(text);
  const time = TIME.exec(date ? (date[4] ?? '00:00') : text);
  if (!time) throw new Error(ADVICE);

  const [, hour, minute, second = '0', fraction = '', zone] = time;
  /** @type {(ms: number) => number} */
  const offsetAt = zone ? () => zoneOffset(zone) : (ms) => -new Date(ms).getTimezoneOffset() * MINUTE_MS;
  const day = date ? date.slice(1, 4).map(Number) : fieldsOf(Date.now() + offsetAt(Date.now())).slice(0, 3);
  const fields = [...day, Number(hour), Number(minute), Number(second)];

  // `Date` turns 30 February into a day of March, and moves a time that daylight saving time skips.
  /** @type {[number, number, number, number, number, number]} */
  const parts = [fields[0], fields[1] - 1, fields[2], fields[3], fields[4], fields[5]];
  const ms = zone ? Date.UTC(...parts) - zoneOffset(zone) : new Date(...parts).getTime();
  const isMeant = (/** @type {number} */ at) => String(fieldsOf(at + offsetAt(at))) === String(fields);
  if (!isMeant(ms)) throw new Error(`The time ${text} does not exist.`);
  if (SHIFTS_MS.some((shift) => isMeant(ms + shift))) throw new Error(`The time ${text} occurs twice. Add its zone, as in ${clock(ms)}.`);

  return ms + Number(fraction.padEnd(3, '0').slice(0, 3));
}

/** Returns by how many ms a zone such as `+02:00` or `Z` is ahead of UTC. @param {string} zone */
function zoneOffset(zone) {
  const [, sign, hours = 0, minutes = 0] = /^([+-])(\d\d):?(\d\d)?$/.exec(zone) ?? [];
  return (sign === '-' ? -1 : 1) * (Number(hours) * 60 + Number(minutes)) * MINUTE_MS;
}

/** Returns the year, month, day, hour, minute and second in UTC. @param {number} ms */
function fieldsOf(ms) {
  const date = new Date(ms);
  return [date.getUTCFullYear(), date.getUTCMonth() + 1, date.getUTCDate(), date.getUTCHours(), date.getUTCMinutes(), date.getUTCSeconds()];
}
