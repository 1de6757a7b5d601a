// Telling brokers that records are still worked on, so that no other worker gets them.

import { refusedWith } from './errors.js';

/** It is looked so often whether anything is to be renewed: a group may allow as little as a second. */
const LOOK_EVERY_MS = 100;

/** Renews the records that a worker has, each every third of the time in which it must be heard of. */
export class Renewals {
  #work;
  /** @type {Map<string, { renewed: number, everyMs: number }>} */
  #held = new Map();
  /** The renewal that is under way. */
  #sending = Promise.resolve();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /** @param {import('./work.js').Work} work */
  constructor(work) {
    // Which broker the worker asks next is not for renewals to decide.
    this.#work = work.fork();
  }

  /** Renews a record from now on: it is worked on. @param {string} receipt @param {number} ackWaitMs */
  begin(receipt, ackWaitMs) {
    this.#held.set(receipt, { renewed: performance.now(), everyMs: ackWaitMs / 3 });
    if (this.#held.size === 1) this.#wait();
  }

  /**
   * Stops to renew a record; returns whether it still was this worker's, as far as known.
   * @param {string} receipt
   * @param {boolean} hasFailed
   */
  async end(receipt, hasFailed) {
    const still = this.#held.delete(receipt);
    if (this.#held.size === 0) clearTimeout(this.#timer);
    // A renewal that comes behind the news of a failure would take the record back.
    if (hasFailed) await this.#sending;
    return still;
  }

  #wait() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(async () => {
      const now = performance.now();
      const due = [...this.#held.values()].find(({ renewed, everyMs }) => now - renewed >= everyMs);
      if (due) {
        this.#sending = this.#renew(now, due.everyMs);
        await this.#sending;
      }
      if (this.#held.size > 0) this.#wait();
    }, LOOK_EVERY_MS);
    // In Node a timer keeps the process alive; in browsers it is a number.
    /** @type {any} */ (this.#timer).unref?.();
  }

  /** @param {number} now @param {number} everyMs */
  async #renew(now, everyMs) {
    const renew = [...this.#held.keys()];
    for (const held of this.#held.values()) held.renewed = now;
    try {
      // A broker that hangs must leave time to ask another one.
      await this.#work.ack({ renew }, { patienceMs: everyMs, deadlineMs: everyMs });
    } catch (error) {
      // After all else there is time for another try.
      if (!refusedWith(error, ['RECEIPT_EXPIRED'])) return;
      const expired = /** @type {string[]} */ (error.problem.refused ?? []);
      this.#work.sayExpired(expired.filter((receipt) => this.#held.delete(receipt)));
    }
  }
}
