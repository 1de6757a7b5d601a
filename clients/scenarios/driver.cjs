// The JavaScript client as a small program: `driver.cjs MODE BROKERS TOPIC [GROUP]`. `stage.py` describes the modes.
// It is CommonJS, so that `NODE_PATH` selects the installed package.

const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { Client, OutcomeUnknown } = require('pubsub-client');

const [mode, brokers, topic, group] = process.argv.slice(2);
const { DEADLINE_MS = 30_000, DELAY_MS = 0, GRACE_MS, KEY, PRIORITY, READER, WAY } = process.env;
const DURATIONS_MS = { slow: 1_000, hang: 3_600_000 };
const client = new Client(brokers);

async function publish() {
  const producer = client.producer(topic, { idempotent: mode === 'publish', deadlineMs: Number(DEADLINE_MS) });
  for await (const line of createInterface(process.stdin)) {
    try {
      await producer.publish(line);
      console.log('stored');
    } catch (error) {
      console.error(error.message);
      console.log(error instanceof OutcomeUnknown ? 'unknown' : 'failed');
    }
  }
}

async function publishKeyed() {
  for await (const line of createInterface(process.stdin)) {
    const { partition, offset, id = '', duplicate } = await client.producer(topic).publish(line, { idempotencyKey: KEY, delayMs: Number(DELAY_MS) });
    if (offset !== undefined) console.log(`${partition}:${offset}`);
    console.log(`${id}\n${duplicate ? 'duplicate' : 'stored'}`);
  }
}

async function stream() {
  for await (const { value } of client.stream(topic, { group })) console.log(value);
}

/** @param {any} reader */
async function* recordsOf(reader) {
  while (READER === 'poll') yield* await reader.poll();
  yield* reader;
}

async function leave() {
  const reader = READER === 'stream' ? client.stream(topic, { group }) : client.consumer(topic, { group });
  const records = recordsOf(reader);
  try {
    for await (const { value } of records) {
      console.log(value);
      if (value !== 'stop') continue;
      if (WAY === 'error' || WAY === 'caught') throw new Error('boom');
      if (WAY === 'return') return;
      if (WAY === 'break') break;
      if (WAY === 'generator') await records.return();
      else await sleep(DURATIONS_MS.hang, null, WAY === 'cancel' ? { signal: AbortSignal.timeout(1) } : {});
    }
  } catch (error) {
    if (WAY === 'error') throw error;
  } finally {
    await reader.close();
  }
}

async function consume() {
  const consumer = client.consumer(topic, { group });
  try {
    for (;;) {
      for (const { topic: source, value } of await consumer.poll()) {
        if (value === 'fail') throw new Error('boom');
        console.log(topic.includes('*') ? `${source}\t${value}` : value);
      }
    }
  } finally {
    await consumer.close();
  }
}

async function handle({ value, attempt }) {
  console.log(`start ${value} ${attempt}`);
  if (value === 'fail') throw new RangeError('boom');
  if (value === 'panic') throw Object.assign(new Error(), { message: ['boom'] });
  await sleep(DURATIONS_MS[value] ?? 0);
  console.log(`done ${value}`);
}

const grace = GRACE_MS ? { gracePeriodMs: Number(GRACE_MS) } : {};
if (mode === 'work') client.work(topic, group, handle, { ...grace, priority: Boolean(PRIORITY) });
else if (mode === 'consume') consume();
else if (mode === 'leave') leave();
else if (mode === 'stream') stream();
else if (mode === 'publish-keyed') publishKeyed();
else publish();
