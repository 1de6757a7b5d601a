// Consumers whose session ends while they work, and what else may become of their commits. No cluster is needed.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { OutcomeUnknown, Unavailable } from 'pubsub-client';
import { advance } from './platform.js';
import { Stub, breakOff, refuse } from './stub.js';

const options = { timeout: 10_000 };
const member = (broker, more = {}) => broker.client().consumer('t', { group: 'g', consumer: 'c', waitMs: 0, ...more });
const read = async (consumer) => (await consumer.poll()).map((record) => record.value);

test('work that took longer than the session is committed and not done again', options, async () => {
  const broker = new Stub(4);
  const consumer = member(broker, { maxRecords: 2 });
  assert.deepEqual(await read(consumer), [0, 1]);
  broker.member = undefined;
  assert.deepEqual([await read(consumer), broker.committed], [[2, 3], 1]);
});

test('closing commits what was finished although the session is over', options, async () => {
  const broker = new Stub(4);
  const consumer = member(broker);
  for await (const record of consumer) if (record.value === 2) break;
  broker.member = undefined;
  await consumer.close();
  assert.deepEqual([broker.committed, broker.member], [1, undefined]);
});

test('closing leaves a partition to whoever has it by now', options, async () => {
  const broker = new Stub(4);
  const consumer = member(broker);
  for await (const record of consumer) if (record.value === 2) break;
  broker.member = 'other';
  await consumer.close();
  assert.deepEqual([broker.committed, broker.member], [-1, 'other']);
});

test('a group that was moved during the work is followed', options, async () => {
  const broker = new Stub(4);
  const consumer = member(broker);
  assert.deepEqual(await read(consumer), [0, 1, 2, 3]);
  [broker.member, broker.committed] = [undefined, 1];
  assert.deepEqual([await read(consumer), broker.committed], [[2, 3], 1]);
});

test('work is kept while another member has the partition', options, async () => {
  const broker = new Stub(2);
  const consumer = member(broker, { standby: false });
  assert.deepEqual(await read(consumer), [0, 1]);
  broker.member = 'other';
  await assert.rejects(consumer.poll(), { code: 'GROUP_BUSY' });
  assert.equal(broker.committed, -1);
  // It has finished nothing.
  broker.member = undefined;
  assert.deepEqual([await read(consumer), await read(consumer), broker.committed], [[], [], 1]);
});

test('a consumer that lost its partition does not take the group back', options, async () => {
  const broker = new Stub(4);
  const consumer = member(broker, { maxRecords: 2, standby: false });
  assert.deepEqual(await read(consumer), [0, 1]);
  broker.member = 'other';
  await assert.rejects(consumer.poll(), { code: 'GROUP_BUSY' });
  [broker.member, broker.committed] = [undefined, 2];
  assert.deepEqual([await read(consumer), broker.committed], [[3], 2]);
});

test('a commit that was asked for is refused after the session', options, async () => {
  const broker = new Stub(2);
  const consumer = member(broker);
  assert.deepEqual(await read(consumer), [0, 1]);
  broker.member = undefined;
  await assert.rejects(consumer.commit(), { code: 'MEMBER_FENCED' });
  assert.deepEqual(await read(consumer), [0, 1]);
});

for (const lost of ['commit', 'subscribe', 'poll']) {
  test(`a consumer goes on although a broker hung until its session was over: ${lost}`, options, async () => {
    const broker = new Stub(2);
    const consumer = member(broker);
    assert.deepEqual(await read(consumer), [0, 1]);
    broker.before = async (name, { hostname }) => {
      if (name !== lost || hostname !== 'a') return;
      broker.member = undefined;
      breakOff();
    };
    // A membership is renewed now and then.
    advance(4_000);
    broker.log.push(2);
    assert.deepEqual([await read(consumer), broker.committed], [[2], 1]);
  });
}

test('what is only looked up is refused for certain although a broker hung', options, async () => {
  const broker = new Stub();
  broker.before = async (_, { hostname }) => (hostname === 'a' ? breakOff() : Response.json({ code: 'TOPIC_NOT_FOUND' }, { status: 404 }));
  await assert.rejects(broker.client().admin.topic('missing'), { name: 'Refused', code: 'TOPIC_NOT_FOUND' });
});

test('of a topic that was made again every record is read with automatic commits', options, async () => {
  const broker = new Stub(5);
  const consumer = member(broker);
  assert.deepEqual(await read(consumer), [0, 1, 2, 3, 4]);
  Object.assign(broker, { log: ['new', 'newer'], topicId: 'second', member: undefined });
  assert.deepEqual(await read(consumer), ['new', 'newer']);
  assert.deepEqual([await read(consumer), broker.committed], [[], 1]);
});

test('records that were lost hold up no automatic commit', options, async () => {
  const broker = new Stub(5);
  const consumer = member(broker);
  assert.deepEqual(await read(consumer), [0, 1, 2, 3, 4]);
  broker.log.length = 3;
  assert.deepEqual(await read(consumer), [0, 1, 2], 'nothing was committed');
  assert.deepEqual([await read(consumer), broker.committed], [[], 2]);
});

test('a reader without a name commits nothing', options, async () => {
  const broker = new Stub(2);
  const client = broker.client();
  const consumer = client.consumer('t', { waitMs: 0 });
  assert.deepEqual(await read(consumer), [0, 1]);
  for (const reader of [consumer, client.stream('t')]) await assert.rejects(reader.commit(), TypeError);
  assert.deepEqual(await read(consumer), []);
  await consumer.close();
  assert.ok(!broker.asked.includes('commit'));
});

test('a broker that lets go of its readers is left', options, async () => {
  const broker = new Stub(1);
  const polled = [];
  broker.before = async (name, { hostname }) => {
    if (name !== 'poll') return;
    polled.push(hostname);
    broker.log = hostname === 'a' ? [] : ['new'];
  };
  assert.deepEqual([await read(member(broker, { waitMs: 15_000 })), polled], [['new'], ['a', 'b']]);
});

test('closing without a broker waits once', options, async () => {
  const broker = new Stub(2);
  const consumer = member(broker);
  for await (const record of consumer) if (record.value === 1) break;
  broker.before = async () => advance(10_000) ?? refuse();
  await assert.rejects(consumer.close(), Unavailable);
  assert.ok(!broker.asked.includes('unsubscribe'));
});

test('leaving a group takes a few seconds at most', options, async () => {
  const broker = new Stub();
  const consumer = member(broker);
  assert.deepEqual(await read(consumer), []);
  const begun = performance.now();
  broker.before = async () => advance(2_000) ?? breakOff();
  await consumer.close();
  assert.equal(broker.asked.at(-1), 'unsubscribe');
  assert.ok(performance.now() - begun < 10_000);
});

for (const name of ['deleteTopic', 'deleteGroup']) {
  test(`a deletion whose answer is lost is not sent again: ${name}`, options, async () => {
    const broker = new Stub();
    broker.before = async () => breakOff();
    await assert.rejects(broker.client().admin[name]('old'), OutcomeUnknown);
    assert.deepEqual(broker.asked, ['old']);
  });
}

/** Has each connection of a stream bring its messages; returns with which ids the stream came. */
function streaming(broker, connections) {
  const ids = [];
  broker.before = async (name, _, { headers }) => {
    if (name === 'commit') return Response.json({ code: 'MEMBER_FENCED' }, { status: 409 });
    return name === 'stream' ? new Response(connections[ids.push(headers['last-event-id']) - 1]) : undefined;
  };
  return ids;
}

/** Returns the message of a record of partition 0. */
function message(offset) {
  const record = { partition: 0, offset, ts_ms: 0, value: offset };
  return `retry: 1\nid: 0:${offset},1:7@a1\nevent: record\ndata: ${JSON.stringify(record)}\n\n`;
}

test('a stream that reconnects reads again what was refused to be committed', options, async () => {
  const broker = new Stub();
  const back = 'event: rebalance\ndata: {"partitions": [], "gained": [0], "lost": []}\n\n';
  const ids = streaming(broker, [message(1) + message(2), message(3), message(4) + back + message(5), message(6)]);
  const stream = broker.client().stream('t', { group: 'g', consumer: 'c', commit: 'manual' });
  for await (const { offset } of stream) {
    if (offset === 6) break;
    if (offset === 1 || offset === 4) await assert.rejects(stream.commit(), { code: 'MEMBER_FENCED' });
  }
  assert.deepEqual(ids, [undefined, undefined, '0:3,1:7@a1', '0:5,1:7@a1'], 'a partition that came back counts again');
});

test('a stream that reconnects says again where to begin', options, async () => {
  const broker = new Stub();
  const starts = [];
  broker.before = async (name, url) =>
    name === 'stream' ? new Response(message(starts.push(url.searchParams.get('from')))) : undefined;
  for await (const { offset } of broker.client().stream('t', { start: 'latest' })) if (offset === 2) break;
  assert.deepEqual(starts, ['latest', 'latest'], 'the broker may not have placed every partition yet');
});
