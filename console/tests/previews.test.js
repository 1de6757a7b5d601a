// Nothing is deleted, skipped or repeated by surprise: positions, times and durations are not guessed, and dialogs show the effect first.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { administrator, HOUR_MS, numbered } from './administrator.js';
import { button, Cluster, cell, column, eventually, press, sees, useBrowser } from './setup.js';
import { capture, visit } from './views.js';

/** @typedef {import('playwright-core').Page} Page */

useBrowser({ keepsPages: true });
const cluster = await Cluster.start(3, { PUBSUB_AUTH: 'on' });
after(() => cluster.close());
const { api, topic, take, deadLetter, open } = administrator(cluster);

/** The tests share one page, because opening it takes longer than most of them. @type {Page | undefined} */
let shared;

/** @param {string} view */
async function show(view) {
  if (shared) await visit(shared, view);
  else shared = await open(1, view, undefined, { timezoneId: 'Europe/Berlin' });
  return shared;
}

/** @param {string} name @param {number} count */
const publish = (name, count, partition = 0) => api('POST', `topics/${name}/publish?partition=${partition}`, { records: Array(count).fill({ value: 1 }) });
/** @param {string} name */
const logStarts = async (name) => (await api('GET', `admin/topics/${name}?ends=true`)).partitions.map((/** @type {{ log_start: number }} */ at) => at.log_start);
/** @param {string} name */
const configOf = async (name) => (await api('GET', `admin/topics/${name}`)).config;
/** @param {string} group */
const nextOffsets = async (group) => (await api('GET', `groups/${group}`)).partitions.map((/** @type {{ next_offset: number }} */ at) => at.next_offset);

/** Fills a field, presses a button, and waits for a text. @param {Page} page @param {[string, string, string]} step @param {string | RegExp} outcome */
async function attempt(page, [label, text, name], outcome) {
  await page.getByLabel(label).fill(text);
  await press(page, name);
  await sees(page, outcome);
}

test('a purge before 2:103 deletes only in partition 2, and only what it has shown', async () => {
  await topic('orders', [], { partitions: 3 });
  for (const partition of [0, 1, 2]) await publish('orders', 150, partition);
  await api('POST', 'commit', { topic: 'orders', group_id: 'billing', partition: 2, offset: 99 });
  const page = await show('topics/orders/settings');
  await press(page, 'Purge records…');

  await attempt(page, ['Before', '2:30', 'Preview'], '2:30 could be a time or an offset');
  await attempt(page, ['Before', '2099-01-01', 'Preview'], 'in the future');
  await attempt(page, ['Before', '2:103', 'Preview'], 'Topic orders loses 103 record(s).');
  await sees(page, 'Group billing never gets 3 unread record(s) of orders.');
  await capture(page, 'preview-purge');
  await attempt(page, ['Type orders', 'orders', 'Purge permanently'], 'Purged.');
  assert.deepEqual(await logStarts('orders'), [0, 0, 103]);

  await page.getByPlaceholder('all partitions').fill('1');
  await attempt(page, ['Before', '2:110', 'Preview'], 'The offset is in partition 2, but partition 1 is chosen.');
  await attempt(page, ['Before', '5', 'Preview'], 'Topic orders loses 5 record(s).');
  await page.getByLabel('Before').fill('');
  assert.equal(await button(page, 'Purge permanently').count(), 0);

  await press(page, 'Preview');
  await sees(page, 'Topic orders loses 150 record(s).');
  await publish('orders', 10, 1);
  await attempt(page, ['Type orders', 'orders', 'Purge permanently'], 'Purged.');
  assert.deepEqual(await logStarts('orders'), [0, 150, 103]);
});

test('a listed offset or time can be typed wherever a position is taken', async () => {
  await topic('listed', [], { partitions: 3 });
  for (const partition of [0, 2]) await publish('listed', 40, partition);
  await api('POST', 'commit', { topic: 'listed', group_id: 'listers', partition: 0, offset: 4 });
  await api('PATCH', 'groups/finders', { topic: 'listed' });
  const page = await show('topics/listed');
  const first = page.locator('.tail tbody tr').first();

  await attempt(page, ['From offset or time', '2:30', 'Go'], 'History');
  assert.deepEqual(await page.locator('.tail td:nth-child(2)').allTextContents(), Array.from({ length: 10 }, (_, n) => `2:${30 + n}`));
  const time = await first.locator('td').first().innerText();
  assert.match(time, /\d\d:\d\d:\d\d\.\d{3}\+0[12]:00$/);
  await capture(page, 'zoned-times');

  await visit(page, 'topics/listed/search');
  await page.locator('[name="value"]').fill('1');
  await attempt(page, ['Start', '2:38', 'Search'], 'Finished: 2 matching records.');

  await visit(page, 'groups/finders/jobs');
  await press(page, 'Look up…');
  await attempt(page, ['Offset', '2:30', 'Look up'], 'not delivered yet');
  assert.equal(await page.locator('dialog dd').first().innerText(), '2:30');

  await visit(page, 'groups/listers');
  await press(page, 'Reset…');
  await attempt(page, ['Reset to', time, 'Preview'], `A reset to ${time.replace('.000', '')}`);
  await attempt(page, ['Reset to', '2:30', 'Preview'], '2:30 could be a time or an offset');
  await attempt(page, ['Reset to', '2:7', 'Preview'], 'Group listers never gets 7 unread record(s) of listed.');
  assert.deepEqual([await column(page.getByRole('dialog'), 'Partition'), await column(page, 'New next offset')], [['2'], ['7']]);
});

test('a time is in the zone that it names, or else in the browser’s', async () => {
  await topic('zoned', numbered(1));
  const page = await show('topics/zoned/settings');
  await press(page, 'Purge records…');

  await attempt(page, ['Before', '2025-05-01 14:30', 'Preview'], 'Records before 2025-05-01 14:30:00+02:00, by the time of the append:');
  await attempt(page, ['Before', 'created:2025-05-01 14:30 UTC', 'Preview'], 'Records before 2025-05-01 16:30:00+02:00, by the time of creation:');
  await attempt(page, ['Before', '2025-10-26 02:30', 'Preview'], 'occurs twice');
  await attempt(page, ['Before', 'latest', 'Preview'], 'Enter an offset, a time or an age.');
});

test('a topic’s durations need units, and a retention that deletes records asks first', async () => {
  await topic('kept', numbered(5), { retention_ms: 36 * HOUR_MS, retention_bytes: 2 ** 30 });
  await api('PATCH', 'groups/keepers', { topic: 'kept' });
  const page = await show('topics/kept/settings');
  await page.locator('[name="retention_ms"]:enabled').waitFor();
  assert.deepEqual([await page.getByLabel('Retention time').first().inputValue(), await page.getByLabel('Retention per partition').inputValue()], ['1d12h', '1Gi']);

  await attempt(page, ['Deduplication window', '7', 'Save'], 'Deduplication window: use a duration with a unit');
  await page.getByLabel('Deduplication window').fill('1m30s');
  await page.getByLabel('Retention per partition').fill('');
  const retention = page.locator('[name="retention_ms"]');
  /** @param {string} text @param {string} outcome */
  async function save(text, outcome) {
    await retention.fill(text);
    await press(page, 'Save');
    await sees(page, outcome);
  }
  await save('7', 'Retention time: use a duration with a unit');
  await save('7d', 'Saved.');
  const config = await configOf('kept');
  assert.deepEqual([config.retention_ms, config.dedup_window_ms, config.retention_bytes ?? null], [168 * HOUR_MS, 90_000, null]);

  await save('7ms', 'Queue keepers never gets 5 unfinished job(s) of kept.');
  await capture(page, 'preview-retention');
  await press(page, 'Close');
  await sees(page, 'The change was not confirmed.');
  assert.equal((await configOf('kept')).retention_ms, 168 * HOUR_MS);

  await press(page, 'Save');
  await press(page, 'Save the change');
  await sees(page, 'Saved.');
  assert.equal((await configOf('kept')).retention_ms, 7);
});

test('adding partitions to a compacted topic says first that keys move', async () => {
  await topic('states', numbered(2), { compact: true });
  const page = await show('topics/states/settings');
  await page.locator('[name="partitions"]').fill('2');
  await press(page, 'Save');
  await sees(page, 'Keys of states move to other partitions.');
  assert.equal((await api('GET', 'admin/topics/states')).partition_count, 1);
});

test('a shorter dead-letter retention names the dead letters of other groups', async () => {
  await topic('mails', numbered(3));
  await deadLetter('mails', 'senders', 1, 'failed');
  await deadLetter('mails', 'auditors', 2, 'failed');
  const page = await show('groups/senders/settings');

  await attempt(page, ['Visibility timeout', '7', 'Save'], 'Visibility timeout: use a duration with a unit');
  await page.getByLabel('Visibility timeout').fill('1m30s');
  await attempt(page, ['Dead-letter retention', '7', 'Save'], 'Dead-letter retention: use a duration with a unit');
  await attempt(page, ['Dead-letter retention', '7ms', 'Save'], 'Queue auditors loses up to 2 pending dead letter(s) in mails.dead.');
  await capture(page, 'preview-dead-letter-retention');
  await press(page, 'Close');
  await sees(page, 'The change was not confirmed.');
  assert.equal((await configOf('mails.dead')).retention_ms ?? null, null);

  await attempt(page, ['Dead-letter retention', '7d', 'Save'], 'Nothing is deleted, skipped or repeated now.');
  await sees(page, 'also to the dead letters of other groups');
  await press(page, 'Save the change');
  await sees(page, 'Saved.');
  const [work] = (await api('GET', 'groups/senders')).work;
  assert.deepEqual([work.ack_wait_ms, (await configOf('mails.dead')).retention_ms], [90_000, 168 * HOUR_MS]);
});

test('a queue’s reset names the finished jobs that run again', async () => {
  await topic('tasks', numbered(100));
  await api('PATCH', 'groups/workers', { topic: 'tasks', ack_wait_ms: HOUR_MS });
  // The first job holds the committed offset back, so a reset to 50 moves it forward.
  const [failed, ...done] = await take('tasks', 'workers', 100);
  await api('POST', 'ack', { topic: 'tasks', group_id: 'workers', retry: [failed], done, delay_ms: HOUR_MS });
  const page = await show('groups/workers');
  await press(page, 'Reset…');

  await attempt(page, ['Reset to', '50', 'Preview'], 'Queue workers gets 50 finished or cancelled job(s) of tasks again.');
  await sees(page, 'Queue workers never gets 1 unfinished job(s) of tasks.');
  await capture(page, 'preview-reset');

  await press(page, 'Close');
  await press(page, 'Delete…');
  await sees(page, 'Queue workers never gets 1 unfinished job(s) of tasks.');
  await capture(page, 'preview-delete-group');
});

test('a replay runs the finished jobs again, and leaves a cancelled one alone', async () => {
  await topic('invoices', numbered(5));
  await api('PATCH', 'groups/printers', { topic: 'invoices' });
  await api('POST', 'groups/printers/cancel', { topic: 'invoices', jobs: [{ partition: 0, offset: 2 }] });
  await api('POST', 'ack', { topic: 'invoices', group_id: 'printers', done: await take('invoices', 'printers', 4) });
  const page = await show('groups/printers');
  await press(page, 'Replay…');

  await attempt(page, ['From', '1', 'Preview'], 'Queue printers gets 3 finished job(s) of invoices again.');
  await sees(page, '1 cancelled job(s) stay cancelled.');
  await capture(page, 'preview-replay');
  await press(page, 'Replay the jobs');
  await sees(page, 'Replaying 3 jobs');
  const { records } = await api('POST', 'take', { topic: 'invoices', group_id: 'printers', max_records: 5, timeout_ms: 5_000 });
  assert.deepEqual(records.map((/** @type {{ offset: number }} */ job) => job.offset), [1, 3, 4]);
});

test('a reset to latest skips only what it has shown, and is previewed again if the group has moved', async () => {
  await topic('events', numbered(10));
  const commit = (/** @type {number} */ offset) => api('POST', 'commit', { topic: 'events', group_id: 'readers', offset });
  await commit(1);
  const page = await show('groups/readers');
  await press(page, 'Reset…');
  await attempt(page, ['Reset to', 'latest', 'Preview'], 'never gets 8 unread record(s)');

  await commit(2);
  await press(page, 'Reset the group');
  await sees(page, 'the preview is outdated');
  await sees(page, 'Group readers never gets 7 unread record(s) of events.');
  await capture(page, 'preview-outdated');
  assert.deepEqual(await nextOffsets('readers'), [3]);

  await publish('events', 100);
  await press(page, 'Reset the group');
  await page.getByRole('dialog').waitFor({ state: 'detached' });
  assert.deepEqual(await nextOffsets('readers'), [10]);
});

test('cancelling one delayed record counts all records of its request', async () => {
  await topic('reminders', [], { partitions: 3 });
  const schedule = (/** @type {number} */ hours, /** @type {object[]} */ records) => api('POST', `topics/reminders/publish?delay_ms=${hours * HOUR_MS}`, { records });
  await schedule(1, [{ key: 'alone', value: 1 }]);
  await schedule(2, numbered(1_000));
  await schedule(3, numbered(2));
  const page = await show('topics/reminders/delayed');
  await cell(page, 'alone').waitFor();

  await button(page, 'Cancel…').nth(1).click();
  await sees(page, 'Topic reminders loses 1000 delayed record(s).');
  await capture(page, 'preview-cancel');
  await press(page, 'Cancel delivery');
  await sees(page, '1,000 records cancelled.');

  await press(page, 'Cancel all…');
  await sees(page, 'Topic reminders loses 3 delayed record(s).');
});

test('deleting a topic names what goes with it and what stays, and is possible while records arrive', async () => {
  await topic('parcels', numbered(4));
  await deadLetter('parcels', 'couriers', 1, 'failed');
  await api('POST', `topics/parcels/publish?delay_ms=${HOUR_MS}`, { value: 1 });
  const page = await show('topics/parcels/settings');
  await press(page, 'Delete the topic…');
  for (const text of ['loses 4 record(s)', 'loses 1 delayed record(s)', 'never gets 3 unfinished job(s)', 'The dead letters in parcels.dead stay']) await sees(page, text);

  await publish('parcels', 1);
  await attempt(page, ['Type parcels', 'parcels', 'Delete permanently'], 'the preview is outdated');
  await sees(page, 'loses 5 record(s)');
  await capture(page, 'preview-delete');

  await publish('parcels', 1);
  await page.getByLabel('Continue even if more is lost').check();
  await attempt(page, ['Type parcels', 'parcels', 'Delete permanently'], 'Create a topic');
  await assert.rejects(api('GET', 'admin/topics/parcels'), /TOPIC_NOT_FOUND/);
});

// The last test, because it kills a broker.
test('a topic without a leader can be deleted, after a warning that the effect is unknown', async () => {
  // The controller stays, so that no election delays the deletion.
  const { leader_id: controller } = await api('GET', 'admin/leader');
  const victim = controller === 2 ? 3 : 2;
  await topic('stranded', numbered(1), { rf: 1, owner_id: victim });
  const page = await show('topics/stranded/settings');
  await button(page, 'Delete the topic…').waitFor();
  await cluster.kill(victim);

  await press(page, 'Delete the topic…');
  await sees(page, 'The effect is unknown.');
  await capture(page, 'preview-unknown');
  await attempt(page, ['Type stranded', 'stranded', 'Delete permanently'], 'Create a topic');
  await eventually('the topic is gone', () => api('GET', 'admin/topics/stranded').then(() => false, (error) => /TOPIC_NOT_FOUND/.test(error.message)));
});
