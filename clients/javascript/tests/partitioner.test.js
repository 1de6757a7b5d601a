// Topics that map keys to partitions as Kafka's Java client does. Brokers of 0.2.0 have none.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client } from 'pubsub-client';
import { Cluster } from './cluster.js';

test('a producer follows the partitioner of its topic', { timeout: 120_000 }, async (t) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.close());
  const client = new Client(cluster.urls);
  await client.admin.createTopic('keys', { partitions: 5, rf: 3, partitioner: 'murmur2' });
  const producer = client.producer('keys');
  const deliveries = await producer.publishMany(['21', 'foobar', 'abc'].map((key) => ({ key, value: 0 })));
  assert.deepEqual(deliveries.map((delivery) => delivery.partition), [0, 1, 2]);
  // Among ten partitions the key belongs to partition 6, which the producer learns later.
  await client.admin.alterTopic('keys', { partitions: 10 });
  assert.ok([1, 6].includes((await producer.publish(0, { key: 'foobar' })).partition));
});
