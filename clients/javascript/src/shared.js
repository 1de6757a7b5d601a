// The requests of a worker's lanes. Lanes that ask in the same turn of the event loop share a request, so none waits for another.

import { refusedWith } from './errors.js';

/**
 * @typedef {import('./records.js').TakenRecord} TakenRecord
 * @typedef {import('./work.js').Verdict} Verdict
 * @typedef {import('./work.js').Work} Work
 */

/** The highest `max_records` that brokers accept. */
const LANES_MAX = 1_000;
const OUTCOMES = /** @type {const} */ (['done', 'retry', 'dead', 'back', 'snooze']);
/** How a snooze is rejected below feature level 9, and by a broker of 0.3.0. */
const SNOOZE_REJECTIONS = ['UNSUPPORTED', 'VALIDATION_FAILED'];
/** Browsers have no `setImmediate`, and their timers would add a delay. @type {(act: (value?: unknown) => void) => void} */
const afterThisTurn = /** @type {any} */ (globalThis).setImmediate ?? queueMicrotask;

/** Takes records and reports results for all lanes of a worker. */
export class SharedRequests {
  #work;
  #options;
  /** The requests that lanes can still join. @type {Map<string, { results: Verdict[], response: Promise<any> }>} */
  #open = new Map();
  /** A response may have few records, as with a selector of many topics. Smaller takes then run side by side. */
  #takeMax = LANES_MAX;

  /** @param {Work} work @param {import('./work.js').TakeOptions} options */
  constructor(work, { waitMs, priority, valueFormat, keyFormat }) {
    this.#work = work;
    this.#options = { waitMs, priority, valueFormat, keyFormat };
  }

  /**
   * Reports a lane's result, and returns its next record, if any, with the queue that the record is from.
   * @param {Verdict} result
   * @param {number} [deadlineMs]
   * @returns {Promise<{ record: TakenRecord, queue: Work } | undefined>}
   */
  async take(result, deadlineMs) {
    const taken = await this.#join(['take', deadlineMs], result, this.#takeMax, async (results, maxRecords) => {
      const work = this.#work.copy();
      const records = await report(work, results, (sent) => work.take({ ...this.#options, maxRecords }, sent, deadlineMs));
      this.#adapt(maxRecords, records.length);
      return records.map((record) => ({ record, queue: work.queueOf(record.topic) }));
    });
    return taken.shift();
  }

  /**
   * Reports a lane's result without taking a record.
   * @param {Work} queue
   * @param {Verdict} result
   * @param {number} [deadlineMs]
   */
  settle(queue, result, deadlineMs) {
    return this.#join(['ack', deadlineMs, queue.topic], result, LANES_MAX, async (results) => {
      try {
        await report(queue, results, (sent) => queue.ack(sent, { deadlineMs }));
      } catch (error) {
        if (refusedWith(error, ['RECEIPT_EXPIRED'])) return queue.sayExpired(/** @type {string[]} */ (error.problem.refused ?? []));

        // Losing one of several topics does not stop the worker.
        if (!this.#work.hasSelector || !refusedWith(error, ['TOPIC_NOT_FOUND', 'FORBIDDEN'])) throw error;
        queue.say(`could not report the result of a record: ${error.message}`);
      }
    });
  }

  /** @param {number} asked @param {number} received */
  #adapt(asked, received) {
    if (received === 0) return;
    const twice = Math.min(2 * received, LANES_MAX);
    this.#takeMax = received < asked ? twice : Math.max(this.#takeMax, twice);
  }

  /**
   * Adds a result to the open request of this kind, and returns the response that its lanes share.
   * @template T
   * @param {unknown[]} kind
   * @param {Verdict} result
   * @param {number} lanesMax
   * @param {(results: Verdict, lanes: number) => Promise<T>} send
   * @returns {Promise<T>}
   */
  #join(kind, result, lanesMax, send) {
    // A request has only one reason and one delay.
    const key = JSON.stringify([...kind, result.reason, result.delayMs, result.snoozeMs]);
    const open = this.#open.get(key);
    if (open && open.results.length < lanesMax) {
      open.results.push(result);
      return open.response;
    }

    const results = [result];
    const response = new Promise((resolve) => afterThisTurn(resolve)).then(() => {
      if (this.#open.get(key)?.results === results) this.#open.delete(key);
      return send(merged(results), results.length);
    });
    this.#open.set(key, { results, response });
    return response;
  }
}

/** @param {Verdict[]} results With the same reason and delays. @returns {Verdict} */
function merged(results) {
  const all = { ...results[0] };
  for (const outcome of OUTCOMES) {
    const receipts = results.flatMap((result) => [...(result[outcome] ?? [])]);
    if (receipts.length > 0) all[outcome] = receipts;
  }
  return all;
}

/**
 * Sends a request with results. If the cluster rejects a snooze, sends it again with a retry.
 * @template T
 * @param {Work} work
 * @param {Verdict} result
 * @param {(result: Verdict) => Promise<T>} send
 * @returns {Promise<T>}
 */
async function report(work, result, send) {
  try {
    return await send(result);
  } catch (error) {
    if (!result.snooze || !refusedWith(error, SNOOZE_REJECTIONS)) throw error;
    const line = `could not snooze a record, so it is retried after the same delay, which counts as an attempt: ${error.message}`;
    work.logRepeated('snooze', line);
  }
  return send({ retry: result.snooze, delayMs: result.snoozeMs, reason: 'the handler snoozed the record' });
}
