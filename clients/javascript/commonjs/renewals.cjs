'use strict';

const { refusedWith } = require('./errors.cjs');

const LOOK_EVERY_MS = 100;

class Renewals {
  #work;
  #workMaxMs;
  #held = new Map();
  #sending = Promise.resolve();
  #timer;

  constructor(work, workMaxMs) {
    this.#work = work.fork();
    this.#workMaxMs = workMaxMs;
  }

  begin(receipt, ackWaitMs) {
    const now = performance.now();
    this.#held.set(receipt, { begun: now, renewed: now, everyMs: ackWaitMs / 3 });
    if (this.#held.size === 1) this.#wait();
  }

  async end(receipt, hasFailed) {
    const still = this.#held.delete(receipt);
    if (this.#held.size === 0) clearTimeout(this.#timer);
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
    /** @type {any} */ (this.#timer).unref?.();
  }

  async #renew(now, everyMs) {
    const renew = [];
    for (const [receipt, held] of this.#held) {
      if (now - held.begun < this.#workMaxMs) {
        held.renewed = now;
        renew.push(receipt);
      } else if (held.renewed < now) {
        const [partition, offset] = receipt.split(':');
        this.#work.say(`record ${offset} of partition ${partition} takes longer than ${this.#workMaxMs} ms: others may get it`);
        held.renewed = Infinity;
      }
    }
    try {
      await this.#work.ack({ renew }, { patienceMs: everyMs, deadlineMs: everyMs });
    } catch (error) {
      if (!refusedWith(error, ['RECEIPT_EXPIRED'])) return;
      const expired = /** @type {string[]} */ (error.problem.refused ?? []);
      this.#work.sayExpired(expired.filter((receipt) => this.#held.delete(receipt)));
    }
  }
}
exports.Renewals = Renewals;
