// Publishing: once each, to whichever broker answers.

import { MalformedAnswer, PartlyPublished, PubsubError, Refused, Unavailable } from './errors.js';
import { FLAG, MILLISECONDS, OBJECT, ANYTHING, WHOLE, checked, oneOf, segment, shown } from './options.js';
import { partitionOfKey, toWire } from './records.js';
import { randomId } from './transport.js';

/**
 * @typedef {import('./records.js').Delivery} Delivery
 * @typedef {import('./records.js').NewRecord} NewRecord
 * @typedef {import('./transport.js').Transport} Transport
 * @typedef {import('./transport.js').Reply} Reply
 */

/**
 * How records are published.
 * @typedef {object} ProducerOptions
 * @property {'all' | 'leader' | 'none'} [acks] What a broker waits for: all replicas in sync (default), the leader, or none.
 * @property {number} [partition] Without one the partition is chosen by key, or in turn.
 * @property {number} [commitTimeoutMs] How long the leader waits for its followers before it says that the outcome is not known.
 * @property {boolean} [idempotent] Publishes again when the outcome of a try is not known, and has brokers store every record
 *   once all the same (default). Needs `acks: 'all'`; with others it does nothing.
 * @property {number} [deadlineMs] For how long tries may begin, the wait for earlier records of the same partition included.
 * @property {number} [delayMs] How long nobody is to read the records, at most 30 days: brokers keep them until then. Needs
 *   `acks: 'all'`, and such a producer is not idempotent. 0 is no delay.
 */

/** @type {Record<keyof ProducerOptions, import('./options.js').Kind>} */
const OPTIONS = {
  acks: oneOf('all', 'leader', 'none'),
  partition: WHOLE,
  commitTimeoutMs: MILLISECONDS,
  idempotent: FLAG,
  deadlineMs: MILLISECONDS,
  delayMs: MILLISECONDS,
};
/** How much longer than the broker's own limit an answer is waited for. */
const ANSWER_SLACK_MS = 2_000;
/** Most records, and about the most characters, of one request of `publishMany`. */
const RECORDS_MAX = 1_000;
const CHARACTERS_MAX = 1 << 20;
const SEQUENCE_MAX = 2 ** 32 - 1;
const EPOCH_MAX = 2 ** 16 - 1;
/** A topic may grow: how many partitions it has, which decides where a key goes, is looked up this often. */
const COUNT_EVERY_MS = 60_000;
/** The broker has seen the sequence. Reusing it could get other records acknowledged as duplicates, without being stored. */
const SEQUENCE_CONFLICTS = ['DUPLICATE_SEQUENCE', 'PRODUCER_FENCED'];
/** Errors after which the topic is looked up again. One whose partitioner was changed reports an invalid partition. */
const STALE_METADATA = ['TOPIC_NOT_FOUND', 'PARTITION_NOT_FOUND', 'VALIDATION_FAILED'];

/** One partition as an idempotent producer sees it. One request is under way there at a time. */
class Lane {
  #id;
  #epoch = 0;
  #sequence = 0;
  /** The last request may have been stored, or the broker may expect another sequence. */
  #uncertain = false;
  /** @type {Promise<unknown>} */
  #last = Promise.resolve();

  /** @param {string} id */
  constructor(id) {
    this.#id = id;
  }

  /**
   * Runs what needs the lane once everything before it has ended.
   * @template T
   * @param {() => Promise<T>} act
   * @returns {Promise<T>}
   */
  inTurn(act) {
    const result = this.#last.then(act);
    this.#last = result.catch(() => {});
    return result;
  }

  /**
   * Returns the headers of the next `count` records, which are about to be sent.
   * @param {number} count
   */
  begin(count) {
    if (this.#uncertain || this.#sequence + count > SEQUENCE_MAX) {
      // A higher epoch also fences what may still be under way.
      [this.#sequence, this.#epoch] = [0, this.#epoch + 1];
      if (this.#epoch > EPOCH_MAX) [this.#id, this.#epoch] = [randomId(), 0];
    }
    this.#uncertain = true;
    return { 'producer-id': this.#id, 'producer-epoch': String(this.#epoch), 'producer-seq': String(this.#sequence) };
  }

  /** @param {number} count */
  stored(count) {
    this.#sequence += count;
    this.#uncertain = false;
  }

  refused() {
    this.#uncertain = false;
  }
}

/** Publishes to one topic, with one request a partition under way. */
export class Producer {
  #transport;
  #topic;
  #options;
  #idempotent;
  /** As brokers accept it: a whole number, and undefined for no delay. */
  #delayMs;
  #id = randomId();
  /** @type {Map<number, Lane>} */
  #lanes = new Map();
  #partitions = 0;
  /** The topic's partitioner, unless it is the default. @type {'murmur2' | undefined} */
  #partitioner;
  #countedAt = 0;
  /** A look-up under way; what is published meanwhile waits for it. @type {Promise<void> | undefined} */
  #counting;
  #turn = Math.floor(Math.random() * 65_536);

  /**
   * Made by `Client.producer`.
   * @param {Transport} transport
   * @param {string} topic
   * @param {ProducerOptions} options
   */
  constructor(transport, topic, options) {
    segment('topic', topic);
    const known = checked('a producer', options, OPTIONS);
    const acks = known.acks ?? 'all';
    this.#transport = transport;
    this.#topic = topic;
    this.#options = { commitTimeoutMs: 5_000, ...known, acks };
    this.#delayMs = Math.ceil(known.delayMs ?? 0) || undefined;
    this.#idempotent = (known.idempotent ?? true) && acks === 'all' && !this.#delayMs;
  }

  /**
   * Publishes one record and waits as `acks` says. Throws OutcomeUnknown if it may or may not be published; after any other error
   * it certainly is not.
   * @param {unknown} value
   * @param {{ key?: import('./records.js').Key | null, headers?: Record<string, unknown> }} [more]
   * @returns {Promise<Delivery>}
   */
  async publish(value, more = {}) {
    const record = { value, ...checked('publish', more, { key: ANYTHING, headers: OBJECT }) };
    const text = this.#textOf(record);
    const until = this.#deadline();
    const partition = await this.#place(record, undefined, until);
    const reply = await this.#send(partition, 1, text, until);
    await this.#transport.learn();
    return this.#delivery(reply, this.#transport.parse(reply));
  }

  /**
   * Publishes many records, in as few requests as fit; those of one key stay in order, and so does the answer. Throws
   * PartlyPublished if a request failed after another one succeeded.
   * @param {Iterable<NewRecord>} given
   * @returns {Promise<Delivery[]>}
   */
  async publishMany(given) {
    if (typeof given === 'string' || typeof given?.[Symbol.iterator] !== 'function') {
      throw new TypeError(`publishMany takes an array of records, not ${shown(given)}`);
    }
    const records = [...given];
    // All before the first is sent: one without a form in JSON must not leave the others half published.
    const texts = records.map((record) => this.#textOf(record));
    const until = this.#deadline();
    const keyless = await this.#nextTurn(until);
    /** @type {Map<number | undefined, number[]>} */
    const shares = new Map();
    for (const [index, record] of records.entries()) {
      const partition = await this.#place(record, keyless, until);
      const share = shares.get(partition);
      if (share) share.push(index);
      else shares.set(partition, [index]);
    }
    /** @type {(Delivery | undefined)[]} */
    const deliveries = records.map(() => undefined);
    try {
      for (const [partition, indices] of shares) {
        for (const piece of this.#pieces(indices, texts)) {
          const sent = await this.#sendPiece(partition, piece.map((index) => texts[index]));
          piece.forEach((index, at) => (deliveries[index] = sent[at]));
        }
      }
    } catch (error) {
      if (error instanceof PubsubError && deliveries.some((delivery) => delivery !== undefined)) {
        throw new PartlyPublished(deliveries, error);
      }
      throw error;
    }
    return /** @type {Delivery[]} */ (deliveries);
  }

  /**
   * @param {number[]} indices
   * @param {string[]} texts
   */
  *#pieces(indices, texts) {
    /** @type {number[]} */
    let piece = [];
    let size = 0;
    for (const index of indices) {
      const grown = texts[index].length;
      if (piece.length > 0 && (piece.length >= RECORDS_MAX || size + grown > CHARACTERS_MAX)) {
        yield piece;
        [piece, size] = [[], 0];
      }
      piece.push(index);
      size += grown;
    }
    if (piece.length > 0) yield piece;
  }

  /** @param {NewRecord} record */
  #textOf(record) {
    return this.#transport.settings.json.stringify(toWire(record));
  }

  /**
   * @param {number | undefined} partition
   * @param {string[]} texts
   */
  async #sendPiece(partition, texts) {
    const reply = await this.#send(partition, texts.length, `{"records":[${texts.join()}]}`, this.#deadline());
    await this.#transport.learn();
    const answer = this.#transport.parse(reply);
    if (this.#delayMs) return texts.map(() => this.#delivery(reply, answer));
    const results = answer.results ?? [];
    if (results.length !== texts.length) {
      throw new MalformedAnswer(reply.broker, `${texts.length} records were sent, but the response has ${results.length} results`);
    }
    return results.map((/** @type {any} */ place) => this.#delivery(reply, place));
  }

  /** @param {Reply} reply @param {any} place @returns {Delivery} */
  #delivery(reply, place) {
    const perhapsTwice = !this.#idempotent && reply.unknownTries > 0;
    const where = this.#delayMs
      ? { partition: 0, offset: 0, dueMs: Number(place.due_ms) }
      : { partition: Number(place.partition), offset: Number(place.offset) };
    const common = { ...where, retries: reply.retries };
    // Not enumerable: programs compare and serialize deliveries. Node's console prints the standard name.
    return Object.defineProperties({ ...common, perhapsTwice }, {
      possiblyDuplicated: { value: perhapsTwice },
      [Symbol.for('nodejs.util.inspect.custom')]: { value: () => ({ ...common, possiblyDuplicated: perhapsTwice }) },
    });
  }

  /** Returns until when tries of what is published now may begin. */
  #deadline() {
    return performance.now() + (this.#options.deadlineMs ?? this.#transport.settings.retry.deadlineMs);
  }

  /**
   * Chooses a record's partition, if this producer is the one to choose.
   * @param {NewRecord} record
   * @param {number | undefined} keyless
   * @param {number} until
   */
  async #place(record, keyless, until) {
    if (this.#options.partition !== undefined || !this.#idempotent) return this.#options.partition;
    if (record.key == null) return keyless ?? this.#nextTurn(until);
    return partitionOfKey(record.key, await this.#count(until), this.#partitioner);
  }

  /** @param {number} until */
  async #nextTurn(until) {
    if (this.#options.partition !== undefined || !this.#idempotent) return this.#options.partition;
    const partitions = await this.#count(until);
    this.#turn += 1;
    return this.#turn % partitions;
  }

  /** @param {number} until */
  async #count(until) {
    if (this.#partitions === 0 || performance.now() - this.#countedAt > COUNT_EVERY_MS) {
      this.#counting ??= this.#learnCount(until).finally(() => (this.#counting = undefined));
      await this.#counting;
    }
    return this.#partitions;
  }

  /** @param {number} until */
  async #learnCount(until) {
    const path = `/admin/topics/${encodeURIComponent(this.#topic)}`;
    try {
      const deadlineMs = until - performance.now();
      const topic = await this.#transport.json({ method: 'GET', path, deadlineMs });
      this.#partitions = Math.max(1, Number(topic.partition_count));
      this.#partitioner = topic.config?.partitioner;
    } catch (error) {
      // An older number most likely still holds.
      if (this.#partitions === 0) throw error;
    }
    this.#countedAt = performance.now();
  }

  /**
   * @param {number | undefined} partition
   * @param {number} count
   * @param {string} body
   * @param {number} until
   * @returns {Promise<Reply>}
   */
  async #send(partition, count, body, until) {
    const { acks, commitTimeoutMs } = this.#options;
    const request = {
      method: 'POST',
      path: `/topics/${encodeURIComponent(this.#topic)}/publish`,
      query: { acks, timeout_ms: commitTimeoutMs, partition, partitioner: this.#partitioner, delay_ms: this.#delayMs },
      body,
      once: !this.#idempotent,
      patienceMs: commitTimeoutMs + ANSWER_SLACK_MS,
    };
    const begun = performance.now();
    if (!this.#idempotent || partition === undefined) return this.#transport.send({ ...request, deadlineMs: until - begun });
    const lane = this.#lanes.get(partition) ?? new Lane(this.#id);
    this.#lanes.set(partition, lane);
    return lane.inTurn(async () => {
      const now = performance.now();
      if (begun < until && now >= until) throw new Unavailable(0, now - begun, 'the deadline passed while waiting for earlier publishes');
      try {
        const reply = await this.#transport.send({ ...request, headers: lane.begin(count), deadlineMs: until - now });
        lane.stored(count);
        return reply;
      } catch (error) {
        if (error instanceof Refused && STALE_METADATA.includes(error.code)) this.#partitions = 0;
        // What no broker took in time may have been refused for a gap in the sequence, which would stay.
        if (error instanceof Refused && !SEQUENCE_CONFLICTS.includes(error.code)) lane.refused();
        throw error;
      }
    });
  }
}
