// Concurrent publishes share requests. Against a real broker.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { OutcomeUnknown } from 'pubsub-client';
import { Cluster } from './cluster.js';
import { numbers, observed } from './observed.js';
import { advance } from './platform.js';
import { breakOff } from './stub.js';

let cluster;
before(async () => {
  cluster = await Cluster.start(1);
});
after(() => cluster?.close());

const options = { timeout: 60_000 };
const sizes = (seen) => seen.publish.map((body) => body.records?.length ?? 1);
const offsets = (deliveries) => deliveries.map(({ offset }) => offset);

async function stored({ topic }) {
  const { records } = await (await fetch(`${cluster.url(1)}/topics/${topic}/records?from=earliest`)).json();
  return records.map(({ value }) => value);
}

test('concurrent calls share requests, and each gets its own offset in order', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer(seen.topic);
  assert.deepEqual(offsets(await Promise.all(numbers(2_500).map((value) => producer.publish(value)))), numbers(2_500));
  assert.deepEqual(sizes(seen), [1_000, 1_000, 500]);
});

test('a lone call is sent as it is, and those that wait for it share the next request', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer(seen.topic);
  const later = [];
  seen.afterPublish = async (number) => {
    for (const values of number === 1 ? [[1, 2], [3], [4, 5]] : []) {
      later.push(producer.publishMany(values.map((value) => ({ value }))));
      await new Promise(setImmediate);
    }
  };
  await producer.publish(0);
  assert.deepEqual((await Promise.all(later)).map(offsets), [[1, 2], [3], [4, 5]]);
  assert.deepEqual([seen.publish[0], sizes(seen)], [{ value: 0 }, [1, 5]]);
});

test('large records are not combined into a larger body', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer(seen.topic);
  await Promise.all([100_000, 100_000, 900_000, 1].map((size) => producer.publish('x'.repeat(size))));
  assert.deepEqual(sizes(seen), [2, 1, 1]);
});

test('a rejected record fails only its own call', options, async () => {
  const seen = await observed(cluster, { max_record_bytes: 2_000 });
  const producer = seen.client.producer(seen.topic);
  const isBad = (value) => value % 9 === 4;
  const results = await Promise.allSettled(numbers(20).map((value) => producer.publish(isBad(value) ? 'x'.repeat(3_000) : value)));

  const log = await stored(seen);
  assert.deepEqual(log, numbers(20).filter((value) => !isBad(value)));
  const outcomes = results.map(({ value, reason }) => reason?.code ?? log[value.offset]);
  assert.deepEqual(outcomes, numbers(20).map((value) => (isBad(value) ? 'RECORD_TOO_LARGE' : value)));
});

test('a missing topic fails all calls with one request', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer('missing', { partition: 0 });
  await Promise.all(numbers(5).map((value) => assert.rejects(producer.publish(value), { code: 'TOPIC_NOT_FOUND' })));
  assert.deepEqual(sizes(seen), [5]);
});

test('idempotency keys share a request, delays do not, and order is kept around them', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer(seen.topic);
  const own = [{}, {}, { idempotencyKey: 'a' }, { idempotencyKey: 'b' }, {}, {}];
  await Promise.all(own.map((more, value) => producer.publish(value, { key: 'k', ...more })));
  const delayed = seen.client.producer(seen.topic, { partition: 0, delayMs: 3_600_000 });
  await Promise.all([delayed.publish(6), delayed.publish(7)]);
  assert.deepEqual([sizes(seen), await stored(seen)], [[2, 2, 2, 1, 1], numbers(6)]);
});

test('records with only an idempotency key share a request', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer(seen.topic);
  await Promise.all(numbers(50).map((value) => producer.publish(value, { idempotencyKey: `i${value}` })));
  assert.deepEqual([sizes(seen), (await stored(seen)).length], [[50], 50]);
});

test('a reused idempotency key fails only its own call', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer(seen.topic);
  await producer.publish(0, { key: 'k', idempotencyKey: 'used' });
  const calls = ['a', 'used', 'b'].map((idempotencyKey, index) => producer.publish(index + 1, { key: 'k', idempotencyKey }));
  const outcomes = (await Promise.allSettled(calls)).map(({ status }) => status);
  assert.deepEqual([outcomes, await stored(seen)], [['fulfilled', 'rejected', 'fulfilled'], [0, 1, 3]]);
});

test('a lost response stores each record once', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer(seen.topic);
  seen.afterPublish = async (number) => number === 1 && breakOff();
  assert.deepEqual(offsets(await Promise.all(numbers(5).map((value) => producer.publish(value)))), numbers(5));
  assert.deepEqual([sizes(seen), await stored(seen)], [[5, 5], numbers(5)]);
});

test('an unknown outcome reaches every call, and nothing is resent', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer(seen.topic, { deadlineMs: 0 });
  seen.afterPublish = async (number) => number === 1 && breakOff();
  await Promise.all(numbers(3).map((value) => assert.rejects(producer.publish(value), OutcomeUnknown)));
  await Promise.all([3, 4, 5].map((value) => producer.publish(value)));
  assert.deepEqual(await stored(seen), numbers(6));
});

test('a new call does not inherit the deadline of one that has waited long', options, async () => {
  const seen = await observed(cluster);
  const producer = seen.client.producer(seen.topic, { partition: 0 });
  const old = producer.publish('old');
  advance(20_000);
  await Promise.all([old, producer.publish('new')]);
  assert.deepEqual([sizes(seen), await stored(seen)], [[1, 1], ['old', 'new']]);
});
