// Searching for a key as the console lists it: as text, or in hexadecimal.

import { input, labelled } from './form.js';
import { members } from './json.js';
import { bytesOf, hex, parseHex } from './value.js';

/** @param {Properties} [properties] */
export const keyField = (properties) => labelled('Key', input('key', { id: 'search', ...properties }), 'Case-sensitive. If binary: 00 ff 2a, or 0x00ff2a.');

/** Returns the keys that a typed text can mean. `12 34` can be two bytes, or five characters. @param {string} typed */
export function meanings(typed) {
  const [binary, text] = [parseHex(typed), new TextEncoder().encode(typed)];
  return binary ? [binary, text] : [text];
}

/**
 * Returns the filter for a key. Brokers take only UTF-8, so other keys are narrowed down by their start, and then compared here.
 * @param {string} typed
 * @param {boolean} [isPrefix]
 * @returns {Filter}
 */
export function keyFilter(typed, isPrefix) {
  const parameter = isPrefix ? 'key_prefix' : 'key';
  const binary = parseHex(typed);
  if (!binary) return { parameters: [[parameter, typed]] };

  const text = new TextDecoder('utf-8', { ignoreBOM: true }).decode(binary);
  const [start] = text.split('\ufffd');
  if (start === text) return { parameters: [[parameter, typed], [parameter, text]] };

  const wanted = meanings(typed).map(hex);
  /** @param {string} record */
  function accepts(record) {
    const { key, key_encoding: encoding } = members(record);
    const found = hex(bytesOf(key, encoding) ?? new TextEncoder().encode(JSON.parse(key) ?? ''));
    return wanted.some((one) => (isPrefix ? found.startsWith(one) : found === one));
  }
  return { parameters: start ? [[parameter, typed], ['key_prefix', start]] : [], accepts };
}
