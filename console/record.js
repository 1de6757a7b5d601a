// A record, as a line and whole.

import { h } from './dom.js';
import { dialog } from './form.js';
import { clock } from './format.js';
import { indented, members } from './json.js';
import { sharing } from './share.js';
import { bytesOf, dump, hex, schemaId } from './value.js';

/** Characters of a value on its line, and bytes of a binary one. */
const [LINE, LINE_BYTES] = [300, 64];

/** Takes a record as brokers write it. Its value is read once it is shown: thousands may pass by. @type {(text: string) => Read} */
export function read(text) {
  const [, partition, offset, at] = /^\{"partition":(\d+),"offset":(\d+),"ts_ms":(-?\d+)/.exec(text) ?? [];
  return { partition: Number(partition), offset: Number(offset), at: Number(at), text };
}

/** @param {Record<string, string>} parts */
function keyOf({ key, key_encoding: encoding }) {
  const bytes = bytesOf(key, encoding);
  return bytes ? hex(bytes) : (JSON.parse(key) ?? '');
}

/** @param {Record<string, string>} parts */
const isTombstone = ({ value, json_null: isNull }) => value === 'null' && !isNull;

/** Returns the start of a record's key and value. @param {string} text @returns {string[]} */
function brief(text) {
  const parts = members(text);
  const bytes = bytesOf(parts.value, parts.value_encoding);
  const value = bytes ? hex(bytes.subarray(0, LINE_BYTES)) : parts.value.slice(0, LINE);
  return [keyOf(parts).slice(0, LINE), isTombstone(parts) ? '(tombstone)' : value];
}

/** @param {Read} record */
export function cells(record) {
  record.cells ??= [clock(record.at, true), `${record.partition}:${record.offset}`, ...brief(record.text)];
  return record.cells;
}

/** Returns cells for the key and the value, which opens the whole record. @type {(title: string, text: string, at: number, topic?: string) => Cell[]} */
export function preview(title, text, at, topic) {
  const [key, value] = brief(text);
  return [{ text: key || '–', kind: 'brief' }, { text: value || '(empty)', kind: 'brief', press: () => dialog(title, whole({ text, at }, topic)) }];
}

/** @param {{ text: string, at: number }} record @param {string} [topic] the topic that its partition and offset refer to */
export function whole({ text, at }, topic) {
  const parts = members(text);
  const plain = (/** @type {string} */ json) => (json[0] === '"' ? JSON.parse(json) : indented(json));
  const bytes = bytesOf(parts.value, parts.value_encoding);
  const id = bytes && schemaId(bytes);

  const facts = [['Time', new Date(at).toISOString()], ['Key', keyOf(parts) || 'none']];
  if (id) facts.push(['Schema id', String(id)]);
  facts.push(...Object.entries(members(parts.headers)).map(([name, json]) => [name, plain(json)]));
  const listed = h('dl', ...facts.map(([name, text]) => h('div', h('dt', name), h('dd', text))));

  const actions = sharing(parts, topic, isTombstone(parts));
  if (isTombstone(parts)) return h('div', listed, h('p.quiet', 'A tombstone: the record has no value. In a compacted topic, it deletes its key.'), actions);
  return h('div', listed, h('pre', { tabindex: 0 }, bytes ? dump(bytes) : plain(parts.value)), actions);
}
