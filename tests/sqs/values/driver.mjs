// The JavaScript client as a writer and a reader: `driver.mjs BROKER write TOPIC`, with a JSON array of samples on standard input,
// or `driver.mjs BROKER copy FROM TO`.

import { json } from 'node:stream/consumers';
import { Client, JSON_NULL } from '../../../clients/javascript/src/index.js';

const RECORDS_MAX = 1000;

/**
 * @param {string} _name
 * @param {unknown} value
 * @param {{ source?: string }} context
 * @returns {unknown}
 */
function keepLargeIntegers(_name, value, { source = '' }) {
  return Number.isInteger(value) && !Number.isSafeInteger(value) ? BigInt(source) : value;
}

/**
 * @param {string} kind
 * @param {Buffer} bytes
 * @returns {unknown}
 */
function nativeValue(kind, bytes) {
  if (kind === 'tombstone') return null;
  if (kind === 'binary') return bytes;
  if (kind === 'text') return bytes.toString();
  return JSON.parse(bytes.toString(), keepLargeIntegers) ?? JSON_NULL;
}

const [broker, mode, topic, target] = process.argv.slice(2);
const client = new Client(broker, { token: process.env.PUBSUB_TOKEN });

if (mode === 'write') {
  /** @type {{ key: number[], kind: string, value: number[] }[]} */
  const samples = await json(process.stdin);
  const records = samples.map(({ key, kind, value }) => ({ key: Buffer.from(key), value: nativeValue(kind, Buffer.from(value)) }));
  await client.producer(topic).publishMany(records);
} else {
  const { records } = await client.history(topic, { last: RECORDS_MAX });
  await client.producer(target).publishMany(records);
}
