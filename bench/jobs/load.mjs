// node load.mjs pubsub|nats|bullmq ADDRESSES SECONDS: publishes jobs for that time, and then runs them all.
// It prints a line before the first phase, and the number of jobs after each. It runs until it is stopped.

import { createRequire } from 'node:module';

/** @typedef {{ publish: () => Promise<unknown>, work: (handle: () => void) => unknown }} Load */

const CONCURRENCY = 64;
const JOB = { text: 'x'.repeat(89) };
const requirePeer = createRequire(`${process.env.JOBS_CACHE}/`);

/** @param {string[]} addresses @returns {Promise<Load>} */
async function pubsub(addresses) {
  const { Client } = await import(`${process.env.CLIENTS}/javascript/src/index.js`);
  const client = new Client(addresses);
  const producer = client.producer('jobs');
  return {
    publish: () => producer.publish(JOB),
    work: (handle) => client.work('jobs', 'workers', handle, { concurrency: CONCURRENCY }),
  };
}

/** @param {string[]} servers @returns {Promise<Load>} */
async function nats(servers) {
  const { jetstream, jetstreamManager } = requirePeer('@nats-io/jetstream');
  const connection = await requirePeer('@nats-io/transport-node').connect({ servers });
  const [client, manager] = [jetstream(connection), await jetstreamManager(connection)];
  await manager.streams.add({ name: 'jobs', subjects: ['jobs'], num_replicas: servers.length });
  return {
    publish: () => client.publish('jobs', JSON.stringify(JOB)),
    async work(handle) {
      await manager.consumers.add('jobs', { durable_name: 'workers', ack_policy: 'explicit', max_ack_pending: CONCURRENCY });
      const consumer = await client.consumers.get('jobs', 'workers');
      for await (const message of await consumer.consume()) {
        message.json();
        handle();
        message.ack();
      }
    },
  };
}

/** @param {string[]} addresses @returns {Promise<Load>} */
async function bullmq([address]) {
  const { Queue, Worker } = requirePeer('bullmq');
  const [host, port] = address.split(':');
  const connection = { host, port: Number(port) };
  const queue = new Queue('jobs', { connection });
  return {
    publish: () => queue.add('job', JOB),
    work: (handle) => new Worker('jobs', async () => handle(), { connection, concurrency: CONCURRENCY }),
  };
}

/** @type {Record<string, (addresses: string[]) => Promise<Load>>} */
const SYSTEMS = { pubsub, nats, bullmq };
const [system, addresses, seconds] = process.argv.slice(2);
const queue = await SYSTEMS[system](addresses.split(','));
await queue.publish();
console.log('ready');

const until = performance.now() + 1_000 * Number(seconds);
let published = 0;
const callers = Array.from({ length: CONCURRENCY }, async () => {
  for (; performance.now() < until; published += 1) await queue.publish();
});
await Promise.all(callers);
console.log(published);

let handled = 0;
await queue.work(() => {
  handled += 1;
  if (handled === published) console.log(handled);
});
