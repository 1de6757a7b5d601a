// Scans a topic with the brokers' filters, one bounded request at a time, up to the end that it had at the first request.

import { get, look, SLOW_MS } from './api.js';
import { count } from './format.js';
import { read } from './record.js';

/** The approximate size limit of one response. */
const RESPONSE_BYTES_MAX = 1 << 20;
/** The records of a response that is filtered here. */
const UNFILTERED_RECORDS_MAX = 1_000;
/** A partition is given up after this many consecutive responses that scanned nothing. */
const STALLS_MAX = 3;

/** @param {Topic} topic @param {Search} search */
export function scan({ id, name }, { filters, from, partition: only }) {
  /** @type {ScanRange[]} */
  let ranges = [];
  const conditions = filters.flatMap(({ parameters }) => parameters);
  const checks = filters.flatMap(({ accepts }) => accepts ?? []);

  /** Reads the ends that are not known yet, and makes failed partitions eligible again. @param {AbortSignal} signal */
  async function prepare(signal) {
    /** @type {Topic} */
    const now = await get(`admin/topics/${name}?ends=true`, signal, SLOW_MS);
    if (now.id !== id) throw new Error('The topic was deleted and recreated.');

    if (!ranges.length) {
      const chosen = only === undefined ? Array.from({ length: now.partition_count }, (_, partition) => partition) : [only];
      ranges = chosen.map((partition) => ({ partition, first: 0, next: 0, isLocated: false, stalls: 0 }));
    }

    const described = new Map(now.partitions.map((partition) => [partition.id, partition]));
    for (const range of ranges) {
      Object.assign(range, { failure: undefined, stalls: 0 });
      if (range.end !== undefined) continue;

      const { log_start: logStart = 0, high_watermark: end } = described.get(range.partition) ?? {};
      if (end === undefined) {
        range.failure = 'its leader is unavailable';
        continue;
      }
      const first = Math.min(Math.max(logStart, Number(from) || 0), end);
      Object.assign(range, { first, next: first, end, isLocated: !from.startsWith('timestamp:') });
    }
  }

  /** Returns the partition to read next. All starts are located before any is scanned, so that the total is known early. */
  function pending() {
    const open = ranges.filter(({ next, end = 0, failure }) => !failure && next < end);
    return open.find(({ isLocated }) => !isLocated) ?? open[0];
  }

  /** Sends one request, and returns its matches. If only its partition fails, that is recorded instead of thrown. @param {number} limit @param {AbortSignal} signal */
  async function step(limit, signal) {
    const range = pending();
    try {
      if (range.isLocated) return await advance(range, limit, signal);
      await locate(range, signal);
    } catch (error) {
      const { status = 0, message } = /** @type {Failure} */ (error);
      if (status < 500) throw error;
      range.failure = message;
    }
    return [];
  }

  /** Converts the start time to an offset. @param {ScanRange} range @param {AbortSignal} signal */
  async function locate(range, signal) {
    const { records, next } = await request(range, { from, max_records: '1' }, signal);
    const first = Math.min(records[0]?.offset ?? next, range.end ?? 0);
    Object.assign(range, { first, next: first, isLocated: true });
  }

  /** @param {ScanRange} range @param {number} limit @param {AbortSignal} signal */
  async function advance(range, limit, signal) {
    const { end = 0 } = range;
    const size = String(checks.length ? UNFILTERED_RECORDS_MAX : limit);
    const page = await request(range, { from: String(range.next), max_records: size }, signal, conditions);
    const matches = page.records.filter(({ text }) => checks.every((accepts) => accepts(text)));
    // Matches beyond the limit are read again for the next page.
    const [records, next] = [matches.slice(0, limit), matches[limit]?.offset ?? page.next];

    range.stalls = next > range.next ? 0 : range.stalls + 1;
    range.next = Math.min(Math.max(next, range.next), end);
    if (range.stalls >= STALLS_MAX) range.failure = `offset ${count(range.next)} is not readable yet, possibly because a transaction is open`;
    return records.filter(({ offset }) => offset < end);
  }

  /** @param {ScanRange} range @param {Record<string, string>} parameters @param {AbortSignal} signal @param {Filter['parameters']} conditions */
  async function request({ partition }, parameters, signal, conditions = []) {
    const query = new URLSearchParams({ ...parameters, partition: String(partition), max_bytes: String(RESPONSE_BYTES_MAX) });
    for (const [parameter, text] of conditions) query.append(parameter, text);
    const response = await look(`topics/${name}/records?${query}`, signal, { accept: 'application/x-ndjson' }, SLOW_MS);
    const text = await response.text();
    signal.throwIfAborted();

    // A broker of an earlier release ignores filters and returns every record. It does not send this header.
    const next = response.headers.get('x-pubsub-next-offset');
    if (next === null) throw new Error('The broker that responded runs an older release, which cannot search. Continue once it is upgraded.');
    return { records: text.split('\n').filter(Boolean).map(read), next: Number(next) };
  }

  /** Counts offsets, because compaction and transactions leave fewer records. */
  function progress() {
    let [scanned, total] = [0, 0];
    for (const { first, next, end = 0 } of ranges) {
      scanned += next - first;
      total += end - first;
    }
    return { scanned, total };
  }

  return { prepare, step, progress, hasMore: () => Boolean(pending()), failed: () => ranges.filter(({ failure }) => failure) };
}
