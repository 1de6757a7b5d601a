// A record, as a line and whole.

import { dialog } from './dialog.js';
import { h } from './dom.js';
import { clock } from './format.js';
import { indented, members } from './json.js';
import { sharing } from './share.js';
import { bytesOf, DUMP_BYTES_MAX, dump, hex, schemaId } from './value.js';

/** Characters of a value on its line, and bytes of a binary one. */
const [LINE, LINE_BYTES] = [300, 64];

/** Takes a record as brokers write it. Its value is read once it is shown: thousands may pass by. @type {(text: string) => Read} */
export function read(text) {
  const [, partition, offset, at] = /^\{"partition":(\d+),"offset":(\d+),"ts_ms":(-?\d+)/.exec(text) ?? [];
  return { partition: Number(partition), offset: Number(offset), at: Number(at), text };
}

/** Returns a record's key as it is listed, or null if it has none. @param {Record<string, string>} parts @returns {string | null} */
export function keyOf({ key, key_encoding: encoding }) {
  const bytes = bytesOf(key, encoding);
  // In a search, two digits alone are taken as text.
  if (bytes?.length === 1) return `0x${hex(bytes)}`;
  const text = bytes ? hex(bytes) : JSON.parse(key);
  return text === '' ? '(empty)' : text;
}

/** @param {Record<string, string>} parts */
const isTombstone = ({ value, json_null: isNull }) => value === 'null' && !isNull;

/** @param {string} json */
const isString = (json) => json[0] === '"';

/** Returns a string without its quotes, and other JSON indented. @param {string} json @returns {string} */
const plain = (json) => (isString(json) ? JSON.parse(json) : indented(json));

/** Returns the start of a record's key and value. @param {string} text @returns {string[]} */
export function brief(text) {
  const parts = members(text);
  const bytes = bytesOf(parts.value, parts.value_encoding);
  const value = bytes ? hex(bytes.subarray(0, LINE_BYTES + 1)) : parts.value.slice(0, LINE + 1).replace(/\s*\n\s*/g, ' ');
  const cut = (/** @type {string} */ whole, /** @type {number} */ length) => (whole.length > length ? `${whole.slice(0, length)}…` : whole);
  return [cut(keyOf(parts) ?? '', LINE), isTombstone(parts) ? '(tombstone)' : cut(value, bytes ? 3 * LINE_BYTES : LINE) || '(empty)'];
}

/** @param {Read} record */
export function cells(record) {
  record.cells ??= [clock(record.at, true), `${record.partition}:${record.offset}`, ...brief(record.text)];
  return record.cells;
}

/** Returns what a record's line and its details show, in lower case. @param {Read} record */
export function visibleText(record) {
  if (record.visibleText) return record.visibleText;
  const parts = members(record.text);
  const bytes = bytesOf(parts.value, parts.value_encoding)?.subarray(0, DUMP_BYTES_MAX);
  const values = bytes ? [hex(bytes), new TextDecoder().decode(bytes)] : [parts.value, plain(parts.value)];
  const headers = Object.entries(members(parts.headers)).map(([name, json]) => `${name} ${plain(json)}`);

  record.visibleText = [...cells(record), keyOf(parts), ...headers, ...(isTombstone(parts) ? [] : values)].join('\n').toLowerCase();
  return record.visibleText;
}

/** Returns cells for the key and the value, which opens the whole record. @type {(title: string, text: string, at: number, topic?: Source) => Cell[]} */
export function preview(title, text, at, topic) {
  const [key, value] = brief(text);
  return [key, { text: value, press: () => dialog(title, whole({ text, at }, topic)) }];
}

/** @param {{ text: string, at: number }} record @param {Source} [topic] the topic that its partition and offset refer to */
export function whole({ text, at }, topic) {
  const parts = members(text);
  const bytes = bytesOf(parts.value, parts.value_encoding);
  const id = bytes && schemaId(bytes);

  /** @type {(name: string, ...content: Child[]) => HTMLElement} */
  const fact = (name, ...content) => h('div', h('dt', name), h('dd', ...content));
  const headers = Object.entries(members(parts.headers)).map(([name, json]) => fact(name, plain(json), !isString(json) && h('small', ' (JSON)')));
  const facts = h('dl', fact('Time', new Date(at).toISOString()), fact('Key', keyOf(parts) ?? h('i.quiet', 'none')), id ? fact('Schema id', id) : null, ...headers);

  const actions = sharing(parts, topic, isTombstone(parts));
  if (isTombstone(parts)) return h('div', facts, h('p.quiet', 'A tombstone: the record has no value. In a compacted topic, it deletes its key.'), actions);

  // Without its quotes, the string "null" would look like the JSON null.
  const type = bytes ? 'Binary value' : isString(parts.value) ? 'Text value' : 'JSON value';
  return h('div', facts, h('figure', h('figcaption', type), h('pre', { tabindex: 0 }, bytes ? dump(bytes) : plain(parts.value))), actions);
}
