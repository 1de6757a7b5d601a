// Where a consumer is in each partition, and where it takes up one that it is given. Nothing is sent here.
//
// A partition that comes back is read on from where this consumer was, as long as the group's position is the
// one that it knows, or asked for: a renewed membership jumps over no record that nobody has read. If
// somebody else moved the group, that counts.

import { isRewound } from './gaps.js';
import { startText } from './options.js';
import { fromWire } from './records.js';

/** @typedef {import('./records.js').ConsumedRecord} ConsumedRecord */

/**
 * A place in one partition. A last record is −1 where there is none.
 * @typedef {object} Place
 * @property {number} next The record that is read next.
 * @property {number} handed The last one that was handed out.
 * @property {number} finished The last one that the caller is done with.
 * @property {number | undefined} committed The last one that the group has finished, once that was told.
 * @property {number | undefined} tried The last one that was asked to be committed: it may be.
 * @property {number} start Where uncommitted work begins.
 * @property {string} [readMs] The time of the poll that led here.
 * @property {boolean} keep Whether the start is to be committed although nothing was finished.
 */

/**
 * A partition that a consumer may read, with the last record that the group has finished (−1: none), and
 * whether it has a position there: −1 may be one, of who began at the first record and finished nothing.
 * @typedef {{ partition: number, committed: number, hasPosition: boolean }} Given
 */

/** @param {number} next @param {number} [committed] @returns {Place} */
function placeAt(next, committed) {
  return { next, handed: -1, finished: -1, committed, tried: undefined, start: next, keep: false };
}

/** All places of one consumer, and the records that were read and not handed out. */
export class Places {
  #topic;
  #start;
  #grouped;
  /** @type {string | undefined} */
  #topicId;
  /** The topic id in the last read. Commits name it, so that they cannot reach a new topic with the same name. @type {string | undefined} */
  readTopicId;
  /** The same for each record. @type {WeakMap<object, string>} */
  #sources = new WeakMap();
  /** @type {Map<number, Place>} */
  #places = new Map();
  /** @type {ConsumedRecord[]} */
  #waiting = [];
  /** The highest version of a truncation that the places have followed. */
  #truncationVersion = 0;

  /** @param {string} topic @param {string | number | Date} start @param {boolean} grouped */
  constructor(topic, start, grouped) {
    this.#topic = topic;
    this.#start = start;
    this.#grouped = grouped;
  }

  /** Whether no partition was ever given. */
  get isEmpty() {
    return this.#places.size === 0;
  }

  /** How many records wait to be handed out. */
  get waiting() {
    return this.#waiting.length;
  }

  /**
   * Takes note of the topic's identity, which older brokers do not tell. Returns true if it is another one
   * than before: the topic was deleted and made again. Then no place means anything any more, and every
   * record is newer than this consumer, whose configured start no longer counts.
   * @param {string | undefined} id
   */
  isOtherTopic(id) {
    const before = this.#topicId;
    this.#topicId = id ?? before;
    const other = before !== undefined && this.#topicId !== before;
    if (other) {
      this.#places.clear();
      this.#waiting = [];
      this.#truncationVersion = 0;
      this.#start = 'committed';
      this.readTopicId = undefined;
    }
    return other;
  }

  /**
   * Moves back to where partitions have lost records since the last call, because other records now have their offsets.
   * @param {{ partition: number, offset: number, version: number }[]} truncations
   */
  follow(truncations) {
    for (const { partition, offset, version } of truncations.filter((each) => each.version > this.#truncationVersion)) {
      this.#truncationVersion = Math.max(this.#truncationVersion, version);
      this.#rewind(partition, offset);
    }
  }

  /** @param {number} partition @param {number} end */
  #rewind(partition, end) {
    const place = this.#at(partition);
    this.#waiting = this.#waiting.filter((record) => record.partition !== partition || record.offset < end);
    place.next = Math.min(place.next, end);
    place.start = Math.min(place.start, end);
    for (const name of /** @type {const} */ (['handed', 'finished', 'committed', 'tried'])) {
      const last = place[name];
      if (last !== undefined) place[name] = Math.min(last, end - 1);
    }
  }

  /** Whether a read came from another topic than the one that the places belong to. @param {{ topic_id?: string }} body */
  isForeign({ topic_id: id }) {
    return id !== undefined && id !== this.#topicId;
  }

  /** Returns the id of the topic that a record was read from, if brokers reported it. @param {object} record */
  topicIdOf(record) {
    return this.#sources.get(record);
  }

  /**
   * Returns where a partition that was just given is taken up: at an offset, at a start that a broker is to look up, or where this
   * consumer was (undefined). In a group the configured start counts only where there is no position.
   * @param {Given} given
   * @param {boolean} first Whether the consumer has just subscribed.
   * @returns {number | string | undefined}
   */
  beginning(given, first) {
    const behind = given.committed + 1;
    const place = this.#places.get(given.partition);
    if (place) {
      const known = [place.committed ?? given.committed, place.tried].includes(given.committed);
      return known || !this.#grouped ? undefined : behind;
    }
    if (this.#grouped && given.hasPosition) return behind;
    if (this.#start === 'latest' && (first || this.#grouped)) return 'latest';
    // What is in a partition that was added is newer than its reader.
    if (!first) return 0;
    if (this.#start === 'earliest') return 0;
    if (this.#start === 'committed') return behind;
    return typeof this.#start === 'number' && !this.#grouped ? this.#start : startText(this.#start);
  }

  /**
   * Takes a partition up, at an offset or where this consumer was.
   * @param {Given} given
   * @param {number | undefined} at
   */
  begin(given, at) {
    const { partition, committed } = given;
    if (at !== undefined) this.#restart(partition, placeAt(at, committed));
    const place = this.#at(partition);
    // The answer to a commit was lost.
    if (committed !== (place.committed ?? committed)) place.start = committed + 1;
    place.committed = committed;
    // Such a start may mean something else later on, or be none of a member's that takes over.
    place.keep = this.#grouped && !['committed', 'earliest'].includes(String(this.#start)) && !given.hasPosition;
  }

  /**
   * Drops the waiting records of partitions that are not assigned any more: they are read again should one of
   * those come back.
   * @param {number[]} assigned
   */
  retain(assigned) {
    for (const [partition, place] of this.#places) {
      const first = this.#waiting.find((record) => record.partition === partition);
      if (first && !assigned.includes(partition)) this.#restart(partition, { ...place, next: first.offset });
    }
  }

  /** Returns where to read on. @param {number[]} assigned @returns {Map<number, number>} */
  cursors(assigned) {
    return new Map(assigned.map((partition) => [partition, this.#at(partition).next]));
  }

  /**
   * Takes in what was read from `cursors` on, but not where the place was moved meanwhile. Returns false if
   * there are records of partitions that were not asked for.
   * @param {Map<number, number>} cursors
   * @param {any} body
   * @param {string} [readMs] The time of the poll.
   */
  take(cursors, body, readMs) {
    const places = [...this.#places];
    const current = new Map(places.filter(([partition, { next }]) => cursors.get(partition) === next));
    let expected = true;
    this.readTopicId = body.topic_id;
    for (const wire of body.records) {
      const record = fromWire(this.#topic, wire);
      const place = current.get(record.partition);
      if (place && record.offset >= place.next) {
        place.next = record.offset + 1;
        this.#waiting.push(record);
        this.#sources.set(record, body.topic_id);
      }
      expected &&= cursors.has(record.partition);
    }
    const rewound = (body.gaps ?? []).filter(isRewound).map((/** @type {import('./gaps.js').Gap} */ gap) => gap.partition);
    for (const { partition, next_offset: next, lag } of body.partitions ?? []) {
      const place = current.get(Number(partition));
      if (!place) continue;
      if (rewound.includes(partition)) this.#rewind(partition, Number(next));
      // Compaction and retention leave offsets without records; the broker says where the next ones are.
      place.next = Math.max(place.next, Number(next));
      if (lag !== null) place.readMs = readMs;
    }
    return expected;
  }

  /** Returns the time of the poll that led to a partition's place. @param {number} partition */
  readMs(partition) {
    return this.#at(partition).readMs;
  }

  /** Hands out what waits, or so many records of it. @param {number} [count] @returns {ConsumedRecord[]} */
  handOut(count = Infinity) {
    const records = this.#waiting.splice(0, count);
    for (const record of records) this.#at(record.partition).handed = record.offset;
    return records;
  }

  /** Takes every record that was handed out as finished. */
  finish() {
    for (const place of this.#places.values()) place.finished = Math.max(place.finished, place.handed);
  }

  /** Reads on from an offset. @param {number} partition @param {number} offset */
  seek(partition, offset) {
    const { committed, tried, keep } = this.#at(partition);
    this.#restart(partition, { ...placeAt(offset, committed), tried, keep });
  }

  /** Returns what is finished and not committed: partition and last record. @returns {[number, number][]} */
  due() {
    const due = [...this.#places].filter(([, { finished, committed = -1 }]) => finished > committed);
    return due.map(([partition, { finished }]) => [partition, finished]);
  }

  /** Returns the starts to be committed: partition and the offset before. @returns {[number, number][]} */
  unkeptStarts() {
    const unkept = [...this.#places].filter(([, { keep }]) => keep);
    return unkept.map(([partition, { start }]) => [partition, start - 1]);
  }

  /** Notes that a commit is about to be asked for. @param {number} partition @param {number} offset */
  committing(partition, offset) {
    this.#at(partition).tried = offset;
  }

  /** Notes that it was made. @param {number} partition @param {number} offset */
  committed(partition, offset) {
    Object.assign(this.#at(partition), { committed: offset, start: offset + 1, keep: false });
  }

  /**
   * Notes that it was refused for good: what is not committed is read again, here or by whoever reads there.
   * @param {number} partition
   */
  refused(partition) {
    const place = this.#places.get(partition);
    if (place) this.#restart(partition, { ...placeAt(place.start, place.committed), readMs: place.readMs });
  }

  /** Returns a place; one that is not kept for a partition that was never given. @param {number} partition */
  #at(partition) {
    return this.#places.get(partition) ?? placeAt(0);
  }

  /** @param {number} partition @param {Place} place */
  #restart(partition, place) {
    this.#waiting = this.#waiting.filter((record) => record.partition !== partition);
    this.#places.set(partition, place);
  }
}
