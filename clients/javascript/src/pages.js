// Lists that brokers return in pages: delayed records, open jobs and dead letters.

import { placeOf, shown } from './options.js';
import { contentOf, fromWire } from './records.js';

/**
 * A record that is not due yet.
 * @template [T=any]
 * @typedef {object} DelayedRecord
 * @property {string} topic
 * @property {string} id Cancels the record. Records that were published in one request share it.
 * @property {number} partition
 * @property {number} dueMs Milliseconds since 1970.
 * @property {string | Uint8Array | null} key
 * @property {T} value
 * @property {Record<string, any>} headers
 */

/**
 * A record that a worker has received, and that is neither acknowledged nor dead-lettered.
 * @typedef {object} OpenJob
 * @property {number} partition
 * @property {number} offset
 * @property {'in_flight' | 'waiting' | 'dead_lettering'} state
 * @property {number} attempts
 * @property {string} [lastError]
 * @property {number} [nextAttemptMs] Milliseconds since 1970.
 * @property {boolean} [cancelled] Whether the job was cancelled in flight, and finishes when its worker reports or times out.
 */

/**
 * Any record of a topic, as a job of one group.
 * @template [T=any]
 * @typedef {object} JobDetail
 * @property {number} partition
 * @property {number} offset
 * @property {'pending' | 'blocked' | OpenJob['state'] | 'finished' | 'removed'} state `blocked`: an earlier record with its key is not
 *   finished.
 * @property {number} [attempts] Absent unless the job is open.
 * @property {string} [lastError]
 * @property {number} [nextAttemptMs] Milliseconds since 1970.
 * @property {boolean} cancelled Whether the job was cancelled in flight, and finishes when its worker reports or times out.
 * @property {import('./records.js').ConsumerRecord<T>} [record] Absent if it is no longer in the log.
 */

/**
 * A dead-lettered record. Its topic, partition and offset are those in the dead-letter topic. `processed`: the same group's workers on that
 * topic have finished it.
 * @template [T=any]
 * @typedef {import('./records.js').ConsumerRecord<T>
 *   & { reason: string, attempts: number, redriven: boolean, discarded?: boolean, processed?: boolean }} DeadLetterRecord
 */

/** Jobs or dead letters. @typedef {Iterable<{ partition: number, offset: number } | import('./records.js').Delivery>} Positions */

/** The largest page, and the longest list of positions in one request. */
const PAGE_MAX = 1_000;

/**
 * Yields the items of all pages, of which one at a time is held in memory. A page can be empty without being the last.
 * @template T
 * @param {(query: { limit: number, after?: string }) => Promise<any>} fetchPage
 * @param {(page: any) => T[]} read
 * @returns {AsyncGenerator<T, void>}
 */
export async function* itemsOf(fetchPage, read) {
  let after;
  do {
    const page = await fetchPage({ limit: PAGE_MAX, after });
    yield* read(page);
    after = page.next;
  } while (after);
}

/** @param {{ topic: string, records: any[] }} page @returns {DelayedRecord[]} */
export function readDelayed({ topic, records }) {
  return records.map((wire) => ({ topic, id: wire.id, partition: Number(wire.partition), dueMs: Number(wire.due_ms), ...contentOf(wire) }));
}

/** @param {{ jobs: any[] }} page @returns {OpenJob[]} */
export function readJobs({ jobs }) {
  return jobs.map((job) => ({
    partition: Number(job.partition),
    offset: Number(job.offset),
    state: job.state,
    attempts: Number(job.attempts),
    lastError: job.last_error ?? undefined,
    nextAttemptMs: job.next_attempt_ms ? Number(job.next_attempt_ms) : undefined,
    cancelled: job.cancelled === true,
  }));
}

/** @param {string} topic @param {any} job @returns {JobDetail} */
export function readJobDetail(topic, job) {
  const [common] = readJobs({ jobs: [job] });
  return {
    ...common,
    attempts: job.attempts === undefined ? undefined : common.attempts,
    cancelled: job.cancelled === true,
    record: job.record ? fromWire(topic, job.record) : undefined,
  };
}

/** @param {{ dead_letter_topic: string, dead_letters: any[] }} page @returns {DeadLetterRecord[]} */
export function readDeadLetters({ dead_letter_topic: topic, dead_letters: letters }) {
  return letters.map((wire) =>
    fromWire(topic, wire, {
      reason: wire.reason,
      attempts: Number(wire.attempts),
      redriven: wire.redriven,
      discarded: wire.discarded === true,
      processed: wire.processed === true,
    }),
  );
}

/**
 * Returns the selection of each request. Undefined selects everything, and an empty list needs no request.
 * @param {Positions | undefined} selected
 * @returns {({ partition: number, offset: number }[] | undefined)[]}
 */
export function selectionsOf(selected) {
  if (selected === undefined) return [undefined];
  const positions = listed(selected).map((item) => {
    const [partition, offset] = placeOf(item);
    return { partition, offset };
  });
  const length = Math.ceil(positions.length / PAGE_MAX);
  return Array.from({ length }, (_, index) => positions.slice(index * PAGE_MAX, (index + 1) * PAGE_MAX));
}

/** Returns the items of a selection, which must not be omitted. @param {Positions} selected */
export function listed(selected) {
  if (typeof selected !== 'object' || typeof selected?.[Symbol.iterator] !== 'function') {
    throw new TypeError(`the selection is ${shown(selected)}: expected an array of { partition, offset }`);
  }
  return Array.from(selected);
}
