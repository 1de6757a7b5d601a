// How idempotency keys and delays become requests, and how pages are followed. No cluster is needed.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client, OutcomeUnknown } from 'pubsub-client';
import { breakOff } from './stub.js';

/** What a broker of 0.2.0 responds to `dedup=true`. */
const UNKNOWN_PARAMETER = { code: 'VALIDATION_FAILED', detail: [{ type: 'extra_forbidden', loc: ['query', 'dedup'], msg: 'unknown' }] };

/** Returns a client and the requests that it sends. The prepared responses, or functions that produce them, come first. */
function broker(prepared = [], isOld = false) {
  const requests = [];
  const fetch = async (address, { method, headers, body: text }) => {
    const url = new URL(address);
    if (method === 'GET' && url.pathname.startsWith('/admin/')) return Response.json({ partition_count: 1, brokers: [] });
    const body = JSON.parse(text ?? '{}');
    const values = (body.records ?? [body]).map((record) => record.value);
    requests.push({ query: Object.fromEntries(url.searchParams), headers, body, values });
    if (isOld && url.searchParams.has('dedup')) return Response.json(UNKNOWN_PARAMETER, { status: 422 });
    const next = prepared.shift();
    const position = { partition: 0, offset: 0 };
    return Response.json((typeof next === 'function' ? await next() : next) ?? { ...position, results: values.map(() => position), due_ms: 1 });
  };
  return { client: new Client('a:1', { fetch, retry: { firstMs: 1 } }), requests };
}

test('a batch is split at records with their own options and keeps its order', async () => {
  const { client, requests } = broker();
  const records = [0, 1, 2, 3, 4, 5].map((value) => ({ value, key: 'k', idempotencyKey: [2, 3].includes(value) ? `i${value}` : undefined }));
  await client.producer('t').publishMany([...records, { value: 6, delayMs: 1 }, { value: 7, delayMs: 1 }]);
  assert.deepEqual(requests.map(({ values }) => values), [[0, 1], [2, 3], [4, 5], [6], [7]]);
  assert.deepEqual(requests.map(({ headers }) => headers['producer-seq'] ?? null), ['0', null, '2', null, null]);
  const { headers, query } = requests[1];
  assert.deepEqual([headers['idempotency-key'], query.partition], [undefined, undefined]);
});

test('concurrent publishes of one key stay in order while one with an idempotency key is retried', async () => {
  const { client, requests } = broker([undefined, breakOff]);
  const producer = client.producer('t');
  await Promise.all([0, 1, 2].map((value) => producer.publish(value, { key: 'k', idempotencyKey: value === 1 ? 'i' : undefined })));
  assert.deepEqual(requests.flatMap(({ values }) => values), [0, 1, 1, 2]);
});

test("a record's delay overrides the producer's", async () => {
  const { client, requests } = broker();
  const producer = client.producer('t', { delayMs: 5_000 });
  for (const options of [{}, { idempotencyKey: 'i' }, { delayMs: 0.5 }, { at: new Date('2030-01-01') }, { at: 2e12 }, { delayMs: 0 }]) {
    await producer.publish(1, options);
  }
  const sent = requests.map(({ query }) => `${query.delay_ms ?? ''}/${query.deliver_at_ms ?? ''}`);
  assert.deepEqual(sent, ['5000/', '5000/', '1/', '/1893456000000', '/2000000000000', '/']);
  assert.ok(requests.at(-1).headers['producer-id']);
});

test('a generated key is kept for retries and differs between publishes', async () => {
  const { client, requests } = broker([breakOff]);
  const producer = client.producer('t', { delayMs: 1 });
  await producer.publish(1);
  await producer.publish(1);
  const [first, retry, second] = requests.map(({ headers }) => headers['idempotency-key']);
  assert.equal(first, retry);
  assert.notEqual(first, second);
});

test('old brokers get delayed records without a key and without retries', async () => {
  const { client, requests } = broker([undefined, breakOff], true);
  const producer = client.producer('t', { delayMs: 1 });
  assert.equal((await producer.publish(1)).id, undefined);
  await assert.rejects(producer.publish(2), OutcomeUnknown);
  assert.deepEqual(requests.map(({ headers }) => 'idempotency-key' in headers), [true, false, false]);
});

test("the caller's key is never dropped for old brokers", async () => {
  const { client, requests } = broker([], true);
  await assert.rejects(client.producer('t').publish(1, { idempotencyKey: 'i', delayMs: 1 }), { code: 'VALIDATION_FAILED' });
  assert.equal(requests.length, 1);
});

test('an invalid option fails the batch before anything is sent', async () => {
  const { client, requests } = broker();
  for (const [options, message] of [
    [{ idempotencyKey: '' }, /1 to 255/],
    [{ idempotencyKey: 'a b' }, /visible ASCII/],
    [{ idempotencyKey: 7 }, /visible ASCII/],
    [{ delayMs: 1e10 }, /at most 30 days/],
    [{ delay: 5 }, /did you mean delayMs/],
    [{ at: 1_900_000_000 }, /milliseconds since 1970/],
    [{ at: new Date('never') }, /a Date/],
    [{ delayMs: 1, at: new Date() }, /cannot be combined/],
  ]) {
    await assert.rejects(client.producer('t').publishMany([{ value: 1 }, { value: 2, ...options }]), { name: 'TypeError', message });
  }
  assert.deepEqual(requests, []);
});

test('a list continues after an empty page', async () => {
  const page = { dead_letter_topic: 't.dead', dead_letters: [] };
  const { client, requests } = broker([{ ...page, next: '0:5' }, { ...page, dead_letters: [{ partition: 0, offset: 9 }] }]);
  const offsets = [];
  for await (const { offset } of client.admin.deadLetters('g', 't')) offsets.push(offset);
  assert.deepEqual([offsets, requests.map(({ query }) => query.after)], [[9], [undefined, '0:5']]);
});

test('a redrive adds up its pages', async () => {
  const skipped = { partition: 0, offset: 1, reason: 'gone' };
  const page = { redriven: 2, already_redriven: 1, skipped: [skipped] };
  const { client, requests } = broker([{ ...page, next: '0:5' }, page]);
  assert.deepEqual(await client.admin.redrive('g', 't'), { group: 'g', topic: 't', redriven: 4, already_redriven: 2, skipped: [skipped, skipped] });
  assert.deepEqual(requests[1].body, { topic: 't', after: '0:5' });
});

test('a long selection is split and an empty one selects nothing', async () => {
  const { client, requests } = broker([{ retried: 1000 }, { retried: 1 }]);
  assert.equal(await client.admin.retryJobs('g', 't', []), 0);
  assert.equal((await client.admin.redrive('g', 't', [])).redriven, 0);
  await assert.rejects(client.admin.redrive('g', 't', null), TypeError);
  assert.equal(await client.admin.retryJobs('g', 't', Array.from({ length: 1001 }, (_, offset) => ({ partition: 0, offset }))), 1001);
  assert.deepEqual(requests.map(({ body }) => body.jobs.length), [1000, 1]);
});

test('deleting everything is not repeated after a lost response', async () => {
  for (const operation of ['purgeTopic', 'cancelAllDelayed']) {
    const { client, requests } = broker([breakOff]);
    await assert.rejects(client.admin[operation]('t'), OutcomeUnknown);
    assert.equal(requests.length, 1);
  }
});
