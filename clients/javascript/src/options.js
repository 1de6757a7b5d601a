// What callers may say, and what they are told when they say something else: a misspelt option must not be passed over in silence.

/**
 * What an option takes: whether a value fits, and how to say what does.
 * @typedef {[fits: (value: any) => boolean, says: string]} Kind
 */

/** @type {Kind} */
export const TEXT = [(value) => typeof value === 'string' && value !== '', 'a non-empty string'];
/** A text such as `false` would count as true. @type {Kind} */
export const FLAG = [(value) => typeof value !== 'string', 'true or false'];
/** @type {Kind} */
export const MILLISECONDS = [(value) => Number(value) >= 0, 'a number of milliseconds'];
/** @type {Kind} */
export const WHOLE = [(value) => Number.isInteger(Number(value)) && Number(value) >= 0, 'an integer of 0 or more'];
/** @type {Kind} */
export const FUNCTION = [(value) => typeof value === 'function', 'a function'];
/** @type {Kind} */
export const OBJECT = [(value) => typeof value === 'object' && !Array.isArray(value), 'an object'];
/** @type {Kind} */
export const ANYTHING = [() => true, ''];
/** Where reading begins. @type {Kind} */
export const START = [
  (value) =>
    ['committed', 'earliest', 'latest'].includes(value) ||
    (value instanceof Date ? !Number.isNaN(value.getTime()) : typeof value !== 'string' && WHOLE[0](value)),
  'committed, earliest, latest, an offset or a Date',
];

/**
 * Selects the records of a reader that has neither `group` nor `consumer`.
 * @typedef {object} FilterOptions
 * @property {string | string[]} [key] A record must have one of these keys, or a key with one of the prefixes.
 * @property {string | string[]} [keyPrefix] See `key`.
 * @property {string | string[]} [filter] Conditions that must all hold: `header:NAME=TEXT`, `header:NAME^=TEXT`, `key=TEXT` or `key^=TEXT`.
 *   Consumers and histories also accept `value*=TEXT`, `value:/json/pointer=TEXT` and `value:/json/pointer^=TEXT`.
 */

/** An empty array is refused, because brokers would return every record instead of none. @type {Kind} */
const TEXTS = [(value) => [value].flat().length > 0 && [value].flat().every(TEXT[0]), 'one or more non-empty strings'];
export const FILTER = { key: TEXTS, keyPrefix: TEXTS, filter: TEXTS };

/** Returns the query parameters of a filter. @param {FilterOptions} options */
export function filterQuery({ key, keyPrefix, filter }) {
  return { key, key_prefix: keyPrefix, filter };
}

/** Throws a TypeError for a filter that brokers would refuse. @param {FilterOptions & { group?: string, consumer?: string }} options */
export function refuseNamedFilter({ key, keyPrefix, filter, group, consumer }) {
  if ((key ?? keyPrefix ?? filter) !== undefined && (group ?? consumer) !== undefined) {
    throw new TypeError('key, keyPrefix and filter cannot be combined with group or consumer: use a work queue with a filter');
  }
}

/**
 * The formats in which a reader gets records, instead of the topic's.
 * @typedef {object} FormatOptions
 * @property {'auto' | 'json' | 'text' | 'bytes' | 'legacy'} [valueFormat] `bytes` returns the exact bytes, and `text` a string if they are UTF-8.
 *   `json` returns whatever is valid JSON as a parsed value.
 * @property {'auto' | 'bytes'} [keyFormat] `auto` returns a string if the key is UTF-8.
 */

export const FORMATS = { valueFormat: oneOf('auto', 'json', 'text', 'bytes', 'legacy'), keyFormat: oneOf('auto', 'bytes') };

/** Returns the request fields of the formats. @param {FormatOptions} options */
export function formatFields({ valueFormat, keyFormat }) {
  return { value_format: valueFormat ?? undefined, key_format: keyFormat ?? undefined };
}

/** Whether a text is a list of topic names and patterns, such as `urgent,orders.*`, rather than one name. @param {string} topic */
export function isSelector(topic) {
  return /[*,]/.test(topic);
}

/** Returns the topic of a record that a reader of a selector commits. @param {{ topic?: string }} record */
export function topicOf({ topic }) {
  if (typeof topic !== 'string') throw new TypeError('a commit for a selector needs the topic: pass a record, or add its topic');
  return topic;
}

/** Smaller numbers are times before 1973, or more likely seconds. */
const TIME_MS_MIN = 1e11;
/** @type {Kind} */
export const TIME = [
  (value) => (value instanceof Date ? !Number.isNaN(value.getTime()) : Number.isFinite(value) && value >= TIME_MS_MIN),
  'a Date, or milliseconds since 1970',
];

/** Returns a time as brokers accept it. @param {Date | number} time */
export function timeMs(time) {
  return Math.max(0, Math.round(Number(time)));
}

/** Returns a start as brokers read it. @param {string | number | Date} start */
export function startText(start) {
  return start instanceof Date ? `timestamp:${start.getTime()}` : String(start);
}

/** Returns the parameter `from` for a start that applies where nothing is committed. @param {string | number | Date} [start] */
export function fromText(start) {
  return start === undefined || start === 'committed' ? undefined : startText(start);
}

/** @param {string[]} words @returns {Kind} */
export function oneOf(...words) {
  return [(value) => words.includes(value), words.join(' or ')];
}

/**
 * Returns the options that were given. Those that are undefined or null count as left out: they would take the place of defaults.
 * Throws a TypeError for one that is not known, or has no value that fits.
 * @template {object} T
 * @param {string} what Takes the options.
 * @param {T} given
 * @param {Record<string, Kind>} known
 * @returns {T}
 */
export function checked(what, given, known) {
  if (typeof given !== 'object' || given === null || Array.isArray(given)) {
    throw new TypeError(`${what} takes an object with ${Object.keys(known).join(', ')}, not ${shown(given)}`);
  }
  const options = Object.entries(given).filter(([, value]) => value !== undefined && value !== null);
  for (const [name, value] of options) {
    refuseUnknown(what, name, Object.keys(known));
    const [fits, says] = known[name];
    if (!fits(value)) throw new TypeError(`${name} of ${what} is ${shown(value)}: expected ${says}`);
  }
  return /** @type {T} */ (Object.fromEntries(options));
}

/**
 * Throws a TypeError that names the nearest known name for one that is not known.
 * @param {string} what
 * @param {string} name
 * @param {string[]} known
 */
export function refuseUnknown(what, name, known) {
  if (known.includes(name)) return;
  const distances = known.map((one) => distance(plain(name), plain(one)));
  const least = Math.min(...distances);
  const guess = least <= plain(name).length / 2 ? `; did you mean ${known[distances.indexOf(least)]}?` : '';
  throw new TypeError(`${what} has no option ${name}${guess} (known: ${known.join(', ')})`);
}

/**
 * Returns a name that goes into the path of a request.
 * @param {string} what
 * @param {unknown} name
 */
export function segment(what, name) {
  const isDots = name === '.' || name === '..';
  if (typeof name !== 'string' || name === '' || (isDots && what === 'topic')) throw new TypeError(`${shown(name)} is not a valid ${what} name`);
  // `fetch` resolves dots even if they are percent-encoded. Brokers remove this prefix, which no name can contain.
  return isDots ? `%1B${name}` : encodeURIComponent(name);
}

/**
 * Returns partition and offset of a record.
 * @param {{ partition?: number, offset?: number }} record
 * @returns {[number, number]}
 */
export function placeOf(record) {
  const { partition, offset } = record ?? {};
  if (![partition, offset].every((part) => part !== undefined && part !== null && Number.isInteger(Number(part)))) {
    throw new TypeError(`partition ${partition} and offset ${offset} are not a valid position: pass a record, or both numbers`);
  }
  return [Number(partition), Number(offset)];
}

/** Returns a value as an error shows it. @param {unknown} value */
export function shown(value) {
  if (typeof value === 'string') return JSON.stringify(value.slice(0, 80));
  if (Array.isArray(value)) return 'an array';
  if (typeof value === 'object' && value !== null) return value instanceof Date ? String(value) : 'an object';
  return typeof value === 'function' ? 'a function' : String(value);
}

/** Returns a name without what people write in several ways. @param {string} name */
function plain(name) {
  return name.toLowerCase().replace(/[^a-z]/g, '');
}

/** Returns how many letters must be put in, taken out or changed to make one text of another. @param {string} a @param {string} b */
function distance(a, b) {
  let row = Array.from({ length: b.length + 1 }, (_, index) => index);
  for (const [index, letter] of [...a].entries()) {
    const next = [index + 1];
    for (const [at, other] of [...b].entries()) {
      next.push(Math.min(next[at] + 1, row[at + 1] + 1, row[at] + (letter === other ? 0 : 1)));
    }
    row = next;
  }
  return row[b.length];
}
