// Numbers and times as people read them.

import { durationParts } from './units.js';

const grouped = new Intl.NumberFormat('en');
const rounded = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });

/** @param {number} number NaN: nobody knows */
export const count = (number) => (Number.isNaN(number) ? '–' : grouped.format(number));

/** @param {number} number @param {string} name of one */
export const counted = (number, name) => `${count(number)} ${name}${number === 1 ? '' : 's'}`;

export const rate = rounded.format;

/** The largest first. @type {[number, string][]} */
const SIZES = [[2 ** 40, 'TiB'], [2 ** 30, 'GiB'], [2 ** 20, 'MiB'], [2 ** 10, 'KiB'], [1, 'B']];

/** @param {number} number */
export function bytes(number) {
  const [size, name] = SIZES.find(([size]) => number >= size) ?? SIZES[SIZES.length - 1];
  return `${rounded.format(number / size)} ${name}`;
}

/** Returns the two largest parts of a duration, such as `1h30m`. @param {number} ms */
export const duration = (ms) => durationParts(ms < 1_000 ? ms : ms - (ms % 1_000)).slice(0, 2).join('');

/** @param {number} number */
const padded = (number, digits = 2) => String(number).padStart(digits, '0');

/** Returns a local time with its zone, and with its date unless that is today. Fields accept this text. @param {number} ms @param {boolean} [fine] with milliseconds */
export function clock(ms, fine) {
  const date = new Date(ms);
  const day = date.toDateString() === new Date().toDateString() ? '' : `${date.getFullYear()}-${padded(date.getMonth() + 1)}-${padded(date.getDate())} `;
  const time = date.toTimeString().slice(0, 8) + (fine ? `.${padded(date.getMilliseconds(), 3)}` : '');

  const ahead = -date.getTimezoneOffset();
  const zone = `${ahead < 0 ? '-' : '+'}${padded(Math.floor(Math.abs(ahead) / 60))}:${padded(Math.abs(ahead) % 60)}`;
  return day + time + (ahead ? zone : 'Z');
}
