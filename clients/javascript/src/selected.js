// The part of a consumer that is specific to a selector. Brokers join its topics and find its start offsets, so it keeps only an opaque
// position, the records of the last poll, and what is left to commit.

import { refusedWith } from './errors.js';
import { isRewound, reportGap } from './gaps.js';
import { filterQuery, formatFields, fromText, topicOf } from './options.js';
import { fromWire } from './records.js';

/**
 * @typedef {import('./records.js').ConsumedRecord} ConsumedRecord
 * @typedef {{ topic: string, topic_id: string, member_epoch: number, error?: string, readMs?: string }} Topic
 * @typedef {{ topic: string, topic_id: string, partition: number, offset: number, member_epoch?: number, readMs?: string }} Commit
 */

/** The time that a poll may take beyond its wait: the broker may first have to join topics and commit their start offsets. */
const RESPONSE_SLACK_MS = 10_000;
const COMMITS_IN_FLIGHT_MAX = 32;
/** These refusals concern one partition, and repeating the commit would not help. */
const NOT_COMMITTED = ['MEMBER_FENCED', 'OFFSET_OUT_OF_RANGE', 'FORBIDDEN'];

/** A consumer's progress in all topics that a selector matches. */
export class SelectedTopics {
  #transport;
  #member;
  #selector;
  #options;
  /** @type {string | undefined} */
  #position;
  /** The topics of the last poll, by name. @type {Map<string, Topic>} */
  #topics = new Map();
  /** A record is committed in the topic that it came from, never in a new one with the same name. @type {WeakMap<object, Topic>} */
  #sources = new WeakMap();
  /** @type {ConsumedRecord[]} */
  #waiting = [];
  /** The commit of each partition's last record that was handed out and is not finished. @type {Map<string, Commit>} */
  #handed = new Map();
  /** The same for finished records. @type {Map<string, Commit>} */
  #finished = new Map();
  #renewedAt = 0;
  /** The interval between heartbeats. */
  renewEveryMs = Infinity;

  /**
   * @param {import('./transport.js').Transport} transport
   * @param {import('./session.js').Member} member
   * @param {string} selector
   * @param {import('./consumer.js').ConsumerOptions & { waitMs: number }} options
   */
  constructor(transport, member, selector, options) {
    if (typeof options.start === 'number') throw new TypeError('an offset in start needs a single topic: use earliest, latest or a Date');
    if (!options.standby) throw new TypeError('standby: false needs a single topic');

    this.#transport = transport;
    this.#member = member;
    this.#selector = selector;
    this.#options = options;
  }

  /** How many records wait to be handed out. */
  get waiting() {
    return this.#waiting.length;
  }

  /** Polls until there are records or the wait is over. No records may be waiting. @param {AbortSignal} signal */
  async fetch(signal) {
    const end = performance.now() + Number(this.#options.waitMs);
    if (this.#options.group !== undefined && this.#member.epoch === undefined) await this.#member.subscribeTopics({ signal });

    do {
      // The first poll does not wait. Otherwise, if its response were lost, `latest` would be resolved again and skip records.
      const before = this.#position;
      const sentAt = performance.now();
      const waitMs = before === undefined ? 0 : Math.max(end - sentAt, 0);
      const reply = await this.#member.send(this.#request(waitMs, signal));
      const polled = this.#transport.parseRecords(reply);
      for (const gap of polled.gaps ?? []) this.#noteGap(gap);
      this.#accept(polled, reply.readMs);

      // A broker that is stopping responds at once, without progress.
      const isEarly = performance.now() - sentAt < waitMs / 2;
      if (isEarly && this.waiting === 0 && this.#position === before) await this.#transport.passOver(reply.broker, signal);
    } while (this.waiting === 0 && performance.now() < end);
  }

  /** @param {import('./gaps.js').Gap} gap */
  #noteGap(gap) {
    for (const [key, { topic }] of this.#finished) {
      if (isRewound(gap) && topic === gap.topic) this.#finished.delete(key);
    }
    reportGap(this.#transport, gap, this.#selector, this.#options);
  }

  /** @param {number} waitMs @param {AbortSignal} signal */
  #request(waitMs, signal) {
    const { start, maxRecords, preferReplica } = this.#options;
    const query = {
      topics: this.#selector,
      ...this.#member.fields,
      member_epoch: undefined,
      ...filterQuery(this.#options),
      ...formatFields(this.#options),
      from: fromText(start),
      position: this.#position,
      max_records: maxRecords,
      timeout_ms: Math.round(waitMs),
      prefer_replica: preferReplica,
    };
    return { method: 'GET', path: '/poll', query, patienceMs: waitMs + RESPONSE_SLACK_MS, signal };
  }

  /**
   * @param {{ records: any[], topics: Topic[], position: string, member_epoch: number, session_timeout_ms: number, warnings?: string[] }} polled
   * @param {string} [readMs]
   */
  #accept(polled, readMs) {
    this.#position = polled.position;
    this.#topics = new Map(polled.topics.map((topic) => [topic.topic, { ...topic, readMs }]));
    this.#waiting = polled.records.map((wire) => fromWire(wire.topic, wire));
    for (const record of this.#waiting) this.#sources.set(record, this.#topic(record.topic));

    if (this.#options.group !== undefined) {
      this.#member.epoch = Number(polled.member_epoch);
      this.#renewedAt = performance.now();
      this.renewEveryMs = Number(polled.session_timeout_ms) / 3;
    }

    const { cooldown, settings } = this.#transport;
    for (const { topic, error } of polled.topics) {
      if (error && cooldown.isDue([this.#selector, topic, 'unreadable'])) settings.log(`pubsub: cannot read ${topic}, retrying: ${error}`);
    }
    for (const warning of polled.warnings ?? []) {
      if (cooldown.isDue([warning])) settings.log(`pubsub: ${warning}`);
    }
  }

  /** Whether the session must be renewed before the next waiting record is handed out. */
  get isRenewalDue() {
    return performance.now() - this.#renewedAt > this.renewEveryMs;
  }

  /** Renews the session without releasing a partition. @param {AbortSignal} signal */
  async renew(signal) {
    await this.#member.subscribeTopics({ signal });
    this.#renewedAt = performance.now();
  }

  /** Hands out the waiting records, or this many of them. @param {number} [count] */
  handOut(count = Infinity) {
    const records = this.#waiting.splice(0, count);
    if (!this.#member.isNamed) return records;

    for (const record of records) {
      const commit = this.#commitOf(record);
      this.#handed.set(keyOf(commit), commit);
    }
    return records;
  }

  /** Counts every record that was handed out as finished. */
  finish() {
    for (const [key, commit] of this.#handed) this.#finished.set(key, commit);
    this.#handed.clear();
  }

  /**
   * Commits everything that was handed out, or one partition up to a record. Throws the first refusal.
   * @param {{ topic?: string, partition: number, offset: number }} [record]
   */
  async commit(record) {
    if (!record) this.finish();
    const refusals = await this.#commitEach(record ? [this.#commitOf(record)] : [...this.#finished.values()]);

    if (refusals.some(({ code }) => code === 'MEMBER_FENCED')) {
      // Without a position, the next poll returns whatever is not committed.
      this.#position = undefined;
      this.#waiting = [];
      this.#handed.clear();
      this.#finished.clear();
    }
    if (refusals.length > 0) throw refusals[0];
  }

  /** Commits the finished records. Where that is refused, a later commit covers them, or another member reads them again. */
  async commitFinished() {
    await this.#commitEach([...this.#finished.values()]);
  }

  /** Returns the refusals that concern single partitions, and throws any other error. @param {Commit[]} commits */
  async #commitEach(commits) {
    const refusals = [];
    while (commits.length > 0) {
      const sent = commits.splice(0, COMMITS_IN_FLIGHT_MAX).map((commit) => this.#send(commit));

      // Wait for all of them, so that none can arrive after a later commit.
      await Promise.allSettled(sent);
      refusals.push(...(await Promise.all(sent)));
    }
    return refusals.flat();
  }

  /** @param {Commit} commit */
  async #send(commit) {
    const refusals = [];
    try {
      await this.#member.ask('/commit', commit);
    } catch (error) {
      if (refusedWith(error, NOT_COMMITTED)) refusals.push(error);
      // A deleted topic has no offsets to keep.
      else if (!refusedWith(error, ['TOPIC_NOT_FOUND'])) throw error;
    }

    const key = keyOf(commit);
    for (const uncommitted of [this.#handed, this.#finished]) {
      if ((uncommitted.get(key)?.offset ?? Infinity) <= commit.offset) uncommitted.delete(key);
    }
    return refusals;
  }

  /** @param {{ topic?: string, partition: number, offset: number }} record @returns {Commit} */
  #commitOf(record) {
    const { topic, topic_id, member_epoch, readMs } = this.#sources.get(record) ?? this.#topic(topicOf(record));
    const { partition, offset } = record;
    return { topic, topic_id, partition, offset, readMs, member_epoch: this.#options.group === undefined ? undefined : member_epoch };
  }

  /** @param {string} name */
  #topic(name) {
    const topic = this.#topics.get(name);
    if (!topic) throw new TypeError(`the last poll of ${this.#selector} did not match the topic ${name}`);
    return topic;
  }
}

/** @param {Commit} commit */
function keyOf({ topic_id, partition }) {
  return `${topic_id}/${partition}`;
}
