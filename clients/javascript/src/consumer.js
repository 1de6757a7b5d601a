// Consuming by long-poll: subscribe, poll, commit, and go on with another broker when one fails.
//
// A consumer keeps its own place in every partition and always asks for records from there, so that whichever broker answers,
// records come in order of offset and none comes twice in one session. What is kept beyond a session is only what was committed.

import { TakenOver, UNNAMED, Unavailable, refusedWith } from './errors.js';
import { READ_MS, reportGap } from './gaps.js';
import { FILTER, FLAG, FORMATS, FUNCTION, MILLISECONDS, START, TEXT, WHOLE } from './options.js';
import { checked, filterQuery, formatFields, isSelector, placeOf, refuseNamedFilter, segment } from './options.js';
import { Places } from './places.js';
import { unlessEnding } from './process.js';
import { pause } from './retry.js';
import { SelectedTopics } from './selected.js';
import { Member } from './session.js';
import { spansOf } from './tracing.js';

/**
 * @template [T=any]
 * @typedef {import('./records.js').ConsumerRecord<T>} ConsumerRecord
 */
/** @typedef {import('./transport.js').Transport} Transport */

/**
 * How a topic is consumed.
 * @typedef {object} ReadOptions
 * @property {string} [group] The group that shares the topic's partitions; without one every partition is read.
 * @property {string} [consumer] Who reads. In a group each process needs a name of its own, and is given one if none is named.
 * @property {'committed' | 'earliest' | 'latest' | number | Date} [start] Where to begin; in a group only where it has no position yet.
 *   `committed` (default) is the first record then, and without a group behind what this consumer has finished.
 * @property {boolean} [autoCommit] Takes records as finished, and commits them, once the next ones are asked for (default).
 * @property {number} [maxRecords] Most records of one poll, at most 1000.
 * @property {number} [waitMs] Longest wait of one poll; shorter if partitions are to be asked for before.
 * @property {boolean} [standby] Waits until a partition is free where a group has more members than partitions (default). With `false`
 *   it fails with `GROUP_BUSY`.
 * @property {number} [preferReplica] Broker that records should come from, if it holds the partition.
 * @property {number} [workTimeoutMs] Longest work on records that were handed out, with a group: partitions are kept for so long (5
 *   minutes by default), and then others may take them.
 * @property {(gap: import('./gaps.js').Gap) => void} [onGap] Called if records were missed. By default, that is logged.
 */

/** @typedef {ReadOptions & import('./options.js').FilterOptions & import('./options.js').FormatOptions} ConsumerOptions */

/** @type {Record<keyof ConsumerOptions, import('./options.js').Kind>} */
const OPTIONS = {
  group: TEXT,
  consumer: TEXT,
  start: START,
  autoCommit: FLAG,
  maxRecords: WHOLE,
  waitMs: MILLISECONDS,
  standby: FLAG,
  preferReplica: WHOLE,
  workTimeoutMs: MILLISECONDS,
  onGap: FUNCTION,
  ...FILTER,
  ...FORMATS,
};
/** How much longer than the long-poll itself an answer is waited for. */
const ANSWER_SLACK_MS = 3_000;
/** A member without partitions asks this often whether one has become free. */
const STANDBY_PAUSE_MS = 1_000;
/** Partitions that others are to give up come sooner than that. */
const SPARE_TOLD_MS = 5_000;
/** A reader without a group asks this often whether partitions were added. */
const LOOK_EVERY_MS = 10_000;
/** Brokers that lag behind may not know a topic or an offset yet: so many refusals are taken for that. */
const REFUSALS_MIN = 3;
const STALE = ['TOPIC_NOT_FOUND', 'PARTITION_NOT_FOUND', 'OFFSET_OUT_OF_RANGE'];
/** A partition is another's by now, or its records or its topic are gone: others can be committed all the same. */
const NOT_COMMITTED = ['MEMBER_FENCED', 'OFFSET_OUT_OF_RANGE', 'TOPIC_NOT_FOUND'];

/**
 * Reads a topic, or the topics of a selector: `for await (const record of consumer)`, or `poll`, one at a time: asking for more says that
 * what was handed out is finished. Close it in the end, so that it leaves its group at once.
 * @template [T=any] What the values of the records are.
 */
export class Consumer {
  #transport;
  #topic;
  #options;
  #places;
  /** Replaces the places and the assignment if the topic is a selector. @type {SelectedTopics | undefined} */
  #selected;
  /** @type {number[]} */
  #assigned = [];
  /** The configured start still counts: it is not settled where the partitions of the first join begin. */
  #first = true;
  #abort = new AbortController();
  /** @type {Promise<void> | undefined} */
  #closing;
  #refusals = 0;
  #renewedAt = 0;
  #renewEveryMs = LOOK_EVERY_MS;
  /** Partitions that are to be given up: the coordinator does not know yet that they are not read any more. @type {number[]} */
  #releasing = [];
  /** An answer told of partitions that this reader does not know of. */
  #outdated = false;
  #member;

  /**
   * Made by `Client.consumer`.
   * @param {Transport} transport
   * @param {string} topic
   * @param {ConsumerOptions} options
   */
  constructor(transport, topic, options) {
    segment('topic', topic);
    const known = checked('a consumer', options, OPTIONS);
    refuseNamedFilter(known);
    this.#transport = transport;
    this.#topic = topic;
    this.#options = { autoCommit: true, maxRecords: 500, waitMs: 15_000, standby: true, ...known };
    this.#places = new Places(topic, known.start ?? 'committed', known.group !== undefined);
    this.#member = new Member(this, transport, topic, known);
    if (isSelector(topic)) this.#selected = new SelectedTopics(transport, this.#member, topic, this.#options);
  }

  /** Holds the records that were read and not handed out. */
  get #buffer() {
    return this.#selected ?? this.#places;
  }

  /** The partitions that this consumer may read now. Always empty for a selector. */
  get partitions() {
    return this.#member.isTakenOver ? [] : [...this.#assigned];
  }

  /** The brokers known now, those that answers named included. */
  get brokers() {
    return this.#transport.book.urls;
  }

  /**
   * Waits for records, at most the configured time. With `autoCommit` those of the poll before are committed first. The list is
   * empty when none came in time, and once before partitions go to other members: what was finished in them can be committed until
   * the next call. With a selector there is no such notice, so commit before each call. After an error the call can be made again; the
   * place is kept.
   * @returns {Promise<ConsumerRecord<T>[]>}
   */
  async poll() {
    const startTime = Date.now();
    try {
      // Closing may have cut the work on the last batch short.
      if (!this.#abort.signal.aborted) this.#buffer.finish();
      await this.#member.ready();
      if (this.#buffer.waiting === 0) await this.#commitAndFetch();
    } catch (error) {
      // The caller may never come back.
      this.#member.heartbeats.rest();
      await unlessEnding();
      throw error;
    }
    return this.#handOut(startTime);
  }

  /** @returns {AsyncGenerator<ConsumerRecord<T>, void>} */
  async *[Symbol.asyncIterator]() {
    try {
      while (!this.#abort.signal.aborted) {
        const startTime = Date.now();
        this.#buffer.finish();
        await this.#member.ready();
        await this.#keepWaiting();
        while (this.#buffer.waiting === 0) await this.#commitAndFetch();
        yield* this.#handOut(startTime, 1);
      }
    } catch (error) {
      // Closing ends the loop.
      if (!this.#abort.signal.aborted) throw error;
    } finally {
      // Whoever left the loop, perhaps with an error, may never come back.
      this.#member.heartbeats.rest();
      await unlessEnding();
    }
  }

  /** Heartbeats go on meanwhile: a broker that hangs may take up a whole session. */
  async #commitAndFetch() {
    await this.#autoCommit();
    await (this.#selected ? this.#fetchSelected(this.#selected) : this.#fetch());
  }

  /**
   * Hands records out, and has the membership kept while the caller works on them.
   * @param {number} startTime When the caller asked for them.
   * @param {number} [count]
   */
  #handOut(startTime, count) {
    const records = this.#buffer.handOut(count);
    const { epoch, subscription, heartbeats } = this.#member;
    const isMember = epoch !== undefined && !this.#abort.signal.aborted;
    if (isMember && records.length > 0) heartbeats.begin(subscription, this.#selected?.renewEveryMs ?? this.#renewEveryMs);
    else heartbeats.rest();

    const topic = records.length === 1 ? records[0].topic : this.#topic;
    spansOf(this.#transport, topic, this.#options.group)?.receive(records, startTime);
    return records;
  }

  /**
   * Commits everything that was handed out, or one partition up to a record. Throws `MEMBER_FENCED` when a
   * partition has another consumer by now, or the work took longer than the session: nothing was committed
   * there, and what was not before is read again, there or here. The other partitions are committed all the
   * same. Throws a TypeError without a name.
   * @param {{ topic?: string, partition: number, offset: number }} [record] With a selector, it needs its `topic`.
   * @returns {Promise<void>}
   */
  async commit(record) {
    if (!this.#member.isNamed) throw new TypeError(UNNAMED);
    await this.#member.ready();
    const named = record && [placeOf(record)];
    if (this.#selected) return this.#selected.commit(record);

    if (!record) this.#places.finish();
    const due = named || this.#places.due();
    const refusals = await this.#commitEach(due, record && this.#places.topicIdOf(record));
    for (const [partition, { code }] of refusals) {
      // A record that the caller named may never have been there.
      if (!record || code === 'MEMBER_FENCED') this.#places.refused(partition);
    }
    const [refusal] = refusals.values();
    if (refusal) throw refusal;
  }

  /**
   * Reads on from an offset in a partition; records before it may come again. Throws a TypeError for a selector.
   * @param {number} partition
   * @param {number} offset
   */
  seek(partition, offset) {
    if (this.#selected) throw new TypeError('seek needs a single topic');
    this.#places.seek(...placeOf({ partition, offset }));
  }

  /**
   * Leaves the group, so that others take its partitions over at once, and ends a loop or poll that waits. With `autoCommit` the
   * records before the one at hand are committed; that one was perhaps not dealt with, so call `commit` before if it was. If no broker
   * hears of it within a few seconds, the membership ends with its session.
   * @returns {Promise<void>}
   */
  async close() {
    // Closing again waits for the first time, which told what went wrong.
    if (this.#closing) return this.#closing.catch(() => {});
    this.#closing = this.#close();
    return this.#closing;
  }

  async #close() {
    this.#abort.abort(new DOMException('the consumer was closed', 'AbortError'));
    let reachable = true;
    try {
      // What closing itself asks for is not ended with the loop.
      await this.#autoCommit(new AbortController().signal);
    } catch (error) {
      if (error instanceof TakenOver) return;
      // Where no broker took the commit, none would hear that this one leaves.
      reachable = !(error instanceof Unavailable);
      throw error;
    } finally {
      if (reachable) await this.#member.leave();
      else this.#member.end();
    }
  }

  /**
   * Commits what is finished, as nobody asked for it. If the work took longer than the session, this consumer joins again, which
   * tells where somebody else has moved the group, and commits the rest.
   * @param {AbortSignal} [signal]
   */
  async #autoCommit(signal) {
    if (!this.#options.autoCommit || !this.#member.isNamed) return;
    if (this.#selected) return this.#selected.commitFinished();

    if ((await this.#commitEach(this.#ownDue())).size === 0) return;
    try {
      await this.#join(signal);
    } catch (error) {
      if (refusedWith(error, ['GROUP_BUSY'])) return;
      throw error;
    }
    for (const [partition, { code }] of await this.#commitEach(this.#ownDue())) {
      // The record was read and is not there any more: it was lost.
      if (code === 'OFFSET_OUT_OF_RANGE') this.#places.refused(partition);
    }
  }

  /** Returns what is finished in partitions that are still this consumer's to commit. */
  #ownDue() {
    const own = [...this.#assigned, ...this.#releasing];
    return this.#places.due().filter(([partition]) => own.includes(partition));
  }

  /**
   * Commits wherever this consumer may; returns why it may not elsewhere.
   * @param {number[][]} due
   * @param {string} [topicId]
   */
  async #commitEach(due, topicId) {
    /** @type {Map<number, import('./errors.js').Refused>} */
    const refusals = new Map();
    for (const [partition, offset] of due) {
      try {
        await this.#commitTo(partition, offset, topicId);
      } catch (error) {
        if (!refusedWith(error, NOT_COMMITTED)) throw error;
        refusals.set(partition, error);
        this.#outdated ||= error.code === 'TOPIC_NOT_FOUND';
      }
    }
    return refusals;
  }

  /** @param {number} partition @param {number} offset */
  async #commitTo(partition, offset, topic_id = this.#places.readTopicId) {
    this.#places.committing(partition, offset);
    const answer = await this.#member.ask('/commit', { topic_id, partition, offset, readMs: this.#places.readMs(partition) });
    this.#places.committed(partition, Math.max(Number(answer.committed), offset));
  }

  #renewalDue() {
    const late = performance.now() - this.#renewedAt > this.#renewEveryMs;
    return this.#releasing.length > 0 || this.#outdated || late;
  }

  /** Renews the membership if it is time, and drops the waiting records that others are to handle. */
  async #keepWaiting() {
    if (this.#buffer.waiting === 0 || !(this.#selected?.isRenewalDue ?? this.#renewalDue())) return;
    // Whoever is given a partition that this one gives up begins behind the last commit.
    await this.#autoCommit();
    await (this.#selected ? this.#selected.renew(this.#abort.signal) : this.#join());
  }

  /** @param {SelectedTopics} selected */
  async #fetchSelected(selected) {
    // Before the wait, during which the broker may fail.
    await this.#transport.learn();

    for (;;) {
      try {
        await selected.fetch(this.#abort.signal);
        this.#refusals = 0;
        return;
      } catch (error) {
        await this.#passOverIfStale(error);
      }
    }
  }

  /**
   * Waits for records. Before partitions go to other members there are none once: what is finished can be committed until the next
   * call, which gives them up.
   */
  async #fetch() {
    const { signal } = this.#abort;
    const begun = performance.now();
    if (this.#first) await this.#join();
    for (;;) {
      if (this.#renewalDue()) {
        await this.#join();
        if (this.#releasing.length > 0) return;
      }
      while (this.#assigned.length === 0) {
        await pause(STANDBY_PAUSE_MS, signal);
        await this.#join();
        if (this.#assigned.length > 0) break;
        const waited = performance.now() - begun;
        if (waited >= SPARE_TOLD_MS) this.#member.sayItWaits();
        if (waited >= this.#options.waitMs) return;
      }
      try {
        return await this.#ask();
      } catch (error) {
        await this.#refused(error);
      }
    }
  }

  /** Asks brokers for records until there are some, or the wait is over. */
  async #ask() {
    const end = performance.now() + Math.min(this.#options.waitMs, this.#renewEveryMs);
    for (;;) {
      const asked = performance.now();
      const wait = Math.max(end - asked, 0);
      const cursors = this.#places.cursors(this.#assigned);
      const reply = await this.#member.send(this.#request(cursors, wait));
      this.#refusals = 0;
      const body = this.#transport.parseRecords(reply);
      if (this.#places.isForeign(body)) {
        // The offsets that were asked for are those of an earlier topic.
        this.#outdated = true;
        return;
      }

      for (const gap of body.gaps ?? []) reportGap(this.#transport, gap, this.#topic, this.#options);
      // A partition that was just assigned is read once its start is known.
      this.#outdated = !this.#places.take(cursors, body, reply.readMs);
      if (body.records.length > 0 || performance.now() - asked >= wait / 2) return;

      // A filtered scan that stopped early continues at the same broker. A broker that is stopping responds without progress.
      const hasAdvanced = [...this.#places.cursors(this.#assigned)].some(([partition, next]) => next !== cursors.get(partition));
      if (!hasAdvanced) await this.#transport.passOver(reply.broker, this.#abort.signal);
    }
  }

  /** @param {Map<number, number>} cursors @param {number} wait */
  #request(cursors, wait) {
    const { maxRecords, preferReplica } = this.#options;
    const times = [...cursors.keys()].map((partition) => [partition, this.#places.readMs(partition)]).filter(([, ms]) => ms);
    return {
      method: 'GET',
      path: '/poll',
      headers: times.length > 0 ? { [READ_MS]: times.map((time) => time.join(':')).join(',') } : undefined,
      query: {
        topic: this.#topic,
        partition: this.#assigned.length === 1 ? this.#assigned[0] : undefined,
        from_offset: [...cursors].map((cursor) => cursor.join(':')).join(','),
        max_records: maxRecords,
        timeout_ms: Math.round(wait),
        ...this.#member.fields,
        ...filterQuery(this.#options),
        ...formatFields(this.#options),
        prefer_replica: preferReplica,
      },
      patienceMs: wait + ANSWER_SLACK_MS,
      signal: this.#abort.signal,
    };
  }

  /**
   * Decides what a poll's failure means; returns to go on.
   * @param {unknown} error
   */
  async #refused(error) {
    if (refusedWith(error, ['MEMBER_FENCED', 'GROUP_BUSY']) && this.#options.group !== undefined) {
      this.#forgetMembership();
      // A coordinator that is just taking over may fence and admit in turns.
      await pause(this.#transport.settings.retry.firstMs, this.#abort.signal);
      return this.#join();
    }
    await this.#passOverIfStale(error);
  }

  /** Moves on to another broker if this one may have outdated metadata, and otherwise throws the error. @param {unknown} error */
  async #passOverIfStale(error) {
    if (!refusedWith(error, STALE)) throw error;
    this.#refusals += 1;
    if (this.#refusals >= Math.max(REFUSALS_MIN, this.#transport.book.size)) {
      this.#refusals = 0;
      throw error;
    }
    // The topic may have been recreated with fewer records, which subscribing again shows.
    this.#outdated ||= error.code === 'OFFSET_OUT_OF_RANGE';
    await this.#transport.passOver(error.broker, this.#abort.signal);
  }

  #forgetMembership() {
    this.#member.heartbeats.rest();
    this.#member.epoch = undefined;
    this.#releasing = [];
    this.#assigned = [];
  }

  /** Takes or renews the membership, and learns which partitions are to be read. */
  async #join(signal = this.#abort.signal) {
    const grouped = this.#options.group !== undefined;
    const answer = await this.#subscribed(signal);
    const renewedAt = performance.now();
    this.#member.join();
    await this.#transport.addBrokers(answer.brokers ?? [], signal);
    if (this.#places.isOtherTopic(answer.topic_id)) this.#assigned = [];
    this.#places.follow(answer.truncations ?? []);
    const parts = answer.partitions?.length || grouped ? (answer.partitions ?? []) : [{ ...answer, partition: 0 }];
    const assigned = parts.map((/** @type {any} */ part) => Number(part.partition));
    await this.#takeUp(parts.filter((/** @type {any} */ part) => !this.#assigned.includes(Number(part.partition))), signal);
    this.#releasing = this.#assigned.filter((partition) => !assigned.includes(partition));
    this.#assigned = assigned;
    this.#places.retain(assigned);
    this.#member.epoch = grouped ? Number(answer.member_epoch ?? 0) : undefined;
    this.#renewedAt = renewedAt;
    this.#renewEveryMs = grouped ? Number(answer.session_timeout_ms ?? 0) / 3 || Infinity : LOOK_EVERY_MS;
    this.#first = this.#outdated = false;
    await this.#keepStarts();
  }

  /**
   * Finds out where to begin in partitions that were just given.
   * @param {any[]} parts
   * @param {AbortSignal} signal
   */
  async #takeUp(parts, signal) {
    // Older brokers do not tell whether there is a position.
    const given = parts.map(({ partition, committed, has_position: has = committed >= 0 }) => {
      return { partition: Number(partition), committed: Number(committed), hasPosition: has };
    });
    if (this.#places.isEmpty) {
      const standing = given.filter(({ hasPosition }) => hasPosition);
      this.#member.sayWhere(this.#options.start, standing.map(({ partition, committed }) => [partition, committed + 1]));
    }
    for (const part of given) {
      const at = this.#places.beginning(part, this.#first);
      this.#places.begin(part, typeof at === 'string' ? await this.#lookUp(part.partition, at, signal) : at);
    }
  }

  /** Commits starts that mean something else later on: whoever takes over begins there too. */
  async #keepStarts() {
    for (const [partition, offset] of this.#places.unkeptStarts()) {
      try {
        await this.#commitTo(partition, offset);
      } catch (error) {
        // The next renewal tells who has it now.
        if (!refusedWith(error, ['MEMBER_FENCED'])) throw error;
        this.#places.refused(partition);
      }
    }
  }

  /** @param {AbortSignal} signal @returns {Promise<any>} */
  async #subscribed(signal) {
    for (;;) {
      const { epoch } = this.#member;
      const standby = this.#options.group === undefined ? undefined : this.#options.standby;
      try {
        return await this.#member.ask('/subscribe', { standby, owned: epoch === undefined ? undefined : this.#assigned }, signal);
      } catch (error) {
        // A membership that ended is begun anew, holding nothing.
        if (epoch === undefined || !refusedWith(error, ['MEMBER_FENCED'])) throw error;
        this.#forgetMembership();
      }
    }
  }

  /**
   * Returns the offset that a start means in a partition now; its end at most.
   * @param {number} partition
   * @param {string} from
   * @param {AbortSignal} signal
   */
  async #lookUp(partition, from, signal) {
    const path = `/topics/${encodeURIComponent(this.#topic)}/records`;
    const query = { partition, from, max_records: 1, wait_ms: 0 };
    const { records, high_watermark: end, topic_id: topicId } = await this.#transport.json({ method: 'GET', path, query, signal });
    this.#places.readTopicId = topicId;
    return Number(records?.[0]?.offset ?? end);
  }
}
