// Durations and sizes in fields. Brokers parse them, with the grammar of the command-line tool.

import { parsed } from './api.js';

/** The largest first. @type {Record<string, number>} */
const MILLISECONDS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };
/** The largest first. @type {Record<string, number>} */
const BYTES = { Ti: 2 ** 40, T: 1e12, Gi: 2 ** 30, G: 1e9, Mi: 2 ** 20, M: 1e6, Ki: 2 ** 10, k: 1e3, '': 1 };

/** @param {'duration' | 'size'} kind @returns {Unit['parse']} */
const parser = (kind) => (text, label) => parsed({ [kind]: text }).catch((error) => Promise.reject(new Error(`${label}: ${error.message}`)));

/** Returns the parts of a duration, such as `1h` and `30m`. @param {number} ms */
export function durationParts(ms) {
  const parts = [];
  let rest = ms;
  for (const [unit, size] of Object.entries(MILLISECONDS)) {
    if (rest >= size) parts.push(`${Math.floor(rest / size)}${unit}`);
    rest %= size;
  }
  return parts.length ? parts : ['0s'];
}

/** @type {Unit} */
export const DURATION = { print: (ms) => (ms ? durationParts(ms).join('') : '0'), parse: parser('duration') };

/** @type {Unit} */
export const SIZE = {
  print(bytes) {
    const [unit, size] = Object.entries(BYTES).find(([, size]) => bytes >= size && bytes % size === 0) ?? ['', 1];
    return `${bytes / size}${unit}`;
  },
  parse: parser('size'),
};

/** A plain number, which its field has checked. @type {Unit} */
export const NUMBER = { print: String, parse: async (text) => Number(text) };
