// What people get wrong, and what they are told. No cluster is needed.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client, Retry } from 'pubsub-client';
import { Stub } from './stub.js';

/** Asserts that each call is refused with a TypeError that says so, and that nothing was sent. */
async function refused(broker, calls) {
  for (const [call, message] of calls) await assert.rejects(async () => call(), { name: 'TypeError', message }, String(call));
  assert.deepEqual(broker.asked, []);
}

test('an unknown option is refused, with the nearest known one named', async () => {
  const broker = new Stub(1);
  const client = broker.client();
  await refused(broker, [
    [() => client.consumer('t', { groupId: 'g' }), /a consumer has no option groupId; did you mean group\?/],
    [() => client.consumer('t', { max_records: 5 }), /did you mean maxRecords\?/],
    [() => client.consumer('t', { fromBeginning: true }), /no option fromBeginning \(known: group, consumer, start,/],
    [() => client.stream('t', { autocommit: true }), /a stream has no option autocommit/],
    [() => client.producer('t', { ack: 'all' }), /did you mean acks\?/],
    [() => new Client('a:1', { answerTimeout: 5 }), /did you mean answerTimeoutMs\?/],
    [() => new Client('a:1', { retry: { deadline: 5 } }), /did you mean deadlineMs\?/],
    [() => client.producer('t').publish(1, { header: {} }), /did you mean headers\?/],
    [() => client.producer('t').publishMany([{ value: 1, Key: 'k' }]), /did you mean key\?/],
    [() => client.admin.createTopic('t', { retentionMs: 5 }), /did you mean retention_ms\?/],
    [() => client.admin.alterTopic('t', { partition: 5 }), /did you mean partitions\?/],
    [() => client.admin.alterGroup('g', 't', { maxAttempts: 5 }), /did you mean max_attempts\?/],
    [() => client.work('t', 'g', () => {}, { workMax: 5 }), /did you mean workMaxMs\?/],
    [() => client.admin.deleteTopic('t', { if_empty: true }), /did you mean ifEmpty\?/],
  ]);
});

test('a value that an option does not take is refused', async () => {
  const broker = new Stub(1);
  const client = broker.client();
  await refused(broker, [
    [() => client.consumer('t', { group: '' }), /group of a consumer is "": expected a non-empty string/],
    [() => client.consumer('t', { autoCommit: 'false' }), /autoCommit of a consumer is "false": expected true or false/],
    [() => client.consumer('t', { start: 'newest' }), /start of a consumer is "newest": expected committed, earliest, latest, an offset or a Date/],
    [() => client.stream('t', { start: -1 }), /start of a stream is -1/],
    [() => client.consumer('t', { start: new Date('soon') }), /start of a consumer is Invalid Date/],
    [() => client.consumer('t', { waitMs: NaN }), /expected a number of milliseconds/],
    [() => client.consumer('t', 'g'), /a consumer takes an object with group, .*, not "g"/],
    [() => client.producer('t', { acks: 1 }), /expected all or leader or none/],
    [() => client.consumer(), /undefined is not a valid topic name/],
    [() => client.admin.deleteTopic('..'), /"\.\." is not a valid topic name/],
    [() => client.consumer('t', { consumer: 'c' }).commit(7), /partition undefined and offset undefined are not a valid position: pass a record/],
    [() => client.consumer('t').seek(0), /partition 0 and offset undefined are not a valid position/],
    [() => client.work('t', '', () => {}), /"" is not a valid group name/],
    [() => client.work('t', 'g'), /the handler is undefined: expected a function that takes a record/],
    [() => client.work('t', 'g', () => {}, { concurrency: 0 }), /expected an integer of 1 or more/],
    [() => client.work('t', 'g', () => {}, { waitMs: 60_000 }), /at most 55000/],
    [() => client.work('t', 'g', () => {}, { signal: new AbortController() }), /expected an AbortSignal/],
    [() => client.ack('t', 'g', { done: '0:1:2' }), /done of ack is "0:1:2": expected an array of records/],
    [() => client.ack('t', 'g', { done: [{ offset: 1 }] }), /an object is neither a record from take nor a receipt/],
    [() => client.ack('t', 'g', { retry: ['0:1:2'], delayMs: 1e11 }), /at most a year/],
    [() => new Retry('busy', { delay: 5 }), /did you mean delayMs\?/],
    [() => new Client(), /no broker address was given/],
    [() => new Client({ brokers: ['a:1'] }), /no broker address was given/],
  ]);
});

test('a record that is none is refused', async () => {
  const broker = new Stub(1);
  const producer = broker.client().producer('t');
  await refused(broker, [
    [() => producer.publish(1, 'key'), /publish takes an object with key, headers, idempotencyKey, delayMs, at, not "key"/],
    [() => producer.publish(1, { key: 7 }), /the key of a record is 7: expected a Uint8Array or a string, such as String\(key\)/],
    [() => producer.publishMany([1]), /1 is not a record: expected { value: … }/],
    [() => producer.publishMany({ value: 1 }), /publishMany takes an array of records, not an object/],
    [() => producer.publishMany('text'), /publishMany takes an array/],
  ]);
});

test('a value without a form in JSON is refused, and it is said what to send', async () => {
  class Point {
    #x = 1;
    x = () => this.#x;
  }
  class Hidden {
    #x = 1;
    get x() {
      return this.#x;
    }
  }
  const broker = new Stub(1);
  const producer = broker.client().producer('t');
  /** @type {[unknown, RegExp][]} */
  const values = [
    [new Map([[1, 2]]), /JSON cannot represent a Map: send Object.fromEntries\(map\)/],
    [{ tags: new Set([1]) }, /a Set \(tags\): send \[\.\.\.set\]/],
    [{ image: new Uint8Array([1, 2]) }, /Uint8Array \(image\): send bytes as the whole value/],
    [[new Float32Array(1)], /a Float32Array \(element 0\): send .*Array\.from/],
    [undefined, /a record needs a value/],
    [[1, undefined], /undefined \(element 1\): send null/],
    [{ celsius: NaN }, /NaN \(celsius\): send null or a string/],
    [-Infinity, /-Infinity: send null/],
    [{ image: Buffer.from([1]) }, /a Buffer \(image\): send bytes as the whole value/],
    [[Object(NaN)], /a Number \(element 0\): send null or a string/],
    [Object.assign(new Error('lost'), { code: 7 }), /an Error: send a plain object/],
    [{ toJSON() {} }, /returns undefined/],
    [() => 1, /the function/],
    [new Point(), /the function x \(x\): send its return value/],
    [new Hidden(), /a Hidden: send a plain object with its data: this one would become {}/],
    [{ error: new Error('lost') }, /an Error \(error\): send a plain object/],
    [Promise.resolve(1), /with await/],
    [{ at: new Date('soon') }, /a Date \(at\): send a valid date/],
  ];
  await refused(broker, values.map(([value, message]) => [() => producer.publish(value), message]));
  await refused(broker, [[() => producer.publish(1, { headers: { at: new Map() } }), /a Map \(at\)/]]);
});

test('what has a form in JSON is sent as it was', async () => {
  class Order {
    constructor() {
      this.item = 'book';
    }
  }
  const broker = new Stub();
  const producer = broker.client().producer('t');
  const values = [new Order(), { note: undefined, n: 1 }, new Date(0), {}, [], Object.create(null), { list: [{}] }, null, [null]];
  for (const value of values) await producer.publish(value);
  assert.deepEqual(broker.log, [{ item: 'book' }, { n: 1 }, '1970-01-01T00:00:00.000Z', {}, [], {}, { list: [{}] }, null, [null]]);
});

test('a record that was read can be published again', async () => {
  const broker = new Stub(2);
  const client = broker.client();
  await client.producer('t').publishMany(await client.consumer('t').poll());
  assert.deepEqual(broker.log, [0, 1, 0, 1]);
});

test('an option that is null counts as left out', async () => {
  const consumer = new Stub(1).client().consumer('t', { group: null, start: null });
  assert.equal((await consumer.poll()).length, 1);
});
