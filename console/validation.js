// The settings that describe a topic's keys and values.

import { look } from './api.js';
import { h } from './dom.js';
import { labelled } from './form.js';
import { indented, isJson, members } from './json.js';

/** Name, label, hint and choices. Settings leave the first choice unstated. @type {[string, string, string, string[]][]} */
const CHOICES = [
  ['value_format', 'Value format', 'For HTTP readers. Use bytes for Avro and Protobuf.', ['legacy', 'auto', 'json', 'text', 'bytes']],
  ['key_format', 'Key format', 'Use bytes for binary keys.', ['auto', 'bytes']],
  ['validation', 'Validation', 'Whether invalid values are counted or rejected.', ['off', 'report', 'enforce']],
];

/** @param {Topic} topic */
export function valueSettings({ name, config }) {
  /** What the topic has, as the fields show it. @type {Record<string, string>} */
  const saved = { schema: '' };
  const selects = CHOICES.map(([field, label, hint, choices]) => {
    saved[field] = config[field] ?? choices[0];
    return labelled(label, h('select', { name: field }, ...choices.map((choice) => h('option', { selected: choice === saved[field] }, choice))), hint);
  });

  const schema = h('textarea', { name: 'schema', rows: 6, spellcheck: 'false', placeholder: 'none', readonly: 'schema' in config });
  // It is read as text, because parsing would round its numbers.
  async function load() {
    const described = await (await look(`admin/topics/${name}`)).text();
    saved.schema = indented(members(members(described).config).schema ?? '');
    Object.assign(schema, { value: saved.schema, readOnly: false });
  }
  if ('schema' in config) load().catch((error) => Object.assign(schema, { placeholder: error.message }));

  /** Returns the changed settings, each as JSON text. @param {(name: string) => string} given @returns {string[][]} */
  function changes(given) {
    const changed = CHOICES.filter(([field]) => given(field) !== saved[field]).map(([field]) => [field, JSON.stringify(given(field))]);
    if (schema.value === saved.schema) return changed;
    if (schema.value.trim() && !isJson(schema.value)) throw new Error('The schema is not valid JSON.');
    return [...changed, ['schema', schema.value.trim() || 'null']];
  }

  /** @param {(name: string) => string} given */
  function markSaved(given) {
    for (const [field] of CHOICES) saved[field] = given(field);
    saved.schema = schema.value;
  }

  return { controls: [h('h2', 'Keys and values'), h('div.fields', ...selects), labelled('JSON Schema', schema, 'A first schema turns on the value format json and enforcement.')], changes, markSaved };
}
