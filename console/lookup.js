// The newest record of a key in a compacted topic.

import { look, SLOW_MS } from './api.js';
import { empty, h, put } from './dom.js';
import { searchForm } from './form.js';
import { keyField, meanings } from './key.js';
import { whole } from './record.js';
import { base64 } from './value.js';

/** Returns a key as unpadded URL-safe base64. @param {Uint8Array} bytes */
function encoded(bytes) {
  return base64(bytes).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}

/** @param {Topic} topic @param {AbortSignal} signal */
export function lookup(topic, signal) {
  const found = h('div');

  /** @param {string} typed */
  async function find(typed) {
    for (const key of meanings(typed)) {
      try {
        const response = await look(`topics/${topic.name}/keys/${encoded(key)}?key_encoding=base64`, signal, undefined, SLOW_MS);
        return await response.text();
      } catch (error) {
        if (/** @type {Failure} */ (error).code !== 'KEY_NOT_FOUND') throw error;
      }
    }
  }

  const ask = searchForm(
    'Look up',
    async (given) => {
      put(found);
      const text = await find(given('key'));
      if (!text) {
        put(found, empty(`No record matches the key “${given('key')}”.`));
        return '';
      }
      const { partition, offset, ts_ms: at } = JSON.parse(text);
      put(found, h('div.found', whole({ text, at }, topic)));
      return `Found at ${partition}:${offset}.`;
    },
    keyField({ required: true }),
  );
  return h('section', h('p.quiet', 'Shows the newest record with exactly this key.'), h('div.narrow', ask), found);
}
