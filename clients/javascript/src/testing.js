// A temporary cluster of real brokers, for the tests of applications. It needs Node.

import { spawn } from 'node:child_process';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { env as inherited } from 'node:process';
import { createInterface } from 'node:readline';

/**
 * A running cluster.
 * @typedef {object} LocalCluster
 * @property {string[]} urls The brokers' HTTP addresses, for `Client`.
 * @property {string} bootstrapServers The brokers' Kafka addresses, separated by commas.
 * @property {string} data The data directory. The brokers' logs are in its subdirectory `log`.
 * @property {() => Promise<void>} stop Stops the cluster and deletes its data.
 */

/**
 * Runs `pubsub local` on free ports, without topics. Rejects if the cluster does not start.
 * @param {object} [options]
 * @param {number} [options.brokers] The number of brokers. The default is 1.
 * @param {string} [options.program] The default is the variable `PUBSUB_PROGRAM`, and then `pubsub` on the `PATH`.
 * @param {Record<string, string>} [options.env] Added to the environment of the brokers.
 * @returns {Promise<LocalCluster>}
 */
export async function startLocalCluster({ brokers = 1, program = inherited.PUBSUB_PROGRAM || 'pubsub', env = {} } = {}) {
  const data = await mkdtemp(join(tmpdir(), 'pubsub-'));
  const options = ['--free-ports', '--stop-on-stdin-eof', '--output=json', '--topic=', `--brokers=${brokers}`, `--data=${data}`];
  const child = spawn(program, ['local', ...options], { env: { ...inherited, ...env } });

  let log = '';
  child.stderr.on('data', (text) => {
    log += text;
  });
  child.on('error', (error) => {
    log += `cannot run ${program}: install it, or set PUBSUB_PROGRAM (${error})`;
  });
  const exited = new Promise((resolve) => child.on('close', () => resolve(undefined)));

  const stop = async () => {
    child.kill();
    await exited;
    await rm(data, { recursive: true, force: true });
  };

  // The program exits if its brokers do not become ready in time, so this does not wait forever.
  const printed = new Promise((resolve) => createInterface(child.stdout).on('line', resolve));
  const line = await Promise.race([printed, exited]);
  if (line === undefined) {
    await stop();
    throw new Error(`the cluster did not start: ${log.trim()}`);
  }

  /** @type {{ url: string, kafka: string }[]} */
  const started = JSON.parse(line).brokers;
  return {
    urls: started.map(({ url }) => url),
    bootstrapServers: started.map(({ kafka }) => kafka).join(','),
    data,
    stop,
  };
}
