// Converts short event ids to the documented form, which programs may parse, and which brokers of any release accept.

/** Each digit holds five bits of a number, lowest first. One of the second half is not the last. */
const DIGITS = 'ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_';
const BASE = 32;
const ABSENT = -2;
/** A longer id could not resume through a proxy with the usual limit on headers. */
const LISTED_LENGTH_MAX = 8_000;

/** Returns an id as `partition:offset,…@topic`, unless only its packed form is short enough. @param {string | undefined} id */
export function listedId(id) {
  const [, packed, topic, appended] = /^p([\w-]+)(@[^~]+)(.*)$/.exec(id ?? '') ?? [];
  if (!packed) return id;

  const offsets = unpack(packed);
  for (const [, partition, offset] of appended.matchAll(/~(\d+):(\d+)/g)) offsets[Number(partition)] = Number(offset);
  const listed = offsets.flatMap((offset, partition) => (offset === ABSENT ? [] : `${partition}:${offset}`)).join() + topic;
  return listed.length <= LISTED_LENGTH_MAX ? listed : id;
}

/** Each number is the difference from the previous partition, with the sign in its lowest bit. @param {string} packed */
function unpack(packed) {
  const offsets = [];
  let [offset, number, weight] = [0, 0, 1];
  for (const letter of packed) {
    const digit = DIGITS.indexOf(letter);
    number += (digit % BASE) * weight;
    weight *= BASE;
    if (digit >= BASE) continue;

    offset += number % 2 === 0 ? number / 2 : -(number + 1) / 2;
    offsets.push(offset);
    [number, weight] = [0, 1];
  }
  return offsets;
}
