// Consuming by server-sent events: brokers push, the client goes on with `Last-Event-ID` at another one when one fails.

import { OutcomeUnknown, TakenOver, UNNAMED, Unavailable, refusal, refusedWith } from './errors.js';
import { EventParser } from './events.js';
import { isRewound, reportGap } from './gaps.js';
import { parse, withValueTexts } from './json.js';
import { FILTER, FORMATS, FUNCTION, START, TEXT, WHOLE } from './options.js';
import { checked, filterQuery, formatFields, fromText, isSelector, oneOf, placeOf, refuseNamedFilter, segment, topicOf } from './options.js';
import { unlessEnding } from './process.js';
import { fromWire } from './records.js';
import { pause, unlessAborted } from './retry.js';
import { Member } from './session.js';
import { spansOf } from './tracing.js';
import { judge } from './transport.js';

/**
 * @template [T=any]
 * @typedef {import('./records.js').ConsumerRecord<T>} ConsumerRecord
 */
/** @typedef {import('./transport.js').Transport} Transport */

/**
 * How a topic is streamed.
 * @typedef {object} FollowOptions
 * @property {string} [group] The group that shares the topic's partitions; without one every partition is read.
 * @property {string} [consumer] Who reads. In a group each process needs a name of its own, and is given one if none is named.
 * @property {'committed' | 'earliest' | 'latest' | number | Date} [start] Where to begin if nothing was finished yet; `committed`
 *   (default) is the first record then.
 * @property {'auto' | 'manual'} [commit] `auto` (default): a record is finished, and committed soon, once the next one is requested.
 *   `manual`: call `commit` after the work.
 * @property {string} [lastEventId] Goes on behind this event of an earlier stream.
 * @property {number} [last] Instead of `start`: begins with this many of the newest matching records, up to 1,000.
 * @property {(gap: Gap) => void} [onGap] Called if the stream may have missed records. By default, that is logged.
 * @property {(state: StreamState) => void} [onState] Called when `state` changes.
 */

/** @typedef {FollowOptions & import('./options.js').FilterOptions & import('./options.js').FormatOptions} StreamOptions */
/** @typedef {'connecting' | 'open' | 'reconnecting' | 'closed'} StreamState */
/** @typedef {import('./gaps.js').Gap} Gap */
/** @typedef {{ topic: string, topic_id?: string, partition: number, offset: number, readMs?: number }} Position */

/**
 * What a stream tells: `kind` is `record`, `control`, `rebalance`, `gap`, `warning` or what newer brokers send.
 * @template [T=any]
 * @typedef {{ kind: string, data: any, id?: string, record?: ConsumerRecord<T> }} StreamEvent
 */

/** @type {Record<keyof StreamOptions, import('./options.js').Kind>} */
const OPTIONS = {
  group: TEXT,
  consumer: TEXT,
  start: START,
  commit: oneOf('auto', 'manual'),
  lastEventId: TEXT,
  last: WHOLE,
  onGap: FUNCTION,
  onState: FUNCTION,
  ...FILTER,
  ...FORMATS,
};

/** Brokers show every few seconds that they live; one that is silent for so long is given up. */
const SILENCE_MAX_MS = 20_000;
/** The wait before a stream that ended is opened again, unless the broker said another one. */
const REOPEN_MS = 100;
/** A stream stays `open` for this long while it switches to a new token. */
const RENEWAL_GRACE_MS = 2_000;
/** While received records are waiting, finished ones are committed this often. */
const COMMIT_EVERY_MS = 1_000;
/** Twice as many topics as a selector can match. Beyond that, those that no event has named for longest are forgotten. */
const TOPICS_MAX = 2_000;

/**
 * A stream of records that survives its broker: `for await (const record of stream)`.
 * @template [T=any] What the values of the records are.
 */
export class Stream {
  #transport;
  #topic;
  #options;
  /** @type {string | undefined} */
  #lastEventId;
  #member;
  #hasSelector;
  /** With a selector, the member's epoch in each topic. @type {Map<string, number>} */
  #epochs = new Map();
  /** The topic id in the last record of each topic. @type {Map<string, string>} */
  #topicIds = new Map();
  /** A record is committed in the topic that it came from, never in a new one with the same name. @type {WeakMap<object, string>} */
  #sources = new WeakMap();
  /** The end user's token with which the connection was opened. @type {string | undefined} */
  #token;
  /** Whether the connection ends because of its token, and not because of its broker. */
  #isRenewing = false;
  #waitMs = REOPEN_MS;
  #opened = false;
  /** @type {StreamState} */
  #state = 'connecting';
  /** Whether the caller sees only records, so that other events can be short. */
  #isMinimal = false;
  /** Whether there was a partition to read. */
  #placed = false;
  #broker = '';
  #abort = new AbortController();
  /** @type {Promise<void> | undefined} */
  #closing;
  /** The last record of each partition that was handed out and not committed, by `keyOf`. @type {Map<string, Position>} */
  #handed = new Map();
  /** The same for records that the caller has finished, with automatic commits. @type {Map<string, Position>} */
  #finished = new Map();
  #committedAt = performance.now();
  /** Partitions that a commit was refused of: what is not committed there is read again. @type {Set<string>} */
  #fenced = new Set();

  /**
   * Made by `Client.stream`.
   * @param {Transport} transport
   * @param {string} topic
   * @param {StreamOptions} options
   */
  constructor(transport, topic, options) {
    segment('topic', topic);
    this.#transport = transport;
    this.#topic = topic;
    this.#options = checked('a stream', options, OPTIONS);
    refuseNamedFilter(this.#options);
    this.#hasSelector = isSelector(topic);
    this.#member = new Member(this, transport, topic, this.#options);
    this.#lastEventId = this.#options.lastEventId;
  }

  /** Where the stream stands, as an opaque id. Pass it as `lastEventId` to continue from there, at any broker. */
  get lastEventId() {
    return this.#lastEventId;
  }

  /** An alias of `lastEventId`. */
  get shortEventId() {
    return this.#lastEventId;
  }

  /** The state of the connection. It is `closed` once a loop over the stream has ended. */
  get state() {
    return this.#state;
  }

  /** @param {StreamState} state */
  #enter(state) {
    if (state === this.#state || (this.#abort.signal.aborted && state !== 'closed')) return;
    this.#state = state;
    try {
      this.#options.onState?.(state);
    } catch (error) {
      // A timer may be the caller.
      this.#transport.settings.log(`pubsub: onState failed: ${error}`);
    }
  }

  /** The broker that serves the stream now. */
  get broker() {
    return this.#broker;
  }

  /** @returns {AsyncGenerator<ConsumerRecord<T>, void>} */
  async *[Symbol.asyncIterator]() {
    for await (const event of this.#events(!this.#member.isNamed)) {
      if (event.record) yield event.record;
    }
  }

  /**
   * Returns everything that the stream tells, records included.
   * @returns {AsyncGenerator<StreamEvent<T>, void>}
   */
  events() {
    return this.#events(false);
  }

  /** @param {boolean} isMinimal @returns {AsyncGenerator<StreamEvent<T>, void>} */
  async *#events(isMinimal) {
    this.#isMinimal = isMinimal;
    this.#enter('connecting');
    try {
      yield* this.#follow();
    } finally {
      this.#enter('closed');
      await unlessEnding();
    }
  }

  /** @returns {AsyncGenerator<StreamEvent<T>, void>} */
  async *#follow() {
    this.#finish();
    while (!this.#abort.signal.aborted) {
      let reader;
      const slow = this.#isRenewing ? setTimeout(() => this.#enter('reconnecting'), RENEWAL_GRACE_MS) : undefined;
      try {
        reader = await this.#open();
      } catch (error) {
        if (this.#abort.signal.aborted) return;
        throw error;
      } finally {
        clearTimeout(slow);
      }
      const parser = new EventParser();
      const disconnected = new AbortController();
      this.#reconnectWithNextToken(reader, disconnected.signal);
      try {
        const { signal } = this.#abort;
        for (let chunk = await next(reader, signal); chunk; chunk = await this.#nextChunk(reader)) {
          if (this.#hasOutdatedToken()) break;
          for (const message of parser.feed(chunk)) {
            // A rebalance may take partitions away.
            if (message.event === 'rebalance' || performance.now() - this.#committedAt > COMMIT_EVERY_MS) await this.#commitFinished();
            if (signal.aborted) return;
            const event = this.#take(message);
            if (event) yield event;
            if (signal.aborted) return;
            this.#finish();
          }
        }
      } finally {
        disconnected.abort();
        // It fails only for a connection that is gone already.
        await reader.cancel().catch(() => {});
      }
      // The stream broke off or was closed: another broker is asked next.
      if (this.#isRenewing) continue;
      this.#transport.avoid(this.#broker);
      this.#enter('reconnecting');
    }
  }

  /** With such a token, ids would move past the records of the keys that the new one adds. The first id is needed in any case. */
  #hasOutdatedToken() {
    return this.#lastEventId !== undefined && this.#token !== undefined && !this.#transport.tokens?.isCurrent(this.#token);
  }

  /**
   * Ends the connection once the end user has a newer token. Events that were received and not handed out are sent again.
   * @param {ReadableStreamDefaultReader<Uint8Array>} reader
   * @param {AbortSignal} disconnected
   */
  async #reconnectWithNextToken(reader, disconnected) {
    if (this.#token === undefined) return;

    // A closed stream must not keep renewing, even if nobody resumes its loop.
    const stop = new AbortController();
    const abort = () => stop.abort();
    for (const signal of [disconnected, this.#abort.signal]) signal.addEventListener('abort', abort, { signal: stop.signal });

    try {
      await this.#transport.tokens?.awaitReplacement(this.#token, stop.signal);
      stop.signal.throwIfAborted();
      this.#isRenewing = true;
      this.#waitMs = 0;
      await reader.cancel();
    } catch {
      // The connection has already ended.
    }
  }

  /**
   * Commits unless the next chunk has arrived already. With a commit per chunk, a stream would never catch up while commits are slow.
   * @param {ReadableStreamDefaultReader<Uint8Array>} reader
   * @returns {Promise<Uint8Array | undefined>}
   */
  async #nextChunk(reader) {
    const chunk = next(reader, this.#abort.signal);
    if (this.#finished.size > 0) {
      const arrived = await Promise.race([chunk, pause(0)]);
      // Closing commits by itself.
      if (!arrived && !this.#abort.signal.aborted) await this.#commitFinished();
    }
    return chunk;
  }

  /**
   * Commits everything that was handed out of the partitions that this stream still reads, or one partition
   * up to a record. Throws `MEMBER_FENCED` when a partition has another consumer by
   * now: nothing was committed there, and what was not before is read again, there or here. The other partitions
   * are committed all the same. Throws a TypeError without a name.
   * @param {{ topic?: string, partition: number, offset: number }} [record] With a selector, it needs its `topic`.
   * @returns {Promise<void>}
   */
  async commit(record) {
    if (!this.#member.isNamed) throw new TypeError(UNNAMED);
    await this.#member.ready();
    const due = record ? [this.#positionOf(record)] : [...this.#handed.values()];
    let refusal;
    for (const position of due) {
      try {
        await this.#commitTo(position);
      } catch (error) {
        if (!refusedWith(error, ['MEMBER_FENCED'])) throw error;
        refusal ??= error;
        const key = keyOf(position);
        this.#handed.delete(key);
        this.#finished.delete(key);
        this.#fenced.add(key);
        this.#lastEventId = undefined;
      }
    }
    if (refusal) throw refusal;
  }

  /** @param {{ topic?: string, partition: number, offset: number }} record @returns {Position} */
  #positionOf(record) {
    const [partition, offset] = placeOf(record);
    const topic = this.#hasSelector ? topicOf(record) : this.#topic;
    return { topic, topic_id: this.#sources.get(record) ?? this.#topicIds.get(topic), partition, offset };
  }

  /** @param {Position} position */
  async #commitTo(position) {
    const epoch = this.#hasSelector ? { member_epoch: this.#epochs.get(position.topic) } : {};
    try {
      await this.#member.ask('/commit', { ...position, ...epoch });
    } catch (error) {
      // A deleted topic has no offsets to keep. The stream itself reports the deletion.
      if (!refusedWith(error, ['TOPIC_NOT_FOUND'])) throw error;
    }

    const key = keyOf(position);
    for (const uncommitted of [this.#handed, this.#finished]) {
      const pending = uncommitted.get(key);
      if (pending && pending.topic_id === position.topic_id && pending.offset <= position.offset) uncommitted.delete(key);
    }
  }

  /** Counts every record that was handed out as finished: the caller asks for more. */
  #finish() {
    if (this.#options.commit !== 'manual' && this.#member.isNamed) this.#finished = new Map(this.#handed);
  }

  /** Commits automatically. If the membership has ended, the next rebalance shows what can still be committed. */
  async #commitFinished() {
    for (const position of this.#finished.values()) {
      try {
        await this.#commitTo(position);
      } catch (error) {
        // A selector stops matching a topic whose grant is revoked.
        if (this.#hasSelector && refusedWith(error, ['FORBIDDEN'])) this.#forget(position.topic, []);
        else if (!refusedWith(error, ['MEMBER_FENCED', 'OFFSET_OUT_OF_RANGE'])) throw error;
      }
    }
    this.#committedAt = performance.now();
  }

  /**
   * Ends the stream, and a loop that waits for it, and leaves the group, so that others take its partitions over at once. With
   * `commit: 'auto'` the records before the current one are committed; call `commit` first if that one is finished too. Breaking out
   * of a loop only closes the connection: iterating again continues after the last event.
   * @returns {Promise<void>}
   */
  async close() {
    // Closing again waits for the first time, which told what went wrong.
    if (this.#closing) return this.#closing.catch(() => {});
    this.#abort.abort(new DOMException('the stream was closed', 'AbortError'));
    this.#closing = this.#close();
    this.#enter('closed');
    return this.#closing;
  }

  async #close() {
    if (this.#options.commit !== 'manual') this.#moveBeforeUnfinished();
    try {
      await this.#commitFinished();
    } catch (error) {
      // What could not be committed is read again.
      if (!(error instanceof TakenOver || error instanceof Unavailable || error instanceof OutcomeUnknown)) throw error;
    } finally {
      await this.#member.leave();
    }
  }

  /** Lets a stream that continues from `lastEventId` read the unfinished record again. A selector's id can only be dropped. */
  #moveBeforeUnfinished() {
    for (const [key, { partition, offset }] of this.#handed) {
      if (this.#finished.get(key)?.offset === offset) continue;
      this.#lastEventId = this.#hasSelector || !this.#lastEventId ? undefined : `${this.#lastEventId}~${partition}:${offset - 1}`;
    }
  }

  async #open() {
    if (this.#opened) await pause(this.#waitMs, this.#abort.signal);

    const reply = await this.#asked();
    this.#token = reply.token;
    this.#isRenewing = false;
    this.#waitMs ||= REOPEN_MS;
    this.#opened = true;
    this.#member.join();
    // Reconnecting without an epoch would take the name back from a newer process, and a selector may match no topic yet.
    if (this.#hasSelector && this.#options.group !== undefined) this.#member.epoch ??= 0;
    this.#fenced.clear();
    this.#broker = reply.broker;
    await this.#transport.learn();
    const body = /** @type {ReadableStream<Uint8Array>} */ (reply.response?.body);
    return body.getReader();
  }

  /** @returns {Promise<import('./transport.js').Reply>} */
  async #asked() {
    /** @type {Record<string, string>} */
    const headers = { accept: this.#isMinimal ? 'text/event-stream; format=minimal' : 'text/event-stream' };
    if (this.#lastEventId !== undefined) headers['last-event-id'] = this.#lastEventId;
    const query = {
      ...this.#member.fields,
      topics: this.#hasSelector ? this.#topic : undefined,
      ...filterQuery(this.#options),
      ...formatFields(this.#options),
      // For partitions that the last event does not name yet.
      from: fromText(this.#options.start),
      last: this.#options.last,
      // The broker's `auto` would commit what it has sent, although the caller may never get to it.
      commit: this.#member.isNamed ? 'manual' : undefined,
    };
    const path = this.#hasSelector ? '/stream' : `/topics/${encodeURIComponent(this.#topic)}/stream`;
    const more = { headers, signal: this.#abort.signal, patienceMs: SILENCE_MAX_MS, stream: true };
    try {
      return await this.#member.send({ method: 'GET', path, query, ...more });
    } catch (error) {
      // A membership that ended is begun anew.
      if (this.#member.epoch === undefined || !refusedWith(error, ['MEMBER_FENCED'])) throw error;
      this.#member.epoch = undefined;
      return this.#asked();
    }
  }

  /**
   * Takes a message in; throws the error that ends the stream for good.
   * @param {import('./events.js').Message} message
   * @returns {StreamEvent<T> | undefined}
   */
  #take(message) {
    // A broker that refuses a browser's stream sends only an error, and one that stops only a delay.
    if (message.id !== undefined || (message.data !== '' && message.event !== 'error')) this.#enter('open');
    // Without an id, the stream resumes at its committed offsets. Brokers send an empty one if the position has outgrown it.
    if (message.id !== undefined) this.#lastEventId = message.id && this.#fenced.size === 0 ? message.id : undefined;
    if (message.retryMs !== undefined) this.#waitMs = message.retryMs;
    if (message.data === '') return undefined;
    let data;
    try {
      data = parse(withValueTexts(message.data));
    } catch {
      return undefined;
    }
    const kind = message.event || 'message';
    if (kind === 'error') {
      const problem = { ...data, status: Number(data.status ?? 500) };
      // A token or a membership that ended has a successor, perhaps: opening the stream again tells.
      const mayContinue = ['UNAUTHENTICATED', 'MEMBER_FENCED'].includes(problem.code) && !problem.taken_over;
      const isFinal = judge(problem.status, problem) === 'no' && !mayContinue;
      if (isFinal) throw this.#member.seen(refusal(this.#broker, problem));

      if (problem.code === 'UNAUTHENTICATED' && this.#token !== undefined) {
        this.#transport.tokens?.reject(this.#token);
        this.#isRenewing = true;
      }
      return undefined;
    }

    if (kind === 'gap') this.#noteGap(data);
    if (kind !== 'record') {
      if (this.#hasSelector) this.#noteTopicStatus(kind, data);
      else this.#noteStatus(kind, data);
      return { kind, data, id: message.id };
    }

    const record = fromWire(this.#hasSelector ? data.topic : this.#topic, data);
    if (this.#isMinimal && message.id === undefined && this.#lastEventId) {
      this.#lastEventId += `~${data.partition}:${data.offset}~${data.ts_ms}`;
    }
    if (data.topic_id !== undefined && this.#member.isNamed) this.#noteSource(record, data.topic_id);
    if (this.#member.isNamed) this.#handed.set(keyOf(record), { ...this.#positionOf(record), readMs: record.timestampMs });
    spansOf(this.#transport, record.topic, this.#options.group)?.receive([record]);
    return { kind, data, id: message.id, record };
  }

  /** @param {Gap} gap */
  #noteGap(gap) {
    if (isRewound(gap)) this.#forget(gap.topic ?? this.#topic, []);
    reportGap(this.#transport, gap, this.#topic, this.#options);
  }

  /**
   * Remembers a record's topic id, and drops the pending offsets of an earlier topic with the same name.
   * @param {{ topic: string }} record
   * @param {string} topicId
   */
  #noteSource(record, topicId) {
    if (this.#topicIds.get(record.topic) !== topicId) this.#forget(record.topic, []);
    remember(this.#topicIds, record.topic, topicId);
    this.#sources.set(record, topicId);
  }

  /** Applies an event other than a record, in a stream of one topic. @param {string} kind @param {any} data */
  #noteStatus(kind, data) {
    if (data?.member_epoch !== undefined) this.#member.epoch = Number(data.member_epoch);
    if (kind === 'control' && data.partitions?.length === 0) this.#member.sayItWaits();
    if (kind === 'rebalance') {
      this.#tellStart(data.partitions);
      this.#rebalanced(this.#topic, data);
    }
  }

  /** The same in a stream of a selector, where each such event is about one topic. @param {string} kind @param {any} data */
  #noteTopicStatus(kind, data) {
    const { cooldown, settings } = this.#transport;
    if (kind === 'warning' && cooldown.isDue([data.message])) settings.log(`pubsub: ${data.message}`);
    if (kind !== 'control' && kind !== 'rebalance') return;
    const { topic } = data;

    if (this.#options.group !== undefined) {
      remember(this.#epochs, topic, Number(data.member_epoch));
      this.#member.epoch = Math.max(this.#member.epoch ?? 0, Number(data.member_epoch));
    }
    if (kind === 'rebalance') this.#rebalanced(topic, data);
  }

  /** @param {string} topic @param {{ partitions: { partition: number, committed: number }[], gained?: number[] }} change */
  #rebalanced(topic, { partitions, gained = [] }) {
    this.#forget(topic, partitions);
    for (const partition of gained) this.#fenced.delete(keyOf({ topic, partition }));
  }

  /** @param {{ partition: number, next_offset: number, committed: number }[]} held */
  #tellStart(held) {
    if (this.#placed || held.length === 0) return;
    this.#placed = true;
    const standing = held.filter(({ committed }) => Number(committed) >= 0);
    const { start, lastEventId } = this.#options;
    if (lastEventId === undefined) this.#member.sayWhere(start, standing.map((part) => [part.partition, part.next_offset]));
  }

  /**
   * Forgets what was handed out of partitions that others read now, or where they have read on: committing it
   * would take the group back.
   * @param {string} topic
   * @param {{ partition: number, committed: number }[]} held
   */
  #forget(topic, held) {
    const committed = new Map(held.map((part) => [Number(part.partition), Number(part.committed)]));
    for (const uncommitted of [this.#handed, this.#finished]) {
      for (const [key, position] of uncommitted) {
        if (position.topic === topic && position.offset <= (committed.get(position.partition) ?? Infinity)) uncommitted.delete(key);
      }
    }
  }
}

/**
 * @template V
 * @param {Map<string, V>} byTopic
 * @param {string} topic
 * @param {V} value
 */
function remember(byTopic, topic, value) {
  // Deleted first, so that the most recent topic comes last.
  byTopic.delete(topic);
  byTopic.set(topic, value);
  if (byTopic.size <= TOPICS_MAX) return;

  const [oldest] = byTopic.keys();
  byTopic.delete(oldest);
}

/** @param {{ topic: string, partition: number }} position */
function keyOf({ topic, partition }) {
  return `${topic}/${partition}`;
}

/**
 * Returns the next piece; undefined when the stream ended, broke off, was silent for too long, or is closed.
 * @param {ReadableStreamDefaultReader<Uint8Array>} reader
 * @param {AbortSignal} signal
 * @returns {Promise<Uint8Array | undefined>}
 */
async function next(reader, signal) {
  // It fails only for a connection that is gone already.
  const timer = setTimeout(() => reader.cancel().catch(() => {}), SILENCE_MAX_MS);
  try {
    return (await unlessAborted(reader.read(), signal)).value;
  } catch {
    return undefined;
  } finally {
    clearTimeout(timer);
  }
}
