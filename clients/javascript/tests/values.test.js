// A record that is read and published again stays the same. Needs brokers of this version.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { after, before, test } from 'node:test';
import { Client, ExactNumber, JSON_NULL } from 'pubsub-client';
import { Cluster, eventually } from './cluster.js';

/** JSON as another program wrote it. `null` is the JSON value; a tombstone follows these. */
const TEXTS = [
  'null',
  '1.10',
  '-0',
  '1E2',
  '1234567890123456789',
  '0.12345678901234567890123',
  String.raw`["\u00e9 \"value\": \\"]`,
  '{"b": 1.0, "1": [ {"value": "}", "headers": null} ], "b": 2}',
];
const options = { timeout: 60_000 };
/** @type {Cluster} */
let cluster;
/** @type {Client} */
let client;

before(async () => {
  cluster = await Cluster.start(1);
  client = new Client(cluster.urls);
});
after(() => cluster?.close());

const newTopic = async () => (await client.admin.createTopic(`t-${randomUUID()}`, { partitions: 1, compact: true })).topic;

/** Returns a new topic with these values, and then a tombstone. @param {string[]} texts */
async function topicWith(texts) {
  const topic = await newTopic();
  const records = texts.map((text, key) => `{"key":"${key}","value":${text},"json_null":${text === 'null'},"headers":{"value":"h"}}`);
  const body = `{"records":[${records},{"key":"deleted","value":null}]}`;
  const response = await fetch(`${cluster.url(1)}/topics/${topic}/publish`, { method: 'POST', body, headers: { 'content-type': 'application/json' } });
  assert.equal(response.status, 200, await response.text());
  return topic;
}

/** Returns the values as a Kafka consumer gets them. @param {string} topic */
async function stored(topic) {
  const { records } = await client.history(topic, { valueFormat: 'bytes' });
  return records.map(({ value }) => value && new TextDecoder().decode(value));
}

/** @param {AsyncIterable<any> & { close?: () => Promise<void> }} reader */
async function all(reader) {
  const records = [];
  for await (const record of reader) {
    if (records.push(record) > TEXTS.length) break;
  }
  await reader.close?.();
  return records;
}

/** @param {string} topic */
const taken = (topic) => client.take(topic, topic, { maxRecords: 100 });

/** @type {Record<string, (topic: string) => Promise<any[]>>} */
const READERS = {
  'a consumer': (topic) => all(client.consumer(topic)),
  'a consumer of a selector': (topic) => all(client.consumer(`${topic}*`)),
  'a stream': (topic) => all(client.stream(topic)),
  'a stream of a selector': (topic) => all(client.stream(`${topic}*`)),
  history: async (topic) => (await client.history(topic)).records,
  get: async (topic) => [...(await Promise.all(TEXTS.map((_, key) => client.get(topic, String(key))))), { key: 'deleted', value: null }],
  take: taken,
  'a lookup of jobs': async (topic) => Promise.all((await taken(topic)).map(async (job) => (await client.admin.job(topic, topic, job)).record)),
  'a list of dead letters': async (topic) => {
    for (const job of await taken(topic)) await client.ack(topic, topic, { dead: [job] });
    return eventually('all are listed', async () => {
      const letters = await all(client.admin.deadLetters(topic, topic));
      return letters.length > TEXTS.length && letters;
    });
  },
};

for (const [name, read] of Object.entries(READERS)) {
  test(`records from ${name} are published again with the same bytes`, options, async () => {
    const copy = await newTopic();
    await client.producer(copy).publishMany(await read(await topicWith(TEXTS)));
    assert.deepEqual(await stored(copy), [...TEXTS, null]);
  });
}

test('the JSON null and a tombstone differ, also when only the value is copied', options, async () => {
  const { records } = await client.history(await topicWith(['null']));
  assert.deepEqual(records.map(({ value }) => value), [JSON_NULL, null]);

  const copy = await newTopic();
  for (const { key, value } of records) await client.producer(copy).publish(value, { key });
  assert.deepEqual(await stored(copy), ['null', null]);
});

test('a value that is changed keeps its other numbers', options, async () => {
  const numbers = '"id":-1234567890123456789,"sum":12345678901234567.89,"tiny":1e-400,"safe":9007199254740991,"third":0.3333333333333333';
  const [record] = (await client.history(await topicWith([`{${numbers}}`]))).records;
  const [sum, tiny] = [new ExactNumber('12345678901234567.89'), new ExactNumber('1e-400')];
  assert.deepEqual(record.value, { id: -1234567890123456789n, sum, tiny, safe: Number.MAX_SAFE_INTEGER, third: 1 / 3 });
  assert.equal(record.value.tiny + 1, 1);

  const copy = await newTopic();
  await client.producer(copy).publish({ ...record.value, paid: true }, { key: 'spread' });
  record.value.paid = false;
  await client.producer(copy).publishMany([record]);
  assert.deepEqual(await stored(copy), [`{${numbers},"paid":true}`, `{${numbers},"paid":false}`]);
});
