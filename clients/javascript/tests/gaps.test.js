// Readers learn what they missed, and commit only to the topic that they read. Needs brokers of this version.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { cpSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { Client } from 'pubsub-client';
import { Cluster } from './cluster.js';

const options = { timeout: 60_000 };
/** @type {string[]} */
const logged = [];
/** @type {Cluster} */
let cluster;
/** @type {Client} */
let client;

before(async () => {
  cluster = await Cluster.start(1);
  client = new Client(cluster.urls, { log: (line) => logged.push(line) });
});
after(() => cluster?.close());

/** Creates a topic with consecutive numbers. @param {number} length */
async function create(length, first = 0, topic = `t-${randomUUID()}`) {
  await client.admin.createTopic(topic, { partitions: 1 });
  await client.producer(topic).publishMany(Array.from({ length }, (_, n) => ({ value: first + n })));
  return topic;
}

/** @param {string} topic */
async function recreate(topic) {
  await client.admin.deleteTopic(topic);
  await create(10, 100, topic);
}

/** @param {AsyncIterable<{ value: unknown }>} reader */
async function next(reader) {
  for await (const { value } of reader) return value;
}

/** Returns a topic whose group has finished one of ten records, after which the first five were deleted. */
async function purgedPastItsGroup() {
  const topic = await create(10);
  const consumer = client.consumer(topic, { group: topic, maxRecords: 1 });
  await consumer.commit((await consumer.poll())[0]);
  await consumer.close();
  await client.admin.purgeTopic(topic, { beforeOffset: 5 });
  return topic;
}

test('a consumer reports that a purge has passed its group', options, async () => {
  for (const suffix of ['', '*']) {
    const topic = await purgedPastItsGroup();
    /** @type {import('pubsub-client').Gap[]} */
    const gaps = [];
    const consumer = client.consumer(topic + suffix, { group: topic, onGap: (gap) => gaps.push(gap) });
    assert.equal(await next(consumer), 5);
    await consumer.close();
    assert.deepEqual(gaps, [{ topic, partition: 0, reason: 'deleted', missed: 4 }]);
  }
});

test('a gap is logged by default', options, async () => {
  const topic = await purgedPastItsGroup();
  const consumer = client.consumer(topic, { group: topic });
  await next(consumer);
  await consumer.close();
  assert.equal(logged.at(-1), `pubsub: group ${topic} has missed 4 records in partition 0 of ${topic} (deleted)`);
});

test('a worker logs the jobs that a purge has deleted', options, async () => {
  const topic = await create(10);
  await client.ack(topic, topic, { done: await client.take(topic, topic, { maxRecords: 1 }) });
  await client.admin.purgeTopic(topic, { beforeOffset: 5 });
  assert.equal((await client.take(topic, topic, { maxRecords: 1 }))[0].value, 5);
  assert.match(logged.join('\n'), new RegExp(`group ${topic} has missed 4 records`));
});

test('a commit does not reach a recreated topic', options, async () => {
  const topic = await create(3);
  const consumer = client.consumer(topic, { consumer: 'c', autoCommit: false });
  const [old] = await consumer.poll();
  await recreate(topic);
  await assert.rejects(consumer.commit(), { code: 'TOPIC_NOT_FOUND' });

  assert.equal(await next(consumer), 100);
  await assert.rejects(consumer.commit(old), { code: 'TOPIC_NOT_FOUND' });
  assert.equal(await next(client.consumer(topic, { consumer: 'c' })), 100);
});

test('a consumer reads a recreated topic from its start', options, async () => {
  for (const { name, length } of [{ length: 3 }, { length: 30 }, { name: 'c', length: 3 }, { name: 'c', length: 30 }]) {
    const topic = await create(length);
    const consumer = client.consumer(topic, { consumer: name });
    await consumer.poll();
    await recreate(topic);
    assert.equal(await next(consumer), 100);
  }
});

test('a stream does not commit to a recreated topic', options, async () => {
  const topic = await create(3);
  const stream = client.stream(topic, { consumer: 'c', commit: 'manual' });
  await next(stream);
  await recreate(topic);
  await client.consumer(topic, { consumer: 'c', autoCommit: false }).poll();
  await stream.commit();
  await stream.close();
  assert.equal(await next(client.consumer(topic, { consumer: 'c' })), 100);
});

test('running readers get every record that follows restored volumes', options, async (t) => {
  const [volume, copy] = ['broker-1', 'copy'].map((name) => join(cluster.directory, name));
  const topic = await create(2);
  await cluster.kill(1);
  cpSync(volume, copy, { recursive: true });
  await cluster.heal();

  await client.producer(topic).publishMany([{ value: 2 }, { value: 3 }, { value: 4 }]);
  const readers = new Map();
  for (const kind of ['consumer', 'stream']) {
    for (const source of [topic, `${topic}*`]) {
      for (const who of ['group', 'consumer']) {
        const name = `${kind}-${who}-${source.length}`;
        const reader = client[kind](source, { [who]: name, start: 'earliest' });
        t.after(() => reader.close());
        const records = reader[Symbol.asyncIterator]();
        while ((await records.next()).value.value < 4);
        readers.set(name, records);
      }
    }
  }

  await cluster.kill(1);
  rmSync(volume, { recursive: true });
  renameSync(copy, volume);
  await cluster.heal();
  await new Client(cluster.urls).producer(topic).publishMany(Array.from({ length: 6 }, (_, n) => ({ value: 100 + n })));

  for (const [name, records] of readers) {
    let value = 0;
    while (value < 2) value = (await records.next()).value.value;
    assert.equal(value, 100, name);
  }
});
