// The README's quick start as a new user follows it: from an empty folder, against three real brokers.

import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { after, before, test } from 'node:test';
import { Client } from 'pubsub-client';
import { Cluster, ROOT, eventually } from './cluster.js';

const options = { timeout: 120_000 };
/** How long others wait for a member that did not leave. */
const SESSION_MS = 10_000;
const folder = mkdtempSync(join(tmpdir(), 'pubsub-guide-'));
/** @type {Cluster} */
let cluster;
const readers = [];

before(async () => {
  cluster = await Cluster.start();
});
after(async () => {
  for (const { child } of readers) child.kill('SIGKILL');
  await cluster?.close();
  rmSync(folder, { recursive: true });
});

/** Runs a command of the guide in the folder. */
function run(command) {
  const env = { ...process.env, npm_config_audit: 'false', npm_config_update_notifier: 'false' };
  const { status, stdout, stderr } = spawnSync('sh', ['-ec', command], { cwd: folder, encoding: 'utf8', env });
  assert.equal(status, 0, `${command}\n${stdout}${stderr}`);
}

/** Starts the guide's reader, or another of its programs, and collects what it prints. */
function startReader(program = 'read.mjs') {
  const child = spawn(process.execPath, [program], { cwd: folder, stdio: ['ignore', 'pipe', 'inherit'] });
  const reader = { child, lines: [] };
  createInterface(child.stdout).on('line', (line) => reader.lines.push(line));
  readers.push(reader);
  return reader;
}

const printed = () => readers.flatMap(({ lines }) => lines).sort();
const allPrinted = (count) => eventually(`${count} lines are printed`, () => printed().length >= count);

/** Waits until so many members have partitions. */
function sharedBy(count) {
  const { admin } = new Client(cluster.urls);
  return eventually(`${count} members have partitions`, async () => {
    const { members } = await admin.group('readers');
    return members.filter(({ assigned }) => assigned.length > 0).length === count;
  });
}

test('the guide leads to two programs, and readers that start at once share the work', options, async () => {
  const [guide] = readFileSync(join(ROOT, 'clients/javascript/README.md'), 'utf8').split('\n## Publish\n');
  const [[, install]] = guide.matchAll(/```sh\n([^]*?)```/g);
  run(install.replaceAll('~/pubsub', ROOT));
  const files = [...guide.matchAll(/`([\w.]+)`:\n\n```js\n([^]*?)```/g)];
  assert.deepEqual(files.map(([, name]) => name), ['publish.mjs', 'read.mjs', 'alarm.mjs']);
  for (const [, name, code] of files) {
    const addressed = cluster.urls.reduce((text, url, index) => text.replaceAll(`http://127.0.0.1:${8081 + index}`, url), code);
    writeFileSync(join(folder, name), addressed);
  }
  run('node publish.mjs');
  const [one, two] = [startReader(), startReader()];
  await allPrinted(30);
  const first = printed();
  assert.equal(new Set(first).size, 30, 'each measurement is another one');
  await sharedBy(2);
  const before = [one.lines.length, two.lines.length];
  run('node publish.mjs');
  await allPrinted(60);
  assert.deepEqual(printed(), [...first, ...first].sort());
  assert.ok(one.lines.length > before[0] && two.lines.length > before[1], 'both have work');
});

test('a reader that is stopped leaves its partitions to the next one at once', options, async () => {
  const signals = ['SIGTERM', 'SIGINT'];
  const ended = readers.map(({ child }) => once(child, 'exit'));
  readers.forEach(({ child }, index) => child.kill(signals[index]));
  assert.deepEqual(await Promise.all(ended), signals.map((signal) => [null, signal]));
  run('node publish.mjs');
  const begun = performance.now();
  const next = startReader();
  await eventually('the next reader has all that is new', () => next.lines.length === 30, SESSION_MS / 2);
  assert.equal(printed().length, 90, 'and nothing else');
  console.log(`the next reader had everything after ${Math.round(performance.now() - begun)} ms, the start of Node included`);
});

test('its worker looks at every measurement', options, async () => {
  const { child, lines } = startReader('alarm.mjs');
  const { admin } = new Client(cluster.urls);
  await eventually('each was looked at', async () => {
    const { partitions } = await admin.group('alarms').catch(() => ({ partitions: [] }));
    return partitions.reduce((sum, { committed }) => sum + committed + 1, 0) === 90;
  });
  const ended = once(child, 'exit');
  child.kill('SIGTERM');
  await ended;
  const hot = [4, 9, 14, 19, 24, 29].flatMap((number) => Array(3).fill(`sensor-${number % 6} is hot`));
  assert.deepEqual(lines.sort(), hot.sort());
});
