// One partition as an idempotent producer sees it. One request is in flight, and the publishes that wait for it share the next one.

import { Refused, Unavailable, refusedWith } from './errors.js';
import { canShare } from './sending.js';
import { randomId } from './transport.js';

/** @typedef {import('./records.js').Delivery} Delivery */

/**
 * The JSON of a record or a request, with and without the trace headers that the client added.
 * @typedef {{ traced: string, untraced: string }} Wire
 */

/**
 * The records of one request.
 * @typedef {object} Publish
 * @property {Wire[]} records
 * @property {boolean} isList Otherwise the body is the only record itself.
 * @property {import('./sending.js').Sending} sending
 * @property {string[]} keys The idempotency key of each record, if they have any.
 * @property {number} until The last time at which an attempt may begin.
 */

/** @typedef {Publish & { queuedAt: number, resolve: (deliveries: Delivery[]) => void, reject: (error: unknown) => void }} Call */

/** The most records in one request. */
export const RECORDS_MAX = 1_000;
/** In UTF-8, a combined body stays below the 1 MB that proxies commonly allow. */
const COMBINED_CHARACTERS_MAX = 256 << 10;
/** A request has the earliest deadline of its calls. Each must keep this share of its remaining time. */
const TIME_SHARE_MIN = 0.9;
const SEQUENCE_MAX = 2 ** 32 - 1;
const EPOCH_MAX = 2 ** 16 - 1;
/** The broker has seen the sequence. Reusing it could get other records acknowledged as duplicates, without being stored. */
const SEQUENCE_CONFLICTS = ['DUPLICATE_SEQUENCE', 'PRODUCER_FENCED'];
/** Rejections that do not depend on the records. */
const GENERAL_REJECTIONS = [...SEQUENCE_CONFLICTS, 'UNAUTHENTICATED', 'FORBIDDEN', 'TOPIC_NOT_FOUND', 'STORAGE_FULL'];

/** Orders, numbers and combines the publishes to one partition. */
export class Lane {
  #id;
  #send;
  #epoch = 0;
  #sequence = 0;
  /** The last request may have been stored, or the broker may expect another sequence. */
  #uncertain = false;
  /** Resolves once all calls so far have their results. */
  #last = Promise.resolve();
  /** The last batch, while calls can still join it. @type {{ calls: Call[], records: number, characters: number } | undefined} */
  #open;

  /**
   * @param {string} id
   * @param {(publish: Publish, sequence?: Record<string, string>) => Promise<Delivery[]>} send Sends one request, with these headers.
   */
  constructor(id, send) {
    this.#id = id;
    this.#send = send;
  }

  /**
   * Publishes records after all earlier ones.
   * @param {Publish} publish
   * @returns {Promise<Delivery[]>}
   */
  publish(publish) {
    return new Promise((resolve, reject) => {
      const { records, sending } = publish;
      const characters = records.reduce((sum, record) => sum + record.traced.length, 0);
      const open = this.#open && canShare(this.#open.calls[0].sending, sending) ? this.#open : undefined;
      const fits = open && open.records + records.length <= RECORDS_MAX && open.characters + characters <= COMBINED_CHARACTERS_MAX;

      const batch = fits ? open : this.#queueBatch();
      batch.calls.push({ ...publish, queuedAt: performance.now(), resolve, reject });
      batch.records += records.length;
      batch.characters += characters;
      this.#open = batch;
    });
  }

  #queueBatch() {
    const batch = { calls: /** @type {Call[]} */ ([]), records: 0, characters: 0 };
    this.#last = this.#last.then(() => {
      if (this.#open === batch) this.#open = undefined;
      return this.#settle(batch.calls);
    });
    return batch;
  }

  /**
   * Gives each call its result, and never throws.
   * @param {Call[]} calls
   * @returns {Promise<void>}
   */
  async #settle(calls) {
    const now = performance.now();
    const timely = calls.filter((call) => !rejectIfLate(call, now));
    if (timely.length === 0) return;

    const timesLeft = timely.map((call) => Math.max(0, call.until - now));
    if (Math.min(...timesLeft) < TIME_SHARE_MIN * Math.max(...timesLeft)) return this.#settleHalves(timely);

    try {
      const deliveries = await this.#sendInSequence(combined(timely));
      for (const call of timely) call.resolve(deliveries.splice(0, call.records.length));
    } catch (error) {
      // Nothing was stored. Halving finds the calls that the broker rejects on their own.
      if (timely.length > 1 && error instanceof Refused && !GENERAL_REJECTIONS.includes(error.code)) return this.#settleHalves(timely);
      for (const call of timely) call.reject(error);
    }
  }

  /** @param {Call[]} calls */
  async #settleHalves(calls) {
    const half = Math.floor(calls.length / 2);
    await this.#settle(calls.slice(0, half));
    await this.#settle(calls.slice(half));
  }

  /** @param {Publish} publish */
  async #sendInSequence(publish) {
    // A record with an idempotency key has no sequence number. It is here so that records of one key stay in order.
    if (publish.sending.idempotencyKey !== undefined) return this.#send(publish);

    try {
      const deliveries = await this.#send(publish, this.#begin(publish.records.length));
      this.#sequence += publish.records.length;
      this.#uncertain = false;
      return deliveries;
    } catch (error) {
      // A request that no broker accepted in time may have been refused for a gap in the sequence, which would stay.
      this.#uncertain = !(error instanceof Refused) || refusedWith(error, SEQUENCE_CONFLICTS);
      throw error;
    }
  }

  /**
   * Returns the headers of the next `count` records, which are about to be sent.
   * @param {number} count
   */
  #begin(count) {
    if (this.#uncertain || this.#sequence + count > SEQUENCE_MAX) {
      // A higher epoch also fences what may still be under way.
      [this.#sequence, this.#epoch] = [0, this.#epoch + 1];
      if (this.#epoch > EPOCH_MAX) [this.#id, this.#epoch] = [randomId(), 0];
    }
    this.#uncertain = true;
    return { 'producer-id': this.#id, 'producer-epoch': String(this.#epoch), 'producer-seq': String(this.#sequence) };
  }
}

/**
 * Fails a call whose deadline passed while it waited, and returns whether it did. One that never had time still gets one attempt.
 * @param {Call} call
 * @param {number} now
 */
function rejectIfLate({ queuedAt, until, reject }, now) {
  const isLate = queuedAt < until && now >= until;
  if (isLate) reject(new Unavailable(0, now - queuedAt, 'the deadline passed while waiting for earlier publishes'));
  return isLate;
}

/** @param {Call[]} calls @returns {Publish} */
function combined(calls) {
  if (calls.length === 1) return calls[0];

  // One call's large record must not cost the others their trace headers.
  const records = calls.flatMap((call) => call.records.map(({ traced }) => ({ traced, untraced: traced })));
  const keys = calls.flatMap((call) => call.keys);
  return { records, isList: true, sending: calls[0].sending, keys, until: Math.min(...calls.map((call) => call.until)) };
}
