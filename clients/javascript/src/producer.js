// Publishing: once each, to whichever broker answers.

import { MalformedAnswer, PartlyPublished, PubsubError, Refused, refusedWith } from './errors.js';
import { Lane, RECORDS_MAX } from './lane.js';
import { FLAG, MILLISECONDS, OBJECT, ANYTHING, WHOLE, checked, oneOf, segment, shown } from './options.js';
import { partitionOfKey, toWire } from './records.js';
import { RECORD_OPTIONS, canShare, lacksDeduplication, sendingOf, withKey } from './sending.js';
import { spansOf } from './tracing.js';
import { randomId } from './transport.js';

/**
 * @typedef {import('./records.js').Delivery} Delivery
 * @typedef {import('./records.js').NewRecord} NewRecord
 * @typedef {import('./transport.js').Transport} Transport
 * @typedef {import('./transport.js').Reply} Reply
 * @typedef {import('./transport.js').Request} Request
 * @typedef {import('./sending.js').Sending} Sending
 * @typedef {import('./lane.js').Publish} Publish
 * @typedef {import('./lane.js').Wire} Wire
 * @typedef {{ partition: number, headers: Record<string, string> }} Sequence The place of a request in its lane.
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
 * @property {number} [delayMs] The delay of records that have none of their own, at most 30 days. Needs `acks: 'all'`. 0 is no delay.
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
const PUBLISH_OPTIONS = { key: ANYTHING, headers: OBJECT, ...RECORD_OPTIONS };
/** How much longer than the broker's own limit an answer is waited for. */
const ANSWER_SLACK_MS = 2_000;
/** About the most characters of one request of `publishMany`. */
const CHARACTERS_MAX = 1 << 20;
/** A topic may grow: how many partitions it has, which decides where a key goes, is looked up this often. */
const COUNT_EVERY_MS = 60_000;
/** After a cluster has refused an idempotency key as unsupported, none is generated for this long. */
const UPGRADE_CHECK_EVERY_MS = 60_000;
/** Errors after which the topic is looked up again. One whose partitioner was changed reports an invalid partition. */
const STALE_METADATA = ['TOPIC_NOT_FOUND', 'PARTITION_NOT_FOUND', 'VALIDATION_FAILED'];

/**
 * Publishes to one topic. Concurrent calls share requests if the producer is idempotent.
 * @template [T=unknown] The type of the records' values.
 */
export class Producer {
  #transport;
  #topic;
  #options;
  #idempotent;
  #generateKeysFrom = 0;
  #id = randomId();
  /** @type {Map<number | undefined, Lane>} */
  #lanes = new Map();
  #partitions = 0;
  /** The topic's partitioner, once it is known. @type {'crc32c' | 'murmur2' | undefined} */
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
    this.#idempotent = (known.idempotent ?? true) && acks === 'all';
  }

  /**
   * Publishes one record and waits as `acks` says. Throws OutcomeUnknown if it may or may not be published; after any other error
   * it certainly is not.
   * @param {T} value
   * @param {{ key?: import('./records.js').Key | null, headers?: Record<string, unknown> } & import('./records.js').RecordOptions} [more]
   * @returns {Promise<Delivery>}
   */
  async publish(value, more = {}) {
    const record = { value, ...checked('publish', more, PUBLISH_OPTIONS) };
    const [delivery] = await this.#traced([record], (records) => this.#publishOne(records[0], record));
    return delivery;
  }

  /**
   * Publishes many records, in as few requests as fit; those of one key stay in order, and so does the answer. Throws
   * PartlyPublished if a request failed after another one succeeded. A record with a delay is sent in a request of its own.
   * @param {Iterable<import('./records.js').NewRecord<T>>} given
   * @returns {Promise<Delivery[]>}
   */
  async publishMany(given) {
    if (typeof given === 'string' || typeof given?.[Symbol.iterator] !== 'function') {
      throw new TypeError(`publishMany takes an array of records, not ${shown(given)}`);
    }
    const untraced = [...given];
    return this.#traced(untraced, (records) => this.#publishAll(records, untraced));
  }

  /** @param {NewRecord[]} records @param {(records: NewRecord[]) => Promise<Delivery[]>} publish */
  #traced(records, publish) {
    const spans = records.length > 0 && spansOf(this.#transport, this.#topic);
    return spans ? spans.send(records, publish) : publish(records);
  }

  /** @param {NewRecord} record @param {NewRecord} untraced */
  async #publishOne(record, untraced) {
    const text = this.#textOf(record, untraced);
    const sending = sendingOf(record, this.#options);
    const until = this.#deadline();
    const publish = { records: [text], isList: false, sending, keys: keysOf([sending]), until };
    return this.#deliver(await this.#place(record, sending, undefined, until), publish);
  }

  /** @param {NewRecord[]} records @param {NewRecord[]} untraced */
  async #publishAll(records, untraced) {
    // All before the first is sent: an invalid record must not leave the others half published.
    const texts = records.map((record, index) => this.#textOf(record, untraced[index]));
    const sendings = records.map((record) => sendingOf(record, this.#options));
    const until = this.#deadline();
    const keyless = records.some((record, index) => isOrdered(record, sendings[index])) ? await this.#nextTurn(until) : undefined;
    /** @type {Map<number | undefined, number[]>} */
    const shares = new Map();
    for (const [index, record] of records.entries()) {
      const partition = await this.#place(record, sendings[index], keyless, until);
      const share = shares.get(partition);
      if (share) share.push(index);
      else shares.set(partition, [index]);
    }
    /** @type {(Delivery | undefined)[]} */
    const deliveries = records.map(() => undefined);
    try {
      for (const [partition, indices] of shares) {
        for (const piece of this.#pieces(indices, texts, sendings)) {
          const sending = this.#sendPiece(partition, piece.map((index) => texts[index]), piece.map((index) => sendings[index]));
          const sent = await sending.catch((error) => Promise.reject(renumbered(error, piece)));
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
   * @param {Wire[]} texts
   * @param {Sending[]} sendings
   */
  *#pieces(indices, texts, sendings) {
    /** @type {number[]} */
    let piece = [];
    let size = 0;
    for (const index of indices) {
      const grown = texts[index].traced.length;
      const isFull = piece.length >= RECORDS_MAX || size + grown > CHARACTERS_MAX;
      if (piece.length > 0 && (isFull || !canShare(sendings[piece[0]], sendings[index]))) {
        yield piece;
        [piece, size] = [[], 0];
      }
      piece.push(index);
      size += grown;
    }
    if (piece.length > 0) yield piece;
  }

  /** @param {NewRecord} record @param {NewRecord} untraced @returns {Wire} */
  #textOf(record, untraced) {
    const traced = toWire(record, untraced);
    return { traced, untraced: record === untraced ? traced : toWire(untraced) };
  }

  /**
   * @param {number | undefined} partition
   * @param {Wire[]} texts
   * @param {Sending[]} sendings
   */
  #sendPiece(partition, texts, sendings) {
    const [sending, keys] = [sendings[0], keysOf(sendings)];
    const isList = keys.length !== 1 && !sending.isDelayed;
    return this.#deliver(partition, { records: texts, isList, sending, keys, until: this.#deadline() });
  }

  /**
   * Publishes records, and returns one delivery for each.
   * @param {number | undefined} partition
   * @param {Publish} publish
   */
  async #deliver(partition, publish) {
    const canWait = this.#idempotent && !publish.sending.isDelayed;
    const deliveries = canWait ? await this.#laneOf(partition).publish(publish) : await this.#send(publish);
    await this.#transport.learn();
    return deliveries;
  }

  /** @param {number | undefined} partition The records that have only an idempotency key have none, and share a lane of their own. */
  #laneOf(partition) {
    const lane =
      this.#lanes.get(partition) ??
      new Lane(this.#id, (publish, headers) => this.#send(publish, headers && { partition: Number(partition), headers }));
    this.#lanes.set(partition, lane);
    return lane;
  }

  /** @param {Reply} reply @param {Publish} publish @returns {Delivery[]} */
  #deliveriesOf(reply, { records, isList, sending }) {
    const response = this.#transport.parse(reply);
    /** @param {{ duplicate?: boolean }} result */
    const outcomeOf = (result) => ({
      retries: reply.retries,
      ...(sending.idempotencyKey === undefined ? {} : { duplicate: result.duplicate === true }),
    });
    if (sending.isDelayed) {
      // A warning about a generated key would mean nothing to the caller.
      const warnings = sending.idempotencyKey === undefined ? [] : (response.warnings ?? []);
      this.#logWarnings(warnings);
      const warned = warnings.length > 0 ? { warnings } : {};
      return [deliveryOf({ dueMs: Number(response.due_ms), id: response.id, ...outcomeOf(response), ...warned })];
    }
    /** @type {{ partition: number, offset: number, duplicate?: boolean }[]} */
    const results = isList ? (response.results ?? []) : [response];
    if (results.length !== records.length) {
      throw new MalformedAnswer(reply.broker, `${records.length} records were sent, but the response has ${results.length} results`);
    }
    return results.map((result) => deliveryOf({ partition: Number(result.partition), offset: Number(result.offset), ...outcomeOf(result) }));
  }

  /** @param {string[]} warnings */
  #logWarnings(warnings) {
    const { cooldown, settings } = this.#transport;
    for (const warning of warnings) {
      if (cooldown.isDue([this.#topic, warning])) settings.log(`pubsub: topic ${this.#topic}: ${warning}`);
    }
  }

  /** Returns until when tries of what is published now may begin. */
  #deadline() {
    return performance.now() + (this.#options.deadlineMs ?? this.#transport.settings.retry.deadlineMs);
  }

  /**
   * Chooses a record's partition, if this producer is the one to choose.
   * @param {NewRecord} record
   * @param {Sending} sending
   * @param {number | undefined} keyless
   * @param {number} until
   */
  async #place(record, sending, keyless, until) {
    if (this.#options.partition !== undefined || !this.#idempotent || !isOrdered(record, sending)) return this.#options.partition;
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
      this.#partitioner = topic.config?.partitioner ?? 'crc32c';
    } catch (error) {
      // An older number most likely still holds.
      if (this.#partitions === 0) throw error;
    }
    this.#countedAt = performance.now();
  }

  /**
   * Sends one request.
   * @param {Publish} publish
   * @param {Sequence} [sequence]
   */
  async #send(publish, sequence) {
    const { idempotencyKey, delayMs, deliverAtMs, isDelayed } = publish.sending;
    // Brokers choose the partition of a record with an idempotency key, so that every repeat goes to the same one.
    const { acks, commitTimeoutMs, partition: fixed } = this.#options;
    const request = {
      method: 'POST',
      path: `/topics/${encodeURIComponent(this.#topic)}/publish`,
      query: { acks, timeout_ms: commitTimeoutMs, partition: fixed, delay_ms: delayMs, deliver_at_ms: deliverAtMs },
      once: true,
      patienceMs: commitTimeoutMs + ANSWER_SLACK_MS,
      deadlineMs: publish.until - performance.now(),
    };
    const hasOwnKeys = publish.keys.length > 1;
    const records = hasOwnKeys ? publish.records.map((record, index) => keyed(record, publish.keys[index])) : publish.records;
    const body = publish.isList ? listOf(records) : records[0];

    let reply;
    if (sequence) reply = await this.#sendInSequence(request, body, sequence);
    else if (hasOwnKeys) reply = await this.#post({ ...request, once: false }, body);
    else if (idempotencyKey !== undefined) reply = await this.#post(withKey(request, idempotencyKey), body);
    else if (isDelayed && this.#idempotent) reply = await this.#sendWithGeneratedKey(request, body, publish.until);
    else reply = await this.#post(request, body);
    return this.#deliveriesOf(reply, publish);
  }

  /**
   * Sends a body. Trace headers must not make a publish fail, and only brokers know the topic's current size limit.
   * @param {Request} request
   * @param {Wire} body
   */
  async #post(request, { traced, untraced }) {
    try {
      return await this.#transport.send({ ...request, body: traced });
    } catch (error) {
      if (untraced === traced || !refusedWith(error, ['RECORD_TOO_LARGE'])) throw error;
    }
    return this.#transport.send({ ...request, body: untraced });
  }

  /**
   * Makes a delayed publish safe to retry, if the cluster supports idempotency keys.
   * @param {Request} request
   * @param {Wire} body
   * @param {number} until
   */
  async #sendWithGeneratedKey(request, body, until) {
    if (performance.now() >= this.#generateKeysFrom) {
      try {
        return await this.#post(withKey(request, randomId()), body);
      } catch (error) {
        if (!lacksDeduplication(error)) throw error;
      }
      this.#generateKeysFrom = performance.now() + UPGRADE_CHECK_EVERY_MS;
    }
    return this.#post({ ...request, deadlineMs: until - performance.now() }, body);
  }

  /** @param {Request} request @param {Wire} body @param {Sequence} sequence */
  async #sendInSequence(request, body, { partition, headers }) {
    const query = { ...request.query, partition, partitioner: this.#partitioner };
    try {
      return await this.#post({ ...request, query, headers, once: false }, body);
    } catch (error) {
      if (refusedWith(error, STALE_METADATA)) this.#partitions = 0;
      throw error;
    }
  }
}

/**
 * Names an invalid record by its index in the caller's list, and not in the request that had the records in `piece`.
 * @param {unknown} error
 * @param {number[]} piece
 */
function renumbered(error, piece) {
  if (!(error instanceof Refused)) return error;
  const [fault] = Array.isArray(error.problem.detail) ? error.problem.detail : [];
  if (fault?.type !== 'invalid_value') return error;

  const index = piece[fault.loc.includes('records') ? Number(fault.loc[2]) : 0];
  return new Refused(error.broker, { ...error.problem, detail: [{ ...fault, loc: ['body', 'records', String(index), 'value'] }] });
}

/** @param {Sending[]} sendings */
function keysOf(sendings) {
  return sendings.flatMap(({ idempotencyKey }) => idempotencyKey ?? []);
}

/**
 * Returns a record with its idempotency key, as it is sent among others.
 * @param {Wire} record
 * @param {string} key
 * @returns {Wire}
 */
function keyed({ traced, untraced }, key) {
  const start = `{"idempotency_key":${JSON.stringify(key)},`;
  return { traced: start + traced.slice(1), untraced: start + untraced.slice(1) };
}

/** @param {Wire[]} records @returns {Wire} */
function listOf(records) {
  const traced = `{"records":[${records.map((record) => record.traced).join()}]}`;
  const isTraced = records.some((record) => record.traced !== record.untraced);
  return { traced, untraced: isTraced ? `{"records":[${records.map((record) => record.untraced).join()}]}` : traced };
}

/**
 * Whether a record waits for earlier ones of its partition. A delayed record is ordered by its due time instead, and the partition of
 * one that has only an idempotency key is not known.
 * @param {NewRecord} record
 * @param {Sending} sending
 */
function isOrdered(record, sending) {
  return !sending.isDelayed && (sending.idempotencyKey === undefined || record.key != null);
}

/** @param {Omit<Delivery, 'perhapsTwice'>} fields @returns {Delivery} */
function deliveryOf(fields) {
  // Only requests that are safe to repeat are repeated after an unknown outcome, so no record is possibly duplicated.
  // Not enumerable: programs compare and serialize deliveries. Node's console prints the standard name.
  return Object.defineProperties({ ...fields, perhapsTwice: false }, {
    possiblyDuplicated: { value: false },
    [Symbol.for('nodejs.util.inspect.custom')]: { value: () => ({ ...fields, possiblyDuplicated: false }) },
  });
}
