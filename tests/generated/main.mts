// Publishes, takes and acknowledges a job with the types in api.d.ts, which scripts/generated-clients.sh generates.

import assert from 'node:assert/strict';
import createClient from 'openapi-fetch';
import type { paths } from './api.js';

const topic = 'typescript';
const client = createClient<paths>({ baseUrl: process.env.PUBSUB_BROKERS });

const published = await client.POST('/topics/{topic}/publish', { params: { path: { topic } }, body: { value: 'from TypeScript' } });
assert.equal(published.error, undefined);

const taken = await client.POST('/take', { body: { topic, group_id: topic } });
assert.ok(taken.data, JSON.stringify(taken.error));
const jobs = taken.data.records;
assert.deepEqual(jobs.map((job) => job.value), ['from TypeScript']);

const acknowledged = await client.POST('/ack', { body: { topic, group_id: topic, done: jobs.map((job) => job.receipt) } });
assert.equal(acknowledged.error, undefined);
