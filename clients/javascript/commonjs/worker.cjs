'use strict';

const { refusedWith } = require('./errors.cjs');
const { MILLISECONDS, WHOLE, checked, shown } = require('./options.cjs');
const { joined, left, madeUpName, unlessEnding } = require('./process.cjs');
const { Renewals } = require('./renewals.cjs');
const { Dead, Retry, WAIT, Work, failed } = require('./work.cjs');



const SIGNAL = [(value) => typeof value.aborted === 'boolean', 'an AbortSignal'];
const COUNT = [(value) => WHOLE[0](value) && Number(value) > 0, 'a whole number from 1 on'];
const OPTIONS = { concurrency: COUNT, workMaxMs: MILLISECONDS, waitMs: WAIT, signal: SIGNAL };

class Worker {
  #work;
  #handler;
  #options;
  #renewals;
  #isEnding = false;
  #ended;

  constructor(transport, topic, group, handler, options) {
    if (typeof handler !== 'function') throw new TypeError(`the handler is ${shown(handler)}: give a function that takes a record`);
    this.#options = { concurrency: 1, workMaxMs: 3_600_000, waitMs: 2_000, ...checked('work', options, OPTIONS) };
    this.#work = new Work(transport, topic, group, madeUpName());
    this.#handler = handler;
    this.#renewals = new Renewals(this.#work, this.#options.workMaxMs);
  }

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

  async close() {
    this.#isEnding = true;
    await this.#ended;
  }

  async #runLanes() {
    const lanes = Array.from({ length: Number(this.#options.concurrency) }, async () => {
      try {
        await this.#runLane();
      } finally {
        this.#isEnding = true;
      }
    });
    await Promise.allSettled(lanes);
    await Promise.all(lanes);
  }

  get #isStopping() {
    return this.#isEnding || this.#options.signal?.aborted === true;
  }

  async #runLane() {
    const work = this.#work.fork();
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

  async #handle(record, ackWaitMs) {
    const { receipt } = record;
    if (this.#isStopping) return { back: [receipt] };
    this.#renewals.begin(receipt, ackWaitMs);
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

  #sayFailed({ partition, offset, attempt }, error) {
    const what = (error instanceof Error && error.stack) || String(error);
    this.#work.say(`record ${offset} of partition ${partition} failed, try ${attempt}: ${what}`);
  }
}
exports.Worker = Worker;
