// What needs no cluster: choosing partitions and brokers, waiting, taking partitions up, reading streams,
// telling outcomes apart.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { pathToFileURL } from 'node:url';
import { Client, Refused, Unavailable, partitionOfKey } from 'pubsub-client';
import { collectGarbage } from './platform.js';

// Parts that the package does not offer, of the very package that is tested.
const home = dirname(createRequire(import.meta.url).resolve('pubsub-client'));
const part = (name) => import(pathToFileURL(join(home, `${name}.js`)).href);
const { BROKERS_MAX, BrokerBook, baseUrl, brokerList } = await part('brokers');
const { EventParser } = await part('events');
const { Places } = await part('places');
const { crc32c, fromWire, toWire } = await part('records');
const { Backoff, ceiling } = await part('retry');
const { judge, randomId } = await part('transport');

const options = { timeout: 10_000 };

test('keys have the partition that brokers give them', () => {
  // The published check value of CRC-32C over these nine digits.
  assert.equal(crc32c(new TextEncoder().encode('123456789')), 0xe3069283);
  assert.equal(partitionOfKey('123456789', 2 ** 32 - 1, 'crc32c'), 0xac7081cc);
  assert.equal(partitionOfKey('123456789', 8, 'crc32c'), 4);
  assert.equal(partitionOfKey('anything', 1), 0);
  // As in Kafka's Java client.
  const hashes = ['', '21', 'abc', 'foobar', 'a-little-bit-long-string'].map((key) => partitionOfKey(key, 2 ** 31));
  assert.deepEqual(hashes, [275646681, 1173551340, 479470107, 1357151166, 1161502112]);
});

test('addresses are taken as people write them', () => {
  assert.equal(baseUrl('http://127.0.0.1:8081/'), 'http://127.0.0.1:8081');
  assert.equal(baseUrl('broker-0.pubsub:8081'), 'http://broker-0.pubsub:8081');
  assert.deepEqual(brokerList('a:1, b:2,c:3'), ['http://a:1', 'http://b:2', 'http://c:3']);
  for (const bad of ['', 'ftp://a', 'http://', 'http://a:99999', 'http://a?x=1', 'a b:1', 'http://me:secret@a:1']) {
    assert.throws(() => baseUrl(bad), TypeError, bad);
  }
  assert.throws(() => brokerList(' , '), TypeError);
});

test('the same broker is asked until it fails', () => {
  const book = new BrokerBook(['a:1', 'b:1', 'c:1']);
  assert.equal(book.pick(0), 'http://a:1');
  assert.equal(book.pick(0), 'http://a:1');
  book.failed('http://a:1', 0);
  assert.equal(book.pick(0), 'http://b:1');
  assert.equal(book.pick(60_000), 'http://b:1', 'a broker that came back is not returned to for its own sake');
});

test('with every broker down the one that failed first is tried first', () => {
  const book = new BrokerBook(['a:1', 'b:1']);
  book.failed('http://a:1', 0);
  book.failed('http://b:1', 10);
  assert.equal(book.pick(20), 'http://a:1');
  book.failed('http://a:1', 20);
  assert.equal(book.pick(30), 'http://b:1');
});

test('learned brokers come last, once each, and not without bound', () => {
  const book = new BrokerBook(['a:1']);
  book.learn(['http://b:1', 'http://a:1', 'no address?', 'http://b:1/']);
  assert.deepEqual(book.urls, ['http://a:1', 'http://b:1']);
  book.learn(Array.from({ length: 1_000 }, (_, port) => `c:${port + 1}`));
  assert.equal(book.size, BROKERS_MAX);
});

test('waits double up to the cap and end at the deadline', () => {
  const policy = { firstMs: 100, capMs: 1_000, deadlineMs: 10_000 };
  assert.deepEqual([0, 1, 2, 3, 4].map((retry) => ceiling(policy, retry)), [100, 200, 400, 800, 1_000]);
  assert.equal(ceiling(policy, 1e9), 1_000);
  const backoff = new Backoff(policy);
  for (let retry = 0; retry < 8; retry += 1) {
    const wait = backoff.nextWait();
    assert.ok(wait >= ceiling(policy, retry) / 2 && wait <= ceiling(policy, retry), `retry ${retry} waits ${wait}`);
  }
  assert.ok(backoff.nextWait(3_000) >= 3_000);
  assert.equal(backoff.nextWait(11_000), undefined);
});

test('an event stream is cut from any pieces', () => {
  const text = 'id: 0:5,1:-1\n\n: alive\r\n\r\nevent: record\nid: 0:6,1:-1\ndata: {"ü":\ndata: 1}\n\nretry: 500\n\n';
  const bytes = new TextEncoder().encode(text);
  for (const size of [1, 7, bytes.length]) {
    const parser = new EventParser();
    const found = [];
    for (let at = 0; at < bytes.length; at += size) found.push(...parser.feed(bytes.subarray(at, at + size)));
    assert.deepEqual(found, [
      { event: '', data: '', id: '0:5,1:-1' },
      { event: 'record', data: '{"ü":\n1}', id: '0:6,1:-1' },
      { event: '', data: '', retryMs: 500 },
    ]);
  }
});

test('an answer says whether anything was done', () => {
  for (const [status, problem, verdict] of [
    [503, {}, 'again'],
    [503, { code: 'OTHER' }, 'unknown'],
    [504, {}, 'unknown'],
    [504, { ambiguous: true }, 'unknown'],
    [504, { ambiguous: false }, 'again'],
    [503, { ambiguous: true }, 'unknown'],
    [500, {}, 'unknown'],
    [500, { ambiguous: false }, 'no'],
    [507, {}, 'no'],
    [429, {}, 'slow'],
    [404, { code: 'TOPIC_NOT_FOUND' }, 'no'],
    [409, { code: 'OUT_OF_ORDER' }, 'again'],
    [409, { code: 'MEMBER_FENCED', ambiguous: true }, 'unknown'],
  ]) {
    assert.equal(judge(status, problem), verdict, `${status} ${JSON.stringify(problem)}`);
  }
});

test('an answer that stops in the middle is given up', options, async () => {
  const server = createServer((_, response) => response.write('{"topics":'));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const retry = { firstMs: 10, capMs: 20, deadlineMs: 100 };
  const client = new Client(`127.0.0.1:${server.address().port}`, { retry, answerTimeoutMs: 500 });
  const asked = assert.rejects(client.admin.topics(), Unavailable);
  // On a busy machine the request may time out before it arrives.
  await Promise.race([once(server, 'request'), asked]);
  const collecting = setInterval(collectGarbage, 50);
  await asked;
  clearInterval(collecting);
  server.closeAllConnections();
  server.close();
});

test('a redirect is refused at once', options, async () => {
  let asked = 0;
  const server = createServer((_, response) => {
    asked += 1;
    response.writeHead(307, { location: 'https://login.example/' }).end();
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const client = new Client(`127.0.0.1:${server.address().port}`);
  await assert.rejects(client.producer('t', { partition: 0 }).publish(1), { name: 'Refused', message: /redirect to https:\/\/login/ });
  assert.equal(asked, 1);
  server.closeAllConnections();
  server.close();
});

test('a refusal carries the code and names the fields', () => {
  const detail = [{ type: 'missing', loc: ['body', 'value'], msg: 'add it' }];
  const error = new Refused('b', { code: 'VALIDATION_FAILED', status: 422, detail });
  assert.equal(error.message, 'body.value: add it (VALIDATION_FAILED)');
  assert.deepEqual([error.name, error.code, error.status], ['Refused', 'VALIDATION_FAILED', 422]);
});

test('values without a form in JSON are refused, bytes have one', () => {
  assert.throws(() => toWire({ value: NaN }), TypeError);
  assert.throws(() => toWire({ value: undefined }), TypeError);
  for (const value of [new Map([[1, 2]]), { tags: new Set([1]) }, [new ArrayBuffer(1)], Promise.resolve(1)]) {
    assert.throws(() => toWire({ value }), TypeError);
  }
  const bytes = new Uint8Array([0, 255, 7]);
  const { buffer } = new Uint8Array([1, ...bytes, 1]);
  for (const value of [bytes, bytes.buffer, new DataView(buffer, 1, 3), Buffer.from(bytes)]) {
    const read = fromWire('t', { partition: 0, offset: 0, ts_ms: 1, key: null, headers: {}, ...JSON.parse(toWire({ value })) });
    assert.deepEqual(read.value, bytes);
  }
});

test('ids are UUIDs also without help of the platform', () => {
  const uuid = /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/;
  assert.match(randomId(), uuid);
  const own = Object.getOwnPropertyDescriptor(globalThis, 'crypto');
  Object.defineProperty(globalThis, 'crypto', { value: undefined, configurable: true, writable: true });
  try {
    assert.match(randomId(), uuid);
    assert.notEqual(randomId(), randomId());
  } finally {
    if (own) Object.defineProperty(globalThis, 'crypto', own);
    else delete globalThis.crypto;
  }
});

const given = (committed, hasPosition = committed >= 0) => ({ partition: 0, committed, hasPosition });

/** Returns an answer with the records of partition 0 from one offset up to another one. */
function polled(from, to) {
  const offsets = Array.from({ length: to - from }, (_, index) => from + index);
  const records = offsets.map((offset) => ({ partition: 0, offset, headers: {} }));
  return { records, partitions: [{ partition: 0, next_offset: to }] };
}

/** Returns the places of a member that began behind `committed` and has handed out what is below `end`. */
function reading(committed, end) {
  const places = new Places('t', 'committed', true);
  places.begin(given(committed), committed + 1);
  places.take(places.cursors([0]), polled(committed + 1, end));
  places.handOut();
  places.finish();
  return places;
}

const next = (places) => places.cursors([0]).get(0);

test('a configured start counts once, or where nobody has said where the group is', () => {
  for (const [start, first, later] of [
    ['committed', 0, 0],
    ['earliest', 0, 0],
    [7, '7', 0],
    [new Date(5), 'timestamp:5', 0],
    ['latest', 'latest', 'latest'],
  ]) {
    const places = new Places('t', start, true);
    assert.equal(places.beginning(given(-1), true), first, `${start}, first`);
    assert.equal(places.beginning(given(-1), false), later, `${start}, later`);
    assert.equal(places.beginning(given(-1, true), false), 0, `${start}, the group is at the first record`);
    for (const isFirst of [true, false]) assert.equal(places.beginning(given(3), isFirst), 4, `${start}, behind the group`);
    const alone = new Places('t', start, false);
    assert.equal(alone.beginning(given(3), true), { committed: 4, earliest: 0, 7: 7 }[start] ?? first, `${start}, a reader without a group`);
    assert.equal(alone.beginning(given(-1), false), 0, `${start}, a partition that was added`);
  }
});

test('a place goes back once to where its partition has lost records', () => {
  const places = reading(4, 10);
  const truncations = [{ partition: 0, offset: 7, version: 30 }];
  places.follow(truncations);
  assert.equal(places.beginning(given(4), false), undefined);
  assert.deepEqual([next(places), places.due()], [7, [[0, 6]]]);

  places.take(places.cursors([0]), polled(7, 9));
  places.follow(truncations);
  assert.deepEqual([next(places), places.waiting], [9, 2]);
});

test('a partition that comes back is read on from where it was, unless somebody else moved the group', () => {
  const places = reading(4, 10);
  assert.equal(places.beginning(given(4), false), undefined);
  places.committing(0, 7);
  assert.equal(places.beginning(given(7), false), undefined, 'the answer to the commit was lost');
  for (const committed of [-1, 2, 6, 20]) {
    assert.equal(places.beginning(given(committed, true), false), committed + 1);
  }
  places.begin(given(7), undefined);
  assert.deepEqual([next(places), places.due()], [10, [[0, 9]]]);
  places.refused(0);
  assert.deepEqual([next(places), places.due()], [8, []], 'what was not committed is read again');
});

test('a start that others may not know is committed where the group has no position', () => {
  const unkept = (start, part, at, grouped = true) => {
    const places = new Places('t', start, grouped);
    places.begin(part, at);
    return places.unkeptStarts();
  };
  assert.deepEqual(unkept('latest', given(-1), 5), [[0, 4]]);
  assert.deepEqual(unkept('latest', given(-1), 0), [[0, -1]]);
  assert.deepEqual(unkept(7, given(-1), 7), [[0, 6]]);
  assert.deepEqual(unkept(new Date(5), given(-1), 7), [[0, 6]]);
  assert.deepEqual(unkept('earliest', given(-1), 0), []);
  assert.deepEqual(unkept('latest', given(3), 5), []);
  assert.deepEqual(unkept('latest', given(-1, true), 5), []);
  assert.deepEqual(unkept('latest', given(-1), 5, false), [], 'a reader without a group');
});

test('of a topic that was made again every record is read', () => {
  const places = new Places('t', 'latest', true);
  assert.ok(!places.isOtherTopic('one'));
  places.begin(given(4), 5);
  assert.ok(!places.isOtherTopic(undefined), 'an older broker does not say');
  assert.ok(!places.isOtherTopic('one'));
  places.take(places.cursors([0]), polled(5, 8));
  assert.ok(places.isOtherTopic('two'));
  assert.equal(places.waiting, 0);
  assert.equal(places.beginning(given(-1), false), 0);
});

test('an answer does not undo a move that was made while it was on its way', () => {
  const places = reading(-1, 5);
  const cursors = places.cursors([0]);
  places.seek(0, 2);
  places.take(cursors, polled(5, 9));
  assert.deepEqual([next(places), places.waiting], [2, 0]);
});

test('records of a partition that is lost before they were handed out are read again', () => {
  const places = reading(-1, 5);
  places.take(places.cursors([0]), polled(5, 9));
  places.handOut(1);
  places.retain([1]);
  assert.deepEqual([next(places), places.waiting], [6, 0]);
});

test('a token is sent, whether it is given or the environment has it', options, async () => {
  const sent = async (settings) => {
    const seen = [];
    const answer = JSON.stringify({ topic: 't', partition: 0, offset: 0 });
    const fetch = async (url, request) => {
      seen.push(request.headers.authorization);
      return new Response(answer, { headers: { 'content-type': 'application/json' } });
    };
    await new Client('a:1', { fetch, ...settings }).producer('t').publish(1);
    return seen[0];
  };
  const before = process.env.PUBSUB_TOKEN;
  delete process.env.PUBSUB_TOKEN;
  try {
    assert.equal(await sent({}), undefined);
    process.env.PUBSUB_TOKEN = 'of-the-environment';
    assert.equal(await sent({}), 'Bearer of-the-environment');
    assert.equal(await sent({ token: 'given' }), 'Bearer given');
    assert.throws(() => new Client('a:1', { token: 'pst_…' }).admin, /copy it again/);
  } finally {
    if (before === undefined) delete process.env.PUBSUB_TOKEN;
    else process.env.PUBSUB_TOKEN = before;
  }
});
