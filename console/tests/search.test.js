// The search of a whole topic, in a real browser against a real broker. Failures are injected into the browser's own responses.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { button, Cluster, column, newPage, sees, useBrowser } from './setup.js';
import { capture, follow } from './views.js';

/** @typedef {import('playwright-core').Page} Page */
/** @typedef {import('playwright-core').Route} Route */

const MARKUP = '<img src=x onerror=alert(1)> &key=+%41#é';

useBrowser();
const cluster = await Cluster.start(1);
after(() => cluster.close());

// Each of the two partitions of `orders` has 1,000 records. Every tenth is a refund, and `user-7` is the key at offsets 7 and 507.
before(async () => {
  await post('admin/topics?wait=ready', { name: 'orders', partitions: 2 });
  for (const partition of [0, 1]) {
    const records = Array.from({ length: 1_000 }, (_, n) => ({ key: `user-${n % 500}`, headers: { kind: n % 10 ? 'order' : 'refund' }, value: { n } }));
    await post(`topics/orders/publish?partition=${partition}`, { records });
  }
});

/** @param {string} path @param {object | string} body */
async function post(path, body) {
  const response = await fetch(`${cluster.url(1)}/${path}`, { method: 'POST', headers: { 'content-type': 'application/json' }, body: typeof body === 'string' ? body : JSON.stringify(body) });
  assert.ok(response.ok, await response.text());
}

async function open(view = 'orders/search') {
  const page = await newPage();
  await page.goto(`${cluster.url(1)}/ui/#/topics/${view}`);
  return page;
}

/** @param {Page} page */
const offsets = (page) => column(page, 'Offset');

/** Fills fields by their names, and starts a search. @param {Page} page @param {Record<string, string>} fields */
async function search(page, fields) {
  for (const [name, text] of Object.entries(fields)) await page.locator(`.search input[name="${name}"]`).fill(text);
  await button(page, 'Search').click();
}

/** Handles the page's next read of a partition instead of the broker. @param {Page} page @param {number} partition @param {(route: Route) => unknown} handle */
const intercept = (page, partition, handle) => page.route((url) => url.pathname.endsWith('/records') && url.searchParams.get('partition') === String(partition), handle, { times: 1 });

test('a key that is not among the loaded records is found in all partitions', async () => {
  const page = await open('orders');
  await page.getByRole('cell', { name: '1:999', exact: true }).waitFor();
  await page.getByPlaceholder('Filter loaded records').fill('user-7');
  await sees(page, 'No loaded record matches');
  await sees(page, /covers only the \d+ loaded records/);

  await follow(page, 'search the whole topic');
  await search(page, { key: 'user-7' });
  await sees(page, 'Finished: 4 matching records.');
  await sees(page, '2,000 of 2,000 offsets scanned');
  assert.deepEqual(await offsets(page), ['0:7', '0:507', '1:7', '1:507']);
  assert.equal(await button(page, 'Continue').count(), 0);
  await capture(page, 'search');
});

test('a key prefix and a header condition are combined, in one partition and from an offset or a time', async () => {
  const page = await open();
  await page.getByRole('combobox').selectOption('Key prefix');
  await search(page, { key: 'user-7', header: 'kind^=ref', partition: '1', from: '100' });
  await sees(page, 'Finished: 1 matching record.');
  await sees(page, '900 of 900 offsets scanned');
  assert.deepEqual(await offsets(page), ['1:570']);

  await search(page, { from: '2020-01-01' });
  await sees(page, 'Finished: 2 matching records.');
  assert.deepEqual(await offsets(page), ['1:70', '1:570']);
  await search(page, { from: '5000' });
  await sees(page, 'There are no records to search from this start.');
});

test('matches come in pages of 100, without a gap or a duplicate', async () => {
  const page = await open();
  await search(page, { header: 'kind=refund', from: '250' });
  await sees(page, '100 matching records so far.');
  const first = await offsets(page);
  await capture(page, 'search-page');

  await button(page, 'Continue').click();
  await sees(page, 'Finished: 150 matching records.');
  await sees(page, 'Matches 101–150');
  const expected = [0, 1].flatMap((partition) => Array.from({ length: 75 }, (_, n) => `${partition}:${250 + 10 * n}`));
  assert.deepEqual([first, await offsets(page)], [expected.slice(0, 100), expected.slice(100)]);
});

test('a stopped search keeps its matches, and continues up to the end that the topic had at its start', async () => {
  await post('admin/topics?wait=ready', { name: 'growing', partitions: 2 });
  const publish = () => Promise.all([0, 1].map((partition) => post(`topics/growing/publish?partition=${partition}`, { key: 'k', value: 1 })));
  await publish();
  const page = await open('growing/search');
  await intercept(page, 1, () => {});
  await Promise.all([page.waitForRequest(/partition=1/), search(page, { key: 'k' })]);
  await sees(page, '1 of 2 offsets scanned');

  await button(page, 'Stop').click();
  await sees(page, 'Stopped.');
  assert.deepEqual(await offsets(page), ['0:0']);

  await publish();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  await button(page, 'Continue').click();
  await sees(page, 'Finished: 2 matching records.');
  assert.deepEqual(await offsets(page), ['0:0', '1:0']);
});

test('the history of a key pages back from its newest record', async () => {
  await post('admin/topics?wait=ready', { name: 'inbox', index_keys: true });
  await post('topics/inbox/publish', { records: Array.from({ length: 44 }, (_, n) => ({ key: n % 2 ? 'other' : MARKUP, value: n })) });
  const page = await open('inbox/keys');
  await page.locator('input[name="key"]').fill(MARKUP);
  await button(page, 'Show history').click();
  await page.getByRole('cell', { name: '0:42', exact: true }).waitFor();
  assert.deepEqual(await offsets(page), Array.from({ length: 20 }, (_, n) => `0:${42 - 2 * n}`));
  await capture(page, 'history');

  await button(page, 'Next').click();
  await page.getByRole('cell', { name: '0:0', exact: true }).waitFor();
  assert.deepEqual(await offsets(page), ['0:2', '0:0']);
});

test('keys, headers and values stay text, and numbers keep their digits', async () => {
  await post('admin/topics?wait=ready', { name: 'markup' });
  const text = JSON.stringify(MARKUP);
  await post('topics/markup/publish', `{"key":${text},"headers":{"note":${text}},"value":{"id":9007199254740993,"note":${text}}}`);
  const page = await open('markup/search');
  await search(page, { key: MARKUP, header: `note=${MARKUP}` });
  await page.getByRole('cell', { name: MARKUP, exact: true }).waitFor();
  await page.getByRole('button', { name: '9007199254740993' }).click();
  await sees(page, '"id": 9007199254740993');
  assert.equal(await page.locator(':is(main, dialog) img').count(), 0);
});

test('an empty form, an invalid condition and a search without matches are explained', async () => {
  const page = await open();
  await search(page, {});
  await sees(page, 'Enter a key, a header condition or a value.');
  await search(page, { header: 'kind!=order' });
  await sees(page, 'Invalid search: the only operators are = and ^=');
  await search(page, { header: 'kind=unknown' });
  await sees(page, 'Finished: no record matches.');
});

test('a search continues after a rate limit, an unavailable partition and a broker that ignores filters', async () => {
  const page = await open();
  await intercept(page, 0, (route) => route.fulfill({ status: 429, json: { detail: 'the read quota is used up' } }));
  await search(page, { key: 'user-7' });
  await sees(page, /Stopped by a rate limit.*the read quota is used up/);

  await intercept(page, 0, (route) => route.fulfill({ status: 503, json: { detail: 'no replica can serve reads' } }));
  await button(page, 'Continue').click();
  await sees(page, 'Incomplete: 2 matching records so far.');
  await sees(page, 'Partition 0 could not be searched: no replica can serve reads');
  await sees(page, '1,000 of 2,000 offsets scanned');
  await capture(page, 'search-incomplete');

  const unfiltered = '{"partition":0,"offset":0,"ts_ms":1,"key":"user-0","headers":{},"value":0}\n';
  await intercept(page, 0, (route) => route.fulfill({ contentType: 'application/x-ndjson', body: unfiltered }));
  await button(page, 'Continue').click();
  await sees(page, 'runs an older release');
  assert.deepEqual(await offsets(page), ['1:7', '1:507']);

  await button(page, 'Continue').click();
  await sees(page, 'Finished: 4 matching records.');
  assert.deepEqual(await offsets(page), ['1:7', '1:507', '0:7', '0:507']);
  assert.equal(await page.locator('.warnings p').count(), 0);
});
