// Durations and sizes in fields, with the grammar of the command-line tool (core/src/amount.rs).

/** The largest first. @type {Record<string, number>} */
const MILLISECONDS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };
/** The largest first. @type {Record<string, number>} */
const BYTES = { Ti: 2 ** 40, T: 1e12, Gi: 2 ** 30, G: 1e9, Mi: 2 ** 20, M: 1e6, Ki: 2 ** 10, k: 1e3, '': 1 };

/** Parses a duration such as `7d` or `1h30m`. Returns nothing if it is invalid or too large. @param {string} text */
export function milliseconds(text) {
  if (!/^(\d+(d|h|ms|m|s))+$/.test(text)) return undefined;

  const parts = [...text.matchAll(/(\d+)(\D+)/g)];
  const total = parts.reduce((sum, [, number, unit]) => sum + Number(number) * MILLISECONDS[unit], 0);
  return Number.isSafeInteger(total) ? total : undefined;
}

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

/** Only zero means the same in every unit, so any other number needs one. @type {Unit} */
export const DURATION = {
  print: (ms) => (ms ? durationParts(ms).join('') : '0'),
  parse(text, label) {
    const ms = text === '0' ? 0 : milliseconds(text);
    if (ms === undefined) throw new Error(`${label}: use a duration with a unit (d, h, m, s or ms), such as 7d or 1h30m.`);
    return ms;
  },
};

/** @type {Unit} */
export const SIZE = {
  print(bytes) {
    const [unit, size] = Object.entries(BYTES).find(([, size]) => bytes >= size && bytes % size === 0) ?? ['', 1];
    return `${bytes / size}${unit}`;
  },
  parse(text, label) {
    const [, number, unit] = /^(\d+)(\D*)$/.exec(text) ?? [];
    const bytes = Number(number) * BYTES[unit];
    if (!Number.isSafeInteger(bytes)) throw new Error(`${label}: use a size in bytes, or with a unit, such as 512Mi or 20G.`);
    return bytes;
  },
};

/** A plain number, which its field has checked. @type {Unit} */
export const NUMBER = { print: String, parse: Number };
