// The front: a client of one cluster.

import { Admin } from './admin.js';
import { BrokerBook, brokerList } from './brokers.js';
import { Consumer } from './consumer.js';
import { refusedWith } from './errors.js';
import { readHistory } from './history.js';
import { FLAG, FORMATS, FUNCTION, MILLISECONDS, OBJECT, checked, formatFields, segment } from './options.js';
import { Producer } from './producer.js';
import { fromWire, keySegment } from './records.js';
import { RETRY } from './retry.js';
import { Stream } from './stream.js';
import { spansOf } from './tracing.js';
import { SETTINGS, Transport } from './transport.js';
import { Work } from './work.js';
import { Worker } from './worker.js';

/** @typedef {import('./transport.js').Settings} Settings */

/** An empty one keeps back what a pod has. @type {import('./options.js').Kind} */
const TOKEN = [(value) => typeof value === 'string', 'a string'];
/** @type {Record<keyof Settings, import('./options.js').Kind>} */
const OPTIONS = {
  token: TOKEN,
  endUserToken: FUNCTION,
  responseTimeoutMs: MILLISECONDS,
  answerTimeoutMs: MILLISECONDS,
  retry: OBJECT,
  fetch: FUNCTION,
  log: FUNCTION,
  tracing: FLAG,
};
const RETRY_OPTIONS = { firstMs: MILLISECONDS, capMs: MILLISECONDS, deadlineMs: MILLISECONDS };

/**
 * A client of one cluster. One broker's address is enough: the others are learned with the first record that is published or read. It
 * holds nothing that must be closed.
 */
export class Client {
  #transport;

  /**
   * @param {string | Iterable<string>} brokers
   * @param {Partial<Omit<Settings, 'retry'>> & { retry?: Partial<Settings['retry']> }} [settings]
   */
  constructor(brokers, settings = {}) {
    const known = checked('a client', settings, OPTIONS);
    if (known.token && known.endUserToken) throw new TypeError('a client takes either token or endUserToken');
    const retry = { ...RETRY, ...checked('retry', known.retry ?? {}, RETRY_OPTIONS) };
    const answerTimeoutMs = known.responseTimeoutMs ?? known.answerTimeoutMs ?? SETTINGS.answerTimeoutMs;
    const log = (/** @type {string} */ line) => {
      try {
        (known.log ?? SETTINGS.log)(line);
      } catch {
        // A log that cannot be written must not decide the outcome of a request or of a record.
      }
    };

    // Without shuffling, all browsers would connect to the first broker, and fail over to the same next one.
    const urls = known.endUserToken ? shuffled(brokerList(brokers)) : brokerList(brokers);
    this.#transport = new Transport(new BrokerBook(urls), { ...SETTINGS, ...known, answerTimeoutMs, retry, log });
  }

  /** The admin calls. */
  get admin() {
    return new Admin(this.#transport);
  }

  /** The brokers known now. */
  get brokers() {
    return this.#transport.book.urls;
  }

  /**
   * Returns a producer of a topic. Nothing is sent yet.
   * @template [T=unknown] The type of the records' values.
   * @param {string} topic
   * @param {import('./producer.js').ProducerOptions} [options]
   * @returns {Producer<T>}
   */
  producer(topic, options = {}) {
    return new Producer(this.#transport.fork(), topic, options);
  }

  /**
   * Returns a consumer of a topic, or of a selector such as `urgent,orders.*`. It joins its group with the first poll.
   * @template [T=any] What the values of the records are.
   * @param {string} topic
   * @param {import('./consumer.js').ConsumerOptions} [options]
   * @returns {Consumer<T>}
   */
  consumer(topic, options = {}) {
    return new Consumer(this.#transport.fork(), topic, options);
  }

  /**
   * Returns a stream of server-sent events from a topic, or from a selector such as `urgent,orders.*`. It opens with the first record.
   * @template [T=any] What the values of the records are.
   * @param {string} topic
   * @param {import('./stream.js').StreamOptions} [options]
   * @returns {Stream<T>}
   */
  stream(topic, options = {}) {
    return new Stream(this.#transport.fork(), topic, options);
  }

  /**
   * Calls a handler for each record of a topic, which the group's workers share. A record is acknowledged when the handler returns, or
   * its promise resolves. If it throws, the record is retried later, and after the last attempt (10 by default) it is moved to
   * `<topic>.dead`; see also `Retry`, `DeadLetter`, `Release` and `Snooze`. The worker waits through outages. Resolves once `signal` is
   * aborted and the running handlers have finished, or `gracePeriodMs` is over. `topic` can be a selector such as `urgent,orders.*`.
   * @template [T=any] What the values of the records are.
   * @param {string} topic
   * @param {string} group
   * @param {(record: import('./worker.js').Job<T>) => unknown} handler
   * @param {import('./worker.js').WorkOptions} [options]
   * @returns {Promise<void>}
   */
  async work(topic, group, handler, options = {}) {
    await new Worker(this.#transport.fork(), topic, group, handler, options).run();
  }

  /**
   * Waits for records that no other worker of the group has; there are none at the end of the wait (15 s). They are the caller's until
   * it says what became of them with `ack`, or for `ackWaitMs`: by default the queue's visibility timeout. `work` does all that.
   * With a selector, all records are from one topic, which `ack` needs.
   * @template [T=any] What the values of the records are.
   * @param {string} topic
   * @param {string} group
   * @param {import('./work.js').TakeOptions} [options]
   * @returns {Promise<import('./records.js').TakenRecord<T>[]>}
   */
  async take(topic, group, options = {}) {
    const startTime = Date.now();
    const records = await new Work(this.#transport, topic, group).take(options);
    spansOf(this.#transport, records[0]?.topic ?? topic, group)?.receive(records, startTime);
    return records;
  }

  /**
   * Says what became of records that were taken. Throws `RECEIPT_EXPIRED` if others have some by now: `problem.refused` lists their
   * receipts. Saying it again changes nothing.
   * @param {string} topic
   * @param {string} group
   * @param {import('./work.js').Verdict} said
   * @returns {Promise<void>}
   */
  async ack(topic, group, said) {
    await new Work(this.#transport, topic, group).ack(said);
  }

  /**
   * Returns the `last` records that match a filter, 20 by default. It is fast for whole keys in a topic with `index_keys`.
   * @template [T=any] The type of the records' values.
   * @param {string} topic
   * @param {import('./history.js').HistoryOptions} [options]
   * @returns {Promise<import('./history.js').History<T>>}
   */
  history(topic, options = {}) {
    return readHistory(this.#transport, topic, options);
  }

  /**
   * Gets a new token from `endUserToken`, for example after the user has joined a room. Streams deliver every record of its keys
   * that is published after this has resolved; `history` has the earlier ones.
   * @returns {Promise<void>}
   */
  async renewToken() {
    if (!this.#transport.tokens) throw new TypeError('renewToken needs a client with endUserToken');
    await this.#transport.tokens.replace();
  }

  /**
   * Returns the newest record of a key in a compacted topic, or null if the key is missing or was deleted.
   * @template [T=any] The type of the record's value.
   * @param {string} topic
   * @param {import('./records.js').Key} key
   * @param {import('./options.js').FormatOptions} [formats]
   * @returns {Promise<import('./records.js').ConsumerRecord<T> | null>}
   */
  async get(topic, key, formats = {}) {
    const path = `/topics/${segment('topic', topic)}/keys/${keySegment(key)}`;
    const query = { key_encoding: 'base64', ...formatFields(checked('get', formats, FORMATS)) };
    let record = null;
    try {
      record = fromWire(topic, await this.#transport.records({ method: 'GET', path, query }));
    } catch (error) {
      if (!refusedWith(error, ['KEY_NOT_FOUND'])) throw error;
    }
    await this.#transport.learn();
    return record;
  }
}

/** @param {string[]} urls */
function shuffled(urls) {
  const ranked = urls.map((url) => ({ url, rank: Math.random() }));
  return ranked.sort((a, b) => a.rank - b.rank).map(({ url }) => url);
}
