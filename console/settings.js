// A topic's settings, and its end.

import { goAfter } from './address.js';
import { change, look, SLOW_MS } from './api.js';
import { button, h } from './dom.js';
import { editor } from './editor.js';
import { input, labelled } from './form.js';
import { indented, isJson, members } from './json.js';
import { alter, previewDialog } from './preview.js';
import { purge } from './purge.js';
import { DURATION, NUMBER, SIZE } from './units.js';

/** Name, label, unit and hint of each number. @type {[string, string, Unit, string][]} */
const FIELDS = [
  ['partitions', 'Partitions', NUMBER, 'Can only be increased.'],
  ['replication_factor', 'Replication factor', NUMBER, 'At most one replica per broker.'],
  ['min_isr', 'Minimum in-sync replicas', NUMBER, 'With fewer, publishes fail.'],
  ['retention_ms', 'Retention time', DURATION, 'Such as 7d or 1h30m. Empty: unlimited.'],
  ['retention_bytes', 'Retention per partition', SIZE, 'A size such as 512Mi or 20G. Empty: unlimited.'],
  ['max_record_bytes', 'Maximum record size', SIZE, 'At most 10Mi. Empty: 1Mi.'],
  ['dedup_window_ms', 'Deduplication window', DURATION, 'For publishes with an idempotency key. Empty: 2m.'],
];
const CHECKBOXES = [
  ['keep_finished', 'Keep the records that the retention groups have finished until the retention time'],
  ['index_keys', 'Index keys (fast reads of a key’s history)'],
  ['unclean_election', 'Allow unclean leader election (can lose acknowledged records)'],
];
/** Name, label, hint and choices. Settings leave the first choice unstated. @type {[string, string, string, string[]][]} */
const CHOICES = [
  ['value_format', 'Value format', 'For HTTP readers. Use bytes for Avro and Protobuf.', ['legacy', 'auto', 'json', 'text', 'bytes']],
  ['key_format', 'Key format', 'Use bytes for binary keys.', ['auto', 'bytes']],
  ['validation', 'Validation', 'Whether invalid values are counted or rejected.', ['off', 'report', 'enforce']],
];

/** @param {Topic} topic @param {AbortSignal} signal @param {boolean} mayManage */
export function settings({ name, id, config }, signal, mayManage) {
  const path = `admin/topics/${name}`;

  async function load() {
    const described = await (await look(path, signal, undefined, SLOW_MS)).text();
    if (JSON.parse(described).id !== id) throw new Error('The topic was deleted and recreated.');
    return fieldValues(described);
  }

  /** @param {Record<string, string>} changes */
  async function save(changes) {
    const fields = await Promise.all(Object.entries(changes).map(async ([field, text]) => `"${field}":${await asJson(field, text)}`));
    const about = FIELDS.filter(([field]) => field in changes).map(([field, label]) => `${label}: ${changes[field].trim() || 'not set'}`);
    const body = `{${fields.join(',')}}`;
    const proposal = `{"alter_topic":{"topic":${JSON.stringify(name)},"settings":${body}}}`;
    return (await alter({ title: `Change ${name}`, proposal, force: () => change('PATCH', path, body), about }, signal)).warnings;
  }

  const owner = config.owner && h('p', `Managed by ${config.owner.name ?? config.owner.uid}, which may revert your changes.`);
  const actions = h('div.row', button('Purge records…', { class: 'bad', onclick: () => purge(name) }), button('Delete the topic…', { class: 'bad', onclick: () => remove(name) }));
  return h('div.narrow', mayManage && owner, editor(signal, { load, save, mayChange: mayManage }, ...controls()), ...(mayManage ? [h('h2', 'Delete'), actions] : []));
}

function controls() {
  const numbers = FIELDS.map(([field, label, unit, hint]) => labelled(label, input(field, unit === NUMBER ? { type: 'number', min: 1, required: true } : {}), hint));
  const groups = labelled('Retention groups', input('retention_groups'), 'Comma-separated. A record stays beyond the retention time until all have finished it.');
  const checkboxes = CHECKBOXES.map(([field, label]) => h('label.check', input(field, { type: 'checkbox' }), label));
  const selects = CHOICES.map(([field, label, hint, choices]) => labelled(label, h('select', { name: field }, ...choices.map((choice) => h('option', choice))), hint));
  const schema = h('textarea', { name: 'schema', rows: 6, spellcheck: 'false', placeholder: 'none' });
  return [
    h('div.fields', ...numbers, groups),
    ...checkboxes,
    h('h2', 'Keys and values'),
    h('div.fields', ...selects),
    labelled('JSON Schema', schema, 'A first schema turns on the value format json and enforcement.'),
  ];
}

/** Returns a topic's settings as the fields show them. @param {string} described the topic as JSON @returns {Record<string, string>} */
function fieldValues(described) {
  /** @type {Topic} */
  const { config, partition_count: partitions } = JSON.parse(described);
  return {
    ...Object.fromEntries(FIELDS.map(([field, , unit]) => [field, config[field] ? unit.print(config[field]) : ''])),
    ...Object.fromEntries(CHECKBOXES.map(([field]) => [field, config[field] ? 'on' : ''])),
    ...Object.fromEntries(CHOICES.map(([field, , , choices]) => [field, config[field] ?? choices[0]])),
    partitions: String(partitions),
    // A topic's first groups turn this on.
    keep_finished: config.keep_finished || !config.retention_groups ? 'on' : '',
    retention_groups: (config.retention_groups ?? []).join(', '),
    // Parsing the schema would round its numbers.
    schema: indented(members(members(described).config).schema ?? ''),
  };
}

/** Returns a field's text as the JSON of its setting. @param {string} field @param {string} text */
async function asJson(field, text) {
  if (field === 'schema') {
    if (text.trim() && !isJson(text)) throw new Error('The schema is not valid JSON.');
    return text.trim() || 'null';
  }
  if (field === 'retention_groups') return JSON.stringify(text.split(',').map((group) => group.trim()).filter(Boolean));
  if (CHECKBOXES.some(([name]) => name === field)) return String(Boolean(text));

  const [, label, unit] = FIELDS.find(([name]) => name === field) ?? [];
  if (!label || !unit) return JSON.stringify(text);
  if (!text.trim()) return 'null';

  const number = await unit.parse(text.trim(), label);
  if (!number) throw new Error(`${label}: use more than 0, or leave the field empty.`);
  return String(number);
}

/** @param {string} name */
function remove(name) {
  const about = 'Deletes the topic with its records, its delayed records, and the offsets and queues that groups have in it.';
  const force = () => change('DELETE', `admin/topics/${name}`);
  previewDialog(`Delete ${name}`, about, { delete_topic: { topic: name } }, { action: 'Delete permanently', name, force, done: (request) => goAfter(request, '#/topics') });
}
