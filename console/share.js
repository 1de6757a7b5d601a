// Copying, downloading and linking to a record.

import { look, SLOW_MS } from './api.js';
import { button, h } from './dom.js';
import { report } from './form.js';
import { elements, members } from './json.js';
import { bytesOf, hex } from './value.js';

const REPLACED = 'This record no longer exists: its topic was recreated, or its offset now has another record.';

/** Returns the record at a position as the broker sent it. @type {(topic: Source, place: Record<string, string>, signal?: AbortSignal) => Promise<string>} */
export async function recordAt({ name, id }, { partition, offset, ...formats }, signal) {
  if (!/^\d+:\d+$/.test(`${partition}:${offset}`)) throw new Error('The link needs a partition and an offset.');
  const query = new URLSearchParams({ partition, from: offset, max_records: '1', ...formats });
  const page = members(await (await look(`topics/${name}/records?${query}`, signal, undefined, SLOW_MS)).text());
  if (id && JSON.parse(page.topic_id) !== id) throw new Error(REPLACED);

  // A read returns the next record if this one is gone.
  const [text = ''] = elements(page.records);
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

/** Saves the bytes that a Kafka consumer receives. Without a topic to read them from, it saves the value as shown. @param {Record<string, string>} shown @param {Source} [topic] */
async function download(shown, topic) {
  const { partition, offset } = shown;
  const exact = topic && !shown.value_encoding ? members(await recordAt(topic, { partition, offset, value_format: 'bytes' })) : shown;
  if (exact.ts_ms !== shown.ts_ms) throw new Error(REPLACED);

  const url = URL.createObjectURL(new Blob([bytesOf(exact.value, exact.value_encoding) ?? bare(exact.value)]));
  h('a', { href: url, download: topic ? `${topic.name}-${partition}-${offset}.bin` : 'value.bin' }).click();
  URL.revokeObjectURL(url);
}

/** Returns the actions of a record. @param {Record<string, string>} parts @param {Source | undefined} topic @param {boolean} isTombstone */
export function sharing(parts, topic, isTombstone) {
  const outcome = h('output');
  const action = (/** @type {string} */ name, /** @type {() => Outcome} */ work) => !isTombstone && button(name, { onclick: () => report(outcome, work) });
  const link = topic && h('a', { href: `#/topics/${topic.name}/record/${parts.partition}/${parts.offset}` }, 'Link to this record');
  return h('div.row', action('Copy value', () => copy(parts)), action('Download value', () => download(parts, topic)), link, outcome);
}
