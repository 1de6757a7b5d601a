// The last records of a topic or of some keys, in pages that lead further back.

import { FILTER, FORMATS, TEXT, WHOLE, checked, filterQuery, formatFields, segment } from './options.js';
import { fromWire } from './records.js';

/** @typedef {{ last?: number, before?: string } & import('./options.js').FilterOptions & import('./options.js').FormatOptions} HistoryOptions */

/**
 * @template [T=any]
 * @typedef {object} History
 * @property {import('./records.js').ConsumerRecord<T>[]} records Oldest first.
 * @property {string} [before] Pass it as `before` to get older records. Absent once the start of the topic is reached.
 * @property {string} [lastEventId] In the newest page: pass it to a stream, which then continues after these records.
 */

const OPTIONS = { last: WHOLE, before: TEXT, ...FILTER, ...FORMATS };
const LAST_DEFAULT = 20;
/** The most records that one request can ask for. */
const REQUEST_MAX = 1_000;

/**
 * Repeats the request until the page is full, because a broker ends a long search early.
 * @param {import('./transport.js').Transport} transport
 * @param {string} topic
 * @param {HistoryOptions} options
 * @returns {Promise<History>}
 */
export async function readHistory(transport, topic, options) {
  const path = `/topics/${segment('topic', topic)}/records`;
  const { last = LAST_DEFAULT, before, ...reading } = checked('a history', options, OPTIONS);

  /** @type {History} */
  const history = { records: [], before };
  do {
    const missing = Math.min(last - history.records.length, REQUEST_MAX);
    const query = { ...filterQuery(reading), ...formatFields(reading), last: missing, before: history.before };
    const page = await transport.records({ method: 'GET', path, query });
    history.records.unshift(...page.records.map((/** @type {any} */ wire) => fromWire(topic, wire)));
    history.before = page.before;
    history.lastEventId ??= page.last_event_id;
  } while (history.before !== undefined && history.records.length < last);

  await transport.learn();
  return history;
}
