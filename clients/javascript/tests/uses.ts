// What the declarations allow, and what not: `types.test.js` has the compiler look at it.

import { Admin, Client, Consumer, DeadLetter, Producer, Snooze, Stream, type ConsumedRecord, type ConsumerRecord, type Delivery } from 'pubsub-client';

// @ts-expect-error Only a client makes them.
new Admin();
// @ts-expect-error
new Consumer();
// @ts-expect-error
new Producer();
// @ts-expect-error
new Stream();

const client: Client = new Client(['a:1'], { answerTimeoutMs: 1_000, retry: { deadlineMs: 1_000 } });
const consumer: Consumer = client.consumer('t', { group: 'g', consumer: 'c', start: 'latest' });
// @ts-expect-error There is no such start.
client.consumer('t', { start: 'newest' });
export const keyless: Promise<Delivery> = client.producer('t').publish(new ArrayBuffer(1), { key: null });
export const next: Promise<ConsumedRecord[]> = consumer.poll();

type Order = { item: string };
const orders: Consumer<Order> = client.consumer<Order>('orders', { group: 'g', start: new Date() });
export const items = async (): Promise<string[]> => (await orders.poll()).map((record: ConsumerRecord<Order>) => record.value.item);
export async function follow(): Promise<void> {
  for await (const { value } of client.stream<Order>('orders')) {
    // @ts-expect-error An order has no such member.
    value.price;
  }
}

const endUser = new Client('a:1', { endUserToken: () => client.admin.createToken('inbox', { subject: 'ann', keys: ['ann'] }) });
export const inbox: Stream = endUser.stream('inbox', { key: 'ann', keyPrefix: ['team-7/'], filter: 'header:kind=order' });
export const urgentFirst: Promise<void> = client.work('urgent,orders.*', 'packers', () => {}, { priority: true });

const stop = new AbortController();
export const worked: Promise<void> = client.work<Order>(
  'orders',
  'packers',
  async ({ value, attempt, signal }) => {
    if (attempt > 2) throw new DeadLetter(value.item);
    signal.throwIfAborted();
  },
  { concurrency: 2, signal: stop.signal, gracePeriodMs: 20_000 },
);
// @ts-expect-error A worker works for a group.
client.work('orders', async () => {});

export const reminder: Promise<Delivery> = client.producer('t').publish(1, { idempotencyKey: 'order-1', at: new Date() });
export const newest = async (): Promise<string | undefined> => (await client.get<Order>('orders', 'a'))?.value.item;
export const later: Error = new Snooze({ delayMs: 60_000 });
// @ts-expect-error A snooze needs a delay.
new Snooze();
export async function cancelBooks(): Promise<number> {
  const job = await client.admin.job<Order>('packers', 'orders', { partition: 0, offset: 41 });
  return job.record?.value.item === 'book' ? (await client.admin.cancelJobs('packers', 'orders', [job])).cancelled : 0;
}
export async function repair(): Promise<number> {
  for await (const letter of client.admin.deadLetters<Order>('packers', 'orders')) {
    if (letter.value.item === letter.reason) await client.admin.redrive('packers', 'orders', [letter]);
  }
  // @ts-expect-error There is no such state.
  client.admin.jobs('packers', 'orders', { state: 'done' });
  return (await client.admin.lag('packers', 'orders')).backlog;
}

const typed: Producer<Order> = client.producer<Order>('orders');
export const sent: Promise<Delivery[]> = typed.publishMany([{ value: { item: 'book' }, key: 'a' }]);
// @ts-expect-error An order has an item.
typed.publish({ itme: 'book' });
// @ts-expect-error
typed.publishMany([{ value: 1 }]);
export const untyped: Producer = client.producer('orders');
export const exact: Consumer<Uint8Array> = client.consumer<Uint8Array>('orders', { valueFormat: 'bytes', keyFormat: 'bytes' });
// @ts-expect-error There is no such format.
client.stream('orders', { valueFormat: 'avro' });
