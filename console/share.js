// Copying, downloading and linking to a record.

import { look, SLOW_MS } from './api.js';
import { button, h } from './dom.js';
import { report } from './form.js';
import { members } from './json.js';
import { bytesOf, hex } from './value.js';

/** Returns the record at a position as the broker sent it. @type {(topic: string, place: Record<string, string>, signal?: AbortSignal) => Promise<string>} */
export async function recordAt(topic, { partition, offset, ...formats }, signal) {
  const query = new URLSearchParams({ partition, from: offset, max_records: '1', ...formats });
  const response = await look(`topics/${topic}/records?${query}`, signal, { accept: 'application/x-ndjson' }, SLOW_MS);
  const text = (await response.text()).trim();
  // A read returns the next record if this one is gone.
  if (members(text).offset !== offset) throw new Error(`There is no record at ${partition}:${offset}. It may have been deleted or compacted.`);
  return text;
}

/** Returns a value without the quotes of a string. @param {string} json */
const bare = (json) => (json[0] === '"' ? JSON.parse(json) : json);

/** @param {Record<string, string>} parts */
async function copy({ value, value_encoding: encoding }) {
  if (!navigator.clipboard) throw new Error('The browser allows copying only over HTTPS. Select the value, or download it.');
  const bytes = bytesOf(value, encoding);
  await navigator.clipboard.writeText(bytes ? hex(bytes) : bare(value));
  return 'Copied.';
}

/** Saves the bytes that a Kafka consumer receives. Without a topic to read them from, it saves the value as shown. @param {Record<string, string>} shown @param {string} [topic] */
async function download(shown, topic) {
  const { partition, offset } = shown;
  const exact = topic && !shown.value_encoding ? members(await recordAt(topic, { partition, offset, value_format: 'bytes' })) : shown;
  const url = URL.createObjectURL(new Blob([bytesOf(exact.value, exact.value_encoding) ?? bare(exact.value)]));
  h('a', { href: url, download: topic ? `${topic}-${partition}-${offset}.bin` : 'value.bin' }).click();
  URL.revokeObjectURL(url);
}

/** Returns the actions of a record. @param {Record<string, string>} parts @param {string | undefined} topic @param {boolean} isTombstone */
export function sharing(parts, topic, isTombstone) {
  const outcome = h('output');
  const action = (/** @type {string} */ name, /** @type {() => Promise<string | void>} */ work) => !isTombstone && button(name, { onclick: () => report(outcome, work) });
  const link = h('a', { href: `#/topics/${topic}/record/${parts.partition}/${parts.offset}`, onclick: () => document.querySelector('dialog')?.close() }, 'Link to this record');
  return h('div.row', action('Copy value', () => copy(parts)), action('Download value', () => download(parts, topic)), topic && link, outcome);
}
