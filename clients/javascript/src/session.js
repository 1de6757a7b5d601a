// One reader as brokers know it: what its requests say of it, and what keeps its membership in a group while its caller works on records.
//
// A member that asks for nothing during a whole session is none any more. A heartbeat subscribes with the epoch that the member was
// told last, and does not say which partitions it reads: that renews the session and changes nothing else, however late it arrives.

import { OutcomeUnknown, TakenOver, Unavailable, refusedWith } from './errors.js';
import { READ_MS } from './gaps.js';
import { isSelector } from './options.js';
import { joined, left, madeUpName, unlessEnding } from './process.js';
import { randomId } from './transport.js';

/**
 * @typedef {import('./transport.js').Transport} Transport
 * @typedef {import('./transport.js').Request} Request
 * @typedef {import('./process.js').Leaver} Leaver
 */

const WORK_TIMEOUT_MS = 300_000;
/** For how long a member tries to leave its group, and waits for one broker: its session ends by itself. */
const LEAVE = { deadlineMs: 4_000, patienceMs: 2_000 };
/** So many partitions are told of in one line. */
const PLACES_TOLD_MAX = 5;
/** Ends what readers that were dropped without being closed left behind. @type {FinalizationRegistry<Member>} */
const DROPPED = new FinalizationRegistry((member) => member.end());

/** What a consumer or a stream is to brokers. It does not hold the reader itself, so that one that is dropped can be forgotten. */
export class Member {
  /** As the coordinator told it last; for a selector, the highest of its topics. @type {number | undefined} */
  epoch;
  #reader;
  #transport;
  #topic;
  #group;
  #consumer;
  /** Tells this reader from another one that has its name. */
  #instance = randomId().replaceAll('-', '').slice(0, 16);
  #joined = false;
  /** @type {TakenOver | undefined} */
  #takenOver;
  #saidItWaits = false;

  /**
   * @param {Leaver} reader
   * @param {Transport} transport
   * @param {string} topic
   * @param {{ group?: string, consumer?: string, workTimeoutMs?: number }} options
   */
  constructor(reader, transport, topic, { group, consumer, workTimeoutMs }) {
    this.#reader = new WeakRef(reader);
    this.#transport = transport;
    this.#topic = topic;
    this.#group = group;
    this.#consumer = consumer ?? (group === undefined ? undefined : madeUpName());
    this.heartbeats = new Heartbeats(this, transport, workTimeoutMs);
    DROPPED.register(reader, this);
  }

  /** Whether there is a name to commit under. */
  get isNamed() {
    return this.#consumer !== undefined;
  }

  /** Whether another process has taken the name over. */
  get isTakenOver() {
    return this.#takenOver !== undefined;
  }

  /** What requests say of this reader. */
  get fields() {
    const consumer = { consumer_id: this.#consumer };
    if (this.#group === undefined) return consumer;
    return { group_id: this.#group, ...consumer, member_epoch: this.epoch, instance: this.#instance };
  }

  /** The body of a heartbeat. */
  get subscription() {
    return { [isSelector(this.#topic) ? 'topics' : 'topic']: this.#topic, ...this.fields };
  }

  /** Throws if this reader has stopped for good. */
  async ready() {
    if (this.#takenOver) throw this.#takenOver;
    await unlessEnding();
  }

  /** Notes that the group has this member, which is to leave it in the end. */
  join() {
    this.#joined = this.#group !== undefined;
    if (this.#joined) joined(this);
  }

  /**
   * Takes over the name in the topics of a selector. Once there is an epoch, only renews the existing memberships.
   * @param {{ signal?: AbortSignal, patienceMs?: number, deadlineMs?: number }} limits
   */
  async subscribeTopics(limits) {
    const reply = await this.send({ method: 'POST', path: '/subscribe', body: this.subscription, ...limits });
    this.epoch = Math.max(this.epoch ?? 0, Number(this.#transport.parse(reply).member_epoch));
    this.join();
  }

  /**
   * As of a transport, with an end for good once another process has taken the name over.
   * @param {Request} request
   * @param {Transport} [transport]
   */
  async send(request, transport = this.#transport) {
    if (this.#takenOver) throw this.#takenOver;
    try {
      return await transport.send(request);
    } catch (error) {
      throw this.seen(error instanceof OutcomeUnknown && error.cause instanceof TakenOver ? error.cause : error);
    }
  }

  /**
   * Asks for something as a member. One that is none any more is told so even if an earlier try may have been carried out: it learns
   * what became of that when it joins again.
   * @param {string} path
   * @param {Record<string, unknown>} more The fields of the body, and `readMs` for a commit.
   * @param {AbortSignal} [signal]
   * @returns {Promise<any>}
   */
  async ask(path, { readMs, ...more }, signal) {
    const body = { topic: this.#topic, ...this.fields, ...more };
    const headers = readMs ? { [READ_MS]: String(readMs) } : undefined;
    try {
      return this.#transport.parse(await this.send({ method: 'POST', path, body, headers, signal }));
    } catch (error) {
      const cause = error instanceof OutcomeUnknown ? error.cause : undefined;
      throw refusedWith(cause, ['MEMBER_FENCED', 'GROUP_BUSY']) ? cause : error;
    }
  }

  /**
   * Looks whether an error ends this reader for good, and returns it.
   * @param {unknown} error
   */
  seen(error) {
    if (!(error instanceof TakenOver)) return error;
    if (!this.#takenOver) {
      this.#takenOver = error;
      this.end();
      const name = `${this.#consumer} of group ${this.#group}`;
      this.#say(`consumer ${name} is stopping: another consumer with the same name now reads ${this.#topic}; omit the name, or make it unique`);
    }
    return this.#takenOver;
  }

  /**
   * Tells a person where the group goes on, if a configured start does not count there.
   * @param {unknown} start
   * @param {[partition: number, offset: number][]} places Where the group has a position.
   */
  sayWhere(start, places) {
    if (this.#group === undefined || start === undefined || start === 'committed' || places.length === 0) return;
    const some = places.slice(0, PLACES_TOLD_MAX).map(([partition, offset]) => `${offset} (partition ${partition})`);
    const list = some.join(', ') + (places.length > some.length ? ' …' : '');
    const why = '`start` applies only where a group has no committed offset; to move a committed offset, use `pubsub group reset`';
    this.#say(`group ${this.#group} resumes ${this.#topic} at ${list}: ${why}`);
  }

  /** Tells a person, once, why no records come. */
  sayItWaits() {
    if (this.#group === undefined || this.#saidItWaits) return;
    this.#saidItWaits = true;
    this.#say(`every partition of ${this.#topic} is assigned to another consumer of group ${this.#group}: waiting as a standby`);
  }

  /** @param {string} line */
  #say(line) {
    this.#transport.settings.log(`pubsub: ${line}`);
  }

  /** Leaves the group, so that others take the partitions over at once. */
  async leave() {
    this.heartbeats.rest();
    try {
      if (!this.#joined || this.#takenOver) return;
      // An aborted poll may have joined topics in a later epoch. Those memberships end only if the request names it.
      if (isSelector(this.#topic) && this.epoch !== undefined) await this.subscribeTopics(LEAVE);

      const body = { ...this.subscription, instance: undefined };
      await this.#transport.send({ method: 'POST', path: '/unsubscribe', body, ...LEAVE });
    } catch (error) {
      // The membership ends with its session, or is already another process's.
      if (!(error instanceof Unavailable || error instanceof OutcomeUnknown || error instanceof TakenOver)) throw error;
    } finally {
      this.end();
    }
  }

  /** Has the reader leave, if somebody still holds it. */
  async close() {
    await this.#reader.deref()?.close();
  }

  /** Takes back what would outlive the reader. */
  end() {
    this.heartbeats.rest();
    left(this);
  }
}

/** The heartbeats of one consumer. */
class Heartbeats {
  #member;
  #transport;
  #workTimeoutMs;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** Ends the heartbeat that is under way. @type {AbortController | undefined} */
  #abort;

  /** @param {Member} member @param {Transport} transport @param {number} [workTimeoutMs] */
  constructor(member, transport, workTimeoutMs = WORK_TIMEOUT_MS) {
    this.#member = member;
    // Which broker the consumer asks next is not for heartbeats to decide.
    this.#transport = transport.fork();
    this.#workTimeoutMs = workTimeoutMs;
  }

  /**
   * Keeps a membership from now on: its caller gets records.
   * @param {Record<string, unknown>} body
   * @param {number} everyMs
   */
  begin(body, everyMs) {
    this.rest();
    // Older brokers do not tell how long a session is.
    if (everyMs !== Infinity) this.#wait(body, everyMs, performance.now() + this.#workTimeoutMs);
  }

  /** Sends none for now: there is no work, or no membership. */
  rest() {
    clearTimeout(this.#timer);
    this.#abort?.abort();
    this.#abort = undefined;
  }

  /** @param {Record<string, unknown>} body @param {number} everyMs @param {number} end */
  #wait(body, everyMs, end) {
    this.#timer = setTimeout(() => {
      if (performance.now() >= end) return;
      this.#send(body, everyMs);
      this.#wait(body, everyMs, end);
    }, everyMs);
    // In Node a timer keeps the process alive; in browsers it is a number.
    /** @type {any} */ (this.#timer).unref?.();
  }

  /** @param {Record<string, unknown>} body @param {number} everyMs */
  async #send(body, everyMs) {
    // One that is still under way has had its time.
    this.#abort?.abort();
    this.#abort = new AbortController();
    const { signal } = this.#abort;
    // A broker that hangs must leave time to ask another one.
    const limits = { patienceMs: everyMs / 2, deadlineMs: everyMs, signal };
    try {
      await this.#member.send({ method: 'POST', path: '/subscribe', body, ...limits }, this.#transport);
    } catch {
      // Whether the membership has ended is for the consumer's next request to find out.
    }
  }
}
