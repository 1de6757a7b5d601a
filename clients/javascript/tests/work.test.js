// Workers that take single records, against three real brokers.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { dirname } from 'node:path';
import { createInterface } from 'node:readline';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { Client, Dead, Release, Retry, Snooze } from 'pubsub-client';
import { Cluster, eventually } from './cluster.js';
import { Proxy } from './proxy.js';

/** @type {Cluster} */
let cluster;
/** @type {Client} */
let client;
/** What the client told a person. */
const lines = [];

before(async () => {
  cluster = await Cluster.start();
  client = new Client(cluster.urls, { log: (line) => lines.push(line) });
});
after(() => cluster?.close());

const options = { timeout: 60_000 };
const numbers = (count) => Array.from({ length: count }, (_, index) => index);
const sorted = (list) => [...list].sort((a, b) => a - b);
const groupOf = (topic) => `g-${topic}`;

/** Returns a new topic that holds these values. */
async function topicOf(values, partitions = 1) {
  const topic = `t-${Math.random().toString(36).slice(2)}`;
  assert.ok((await client.admin.createTopic(topic, { partitions, rf: 3 })).created);
  if (values.length > 0) await client.producer(topic).publishMany(values.map((value) => ({ value })));
  return topic;
}

/** Has a worker work from now on; returns what ends it, and waits until it has ended. */
function working(topic, handler, more = {}, by = client) {
  const abort = new AbortController();
  const ended = by.work(topic, groupOf(topic), handler, { signal: abort.signal, ...more });
  // A test that fails before it looks is told of its own failure.
  ended.catch(() => {});
  return (wait = true) => {
    abort.abort();
    return wait ? ended : undefined;
  };
}

/** Returns the number of records before which the group has finished everything. */
async function finished(topic) {
  const { partitions } = await client.admin.group(groupOf(topic)).catch(() => ({ partitions: [] }));
  return partitions.reduce((sum, { committed }) => sum + committed + 1, 0);
}

const allFinished = (topic, count) => eventually(`${count} records are finished`, async () => (await finished(topic)) === count);

/** Waits for the record that was set aside. */
async function dead(topic) {
  const poll = () => client.consumer(`${topic}.dead`, { start: 'earliest', waitMs: 1_000 }).poll().catch(() => []);
  const found = await eventually('a record is set aside', async () => {
    const records = await poll();
    return records.length > 0 && records;
  });
  assert.equal(found.length, 1);
  return found[0];
}

/** Returns a function that resolves once so many wait for it. */
function together(count) {
  let waiting = [];
  return () =>
    new Promise((done) => {
      waiting.push(done);
      if (waiting.length < count) return;
      waiting.forEach((go) => go());
      waiting = [];
    });
}

/** Returns a promise, and what resolves it. */
function event() {
  let set;
  const happened = new Promise((done) => (set = done));
  return { happened, set };
}

test('workers share records, and each is done once', options, async () => {
  const topic = await topicOf(numbers(20));
  const both = together(2);
  const handled = [[], []];
  const stops = handled.map((own) =>
    working(topic, async ({ value }) => {
      await both();
      own.push(value);
    }),
  );
  await allFinished(topic, 20);
  await Promise.all(stops.map((stop) => stop()));
  assert.deepEqual(sorted(handled.flat()), numbers(20));
  assert.deepEqual(handled.map((own) => own.length), [10, 10]);
});

test('a worker has as many records at a time as it was told', options, async () => {
  const topic = await topicOf(numbers(12));
  const stop = working(topic, together(4), { concurrency: 4 });
  await allFinished(topic, 12);
  await stop();
});

test('a record whose handler fails comes again, and is set aside with the reason', options, async () => {
  const topic = await topicOf(['bad', 'good']);
  const settings = await client.admin.alterGroup(groupOf(topic), topic, { max_attempts: 2 });
  assert.deepEqual([settings.max_attempts, settings.ack_wait_ms], [2, 30_000]);
  const attempts = [];
  const stop = working(topic, ({ value, attempt }) => {
    attempts.push(`${value} ${attempt}`);
    if (value === 'bad') throw new Error('smtp 421 \ud800');
  });
  const { value, headers } = await dead(topic);
  await allFinished(topic, 2);
  await stop();
  assert.deepEqual(attempts.sort(), ['bad 1', 'bad 2', 'good 1']);
  assert.deepEqual([value, headers['dead-letter-reason']], ['bad', 'Error: smtp 421 \ufffd']);
  assert.match(lines.join('\n'), /record 0 of partition 0 failed on attempt 1: Error: smtp 421/);
});

test('a handler may ask for a delay, or give a record up', options, async () => {
  const topic = await topicOf(['order']);
  const attempts = [];
  const begun = performance.now();
  const stop = working(topic, ({ attempt }) => {
    attempts.push(attempt);
    throw attempt < 4 ? new Retry('busy', { delayMs: 0 }) : new Dead('no such customer');
  });
  const { headers } = await dead(topic);
  assert.ok(performance.now() - begun < 20_000, 'without a delay of its own it would take 21 s');
  await stop();
  assert.deepEqual(attempts, [1, 2, 3, 4]);
  assert.equal(headers['dead-letter-reason'], 'no such customer');
});

test('work that takes longer than a worker may be silent is done once', options, async () => {
  const topic = await topicOf(['long']);
  await client.admin.alterGroup(groupOf(topic), topic, { ack_wait_ms: 1_000 });
  const attempts = [];
  const handle = ({ attempt }) => {
    attempts.push(attempt);
    // It would be handed out again after 2.25 s, to the other lane.
    return new Promise((done) => setTimeout(done, 4_000));
  };
  const stop = working(topic, handle, { concurrency: 2 });
  await allFinished(topic, 1);
  await stop();
  assert.deepEqual(attempts, [1]);
});

test('work that takes too long goes to others, and it is said', options, async () => {
  const topic = await topicOf(['hangs']);
  await client.admin.alterGroup(groupOf(topic), topic, { ack_wait_ms: 1_000 });
  const again = event();
  const stop = working(topic, ({ attempt }) => (attempt === 1 ? again.happened : again.set()), { concurrency: 2, workMaxMs: 500 });
  await allFinished(topic, 1);
  await stop();
  assert.match(lines.join('\n'), /record 0 of partition 0 takes longer than 500 ms: its attempt fails unless .* within 1000 ms/);
});

for (const maxAttempts of [10, 1]) {
  test(`a worker that stops finishes what it has, and gives back what it has not begun (max_attempts ${maxAttempts})`, options, async () => {
    const topic = await topicOf(['at hand']);
    const group = groupOf(topic);
    await client.admin.alterGroup(group, topic, { max_attempts: maxAttempts });
    const [begun, finish] = [event(), event()];
    const handled = [];
    const handle = async ({ value }) => {
      begun.set();
      await finish.happened;
      handled.push(value);
    };
    const stop = working(topic, handle, { concurrency: 2, waitMs: 30_000 });
    await begun.happened;
    await eventually('the other lane waits', async () => (await client.admin.group(group)).work[0].waiting_workers > 0);
    stop(false);
    await client.producer(topic).publish('late');
    await eventually('it is given back', async () => (await client.admin.group(group)).work[0].retries > 0);
    const [late] = await client.take(topic, group, { waitMs: 20_000 });
    assert.deepEqual([late.value, late.attempt], ['late', 1], 'to be given back is no try');
    finish.set();
    await stop();
    assert.deepEqual([handled, await finished(topic)], [['at hand'], 1]);
    await client.ack(topic, group, { done: [late] });
    assert.equal(await finished(topic), 2);
  });
}

test('answers that are lost are asked for again', options, async () => {
  const topic = await topicOf(numbers(4));
  await client.admin.alterGroup(groupOf(topic), topic, { ack_wait_ms: 1_000 });
  const proxy = await Proxy.start(cluster.url(1));
  const handled = [];
  const handle = ({ value }) => {
    handled.push(value);
    if (value === 0) proxy.loseAnswers(1);
  };
  const stop = working(topic, handle, {}, proxy.client());
  await allFinished(topic, 4);
  await stop();
  proxy.close();
  assert.deepEqual(sorted(handled), numbers(4));
});

test('every record is done although brokers are killed', { timeout: 120_000 }, async () => {
  const topic = await topicOf(numbers(300), 2);
  await client.admin.alterGroup(groupOf(topic), topic, { ack_wait_ms: 2_000 });
  const handled = [];
  const stop = working(topic, ({ value }) => handled.push(value), { concurrency: 4 });
  for (const id of [1, 2]) {
    const wanted = Math.min(handled.length + 50, 300);
    await eventually('work goes on', () => handled.length >= wanted);
    await cluster.kill(id);
    await cluster.heal();
  }
  await allFinished(topic, 300);
  await stop();
  assert.deepEqual(sorted(new Set(handled)), numbers(300));
});

test('records are taken and acknowledged one by one', options, async () => {
  const topic = await topicOf(numbers(3));
  const group = groupOf(topic);
  const taken = await client.take(topic, group, { maxRecords: 3 });
  assert.deepEqual(taken.map(({ value, offset, attempt }) => [value, offset, attempt]), [[0, 0, 1], [1, 1, 1], [2, 2, 1]]);
  assert.deepEqual(await client.take(topic, group, { waitMs: 0 }), []);
  await client.ack(topic, group, { renew: taken });
  await client.ack(topic, group, { done: [taken[0], taken[1].receipt] });
  await client.ack(topic, group, { done: taken.slice(0, 2) });
  await client.ack(topic, group, { done: [] });
  await client.ack(topic, group, { retry: taken.slice(2), reason: 'busy', delayMs: 0 });
  const [again] = await client.take(topic, group);
  assert.deepEqual([again.value, again.attempt], [2, 2]);
  await assert.rejects(client.ack(topic, group, { done: taken }), (error) => {
    assert.deepEqual([error.code, error.problem.refused], ['RECEIPT_EXPIRED', [taken[2].receipt]]);
    return true;
  });
  await client.ack(topic, group, { done: [again] });
  assert.equal(await finished(topic), 3);
  await client.producer(topic).publishMany(taken);
});

test('a worker ends with what can not pass', options, async () => {
  await assert.rejects(client.work('missing', 'g', () => {}), { code: 'TOPIC_NOT_FOUND' });
  const topic = await topicOf([1]);
  const consumer = client.consumer(topic, { group: groupOf(topic) });
  assert.equal((await consumer.poll()).length, 1);
  await assert.rejects(client.work(topic, groupOf(topic), () => {}, { concurrency: 2 }), { code: 'CONFLICT' });
  await consumer.close();
});

for (const signal of ['SIGTERM', 'SIGINT']) {
  test(`${signal} has a worker finish what it has, and ends it`, options, async () => {
    const topic = await topicOf(['at hand', 'next']);
    const code = `
      import { Client } from 'pubsub-client';
      const handle = async ({ value }) => {
        console.log(value);
        await new Promise((done) => setTimeout(done, 1_000));
        console.log('finished');
      };
      await new Client('${cluster.url(1)}').work('${topic}', '${groupOf(topic)}', handle);
      console.log('never reached');`;
    const cwd = dirname(fileURLToPath(import.meta.url));
    const child = spawn(process.execPath, ['--input-type=module', '--eval', code], { cwd, stdio: ['ignore', 'pipe', 'inherit'] });
    const ended = once(child, 'exit');
    const said = [];
    for await (const line of createInterface(child.stdout)) {
      said.push(line);
      if (said.length === 1) child.kill(signal);
    }
    assert.deepEqual([said, await ended], [['at hand', 'finished'], [null, signal]]);
    assert.equal(await finished(topic), 1);
  });
}

test('whatever a handler throws fails that one record, with its type in the reason', options, async () => {
  class PaymentError extends Error {}
  const circular = Object.create(null);
  circular.self = circular;
  const unreadable = Object.defineProperty(new Error(), 'message', { get: () => assert.fail('unreadable') });
  const thrown = [
    [Object.assign(new TypeError(), { message: ['a', 'b'] }), 'TypeError: ["a","b"]'],
    [new PaymentError('declined'), 'PaymentError: declined'],
    ['text', 'String: text'],
    [{ code: 7 }, 'Object: {"code":7}'],
    [undefined, 'undefined'],
    [Symbol('odd'), 'Symbol: Symbol(odd)'],
    [circular, 'Object: [object Object]'],
    [unreadable, 'object: the handler threw a value that cannot be read'],
  ];
  const topic = await topicOf(numbers(thrown.length));
  await client.admin.alterGroup(groupOf(topic), topic, { max_attempts: 1 });
  const withBrokenLog = new Client(cluster.urls, { log: () => assert.fail('the log is closed') });
  const stop = working(topic, ({ value }) => Promise.reject(thrown[value][0]), { waitMs: 200 }, withBrokenLog);
  await allFinished(topic, thrown.length);
  await stop();
  const letters = await client.consumer(`${topic}.dead`, { start: 'earliest' }).poll();
  const reasons = letters.sort((a, b) => a.value - b.value).map(({ headers }) => headers['dead-letter-reason']);
  assert.deepEqual(reasons, thrown.map(([, reason]) => reason));
});

const redelivered = async (topic) => (await client.take(topic, groupOf(topic), { waitMs: 2_000 })).map(({ value, attempt }) => [value, attempt]);

test('a generator is rejected as a handler, and acknowledges nothing', options, async () => {
  const topic = await topicOf(['job']);
  function* generator() {}
  for (const handler of [generator, async function* () {}, () => generator(), async () => generator()]) {
    await assert.rejects(client.work(topic, groupOf(topic), handler, { signal: AbortSignal.timeout(10_000) }), /is a generator/);
  }
  assert.deepEqual(await redelivered(topic), [['job', 1]]);
});

test('a handler that passes its signal on releases the record when the worker stops', options, async () => {
  const topic = await topicOf(['job']);
  const stop = new AbortController();
  const handle = (record) => {
    assert.ok(!record.signal.aborted && !('signal' in { ...record }));
    setImmediate(() => stop.abort());
    return sleep(30_000, undefined, { signal: record.signal });
  };
  await client.work(topic, groupOf(topic), handle, { signal: stop.signal });
  assert.deepEqual(await redelivered(topic), [['job', 1]]);
});

test('a record is released after the grace period although other lanes wait', options, async () => {
  const topic = await topicOf(['job']);
  const stop = new AbortController();
  const handle = () => new Promise(() => stop.abort());
  await client.work(topic, groupOf(topic), handle, { signal: stop.signal, concurrency: 3, gracePeriodMs: 100 });
  assert.deepEqual(await redelivered(topic), [['job', 1]]);
});

test('every group name that a broker accepts works in every call', options, async () => {
  const topic = await topicOf(['job']);
  for (const group of ['.', '..', ' ', 'a/b', '%2E', 'a?b#c', 'größe']) {
    await client.ack(topic, group, { release: await client.take(topic, group) });
    await client.ack(topic, group, { done: await client.take(topic, group) });
    // Brokers of 0.2.0 have no path for dots that `fetch` leaves alone.
    if (group.startsWith('.') && !(await fetch(`${cluster.url(1)}/admin/brokers`)).headers.has('x-pubsub-cluster-id')) continue;
    await client.admin.alterGroup(group, topic, { max_attempts: 3 });
    assert.equal((await client.admin.group(group)).group_id, group);
    await client.admin.deleteGroup(group);
    assert.ok(!(await client.admin.groups()).includes(group));
  }
});

test('a delay of zero publishes at once', options, async () => {
  const producer = client.producer(await topicOf(['first']), { delayMs: 0 });
  assert.equal((await producer.publish('second')).offset, 1);
});

const TIMED_OUT = 'the handler exceeded the work timeout of 200 ms';

test('at most two handlers run for one record', options, async () => {
  const topic = await topicOf(['hangs']);
  await client.admin.alterGroup(groupOf(topic), topic, { ack_wait_ms: 3_000, max_attempts: 4, backoff_initial_ms: 0 });
  const attempts = [];
  const stop = working(topic, ({ attempt }) => new Promise(() => attempts.push(attempt)), { workTimeoutMs: 200, waitMs: 200 });
  assert.match((await dead(topic)).headers['dead-letter-reason'], /still running/);
  await stop();
  assert.deepEqual(attempts, [1, 2]);
});

test('a hung handler stops neither other records nor its worker', options, async () => {
  const topic = await topicOf(['hangs', 'good']);
  await client.admin.alterGroup(groupOf(topic), topic, { ack_wait_ms: 3_000, max_attempts: 2 });
  const calls = [];
  const handle = (record) => {
    calls.push(record);
    return record.value === 'hangs' ? new Promise(() => {}) : undefined;
  };
  const stop = working(topic, handle, { workTimeoutMs: 200, waitMs: 200 });
  assert.equal((await dead(topic)).headers['dead-letter-reason'], TIMED_OUT);
  await allFinished(topic, 2);
  await stop();
  const seen = calls.map(({ value, attempt, signal }) => `${value} ${attempt} ${signal.reason?.name}`);
  assert.deepEqual(seen.sort(), ['good 1 undefined', 'hangs 1 TimeoutError', 'hangs 2 TimeoutError']);
});

for (const [how, handle] of Object.entries({
  'passes its signal on': ({ signal }) => sleep(30_000, undefined, { signal }),
  'releases the record': ({ signal }) => once(signal, 'abort').then(() => Promise.reject(new Release())),
})) {
  test(`the work timeout fails the attempt of a handler that ${how}`, options, async () => {
    const topic = await topicOf(['slow']);
    await client.admin.alterGroup(groupOf(topic), topic, { max_attempts: 1 });
    const stop = working(topic, handle, { workTimeoutMs: 200, waitMs: 200 });
    assert.equal((await dead(topic)).headers['dead-letter-reason'], TIMED_OUT);
    await stop();
  });
}

test('a handler that returns soon after the work timeout is acknowledged', options, async () => {
  const topic = await topicOf(['slow']);
  const stop = working(topic, ({ signal }) => once(signal, 'abort'), { workTimeoutMs: 200, waitMs: 200 });
  await allFinished(topic, 1);
  await stop();
});

test('a work timeout beyond the range of timers does not expire at once', options, async () => {
  const topic = await topicOf(['job']);
  const aborted = [];
  // Node runs a timer that is out of range after 1 ms, and so before this one.
  const handle = ({ signal }) => sleep(5).then(() => aborted.push(signal.aborted));
  const stop = working(topic, handle, { workTimeoutMs: Infinity, waitMs: 200 });
  await allFinished(topic, 1);
  await stop();
  assert.deepEqual(aborted, [false]);
});

test('a retry delay of two years becomes one year, with a warning', options, async () => {
  const topic = await topicOf(['job']);
  const abort = new AbortController();
  const handle = () => {
    abort.abort();
    throw new Retry('closed', { delayMs: 730 * 86_400_000 });
  };
  await client.work(topic, groupOf(topic), handle, { signal: abort.signal });
  const jobs = [];
  for await (const job of client.admin.jobs(groupOf(topic), topic)) jobs.push(job);
  const seen = jobs.map((job) => [job.lastError, Math.round((job.nextAttemptMs - Date.now()) / 3_600_000)]);
  assert.deepEqual(seen, [['closed', 365 * 24]]);
  assert.match(lines.join('\n'), /at most a year: using 31536000000 ms instead of 63072000000 ms/);
});

for (const isStopping of [false, true]) {
  test(`a snooze spends an attempt only if the brokers reject it: stopping ${isStopping}`, options, async () => {
    const topic = await topicOf(isStopping ? ['later'] : ['later', 'last']);
    const stop = new AbortController();
    const handle = ({ value }) => {
      if (isStopping || value === 'last') stop.abort();
      if (value === 'later') throw new Snooze({ delayMs: 2 * 86_400_000 });
    };
    await client.work(topic, groupOf(topic), handle, { signal: stop.signal });

    const { value: job } = await client.admin.jobs(groupOf(topic), topic).next();
    const hours = Math.round((job.nextAttemptMs - Date.now()) / 3_600_000);
    assert.deepEqual([job.offset, job.state, job.attempts, hours], [0, 'waiting', 0, 48]);
    const logged = lines.filter((line) => line.includes(topic)).join('\n');
    assert.doesNotMatch(logged, /could not snooze/);
  });
}
