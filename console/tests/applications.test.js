// Jobs, dead letters, delayed records, key lookup and purge in a real browser, against three brokers with authentication on.

import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { after, test } from 'node:test';
import { administrator, HOUR_MS, numbered } from './administrator.js';
import { button, Cluster, cell, eventually, sees, useBrowser } from './setup.js';
import { capture, follow, visit } from './views.js';

/** @typedef {import('playwright-core').Page} Page */

const HOSTILE = '<img src=x onerror=alert(1)>"}],{</td><script>alert(2)</script>';

useBrowser();
const cluster = await Cluster.start(3, { PUBSUB_AUTH: 'on' });
after(() => cluster.close());
const { api, everywhere, topic, take, deadLetter, open } = administrator(cluster);

test('failing jobs are listed and retried through every broker, and a refresh keeps the page and the focus', async () => {
  // The name needs encoding in paths.
  const [group, view] = ['mail/eu #1', `groups/${encodeURIComponent('mail/eu #1')}`];
  await topic('mails', numbered(26));
  await api('PATCH', view, { topic: 'mails', ack_wait_ms: HOUR_MS });
  const receipts = await take('mails', group, 25);
  await api('POST', 'ack', { topic: 'mails', group_id: group, retry: receipts.slice(1, 24), done: receipts.slice(24), reason: HOSTILE, delay_ms: HOUR_MS });

  // Two of the three brokers do not coordinate the group.
  const pages = await Promise.all([1, 2, 3].map((broker) => open(broker, `${view}/jobs`)));
  for (const [at, page] of pages.entries()) {
    await button(page, `Retry now: 0:${at + 1}`).click();
    await sees(page, '1 job released for retry.');
  }
  const [page] = pages;
  await page.getByRole('row', { name: '0:0 order-0 {"n":0} in flight' }).waitFor();
  await page.getByRole('row', { name: `0:4 order-4 {"n":4} awaiting retry 1 ${HOSTILE}` }).getByText(/\d\d:\d\d:\d\d/).waitFor();
  await sees(page, '25 unfinished jobs in mails');
  assert.ok(await page.getByRole('columnheader', { name: 'Attempts' }).getByRole('button').isDisabled(), 'one page of several cannot be sorted');
  assert.equal((await api('GET', `${view}/lag?topic=mails`)).lag, 25);
  await capture(page, 'jobs');

  await page.getByLabel('State', { exact: true }).selectOption('awaiting retry');
  await cell(page, '0:0').waitFor({ state: 'detached' });
  await button(page, 'Retry now: 0:10').focus();
  await api('POST', 'ack', { topic: 'mails', group_id: group, done: await take('mails', group, 4) });
  await cell(page, '0:22').waitFor();
  assert.equal(await page.evaluate(() => document.activeElement?.ariaLabel), 'Retry now: 0:10');

  await page.getByLabel('State', { exact: true }).selectOption('all states');
  await button(page, 'Next').click();
  await cell(page, '0:10').waitFor({ state: 'detached' });
  await api('POST', `${view}/retry`, { topic: 'mails', jobs: [{ partition: 0, offset: 23 }] });
  await take('mails', group, 1);
  await page.getByRole('row', { name: /^0:23 .* in flight/ }).waitFor();
  assert.equal(await page.locator('tbody tr').count(), 1);
  await button(page, 'Retry all now').press('Enter');
  await sees(page, '19 jobs released for retry.');
  await take('mails', group, 19);
});

test('a queue is paused, configured and resumed, and its other topic is left alone', async () => {
  await Promise.all([topic('invoices', numbered(3)), topic('refunds', [])]);
  for (const name of ['invoices', 'refunds']) await api('PATCH', 'groups/billing', { topic: name });
  const work = async () => Object.fromEntries((await api('GET', 'groups/billing')).work.map((/** @type {{ topic: string }} */ on) => [on.topic, on]));
  const page = await open(2, 'groups/billing');
  await follow(page, page.getByRole('navigation', { name: 'Queues' }).getByRole('link', { name: 'invoices' }));
  await sees(page, '3 unfinished jobs in invoices');
  await button(page, 'Pause').click();
  await sees(page, 'Paused: workers get no jobs');
  await page.getByRole('row', { name: /^invoices.*paused$/ }).waitFor();
  await capture(page, 'paused');
  await follow(page, 'Groups');
  await page.getByRole('row', { name: /^billing.*paused$/ }).waitFor();

  await visit(page, 'groups/billing/settings/invoices');
  await page.getByLabel('Keys take turns').check();
  await page.getByLabel('Maximum jobs in flight').fill('2');
  await page.getByLabel('Backoff multiplier').fill('1.5');
  // Neither the refresh nor saving may undo what somebody else changes meanwhile.
  await api('PATCH', 'groups/billing', { topic: 'invoices', max_attempts: 7 });
  await api('POST', 'topics/invoices/publish', { value: 1 });
  await sees(page, '4 unfinished jobs in invoices');
  await page.keyboard.press('Enter');
  await sees(page, 'Saved.');
  await capture(page, 'queue-settings');
  const { invoices, refunds } = await work();
  assert.deepEqual([invoices.paused, invoices.max_in_flight, invoices.backoff_multiplier, invoices.max_attempts], [true, 2, 1.5, 7]);
  assert.deepEqual([invoices.fair, refunds.fair], [true, false]);
  assert.deepEqual([Boolean(refunds.paused), refunds.backoff_multiplier], [false, 4]);
  await button(page, 'Resume').click();
  await sees(page, 'Running');
  await take('invoices', 'billing', 2);
});

test('a queue gets jitter and a rate limit, and shows the warnings about its settings', async () => {
  await topic('texts', numbered(3));
  await api('PATCH', 'groups/senders', { topic: 'texts', ack_wait_ms: HOUR_MS });
  await api('POST', 'ack', { topic: 'texts', group_id: 'senders', retry: await take('texts', 'senders', 1), delay_ms: HOUR_MS });
  const page = await open(2, 'groups/senders/settings');
  await page.getByLabel('Backoff jitter').fill('25');
  await page.getByLabel('Initial backoff').fill('1h');
  await page.getByLabel('Rate limit').fill('1');
  await page.getByLabel('Rate period').fill('1h');
  await button(page, 'Save').click();
  await sees(page, '1 waiting job(s) keep their current delay');
  await capture(page, 'queue-warnings');
  const [saved] = (await api('GET', 'groups/senders')).work;
  assert.deepEqual([saved.backoff_jitter_percent, saved.rate_limit, saved.rate_period_ms], [25, 1, HOUR_MS]);

  // A warning about the settings themselves stays on every tab.
  await follow(page, 'jobs');
  await sees(page, `the initial backoff of ${HOUR_MS} ms is shortened`);
  await take('texts', 'senders', 1);
  await sees(page, `Limited: the queue has reached its rate limit of 1 job(s) per ${HOUR_MS} ms`);
  await capture(page, 'rate-limited');

  await api('PATCH', 'groups/senders', { topic: 'texts', rate_limit: 0, rate_period_ms: 1_000, backoff_max_ms: HOUR_MS });
  await sees(page, 'Running');
  assert.equal(await page.locator('.warnings p').count(), 0);
});

test('a queue with 10,000 jobs in flight shows why it is blocked', async () => {
  await topic('hooks', []);
  await api('PATCH', 'groups/callers', { topic: 'hooks', ack_wait_ms: HOUR_MS });
  const receipts = [];
  for (let batch = 0; batch < 10; batch += 1) {
    await api('POST', 'topics/hooks/publish', { records: Array(1_000).fill({ value: 0 }) });
    receipts.push(...(await take('hooks', 'callers', 1_000)));
  }
  await api('POST', 'topics/hooks/publish', { value: 1 });

  const page = await open(3, 'groups/callers/jobs');
  await sees(page, 'Blocked: partition 0 delivers no new jobs: it has 10000 open jobs');
  assert.equal(await page.getByText('Running').count(), 0);
  await cell(page, '0:0').waitFor();
  await capture(page, 'blocked');
  await api('POST', 'ack', { topic: 'hooks', group_id: 'callers', retry: receipts, delay_ms: HOUR_MS });
  await sees(page, 'Running');
});

test('a job is looked up from the list or by its offset, and is cancelled after a confirmation', async () => {
  const [group, view] = ['print/eu #1', `groups/${encodeURIComponent('print/eu #1')}`];
  await topic('labels', numbered(1));
  await api('POST', 'topics/labels/publish', `{"key":${JSON.stringify(HOSTILE)},"headers":{"origin":${JSON.stringify(HOSTILE)}},"value":{"id":9007199254740993}}`);
  await api('PATCH', view, { topic: 'labels', ack_wait_ms: HOUR_MS });
  const receipts = await take('labels', group, 2);
  await api('POST', 'ack', { topic: 'labels', group_id: group, retry: receipts.slice(1), reason: HOSTILE, delay_ms: HOUR_MS });
  await api('POST', 'topics/labels/publish', { value: 'new' });

  const page = await open(2, `${view}/jobs`);
  /** @param {string} name */
  const fact = (name) => page.locator(`dialog dt:text-is("${name}") + dd`);
  /** @param {number} offset */
  const find = async (offset) => {
    await page.getByRole('textbox', { name: 'Offset' }).fill(String(offset));
    await button(page, 'Look up').click();
  };

  await button(page, '0:1').click();
  await sees(page, '"id": 9007199254740993');
  const facts = await Promise.all(['State', 'Attempts', 'Last error', 'Key', 'origin'].map((name) => fact(name).textContent()));
  assert.deepEqual(facts, ['awaiting retry', '1', HOSTILE, HOSTILE, HOSTILE]);
  assert.equal(await page.locator('dialog :is(img, script)').count(), 0);
  await capture(page, 'job');

  await button(page, 'Cancel…').click();
  await capture(page, 'cancel-job');
  await page.keyboard.press('Escape');
  assert.equal((await api('GET', `${view}/jobs/0/1?topic=labels`)).state, 'waiting');
  await button(page, 'Cancel…').click();
  await button(page, 'Cancel the job').click();
  await sees(page, 'Cancelled 0:1.');
  await fact('State').filter({ hasText: 'finished' }).waitFor();
  assert.equal(await button(page, 'Cancel…').count(), 0);
  await button(page, 'Cancel the job').waitFor({ state: 'detached' });
  await button(page, 'Close').click();
  await cell(page, '0:1').waitFor({ state: 'detached' });

  await button(page, 'Look up…').click();
  await find(2);
  await fact('State').filter({ hasText: 'not delivered yet' }).waitFor();
  await find(3);
  await sees(page, 'there is no job 0:3');
  assert.equal(await page.locator('dialog pre').count(), 0);
  await find(0);
  await button(page, 'Cancel…').click();
  await button(page, 'Cancel the job').click();
  await sees(page, 'Cancelled 0:0. It finishes when its worker reports or times out.');
  await fact('State').filter({ hasText: 'in flight, cancelled' }).waitFor();
  await button(page, 'Cancel the job').waitFor({ state: 'detached' });
  await button(page, 'Close').click();
  await page.getByRole('row', { name: /^0:0 .* in flight, cancelled/ }).waitFor();
});

test('a group shows its selectors and their defaults, even before a topic matches', async () => {
  await api('PATCH', 'groups/shippers', { topic: 'shipments.*', max_attempts: 7 });
  const page = await open(2, 'groups/shippers');
  await page.getByRole('table', { name: 'Selectors' }).getByRole('row', { name: 'shipments.* max_attempts: 7' }).waitFor();
  // With a group id, the suggested command would consume the backlog.
  assert.equal(await page.getByText('pubsub subscribe').textContent(), "pubsub subscribe 'shipments.*'");
  await capture(page, 'selectors');
});

test('dead letters show their reasons and exact values, and are redriven one at a time or all together', async () => {
  const exact = '{"id":9007199254740993,"price":1.10}';
  await topic('orders', []);
  await api('POST', 'topics/orders/publish', `{"value":${exact}}`);
  await api('POST', 'topics/orders/publish', { records: [{ key: HOSTILE, value: HOSTILE }, { value: 'AP9B', value_encoding: 'base64' }, ...numbered(3)] });
  await deadLetter('orders', 'packers', 6, HOSTILE);
  // A broker examines 10,000 records in one request, so the last two dead letters are only found by following `next`.
  for (let batch = 0; batch < 21; batch += 1) await api('POST', 'topics/orders.dead/publish', { records: Array(1_000).fill({ value: 0 }) });
  await api('POST', 'topics/orders/publish', { key: 'late', value: 1 });
  await deadLetter('orders', 'packers', 1, HOSTILE);
  await api('POST', 'topics/orders/publish', { key: 'large', value: 'x'.repeat(100_000) });
  await deadLetter('orders', 'packers', 1, HOSTILE);
  await api('PATCH', 'admin/topics/orders', { max_record_bytes: 50_000 });

  const pages = await Promise.all([1, 2, 3].map((broker) => open(broker, 'groups/packers/dead-letters')));
  const [page] = pages;
  await page.getByRole('row', { name: `${HOSTILE} ${JSON.stringify(HOSTILE)} ${HOSTILE} 1` }).waitFor();
  await cell(page, '00 ff 41').waitFor();
  await capture(page, 'dead-letters');
  await button(page, exact).click();
  await sees(page, '"price": 1.10');
  await capture(page, 'dead-letter');
  await page.keyboard.press('Escape');
  await button(page, 'Next').click();
  await cell(page, 'late').waitFor();
  await button(page, 'Previous').click();

  await Promise.all(pages.map((other) => button(other, 'Redrive 0:0').waitFor()));
  for (const [at, other] of pages.entries()) {
    await button(other, `Redrive 0:${at + 3}`).click();
    await sees(other, `Redrove 0:${at + 3}.`);
    await cell(other, `0:${at + 3}`).waitFor({ state: 'detached' });
  }
  await button(page, 'Redrive 0:4').click();
  await sees(page, '0:4 was already redriven.');
  await page.getByLabel('Include redriven').check();
  await page.getByRole('row', { name: /^0:3 .* redriven –$/ }).waitFor();
  await page.getByLabel('Include redriven').uncheck();

  await button(page, 'Redrive all…').click();
  await button(page, 'Redrive all').click();
  await sees(page, 'Done.');
  await sees(page, '4 dead letters redriven, 3 already redriven, 1 skipped.');
  await page.getByRole('row', { name: /^0:21007 .*max_record_bytes/ }).waitFor();
  await capture(page, 'redrive-all');
  await button(page, 'Close').click();
  await button(page, 'Redrive 0:21007').click();
  await sees(page, /Skipped 0:21007: .*max_record_bytes/);
  assert.equal(await page.locator('tbody tr').count(), 1);
  await capture(page, 'skipped');
  assert.equal((await api('GET', 'groups/packers/lag?topic=orders')).lag, 7);
});

test('a dead letter is discarded after a confirmation, and is then redriven only on its own', async () => {
  await topic('returns', numbered(2));
  await deadLetter('returns', 'clerks', 2, HOSTILE);
  const listed = async () => (await api('GET', 'groups/clerks/dead-letters?topic=returns')).dead_letters.length;
  const page = await open(3, 'groups/clerks/dead-letters');
  await button(page, 'Discard 0:0').click();
  await capture(page, 'discard');
  assert.equal(await listed(), 2);
  await button(page, 'Discard the dead letter').click();
  await sees(page, 'Discarded 0:0.');
  await cell(page, '0:0').waitFor({ state: 'detached' });
  assert.equal(await listed(), 1);

  await page.getByLabel('Include redriven').check();
  await page.getByRole('row', { name: /^0:0 .* discarded/ }).waitFor();
  assert.equal(await button(page, 'Discard 0:0').count(), 0);
  await capture(page, 'discarded');
  await button(page, 'Redrive all…').click();
  await button(page, 'Redrive all').click();
  await sees(page, '1 dead letter redriven, 0 already redriven, 1 discarded or processed, 0 skipped.');
  await button(page, 'Close').click();
  await button(page, 'Redrive 0:0').click();
  await sees(page, 'Redrove 0:0.');
});

test('dead letters are counted, filtered by reason, and redriven or discarded as a selection', async () => {
  await topic('stickers', numbered(140));
  await api('POST', 'ack', { topic: 'stickers', group_id: 'stampers', dead: await take('stickers', 'stampers', 30), reason: 'paper & ink: 100 % used' });
  await deadLetter('stickers', 'stampers', 110, HOSTILE);
  await eventually('the count', async () => (await api('GET', 'groups/stampers')).work[0].pending_dead_letters === 140);
  const page = await open(2, '');
  await sees(page, '140 in stampers');
  await capture(page, 'overview-dead-letters');
  await follow(page, '140 in stampers');
  await sees(page, '140 pending dead letters');
  await capture(page, 'queue-dead-letters');

  await follow(page, 'dead letters');
  await page.getByLabel('Reason contains').fill('& ink: 100 %');
  await page.keyboard.press('Enter');
  await button(page, 'Redrive all…').waitFor({ state: 'hidden' });
  await button(page, 'Select all').click();
  await page.getByRole('checkbox', { name: 'Select 0:1', exact: true, checked: true }).click();
  await sees(page, '29 selected');
  await capture(page, 'selection');
  await button(page, 'Redrive selected').click();
  await sees(page, '29 of 29 dead letters redriven.');
  await cell(page, '0:0').waitFor({ state: 'detached' });

  await page.getByLabel('Select 0:1', { exact: true }).check();
  await button(page, 'Discard selected…').click();
  await button(page, 'Discard the selection').click();
  await sees(page, 'No pending dead letter matches the reason');
  await sees(page, '110 pending dead letters');
});

test('delayed records are published, listed and cancelled', async () => {
  await topic('reminders', []);
  await api('POST', `topics/reminders/publish?delay_ms=${2 * HOUR_MS}`, { records: numbered(22) });
  const page = await open(3, 'topics/reminders');
  await page.getByLabel('Value').fill(HOSTILE);
  await page.getByLabel('Key').fill(HOSTILE);
  await page.getByLabel('Delay').fill('1h');
  await button(page, 'Publish').click();
  await sees(page, 'Scheduled for');
  await capture(page, 'publish');
  await follow(page, 'delayed');
  await sees(page, '23 records pending');
  await capture(page, 'delayed');
  await button(page, 'Next').click();
  await cell(page, 'order-21').waitFor();
  await button(page, 'Previous').click();

  await page.getByRole('row', { name: HOSTILE }).getByRole('button', { name: 'Cancel…' }).click();
  await capture(page, 'cancel');
  await button(page, 'Cancel delivery').click();
  await sees(page, '1 record cancelled.');
  await sees(page, '22 records pending');
  await button(page, 'Cancel all…').click();
  await button(page, 'Cancel delivery').click();
  await sees(page, 'No delayed records are pending.');
  assert.equal((await api('GET', 'topics/reminders/delayed?limit=0')).count, 0);
});

test('keys are looked up in a compacted topic, whatever they contain', async () => {
  const keys = ['..', 'a/b?c=%2F#d +ü😀', HOSTILE];
  await topic('prices', [{ key: '..', value: 'old' }, ...keys.map((key) => ({ key, value: `price of ${key}` })), { key: 'AP9B', key_encoding: 'base64', value: 'binary' }], { compact: true, partitions: 3 });
  const page = await open(2, 'topics/prices');
  await follow(page, 'keys');
  /** @param {string} key */
  const find = async (key) => {
    await page.getByLabel(/^Key/).fill(key);
    await button(page, 'Look up').click();
  };
  for (const key of keys) {
    await find(key);
    await page.locator('pre', { hasText: `price of ${key}` }).waitFor();
  }
  await capture(page, 'lookup');
  await find('missing');
  await sees(page, 'No record matches the key');
  assert.equal(await page.locator('pre').count(), 0);
  await find('00 FF 41');
  await page.locator('pre', { hasText: 'binary' }).waitFor();
});

test('a topic gets a deduplication window, and is purged after its name is typed', async () => {
  await topic('logs', numbered(5));
  const page = await open(3, 'topics/logs/settings');
  await page.getByLabel('Deduplication window').fill('1m');
  await button(page, 'Save').click();
  await sees(page, 'Saved.');
  await eventually('the window is set', async () => (await api('GET', 'admin/topics/logs')).config.dedup_window_ms === 60_000);
  assert.deepEqual(await page.locator('.tabs a').allTextContents(), ['records', 'search', 'delayed', 'partitions', 'groups', 'settings']);
  await capture(page, 'topic-settings');
  await button(page, 'Purge records…').click();
  for (const [before, name, outcome] of [['', 'log', 'The name does not match logs.'], ['2001-01-01', 'logs', 0], ['2', 'logs', 2], ['', 'logs', 5]]) {
    await page.getByLabel('Before').fill(String(before));
    await button(page, 'Preview').click();
    await page.getByLabel('Type logs').fill(String(name));
    await button(page, 'Purge permanently').click();
    await (typeof outcome === 'string' ? sees(page, outcome) : page.getByRole('row', { name: `0 ${outcome}`, exact: true }).waitFor());
  }
  await capture(page, 'purge');
  assert.deepEqual((await api('GET', 'topics/logs/records?partition=0&from=earliest')).records, []);
});

test('users are offered what their grants allow, and brokers accept all of it', async () => {
  await topic('parcels', numbered(3));
  await deadLetter('parcels', 'couriers', 2, HOSTILE);
  await api('POST', 'ack', { topic: 'parcels', group_id: 'couriers', retry: await take('parcels', 'couriers', 1), delay_ms: HOUR_MS });
  await api('POST', `topics/parcels/publish?delay_ms=${HOUR_MS}`, { value: 1 });
  /** @param {string[]} allow @param {string} view */
  async function user(allow, view) {
    const token = `pst_of-a-user-who-may-${allow.join('-')}-0123456789`;
    await api('PUT', `admin/grants/${allow.join('-')}`, { tokens: [{ sha256: createHash('sha256').update(token).digest('hex') }], topics: ['parcels'], groups: ['couriers'], allow });
    await everywhere('groups/couriers', token);
    return open(2, view, token);
  }
  /** Returns a tab's buttons once it shows a text. @param {Page} page @param {string} view @param {string} text */
  async function offers(page, view, text) {
    await visit(page, view);
    await sees(page, text);
    return [...new Set(await page.locator('main button:visible:not(th *, .clipped *, .link *)').allInnerTexts())];
  }

  const monitor = await user(['monitor'], 'groups/couriers/settings');
  await sees(monitor, '1 unfinished job in parcels');
  assert.deepEqual(await monitor.locator('.tabs a').allTextContents(), ['offsets', 'settings']);
  assert.equal(await monitor.getByLabel('Initial backoff').isDisabled(), true);
  assert.deepEqual(await offers(monitor, 'groups/couriers/dead-letters', 'Idle workers'), []);

  const reader = await user(['read'], 'groups/couriers');
  assert.deepEqual(await offers(reader, 'groups/couriers/jobs', '0:2'), ['Look up…']);
  await button(reader, '0:2').click();
  await reader.getByRole('dialog').getByText('order-2').waitFor();
  assert.deepEqual(await reader.locator('dialog button').allInnerTexts(), ['Close', 'Look up', 'Copy value', 'Download value']);
  await button(reader, 'Close').click();
  assert.deepEqual(await offers(reader, 'groups/couriers/dead-letters', 'order-1'), ['Refresh']);
  assert.deepEqual(await offers(reader, 'topics/parcels/delayed', '1 record pending'), ['Refresh']);

  const manager = await user(['read', 'manage'], 'groups/couriers');
  assert.deepEqual(await offers(manager, 'groups/couriers/dead-letters', 'order-1'), ['Reset…', 'Delete…', 'Pause', 'Replay…', 'Select all', 'Refresh', 'Discard…']);
  assert.deepEqual(await offers(manager, 'topics/parcels/delayed', '1 record pending'), ['Cancel all…', 'Refresh']);
  assert.deepEqual(await offers(manager, 'groups/couriers/jobs', '0:2'), ['Reset…', 'Delete…', 'Pause', 'Replay…', 'Look up…', 'Retry all now', 'Retry now']);
  await button(manager, 'Retry now: 0:2').click();
  await sees(manager, '1 job released');
  await button(manager, '0:2').click();
  await button(manager, 'Cancel…').click();
  await button(manager, 'Cancel the job').click();
  await sees(manager, 'Cancelled 0:2.');
  await button(manager, 'Cancel the job').waitFor({ state: 'detached' });
  await button(manager, 'Close').click();
  await visit(manager, 'groups/couriers/dead-letters');
  await button(manager, 'Discard 0:1').click();
  await button(manager, 'Discard the dead letter').click();
  await sees(manager, 'Discarded 0:1.');

  const publisher = await user(['read', 'publish'], 'groups/couriers/dead-letters');
  await button(publisher, 'Redrive 0:0').waitFor();
  assert.equal(await button(publisher, 'Discard 0:0').count(), 0);
  await button(publisher, 'Redrive 0:0').click();
  await sees(publisher, 'Redrove 0:0.');
  assert.deepEqual(await offers(publisher, 'topics/parcels/delayed', '1 record pending'), ['Refresh', 'Cancel…']);
});
