// OpenTelemetry spans, following the semantic conventions for messaging.
//
// `@opentelemetry/api` is not imported: an optional import fails in bundlers and browsers. All 1.x copies of that package share the
// application's tracer provider, context manager and propagator through a global symbol, and this module reads them from there.

import { Refused } from './errors.js';
import { failed, isRelease } from './work.js';

/**
 * @typedef {import('./records.js').ConsumerRecord} ConsumerRecord
 * @typedef {import('./records.js').Delivery} Delivery
 * @typedef {import('./records.js').NewRecord} NewRecord
 * @typedef {import('./transport.js').Transport} Transport
 */

const REGISTRY = Symbol.for('opentelemetry.js.api.1');
/** The key of the current span in a context. */
const SPAN = Symbol.for('OpenTelemetry Context Key SPAN');
/** The values of the API's `SpanKind` and `SpanStatusCode`. */
const [CLIENT, PRODUCER, CONSUMER, STATUS_ERROR] = [2, 3, 4, 2];
/** Only these are propagated. Baggage would be stored in records, and would make a repeated publish differ from the first. */
const HEADERS = ['traceparent', 'tracestate'];
const GETTER = {
  keys: () => HEADERS,
  get: (/** @type {Record<string, unknown>} */ headers, /** @type {string} */ name) =>
    HEADERS.includes(name) && typeof headers[name] === 'string' ? headers[name] : undefined,
};
const SETTER = {
  set: (/** @type {Record<string, unknown>} */ headers, /** @type {string} */ name, /** @type {string} */ value) => {
    if (HEADERS.includes(name) && value !== '') headers[name] = value;
  },
};

/**
 * Returns the span factory for a topic, or undefined if nothing is traced. The application may register its provider at any time.
 * @param {Transport} transport
 * @param {string} topic
 * @param {string} [group]
 */
export function spansOf(transport, topic, group) {
  const api = /** @type {any} */ (globalThis)[REGISTRY];
  return api?.trace && api.context && transport.settings.tracing !== false ? new Spans(api, topic, group) : undefined;
}

/** Creates the spans of one topic and group. */
class Spans {
  #api;
  #topic;
  #group;

  /** @param {any} api @param {string} topic @param {string} [group] */
  constructor(api, topic, group) {
    this.#api = api;
    this.#topic = topic;
    this.#group = group;
  }

  /**
   * Publishes records in a span whose context goes into their headers. It links to those that already have a context.
   * @param {NewRecord[]} records
   * @param {(records: NewRecord[]) => Promise<Delivery[]>} publish
   * @returns {Promise<Delivery[]>}
   */
  async send(records, publish) {
    const active = this.#api.context.active();
    const own = records.filter((record) => record?.headers?.traceparent !== undefined);
    const links = own.flatMap((record) => linksTo(this.#creationSpan(record.headers)));
    const attributes = records.length > 1 ? { 'messaging.batch.message_count': records.length } : {};
    const span = this.#start('send', { kind: own.length < records.length ? PRODUCER : CLIENT, attributes, links }, active);
    const context = active.setValue(SPAN, span);
    const carrier = {};
    this.#api.propagation?.inject(context, carrier, SETTER);
    try {
      const deliveries = await this.#api.context.with(context, () => publish(records.map((record) => withContext(record, carrier))));
      // A delayed record has no position yet.
      if (deliveries.length === 1 && deliveries[0].dueMs === undefined) span.setAttributes(positionOf(deliveries[0]));
      return deliveries;
    } catch (error) {
      recordFailure(span, error);
      throw error;
    } finally {
      span.end();
    }
  }

  /**
   * Creates the span of records that are returned to the application, if there are any, with a link to each.
   * @param {ConsumerRecord[]} records
   * @param {number} [startTime] Milliseconds since 1970.
   */
  receive(records, startTime) {
    if (records.length === 0) return;
    const links = records.flatMap((record) => linksTo(this.#creationSpan(record.headers), positionOf(record)));
    const attributes = records.length > 1 ? { 'messaging.batch.message_count': records.length } : positionOf(records[0]);
    this.#start('receive', { kind: CLIENT, attributes, links, startTime }, this.#api.context.active()).end();
  }

  /**
   * Calls a handler in a span that continues the record's trace.
   * @param {import('./records.js').TakenRecord} record
   * @param {() => Promise<unknown>} call
   * @returns {Promise<unknown>}
   */
  async process(record, call) {
    const active = this.#api.context.active();
    const created = this.#creationSpan(record.headers);
    const links = created ? [...linksTo(created), ...linksTo(active.getValue(SPAN))] : [];
    const attributes = { ...positionOf(record), 'messaging.pubsub.delivery_attempt': record.attempt };
    const span = this.#start('process', { kind: CONSUMER, attributes, links }, created ? active.setValue(SPAN, created) : active);
    try {
      return await this.#api.context.with(active.setValue(SPAN, span), call);
    } catch (error) {
      if (!isRelease(error)) recordFailure(span, error);
      throw error;
    } finally {
      span.end();
    }
  }

  /** Returns the remote span that a record's headers name, if they are valid. @param {Record<string, unknown>} [headers] */
  #creationSpan(headers) {
    if (typeof headers?.traceparent !== 'string') return undefined;
    return this.#api.propagation?.extract(this.#api.context.active().deleteValue(SPAN), headers, GETTER).getValue(SPAN);
  }

  /**
   * @param {string} operation
   * @param {{ kind: number, attributes: object, links: object[], startTime?: number }} options
   * @param {unknown} parent
   */
  #start(operation, options, parent) {
    const attributes = {
      'messaging.system': 'pubsub',
      'messaging.operation.name': operation,
      'messaging.operation.type': operation,
      'messaging.destination.name': this.#topic,
      ...(this.#group === undefined ? {} : { 'messaging.consumer.group.name': this.#group }),
      ...options.attributes,
    };
    return this.#api.trace.getTracer('pubsub-client').startSpan(`${operation} ${this.#topic}`, { ...options, attributes }, parent);
  }
}

/** @param {any} span @param {object} [attributes] */
function linksTo(span, attributes) {
  return span ? [{ context: span.spanContext(), attributes }] : [];
}

/** Leaves an invalid record as it is, for the producer to reject. @param {NewRecord} record @param {object} carrier */
function withContext(record, carrier) {
  if (typeof record !== 'object' || record === null || !('traceparent' in carrier)) return record;
  const headers = record.headers ?? {};
  const isPlain = Object.prototype.toString.call(headers) === '[object Object]' && typeof headers.toJSON !== 'function';
  if (!isPlain || headers.traceparent !== undefined) return record;
  return { ...record, value: record.value, key: record.key, headers: { ...headers, ...carrier } };
}

/** @param {{ partition?: number, offset?: number }} record */
function positionOf({ partition, offset }) {
  return { 'messaging.destination.partition.id': String(partition), 'messaging.pubsub.offset': offset };
}

/** @param {any} span @param {any} error */
function recordFailure(span, error) {
  span.setStatus({ code: STATUS_ERROR, message: failed('', error).said.reason });
  span.setAttribute('error.type', '_OTHER');
  try {
    if (!(error instanceof Error)) return;
    span.setAttribute('error.type', error instanceof Refused ? error.code : error.constructor.name);
    span.recordException(error);
  } catch {
    // A handler can throw a value that throws when it is read.
  }
}
