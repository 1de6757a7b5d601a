// A worker of a group: takes single records, has them handled, and says what became of them.
//
// Each of its lanes has one record at a time. What became of it travels with the request for the next one.

import { refusedWith } from './errors.js';
import { MILLISECONDS, WHOLE, checked, shown } from './options.js';
import { joined, left, madeUpName, unlessEnding } from './process.js';
import { Renewals } from './renewals.js';
import { Dead, Retry, WAIT, Work, failed } from './work.js';

/**
 * @template [T=any]
 * @typedef {import('./records.js').TakenRecord<T>} TakenRecord
 */
/** @typedef {import('./work.js').Verdict} Verdict */

/**
 * How a worker works.
 * @typedef {object} WorkOptions
 * @property {number} [concurrency] How many records are worked on at a time (1).
 * @property {number} [workMaxMs] Longest work on one record: it is kept for so long (an hour), and then others may get it.
 * @property {number} [waitMs] Longest wait of one request for a record (2 s). A worker that has none stops after it at the latest.
 * @property {AbortSignal} [signal] Ends the worker.
 */

/** @type {import('./options.js').Kind} */
const SIGNAL = [(value) => typeof value.aborted === 'boolean', 'an AbortSignal'];
/** @type {import('./options.js').Kind} */
const COUNT = [(value) => WHOLE[0](value) && Number(value) > 0, 'a whole number from 1 on'];
/** @type {Record<keyof WorkOptions, import('./options.js').Kind>} */
const OPTIONS = { concurrency: COUNT, workMaxMs: MILLISECONDS, waitMs: WAIT, signal: SIGNAL };

/** See the head of the file. */
export class Worker {
  #work;
  #handler;
  #options;
  #renewals;
  #isEnding = false;
  /** @type {Promise<void> | undefined} */
  #ended;

  /**
   * @param {import('./transport.js').Transport} transport
   * @param {string} topic
   * @param {string} group
   * @param {(record: TakenRecord) => unknown} handler
   * @param {WorkOptions} options
   */
  constructor(transport, topic, group, handler, options) {
    if (typeof handler !== 'function') throw new TypeError(`the handler is ${shown(handler)}: give a function that takes a record`);
    this.#options = { concurrency: 1, workMaxMs: 3_600_000, waitMs: 2_000, ...checked('work', options, OPTIONS) };
    this.#work = new Work(transport, topic, group, madeUpName());
    this.#handler = handler;
    this.#renewals = new Renewals(this.#work, this.#options.workMaxMs);
  }

  /** Works until it is to stop. */
  async run() {
    joined(this);
    this.#ended = this.#runLanes();
    try {
      await this.#ended;
    } finally {
      left(this);
      await unlessEnding();
    }
  }

  /** Begins nothing more, and waits for what is being handled. */
  async close() {
    this.#isEnding = true;
    await this.#ended;
  }

  async #runLanes() {
    const lanes = Array.from({ length: Number(this.#options.concurrency) }, async () => {
      try {
        await this.#runLane();
      } finally {
        // One that can't go on ends the others.
        this.#isEnding = true;
      }
    });
    await Promise.allSettled(lanes);
    await Promise.all(lanes);
  }

  get #isStopping() {
    return this.#isEnding || this.#options.signal?.aborted === true;
  }

  /** Takes records and has them handled, one at a time. */
  async #runLane() {
    const work = this.#work.fork();
    /** @type {Verdict | undefined} */
    let said;
    while (!this.#isStopping) {
      await work.transport.learn();
      const records = await work.take({ waitMs: this.#options.waitMs }, said);
      said = undefined;
      for (const record of records) said = await this.#handle(record, work.ackWaitMs);
    }
    try {
      if (said) await work.ack(said);
    } catch (error) {
      if (!refusedWith(error, ['RECEIPT_EXPIRED'])) throw error;
      work.sayExpired(/** @type {string[]} */ (error.problem.refused ?? []));
    }
  }

  /**
   * Has a record handled, and returns what is to be said of it.
   * @param {TakenRecord} record
   * @param {number} ackWaitMs
   * @returns {Promise<Verdict | undefined>}
   */
  async #handle(record, ackWaitMs) {
    const { receipt } = record;
    if (this.#isStopping) return { back: [receipt] };
    this.#renewals.begin(receipt, ackWaitMs);
    /** @type {Verdict} */
    let said = { done: [receipt] };
    try {
      await this.#handler(record);
    } catch (error) {
      said = failed(receipt, error);
      if (!(error instanceof Retry || error instanceof Dead)) this.#sayFailed(record, error);
    }
    const still = await this.#renewals.end(receipt, !said.done);
    return still ? said : undefined;
  }

  /** @param {TakenRecord} record @param {unknown} error */
  #sayFailed({ partition, offset, attempt }, error) {
    const what = (error instanceof Error && error.stack) || String(error);
    this.#work.say(`record ${offset} of partition ${partition} failed, try ${attempt}: ${what}`);
  }
}
