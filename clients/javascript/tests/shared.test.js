// The lanes of a worker share requests. Against a real broker.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { Retry, Snooze } from 'pubsub-client';
import { Cluster, eventually } from './cluster.js';
import { numbers, observed } from './observed.js';

let cluster;
before(async () => {
  cluster = await Cluster.start(1);
});
after(() => cluster?.close());

const options = { timeout: 60_000 };
const HOUR = 3_600_000;

async function queueOf(count) {
  const seen = await observed(cluster);
  await seen.client.producer(seen.topic).publishMany(numbers(count).map((value) => ({ value })));
  await seen.client.admin.alterGroup('g', seen.topic, { ack_wait_ms: 120_000 });
  return seen;
}

/** Runs a worker while `check` does. */
async function working({ client }, topic, handler, more, check) {
  const stop = new AbortController();
  const ended = client.work(topic, 'g', handler, { signal: stop.signal, waitMs: 200, gracePeriodMs: 0, ...more });
  await Promise.all([ended, check().finally(() => stop.abort())]);
}

const finished = ({ client, topic }) => eventually('all are finished', async () => (await client.admin.lag('g', topic)).lag === 0);

async function jobsOf({ client, topic }) {
  const jobs = [];
  for await (const job of client.admin.jobs('g', topic)) jobs.push(job);
  return jobs;
}

for (const suffix of ['', '*']) {
  test(`lanes take and acknowledge together: topic${suffix}`, options, async () => {
    const seen = await queueOf(640);
    const handled = [];
    await working(seen, seen.topic + suffix, ({ value }) => handled.push(value), { concurrency: 64 }, () => finished(seen));
    assert.deepEqual(handled, numbers(640));
    assert.deepEqual([...seen.take, ...seen.ack].flatMap(({ done }) => done?.length ?? []), Array(10).fill(64));
  });
}

test('no job is taken that no lane can start, and a result does not wait for other lanes', options, async () => {
  const seen = await queueOf(20);
  const running = [];
  const handle = ({ value }) => value % 3 === 0 && new Promise(() => running.push(value));
  await working(seen, seen.topic, handle, { concurrency: 4 }, async () => {
    await eventually('all lanes are busy', () => running.length === 4);
    assert.deepEqual((await jobsOf(seen)).map(({ offset }) => offset), [0, 3, 6, 9]);
  });
});

test('each job keeps its own outcome, reason and delay', options, async () => {
  const retry = (reason, hours) => new Retry(reason, { delayMs: hours * HOUR });
  const thrown = [null, retry('a', 1), retry('a', 1), retry('b', 1), retry('a', 2), new Snooze({ delayMs: 3 * HOUR }), null];
  const seen = await queueOf(thrown.length);
  const handle = async ({ value }) => thrown[value] && Promise.reject(thrown[value]);
  const haveEnded = async () => (await jobsOf(seen)).filter(({ state }) => state === 'waiting').length === 5;
  await working(seen, seen.topic, handle, { concurrency: 8 }, () => eventually('the failed jobs wait', haveEnded));

  const jobs = (await jobsOf(seen)).map((job) => [job.offset, job.lastError ?? '', Math.round((job.nextAttemptMs - Date.now()) / HOUR)]);
  assert.deepEqual(jobs, [[1, 'a', 1], [2, 'a', 1], [3, 'b', 1], [4, 'a', 2], [5, '', 3]]);
});

test('more lanes than one request may serve all get a job', options, async () => {
  const seen = await queueOf(1_200);
  const running = new Set();
  const handle = ({ value }) => new Promise(() => running.add(value));
  await working(seen, seen.topic, handle, { concurrency: 1_200 }, () => eventually('all run', () => running.size === 1_200));
  assert.deepEqual(seen.take.slice(0, 2).map((take) => take.max_records), [1_000, 200]);
});

test('after a response with few jobs, smaller takes run side by side', options, async () => {
  const seen = await queueOf(1);
  await working(seen, seen.topic, () => {}, { concurrency: 8 }, () => finished(seen));
  assert.deepEqual(seen.take.map((take) => take.max_records).filter((size) => size < 8).slice(0, 4), [2, 2, 2, 2]);
});
