// Binary values, tombstones, schemas and the actions on groups, in a real browser against a real broker.

import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { after, test } from 'node:test';
import { Cluster, cell, newPage, press, sees, useBrowser } from './setup.js';
import { capture, follow, visit } from './views.js';

/** @typedef {import('playwright-core').Page} Page */

/** A user with the id 21 and a name, in Avro with Confluent's framing and the schema id 7. @param {string} name */
const avro = (name) => Buffer.concat([Buffer.from([0, 0, 0, 0, 7, 42, 2 * Buffer.byteLength(name)]), Buffer.from(name)]);

useBrowser();
const cluster = await Cluster.start(1);
after(() => cluster.close());

/** @param {string} path @param {object} [body] */
async function call(path, body) {
  const response = await fetch(`${cluster.url(1)}/${path}`, body && { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, text);
  return text;
}

/** @param {{ name: string } & Record<string, unknown>} settings @param {object[]} records */
async function create(settings, records) {
  await call('admin/topics?wait=ready', settings);
  if (records.length) await call(`topics/${settings.name}/publish`, { records });
}

/** @param {string} view */
async function open(view) {
  const page = await newPage({ permissions: ['clipboard-read', 'clipboard-write'] });
  await page.goto(`${cluster.url(1)}/ui/#/${view}`);
  return page;
}

/** @param {Page} page */
async function download(page) {
  const [saved] = await Promise.all([page.waitForEvent('download'), press(page, 'Download value')]);
  return { name: saved.suggestedFilename(), bytes: await readFile(await saved.path()) };
}

test('an Avro record is shown with its schema id, and can be found, downloaded and linked', async () => {
  const records = ['Ada', 'Åsa', 'Grace'].map((name, n) => ({ key: `\0\0\0${String.fromCharCode(n)}`, value: avro(name).toString('base64'), value_encoding: 'base64' }));
  await create({ name: 'users', value_format: 'bytes' }, records);
  const page = await open('topics/users');
  await cell(page, '00 00 00 01').click();
  assert.equal(await page.locator('.opened div:has(> dt:text("Schema id")) dd').textContent(), '7');
  await capture(page, 'avro');
  assert.deepEqual(await download(page), { name: 'users-0-1.bin', bytes: avro('Åsa') });

  await follow(page, 'search');
  await page.getByLabel(/^Value/).fill('Grace');
  await press(page, 'Search');
  await sees(page, 'Finished: 1 matching record.');
  await capture(page, 'avro-search');
  await page.getByRole('button', { name: /^00 00 00 00 07/ }).click();
  await follow(page, 'Link to this record');
  await sees(page, 'Record 0:2');
  assert.equal(await page.locator('dialog[open]').count(), 0);
  await capture(page, 'avro-link');

  await call('admin/topics/users/purge', { before_offset: 1 });
  await visit(page, 'topics/users/record/0/0');
  await sees(page, 'There is no record at 0:0.');
});

test('a tombstone differs from null, and JSON is copied and searched as it was sent', async () => {
  await create({ name: 'prices' }, [{ key: 'a', value: null }, { key: 'b', value: null, json_null: true }, { key: 'c', value: { sku: 'a=b' } }, { value: 'a=b' }]);
  const page = await open('topics/prices');
  await page.getByRole('row', { name: '0:0 a (tombstone)' }).waitFor();
  await page.getByRole('row', { name: '0:1 b null' }).waitFor();
  await cell(page, 'a').click();
  await cell(page, 'c').click();
  await press(page, 'Copy value');
  await sees(page, 'Copied.');
  assert.equal(await page.evaluate(() => navigator.clipboard.readText()), '{"sku":"a=b"}');
  assert.equal(String((await download(page)).bytes), '{"sku":"a=b"}');
  await capture(page, 'tombstone');

  await follow(page, 'search');
  await page.getByLabel(/^Value/).fill('a=b');
  await page.getByLabel('JSON field').fill('/sku');
  await press(page, 'Search');
  await sees(page, 'Finished: 1 matching record.');
});

/** @param {Page} page @param {string} value @param {string} outcome */
async function publish(page, value, outcome) {
  await page.getByLabel('Value').fill(value);
  await press(page, 'Publish');
  await sees(page, outcome);
}

/** Returns the values as a Kafka consumer gets them. @param {string} topic */
async function stored(topic) {
  /** @type {{ records: { value: string | null }[] }} */
  const { records } = JSON.parse(await call(`topics/${topic}/records?value_format=bytes`));
  return records.map(({ value }) => value && atob(value));
}

test('a typed null is a value, and only the checkbox deletes a key', async () => {
  await create({ name: 'flags', compact: true }, []);
  const page = await open('topics/flags');
  await page.locator('[name="key"]').fill('a');
  await publish(page, ' null\n', 'Stored at 0:0.');
  // Compaction could remove the first record if this one had its key.
  await page.locator('[name="key"]').fill('b');
  await page.getByLabel('Tombstone').check();
  await press(page, 'Publish');
  await sees(page, 'Stored at 0:1.');
  assert.deepEqual(await stored('flags'), ['null', null]);
});

test('a key that looks like bytes is sent as what the user chooses', async () => {
  await create({ name: 'binary-keys', compact: true }, []);
  const page = await open('topics/binary-keys');
  await page.locator('[name="key"]').fill('00 ff');
  await publish(page, '1', 'Choose whether to send the key as bytes or as text.');
  for (const [offset, choice] of ['bytes', 'text'].entries()) {
    await page.getByLabel('Send it as').selectOption(choice);
    await publish(page, '1', `Stored at 0:${offset}.`);
  }
  const { records } = await (await fetch(new URL('../topics/binary-keys/records?from=0', page.url()))).json();
  assert.deepEqual([records[0].key, records[1].key], ['AP8=', '00 ff']);
});

test('malformed JSON is refused where JSON is expected', async () => {
  for (const settings of [{ name: 'declared', value_format: 'json' }, { name: 'enforcing', value_format: 'json', validation: 'enforce' }]) {
    await create(settings, []);
    const page = await open(`topics/${settings.name}`);
    await publish(page, '{"id": 1,}', 'The value is not valid JSON');
    await publish(page, '{"id": 1234567890123456789}', 'Stored at 0:0.');
    assert.deepEqual(await stored(settings.name), ['{"id": 1234567890123456789}']);
  }
});

test('a text topic gets the text as it was typed', async () => {
  await create({ name: 'lines', value_format: 'text' }, []);
  const page = await open('topics/lines');
  const lines = ['"Smith"', 'null', ' 12 '];
  for (const [offset, line] of lines.entries()) await publish(page, line, `Stored at 0:${offset}.`);
  assert.deepEqual(await stored('lines'), lines);
});

test('a schema is set and edited without rounding its numbers, and a publish shows what it rejects', async () => {
  await create({ name: 'orders' }, []);
  const page = await open('topics/orders/settings');
  const schema = page.getByLabel('JSON Schema');
  await page.locator('[name="value_format"]').selectOption('json');
  await page.locator('[name="validation"]').selectOption('enforce');
  await schema.fill('{"properties": {"total": {"type": "integer", "maximum": 9223372036854775807}}');
  await press(page, 'Save');
  await sees(page, 'The schema is not valid JSON.');
  await schema.fill(`${await schema.inputValue()}}`);
  await press(page, 'Save');
  await sees(page, 'Saved.');

  await follow(page, 'records');
  await page.getByLabel('Value').fill('{"total": "2"}');
  await press(page, 'Publish');
  await sees(page, 'the value is invalid at /total');

  await follow(page, 'settings');
  await page.locator('[name="schema"]:enabled').waitFor();
  await schema.scrollIntoViewIfNeeded();
  await capture(page, 'schema');
  await schema.fill((await schema.inputValue()).replace('integer', 'number'));
  await press(page, 'Save');
  await sees(page, 'Saved.');
  assert.match(await call('admin/topics/orders'), /"maximum":9223372036854775807,"type":"number"/);
});

test('a group that a purge has passed says how much it missed', async () => {
  await create({ name: 'audits', partitions: 1 }, [0, 1, 2, 3].map((value) => ({ value })));
  await call('commit', { topic: 'audits', group_id: 'passed', offset: 0 });
  await call('admin/topics/audits/purge', { before_offset: 3 });
  await sees(await open('groups/passed'), 'missed 2 offsets');
});

test('a queue shows its jobs, and a group is reset in one partition and then deleted', async () => {
  await create({ name: 'events', partitions: 2 }, []);
  for (const partition of [0, 1]) {
    await call(`topics/events/publish?partition=${partition}`, { value: 1 });
    await call('commit', { topic: 'events', group_id: 'audit', partition, offset: 0 });
  }
  await call('take', { topic: 'events', group_id: 'mailers', max_records: 1, ack_wait_ms: 600_000 });

  const page = await open('groups');
  await page.getByRole('row', { name: 'mailers work queue 1 job in flight' }).waitFor();
  await page.getByRole('row', { name: 'audit consumers 0' }).waitFor();
  await capture(page, 'group-kinds');
  await follow(page, 'mailers');
  await sees(page, /^work queue · 1 job in flight · lag 2/);

  await visit(page, 'groups/audit');
  await press(page, 'Reset…');
  await page.getByPlaceholder('all topics of this group').fill('events');
  await page.getByPlaceholder('all partitions').fill('1');
  await press(page, 'Preview');
  await sees(page, 'Group audit gets 1 processed record(s) of events again.');
  await capture(page, 'reset-partition');
  await press(page, 'Reset the group');
  await sees(page, '0 members · lag 1');

  await press(page, 'Delete…');
  await press(page, 'Delete the group');
  await page.getByRole('link', { name: 'mailers' }).waitFor();
  assert.doesNotMatch(await call('groups'), /audit/);
});
