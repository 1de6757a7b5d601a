// Formats, validation and searches by value. Needs brokers of this version.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { after, before, test } from 'node:test';
import { Client } from 'pubsub-client';
import { Cluster, eventually } from './cluster.js';

const BYTES = { valueFormat: 'bytes', keyFormat: 'bytes' };
const options = { timeout: 60_000 };
let cluster;
let client;

before(async () => {
  cluster = await Cluster.start(1);
  client = new Client(cluster.urls);
});
after(() => cluster?.close());

const newTopic = async (settings) => (await client.admin.createTopic(`t-${randomUUID()}`, settings)).topic;
const valuesOf = async (topic, reading) => (await client.history(topic, reading)).records.map(({ value }) => value);

function assertExact({ key, value }) {
  assert.deepEqual([key, value], ['k', '{"n":1}'].map((text) => new TextEncoder().encode(text)));
}

async function first(records) {
  for await (const record of records) return record;
}

test('every reader can ask for exact bytes', options, async () => {
  const topic = await newTopic({ compact: true });
  await client.producer(topic).publish({ n: 1 }, { key: 'k' });
  await client.producer(topic).publish({ n: 1 }, { key: 'k', delayMs: 3_600_000 });

  for (const name of [topic, `${topic}*`]) {
    assertExact(await first(client.consumer(name, { start: 'earliest', ...BYTES })));
    assertExact(await first(client.stream(name, { start: 'earliest', ...BYTES })));
  }
  assertExact(await client.get(topic, 'k', BYTES));
  assertExact((await client.history(topic, BYTES)).records[0]);
  assertExact(await first(client.admin.delayed(topic, BYTES)));

  const [stop, handled] = [new AbortController(), []];
  await client.work(topic, `${topic}-work`, (job) => handled.push(job) && stop.abort(), { signal: stop.signal, ...BYTES });
  assertExact(handled[0]);
  const [job] = await client.take(topic, topic, BYTES);
  assertExact(job);
  assertExact((await client.admin.job(topic, topic, job, BYTES)).record);

  await client.ack(topic, topic, { dead: [job] });
  assertExact(await eventually('the dead letter', () => first(client.admin.deadLetters(topic, topic, BYTES))));
  assert.deepEqual((await client.get(topic, 'k')).value, { n: 1 });
});

test('an invalid record fails only its own publish, and the others can be searched', options, async () => {
  const topic = await newTopic({ value_format: 'json', validation: 'enforce', schema: { type: 'integer' } });
  const producer = client.producer(topic);
  const results = await Promise.allSettled([1, 2, '3', 4, 14].map((value) => producer.publish(value)));

  assert.deepEqual(results.map(({ reason }) => reason?.code), [undefined, undefined, 'VALIDATION_FAILED', undefined, undefined]);
  assert.deepEqual(await valuesOf(topic), [1, 2, 4, 14]);
  assert.deepEqual(await valuesOf(topic, { filter: 'value*=4', valueFormat: 'text' }), ['4', '14']);

  await client.admin.alterTopic(topic, { partitions: 4 });
  const records = Array.from({ length: 10 }, (_, n) => ({ key: String(n), value: n === 7 ? '7' : n }));
  await assert.rejects(client.producer(topic).publishMany(records), /records\.7\.value/);
});

test('a broker that rejects or ignores a format is an error', async () => {
  const rejection = { code: 'VALIDATION_FAILED', detail: [{ type: 'extra_forbidden' }] };
  for (const [body, status] of [[rejection, 422], [{ records: [] }, 200]]) {
    const old = new Client('a:1', { fetch: async () => Response.json(body, { status }) });
    await assert.rejects(old.history('t', BYTES), { code: 'UNSUPPORTED', message: /upgrade all brokers to 0\.5\.0/ });
  }
});
