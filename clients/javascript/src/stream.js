// Consuming by server-sent events: brokers push, the client goes on with `Last-Event-ID` at another one when one fails.

import { OutcomeUnknown, TakenOver, UNNAMED, Unavailable, refusal, refusedWith } from './errors.js';
import { EventParser } from './events.js';
import { START, TEXT, checked, oneOf, placeOf, segment, startText } from './options.js';
import { unlessEnding } from './process.js';
import { fromWire } from './records.js';
import { pause } from './retry.js';
import { Member } from './session.js';
import { spansOf } from './tracing.js';
import { judge, unlessAborted } from './transport.js';

/**
 * @template [T=any]
 * @typedef {import('./records.js').ConsumerRecord<T>} ConsumerRecord
 */
/** @typedef {import('./transport.js').Transport} Transport */

/**
 * How a topic is streamed.
 * @typedef {object} StreamOptions
 * @property {string} [group] The group that shares the topic's partitions; without one every partition is read.
 * @property {string} [consumer] Who reads. In a group each process needs a name of its own, and is given one if none is named.
 * @property {'committed' | 'earliest' | 'latest' | number | Date} [start] Where to begin if nothing was finished yet; `committed`
 *   (default) is the first record then.
 * @property {'auto' | 'manual'} [commit] `auto` (default): a record is finished, and committed soon, once the next one is requested.
 *   `manual`: call `commit` after the work.
 * @property {string} [lastEventId] Goes on behind this event of an earlier stream.
 */

/**
 * What a stream tells: `kind` is `record`, `control`, `rebalance` or what newer brokers send.
 * @template [T=any]
 * @typedef {{ kind: string, data: any, id?: string, record?: ConsumerRecord<T> }} StreamEvent
 */

/** @type {Record<keyof StreamOptions, import('./options.js').Kind>} */
const OPTIONS = { group: TEXT, consumer: TEXT, start: START, commit: oneOf('auto', 'manual'), lastEventId: TEXT };

/** Brokers show every few seconds that they live; one that is silent for so long is given up. */
const SILENCE_MAX_MS = 20_000;
/** The wait before a stream that ended is opened again, unless the broker said another one. */
const REOPEN_MS = 100;
/** While received records are waiting, finished ones are committed this often. */
const COMMIT_EVERY_MS = 1_000;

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
  #waitMs = REOPEN_MS;
  #opened = false;
  /** Whether there was a partition to read. */
  #placed = false;
  #broker = '';
  #abort = new AbortController();
  /** @type {Promise<void> | undefined} */
  #closing;
  /** The last record of each partition that was handed out and not committed. @type {Map<number, number>} */
  #handed = new Map();
  /** The same for records that the caller has finished, with automatic commits. @type {Map<number, number>} */
  #finished = new Map();
  #committedAt = performance.now();
  /** Partitions that a commit was refused of: what is not committed there is read again. @type {Set<number>} */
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
    this.#member = new Member(this, transport, topic, this.#options);
    this.#lastEventId = this.#options.lastEventId;
  }

  /** Where the stream stands: what `lastEventId` takes another one from there, at any broker. */
  get lastEventId() {
    return this.#lastEventId;
  }

  /** The broker that serves the stream now. */
  get broker() {
    return this.#broker;
  }

  /** @returns {AsyncGenerator<ConsumerRecord<T>, void>} */
  async *[Symbol.asyncIterator]() {
    for await (const event of this.events()) {
      if (event.record) yield event.record;
    }
  }

  /**
   * Returns everything that the stream tells, records included.
   * @returns {AsyncGenerator<StreamEvent<T>, void>}
   */
  async *events() {
    try {
      yield* this.#follow();
    } finally {
      await unlessEnding();
    }
  }

  /** @returns {AsyncGenerator<StreamEvent<T>, void>} */
  async *#follow() {
    this.#finish();
    while (!this.#abort.signal.aborted) {
      let reader;
      try {
        reader = await this.#open();
      } catch (error) {
        if (this.#abort.signal.aborted) return;
        throw error;
      }
      const parser = new EventParser();
      try {
        const { signal } = this.#abort;
        for (let chunk = await next(reader, signal); chunk; chunk = await this.#nextChunk(reader)) {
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
        // It fails only for a connection that is gone already.
        await reader.cancel().catch(() => {});
      }
      // The stream broke off or was closed: another broker is asked next.
      this.#transport.avoid(this.#broker);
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
   * up to a record; for `commit: 'manual'`. Throws `MEMBER_FENCED` when a partition has another consumer by
   * now: nothing was committed there, and what was not before is read again, there or here. The other partitions
   * are committed all the same. Throws a TypeError without a name.
   * @param {{ partition: number, offset: number }} [record]
   * @returns {Promise<void>}
   */
  async commit(record) {
    if (!this.#member.isNamed) throw new TypeError(UNNAMED);
    await this.#member.ready();
    const due = record ? [placeOf(record)] : [...this.#handed];
    let refusal;
    for (const [partition, offset] of due) {
      try {
        await this.#commitTo(partition, offset);
      } catch (error) {
        if (!refusedWith(error, ['MEMBER_FENCED'])) throw error;
        refusal ??= error;
        this.#handed.delete(partition);
        this.#finished.delete(partition);
        this.#fenced.add(partition);
        this.#lastEventId = without(this.#lastEventId, this.#fenced);
      }
    }
    if (refusal) throw refusal;
  }

  /** @param {number} partition @param {number} offset */
  async #commitTo(partition, offset) {
    await this.#member.ask('/commit', { partition, offset });
    for (const uncommitted of [this.#handed, this.#finished]) {
      if ((uncommitted.get(partition) ?? Infinity) <= offset) uncommitted.delete(partition);
    }
  }

  /** Counts every record that was handed out as finished: the caller asks for more. */
  #finish() {
    if (this.#options.commit !== 'manual' && this.#member.isNamed) this.#finished = new Map(this.#handed);
  }

  /** Commits automatically. If the membership has ended, the next rebalance shows what can still be committed. */
  async #commitFinished() {
    for (const [partition, offset] of this.#finished) {
      try {
        await this.#commitTo(partition, offset);
      } catch (error) {
        if (!refusedWith(error, ['MEMBER_FENCED', 'OFFSET_OUT_OF_RANGE'])) throw error;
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
    return this.#closing;
  }

  async #close() {
    try {
      await this.#commitFinished();
    } catch (error) {
      // What could not be committed is read again.
      if (!(error instanceof TakenOver || error instanceof Unavailable || error instanceof OutcomeUnknown)) throw error;
    } finally {
      await this.#member.leave();
    }
  }

  async #open() {
    if (this.#opened) await pause(this.#waitMs, this.#abort.signal);
    const reply = await this.#asked();
    this.#opened = true;
    this.#member.join();
    this.#fenced.clear();
    this.#broker = reply.broker;
    await this.#transport.learn();
    const body = /** @type {ReadableStream<Uint8Array>} */ (reply.response?.body);
    return body.getReader();
  }

  /** @returns {Promise<import('./transport.js').Reply>} */
  async #asked() {
    const { start } = this.#options;
    /** @type {Record<string, string>} */
    const headers = { accept: 'text/event-stream' };
    if (this.#lastEventId !== undefined) headers['last-event-id'] = this.#lastEventId;
    const query = {
      ...this.#member.fields,
      // For partitions that the last event does not name yet.
      from: start === undefined || start === 'committed' ? undefined : startText(start),
      // The broker's `auto` would commit what it has sent, although the caller may never get to it.
      commit: this.#member.isNamed ? 'manual' : undefined,
    };
    const path = `/topics/${encodeURIComponent(this.#topic)}/stream`;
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
    if (message.id !== undefined) this.#lastEventId = without(message.id, this.#fenced);
    if (message.retryMs !== undefined) this.#waitMs = message.retryMs;
    if (message.data === '') return undefined;
    let data;
    try {
      data = this.#transport.settings.json.parse(message.data);
    } catch {
      return undefined;
    }
    const kind = message.event || 'message';
    if (kind === 'error') {
      const problem = { ...data, status: Number(data.status ?? 500) };
      // A token that ended has a successor, perhaps: opening the stream again tells.
      const isFinal = judge(problem.status, problem) === 'no' && problem.code !== 'UNAUTHENTICATED';
      if (isFinal) throw this.#member.seen(refusal(this.#broker, problem));
      return undefined;
    }
    if (data?.member_epoch !== undefined) this.#member.epoch = Number(data.member_epoch);
    if (kind === 'control' && data.partitions?.length === 0) this.#member.sayItWaits();
    if (kind === 'rebalance') {
      this.#tellStart(data.partitions);
      this.#forget(data.partitions);
      for (const partition of data.gained ?? []) this.#fenced.delete(Number(partition));
    }
    if (kind !== 'record') return { kind, data, id: message.id };
    const record = fromWire(this.#topic, data);
    this.#handed.set(record.partition, record.offset);
    spansOf(this.#transport, this.#topic, this.#options.group)?.receive([record]);
    return { kind, data, id: message.id, record };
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
   * @param {{ partition: number, committed: number }[]} held
   */
  #forget(held) {
    const committed = new Map(held.map((part) => [Number(part.partition), Number(part.committed)]));
    for (const uncommitted of [this.#handed, this.#finished]) {
      for (const [partition, offset] of uncommitted) {
        if (offset <= (committed.get(partition) ?? Infinity)) uncommitted.delete(partition);
      }
    }
  }
}

/**
 * Takes partitions out of an event's id, `partition:offset,…@topic`: who comes back with it begins there behind what is committed.
 * Returns undefined if no partition is left.
 * @param {string | undefined} eventId
 * @param {Set<number>} partitions
 */
function without(eventId, partitions) {
  if (eventId === undefined || partitions.size === 0) return eventId;
  const [places, topic] = eventId.split('@');
  const left = places.split(',').filter((place) => !partitions.has(Number(place.split(':')[0])));
  if (left.length === 0) return undefined;
  return topic === undefined ? left.join() : `${left.join()}@${topic}`;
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
