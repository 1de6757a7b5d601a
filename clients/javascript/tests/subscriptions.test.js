// Selectors, filters and tokens for end users. Needs brokers of this version.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { after, before, test } from 'node:test';
import { Client, LoggedOut, TakenOver } from 'pubsub-client';
import { Cluster, eventually } from './cluster.js';

const options = { timeout: 60_000 };
const log = () => {};
let cluster;
let client;

before(async () => {
  cluster = await Cluster.start();
  client = new Client(cluster.urls, { log });
});
after(() => cluster?.close());

const unique = () => `t-${randomUUID()}`;

/** Creates a topic with one partition, and publishes values that are also their own keys. */
async function create(topic, ...values) {
  await client.admin.createTopic(topic, { partitions: 1, rf: 3 });
  await cluster.everywhere(topic, (described) => described.topic === topic);
  await publish(topic, ...values);
}

async function publish(topic, ...values) {
  for (const value of values) await client.producer(topic).publish(value, { key: value });
}

/** Returns the next records of a consumer or stream, as sorted pairs of the topic's last component and the value. */
async function read(reader, count) {
  const found = [];
  for await (const { topic, value } of reader) {
    if (found.push(`${topic.split('.').at(-1)} ${value}`) === count) break;
  }
  return found.sort();
}

for (const kind of ['consumer', 'stream']) {
  test(`a ${kind} of a selector commits in each topic, and its successor continues there`, options, async () => {
    const group = unique();
    await create(`${group}.a`, 'one', 'two');
    await create(`${group}.b`, 'three');

    const first = client[kind](`${group}.*`, { group });
    assert.deepEqual(await read(first, 3), ['a one', 'a two', 'b three']);
    await first.commit();
    await first.close();

    await publish(`${group}.b`, 'four');
    await create(`${group}.c`, 'five');
    const second = client[kind](`${group}.*`, { group });
    assert.deepEqual(await read(second, 2), ['b four', 'c five']);
    await second.close();

    // This fails while a membership is left.
    await client.admin.deleteGroup(group);
  });

  test(`a ${kind} receives only the records that match its filter`, options, async () => {
    const name = unique();
    await create(`${name}.a`, 'ann', 'anna', 'team/1', 'bob', 'cy');

    for (const topic of [`${name}.a`, `${name}.*`]) {
      const reader = client[kind](topic, { key: ['ann', 'cy'], keyPrefix: 'team/' });
      assert.deepEqual(await read(reader, 3), ['a ann', 'a cy', 'a team/1']);
      await reader.close();
    }
    assert.throws(() => client[kind](name, { key: [] }), /one or more/);
    assert.throws(() => client[kind](name, { key: 'ann', group: 'g' }), /cannot be combined/);
  });
}

test('a consumer of a selector stops when another one takes its name', options, async () => {
  const group = unique();
  await create(`${group}.a`, 'one');
  const [old, successor] = [1, 2].map(() => client.consumer(`${group}.*`, { group, consumer: 'same' }));

  assert.deepEqual(await read(old, 1), ['a one']);
  assert.deepEqual(await read(successor, 1), ['a one']);
  await assert.rejects(old.poll(), TakenOver);
  await Promise.all([old.close(), successor.close()]);
});

test('a worker with priorities drains the earlier topic first, and acknowledges in each', options, async () => {
  const group = unique();
  const topics = [`${group}.urgent`, `${group}.bulk`];
  await create(topics[1], 'b1', 'b2');
  await create(topics[0], 'u1', 'u2');
  await client.admin.alterGroup(group, topics.join(), { max_attempts: 3 });

  const stop = new AbortController();
  const handled = [];
  const handle = ({ topic, value }) => handled.push([topics.indexOf(topic), value]) === 4 && stop.abort();
  await client.work(topics.join(), group, handle, { priority: true, signal: stop.signal });

  assert.deepEqual(handled, [[0, 'u1'], [0, 'u2'], [1, 'b1'], [1, 'b2']]);
  for (const topic of topics) assert.equal((await client.admin.lag(group, topic)).lag, 0);
});

test('the list of jobs shows which were cancelled in flight', options, async () => {
  const topic = unique();
  await create(topic, 'one');
  const taken = await client.take(`${topic}*`, topic);
  await client.admin.cancelJobs(topic, topic, taken);

  const listed = [];
  for await (const { offset, cancelled } of client.admin.jobs(topic, topic)) listed.push([offset, cancelled]);
  assert.deepEqual(listed, [[0, true]]);
});

for (const [when, ttlMs, pass] of [
  ['before it expires', 3_600_000, ({ token }) => ({ token, ttl_ms: 1_500 })],
  ['after a broker has rejected it', 1_000, ({ token }) => token],
]) {
  test(`an end user's stream renews its token ${when}, although the backend fails once`, options, async () => {
    const topic = `${unique()}.a`;
    await create(topic, 'ann/1', 'bob/1');

    let calls = 0;
    const endUserToken = async () => {
      calls += 1;
      if (calls === 2) throw new Error('the backend is down');
      return pass(await client.admin.createToken(topic, { subject: 'ann', key_prefixes: ['ann/'], ttl_ms: ttlMs }));
    };
    const [paths, tokens] = [new Set(), new Set()];
    const recording = (url, init) => {
      paths.add(new URL(url).pathname);
      tokens.add(init.headers.authorization);
      return fetch(url, init);
    };
    const stream = new Client(cluster.urls, { endUserToken, fetch: recording, log }).stream(topic);

    try {
      const received = read(stream, 2);
      await eventually('a second token is used', () => tokens.size > 1);
      await publish(topic, 'bob/2', 'ann/2');
      assert.deepEqual(await received, ['a ann/1', 'a ann/2']);
      assert.deepEqual([...paths], [`/topics/${topic}/stream`]);
    } finally {
      await stream.close();
    }
  });
}

/** Returns a client whose brokers are a function. Where that returns nothing, the response is an empty object. */
function mocked(brokers, respond) {
  return new Client(brokers, { log, fetch: async (url, init) => respond(new URL(url), init) ?? new Response('{}') });
}

function recordEvent(offset, topicId = 'id') {
  const record = { topic: 't', topic_id: topicId, partition: 0, offset, ts_ms: 0, key: null, value: offset, headers: {} };
  return `event: record\ndata: ${JSON.stringify(record)}\n\n`;
}

test('a stream of a selector reconnects as a member, and commits each record with the id of its topic', options, async () => {
  const [epochs, commits, records] = [[], [], []];
  const stream = mocked('a:1', ({ pathname, searchParams }, { body }) => {
    if (pathname === '/commit') commits.push(JSON.parse(body));
    if (pathname !== '/stream') return new Response('{"member_epoch": 4}');

    epochs.push(searchParams.get('member_epoch'));
    const control = 'event: control\ndata: {"topic": "t", "member_epoch": 4, "partitions": []}\n\n';
    return new Response(control + (epochs.length === 1 ? recordEvent(7, 'old') : recordEvent(0, 'new')));
  }).stream('t*', { group: 'g', commit: 'manual' });

  for await (const record of stream) {
    if (records.push(record) === 2) break;
  }
  await stream.commit(records[0]);
  await stream.commit();
  await stream.close();

  assert.deepEqual(epochs, [null, '4']);
  assert.deepEqual(commits.map((commit) => `${commit.topic_id} ${commit.offset}`), ['old 7', 'new 0']);
});

test('a filtered stream passes over brokers that reject or ignore its filter', options, async () => {
  const rejection = { code: 'VALIDATION_FAILED', detail: [{ type: 'extra_forbidden', loc: ['query', 'key'], msg: 'unknown' }] };
  const respond = ({ hostname, pathname }) => {
    if (pathname !== '/topics/t/stream') return undefined;
    if (hostname === 'rejects') return new Response(JSON.stringify(rejection), { status: 422 });
    if (hostname === 'ignores') return new Response(recordEvent(0));
    return new Response(recordEvent(5), { headers: { 'x-pubsub-cluster-id': 'one' } });
  };

  assert.deepEqual(await read(mocked('rejects:1,ignores:1,new:1', respond).stream('t', { key: 'k' }), 1), ['t 5']);
  await assert.rejects(read(mocked('rejects:1,ignores:1', respond).stream('t', { key: 'k' }), 1), { code: 'UNSUPPORTED' });
});

test('a history pages back, and a stream continues it exactly across loops', options, async () => {
  const topic = unique();
  await client.admin.createTopic(topic, { partitions: 4, rf: 3, index_keys: true });
  const producer = client.producer(topic);
  const send = (first, length) => Promise.all(Array.from({ length }, (_, index) => producer.publish(first + index, { key: 'ann' })));
  await send(0, 5);

  const page = await client.history(topic, { key: 'ann', last: 3 });
  const older = await client.history(topic, { key: 'ann', before: page.before });
  assert.deepEqual([...older.records, ...page.records].map(({ value }) => value), [0, 1, 2, 3, 4]);
  assert.equal(older.before, undefined);

  await send(5, 120);
  const stream = client.stream(topic, { lastEventId: page.lastEventId });
  let next = 5;
  for (const end of [7, 70, 125]) {
    for await (const { value } of stream) {
      assert.equal(value, next);
      next += 1;
      if (next === end) break;
    }
  }
  await stream.close();

  await send(125, 1);
  assert.match(stream.lastEventId, /^p.*~\d{13}$/);
  assert.equal(stream.shortEventId, stream.lastEventId);
  for await (const { value } of client.stream(topic, { lastEventId: stream.lastEventId })) {
    assert.equal(value, 125);
    break;
  }
});

test('a user in 500 rooms joins another, and is logged out', options, async () => {
  const topic = unique();
  await create(topic, 'ann');
  let keys = ['ann', ...Array.from({ length: 500 }, () => `room/${randomUUID()}`)];
  const endUserToken = async () => {
    if (!keys) throw new LoggedOut();
    return client.admin.createToken(topic, { subject: 'ann', keys });
  };
  const page = new Client(cluster.urls, { endUserToken, log });
  const states = [];
  const records = page.stream(topic, { last: 1, onState: (state) => states.push(state) })[Symbol.asyncIterator]();
  assert.equal((await records.next()).value.key, 'ann');

  keys.push('room/new');
  await page.renewToken();
  await publish(topic, 'room/other', 'room/new');
  assert.equal((await records.next()).value.key, 'room/new');

  keys = undefined;
  await assert.rejects(page.renewToken(), LoggedOut);
  await assert.rejects(records.next(), LoggedOut);
  assert.deepEqual([states[0], states.at(-1)], ['open', 'closed']);
});

test('a stream reports a gap before its next record', options, async () => {
  const topic = unique();
  await create(topic, 'one');
  const gaps = [];
  await read(client.stream(topic, { lastEventId: '0:5@abc.1', onGap: (gap) => gaps.push(gap) }), 1);
  assert.deepEqual(gaps, [{ topic, reason: 'replaced' }]);
});

test('readers of a selector continue at another broker, and read a later topic from its start', options, async () => {
  const name = unique();
  await create(`${name}.a`, 'old');
  const consumer = client.consumer(`${name}.*`, { start: 'latest', waitMs: 100 });
  const stream = client.stream(`${name}.*`);
  assert.deepEqual(await consumer.poll(), []);
  assert.deepEqual(await read(stream, 1), ['a old']);

  await publish(`${name}.a`, 'new');
  await create(`${name}.b`, 'later');
  await cluster.kill(cluster.idOf(stream.broker));

  for (const reader of [consumer, stream]) {
    assert.deepEqual(await read(reader, 2), ['a new', 'b later']);
    await reader.close();
  }
});
