// The newest record of a key in a compacted topic.

import { look, SLOW_MS } from './api.js';
import { h, put } from './dom.js';
import { form, input, labelled } from './form.js';
import { whole } from './record.js';

/** Returns a key as unpadded URL-safe base64. @param {string} text @param {boolean} isHex */
function encoded(text, isHex) {
  if (isHex && !/^\s*([\da-f]{2}\s*)+$/i.test(text)) throw new Error('Expected pairs of hexadecimal digits, such as 00 ff 41.');
  const bytes = isHex ? (text.match(/\w\w/g) ?? []).map((pair) => Number.parseInt(pair, 16)) : new TextEncoder().encode(text);
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join('')).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}

/** @param {Topic} topic @param {AbortSignal} signal */
export function lookup({ name }, signal) {
  const found = h('div');
  const ask = form(
    'Look up',
    async (given) => {
      put(found);
      const path = `topics/${name}/keys/${encoded(given('key'), given('hex') !== '')}?key_encoding=base64`;
      const text = await (await look(path, signal, undefined, SLOW_MS)).text();
      const { partition, offset, ts_ms: at } = JSON.parse(text);
      put(found, h('div.found', whole({ text, at }, name)));
      return `Found at ${partition}:${offset}.`;
    },
    labelled('Key', input('key', { id: 'search', required: true }), 'Shows the newest record with exactly this key.'),
    h('label.check', input('hex', { type: 'checkbox' }), 'Binary, in hexadecimal'),
  );
  return h('section', h('div.narrow', ask), found);
}
