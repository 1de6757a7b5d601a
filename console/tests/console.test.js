// The console in a real browser, served by real brokers, with the means to break them.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { createHash, randomBytes } from 'node:crypto';
import { after, afterEach, before, test } from 'node:test';
import { Consumer } from '@platformatic/kafka';
import { browser, Cluster, closePages, column, eventually, freePort, newPage, program, useBrowser } from './setup.js';
import { capture, follow, visit } from './views.js';

let cluster;
/** The URLs that pages requested. */
let asked = [];

useBrowser();
before(async () => {
  cluster = await Cluster.start();
});
after(() => cluster?.close());
afterEach(() => {
  const foreign = asked.splice(0).filter((url) => !cluster.urls.includes(new URL(url).origin));
  assert.deepEqual(foreign, []);
});

/** Opens a view as a broker serves it. */
async function open(broker, view = '') {
  const page = await newPage();
  page.on('request', (request) => asked.push(request.url()));
  await page.goto(`${cluster.url(broker)}/ui/#/${view}`);
  return page;
}

async function send(broker, path, body, method = 'POST') {
  const answer = await fetch(`${cluster.url(broker)}/${path}`, { method, headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) });
  assert.ok(answer.ok, await answer.clone().text());
  return answer.json();
}

async function topic(name, partitions = 1) {
  await send(1, 'admin/topics?wait=ready', { name, partitions });
  await cluster.everywhere(name, (described) => described.partition_count === partitions);
}

/** Presses the head of a column. */
const sortBy = (page, name) => page.locator('th').getByRole('button', { name }).click();

/** Runs `work`, and returns how many table rows the page created meanwhile. Reports the page's longest task, which delays input. */
async function rowsCreated(t, page, work) {
  const rows = await page.evaluateHandle(() => {
    const added = new Set();
    function collect(changes) {
      const elements = changes.flatMap(({ addedNodes }) => [...addedNodes]).filter((node) => node instanceof Element);
      for (const element of elements.flatMap((one) => [one, ...one.querySelectorAll('tr')])) {
        if (element.localName === 'tr') added.add(element);
      }
    }
    new MutationObserver(collect).observe(document, { childList: true, subtree: true });
    return added;
  });
  await browser.startTracing(page, { categories: ['toplevel', 'disabled-by-default-devtools.timeline'] });
  await work();
  const { traceEvents } = JSON.parse((await browser.stopTracing()).toString());
  const mains = new Set(traceEvents.filter(({ name, args }) => name === 'thread_name' && args.name === 'CrRendererMain').map(({ pid, tid }) => `${pid}:${tid}`));
  const took = traceEvents.filter(({ pid, tid, tdur }) => tdur && mains.has(`${pid}:${tid}`)).map(({ tdur }) => tdur / 1_000);
  t.diagnostic(`longest task: ${Math.round(Math.max(...took))} ms of processor time`);
  return rows.evaluate((added) => added.size);
}

test('browsers that ask a broker get the page, and programs what they got before', async () => {
  const front = (accept) => fetch(`${cluster.url(1)}/`, { headers: { accept }, redirect: 'manual' });
  assert.equal((await front('text/html,*/*')).headers.get('location'), 'ui/');
  assert.equal((await (await front('*/*')).json()).code, 'ROUTE_NOT_FOUND');
  const page = await fetch(`${cluster.url(1)}/ui/`);
  assert.match(page.headers.get('content-security-policy'), /default-src 'none'/);
  const again = await fetch(`${cluster.url(1)}/ui/`, { headers: { 'if-none-match': page.headers.get('etag') } });
  assert.equal(again.status, 304);
});

test('a record is published at one broker and seen at another, with its digits, and its markup as text', async () => {
  await topic('exact');
  const [writer, reader] = await Promise.all([open(1, 'topics/exact'), open(2, 'topics/exact')]);
  await reader.getByText('No records yet').waitFor();
  const value = '{"id":9007199254740993,"price":1.10,"note":"<img src=x onerror=alert(1)><script>alert(2)</script>"}';
  await writer.getByLabel('Value').fill(value);
  await writer.getByRole('button', { name: 'Publish' }).click();
  await writer.getByText('Stored at 0:0.').waitFor();
  await reader.getByRole('cell', { name: value }).click();
  await reader.getByText('"price": 1.10,').waitFor();
  assert.equal(await reader.locator('main img, main script').count(), 0);
});

test('a mirror shows its source, lag and problem, and accepts publishes only after its promotion', async () => {
  await topic('standby');
  const act = async (action) => assert.deepEqual((await send(1, 'admin/mirrors', { changes: [{ topic: 'standby', action }] })).results, [{ Ok: null }]);
  const { topics } = await send(1, 'admin/mirrors?all=true', undefined, 'GET');
  const { settings } = topics.find(({ name }) => name === 'standby');
  const claim = { source: { cluster_id: 'primary', topic_id: 'one' }, promotion_stamp: 0, settings };
  // The first claim only reserves an existing topic.
  await act({ follow: { ...claim, previous: 0, generation: 1 } });
  await act({ follow: { ...claim, previous: 1, generation: 2 } });
  await act({ report: { generation: 2, report: { lag_records: 1_200, expired_records: 0, snapshot_age_ms: 0, problem: '<b>the source is down</b>' } } });
  await cluster.everywhere('standby', (described) => described.mirror?.copy?.problem);

  const page = await open(1, 'topics');
  await page.getByRole('cell', { name: 'mirror of primary, 1,200 offsets behind · <b>the source is down</b>' }).waitFor();
  await capture(page, 'mirrors');
  await follow(page, 'standby');
  await page.getByText('mirror of cluster primary · 1,200 offsets behind · last complete snapshot').waitFor();
  await page.getByText('<b>the source is down</b>').waitFor();
  await page.getByText('This topic is a read-only mirror.').waitFor();
  assert.ok(await page.getByRole('button', { name: 'Publish' }).isDisabled());

  await act({ promote: {} });
  await page.getByLabel('Value').fill('1');
  await page.getByRole('button', { name: 'Publish' }).click();
  await page.getByText('Stored at 0:0.').waitFor();
  assert.equal(await page.getByText(/mirror of|source is down|read-only/).count(), 0);
  await page.close();
  await send(1, 'admin/topics/standby', undefined, 'DELETE');
});

test('bytes are shown in hexadecimal, and texts as they are', async () => {
  await topic('forms');
  await send(1, 'topics/forms/publish', { records: [{ value: 'AP9B', value_encoding: 'base64' }, { value: 'a "text"' }] });
  const page = await open(1, 'topics/forms');
  await page.getByRole('cell', { name: '00 ff 41' }).click();
  await page.getByText('0000 00 ff 41 ··A').waitFor();
  await page.getByRole('cell', { name: '"a \\"text\\""' }).click();
  await page.locator('pre', { hasText: 'a "text"' }).waitFor();
});

test('a thousand records at once create only the 200 rows that are shown', async (t) => {
  await topic('burst');
  const page = await open(1, 'topics/burst');
  await page.getByText('No records yet').waitFor();
  const created = await rowsCreated(t, page, async () => {
    await send(1, 'topics/burst/publish', { records: Array.from({ length: 1_000 }, (_, n) => ({ key: `k${n}`, value: { n, text: 'x'.repeat(200) } })) });
    await page.getByRole('cell', { name: '0:999', exact: true }).waitFor();
    await page.getByPlaceholder('Filter loaded records').fill('"n":998,');
    await page.getByRole('cell', { name: '0:998', exact: true }).waitFor();
  });
  assert.equal(created, 200);
  assert.equal(await page.locator('.tail tbody tr').count(), 1);
});

test('records are found by their offset, page by page', async () => {
  await topic('paged');
  await send(1, 'topics/paged/publish', { records: Array.from({ length: 250 }, (_, value) => ({ value })) });
  const page = await open(3, 'topics/paged');
  await page.getByPlaceholder('From offset').fill('20');
  await page.getByRole('button', { name: 'Go' }).click();
  const first = page.locator('.tail tbody tr').first();
  await first.getByText('0:20', { exact: true }).waitFor();
  await page.getByRole('button', { name: 'Next' }).click();
  await first.getByText('0:120', { exact: true }).waitFor();
  await page.getByRole('button', { name: 'Back to live' }).click();
  await first.getByText('0:249', { exact: true }).waitFor();
});

test('a group is reset once it was shown what that means', async () => {
  await topic('read');
  await send(1, 'topics/read/publish', { records: [1, 2, 3].map((value) => ({ value })) });
  const member = { topic: 'read', group_id: 'readers', consumer_id: 'me' };
  await send(1, 'subscribe', member);
  await send(1, 'commit', { ...member, partition: 0, offset: 1 });
  await send(1, 'unsubscribe', member);
  const page = await open(2, 'groups/readers');
  await page.getByText('stuck: no consumer').waitFor();
  await page.getByRole('button', { name: 'Reset…' }).click();
  await page.getByRole('button', { name: 'Preview' }).click();
  await page.getByText('Group readers gets 2 processed record(s) of read again.').waitFor();
  await page.getByRole('button', { name: 'Reset the group' }).click();
  await page.getByText('lag 3').waitFor();
});

test('a topic is created, changed, and deleted by typing its name', async () => {
  const page = await open(2, 'topics');
  await page.getByRole('button', { name: 'Create a topic' }).click();
  await page.getByLabel('Name').fill('made');
  await page.getByRole('button', { name: 'Create', exact: true }).click();
  await follow(page, 'settings');
  await page.getByLabel(/^Retention time/).fill('1m');
  await page.getByRole('button', { name: 'Save' }).click();
  await page.getByText('Saved.').waitFor();
  const { config } = await (await fetch(`${cluster.url(1)}/admin/topics/made`)).json();
  assert.equal(config.retention_ms, 60_000);
  await page.getByRole('button', { name: 'Delete the topic…' }).click();
  const [typed, end] = [page.getByLabel('Type made'), page.getByRole('button', { name: 'Delete permanently' })];
  await typed.fill('mad');
  await end.click();
  await page.getByText('The name does not match made.').waitFor();
  await typed.fill('made');
  await end.click();
  await page.getByRole('heading', { name: 'Topics' }).waitFor();
  await cluster.everywhere('made', (answer) => answer.code === 'TOPIC_NOT_FOUND');
});

test('the controller dies, and the page shows the next one', async () => {
  const controller = async () => (await (await fetch(`${cluster.url(1)}/admin/leader`)).json()).leader_id;
  const former = await eventually('a controller', controller);
  const page = await open(former === 1 ? 2 : 1);
  const shown = page.locator('.numbers strong').nth(2);
  await shown.getByText(`Broker ${former}`).waitFor();
  await cluster.kill(former);
  await shown.getByText(new RegExp(`Broker (?!${former})`)).waitFor();
  await page.getByText(`No response from broker ${former}.`).waitFor();
  await cluster.heal();
  await page.getByRole('heading', { name: 'Healthy' }).waitFor();
});

test('the broker that the page came from dies, and the page goes on through another', async () => {
  await topic('lasting');
  const page = await open(1, 'topics/lasting');
  await page.getByText('No records yet').waitFor();
  // Only now does the page know the other brokers.
  await page.getByText('3 brokers', { exact: true }).waitFor();
  await cluster.kill(1);
  await page.getByText(/through broker [23]/).waitFor();
  await page.getByLabel('Value').fill('"still here"');
  await page.getByRole('button', { name: 'Publish' }).click();
  await page.getByRole('cell', { name: '"still here"' }).waitFor();

  // The search needs a response header, which the other broker must expose to this origin.
  await follow(page, 'search');
  await page.locator('.search input[name="key"]').fill('absent');
  await page.getByRole('button', { name: 'Search' }).click();
  await page.getByText('Finished: no record matches.').waitFor();
  await cluster.heal();
});

test('400 topics are sorted and searched across pages, and show their size and groups, also while a broker is down', async () => {
  const usual = cluster;
  cluster = await Cluster.start();
  try {
    // In the order of names, the topics and the group that stand out are not on the first page.
    const topics = Array.from({ length: 398 }, (_, at) => ({ name: `team-${at % 4}.events-${String(at).padStart(3, '0')}`, rf: 1 }));
    await send(1, 'admin/topics:batch', { topics });
    await send(1, 'admin/topics?wait=ready', { name: 'warehouse.scans', rf: 1 });
    await topic('warehouse.stock', 2);
    await send(1, 'topics/warehouse.scans/publish', { records: [{ value: 1 }] });
    await send(1, 'topics/warehouse.stock/publish', { records: Array.from({ length: 100 }, () => ({ value: randomBytes(500).toString('hex') })) });
    const hostile = 'z<img src=x onerror=alert(1)>';
    const audits = Array.from({ length: 55 }, (_, at) => `audit-${String(at).padStart(2, '0')}`);
    await Promise.all(audits.map((group) => send(1, `groups/${group}`, { topic: 'warehouse.scans' }, 'PATCH')));
    await send(1, `groups/${encodeURIComponent(hostile)}`, { topic: 'warehouse.stock' }, 'PATCH');

    // The page comes from a broker that survives, and that has to ask another one about `warehouse.scans`.
    const { leader } = await (await fetch(`${cluster.url(1)}/admin/topics/warehouse.scans`)).json();
    const page = await open(leader === 1 ? 2 : 1, 'topics');
    const search = page.getByPlaceholder('Filter…');
    const shows = (name, ...first) => eventually(`${name} begins with ${first}`, async () => (await column(page, name)).slice(0, first.length).join('\n') === first.join('\n'));
    await page.getByText('1–50 of 400').waitFor();
    await page.getByRole('button', { name: 'Next' }).click();
    await page.getByText('51–100 of 400').waitFor();

    await sortBy(page, 'Size');
    await page.getByText('1–50 of 400').waitFor();
    await shows('Topic', 'warehouse.stock', 'warehouse.scans');
    await shows('Offsets', '100', '1', '0');
    await shows('Groups', hostile, 'audit-00, audit-01, audit-02 and 52 more', 'none');
    const [stock, scans, unused] = await column(page, 'Size');
    assert.ok(stock.endsWith(' KiB') && parseFloat(stock) > 48 && parseFloat(stock) < 150, `${stock} for one replica of 100 kB`);
    assert.match(scans, /^[1-9]\d* B$/);
    assert.equal(unused, '0 B');
    assert.equal(await page.locator('main img').count(), 0);
    await capture(page, 'topics-400');

    await search.fill('EVENTS-39');
    assert.deepEqual((await column(page, 'Topic')).sort(), topics.slice(390).map(({ name }) => name).sort());
    await search.fill('scans');
    await follow(page, 'warehouse.scans');
    await follow(page, 'groups');
    await page.getByText('1–50 of 55').waitFor();
    await shows('Lag', '1');
    await capture(page, 'topic-groups');

    await follow(page, 'Groups');
    await page.getByText('1–50 of 56').waitFor();
    await shows('Lag', '100', '1');
    await sortBy(page, 'Group');
    await shows('Group', 'audit-00');
    await sortBy(page, 'Group');
    await shows('Group', hostile, 'audit-54');
    await capture(page, 'groups-56');

    await follow(page, 'Topics');
    await search.fill('warehouse');
    await cluster.kill(leader);
    await shows('State', '1 without leader');
    await shows('Size', '–');
    await shows('Offsets', '–', '100');
    for (const direction of ['descending', 'ascending']) {
      await sortBy(page, 'Size');
      assert.deepEqual(await column(page, 'Topic'), ['warehouse.stock', 'warehouse.scans'], `an unknown size is last in ${direction} order`);
    }
    await capture(page, 'topics-broker-down');
  } finally {
    await closePages();
    await cluster.close();
    asked = asked.filter((url) => !cluster.urls.includes(new URL(url).origin));
    cluster = usual;
  }
});

test('ten thousand topics are loaded in one request, and searched, sorted and paged without another', async (t) => {
  for (let from = 0; from < 10_000; from += 500) {
    const topics = Array.from({ length: 500 }, (_, at) => ({ name: `many-${String(from + at).padStart(5, '0')}`, rf: 1 }));
    // So many at once may cost the controller its office. Asked again they are there, or are made.
    await eventually(`topics from ${from} on`, () => send(1, 'admin/topics:batch', { topics }).catch(() => null));
  }
  const page = await open(1, 'topics');
  await page.getByText(/^1–50 of 10,0\d\d$/).waitFor();
  const requests = () => asked.filter((url) => /\/(topics|groups)($|[/?])/.test(url.split('#')[0])).length;
  const loads = requests();
  const created = await rowsCreated(t, page, async () => {
    await page.getByPlaceholder('Filter…').fill('y-0999');
    await page.getByRole('link', { name: 'many-09999' }).waitFor();
    await page.getByPlaceholder('Filter…').fill('');
    await page.getByRole('button', { name: 'Next' }).click();
    await page.getByRole('link', { name: 'many-00060' }).waitFor();
    await sortBy(page, 'Topic');
    await page.getByRole('link', { name: 'many-09999' }).waitFor();
  });
  assert.ok(created > 0 && created <= 50, `${created} rows`);
  assert.equal(requests(), loads);

  const [response] = await Promise.all([page.waitForResponse('**/ui/topics'), page.getByRole('button', { name: 'Refresh' }).click()]);
  const size = (await response.body()).length;
  assert.ok(size < 2_000_000, `a response of ${size} bytes`);
  assert.equal(requests(), loads + 1);
});

test('where brokers ask who looks, a ticket opens the page, and its streams too', async () => {
  const open = cluster;
  cluster = await Cluster.start(1, { PUBSUB_AUTH: 'on' });
  try {
    const page = await newPage();
    page.on('request', (request) => asked.push(request.url()));
    await page.goto(`${cluster.url(1)}/ui/`);
    await page.getByLabel('Ticket').fill('pstt_wrong');
    await page.getByRole('dialog').getByRole('button', { name: 'Sign in' }).click();
    await page.getByText('was not signed with this cluster').waitFor();
    await page.getByLabel('Ticket').fill(cluster.ticket());
    await page.getByRole('dialog').getByRole('button', { name: 'Sign in' }).click();
    await page.getByText('1 broker', { exact: true }).waitFor();
    const opened = () => new Promise((done) => Object.assign(new EventSource('../admin/events'), { onopen: () => done(true), onerror: () => done(false) }));
    assert.equal(await page.evaluate(opened), true, 'an EventSource has the cookie');
    const grant = { service_accounts: ['shop/web'], topics: ['orders'], allow: ['publish'] };
    await page.evaluate((body) => fetch('../admin/grants/shop', { method: 'PUT', headers: { 'content-type': 'application/json' }, body }), JSON.stringify(grant));
    await follow(page, 'Access');
    await page.getByRole('cell', { name: 'shop/web' }).waitFor();
    assert.equal(await page.evaluate(() => document.cookie), '', 'no script reads the ticket');
    await page.close();
    assert.ok(asked.every((url) => !url.includes('pstt_')), 'no address has the ticket');
    asked = [];
  } finally {
    await cluster.close();
    cluster = open;
  }
});

test('a team sees its own topics and groups, and why others are refused', async () => {
  const open = cluster;
  cluster = await Cluster.start(1, { PUBSUB_AUTH: 'on' });
  try {
    const headers = { authorization: `Bearer ${cluster.ticket()}`, 'content-type': 'application/json' };
    const token = 'pst_of-the-shop-team-0123456789';
    const tokens = [{ sha256: createHash('sha256').update(token).digest('hex') }];
    for (const [method, path, body] of [
      ['PUT', 'admin/grants/shop', { tokens, topics: ['orders'], groups: ['packers'], allow: ['read'] }],
      ['POST', 'admin/topics?wait=ready', { name: 'orders' }],
      ['POST', 'admin/topics?wait=ready', { name: 'salaries' }],
      ['PATCH', 'groups/packers', { topic: 'orders' }],
      ['PATCH', 'groups/packers', { topic: 'salaries' }],
      ['PATCH', 'groups/auditors', { topic: 'orders' }],
      ['POST', 'topics/salaries/publish', { records: [{ value: 1 }] }],
    ]) {
      const response = await fetch(`${cluster.url(1)}/${path}`, { method, headers, body: JSON.stringify(body) });
      assert.ok(response.ok, await response.text());
    }
    const page = await newPage({ expectsRefusals: true });
    await page.goto(`${cluster.url(1)}/ui/`);
    await page.getByLabel('Ticket').fill(token);
    await Promise.all([page.waitForEvent('load'), page.getByRole('dialog').getByRole('button', { name: 'Sign in' }).click()]);
    await page.getByRole('link', { name: 'orders' }).waitFor();
    assert.equal(await page.getByRole('link', { name: 'salaries' }).count(), 0);
    assert.deepEqual(await column(page, 'Groups'), ['packers']);
    const listed = (path) => page.evaluate(async (url) => (await fetch(url)).json(), path);
    assert.doesNotMatch(JSON.stringify([await listed('topics'), await listed('groups')]), /salaries|auditors/);
    assert.deepEqual((await listed('groups?topic=salaries')).groups, []);
    assert.equal(await page.getByRole('button', { name: 'Create a topic' }).count(), 0);
    await follow(page, 'orders');
    await page.getByText('No records yet.', { exact: true }).waitFor();
    assert.equal(await page.getByLabel('Value').count(), 0, 'a reader gets no publish form');
    await follow(page, 'Groups');
    await page.getByRole('link', { name: 'packers' }).waitFor();
    assert.deepEqual(await column(page, 'Lag'), ['0'], 'lag in a hidden topic is not counted');
    for (const view of ['topics/salaries', 'groups/payroll']) {
      await visit(page, view);
      await page.locator('.empty').getByText(view.split('/')[1]).waitFor();
    }
    assert.equal(await page.locator('#lost').isVisible(), false, 'a refusal is no outage');
    await page.close();
  } finally {
    await cluster.close();
    cluster = open;
  }
});

test('Kafka groups with client-side assignment and with the consumer protocol appear here, in the CLI and in the lag metric', async () => {
  const [usual, port, consumers] = [cluster, await freePort(), []];
  cluster = await Cluster.start(1, { PUBSUB_KAFKA_PORT: String(port) });
  const describe = (group) => execFileSync(program(), ['group', 'describe', group], { env: { PUBSUB_BROKERS: cluster.url(1) }, encoding: 'utf8' });
  function consumer(groupId, options) {
    // Member ids are as long as those of Kafka Streams.
    consumers.push(new Consumer({ clientId: 'x'.repeat(80), groupId, bootstrapBrokers: [`127.0.0.1:${port}`], ...options }));
    consumers.at(-1).topics.track('lines');
    return consumers.at(-1);
  }
  // Without heartbeats, a member does not learn of a rebalance, which therefore lasts until the test ends it.
  const custom = { protocols: [{ name: 'custom', version: 1 }], heartbeatInterval: 290_000, sessionTimeout: 300_000, rebalanceTimeout: 600_000 };
  try {
    await topic('lines');
    await send(1, 'topics/lines/publish', { records: Array.from({ length: 1_000 }, (_, value) => ({ value })) });
    for (const [group, options, kind] of [
      ['own', custom, 'client-side assignment (consumer/custom)'],
      ['modern', { groupProtocol: 'consumer' }, 'consumer protocol (KIP-848)'],
    ]) {
      const member = consumer(group, options);
      await member.consume({ topics: ['lines'], autocommit: false });
      await eventually('the member has its partition', () => member.assignments?.length);
      await member.commit({ offsets: [{ topic: 'lines', partition: 0, offset: 300n, leaderEpoch: -1 }] });

      const page = await open(1, 'groups');
      await follow(page, page.getByRole('row', { name: `${group} consumers 1 700` }).getByRole('link'));
      await page.getByText(`1 member · lag 700 · ${kind}`).waitFor();
      await page.getByRole('row', { name: `lines 0 300 1,000 700 ${member.memberId}` }).waitFor();
      await page.getByRole('row', { name: `${member.memberId} lines/0` }).waitFor();
      const lines = await page.locator('td.number span').evaluateAll((all) => all.map((span) => span.getClientRects().length));
      assert.deepEqual(lines, [1, 1, 1, 1], 'a long member id does not make numbers wrap');

      const described = describe(group).replace(/ +/g, ' ');
      assert.ok(described.includes(`, ${kind}\n`) && described.includes(`lines 0 299 300 1000 700 ${member.memberId}`), described);
      const series = `pubsub_group_lag{group="${group}",topic="lines"} 700\n`;
      await eventually(series, async () => (await (await fetch(`${cluster.url(1)}/metrics`)).text()).includes(series));
    }

    const joined = consumer('own', custom).joinGroup({});
    const page = await open(1, 'groups/own');
    await page.getByRole('cell', { name: 'rebalancing' }).waitFor();
    assert.doesNotMatch(await page.locator('main').innerText(), /stuck|standby/);
    assert.match(describe('own'), /, rebalancing\n/);
    await consumers[0].close(true);
    await joined;
    await page.getByRole('cell', { name: /behind|no progress/ }).waitFor();
  } finally {
    await closePages();
    await Promise.allSettled(consumers.map((consumer) => consumer.close(true)));
    await cluster.close();
    asked = asked.filter((url) => !url.startsWith(cluster.url(1)));
    cluster = usual;
  }
});
