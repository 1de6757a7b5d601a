// A topic's settings, and its end.

import { change } from './api.js';
import { button, h } from './dom.js';
import { dialog, form, input, labelled, showWarnings } from './form.js';
import { purge } from './purge.js';
import { valueSettings } from './validation.js';

/** Name, label, and what to know of each number. */
const FIELDS = [
  ['partitions', 'Partitions', 'Can only be increased.'],
  ['replication_factor', 'Replication factor', 'At most one replica per broker.'],
  ['min_isr', 'Minimum in-sync replicas', 'With fewer, publishes fail.'],
  ['retention_ms', 'Retention time (ms)', 'Empty: unlimited.'],
  ['retention_bytes', 'Retention per partition (bytes)', 'Empty: unlimited.'],
  ['max_record_bytes', 'Maximum record size (bytes)', 'Empty: 1048576. At most 10485760.'],
  ['dedup_window_ms', 'Deduplication window (ms)', 'Empty: 120000. For publishes with an idempotency key.'],
];
const CHECKBOXES = [
  ['index_keys', 'Index keys (fast reads of a key’s history)'],
  ['unclean_election', 'Allow unclean leader election (can lose acknowledged records)'],
];

/** @param {Topic} topic @param {boolean} mayManage */
export function settings(topic, mayManage) {
  const { name, config, partition_count: partitions } = topic;
  /** @type {Record<string, any>} */
  const now = { index_keys: false, unclean_election: false, ...config, partitions };
  const fields = FIELDS.map(([field, label, hint]) => labelled(label, input(field, { type: 'number', min: 1, value: now[field], required: !hint.startsWith('Empty') }), hint));
  const checkboxes = CHECKBOXES.map(([field, label]) => h('label.check', input(field, { type: 'checkbox', checked: now[field] }), label));
  let groupsText = (config.retention_groups ?? []).join(', ');
  const groups = labelled('Retention groups', input('retention_groups', { value: groupsText }), 'Comma-separated. A record is deleted once all have finished it, instead of by age.');
  const values = valueSettings(topic);
  const controls = [h('div.fields', ...fields, groups), ...checkboxes, ...values.controls];
  if (!mayManage) return h('fieldset.narrow', { disabled: true }, ...controls);
  const warnings = h('div.warnings', { role: 'status' });
  const save = form(
    'Save',
    async (given) => {
      showWarnings(warnings);
      const all = [...FIELDS.map(([field]) => [field, Number(given(field)) || null]), ...CHECKBOXES.map(([field]) => [field, given(field) !== ''])];
      const wanted = Object.fromEntries(all.filter(([field, value]) => value !== (now[String(field)] ?? null)));
      const typed = given('retention_groups');
      if (typed !== groupsText) wanted.retention_groups = typed.split(',').map((group) => group.trim()).filter(Boolean);
      const changes = [...Object.entries(wanted).map(([field, value]) => [field, JSON.stringify(value)]), ...values.changes(given)];
      if (!changes.length) return 'Nothing to change.';
      const saved = await change('PATCH', `admin/topics/${name}`, `{${changes.map(([field, json]) => `"${field}":${json}`)}}`);
      values.markSaved(given);
      Object.assign(now, wanted);
      groupsText = typed;
      showWarnings(warnings, saved.warnings);
      return 'Saved.';
    },
    ...controls,
  );
  const owner = config.owner && h('p', `Managed by ${config.owner.name ?? config.owner.uid}, which may revert your changes.`);
  const actions = h('div.row', button('Purge records…', { class: 'bad', onclick: () => purge(name) }), button('Delete the topic…', { class: 'bad', onclick: () => remove(name) }));
  return h('div.narrow', owner, save, warnings, h('h2', 'Delete'), actions);
}

/** @param {string} name */
function remove(name) {
  const made = form(
    'Delete permanently',
    async (given) => {
      if (given('typed') !== name) throw new Error(`The name does not match ${name}.`);
      await change('DELETE', `admin/topics/${name}`);
      opened.close();
      location.hash = '#/topics';
    },
    labelled(`Type ${name} to delete it with all its records`, input('typed', { required: true })),
  );
  const opened = dialog(`Delete ${name}`, made);
}
