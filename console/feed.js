// The records that a topic's page has loaded: the newest ones, or those from an offset or a time on. Neither has a gap.

import { follow, get, look, SLOW_MS } from './api.js';
import { toFailure } from './failure.js';
import { counted } from './format.js';
import { elements, members } from './json.js';
import { read } from './record.js';

/** The most records that are kept while following, and their characters. */
const [KEPT, KEPT_TEXT] = [1_000, 8_000_000];
/** The records of one step back from the newest. */
export const STEP = 200;
/** The records of a page forward, and the most partitions that are read for it. */
const [PAGE, PARTITIONS] = [100, 50];
/** The most partitions that a position in a request header names. */
const POSITIONS_MAX = 500;

const NEW_RECORDS_MISSING = 'Some partitions are unavailable, so their new records are missing.';
const ONLY_LATEST = 'Some partitions are unavailable, so only the latest records of the others are shown. Choose a partition to see all of its records.';

/** Returns a topic's partitions with their ends. @param {Topic} topic @param {string} partition empty for all @param {AbortSignal} signal */
async function partitionsOf({ name, id }, partition, signal) {
  /** @type {Topic} */
  const now = await get(`admin/topics/${name}?ends=true`, signal, SLOW_MS);
  if (now.id !== id) throw new Error('The topic was deleted and recreated.');
  const chosen = now.partitions.filter(({ id }) => !partition || id === Number(partition));
  if (!chosen.length) throw new Error(`There is no partition ${partition}.`);
  return chosen;
}

/** @param {Partition} partition */
const isUnavailable = ({ high_watermark: end }) => end === undefined;

/** Returns an event id shortly before the end of each available partition. @param {Topic} topic @param {Partition[]} partitions */
function nearEnds(topic, partitions) {
  const available = partitions.filter((partition) => !isUnavailable(partition)).slice(0, POSITIONS_MAX);
  if (!available.length) throw new Error('No leader responded.');
  const each = Math.ceil(STEP / available.length);
  const places = available.map(({ id, log_start: first = 0, high_watermark: end = 0 }) => `${id}:${Math.max(end - each, first) - 1}`);
  // The rest says which topic is meant, and that the partitions that are left out are not new.
  return `${places.join(',')}@${topic.id.slice(-8)}.${partitions.length}`;
}

/** The newest records of a topic, oldest first. @param {Topic} topic @param {string} partition empty for all */
export function newest(topic, partition) {
  const { name } = topic;
  const only = partition && `&partition=${partition}`;
  /** The position before the oldest record that is kept, or empty if the topic has no older ones. */
  let before = '';
  let size = 0;
  const feed = { records: /** @type {Read[]} */ ([]), isLoaded: false, warning: '', hasMore: () => Boolean(before), more, watch };

  /** @param {string} end a position, or empty for the end of the topic @param {AbortSignal} signal */
  async function request(end, signal) {
    const path = `topics/${name}/records?last=${STEP}${only}${end && `&before=${encodeURIComponent(end)}`}`;
    const page = members(await (await look(path, signal, undefined, SLOW_MS)).text());
    signal.throwIfAborted();
    return { records: elements(page.records).map(read), before: JSON.parse(page.before ?? '""'), eventId: JSON.parse(page.last_event_id ?? '""') };
  }

  /** Adds older records. @param {AbortSignal} signal */
  async function more(signal) {
    const page = await request(before, signal);
    feed.records.unshift(...page.records);
    before = page.before;
  }

  /** @param {Read[]} records @param {string} start */
  function replace(records, start, warning = '') {
    Object.assign(feed, { records, isLoaded: true, warning });
    before = start;
    size = records.reduce((sum, { text }) => sum + text.length, 0);
  }

  /** Replaces the records with the newest, and returns the event id after them. @param {AbortSignal} signal @returns {Promise<string>} */
  async function reload(signal) {
    const { records, before: start, eventId } = await request('', signal);
    if (!eventId) throw new Error('The broker that responded runs an older release, which cannot list the newest records.');
    if (records.length) records[records.length - 1].eventId = eventId;
    replace(records, start);
    return eventId;
  }

  /** Adds a record, and drops the oldest beyond the limits. @param {StreamEvent} event */
  function append({ id, data }) {
    const { records } = feed;
    records.push({ ...read(data), eventId: id });
    size += data.length;

    while (records.length > KEPT || (size > KEPT_TEXT && records.length > 1)) {
      // The dropped records can be loaded again only if the position after them is known.
      const dropped = records.splice(0, records.findIndex(({ eventId }) => eventId) + 1);
      for (const { text } of dropped) size -= text.length;
      before = dropped[dropped.length - 1].eventId ?? '';
    }
  }

  /**
   * Loads the newest records, and follows the topic. Returns if records may have been missed, so that the caller starts over.
   * @param {AbortSignal} signal
   * @param {(arrived?: number) => void} changed gets the number of new records, once the stream works
   */
  async function watch(signal, changed) {
    // One unavailable partition fails the list of the newest records, but a stream still delivers the others.
    const partitions = await partitionsOf(topic, partition, signal);
    const isPartial = partitions.some(isUnavailable);
    const start = isPartial ? nearEnds(topic, partitions) : await reload(signal);
    if (isPartial) replace([], '', ONLY_LATEST);
    changed();

    for await (const events of follow(`topics/${name}/stream?from=latest${only}`, start, signal)) {
      for (const event of events) {
        if (event.kind === 'gap') return;
        if (event.kind === 'error') throw toFailure(JSON.parse(event.data));
        if (event.kind === 'record') append(event);
        if (event.kind !== 'control') continue;

        const hasAllPartitions = JSON.parse(event.data).lag !== null;
        if (isPartial && hasAllPartitions) return;
        if (!isPartial) feed.warning = hasAllPartitions ? '' : NEW_RECORDS_MISSING;
      }
      if (events.length) changed(events.filter(({ kind }) => kind === 'record').length);
    }
  }

  return feed;
}

/**
 * Pages of records from a start on. Each has the next records of several partitions.
 * @param {Topic} topic
 * @param {string} partition empty for all
 * @param {string} from an offset, or `timestamp:<ms>`
 * @param {AbortSignal} signal
 */
export async function onward(topic, partition, from, signal) {
  const chosen = await partitionsOf(topic, partition, signal);
  const unavailable = chosen.filter(isUnavailable).length;
  const hasRecords = (/** @type {Partition} */ { log_start: first = 0, high_watermark: end = 0 }) => end > Math.max(first, Number(from) || 0);
  /** The partitions that have more records, and where each continues. */
  let cursors = chosen.filter(hasRecords).map(({ id }) => ({ id, from }));

  const warning = unavailable ? `The records of ${counted(unavailable, 'unavailable partition')} are missing.` : '';
  const feed = { records: /** @type {Read[]} */ ([]), isLoaded: true, warning, hasMore: () => cursors.length > 0, more };

  /** @param {{ id: number, from: string }} cursor @param {number} shares how many partitions share the page @param {AbortSignal} signal */
  async function request({ id, from }, shares, signal) {
    const limits = `max_records=${Math.ceil(PAGE / shares)}&max_bytes=${Math.ceil(KEPT_TEXT / shares)}`;
    const response = await look(`topics/${topic.name}/records?partition=${id}&from=${from}&${limits}`, signal, { accept: 'application/x-ndjson' }, SLOW_MS);
    const records = (await response.text()).split('\n').filter(Boolean).map(read);

    // A response can be short because of its size, so only the offsets show whether more records follow.
    const [next, end] = ['next-offset', 'high-watermark'].map((header) => Number(response.headers.get(`x-pubsub-${header}`)));
    return { records, rest: next < end ? [{ id, from: String(next) }] : [] };
  }

  /** Replaces the records with the next page. @param {AbortSignal} signal */
  async function more(signal) {
    const some = cursors.slice(0, PARTITIONS);
    const pages = await Promise.all(some.map((cursor) => request(cursor, some.length, signal)));
    signal.throwIfAborted();
    feed.records = pages.flatMap(({ records }) => records);
    cursors = [...cursors.slice(PARTITIONS), ...pages.flatMap(({ rest }) => rest)];
  }

  await more(signal);
  return feed;
}
