// The form that publishes a record.

import { change } from './api.js';
import { h, say } from './dom.js';
import { form, input, labelled } from './form.js';
import { clock } from './format.js';
import { isJson } from './json.js';
import { whyReadOnly } from './mirror.js';
import { DURATION } from './units.js';
import { base64, parseHex } from './value.js';

const EXPECTED = { json: 'JSON.', text: 'Any text.', either: 'JSON, or any text.' };

/** @param {Topic} topic */
export function publisher({ name, config }) {
  const value = h('textarea', { name: 'value', rows: 6, placeholder: '{"n": 1}', spellcheck: 'false' });
  const headers = h('textarea', { name: 'headers', rows: 2, placeholder: 'source: console', spellcheck: 'false' });
  const hint = h('span', EXPECTED[kindOf(config)]);
  const tombstone = input('tombstone', { type: 'checkbox', onchange: () => value.toggleAttribute('disabled', tombstone.checked) });
  const target = input('partition', { type: 'number', min: 0, placeholder: 'by key, or round-robin' });
  const more = [labelled('Headers', headers, 'One per line.'), labelled('Partition', target)];
  const delay = labelled('Delay', input('delay', { placeholder: 'none' }), 'Such as 30s or 1h30m.');
  const choices = ['', 'bytes', 'text'].map((choice) => h('option', choice));
  const sendAs = labelled('Send it as', h('select', { name: 'send_as' }, ...choices), 'This could be bytes in hexadecimal, or text.');
  const key = input('key', { placeholder: 'none', oninput: () => sendAs.toggleAttribute('hidden', !parseHex(key.value)) });
  sendAs.hidden = true;
  const made = form(
    'Publish',
    async (given) => {
      const lines = given('headers').split('\n').filter(Boolean);
      const pairs = lines.map((line) => {
        const [, name, text] = /^\s*([^:]+?)\s*:\s*(.*)/.exec(line) ?? [];
        if (!name) throw new Error(`Expected a header as “name: value”, got “${line}”.`);
        return [name, text];
      });
      const written = given('tombstone') ? 'null' : asJson(value.value, kindOf(config));
      const isJsonNull = !given('tombstone') && written.trim() === 'null';
      const rest = JSON.stringify({ ...keyFields(given('key'), given('send_as')), headers: Object.fromEntries(pairs), ...(isJsonNull && { json_null: true }) }).slice(1);
      const delay = given('delay').trim();
      const ms = delay && (await DURATION.parse(delay, 'Delay'));
      const query = new URLSearchParams({ ...(given('partition') && { partition: given('partition') }), ...(ms && { delay_ms: String(ms) }) });
      const { partition, offset, due_ms: due } = await change('POST', `topics/${name}/publish?${query}`, `{"value":${written},${rest}`);
      return due ? `Scheduled for ${clock(due)}.` : `Stored at ${partition}:${offset}.`;
    },
    labelled('Value', value, hint),
    labelled('Key', key),
    sendAs,
    h('label.check', tombstone, 'Tombstone: a deletion, in a compacted topic'),
    delay,
    h('details', h('summary', 'Headers, partition'), ...more),
  );
  value.addEventListener('input', () => say(hint, describe(value.value, kindOf(config))));
  const [reason, fields] = [h('p.quiet'), h('fieldset', made)];
  return {
    // On a narrow page it would be in the way.
    element: h('details.aside', { open: innerWidth > 860 }, h('summary', 'Publish'), reason, fields),
    /** Follows the topic's settings, and disables the form while it is read-only. @param {Topic} seen */
    show(seen) {
      config = seen.config;
      target.max = String(seen.partition_count - 1);
      say(hint, value.value ? describe(value.value, kindOf(config)) : EXPECTED[kindOf(config)]);
      const why = whyReadOnly(seen.mirror);
      say(reason, why);
      [reason.hidden, fields.disabled] = [!why, Boolean(why)];
    },
  };
}

/** A guess would send a tombstone to another key that looks the same. @param {string} typed @param {string} sendAs */
function keyFields(typed, sendAs) {
  const bytes = parseHex(typed);
  if (!bytes || sendAs === 'text') return { key: typed || null };
  if (!sendAs) throw new Error('Choose whether to send the key as bytes or as text.');
  return { key: base64(bytes), key_encoding: 'base64' };
}

/** Returns what a topic's values are. @param {Topic['config']} config @returns {keyof typeof EXPECTED} */
function kindOf({ value_format: format, validation }) {
  if (format === 'text' || format === 'bytes') return 'text';
  return format === 'json' || validation === 'enforce' ? 'json' : 'either';
}

/** Returns what was typed as the JSON of a record's value. @param {string} typed @param {keyof typeof EXPECTED} kind */
function asJson(typed, kind) {
  // JSON goes out as it was typed: to read it here would round its numbers.
  if (kind !== 'text' && isJson(typed)) return typed;
  if (kind === 'json') throw new Error('The value is not valid JSON, which this topic requires. A string needs double quotes.');
  return JSON.stringify(typed);
}

/** @param {string} typed @param {keyof typeof EXPECTED} kind */
function describe(typed, kind) {
  if (kind !== 'text' && isJson(typed)) return 'Sent as JSON.';
  return kind === 'json' ? 'Not valid JSON yet.' : 'Sent as text.';
}
