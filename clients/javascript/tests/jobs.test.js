// Snoozing, looking up and cancelling jobs, and what the client logs about a queue. Needs brokers of this version.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { after, before, test } from 'node:test';
import { Client, Snooze } from 'pubsub-client';
import { Cluster, eventually } from './cluster.js';

const HOUR = 3_600_000;
const options = { timeout: 60_000 };
const lines = [];
let cluster;
let client;
let admin;

before(async () => {
  cluster = await Cluster.start();
  client = new Client(cluster.urls, { log: (line) => lines.push(line) });
  admin = client.admin;
});
after(() => cluster?.close());

/** Returns a new topic with this many records, and a group of the same name with these settings. */
async function newQueue(count, settings = {}) {
  const { topic } = await admin.createTopic(`t-${randomUUID()}`, { partitions: 1, rf: 3 });
  await admin.alterGroup(topic, topic, { ack_wait_ms: 600_000, ...settings });
  await client.producer(topic).publishMany(Array.from({ length: count }, (_, value) => ({ value })));
  return topic;
}

async function take(topic, count) {
  const taken = [];
  const more = () => client.take(topic, topic, { maxRecords: Math.min(count - taken.length, 1_000), waitMs: 1_000 });
  await eventually(`${count} jobs`, async () => taken.push(...(await more())) === count);
  return taken;
}

const logged = (topic, text) => lines.filter((line) => line.includes(topic) && line.includes(text));

test('a job is snoozed more often than it has attempts', options, async () => {
  const topic = await newQueue(1, { max_attempts: 1 });
  const stop = new AbortController();
  const attempts = [];
  const handle = ({ attempt }) => {
    if (attempts.push(attempt) < 3) throw new Snooze({ delayMs: 1 });
    stop.abort();
  };
  await client.work(topic, topic, handle, { signal: stop.signal });

  assert.deepEqual(attempts, [1, 1, 1]);
  assert.equal((await admin.job(topic, topic, { partition: 0, offset: 0 })).state, 'finished');
});

test('a snooze after the work timeout fails the attempt', options, async () => {
  const topic = await newQueue(1, { backoff_initial_ms: 600_000 });
  const stop = new AbortController();
  const handle = async ({ signal }) => {
    await once(signal, 'abort');
    stop.abort();
    throw new Snooze({ delayMs: 1 });
  };
  await client.work(topic, topic, handle, { signal: stop.signal, workTimeoutMs: 50 });

  const job = await admin.job(topic, topic, { partition: 0, offset: 0 });
  assert.equal(job.attempts, 1);
  assert.match(job.lastError, /work timeout/);
});

test('ack snoozes records, and logs a warning once', options, async () => {
  const topic = await newQueue(3);
  const [first, ...others] = await take(topic, 3);
  assert.throws(() => new Snooze({}), /needs delayMs/);
  await assert.rejects(client.ack(topic, topic, { snooze: [first] }), /needs snoozeMs/);

  await client.ack(topic, topic, { snooze: [first], snoozeMs: HOUR });
  for (const record of others) await client.ack(topic, topic, { release: [record], delayMs: HOUR, snooze: [], snoozeMs: HOUR });

  const job = await admin.job(topic, topic, first);
  assert.deepEqual([job.state, job.attempts, Math.round((job.nextAttemptMs - Date.now()) / HOUR)], ['waiting', 0, 1]);
  assert.equal(logged(topic, 'applies only to retry').length, 1);
});

test('jobs are looked up and cancelled', options, async () => {
  const topic = await newQueue(1_001);
  const delivery = await client.producer(topic).publish(Uint8Array.of(255), { key: 'k', headers: { kind: 'mail' } });
  const [running] = await take(topic, 1);

  const { state, attempts, record } = await admin.job(topic, topic, delivery);
  assert.deepEqual([state, attempts], ['pending', undefined]);
  assert.deepEqual([record.key, record.value, record.headers], ['k', Uint8Array.of(255), { kind: 'mail' }]);
  await assert.rejects(admin.job(topic, topic, { partition: 0, offset: 1_002 }), { code: 'OFFSET_OUT_OF_RANGE' });

  const everyJob = Array.from({ length: 1_002 }, (_, offset) => ({ partition: 0, offset }));
  assert.deepEqual(await admin.cancelJobs(topic, topic, everyJob), { group: topic, topic, cancelled: 1_002, in_flight: 1 });
  assert.equal((await admin.job(topic, topic, running)).cancelled, true);
  assert.equal((await admin.job(topic, topic, delivery)).state, 'finished');
});

test('a selection that names no jobs cancels none', options, async () => {
  const topic = await newQueue(2);
  const [, second] = await take(topic, 2);
  await client.ack(topic, topic, { dead: [second] });
  const letter = await eventually('a dead letter', async () => (await admin.deadLetters(topic, topic).next()).value);
  const delayed = await client.producer(topic).publish('later', { delayMs: HOUR });

  for (const selected of [undefined, [letter], [delayed]]) await assert.rejects(admin.cancelJobs(topic, topic, selected), TypeError);
  assert.equal((await admin.cancelJobs(topic, topic, [])).cancelled, 0);
  assert.equal((await admin.job(topic, topic, { partition: 0, offset: 0 })).cancelled, false);
});

test('a discarded dead letter is redriven only if it is selected', options, async () => {
  const topic = await newQueue(2);
  const list = async (filter) => {
    const found = [];
    for await (const letter of admin.deadLetters(topic, topic, filter)) found.push(letter);
    return found;
  };
  await client.ack(topic, topic, { dead: await take(topic, 2), reason: 'no address' });
  await eventually('dead letters', async () => (await list()).length === 2);
  const [first, second] = await list();
  assert.deepEqual(await list({ reason: 'address' }), [first, second]);
  assert.deepEqual(await list({ reason: 'absent' }), []);

  await assert.rejects(admin.discardDeadLetters(topic, topic), TypeError);
  assert.equal((await admin.discardDeadLetters(topic, topic, [first])).discarded, 1);
  assert.equal((await admin.discardDeadLetters(topic, topic, [first])).already_discarded, 1);
  assert.deepEqual(await list(), [second]);
  assert.deepEqual((await list({ includeRedriven: true })).map(({ discarded }) => discarded), [true, false]);

  const { redriven, discarded } = await admin.redrive(topic, topic);
  assert.deepEqual([redriven, discarded], [1, 1]);
  assert.equal((await admin.redrive(topic, topic, [first])).redriven, 1);
});

for (const [expected, open, settings] of [
  ['is blocked (open_jobs)', 10_000, {}],
  ['is at a limit that its settings impose (max_in_flight)', 1, { max_in_flight: 1 }],
]) {
  test(`an idle worker logs once that its queue ${expected}`, options, async () => {
    const topic = await newQueue(open + 1, settings);
    await take(topic, open);

    const stop = new AbortController();
    const ended = client.work(topic, topic, () => {}, { signal: stop.signal, waitMs: 100, concurrency: 2 });
    await eventually('the cause is logged', () => logged(topic, expected).length > 0).finally(() => stop.abort());
    await ended;
    assert.deepEqual(await client.take(topic, topic, { waitMs: 100 }), []);
    assert.equal(logged(topic, 'the work queue is').length, 1);
  });
}

test('a queue gets a rate limit and jitter, and warnings about settings are logged', options, async () => {
  const settings = { rate_limit: 5, rate_period_ms: 60_000, backoff_jitter_percent: 20, dead_letters: 'all' };
  const topic = await newQueue(0, settings);
  const changed = await admin.alterGroup(topic, topic, { backoff_initial_ms: HOUR });

  for (const [name, value] of Object.entries(settings)) assert.equal(changed[name], value);
  assert.equal(logged(topic, 'did not exist').length, 1);
  assert.equal(logged(topic, 'maximum backoff').length, 1);
});

test('a topic gets retention groups, and a queue sets the retention of its dead letters', options, async () => {
  const topic = await newQueue(0, { dead_letter_retention_ms: HOUR });
  assert.equal((await admin.topic(`${topic}.dead`)).config.retention_ms, HOUR);

  const altered = await admin.alterTopic(topic, { retention_groups: ['misspelt'] });
  assert.deepEqual(altered.config.retention_groups, ['misspelt']);
  assert.equal(logged(topic, 'retention group misspelt does not exist').length, 1);
});

test('repeating the idempotency key of a cancelled record warns', options, async () => {
  const topic = await newQueue(0);
  const publish = () => client.producer(topic).publish('reminder', { idempotencyKey: 'order-1', delayMs: HOUR });
  const { id } = await publish();
  assert.equal((await publish()).warnings, undefined);

  await admin.cancelDelayed(topic, id);
  const { duplicate, warnings } = await publish();
  assert.deepEqual([duplicate, await admin.countDelayed(topic)], [true, 0]);
  assert.match(warnings.join(), /use a new key/);
  assert.equal(logged(topic, 'use a new key').length, 1);
});

test('a take and a renewal set the timeout of their delivery', options, async () => {
  const topic = await newQueue(1, { ack_wait_ms: HOUR, backoff_initial_ms: 0, fair: true, max_in_flight_per_key: 1, max_attempts: 0 });
  await client.take(topic, topic, { ackWaitMs: 1_000 });
  await client.ack(topic, topic, { renew: await client.take(topic, topic), ackWaitMs: 1_000 });
  assert.equal((await client.take(topic, topic))[0].attempt, 3);
});
