// Tells the application about records that a reader has missed.

/** Has the time of a poll. Sent back with the offsets that it led to, it lets brokers tell if a log has lost records since. */
export const READ_MS = 'x-pubsub-read-ms';

/**
 * @typedef {object} Gap
 * @property {string | null} topic Null if a selector's stream cannot tell which topic it has lost.
 * @property {string} reason
 * @property {number} [partition]
 * @property {number} [missed] How many offsets or jobs, if that is known.
 */

/**
 * Calls `onGap`, or else logs a line.
 * @param {import('./transport.js').Transport} transport
 * @param {Gap} gap
 * @param {string} reading The reader's topic or selector.
 * @param {{ group?: string, onGap?: (gap: Gap) => void }} options
 */
export function reportGap({ cooldown, settings }, gap, reading, { group, onGap }) {
  if (onGap) return onGap(gap);

  const topic = gap.topic ?? reading;
  const reader = group === undefined ? 'a reader' : `group ${group}`;
  const missed = gap.missed ? `has missed ${gap.missed}` : 'may have missed';
  const place = gap.partition === undefined ? topic : `partition ${gap.partition} of ${topic}`;
  if (cooldown.isDue([reader, place, gap.reason])) settings.log(`pubsub: ${reader} ${missed} records in ${place} (${gap.reason})`);
}

/** Whether other records now have the offsets that were read. Committing those offsets would skip them. @param {Gap} gap */
export function isRewound({ reason }) {
  return reason === 'truncated' || reason === 'replaced';
}
