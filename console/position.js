// Positions in a topic as people type them. Brokers parse them, with the grammar of the command-line tool.

import { parsed } from './api.js';
import { clock, count } from './format.js';

/**
 * Parses a position. Only a reader passes the number of its topic's partitions, which decides whether `14:30` is a time or an offset.
 * @param {string} text
 * @param {number} [partitions]
 * @returns {Promise<Bound>}
 */
export function parsePlace(text, partitions) {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  return parsed({ position: text, zone, ...(partitions && { partitions: String(partitions) }) });
}

/**
 * Parses the position of an operation that deletes, skips or repeats records, and so must not guess.
 * @param {string} text
 * @param {string} chosen the text of the form's field for a partition
 * @returns {Promise<Bound>}
 */
export async function parseBound(text, chosen) {
  const place = await parsePlace(text);
  return { ...place, partition: onePartition(place.partition, chosen) };
}

/** Returns how a position was understood. @param {Bound} place */
export function describeBound({ from, offset, ms, by_created: byCreated, partition }) {
  const where = partition === undefined ? '' : ` in partition ${partition}`;
  if (ms !== undefined) return `${clock(ms, ms % 1_000 !== 0)}${where}, by the time of ${byCreated ? 'creation' : 'the append'}`;
  return (offset === undefined ? from : `offset ${count(offset)}`) + where;
}

/** Returns the partition that a position or a form's field names. @param {number | undefined} named @param {string} chosen */
export function onePartition(named, chosen) {
  if (!chosen) return named;
  if (named !== undefined && named !== Number(chosen)) throw new Error(`The offset is in partition ${named}, but partition ${chosen} is chosen.`);
  return Number(chosen);
}
