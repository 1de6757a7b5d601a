// Numbers and times as people read them.

const grouped = new Intl.NumberFormat('en');
const rounded = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });

/** @param {number} number NaN: nobody knows */
export const count = (number) => (Number.isNaN(number) ? '–' : grouped.format(number));

/** @param {number} number @param {string} name of one */
export const counted = (number, name) => `${count(number)} ${name}${number === 1 ? '' : 's'}`;

export const rate = rounded.format;

/** @param {[number, string][]} units the largest first @returns {(number: number) => string} */
const inUnits = (units) => (number) => {
  const [size, name] = units.find(([size]) => number >= size) ?? units[units.length - 1];
  return `${rounded.format(number / size)} ${name}`;
};

export const bytes = inUnits([[2 ** 40, 'TiB'], [2 ** 30, 'GiB'], [2 ** 20, 'MiB'], [2 ** 10, 'KiB'], [1, 'B']]);
export const duration = inUnits([[86_400_000, 'd'], [3_600_000, 'h'], [60_000, 'min'], [1_000, 's'], [1, 'ms']]);

/** Returns a time of day, with the day unless that is today. @param {number} ms @param {boolean} [fine] with milliseconds */
export function clock(ms, fine) {
  const date = new Date(ms);
  const day = date.toDateString() === new Date().toDateString() ? '' : date.toDateString().slice(4, 11);
  return day + date.toTimeString().slice(0, 8) + (fine ? `.${String(date.getMilliseconds()).padStart(3, '0')}` : '');
}

/** Parses a time of today, or a date that starts with its year. @param {string} text */
export function moment(text) {
  // `Date.parse` finds a date in almost any text with a digit, and reads a date without a time as UTC.
  const ms = Date.parse(/^\d{1,2}:/.test(text) ? `${new Date().toDateString()} ${text}` : /^\d{4}-\d\d-\d\d/.test(text) ? text.replace(/^.{10}$/, '$& 00:00') : '');
  if (Number.isNaN(ms)) throw new Error('Use an offset or a time: 14:30, or 2026-05-01 14:30.');
  return ms;
}

/** Converts an offset or a time to the API's `from` parameter. @param {string} text */
export const start = (text) => (/^\d+$/.test(text) ? text : `timestamp:${moment(text)}`);
