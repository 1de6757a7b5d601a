// What a producer sends, when, and to whom. No cluster is needed.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client, Unavailable } from 'pubsub-client';
import { advance } from './platform.js';
import { Stub, breakOff, refuse } from './stub.js';

const options = { timeout: 10_000 };

test('a value without a form in JSON is refused before anything is sent', options, async () => {
  const broker = new Stub();
  const producer = broker.client().producer('t');
  for (const bad of [new Map(), NaN, undefined]) await assert.rejects(producer.publishMany([{ value: 1 }, { value: bad }]), TypeError);
  assert.deepEqual(broker.asked, []);
});

test('records whose key is null take turns', options, async () => {
  const broker = new Stub();
  const partitions = new Set();
  broker.before = async (name, url) => {
    if (name !== 'publish') return Response.json({ partition_count: 8 });
    partitions.add(url.searchParams.get('partition'));
  };
  const producer = broker.client().producer('t');
  for (let number = 0; number < 8; number += 1) await producer.publish(number, { key: null });
  assert.equal(partitions.size, 8);
});

for (const [what, cause, told] of [
  ['a certificate is not accepted', { code: 'DEPTH_ZERO_SELF_SIGNED_CERT', message: 'self-signed certificate' }, /self-signed/],
  ['nobody listens at the addresses of a name', { code: 'ECONNREFUSED', message: '' }, /ECONNREFUSED/],
]) {
  test(`nothing was published, and it is said why: ${what}`, options, async () => {
    const broker = new Stub();
    broker.before = async () => {
      throw new TypeError('fetch failed', { cause });
    };
    const producer = broker.client().producer('t', { partition: 0, deadlineMs: 0 });
    await assert.rejects(producer.publish(1), { name: 'Unavailable', message: told });
  });
}

test('what is left out of the settings of tries has its default', options, async () => {
  let asked = 0;
  const fetch = async () => ((asked += 1) < 100 ? refuse() : Response.json({ topics: [] }));
  await assert.rejects(new Client('a:1', { fetch, retry: { deadlineMs: 50 } }).admin.topics(), Unavailable);
});

test('records of one key stay in order while partitions are looked up', options, async () => {
  const broker = new Stub();
  const producer = broker.client().producer('t');
  await Promise.all([0, 1, 2, 3, 4].map((value) => producer.publish(value, { key: 'k' })));
  assert.deepEqual(broker.log, [0, 1, 2, 3, 4]);
});

test('a publish whose time ran out behind others is not sent', options, async () => {
  const broker = new Stub();
  const producer = broker.client().producer('t', { partition: 0 });
  let others;
  broker.before = async () => {
    others ??= Promise.allSettled([1, 2].map((value) => producer.publish(value)));
    await new Promise(setImmediate);
    advance(60_000);
  };
  await producer.publish(0);
  assert.ok((await others).every(({ reason }) => reason instanceof Unavailable));
  await producer.publish('later');
  assert.deepEqual(broker.log, [0, 'later']);
});

test('one address is enough for all that a client makes', options, async () => {
  const broker = new Stub();
  const client = broker.client('a:1');
  const [idle, producer] = [client.producer('t'), client.producer('t')];
  await producer.publish(0);
  await producer.publish(1);
  assert.deepEqual(client.brokers, ['http://a:1', 'http://b:1']);
  assert.equal(broker.asked.filter((name) => name === 'brokers').length, 1);
  broker.before = async (_, { hostname }) => hostname === 'a' && refuse();
  for (const other of [idle, producer]) await other.publish(2);
  assert.equal((await client.consumer('t').poll())[0].value, 0);
  assert.deepEqual(await client.admin.topic('t'), { partition_count: 1 });
});

test('a stream learns the other brokers', options, async () => {
  const broker = new Stub();
  const event = 'event: record\ndata: {"partition": 0, "offset": 0, "ts_ms": 0, "value": 0}\n\n';
  broker.before = async (name) => (name === 'stream' ? new Response(event) : undefined);
  const client = broker.client('a:1');
  for await (const record of client.stream('t')) if (record.value === 0) break;
  assert.deepEqual(client.brokers, ['http://a:1', 'http://b:1']);
});

test('addresses are asked for again if no answer came', options, async () => {
  const broker = new Stub();
  let lost = 0;
  broker.before = async (name) => {
    if (name === 'brokers' && (lost += 1) === 1) breakOff();
  };
  const client = broker.client('a:1');
  const producer = client.producer('t');
  await producer.publish(0);
  assert.deepEqual(client.brokers, ['http://a:1']);
  await producer.publish(1);
  assert.deepEqual(client.brokers, ['http://a:1', 'http://b:1']);
});

test('admin calls learn the other brokers too', options, async () => {
  const client = new Stub().client('a:1');
  await client.admin.topic('t');
  assert.deepEqual(client.brokers, ['http://a:1', 'http://b:1']);
});

test('a sequence that the broker has seen is not used again', options, async () => {
  const broker = new Stub();
  const sent = [];
  broker.before = async (name, _, { headers }) => {
    if (name !== 'publish') return undefined;
    sent.push(`${headers['producer-epoch']} ${headers['producer-seq']}`);
    return Response.json({ code: 'DUPLICATE_SEQUENCE' }, { status: 409 });
  };
  const producer = broker.client().producer('t');
  for (const value of [0, 1]) await assert.rejects(producer.publish(value), { code: 'DUPLICATE_SEQUENCE' });
  assert.deepEqual(sent, ['0 0', '1 0']);
});
