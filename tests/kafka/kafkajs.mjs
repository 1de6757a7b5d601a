// kafkajs.mjs BROKERS TOPIC publish CODEC   publishes the lines of standard input; ends well if all are acknowledged
// kafkajs.mjs BROKERS TOPIC read GROUP      prints what a member of the group gets, until standard input ends
// kafkajs.mjs BROKERS TOPIC reset GROUP     resets the group to the end, and prints its committed offset
import { createInterface } from 'node:readline';
import kafkajs from 'kafkajs';

const { CompressionCodecs, CompressionTypes, Kafka, logLevel } = kafkajs;
const [brokers, topic, command, option] = process.argv.slice(2);
const kafka = new Kafka({ brokers: brokers.split(','), logLevel: logLevel.ERROR });

// It brings gzip only; others are plugged in, where they are installed.
const load = async (name) => (await import(name)).default;
CompressionCodecs[CompressionTypes.Snappy] = await load('kafkajs-snappy').catch(() => undefined);
CompressionCodecs[CompressionTypes.LZ4] = () => ({
  compress: async ({ buffer }) => (await load('lz4-napi')).compressFrame(buffer),
  decompress: async (buffer) => (await load('lz4-napi')).decompressFrame(buffer),
});
const zstd = async (work) => {
  const { ZstdCodec } = await load('zstd-codec');
  return new Promise((done) => ZstdCodec.run(({ Streaming }) => done(Buffer.from(work(new Streaming())))));
};
CompressionCodecs[CompressionTypes.ZSTD] = () => ({
  compress: ({ buffer }) => zstd((streaming) => streaming.compress(buffer)),
  decompress: (buffer) => zstd((streaming) => streaming.decompress(buffer)),
});
const codecs = { none: 'None', gzip: 'GZIP', snappy: 'Snappy', lz4: 'LZ4', zstd: 'ZSTD' };

if (command === 'publish') {
  const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1 });
  await producer.connect();
  let messages = [];
  const send = async () => {
    const compression = CompressionTypes[codecs[option]];
    await producer.send({ topic, acks: -1, compression, messages: messages.splice(0) });
  };
  for await (const value of createInterface({ input: process.stdin })) {
    messages.push({ value });
    if (messages.length === 50) await send();
  }
  if (messages.length > 0) await send();
  await producer.disconnect();
} else if (command === 'reset') {
  const admin = kafka.admin();
  await admin.connect();
  await admin.resetOffsets({ groupId: option, topic });
  const [{ partitions }] = await admin.fetchOffsets({ groupId: option, topics: [topic] });
  console.log(partitions[0].offset);
  await admin.disconnect();
} else {
  const consumer = kafka.consumer({ groupId: option, maxWaitTimeInMs: 200 });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({ eachMessage: async ({ message }) => console.log(message.value.toString()) });
  for await (const _ of process.stdin);
  await consumer.disconnect();
}
