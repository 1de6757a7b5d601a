// The console shows what is true. Each test takes one kind of mistake to every screen where it can occur.

import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { after, test } from 'node:test';
import { administrator, HOUR_MS, numbered } from './administrator.js';
import { button, Cluster, cell, column, eventually, press, sees, useBrowser } from './setup.js';
import { capture, follow, visit } from './views.js';

/** @typedef {import('playwright-core').Page} Page */

const LONG = `shop.${'long'.repeat(45)}`;
const REASON = 'the payment provider rejected the card, because the billing address does not match its records';
const MEMBER_TOKEN = 'pst_of-a-member-of-the-shop-0123456789';
/** Each key as it is listed, and its bytes. Brokers can filter by the first, by the start of the second, and not by the others. */
const BINARY_KEYS = { '00 00 00 2a': [0, 0, 0, 42], '00 00 00 ff': [0, 0, 0, 255], 'ff fe': [255, 254], '0x9c': [156] };

/** Every screen, with a text that it shows once it has loaded. */
const SCREENS = {
  '': 'Broker 3',
  topics: 'prices',
  [`topics/${LONG}`]: 'order-1',
  [`topics/${LONG}/search`]: 'Brokers search',
  [`topics/${LONG}/delayed`]: 'order-1',
  [`topics/${LONG}/keys`]: 'Show history',
  [`topics/${LONG}/partitions`]: 'Broker ',
  [`topics/${LONG}/groups`]: 'work queue',
  [`topics/${LONG}/settings`]: 'Retention groups',
  [`topics/${LONG}/record/0/0`]: 'Record 0:0',
  'topics/prices/keys': 'Look up',
  groups: 'hung',
  'groups/hung': 'prices/0',
  [`groups/${LONG}`]: 'Idle workers',
  [`groups/${LONG}/jobs`]: 'awaiting retry 1',
  [`groups/${LONG}/dead-letters`]: REASON,
  [`groups/${LONG}/settings`]: 'Keys take turns',
  tenants: 'shop.',
  access: 'billing/worker',
};

useBrowser();
const cluster = await Cluster.start(3, { PUBSUB_AUTH: 'on' });
after(() => cluster.close());
const { api, everywhere, topic, take, deadLetter, open } = administrator(cluster);
await populate();

async function populate() {
  const binary = Object.values(BINARY_KEYS).map((bytes) => ({ key: Buffer.from(bytes).toString('base64'), key_encoding: 'base64', value: 'AP9B', value_encoding: 'base64' }));
  const long = { key: LONG, value: { note: LONG } };
  const others = [{ key: 'text', value: 'null', headers: { origin: 'Warehouse "7"' } }, { key: 'json', value: null, json_null: true }];
  await Promise.all([topic(LONG, [long, ...numbered(3), ...binary, ...others], { index_keys: true }), topic('prices', binary, { compact: true }), topic('quiet', [])]);

  // Brokers need 30 s to report that this consumer and this queue are stuck. The other tests run meanwhile.
  const member = { topic: 'prices', group_id: 'hung', consumer_id: LONG };
  await api('POST', 'subscribe', member);
  await api('POST', 'commit', { ...member, offset: 0 });
  // Heartbeats fail once the brokers are down.
  setInterval(() => api('POST', 'subscribe', member).catch(() => {}), 2_000).unref();
  await api('PATCH', `groups/${LONG}`, { topic: LONG, ack_wait_ms: HOUR_MS });
  await deadLetter(LONG, LONG, 2, REASON);
  await api('POST', 'ack', { topic: LONG, group_id: LONG, retry: (await take(LONG, LONG, 2)).slice(1), reason: REASON, delay_ms: HOUR_MS });
  await api('PATCH', 'groups/idle', { topic: 'quiet', ack_wait_ms: HOUR_MS });
  await api('POST', `topics/${LONG}/publish?delay_ms=${HOUR_MS}`, { records: [long, ...numbered(600), ...binary] });

  const tokens = [{ sha256: createHash('sha256').update(MEMBER_TOKEN).digest('hex') }];
  await api('PUT', 'admin/tenants/shop', { members: { tokens }, quotas: { partitions: 100, stored_bytes: 2 ** 30, read_bytes_per_second: 2 ** 30 } });
  await api('PUT', 'admin/grants/readers', { tokens, service_accounts: ['billing/worker'], topics: ['prices', LONG], groups: ['hung'], allow: ['read'] });
  await everywhere('admin/topics/prices', MEMBER_TOKEN);
}

/** Waits until the page's content has a text. @param {Page} page @param {string} text */
async function shows(page, text) {
  const isShown = await eventually(text, async () => (await content(page)).includes(text)).catch(() => false);
  if (!isShown) assert.fail(`${page.url()} should show: ${text}\nIt shows: ${await content(page)}`);
}

/** @param {Page} page */
const content = async (page) => (await page.locator('main').innerText()).replace(/\s+/g, ' ');

/** Shows a view in a page that may already be there. @param {Page} page @param {string} view */
async function go(page, view) {
  if (new URL(page.url()).hash !== `#/${view}`) await visit(page, view);
}

/** Opens views as tabs of one session, so that they all see the same event. @param {string[]} views */
async function openTabs([first, ...others], broker = 1) {
  const pages = [await open(broker, first)];
  for (const view of others) {
    const page = await pages[0].context().newPage();
    await page.goto(new URL(`#/${view}`, pages[0].url()).href);
    pages.push(page);
  }
  return pages;
}

/** Enters a text into a field, or chooses it. @param {Page} page @param {string} selector @param {string} text */
async function enter(page, selector, text) {
  const field = page.locator(`main ${selector}`).first();
  if (selector.startsWith('select')) return void (await field.selectOption(text));
  await field.fill(text);
  await field.press('Enter');
}

/** Runs in the page, and returns the short words that take several lines. @param {Element[]} cells */
function brokenWords(cells) {
  const words = cells.filter((cell) => /^\w{2,14}$/.test(cell.textContent));
  const broken = words.filter((cell) => {
    const range = document.createRange();
    range.selectNodeContents(document.createTreeWalker(cell, NodeFilter.SHOW_TEXT).nextNode() ?? cell);
    return new Set([...range.getClientRects()].map(({ top }) => top)).size > 1;
  });
  return broken.map((cell) => cell.textContent);
}

test('every screen fits long names, and gives its width to the texts that need it', async () => {
  const page = await open(1, '');
  for (const [view, text] of Object.entries(SCREENS)) {
    await go(page, view);
    await shows(page, text);
    await capture(page, `screen-${view.replace(LONG, 'long').replaceAll('/', '-')}`);

    assert.deepEqual(await page.locator('td[data-name]').evaluateAll(brokenWords), [], view);
    for (const reason of await page.getByRole('cell', { name: REASON }).all()) {
      const { width = 0 } = (await reason.boundingBox()) ?? {};
      assert.ok(width >= 220, `a reason has ${width} px in ${view}`);
    }
  }

  for (const [offset, type] of [[8, 'Text value'], [9, 'JSON value']]) {
    await visit(page, `topics/${LONG}/record/0/${offset}`);
    await shows(page, `${type} null`);
  }
});

/** Every filter: its view, its field, a text that nothing matches, and what the page then says. */
const FILTERS = [
  ['topics', '[type="search"]', 'absent', 'No topic matches “absent”.'],
  ['groups', '[type="search"]', 'absent', 'No group matches “absent”.'],
  ['tenants', '[type="search"]', 'absent', 'No tenant matches “absent”.'],
  ['access', '[type="search"]', 'absent', 'No grant matches “absent”.'],
  [`topics/${LONG}`, '[type="search"]', 'absent', 'No loaded record matches “absent”.'],
  [`topics/${LONG}`, '[name="from"]', '999', 'No records from this start on.'],
  [`topics/${LONG}/search`, '[name="key"]', 'absent', 'Finished: no record matches.'],
  [`topics/${LONG}/delayed`, '[type="search"]', 'absent', 'No delayed record matches the key “absent”.'],
  [`topics/${LONG}/keys`, '[name="key"]', 'absent', 'No record matches the key “absent”.'],
  [`topics/${LONG}/groups`, '[type="search"]', 'absent', 'No group matches “absent”.'],
  ['topics/prices/keys', '[name="key"]', 'absent', 'No record matches the key “absent”.'],
  [`groups/${LONG}/jobs`, 'select', 'dead_lettering', 'No job matches the state “dead-lettering”.'],
  [`groups/${LONG}/dead-letters`, '[type="search"]', 'PAYMENT', 'No pending dead letter matches the reason “PAYMENT”, which is case-sensitive.'],
  ['topics/sparse', '[type="number"]', '1', 'Partition 1 has no records.'],
];

test('every filter without a match says so, and Back restores it', async () => {
  await topic('sparse', [], { partitions: 2 });
  await api('POST', 'topics/sparse/publish?partition=0', { value: 1 });
  const page = await open(1, 'nowhere');
  for (const [view, field, text, message] of FILTERS) {
    await visit(page, view);
    await enter(page, field, text);
    await shows(page, message);

    await visit(page, 'nowhere');
    await page.goBack();
    await shows(page, message);
    assert.equal(await page.locator(`main ${field}`).first().inputValue(), text, view);
    await visit(page, 'nowhere');
  }
});

test('what a screen shows can be searched for, and what it does not show does not match', async () => {
  const page = await open(1, '');
  const keys = () => page.locator('.tail td:nth-child(3), td[data-name="Key"], .found dl > :nth-child(2) dd').allTextContents();
  /** @param {string} field @param {string} text @param {string[]} expected */
  async function finds(field, text, expected) {
    await enter(page, field, text);
    await eventually(`${page.url()} finds ${expected} for ${text}`, async () => String((await keys()).sort()) === String(expected));
  }

  for (const view of [`${LONG}/search`, `${LONG}/keys`, 'prices/keys', `${LONG}/delayed`, LONG]) {
    await visit(page, `topics/${view}`);
    for (const key of Object.keys(BINARY_KEYS)) await finds('#search', key, [key]);
  }
  await finds('#search', 'ORIGIN warehouse "7"', ['text']);
  await finds('#search', '"n": 2', ['order-2']);
  for (const hidden of ['ts_ms', 'AP9B']) {
    await finds('#search', hidden, []);
    await finds('#search', '0:9', ['json']);
  }
  await visit(page, `topics/${LONG}/search`);
  await finds('[name="value"]', '00 FF 41', Object.keys(BINARY_KEYS).sort());

  for (const [view, text, name, expected] of [['topics', 'HUNG', 'Topic', 'prices'], ['groups', 'Consumers', 'Group', 'hung'], ['access', 'Billing/', 'Grant', 'readers']]) {
    await visit(page, view);
    await enter(page, '#search', text);
    await eventually(`${view} finds ${expected}`, async () => String(await column(page, name)) === expected);
  }
});

test('no record is left out without a way to reach it', async () => {
  await Promise.all([topic('large', []), topic('resumed', numbered(1)), topic('wide', [], { partitions: 60, rf: 1 })]);
  for (let batch = 0; batch < 3; batch += 1) await api('POST', 'topics/large/publish', { records: Array(50).fill({ value: 'x'.repeat(50_000) }) });
  await api('POST', 'topics/wide/publish?partition=57', { records: numbered(20) });
  const page = await open(1, 'topics/large');
  const offsets = () => page.locator('.tail td:nth-child(2)').allTextContents();

  /** Presses a button until it is gone, and returns how many different records were shown. @param {string} name */
  async function countAll(name) {
    const seen = new Set(await offsets());
    while (await button(page, name).isVisible()) {
      await press(page, name);
      await page.locator('main button[aria-disabled]').waitFor({ state: 'detached' });
      for (const offset of await offsets()) seen.add(offset);
    }
    return seen.size;
  }

  await sees(page, 'Live, newest first');
  assert.equal(await countAll('Show older'), 150);
  await enter(page, '[name="from"]', '0');
  await sees(page, 'History');
  assert.equal(await countAll('Next'), 150);

  await visit(page, 'topics/resumed');
  await cell(page, '0:0').waitFor();
  await press(page, 'Pause');
  await api('POST', 'topics/resumed/publish', { records: numbered(121) });
  await press(page, 'Resume');
  await cell(page, '0:121').waitFor();
  assert.equal(await countAll('Show older'), 122);
  // The page keeps 1,000 records, and must load the others again.
  await api('POST', 'topics/resumed/publish', { records: numbered(1_000) });
  await cell(page, '0:1121').waitFor();
  assert.equal(await countAll('Show older'), 1_122);

  await visit(page, 'topics/wide');
  await sees(page, 'Live, newest first');
  assert.equal(await countAll('Show older'), 20);
  await enter(page, '[name="from"]', '0');
  await sees(page, 'History');
  assert.equal(await countAll('Next'), 20);
  for (const name of ['large', 'wide']) await api('DELETE', `admin/topics/${name}`);
});

test('settings follow changes made elsewhere, and an entered value is saved even if the form began with it', async () => {
  await topic('tuned', [], { retention_ms: HOUR_MS });
  await api('PATCH', 'groups/tuners', { topic: 'tuned', max_attempts: 5 });
  const forms = [
    { path: 'admin/topics/tuned', edited: 'retention_ms', typed: '1h', value: HOUR_MS, elsewhere: { retention_ms: 2 * HOUR_MS, index_keys: true }, checkbox: 'Index keys' },
    { path: 'groups/tuners', edited: 'max_attempts', typed: '5', value: 5, elsewhere: { topic: 'tuned', max_attempts: 9, fair: true }, checkbox: 'Keys take turns' },
  ];
  const pages = await openTabs(['topics/tuned/settings', 'groups/tuners/settings']);

  for (const [at, { path, edited, typed, value, elsewhere, checkbox }] of forms.entries()) {
    const page = pages[at];
    await page.locator(`[name="${edited}"]`).fill(typed);
    await api('PATCH', path, elsewhere);
    await page.getByRole('checkbox', { name: checkbox, checked: true }).waitFor();
    await sees(page, 'was changed elsewhere');
    await press(page, 'Save');
    await sees(page, 'Saved.');

    const { config, work } = await api('GET', path);
    const stored = config ?? work[0];
    assert.deepEqual([stored[edited], stored.index_keys ?? stored.fair], [value, true]);
  }
  await pages[0].getByRole('link', { name: 'keys' }).waitFor();
});

test('partitions that are added elsewhere are offered, and what was typed stays', async () => {
  await topic('growing', numbered(1));
  const pages = await openTabs(['topics/growing', 'topics/growing/search']);
  const [records, search] = pages;
  for (const page of pages) await page.locator('[name="value"]').fill('draft');
  await cell(records, '0:0').waitFor();
  for (const page of pages) assert.equal(await page.locator('[name="partition"]:visible').count(), 0);

  await api('PATCH', 'admin/topics/growing', { partitions: 3 });
  for (const page of pages) {
    await shows(page, '3 partitions');
    assert.equal(await page.locator('[name="value"]').inputValue(), 'draft', page.url());
  }

  await records.getByText('Headers, partition').click();
  await records.locator('.aside [name="partition"]').fill('2');
  await press(records, 'Publish');
  await cell(records, '2:0').waitFor();
  await enter(records, '[name="partition"]', '1');
  await shows(records, 'Partition 1 has no records.');
  await enter(search, '[name="partition"]', '2');
  await shows(search, 'Finished: 1 matching record.');
});

test('nothing of a deleted topic or group stays on its pages', async () => {
  await topic('brief', [{ key: 'former', value: 'former' }], { index_keys: true });
  await api('POST', `topics/brief/publish?delay_ms=${HOUR_MS}`, { key: 'former', value: 1 });
  await api('PATCH', 'groups/passing', { topic: 'quiet' });
  const views = ['', '/search', '/keys', '/delayed', '/record/0/0', '/settings'].map((tab) => `topics/brief${tab}`);
  const pages = await openTabs([...views, 'groups/passing', 'groups/passing/dead-letters']);
  const [topicPages, groupPages] = [pages.slice(0, views.length), pages.slice(views.length)];
  const [records, search, keys, , linked, settings] = topicPages;
  for (const page of [search, keys]) await enter(page, '[name="key"]', 'former');
  for (const page of topicPages.slice(0, -1)) await page.locator('td, dd').getByText('former').first().waitFor();
  await press(settings, 'Delete the topic…');
  for (const page of groupPages) await button(page, 'Pause').waitFor();

  // This page does not learn of the change, like one in the moment before its next refresh.
  await linked.route('**/admin/topics/brief?*', (route) => route.abort());
  await sees(linked, 'Not updated since');
  await api('DELETE', 'admin/topics/brief');
  await topic('brief', [{ value: 'new' }, { value: 'newer' }], { index_keys: true });
  await api('DELETE', 'groups/passing');
  await press(linked, 'Download value');
  await sees(linked, 'This record no longer exists');
  await linked.unrouteAll({ behavior: 'ignoreErrors' });

  for (const page of topicPages) {
    await sees(page, 'This topic was deleted and recreated');
    assert.equal(await page.locator('td, dd').getByText('former').count(), 0, page.url());
  }
  await cell(records, '"newer"').waitFor();
  assert.equal(await settings.getByRole('dialog').count(), 0);

  await api('DELETE', 'admin/topics/brief');
  for (const page of pages) {
    await page.locator('.empty', { hasText: /Topic not found|does not exist/ }).waitFor();
    assert.equal(await page.locator('main :is(button, a, input, table):visible').count(), 0, page.url());
  }
});

test('signing out, or losing the session, empties every tab', async () => {
  const views = ['', `topics/${LONG}`, `groups/${LONG}/dead-letters`];
  const pages = await openTabs(views);
  for (const [at, page] of pages.entries()) await shows(page, SCREENS[views[at]]);
  await press(pages[2], 'Discard 0:0');
  // A hidden tab sends no requests.
  await pages[1].evaluate(() => Object.defineProperty(document, 'hidden', { value: true }));
  const expiring = await open(1, 'tenants');
  await shows(expiring, SCREENS.tenants);

  await press(pages[0], 'Sign out');
  await expiring.context().clearCookies();
  for (const page of [...pages, expiring]) {
    await shows(page, 'Sign in to see this page.');
    await page.getByLabel('Ticket or token').waitFor();
    assert.equal(await page.locator('main table').count(), 0);
    assert.equal(await page.getByRole('dialog').count(), 1);
  }
});

test('a double click acts once, however soon the broker responds', async () => {
  await topic('clicks', numbered(46));
  await deadLetter('clicks', 'clickers', 45, 'failed');
  await api('POST', 'ack', { topic: 'clicks', group_id: 'clickers', retry: await take('clicks', 'clickers', 1), delay_ms: HOUR_MS });
  const page = await open(1, 'topics/clicks');
  // Each change begins by looking for a live broker, within its click. So this count is final once a click has returned.
  const changes = await page.evaluateHandle(() => {
    const [counter, send] = [{ count: 0 }, fetch];
    window.fetch = (url, options) => {
      if (String(url).endsWith('/livez')) counter.count += 1;
      return send(url, options);
    };
    return counter;
  });

  /** Clicks twice, with the outcome between the clicks. @param {string} name @param {string | RegExp} outcome */
  async function doubleClick(name, outcome) {
    await changes.evaluate((counter) => Object.assign(counter, { count: 0 }));
    await press(page, name);
    await sees(page, outcome);
    await page.mouse.down({ clickCount: 2 });
    await page.mouse.up({ clickCount: 2 });
    assert.equal(await changes.evaluate(({ count }) => count), 1, name);
  }

  await page.getByLabel('Value').fill('1');
  await doubleClick('Publish', 'Stored at 0:46.');
  await visit(page, 'groups/clickers/jobs');
  await doubleClick('Pause', 'Paused: workers get no jobs');
  await doubleClick('Retry now: 0:45', '1 job released');
  await doubleClick('Retry all now', /\d jobs? released/);
  await visit(page, 'groups/clickers/dead-letters');
  await doubleClick('Redrive 0:0', 'Redrove 0:0.');
  await doubleClick('Redrive 0:1', 'Redrove 0:1.');

  // Two separate presses, the second while the first is still working.
  await press(page, 'Select all');
  await sees(page, '43 selected');
  await changes.evaluate((counter) => Object.assign(counter, { count: 0 }));
  await button(page, 'Redrive selected').evaluate((/** @type {HTMLElement} */ element) => [element.click(), element.click()]);
  await sees(page, '43 of 43 dead letters redriven.');
  assert.equal(await changes.evaluate(({ count }) => count), 1);

  await press(page, 'Redrive all…');
  await doubleClick('Redrive all', 'Done.');
});

test('errors stay, and are worded for the console', async () => {
  await topic('noisy', []);
  const page = await open(1, 'topics/noisy');
  await sees(page, 'No records yet');
  await enter(page, '[name="from"]', 'yesterday');
  // The page has been drawn again once it shows a new record.
  await api('POST', 'topics/noisy/publish', { value: 1 });
  await cell(page, '0:0').waitFor();
  assert.match(await content(page), /use earliest, latest, an offset/i);

  /** @param {string} name */
  async function refusal(name) {
    await press(page, name);
    const message = await page.locator('output.bad').innerText();
    assert.doesNotMatch(message, /^\W|(GET|POST|PATCH|DELETE) \//);
    return message;
  }
  await visit(page, 'topics/noisy/settings');
  await page.getByLabel('Minimum in-sync').fill('7');
  await refusal('Save');
  await visit(page, 'groups/idle/settings');
  await page.getByLabel('Backoff jitter').fill('500');
  await refusal('Save');
  await visit(page, 'topics');
  await press(page, 'Create a topic');
  await page.getByLabel('Name', { exact: true }).fill('no spaces');
  await refusal('Create');
  await page.getByLabel('Name', { exact: true }).fill('noisy');
  await page.getByLabel('Partitions', { exact: true }).fill('2');
  assert.match(await refusal('Create'), /change it in its settings$/);

  // The third must neither show `noisy`, nor get its text into the suggested command.
  const addresses = { 'topics/100%': 'Topic not found', 'groups/100%': 'does not exist', 'topics/noisy%3Fx': 'pubsub topic create NAME', 'topics/noisy/record/x': 'needs a partition', '%': 'Page not found' };
  for (const [view, text] of Object.entries(addresses)) {
    await visit(page, view);
    await shows(page, text);
  }
});

test('every dialog fits long names, and closes when the user leaves its page', async () => {
  const page = await open(1, 'tenants');
  const dialogs = [
    ['topics', 'Create a topic'],
    [`topics/${LONG}/settings`, 'Purge records…'],
    [`topics/${LONG}/settings`, 'Delete the topic…'],
    [`topics/${LONG}/delayed`, 'Cancel all…'],
    [`topics/${LONG}/delayed`, '{"n":1}'],
    [`groups/${LONG}`, 'Reset…'],
    [`groups/${LONG}`, 'Delete…'],
    [`groups/${LONG}`, 'Replay…'],
    [`groups/${LONG}/jobs`, '0:3'],
    [`groups/${LONG}/dead-letters`, 'Redrive all…'],
    [`groups/${LONG}/dead-letters`, 'Discard 0:0'],
  ];
  await page.setViewportSize({ width: 390, height: 800 });
  for (const [view, name] of dialogs) {
    await visit(page, view);
    await press(page, name);
    await page.getByText('Computing the effect').waitFor({ state: 'detached' });
    assert.ok(await page.getByRole('dialog').evaluate((dialog) => dialog.scrollWidth <= dialog.clientWidth), `${name} overflows`);
    const field = page.locator('dialog input:visible').first();
    const first = (await field.count()) ? field : button(page, 'Close');
    assert.ok(await first.evaluate((element) => element === document.activeElement), `${name} starts at its first field, or else at Close`);
    await page.goBack();
    await page.getByRole('heading', { name: 'Tenants' }).waitFor();
    assert.equal(await page.getByRole('dialog').count(), 0, name);
  }
});

test('compaction, the records of jobs, dead letters without workers, and a member’s permissions are shown', async () => {
  const page = await open(1, 'topics');
  await press(page, 'Create a topic');
  await page.getByLabel('Name', { exact: true }).fill('states');
  await page.getByLabel('Compacted').check();
  await press(page, 'Create');
  // These are called offsets, because compaction leaves fewer records.
  await sees(page, '0 offsets · compacted');

  await visit(page, `groups/${LONG}/jobs`);
  await shows(page, '0:2 order-1 {"n":1} in flight');

  await topic('abandoned', numbered(3));
  await deadLetter('abandoned', 'gone', 2, 'failed');
  for (const view of ['groups', 'topics/abandoned/groups']) {
    await visit(page, view);
    await page.getByRole('row', { name: /^gone .* 2 no consumer for abandoned\/0$/ }).waitFor();
  }

  const member = await open(1, 'access', MEMBER_TOKEN);
  for (const row of ['shop.* topic publish, read, manage', 'prices topic read', 'hung group read']) await shows(member, row);
  await capture(member, 'own-permissions');
  await follow(member, 'Topics');
  await follow(member, 'prices');
  await sees(member, 'compacted · you may read');
});

test('the list of topics marks those that are compacted', async () => {
  const page = await open(1, 'topics');
  await page.getByRole('row', { name: /^prices .* in sync · compacted$/ }).waitFor();
  await page.getByRole('row', { name: /^quiet .* in sync$/ }).waitFor();
  await enter(page, '#search', 'compacted');
  const names = await column(page, 'Topic');
  assert.deepEqual([names.includes('prices'), names.includes('quiet')], [true, false]);
});

test('brokers decide what is stuck, so a new page knows it, and a quiet time does not count', async () => {
  const page = await open(1, 'groups/idle');
  await cell(page, 'up to date').waitFor();
  await page.clock.setFixedTime(Date.now() + 40_000);
  await api('POST', 'topics/quiet/publish', { value: 1 });
  await take('quiet', 'idle', 1);
  await cell(page, 'behind').waitFor();

  for (const group of ['hung', LONG]) {
    await eventually(`${group} is stuck`, async () => (await api('GET', `groups/${group}`)).partitions[0].stalled_ms, 90_000);
  }
  for (const view of ['groups', 'topics/prices/groups', 'groups/hung', `groups/${LONG}`, `groups/${LONG}/jobs`]) {
    await visit(page, view);
    await sees(page, /stuck: no progress for \d/i);
  }
});

// The last test, because it leaves the cluster without a majority.
test('with two of three brokers down, no screen looks healthy', async () => {
  const before = await openTabs(['topics/prices', 'groups/idle']);
  await sees(before[0], 'Live');
  await sees(before[1], 'Running');
  const [page, member] = [await open(1, ''), await open(1, 'topics', MEMBER_TOKEN)];
  await sees(member, 'in sync');

  // A broker that is down stays among the in-sync replicas that a topic cannot do without.
  await api('POST', 'admin/topics?wait=ready', { name: 'shop.strict', rf: 3, min_isr: 3, owner_id: 1 });
  await cluster.kill(3);
  await sees(member, 'rejects writes');
  await cluster.kill(2);

  await page.getByRole('heading', { name: 'No controller' }).waitFor();
  await sees(page, '1 of 3 brokers');
  await eventually('two brokers are down', async () => String(await column(page, 'State')) === 'active,not responding,not responding');

  /** @param {Page} page */
  async function assertOutage(page) {
    await sees(page, 'The cluster has no controller');
    await eventually(`${page.url()} claims no health`, async () => !(await page.locator('main .good:visible:not(.stale *)').count()));
  }
  for (const other of [...before, member]) await assertOutage(other);
  await sees(before[0], /Not live|unavailable/);

  for (const [view, text] of Object.entries({ topics: 'prices', 'topics/prices/partitions': 'cannot accept writes', groups: 'may be missing', tenants: 'The usage may be too low' })) {
    await visit(page, view);
    await shows(page, text);
    await assertOutage(page);
    assert.doesNotMatch(await content(page), /No (groups|topics) to show/);
  }
});
