// Deduplication, delays, key lookup, purge, queue operations and tracing against real brokers of this version.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { after, before, describe, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { ROOT_CONTEXT, SpanKind, SpanStatusCode, context, propagation, trace } from '@opentelemetry/api';
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { Client, DeadLetter, Release, Retry } from 'pubsub-client';
import { Cluster, eventually } from './cluster.js';
import { breakOff } from './stub.js';

const HOUR = 3_600_000;
const options = { timeout: 60_000 };
let cluster;
let client;
let admin;

before(async () => {
  cluster = await Cluster.start();
  client = new Client(cluster.urls, { log: () => {} });
  admin = client.admin;
});
after(() => cluster?.close());

/** Returns a new topic. Tests use its name for their group too. */
async function newTopic(settings = {}) {
  return (await admin.createTopic(`t-${randomUUID()}`, { partitions: 1, rf: 3, ...settings })).topic;
}

async function all(items) {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

async function take(topic, count) {
  const taken = [];
  const more = () => client.take(topic, topic, { maxRecords: count - taken.length, waitMs: 1_000 });
  await eventually(`${count} jobs`, async () => taken.push(...(await more())) === count);
  return taken;
}

const valuesOf = (records) => records.map(({ value }) => value);
const recordsOf = (values) => values.map((value) => ({ value }));

describe('without OpenTelemetry', () => {
  test('a repeat from any producer is a duplicate', options, async () => {
    const topic = await newTopic({ partitions: 3, dedup_window_ms: 600_000 });
    assert.equal((await admin.topic(topic)).config.dedup_window_ms, 600_000);
    for (const key of [undefined, 'customer']) {
      const once = { key, idempotencyKey: `order-${key}` };
      const first = await client.producer(topic).publish('order', once);
      const repeats = [
        await client.producer(topic, { idempotent: false }).publish('order', once),
        ...(await client.producer(topic).publishMany([{ value: 'order', ...once }])),
      ];
      assert.equal(first.duplicate, false);
      for (const { partition, offset, duplicate } of repeats) assert.deepEqual([partition, offset, duplicate], [first.partition, first.offset, true]);
      await assert.rejects(client.producer(topic).publish('another order', once), { code: 'IDEMPOTENCY_KEY_REUSED' });
    }
    assert.equal((await admin.lag(topic, topic)).lag, 2);
  });

  test('a lost response stores keyed and delayed records once', options, async () => {
    const topic = await newTopic();
    const lost = new Set();
    const loseFirstResponses = async (url, init) => {
      const response = await fetch(url, init);
      if (!url.includes('/publish') || !response.ok || lost.has(init.body)) return response;
      lost.add(init.body);
      return breakOff();
    };
    const producer = new Client(cluster.urls, { fetch: loseFirstResponses }).producer(topic);
    assert.equal((await producer.publish('now', { idempotencyKey: 'order-1' })).duplicate, true);
    const { id } = await producer.publish('later', { delayMs: HOUR });
    assert.equal(lost.size, 2);
    assert.equal((await admin.lag(topic, topic)).lag, 1);
    assert.deepEqual((await all(admin.delayed(topic))).map((record) => [record.id, record.value]), [[id, 'later']]);
  });

  test('delayed records are listed, counted and cancelled', options, async () => {
    const topic = await newTopic();
    const producer = client.producer(topic);
    const at = new Date(Date.now() + 2 * HOUR);
    const [key, value, headers] = [Uint8Array.of(254), Uint8Array.of(255), { kind: 'mail' }];
    const last = await producer.publish(value, { key, headers, at, idempotencyKey: 'last' });
    const repeat = await producer.publish(value, { key, headers, at, idempotencyKey: 'last' });
    assert.deepEqual([last.duplicate, repeat.duplicate, repeat.id], [false, true, last.id]);
    const batch = await client.producer(topic, { delayMs: HOUR }).publishMany(recordsOf([...Array(1001).keys()]));
    for (const { partition, offset } of [last, repeat, ...batch]) assert.deepEqual([partition, offset], [undefined, undefined]);
    const listed = await all(admin.delayed(topic));
    assert.deepEqual(listed.pop(), { topic, id: last.id, partition: 0, dueMs: at.getTime(), key, value, headers });
    assert.deepEqual([listed.length, new Set(valuesOf(listed)).size, await admin.countDelayed(topic)], [1001, 1001, 1002]);
    assert.deepEqual([await admin.cancelDelayed(topic, batch[0].id), await admin.cancelDelayed(topic, batch[0].id)], [1, 0]);
    assert.equal(await admin.cancelAllDelayed(topic), 1001);
    await producer.publish('overdue', { at: Date.now() - HOUR });
    assert.deepEqual((await take(topic, 1)).map((record) => [record.value, record.headers]), [['overdue', {}]]);
  });

  test('get returns the newest record or null', options, async () => {
    const topic = await newTopic({ partitions: 2, compact: true });
    const producer = client.producer(topic);
    for (const key of ['..', 'a/b?c é', Uint8Array.of(255, 254, 251), '']) {
      assert.equal(await client.get(topic, key), null);
      await producer.publish('old', { key });
      const { offset } = await producer.publish('new', { key });
      const record = await client.get(topic, key);
      assert.deepEqual([record.key, record.value, record.offset], [key, 'new', offset]);
    }
    await producer.publish(null, { key: '..' });
    assert.equal(await client.get(topic, '..'), null);
    await assert.rejects(client.get(await newTopic(), 'a'), { code: 'CONFLICT' });
    await assert.rejects(client.get('missing', 'a'), { code: 'TOPIC_NOT_FOUND' });
  });

  test('purge trims or empties a topic', options, async () => {
    const topic = await newTopic();
    await client.producer(topic).publishMany(recordsOf([0, 1, 2, 3, 4]));
    for (const [range, start] of [[{ before: new Date('2020-01-01') }, 0], [{ partition: 0, beforeOffset: 2 }, 2], [undefined, 5]]) {
      assert.equal((await admin.purgeTopic(topic, range)).partitions[0].log_start, start);
    }
  });

  test('a waiting job is listed and retried at once', options, async () => {
    const topic = await newTopic();
    await admin.alterGroup(topic, topic, { max_in_flight: 5, backoff_initial_ms: 600_000, backoff_multiplier: 1.5, backoff_max_ms: 900_000 });
    await client.producer(topic).publishMany(recordsOf(['fails', 'fails too', 'runs']));
    await client.ack(topic, topic, { retry: (await take(topic, 3)).slice(0, 2), reason: 'timeout' });
    assert.deepEqual((await all(admin.jobs(topic, topic))).map(({ state }) => state), ['waiting', 'waiting', 'in_flight']);
    const [first, ...others] = await all(admin.jobs(topic, topic, { state: 'waiting' }));
    assert.deepEqual([first.offset, first.attempts, first.lastError, others.length], [0, 1, 'timeout', 1]);
    assert.ok(first.nextAttemptMs > Date.now() + 300_000);
    assert.equal(await admin.retryJobs(topic, topic, [first]), 1);
    assert.deepEqual(valuesOf(await take(topic, 1)), ['fails']);
    assert.equal(await admin.retryJobs(topic, topic), 1);
  });

  test('a paused group has lag but no backlog', options, async () => {
    const topic = await newTopic();
    await client.producer(topic).publishMany(recordsOf([1, 2]));
    await admin.pauseGroup(topic, topic);
    assert.deepEqual(await client.take(topic, topic, { waitMs: 0 }), []);
    const { lag, paused, backlog } = await admin.lag(topic, topic);
    assert.deepEqual([lag, paused, backlog], [2, true, 0]);
    await admin.resumeGroup(topic, topic);
    assert.equal((await admin.lag(topic, topic)).backlog, 2);
  });

  test('dead letters are listed and redriven once', options, async () => {
    const topic = await newTopic();
    await client.producer(topic).publishMany(recordsOf(['first', 'second']));
    await client.ack(topic, topic, { dead: await take(topic, 2), reason: 'no address' });
    await eventually('dead letters', async () => (await all(admin.deadLetters(topic, topic))).length === 2);
    const [letter] = await all(admin.deadLetters(topic, topic));
    assert.deepEqual([letter.topic, letter.reason, letter.attempts, letter.redriven], [`${topic}.dead`, 'no address', 1, false]);
    assert.equal((await admin.redrive(topic, topic, [letter])).redriven, 1);
    assert.equal((await admin.redrive(topic, topic, [letter])).already_redriven, 1);
    assert.deepEqual([(await admin.redrive(topic, topic)).redriven, (await admin.redrive(topic, topic)).redriven], [1, 0]);
    assert.deepEqual(valuesOf(await take(topic, 2)).sort(), ['first', 'second']);
    assert.deepEqual(await all(admin.deadLetters(topic, topic)), []);
    assert.deepEqual((await all(admin.deadLetters(topic, topic, { includeRedriven: true }))).map(({ redriven }) => redriven), [true, true]);
  });
});

const TRACE_ID = '0af7651916cd43dd8448eb211c80319c';
const FOREIGN_SPAN = 'b7ad6b7169203331';
const FOREIGN = { traceparent: `00-${TRACE_ID}-${FOREIGN_SPAN}-01`, tracestate: 'shop=1' };
const exporter = new InMemorySpanExporter();
const idOf = (span) => span.spanContext().spanId;
const linked = (span) => span.links.map((link) => link.context.spanId);
const spans = (operation, topic) => exporter.getFinishedSpans().filter(({ name }) => name === `${operation} ${topic}`);

/** Runs a worker until its handler was called this often. */
async function work(topic, calls, handle) {
  const stop = new AbortController();
  let left = calls;
  const handler = async (record) => {
    await setImmediate();
    left -= 1;
    if (left === 0) stop.abort();
    handle(record);
  };
  await client.work(topic, topic, handler, { signal: stop.signal });
}

describe('with OpenTelemetry, registered after the client was created', () => {
  before(() => new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register());

  test('one trace follows a delay, a retry, a dead letter and a redrive', options, async () => {
    const topic = await newTopic();
    const checkout = trace.getTracer('shop').startSpan('checkout', {}, propagation.extract(ROOT_CONTEXT, FOREIGN));
    await context.with(trace.setSpan(ROOT_CONTEXT, checkout), () => client.producer(topic).publish('order', { delayMs: 50 }));
    const [current, failures] = [[], [new Retry('busy', { delayMs: 0 }), new DeadLetter('no address')]];
    const handle = () => {
      current.push(idOf(trace.getActiveSpan()));
      if (failures.length > 0) throw failures.shift();
    };
    await work(topic, 2, handle);
    await eventually('a redriven record', async () => (await admin.redrive(topic, topic)).redriven);
    await work(topic, 1, handle);

    const [[send], processes] = [spans('send', topic), spans('process', topic)];
    assert.deepEqual([send.kind, send.parentSpanContext.spanId], [SpanKind.PRODUCER, idOf(checkout)]);
    assert.deepEqual(processes.map(idOf), current);
    for (const span of processes) {
      assert.deepEqual([span.spanContext().traceId, span.spanContext().traceState.serialize()], [TRACE_ID, 'shop=1']);
      assert.deepEqual([span.kind, span.parentSpanContext.spanId, linked(span)], [SpanKind.CONSUMER, idOf(send), [idOf(send)]]);
    }
    assert.deepEqual(processes.map(({ attributes }) => attributes['error.type']), ['Retry', 'DeadLetter', undefined]);
    assert.deepEqual(processes.map(({ status }) => status.code), [SpanStatusCode.ERROR, SpanStatusCode.ERROR, SpanStatusCode.UNSET]);
    assert.equal(processes[1].events[0].attributes['exception.message'], 'no address');
    assert.deepEqual(processes[1].attributes, {
      'messaging.system': 'pubsub',
      'messaging.operation.name': 'process',
      'messaging.operation.type': 'process',
      'messaging.destination.name': topic,
      'messaging.destination.partition.id': '0',
      'messaging.consumer.group.name': topic,
      'messaging.pubsub.offset': 0,
      'messaging.pubsub.delivery_attempt': 2,
      'error.type': 'DeadLetter',
    });
  });

  test('trace headers are left out if a record fits only without them', options, async () => {
    const topic = await newTopic();
    const [producer, large] = [client.producer(topic), 'x'.repeat(2 ** 20 - 20)];
    await producer.publish(large);
    await producer.publishMany(recordsOf([large, 'small']));
    await assert.rejects(producer.publish(large + 'x'.repeat(21)), { code: 'RECORD_TOO_LARGE' });
    const found = (await take(topic, 3)).map(({ offset, headers }) => [offset, Object.keys(headers)]);
    assert.deepEqual(found, [[0, []], [1, []], [2, ['traceparent']]]);
  });

  test('every way of reading links to the records', options, async () => {
    const topic = await newTopic();
    await client.producer(topic).publishMany([{ value: 1 }, { value: 2, headers: FOREIGN }, { value: 3, headers: { traceparent: 5 } }]);
    const [send] = spans('send', topic);
    assert.deepEqual([send.attributes['messaging.batch.message_count'], linked(send)], [3, [FOREIGN_SPAN]]);
    const polled = await client.consumer(topic, { start: 'earliest' }).poll();
    assert.deepEqual(polled.slice(1).map(({ headers }) => headers), [FOREIGN, { traceparent: 5 }]);
    for (const reader of [client.consumer(topic, { start: 'earliest' }), client.stream(topic, { start: 'earliest' })]) {
      for await (const _record of reader) break;
      await reader.close();
    }
    await take(topic, 1);
    const own = idOf(send);
    assert.deepEqual(spans('receive', topic).map(linked), [[own, FOREIGN_SPAN], [own], [own], [own]]);
    assert.ok(spans('receive', topic).every(({ kind }) => kind === SpanKind.CLIENT));
  });

  test('a repeat in another trace or without tracing is a duplicate', options, async () => {
    const topic = await newTopic();
    for (const user of ['ann', 'bob']) {
      const withBaggage = propagation.setBaggage(ROOT_CONTEXT, propagation.createBaggage({ user: { value: user } }));
      const { duplicate } = await context.with(withBaggage, () => client.producer(topic).publish(1, { idempotencyKey: 'order-1' }));
      assert.equal(duplicate, user === 'bob');
    }
    const untraced = new Client(cluster.urls, { tracing: false }).producer(topic);
    assert.equal((await untraced.publish(1, { idempotencyKey: 'order-1' })).duplicate, true);
    await untraced.publish(2);
    assert.deepEqual((await take(topic, 2)).map(({ headers }) => Object.keys(headers)), [['traceparent'], []]);
    assert.equal(spans('send', topic).length, 2);
  });

  test('a failed publish is recorded, and invalid records are still rejected', options, async () => {
    const producer = client.producer('missing');
    await assert.rejects(producer.publish(1), { code: 'TOPIC_NOT_FOUND' });
    await assert.rejects(producer.publishMany([null]), /is not a record/);
    await assert.rejects(producer.publish(1, { headers: new Map([['a', 1]]) }), /Object.fromEntries/);
    const recorded = spans('send', 'missing').map(({ status, attributes }) => [status.code, attributes['error.type']]);
    assert.deepEqual(recorded, ['TOPIC_NOT_FOUND', 'TypeError', 'TypeError'].map((type) => [SpanStatusCode.ERROR, type]));
  });

  test('a release is no failure, and an unreadable error stops nothing', options, async () => {
    const topic = await newTopic();
    const { proxy: unreadable, revoke } = Proxy.revocable({}, {});
    revoke();
    const failures = [new Release(), unreadable];
    await client.producer(topic).publish(1, { headers: { traceparent: 'invalid' } });
    await work(topic, 2, () => {
      throw failures.shift();
    });
    const recorded = spans('process', topic).map(({ parentSpanContext, status }) => [parentSpanContext, status.code]);
    assert.deepEqual(recorded, [[undefined, SpanStatusCode.UNSET], [undefined, SpanStatusCode.ERROR]]);
  });
});
