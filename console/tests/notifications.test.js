// The application in examples/notifications, whose page reads from brokers of another origin with tokens for end users.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { createHash, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { pipeline } from 'node:stream';
import { after, before, test } from 'node:test';
import { promisify } from 'node:util';
import { Cluster, eventually, freePort, launch, program } from './setup.js';

const ROOT = process.env.PUBSUB_ROOT;
const BACKEND_TOKEN = `pst_${randomBytes(32).toString('hex')}`;
const TOKEN_TTL_MS = 4_000;
const port = await freePort();
const origin = `http://127.0.0.1:${port}`;
const SETTINGS = { PUBSUB_AUTH: 'on', PUBSUB_CORS_ORIGINS: origin };

/** @type {import('playwright-core').Browser} */
let browser;
/** @type {any} */
let cluster;
/** @type {import('node:child_process').ChildProcess | undefined} */
let backend;

before(async () => {
  browser = await launch();
  cluster = await Cluster.start(3, SETTINGS);

  const sha256 = createHash('sha256').update(BACKEND_TOKEN).digest('hex');
  await awaitTopic();
  await administer('PUT', 'grants/backend', { tokens: [{ sha256 }], topics: ['notifications'], allow: ['publish', 'read'] });
  for (const url of cluster.urls) {
    const headers = { authorization: `Bearer ${BACKEND_TOKEN}` };
    await eventually(`${url} knows the grant`, async () => (await fetch(`${url}/admin/topics/notifications`, { headers })).ok);
  }

  const env = { PUBSUB_BROKERS: cluster.urls.join(), PUBSUB_TOKEN: BACKEND_TOKEN, PORT: String(port), TOKEN_TTL_MS: String(TOKEN_TTL_MS) };
  const child = spawn(process.execPath, [`${ROOT}/examples/notifications/server.mjs`], { env, stdio: ['ignore', 'pipe', 'inherit'] });
  backend = child;
  await once(child.stdout, 'data', { signal: AbortSignal.timeout(30_000) });
});
after(async () => {
  await browser?.close();
  backend?.kill();
  await cluster?.close();
});

/** @param {string} method @param {string} path @param {object} body */
async function administer(method, path, body) {
  const headers = { authorization: `Bearer ${cluster.ticket()}`, 'content-type': 'application/json' };
  const response = await fetch(`${cluster.url(1)}/admin/${path}`, { method, headers, body: JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, text);
  return JSON.parse(text);
}

const purge = () => administer('POST', 'topics/notifications/purge', {});

/** Creates the topic if it is missing, and waits until all its replicas are in sync, so that any broker may fail. */
function awaitTopic() {
  const topic = { name: 'notifications', partitions: 3, replication_factor: 3, index_keys: true };
  return eventually('the topic is ready', async () => (await administer('POST', 'topics?wait=ready', topic)).ready);
}

/** Opens the page for a user, and records its requests to brokers. @param {string} name */
async function logIn(name) {
  const page = await browser.newPage();
  const user = {
    name,
    page,
    /** What the page must show. @type {string[]} */
    expected: [],
    /** @type {Set<string>} */
    paths: new Set(),
    /** The tokens with which streams were opened. @type {Set<string>} */
    tokens: new Set(),
    /** The broker of the latest stream. */
    broker: '',
    /** @type {string[]} */
    errors: [],
  };

  page.on('pageerror', (error) => user.errors.push(error.message));
  page.on('request', (request) => {
    const url = new URL(request.url());
    if (cluster.urls.includes(url.origin)) user.paths.add(url.pathname);
  });
  page.on('response', (response) => {
    const { authorization } = response.request().headers();
    if (!response.ok() || !authorization || !response.url().includes('/stream')) return;
    user.tokens.add(authorization);
    user.broker = new URL(response.url()).origin;
  });

  await page.goto(origin);
  await page.getByRole('button', { name: `Log in as ${name}` }).click();
  await eventually(`${name} has a stream`, () => user.broker);
  return user;
}

/** Sends a user the next notification. @param {{ name: string, expected: string[] }} user */
async function notify({ name, expected }) {
  const { session } = await (await fetch(`${origin}/login?user=ann`, { method: 'POST' })).json();
  const text = `${expected.length} for ${name}`;
  const response = await fetch(`${origin}/notify?${new URLSearchParams({ to: name, text })}`, { method: 'POST', headers: { 'x-session': session } });
  assert.ok(response.ok, await response.text());
  expected.push(`ann: ${text}`);
}

/** @param {{ page: import('playwright-core').Page, expected: string[] }[]} users */
async function assertShown(...users) {
  for (const { page, expected } of users) {
    const items = page.locator('#inbox li');
    for (const text of [expected[0], expected[expected.length - 1]]) await items.getByText(text, { exact: true }).first().waitFor({ timeout: 30_000 });
    assert.deepEqual(await items.allTextContents(), expected);
  }
}

/** Runs `meanwhile` while a page is offline and frozen, and its token has expired. @param {import('playwright-core').Page} page @param {() => Promise<void>} meanwhile */
async function whileAsleep(page, meanwhile) {
  const devtools = await page.context().newCDPSession(page);
  await page.context().setOffline(true);
  await page.getByText('Reconnecting').waitFor();
  await devtools.send('Page.setWebLifecycleState', { state: 'frozen' });
  await meanwhile();
  await devtools.send('Page.setWebLifecycleState', { state: 'active' });
  await page.context().setOffline(false);
  await page.getByText('Reconnecting').waitFor({ state: 'hidden' });
}

/** Promotes a standby, and gives it the addresses of the cluster, as a change in DNS would. @param {import('node:test').TestContext} context */
async function promote(context) {
  const standby = await Cluster.start(1, SETTINGS);
  context.after(() => standby.close());
  const env = { PUBSUB_TOKEN: standby.ticket(), PUBSUB_SOURCE_TOKEN: cluster.ticket() };
  await promisify(execFile)(program(), ['mirror', 'promote', '--source', cluster.url(1), '--brokers', standby.url(1), '--topic', '*', '--grants'], { env });

  await cluster.close();
  const portOf = (/** @type {string} */ url) => Number(new URL(url).port);
  for (const url of cluster.urls) {
    const forwarder = createServer((socket) => pipeline(socket, connect(portOf(standby.url(1)), '127.0.0.1'), socket, () => {}));
    await once(forwarder.listen(portOf(url), '127.0.0.1'), 'listening');
    context.after(() => forwarder.close());
  }
}

test('two users see only their own notifications, once and in order, across a token renewal and a killed broker', { timeout: 180_000 }, async () => {
  const users = [await logIn('ann'), await logIn('bob')];
  const [ann, bob] = users;

  /** Sends notifications to both users until a condition holds. @param {string} what @param {() => boolean} condition */
  const sendUntil = (what, condition) =>
    eventually(what, async () => {
      const isMet = condition();
      for (const user of users) await notify(user);
      return isMet;
    });

  await bob.page.getByLabel('Text').fill('<b>hello</b>');
  await bob.page.getByRole('button', { name: 'Send' }).click();
  await ann.page.locator('#inbox li').waitFor();
  ann.expected.push('bob: <b>hello</b>');

  const tokenCounts = users.map(({ tokens }) => tokens.size);
  await sendUntil('both streams have a new token', () => users.every(({ tokens }, index) => tokens.size > tokenCounts[index]));
  await assertShown(...users);

  // Each page chooses its broker at random. If they share one, one kill covers both.
  let remaining = users;
  while (remaining.length > 0) {
    const { broker } = remaining[0];
    const served = users.filter((user) => user.broker === broker);
    remaining = remaining.filter((user) => !served.includes(user));

    const hasMoved = () => served.every((user) => user.broker !== broker);
    await Promise.all([sendUntil('the streams have moved', hasMoved), cluster.kill(cluster.idOf(broker))]);
    await assertShown(...users);

    if (remaining.length > 0) {
      await cluster.heal();
      await awaitTopic();
    }
  }

  for (const { name, page, paths, errors } of users) {
    assert.deepEqual([...paths], ['/topics/notifications/records', '/topics/notifications/stream']);
    assert.deepEqual(errors, []);
    assert.equal(await page.getByRole('status').textContent(), `Logged in as ${name}`);
    await page.close();
  }
});

test("the guide's EventSource sample misses nothing when its token expires at once, and stops at a logout", { timeout: 120_000 }, async () => {
  await cluster.heal();
  await awaitTopic();
  await purge();
  const guide = readFileSync(`${ROOT}/docs/guides/live-notifications.md`, 'utf8');
  const [, sample] = /## Read with EventSource.*?```js\n(.*?)```/s.exec(guide) ?? [];
  const inbox = { name: 'bob', expected: [], page: await browser.newPage() };

  let tokens = 0;
  await inbox.page.route('**/token', async (route) => {
    tokens += 1;
    if (tokens > 2) return route.fulfill({ status: 401 });
    // More than the sample's `last`, so that only its event id can bring them all.
    while (tokens === 2 && inbox.expected.length < 21) await notify(inbox);
    const body = JSON.stringify({ subject: 'bob', keys: ['bob'], ttl_ms: 2_400 });
    const issued = await fetch(`${cluster.url(1)}/topics/notifications/tokens`, { method: 'POST', headers: { authorization: `Bearer ${BACKEND_TOKEN}` }, body });
    await route.fulfill({ json: await issued.json() });
  });
  await inbox.page.goto(origin);
  const content = `
    const show = ({ from, text }) => inbox.append(Object.assign(document.createElement('li'), { textContent: from + ': ' + text }));
    const showLogin = () => document.body.append('Please log in');
    ${sample.replace('https://events.example.com', cluster.url(1))}`;
  await inbox.page.addScriptTag({ type: 'module', content });

  await inbox.page.getByText('Please log in').waitFor({ timeout: 60_000 });
  await assertShown(inbox);
  await inbox.page.close();
});

test('an inbox pages back, catches up after a sleep, reloads after a gap, and continues at a promoted standby', { timeout: 240_000 }, async (context) => {
  await cluster.heal();
  await awaitTopic();
  await purge();
  const inbox = { name: 'ann', expected: [] };
  while (inbox.expected.length < 25) await notify(inbox);

  const { page, errors } = await logIn('ann');
  const assertShownFrom = (/** @type {number} */ first) => assertShown({ page, expected: inbox.expected.slice(first) });
  await assertShownFrom(5);
  await page.getByRole('button', { name: 'Show older' }).click();
  await assertShownFrom(0);

  await whileAsleep(page, () => notify(inbox));
  await assertShownFrom(0);

  await whileAsleep(page, async () => {
    await notify(inbox);
    await purge();
    await notify(inbox);
  });
  await assertShownFrom(27);

  await promote(context);
  await notify(inbox);
  await assertShownFrom(27);
  assert.deepEqual(errors, []);
});
