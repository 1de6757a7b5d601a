// Single records of a topic that the workers of a group share: taking them, and saying what became of them.

import { OutcomeUnknown, Refused, keepName } from './errors.js';
import { reportGap } from './gaps.js';
import { FLAG, FORMATS, MILLISECONDS, TEXT, WHOLE, checked, formatFields, isSelector, segment, shown } from './options.js';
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
 * @property {number} [ackWaitMs] For `renew`: their visibility timeout from now on, 1 s to 12 h.
 * @property {Receipts} [release] They were not processed: they are redelivered at once, and no attempt is counted.
 * @property {Receipts} [back] The former name of `release`.
 * @property {Receipts} [snooze] They are redelivered after `snoozeMs`, and no attempt is counted.
 * @property {number} [snoozeMs] Required with `snooze`: after how long, a year at most.
 * @property {string} [reason] Why, for `retry` and `dead`.
 * @property {number} [delayMs] For `retry`: after how long, a year at most. Otherwise the group's backoff applies.
 */

/** How much longer than for records an answer is waited for: the group's coordinator may be away for 4 s. */
const ANSWER_SLACK_MS = 5_000;
/** Brokers keep so many bytes of a reason. */
const REASON_MAX = 256;
const DELAY_MAX_MS = 365 * 86_400_000;
/** @type {import('./options.js').Kind} */
const ANY_DELAY = [(value) => Number(value) >= 0, 'a number of milliseconds'];
/** @type {import('./options.js').Kind} */
const DELAY = [(value) => ANY_DELAY[0](value) && Number(value) <= DELAY_MAX_MS, 'a number of milliseconds, at most a year'];
/** @type {import('./options.js').Kind} */
const RECEIPTS = [(value) => typeof value === 'object' && Symbol.iterator in value, 'an array of records'];
const RESULTS = { done: RECEIPTS, retry: RECEIPTS, dead: RECEIPTS, renew: RECEIPTS, release: RECEIPTS, back: RECEIPTS };
const VERDICT = { ...RESULTS, snooze: RECEIPTS, reason: TEXT, delayMs: DELAY, snoozeMs: DELAY, ackWaitMs: WHOLE };
/** The longest wait that brokers take. @type {import('./options.js').Kind} */
export const WAIT = [(value) => MILLISECONDS[0](value) && Number(value) <= 55_000, 'a number of milliseconds, at most 55000'];
/**
 * @typedef {{ maxRecords?: number, waitMs?: number, priority?: boolean, ackWaitMs?: number }
 *   & import('./options.js').FormatOptions} TakeOptions
 */
const TAKE = { maxRecords: WHOLE, waitMs: WAIT, priority: FLAG, ackWaitMs: WHOLE, ...FORMATS };
/** The causes of a blocked queue that are no fault. */
const BLOCKING_SETTINGS = ['max_in_flight', 'rate_limit'];

/**
 * Thrown by a handler: the record is to be tried again, after `delayMs` if that is given. A delay of more than a year is shortened to one
 * year, with a warning.
 */
export class Retry extends Error {
  /** @param {string} [reason] @param {{ delayMs?: number }} [when] */
  constructor(reason, when = {}) {
    super(reason);
    this.name = 'Retry';
    this.delayMs = checked('Retry', when, { delayMs: ANY_DELAY }).delayMs;
  }
}

/** Thrown by a handler: the record has failed permanently, and is dead-lettered without retries. */
export class DeadLetter extends Error {
  /** @param {string} [reason] */
  constructor(reason) {
    super(reason);
    keepName(this, 'Dead');
  }
}

/** Thrown by a handler that gives up because its worker is stopping: the record is redelivered at once, and no attempt is counted. */
export class Release extends Error {
  /** @param {string} [reason] */
  constructor(reason) {
    super(reason);
    this.name = 'Release';
  }
}

/**
 * Thrown by a handler: the record is redelivered after `delayMs`, and no attempt is counted. Later records with the same key keep waiting.
 * A delay of more than a year is shortened to one year, with a warning.
 *
 * While the cluster does not support snoozing, the worker logs a warning and retries the record after `delayMs`, which counts the attempt.
 */
export class Snooze extends Release {
  /** @param {{ delayMs: number }} when */
  constructor(when) {
    super('the handler snoozed the record');
    this.name = 'Snooze';
    this.delayMs = checked('Snooze', when, { delayMs: ANY_DELAY }).delayMs;
    if (this.delayMs === undefined) throw new TypeError('Snooze needs delayMs, the time until the record is redelivered');
  }
}

/** The reason of `record.signal` once the work timeout has expired. It has the same name as the reason of `AbortSignal.timeout`. */
export class WorkTimeout extends Error {
  /** @param {number} timeoutMs */
  constructor(timeoutMs) {
    super(`the handler exceeded the work timeout of ${timeoutMs} ms`);
    this.name = 'TimeoutError';
  }
}

/** Whether a handler that threw this releases or snoozes its record. A value that cannot be read does not. @param {any} error */
export function isRelease(error) {
  try {
    // Node's own functions wrap the reason of an aborted signal.
    return error instanceof Release || error?.cause instanceof Release;
  } catch {
    return false;
  }
}

/**
 * Returns the result of a record whose handler threw this, and the text to log if it was unexpected. Anything can be thrown, including
 * objects that throw when they are read.
 * @param {string} receipt
 * @param {any} error
 * @returns {{ said: Verdict, unexpected?: string, warning?: string }}
 */
export function failed(receipt, error) {
  try {
    const snooze = [error, error?.cause].find((thrown) => thrown instanceof Snooze);
    if (snooze) return snoozed(receipt, snooze);
    if (isRelease(error)) return { said: { back: [receipt] } };

    const timeout = [error, error?.cause].find((thrown) => thrown instanceof WorkTimeout);
    const reason = reasonOf(error);
    if (error instanceof DeadLetter) return { said: { dead: [receipt], reason } };
    if (error instanceof Retry) return retried(receipt, reason, error.delayMs);
    if (timeout) return { said: { retry: [receipt], reason: timeout.message } };
    const stack = typeof error?.stack === 'string' ? error.stack : '';
    return { said: { retry: [receipt], reason }, unexpected: stack.includes(reason) ? stack : `${reason}\n${stack}`.trim() };
  } catch {
    const reason = `${typeof error}: the handler threw a value that cannot be read`;
    return { said: { retry: [receipt], reason }, unexpected: reason };
  }
}

/**
 * Uses the longest delay that brokers accept, up to the requested one. An error would lead to a retry within seconds.
 * @param {string} receipt
 * @param {string} reason
 * @param {unknown} requestedMs
 * @returns {{ said: Verdict, warning?: string }}
 */
function retried(receipt, reason, requestedMs) {
  const said = { retry: [receipt], reason };
  if (!ANY_DELAY[0](requestedMs)) return { said };
  if (DELAY[0](requestedMs)) return { said: { ...said, delayMs: Number(requestedMs) } };
  const warning = `a record can be delayed by at most a year: using ${DELAY_MAX_MS} ms instead of ${requestedMs} ms`;
  return { said: { ...said, delayMs: DELAY_MAX_MS }, warning };
}

/**
 * Limits the delay as for a retry. A snooze whose delay was overwritten with something invalid stays a retry.
 * @param {string} receipt
 * @param {Snooze} snooze
 * @returns {{ said: Verdict, warning?: string }}
 */
function snoozed(receipt, snooze) {
  const { said, warning } = retried(receipt, reasonOf(snooze), snooze.delayMs);
  return { said: said.delayMs === undefined ? said : { snooze: [receipt], snoozeMs: said.delayMs }, warning };
}

/** Describes what a handler threw: its type, then its message. `Retry` and `DeadLetter` carry a reason of their own. @param {any} error */
function reasonOf(error) {
  if (error === null || error === undefined) return String(error);
  const isError = error instanceof Error || typeof error.stack === 'string';
  // A subclass inherits the name `Error` unless it sets another.
  const type = textOf((isError && error.name !== 'Error' && error.name) || error.constructor?.name || 'Object');
  const message = textOf(isError ? (error.message ?? '') : error);
  if (message === '') return type;
  return error.constructor === Retry || error.constructor === DeadLetter ? message : `${type}: ${message}`;
}

/** @param {unknown} value @returns {string} */
function textOf(value) {
  if (typeof value !== 'object') return String(value);
  try {
    return JSON.stringify(value) ?? '';
  } catch {
    return Object.prototype.toString.call(value);
  }
}

/** The requests of a group's worker, for one topic or for a selector. */
export class Work {
  #consumer;
  /** How long a worker may be silent about the records that were taken last. */
  ackWaitMs = 0;

  /** @param {Transport} transport @param {string} topic @param {string} group @param {string} [consumer] */
  constructor(transport, topic, group, consumer) {
    segment('topic', topic);
    segment('group', group);
    this.transport = transport;
    this.topic = topic;
    this.hasSelector = isSelector(topic);
    this.group = group;
    this.#consumer = consumer;
  }

  /** Returns the same with a transport that picks brokers on its own. */
  fork() {
    return new Work(this.transport.fork(), this.topic, this.group, this.#consumer);
  }

  /** Returns the same with an `ackWaitMs` of its own. */
  copy() {
    return new Work(this.transport, this.topic, this.group, this.#consumer);
  }

  /** Returns the queue that reports the results of the records that were just taken from this topic. @param {string} topic */
  queueOf(topic) {
    if (!this.hasSelector) return this;

    const queue = new Work(this.transport, topic, this.group, this.#consumer);
    queue.ackWaitMs = this.ackWaitMs;
    return queue;
  }

  /**
   * Waits for records, and says what became of former ones. A request with a selector cannot carry results.
   * @param {TakeOptions} options
   * @param {Verdict} [said]
   * @param {number} [deadlineMs]
   * @returns {Promise<TakenRecord[]>}
   */
  async take(options, said = {}, deadlineMs = undefined) {
    const { maxRecords = 1, waitMs = 15_000, priority } = checked('take', options, TAKE);
    const selector = this.hasSelector ? { topic: undefined, topics: this.topic, priority: Boolean(priority) } : {};
    const body = { ...selector, consumer_id: this.#consumer, max_records: maxRecords, timeout_ms: Math.round(waitMs), ...toWire(said) };
    body.ack_wait_ms ??= options.ackWaitMs;
    // Before the wait, during which the broker may fail.
    await this.transport.learn();
    const asked = performance.now();
    const reply = await this.#ask('/take', { ...body, ...formatFields(options) }, { patienceMs: waitMs + ANSWER_SLACK_MS, deadlineMs });
    const { records, refused = [], warnings = [], gaps = [], blocked, ack_wait_ms: ackWaitMs } = this.transport.parseRecords(reply);
    this.ackWaitMs = Number(ackWaitMs);
    this.sayExpired(refused);
    for (const gap of gaps) reportGap(this.transport, gap, this.topic, { group: this.group });
    if (blocked) this.#logBlocked(blocked);
    for (const warning of warnings) this.logRepeated(warning, warning);
    if (records.length === 0 && performance.now() - asked < waitMs / 2) {
      // A broker that is stopping lets go of its workers.
      await this.transport.passOver(reply.broker);
    }
    return records.map((/** @type {any} */ record) => fromTaken(record.topic ?? this.topic, record));
  }

  /**
   * Says what became of records.
   * @param {Verdict} said
   * @param {{ patienceMs?: number, deadlineMs?: number }} [limits]
   */
  async ack(said, limits) {
    if (this.hasSelector) throw new TypeError(`ack needs the topic of the records, not the selector ${this.topic}: pass record.topic`);
    const body = toWire(said);
    const lists = [body.done, body.retry, body.dead, body.renew, body.back, body.snooze];
    if (!lists.some((receipts) => receipts?.length)) return;

    const { warnings = [] } = this.transport.parse(await this.#ask('/ack', body, limits));
    for (const warning of warnings) this.logRepeated(warning, warning);
  }

  /**
   * Logs a line, unless one about this subject and queue was logged within the last minute.
   * @param {string} subject
   * @param {string} line
   */
  logRepeated(subject, line) {
    if (this.transport.cooldown.isDue([this.group, this.topic, subject])) this.say(line);
  }

  /** @param {{ cause: string, message: string }} blocked */
  #logBlocked({ cause, message }) {
    const state = BLOCKING_SETTINGS.includes(cause) ? 'at a limit that its settings impose' : 'blocked';
    this.logRepeated('blocked', `the work queue is ${state} (${cause}): ${message}`);
  }

  /** Tells a person of records whose workers said too late what became of them. @param {string[]} receipts */
  sayExpired(receipts) {
    for (const receipt of receipts) {
      const [partition, offset] = receipt.split(':');
      this.say(`record ${offset} of partition ${partition} was redelivered or dead-lettered before its result was reported`);
    }
  }

  /** @param {string} line */
  say(line) {
    this.transport.settings.log(`pubsub: group ${this.group}, topic ${this.topic}: ${line}`);
  }

  /**
   * @param {string} path
   * @param {Record<string, unknown>} more
   * @param {{ patienceMs?: number, deadlineMs?: number }} [limits]
   */
  async #ask(path, more, limits) {
    try {
      return await this.transport.send({ method: 'POST', path, body: { topic: this.topic, group_id: this.group, ...more }, ...limits });
    } catch (error) {
      // Saying something again changes nothing, so that the last answer tells everything.
      throw error instanceof OutcomeUnknown && error.cause instanceof Refused ? error.cause : error;
    }
  }
}

/** Returns what became of records as a broker takes it. @param {Verdict} said */
function toWire(said) {
  const { done, retry, dead, renew, release, back, snooze, reason, delayMs, snoozeMs, ackWaitMs } = checked('ack', said, VERDICT);
  const snoozedReceipts = receiptsOf(snooze ?? []);
  const hasSnoozed = snoozedReceipts.length > 0;
  if (hasSnoozed && snoozeMs === undefined) throw new TypeError('snooze needs snoozeMs, the time until the records are redelivered');

  return {
    done: done && receiptsOf(done),
    retry: retry && receiptsOf(retry),
    dead: dead && receiptsOf(dead),
    renew: renew && receiptsOf(renew),
    ack_wait_ms: ackWaitMs,
    back: (release || back) && receiptsOf([...(release ?? []), ...(back ?? [])]),
    // The text of an error may hold half a character, which brokers refuse.
    reason: reason && new TextDecoder().decode(new TextEncoder().encode(reason.slice(0, REASON_MAX))),
    delay_ms: delayMs === undefined ? undefined : Math.round(delayMs),
    // Brokers of 0.3.0 reject these fields even if the list is empty.
    snooze: hasSnoozed ? snoozedReceipts : undefined,
    snooze_ms: hasSnoozed ? Math.round(Number(snoozeMs)) : undefined,
  };
}

/** @param {Receipts} records */
function receiptsOf(records) {
  return Array.from(records, (record) => {
    const receipt = typeof record === 'string' ? record : record?.receipt;
    if (typeof receipt !== 'string') throw new TypeError(`${shown(record)} is neither a record from take nor a receipt`);
    return receipt;
  });
}
