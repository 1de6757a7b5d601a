// Logging in at a real OpenID provider, and what each kind of user sees. The browser reaches three brokers through a proxy with a prefix.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, request } from 'node:http';
import { pipeline } from 'node:stream';
import { after, before, test } from 'node:test';
import { Producer, stringSerializers } from '@platformatic/kafka';
import { startProvider } from './provider.js';
import { Cluster, eventually, freePort, newPage, press, useBrowser } from './setup.js';
import { follow } from './views.js';

/** @typedef {import('playwright-core').Page} Page */

const AUDIENCE = 'urn:pubsub';
/** @type {number[]} */
const [proxyPort, providerPort, kafkaPort] = [await freePort(), await freePort(), await freePort()];
const root = `http://127.0.0.1:${proxyPort}/pubsub/`;
const provider = await startProvider(providerPort, [`${root}ui/`]);
const issuers = [{ name: 'corp', issuer: provider.issuer, audiences: [AUDIENCE], client_id: 'console', scopes: ['openid', 'groups'] }];
const ENVIRONMENT = { PUBSUB_AUTH: 'on', PUBSUB_ADMINS: 'group:corp:ops', PUBSUB_OIDC_ISSUERS: JSON.stringify(issuers) };

/** @type {any} */
let cluster;

let turn = 0;
/** Takes the brokers in turn, except that a login always finishes at another one than it started at. */
const proxy = createServer((incoming, outgoing) => {
  if (!incoming.url?.startsWith('/pubsub/')) return void outgoing.writeHead(404).end();
  const path = incoming.url.slice('/pubsub'.length);
  const broker = { '/login:start': 1, '/login:finish': 2 }[path.split('?')[0]] ?? (turn++ % 3) + 1;
  const forwarded = request(cluster.url(broker) + path, { method: incoming.method, headers: incoming.headers, agent: false }, (response) => {
    outgoing.writeHead(response.statusCode ?? 502, response.headers).flushHeaders();
    pipeline(response, outgoing, () => {});
  });
  incoming.pipe(forwarded.on('error', () => outgoing.destroy()));
});

/** @param {string} url @param {string} token @param {string} [method] @param {object} [body] */
const send = (url, token, method, body) => fetch(url, { method, headers: { authorization: `Bearer ${token}`, 'content-type': 'application/json' }, body: JSON.stringify(body) });

/** Creates two teams with a topic and a group each, and a monitor. @param {any} at a cluster */
async function populate(at) {
  const ticket = at.ticket();
  /** @type {(method: string, path: string, body: object) => Promise<void>} */
  const change = async (method, path, body) => {
    const response = await send(`${at.url(1)}/${path}`, ticket, method, body);
    assert.ok(response.ok, await response.text());
  };
  await change('PUT', 'admin/grants/watchers', { users: ['corp:nina'], user_groups: ['corp:watchers'], topics: ['*'], groups: ['*'], allow: ['monitor'] });
  for (const team of ['shop', 'bank']) {
    await change('PUT', `admin/tenants/${team}`, { members: { user_groups: [`corp:${team}`] }, quotas: { partitions: 10, stored_bytes: 2 ** 30 } });
    await change('POST', 'admin/topics?wait=ready', { name: `${team}.orders`, partitions: 2 });
    await change('PATCH', `groups/${team}.packers`, { topic: `${team}.orders` });
  }
  for (const url of at.urls) {
    await eventually('the last topic is known', async () => (await send(`${url}/admin/topics/bank.orders`, ticket)).ok);
    await eventually('the provider is known', async () => (await (await fetch(`${url}/login`)).json()).providers.length);
  }
}

useBrowser();
before(async () => {
  cluster = await Cluster.start(3, ENVIRONMENT);
  await Promise.all([populate(cluster), once(proxy.listen(proxyPort, '127.0.0.1'), 'listening')]);
});
after(async () => {
  proxy.close().closeAllConnections();
  provider.stop();
  await cluster?.close();
});

async function open(view = '') {
  const page = await newPage();
  await page.goto(`${root}ui/#/${view}`);
  return page;
}

/** Returns the visible buttons of a view, without the heads of tables. @param {Page} page */
const buttons = (page) => page.locator('main button:visible:not(th *)').allInnerTexts();

/** @param {Page} page @param {string} user */
async function enter(page, user) {
  await press(page, 'Continue with corp');
  await page.getByLabel('User').fill(user);
  await press(page, 'Log in');
}

/** @param {string} user @param {string} [view] */
async function signedIn(user, view) {
  const page = await open(view);
  await enter(page, user);
  await page.locator('#who').getByText(`corp:${user}`).waitFor();
  return page;
}

/** Saves a screenshot if SCREENSHOTS names a directory. @param {Page} page @param {string} name */
async function capture(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}.png` });
}

test('a member sees only the topics, groups and quotas of its team, and can use them', async () => {
  const page = await signedIn('alice');
  await page.getByRole('link', { name: 'shop.orders' }).waitFor();
  assert.equal(page.url(), `${root}ui/#/topics`);
  assert.deepEqual(await page.locator('main a').allInnerTexts(), ['shop.orders']);
  assert.deepEqual(await page.locator('header nav a:visible').allInnerTexts(), ['Topics', 'Groups', 'Tenants', 'Access']);
  await follow(page, 'Tenants');
  await page.getByRole('cell', { name: '2 of 10' }).waitFor();
  assert.deepEqual(await page.locator('td:first-child').allInnerTexts(), ['shop']);
  await follow(page, 'Groups');
  await page.getByRole('link', { name: 'shop.packers' }).waitFor();
  assert.deepEqual(await page.locator('main a').allInnerTexts(), ['shop.packers']);
  await follow(page, 'shop.packers');
  await page.getByRole('button', { name: 'Reset…' }).waitFor();
  await follow(page, 'Access');
  await page.getByText('Your tenants: shop.').waitFor();
  await follow(page, 'Topics');
  await follow(page, 'shop.orders');
  await page.getByLabel('Value').fill('"from alice"');
  await press(page, 'Publish');
  await page.getByRole('cell', { name: '"from alice"' }).waitFor();
  await follow(page, 'Topics');
  await press(page, 'Create a topic');
  assert.equal(await page.getByLabel('Name').inputValue(), 'shop.');
  await capture(page, 'member');
  assert.equal(await page.getByText('No broker has responded').isVisible(), false);
  const cookies = (await page.context().cookies()).filter(({ name }) => name.startsWith('pubsub_'));
  assert.deepEqual(cookies.map(({ name, path, httpOnly }) => [name, path, httpOnly]), [['pubsub_session', '/pubsub', true]]);
});

test('a monitor sees health, all tenants and lag, but no records and no buttons', async () => {
  const page = await signedIn('mona');
  await page.getByRole('cell', { name: 'Broker 3' }).waitFor();
  await follow(page, 'Tenants');
  await page.getByRole('cell', { name: 'bank', exact: true }).waitFor();
  assert.deepEqual(await page.locator('td:first-child').allInnerTexts(), ['bank', 'shop']);
  await capture(page, 'tenants');
  await follow(page, 'Groups');
  await follow(page, 'bank.packers');
  await page.getByRole('heading', { name: 'Offsets' }).waitFor();
  assert.deepEqual(await buttons(page), []);
  await follow(page, 'Topics');
  await page.getByRole('link', { name: 'bank.orders' }).waitFor();
  assert.deepEqual(await buttons(page), []);
  await follow(page, 'bank.orders');
  await page.getByRole('table', { name: 'Partitions' }).waitFor();
  assert.deepEqual(await page.locator('.tabs a').allTextContents(), ['partitions', 'groups', 'settings']);
  await follow(page, 'settings');
  assert.equal(await page.getByLabel('Replication factor').isDisabled(), true);
  assert.deepEqual(await buttons(page), []);
  await capture(page, 'monitor');
});

test('an administrator sees users, user groups and members in the Access view', async () => {
  const page = await signedIn('olga', 'access');
  await page.getByRole('row', { name: 'watchers user corp:nina, user group corp:watchers *, group * monitor' }).waitFor();
  await page.getByRole('row', { name: 'tenant shop user group corp:shop shop.*' }).waitFor();
  await capture(page, 'access');
});

test('after signing out, the provider asks again, and another user can sign in', async () => {
  const page = await signedIn('alice');
  await press(page, 'Sign out');
  await page.getByRole('dialog', { name: 'Authentication required' }).waitFor();
  await capture(page, 'login');
  await enter(page, 'bob');
  await page.getByRole('link', { name: 'bank.orders' }).waitFor();
  assert.deepEqual(await page.locator('main a').allInnerTexts(), ['bank.orders']);
});

test('a session that has ended is renewed with one click, in the same view', async () => {
  const page = await signedIn('alice', 'groups');
  await page.context().clearCookies({ name: 'pubsub_session' });
  await page.getByRole('dialog', { name: 'Your session has ended' }).waitFor();
  await press(page, 'Continue with corp');
  await page.getByRole('button', { name: 'Sign out' }).waitFor();
  await page.getByRole('link', { name: 'shop.packers' }).waitFor();
});

test('a session expires with its ID token after an hour, not after eight', async () => {
  const page = await signedIn('alice');
  const ticket = (await page.context().cookies()).find(({ name }) => name === 'pubsub_session')?.value ?? '';
  const { expires_ms: expires } = JSON.parse(Buffer.from(ticket.slice('pstt_'.length).split('.')[0], 'base64url').toString());
  assert.equal(Math.round((expires - Date.now()) / 3_600_000), 1);
});

test('a login with another state, nonce or code challenge, or a denied one, gives no session', async () => {
  for (const [parameter, cause] of [['state', 'the state differs'], ['nonce', 'the nonce differs'], ['code_challenge', 'invalid_grant']]) {
    const page = await open();
    await page.route(`${provider.issuer}/auth?*`, (route) => {
      const url = new URL(route.request().url());
      url.searchParams.set(parameter, 'x'.repeat(43));
      return route.continue({ url: url.href });
    });
    await enter(page, 'alice');
    await page.getByRole('alert').getByText(cause).waitFor();
    assert.equal((await page.request.get(`${root}session`)).status(), 401, parameter);
  }
  const page = await open();
  await press(page, 'Continue with corp');
  await press(page, 'Deny');
  await page.getByRole('alert').getByText('access_denied').waitFor();
  await capture(page, 'denied');
  const unstarted = await fetch(`${root}login:finish?code=a&state=b`, { method: 'POST' });
  assert.match((await unstarted.json()).detail, /has not started a login/);
});

// The last test, because it stops the provider.
test('access tokens work over HTTP and SASL OAUTHBEARER, and known keys outlast the provider', async () => {
  const single = await Cluster.start(1, { ...ENVIRONMENT, PUBSUB_KAFKA_PORT: String(kafkaPort) });
  /** @param {string} token @param {string} topic */
  async function produce(token, topic) {
    const producer = new Producer({ clientId: 'worker', bootstrapBrokers: [`127.0.0.1:${kafkaPort}`], serializers: stringSerializers, retries: 0, sasl: { mechanism: 'OAUTHBEARER', token } });
    try {
      await producer.send({ messages: [{ topic, partition: 0, value: 'over kafka' }] });
    } finally {
      await producer.close();
    }
  }
  /** @param {string} token @param {string} topic */
  const read = (token, topic) => send(`${single.url(1)}/topics/${topic}/records?partition=0&from=earliest`, token);
  try {
    await populate(single);
    const [first, unused, foreign] = [await provider.token(AUDIENCE), await provider.token(AUDIENCE), await provider.token('urn:other')];
    await produce(first, 'shop.orders');
    assert.match(await (await read(first, 'shop.orders')).text(), /over kafka/);
    assert.deepEqual([(await read(first, 'bank.orders')).status, (await read(foreign, 'shop.orders')).status], [403, 401]);
    await assert.rejects(produce(first, 'bank.orders'));
    await assert.rejects(produce(foreign, 'shop.orders'));

    const page = await signedIn('alice');
    provider.stop();
    await single.kill(1);
    await single.heal();
    await eventually('the partition has its leader again', async () => (await read(single.ticket(), 'shop.orders')).ok);
    await produce(unused, 'shop.orders');
    assert.equal((await (await read(unused, 'shop.orders')).text()).match(/over kafka/g)?.length, 2);
    await page.reload();
    await page.getByRole('link', { name: 'shop.orders' }).waitFor();
  } finally {
    await single.close();
  }
});
