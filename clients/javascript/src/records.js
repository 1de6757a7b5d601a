// Records on their way to a topic and from it.

import { JSON_NULL, parse, stringify } from './json.js';
import { refuseUnknown, shown } from './options.js';

/**
 * A record to publish. The value is anything that JSON has a form for, or bytes: an ArrayBuffer, or a view of one such as a
 * Uint8Array. `null` is a tombstone. Records of one key stay in order. One that was read can be published again; its position is ignored.
 * @template [T=unknown]
 * @typedef {{ value: T, key?: Key | null, headers?: Record<string, unknown> } & RecordOptions} NewRecord
 */

/**
 * The options of one record.
 * @typedef {object} RecordOptions
 * @property {string} [idempotencyKey] Brokers store the record once, however often it is published with this key within the topic's
 *   `dedup_window_ms`.
 * @property {number} [delayMs] Consumers receive the record only after this time, at most 30 days. Overrides the producer's delay.
 * @property {Date | number} [at] Consumers receive the record only from this time on. An alternative to `delayMs`.
 */

/**
 * What tells which records stay in order: a text, or bytes that need not be one.
 * @typedef {string | Uint8Array} Key
 */

/**
 * What became of a record that was published.
 * @typedef {object} Delivery
 * @property {number} [partition] Absent for a delayed record, which gets its position when it is due.
 * @property {number} [offset] Absent for a delayed record.
 * @property {number} retries How many tries failed before.
 * @property {boolean} [possiblyDuplicated] Whether one of them may have stored the record too. Never with an idempotent producer.
 * @property {boolean} perhapsTwice The former name of `possiblyDuplicated`.
 * @property {number} [dueMs] Of a delayed record: nobody can read it before this time, ms since 1970.
 * @property {string} [id] Of a delayed record: the id for `admin.cancelDelayed`. No other record has it.
 * @property {string[]} [warnings] Of a delayed record with an idempotency key: the brokers' warnings, such as that the key belongs to a
 *   cancelled record.
 * @property {boolean} [duplicate] With an idempotency key: whether brokers had already stored a record with that key, for an earlier call
 *   or an earlier attempt of this one. The other fields then describe that record.
 */

/**
 * A record as read, whose value has type T: whatever was published, unless the consumer's type says more.
 * @template [T=any]
 * @typedef {object} ConsumerRecord
 * @property {string} topic
 * @property {number} partition
 * @property {number} offset
 * @property {number} timestampMs Given by the leader, since 1970; the same on every replica.
 * @property {string | Uint8Array | null} key Bytes if it is not UTF-8, or if the key format is `bytes`.
 * @property {T} value As published, unless the topic or the reader has a value format. `null` is a tombstone, and `JSON_NULL` the JSON
 *   `null`.
 * @property {Record<string, any>} headers
 */

/** @typedef {ConsumerRecord<any>} ConsumedRecord */

/**
 * A record that a worker has for itself until it says what became of it.
 * @template [T=any]
 * @typedef {ConsumerRecord<T> & { receipt: string, attempt: number }} TakenRecord `receipt` is what brokers know this handing out by,
 *   and `attempt` how often the record was handed out, this time included.
 */

/**
 * A record as brokers write it.
 * @typedef {{ partition: number, offset: number, ts_ms: number, key: string | null, key_encoding?: string, value: any, value_encoding?: string, value_text?: string, json_null?: boolean, headers: Record<string, any> }} WireRecord
 */

/** What a record may have, one that was read included. */
const MEMBERS = [
  ...['value', 'key', 'headers', 'idempotencyKey', 'delayMs', 'at'],
  ...['topic', 'partition', 'offset', 'timestampMs', 'receipt', 'attempt', 'reason', 'attempts', 'redriven', 'discarded', 'processed'],
];

/** The JSON that each value was parsed from, by the value if that is an object, and otherwise by its record. @type {WeakMap<object, string>} */
const VALUE_TEXTS = new WeakMap();

/** @param {{ value: unknown }} record @returns {object} */
function holderOf(record) {
  return typeof record.value === 'object' && record.value !== null ? record.value : record;
}

/**
 * Returns a record as the JSON that a broker takes.
 * @param {NewRecord} record
 * @param {NewRecord} [given] The caller's record, if `record` is a copy with trace headers.
 * @returns {string}
 */
export function toWire(record, given = record) {
  if (typeof record !== 'object' || record === null) throw new TypeError(`${shown(record)} is not a record: expected { value: … }`);
  for (const name of Object.keys(record)) refuseUnknown('a record', name, MEMBERS);
  const { value, key, headers } = record;
  if (value === undefined) throw new TypeError('a record needs a value, which may be null');
  const bytes = bytesOf(value);
  /** @type {Record<string, unknown>} */
  const wire = {};
  const text = bytes ? `"${toBase64(bytes)}"` : textOf(given);
  if (bytes) wire.value_encoding = 'base64';
  if (text === 'null' && value !== null) wire.json_null = true;
  if (key instanceof Uint8Array) Object.assign(wire, { key: toBase64(key), key_encoding: 'base64' });
  else if (typeof key === 'string') wire.key = key;
  else if (key != null) throw new TypeError(`the key of a record is ${shown(key)}: expected a Uint8Array or a string, such as String(key)`);
  if (headers != null) wire.headers = headers;
  const others = stringify(wire).slice(1, -1);
  return `{"value":${text}${others && `,${others}`}}`;
}

/** Returns a record's value as JSON. One that was read keeps its bytes, unless the program has changed it. @param {NewRecord} record */
function textOf(record) {
  const text = stringify(record.value);
  if (text === undefined) throw new TypeError('the toJSON method of the value returns undefined: return null or a value');
  const read = VALUE_TEXTS.get(holderOf(record));
  return read !== undefined && (read === text || stringify(parse(read)) === text) ? read : text;
}

/**
 * Reads a record as a broker writes it.
 * @template {object} M
 * @param {string} topic
 * @param {WireRecord} wire
 * @param {M} [more] Further members.
 * @returns {ConsumedRecord & M}
 */
export function fromWire(topic, wire, more) {
  const position = { topic, partition: Number(wire.partition), offset: Number(wire.offset), timestampMs: Number(wire.ts_ms) };
  const record = Object.assign({ ...position, ...contentOf(wire) }, more);
  if (wire.value_text !== undefined && wire.value !== null && record.value === wire.value) VALUE_TEXTS.set(holderOf(record), wire.value_text);
  return record;
}

/** Returns the key, value and headers of a record in a response. @param {WireRecord} wire */
export function contentOf(wire) {
  const value = wire.json_null ? JSON_NULL : wire.value;
  return {
    key: wire.key_encoding === 'base64' && wire.key !== null ? fromBase64(wire.key) : wire.key,
    value: wire.value_encoding === 'base64' ? fromBase64(value) : value,
    headers: wire.headers ?? {},
  };
}

/**
 * As `fromWire`, of a record that was taken.
 * @param {string} topic
 * @param {WireRecord & { receipt: string, attempt: number }} wire
 * @returns {TakenRecord}
 */
export function fromTaken(topic, wire) {
  return fromWire(topic, wire, { receipt: wire.receipt, attempt: Number(wire.attempt) });
}

/** Returns the bytes that a value is, if it is some. @param {unknown} value */
function bytesOf(value) {
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  return ArrayBuffer.isView(value) ? new Uint8Array(value.buffer, value.byteOffset, value.byteLength) : undefined;
}

/** Returns a key as a path segment, in unpadded URL-safe base64: a key such as `..` cannot be one itself. @param {Key} key */
export function keySegment(key) {
  if (typeof key !== 'string' && !(key instanceof Uint8Array)) {
    throw new TypeError(`the key is ${shown(key)}: expected a Uint8Array or a string, such as String(key)`);
  }
  const bytes = typeof key === 'string' ? new TextEncoder().encode(key) : key;
  return toBase64(bytes).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}

/** @param {Uint8Array} bytes */
function toBase64(bytes) {
  let text = '';
  for (const byte of bytes) text += String.fromCharCode(byte);
  return btoa(text);
}

/** @param {string} text */
function fromBase64(text) {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}

/** CRC-32C, by bytes. */
const CRC_TABLE = Uint32Array.from({ length: 256 }, (_, byte) => {
  let sum = byte;
  for (let bit = 0; bit < 8; bit += 1) sum = (sum >>> 1) ^ (sum & 1 ? 0x82f63b78 : 0);
  return sum;
});

/**
 * Returns the CRC-32C of some bytes.
 * @param {Uint8Array} bytes
 */
export function crc32c(bytes) {
  let sum = 0xffffffff;
  for (const byte of bytes) sum = (sum >>> 8) ^ CRC_TABLE[(sum ^ byte) & 0xff];
  return (sum ^ 0xffffffff) >>> 0;
}

/**
 * Returns the 32-bit MurmurHash2 of some bytes, with Kafka's seed.
 * @param {Uint8Array} bytes
 */
function murmur2(bytes) {
  const factor = 0x5bd1e995;
  const whole = bytes.length & ~3;
  /** @param {number} at */
  const wordAt = (at) => bytes.subarray(at, at + 4).reduceRight((word, byte) => (word << 8) | byte, 0);
  let hash = 0x9747b28c ^ bytes.length;
  for (let at = 0; at < whole; at += 4) {
    const word = Math.imul(wordAt(at), factor);
    hash = Math.imul(hash, factor) ^ Math.imul(word ^ (word >>> 24), factor);
  }
  if (whole < bytes.length) hash = Math.imul(hash ^ wordAt(whole), factor);
  hash = Math.imul(hash ^ (hash >>> 13), factor);
  return hash ^ (hash >>> 15);
}

/**
 * Returns the partition of a key, as brokers and all clients choose it.
 * @param {Key} key
 * @param {number} partitions
 * @param {'crc32c' | 'murmur2'} [partitioner] The topic's. By default that of new topics, which is the hash of Kafka's Java client.
 * @returns {number}
 */
export function partitionOfKey(key, partitions, partitioner = 'murmur2') {
  const bytes = key instanceof Uint8Array ? key : new TextEncoder().encode(key);
  if (partitioner === 'murmur2') return (murmur2(bytes) & 0x7fffffff) % Math.max(partitions, 1);
  if (partitioner !== 'crc32c') throw new TypeError(`partitioner is ${partitioner}: this client knows crc32c and murmur2`);
  let mixed = crc32c(bytes);
  mixed = Math.imul(mixed ^ (mixed >>> 16), 0x85ebca6b) >>> 0;
  mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35) >>> 0;
  return ((mixed ^ (mixed >>> 16)) >>> 0) % Math.max(partitions, 1);
}
