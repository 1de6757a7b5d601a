// Single records of a topic that the workers of a group share: taking them, and saying what became of them.

import { OutcomeUnknown, Refused } from './errors.js';
import { MILLISECONDS, TEXT, WHOLE, checked, segment, shown } from './options.js';
import { fromTaken } from './records.js';

/**
 * @template [T=any]
 * @typedef {import('./records.js').TakenRecord<T>} TakenRecord
 */
/** @typedef {import('./transport.js').Transport} Transport */

/**
 * Records that were taken, or their receipts.
 * @typedef {Iterable<TakenRecord | string>} Receipts
 */

/**
 * What became of records.
 * @typedef {object} Verdict
 * @property {Receipts} [done] They are finished.
 * @property {Receipts} [retry] They failed, and are to be tried again.
 * @property {Receipts} [dead] They are hopeless, and are to be set aside.
 * @property {Receipts} [renew] They are still worked on.
 * @property {Receipts} [back] They were not begun: they come again at once, and it was no try.
 * @property {string} [reason] Why, for `retry` and `dead`.
 * @property {number} [delayMs] For `retry`: after how long, a day at most. Otherwise it is 1 s, and four times as long after each
 *   further failure.
 */

/** How much longer than for records an answer is waited for: the group's coordinator may be away for 4 s. */
const ANSWER_SLACK_MS = 5_000;
/** Brokers keep so many bytes of a reason. */
const REASON_MAX = 256;
/** @type {import('./options.js').Kind} */
const DELAY = [(value) => Number(value) >= 0 && Number(value) <= 86_400_000, 'a number of milliseconds, a day at most'];
/** @type {import('./options.js').Kind} */
const RECEIPTS = [(value) => typeof value === 'object' && Symbol.iterator in value, 'a list of records'];
const VERDICT = { done: RECEIPTS, retry: RECEIPTS, dead: RECEIPTS, renew: RECEIPTS, back: RECEIPTS, reason: TEXT, delayMs: DELAY };
/** The longest wait that brokers take. @type {import('./options.js').Kind} */
export const WAIT = [(value) => MILLISECONDS[0](value) && Number(value) <= 55_000, 'a number of milliseconds, 55000 at most'];
const TAKE = { maxRecords: WHOLE, waitMs: WAIT };

/** Thrown by a handler: the record is to be tried again, after `delayMs` if that is given. */
export class Retry extends Error {
  /** @param {string} [reason] @param {{ delayMs?: number }} [when] */
  constructor(reason, when = {}) {
    super(reason);
    this.name = 'Retry';
    this.delayMs = checked('Retry', when, { delayMs: DELAY }).delayMs;
  }
}

/** Thrown by a handler: the record is hopeless, and is to be set aside at once. */
export class Dead extends Error {
  /** @param {string} [reason] */
  constructor(reason) {
    super(reason);
    this.name = 'Dead';
  }
}

/**
 * Returns what became of a record whose handler threw this.
 * @param {string} receipt
 * @param {unknown} error
 * @returns {Verdict}
 */
export function failed(receipt, error) {
  const reason = (error instanceof Error ? error.message || error.name : String(error)) || 'no reason was given';
  if (error instanceof Dead) return { dead: [receipt], reason };
  return { retry: [receipt], reason, delayMs: error instanceof Retry ? error.delayMs : undefined };
}

/** The requests of who works on one topic for a group. */
export class Work {
  #group;
  #consumer;
  /** How long a worker may be silent about the records that were taken last. */
  ackWaitMs = 0;

  /** @param {Transport} transport @param {string} topic @param {string} group @param {string} [consumer] */
  constructor(transport, topic, group, consumer) {
    segment('topic', topic);
    segment('group', group);
    this.transport = transport;
    this.topic = topic;
    this.#group = group;
    this.#consumer = consumer;
  }

  /** Returns the same with a transport that picks brokers on its own. */
  fork() {
    return new Work(this.transport.fork(), this.topic, this.#group, this.#consumer);
  }

  /**
   * Waits for records, and says what became of former ones.
   * @param {{ maxRecords?: number, waitMs?: number }} options
   * @param {Verdict} [said]
   * @returns {Promise<TakenRecord[]>}
   */
  async take(options, said = {}) {
    const { maxRecords = 1, waitMs = 15_000 } = checked('take', options, TAKE);
    const asked = performance.now();
    const body = { consumer_id: this.#consumer, max_records: maxRecords, timeout_ms: Math.round(waitMs), ...toWire(said) };
    const reply = await this.#ask('/take', body, { patienceMs: waitMs + ANSWER_SLACK_MS });
    const { records, refused = [], ack_wait_ms: ackWaitMs } = this.transport.parse(reply);
    this.ackWaitMs = Number(ackWaitMs);
    this.sayExpired(refused);
    if (records.length === 0 && performance.now() - asked < waitMs / 2) {
      // A broker that is stopping lets go of its workers.
      await this.transport.passOver(reply.broker);
    }
    return records.map((/** @type {any} */ record) => fromTaken(this.topic, record));
  }

  /**
   * Says what became of records.
   * @param {Verdict} said
   * @param {{ patienceMs?: number, deadlineMs?: number }} [limits]
   */
  async ack(said, limits) {
    const body = toWire(said);
    const lists = [body.done, body.retry, body.dead, body.renew, body.back];
    if (lists.some((receipts) => receipts?.length)) await this.#ask('/ack', body, limits);
  }

  /** Tells a person of records whose workers said too late what became of them. @param {string[]} receipts */
  sayExpired(receipts) {
    for (const receipt of receipts) {
      const [partition, offset] = receipt.split(':');
      this.say(`record ${offset} of partition ${partition} was handed out again, or set aside, before it was said what became of it`);
    }
  }

  /** @param {string} line */
  say(line) {
    this.transport.settings.log(`pubsub: group ${this.#group}, topic ${this.topic}: ${line}`);
  }

  /**
   * @param {string} path
   * @param {Record<string, unknown>} more
   * @param {{ patienceMs?: number, deadlineMs?: number }} [limits]
   */
  async #ask(path, more, limits) {
    try {
      return await this.transport.send({ method: 'POST', path, body: { topic: this.topic, group_id: this.#group, ...more }, ...limits });
    } catch (error) {
      // Saying something again changes nothing, so that the last answer tells everything.
      throw error instanceof OutcomeUnknown && error.cause instanceof Refused ? error.cause : error;
    }
  }
}

/** Returns what became of records as a broker takes it. @param {Verdict} said */
function toWire(said) {
  const { done, retry, dead, renew, back, reason, delayMs } = checked('ack', said, VERDICT);
  return {
    done: done && receiptsOf(done),
    retry: retry && receiptsOf(retry),
    dead: dead && receiptsOf(dead),
    renew: renew && receiptsOf(renew),
    back: back && receiptsOf(back),
    // The text of an error may hold half a character, which brokers refuse.
    reason: reason && new TextDecoder().decode(new TextEncoder().encode(reason.slice(0, REASON_MAX))),
    delay_ms: delayMs === undefined ? undefined : Math.round(delayMs),
  };
}

/** @param {Receipts} records */
function receiptsOf(records) {
  return Array.from(records, (record) => {
    const receipt = typeof record === 'string' ? record : record?.receipt;
    if (typeof receipt !== 'string') throw new TypeError(`${shown(record)} is no record that was taken, nor its receipt`);
    return receipt;
  });
}
