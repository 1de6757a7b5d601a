// Looking at a cluster and managing it: topics, brokers, groups. Answers are the JSON objects of the API.

import { FLAG, checked, refuseUnknown, segment } from './options.js';

/** @typedef {Record<string, any>} Json */

/**
 * Settings of a topic.
 * @typedef {object} TopicSettings
 * @property {number} [partitions]
 * @property {number} [replication_factor]
 * @property {number} [min_isr]
 * @property {number | null} [retention_ms]
 * @property {number | null} [retention_bytes]
 * @property {boolean} [compact]
 * @property {number | null} [max_record_bytes]
 * @property {"lz4" | "zstd" | null} [compression]
 * @property {boolean} [unclean_election]
 * @property {"crc32c" | "murmur2"} [partitioner]
 * @property {Record<string, string | null>} [kafka_settings]
 * @property {unknown} [owner]
 */

/**
 * How the workers of a group take single records of a topic.
 * @typedef {object} GroupSettings
 * @property {number} [max_attempts] A record is set aside after so many failed tries (10).
 * @property {number} [ack_wait_ms] How long a worker may be silent about a record (30 s).
 * @property {string} [dead_letter_topic] Where hopeless records go; empty for `<topic>.dead`.
 * @property {boolean} [ordered] Whether of the records of one key only one is worked on at a time (true).
 * @property {{ header?: string, equals?: string, prefix?: string }[]} [filter] Only records that fit all of these are handed out: by a
 *   header, or by the key.
 * @property {'earliest' | 'latest'} [from] Where a group begins that has taken nothing yet.
 */

const GROUP_SETTINGS = ['max_attempts', 'ack_wait_ms', 'dead_letter_topic', 'ordered', 'filter', 'from'];
const SETTINGS = [
  ...['partitions', 'replication_factor', 'min_isr', 'retention_ms', 'retention_bytes', 'compact', 'max_record_bytes'],
  ...['compression', 'unclean_election', 'partitioner', 'kafka_settings', 'owner'],
];
/** A broker is to give up so much earlier than this client: it can say whether anything was done. */
const ANSWER_SLACK_MS = 1_000;
/** Longest time that a broker may be given. */
const TIMEOUT_MS_MAX = 60_000;

/**
 * The admin calls. Any broker takes them; it passes on what only the controller can do. All changes can be repeated without harm, but
 * for deletions: what was made anew meanwhile under the same name would be deleted too. A deletion whose answer is lost is not sent
 * again: it throws OutcomeUnknown.
 */
export class Admin {
  #transport;

  /** Made by `Client.admin`. @param {import('./transport.js').Transport} transport */
  constructor(transport) {
    this.#transport = transport;
  }

  /**
   * Creates a topic and waits for its replicas to be in sync; `ready` says whether they are. One with the
   * same settings may be there (`created`). `rf` is short for `replication_factor`. Throws `TOPIC_EXISTS` for
   * other settings.
   * @param {string} name
   * @param {TopicSettings & { rf?: number }} [settings]
   * @returns {Promise<Json>}
   */
  async createTopic(name, settings = {}) {
    segment('topic', name);
    for (const setting of Object.keys(settings)) refuseUnknown('a new topic', setting, [...SETTINGS, 'rf', 'owner_id']);
    return this.#change('POST', '/admin/topics', { wait: 'ready' }, { name, ...settings });
  }

  /**
   * Returns all topics in order of name; internal ones only if asked for.
   * @param {{ internal?: boolean }} [which]
   * @returns {Promise<Json[]>}
   */
  async topics(which = {}) {
    const { internal } = checked('topics', which, { internal: FLAG });
    return (await this.#call('GET', '/admin/topics', { internal })).topics;
  }

  /** Describes one topic. @param {string} name @returns {Promise<Json>} */
  async topic(name) {
    return this.#call('GET', `/admin/topics/${segment('topic', name)}`);
  }

  /** Changes settings of a topic. @param {string} name @param {TopicSettings} settings @returns {Promise<Json>} */
  async alterTopic(name, settings) {
    for (const setting of Object.keys(settings)) refuseUnknown('a topic', setting, SETTINGS);
    return this.#change('PATCH', `/admin/topics/${segment('topic', name)}`, {}, settings);
  }

  /**
   * Deletes a topic and its records; with `ifEmpty` only one without records (`TOPIC_NOT_EMPTY` otherwise).
   * @param {string} name
   * @param {{ ifEmpty?: boolean }} [guard]
   * @returns {Promise<Json>}
   */
  async deleteTopic(name, guard = {}) {
    const { ifEmpty } = checked('deleteTopic', guard, { ifEmpty: FLAG });
    return this.#change('DELETE', `/admin/topics/${segment('topic', name)}`, { if_empty: ifEmpty });
  }

  /** Returns who holds a topic. @param {string} topic @returns {Promise<Json>} */
  async replicas(topic) {
    return this.#call('GET', `/replicas/${segment('topic', topic)}`);
  }

  /** Returns the registered brokers. @returns {Promise<Json[]>} */
  async brokers() {
    return (await this.#call('GET', '/admin/brokers')).brokers;
  }

  /** Returns who controls the cluster, as the answering broker sees it. @returns {Promise<Json>} */
  controller() {
    return this.#call('GET', '/admin/leader');
  }

  /** Returns the names of the consumer groups. @returns {Promise<string[]>} */
  async groups() {
    return (await this.#call('GET', '/groups')).groups.map((/** @type {Json} */ group) => group.group_id);
  }

  /** Describes one group: members, positions, lag. @param {string} group @returns {Promise<Json>} */
  async group(group) {
    return this.#call('GET', `/groups/${segment('group', group)}`);
  }

  /**
   * Changes how the workers of a group take single records of a topic; it needs no workers yet. What is not named stays.
   * @param {string} group
   * @param {string} topic
   * @param {GroupSettings} settings
   * @returns {Promise<Json>}
   */
  async alterGroup(group, topic, settings) {
    segment('topic', topic);
    for (const setting of Object.keys(settings)) refuseUnknown('a group', setting, GROUP_SETTINGS);
    return this.#call('PATCH', `/groups/${segment('group', group)}`, {}, { topic, ...settings });
  }

  /** Deletes a group without members, and its positions. @param {string} group @returns {Promise<Json>} */
  async deleteGroup(group) {
    return this.#call('DELETE', `/groups/${segment('group', group)}`);
  }

  /**
   * As `#call`, for changes: a broker may have to wait for them.
   * @param {string} method
   * @param {string} path
   * @param {Record<string, string | boolean | undefined>} query
   * @param {unknown} [body]
   */
  #change(method, path, query, body) {
    const patience = this.#transport.settings.answerTimeoutMs;
    const timeout = Math.min(patience - Math.min(ANSWER_SLACK_MS, patience / 2), TIMEOUT_MS_MAX);
    return this.#call(method, path, { ...query, timeout_ms: Math.ceil(timeout) }, body);
  }

  /**
   * @param {string} method
   * @param {string} path
   * @param {Record<string, string | number | boolean | undefined>} [query]
   * @param {unknown} [body]
   * @returns {Promise<Json>}
   */
  async #call(method, path, query, body) {
    const response = await this.#transport.json({ method, path, query, body, once: method === 'DELETE' });
    await this.#transport.learn();
    return response;
  }
}
