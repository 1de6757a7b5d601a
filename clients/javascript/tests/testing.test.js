// The temporary cluster for the tests of applications.

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { startLocalCluster } from 'pubsub-client/testing';
import { ROOT, program } from './cluster.js';

const options = { timeout: 120_000 };

test('the example of the guide passes', options, () => {
  const guide = readFileSync(join(ROOT, 'docs/guides/testing.md'), 'utf8');
  const [[, example]] = guide.matchAll(/```js\n(.*?)```/gs);

  // Without the runner's variables, the example reports its result as a program of its own.
  const env = { PUBSUB_PROGRAM: program() };
  const run = spawnSync(process.execPath, ['--input-type=module'], { input: example, env, encoding: 'utf8', ...options });
  assert.equal(run.status, 0, run.stdout + run.stderr);
  assert.match(run.stdout, /pass 1/);
});

test('stop ends the brokers and deletes their data', options, async (t) => {
  const cluster = await startLocalCluster({ brokers: 2, program: program() });
  t.after(cluster.stop);
  assert.equal(cluster.bootstrapServers.split(',').length, 2);
  for (const url of cluster.urls) assert.equal((await fetch(`${url}/readyz`)).status, 200);

  await cluster.stop();
  for (const url of cluster.urls) await assert.rejects(fetch(`${url}/readyz`));
  assert.equal(existsSync(cluster.data), false);
});

test('a cluster that does not start names the cause', options, async () => {
  await assert.rejects(startLocalCluster({ program: '/no/such/program' }), /PUBSUB_PROGRAM/);
  await assert.rejects(startLocalCluster({ program: program(), brokers: 99 }), /--brokers/);
  await assert.rejects(startLocalCluster({ program: program(), env: { PUBSUB_AUTH: 'perhaps' } }), /perhaps/);
});
