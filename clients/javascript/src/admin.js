// Looking at a cluster and managing it: topics, brokers, groups. Answers are the JSON objects of the API.

import { refusedWith } from './errors.js';
import { FLAG, FORMATS, TEXT, TIME, WHOLE, checked, formatFields, oneOf, placeOf, refuseUnknown, segment, timeMs } from './options.js';
import { itemsOf, listed, readDeadLetters, readDelayed, readJobDetail, readJobs, selectionsOf } from './pages.js';

/** @typedef {Record<string, any>} Json */
/** @typedef {import('./options.js').FormatOptions} FormatOptions */

/**
 * Settings of a topic.
 * @typedef {object} TopicSettings
 * @property {number} [partitions]
 * @property {number} [replication_factor]
 * @property {number} [min_isr]
 * @property {number | null} [retention_ms]
 * @property {number | null} [retention_bytes]
 * @property {string[] | null} [retention_groups] A record stays beyond `retention_ms` until all of these groups have finished it.
 * @property {boolean} [keep_finished] If false, a record is deleted as soon as the retention groups have finished it.
 * @property {boolean} [follow_source_retention] Dead letters that are no longer needed get the age limit of the topic in which they failed.
 * @property {boolean} [compact]
 * @property {number | null} [max_record_bytes]
 * @property {number | null} [dedup_window_ms]
 * @property {"lz4" | "zstd" | null} [compression]
 * @property {boolean} [unclean_election]
 * @property {boolean} [index_keys]
 * @property {FormatOptions['valueFormat'] | null} [value_format] How readers get values.
 * @property {FormatOptions['keyFormat'] | null} [key_format] How readers get keys.
 * @property {"off" | "report" | "enforce" | null} [validation] What happens to a value that does not match the format or the schema.
 * @property {object | null} [schema] The JSON Schema of the values.
 * @property {object | null} [sqs] Makes the topic an Amazon SQS queue with these attributes.
 * @property {"crc32c" | "murmur2"} [partitioner]
 * @property {Record<string, string | null>} [kafka_settings]
 * @property {unknown} [owner]
 */

/**
 * How the workers of a group take single records of a topic.
 * @typedef {object} GroupSettings
 * @property {number} [max_attempts] A record is set aside after so many failed tries (10); 0 is no limit.
 * @property {number} [ack_wait_ms] How long a worker may be silent about a record (30 s).
 * @property {string} [dead_letter_topic] Where hopeless records go; empty for `<topic>.dead`.
 * @property {number} [dead_letter_retention_ms] Sets the retention of the dead-letter topic; 0 is no limit. Requires `manage` on that topic.
 * @property {boolean} [ordered] Whether of the records of one key only one is worked on at a time (true).
 * @property {{ header?: string, equals?: string, prefix?: string }[]} [filter] Only records that fit all of these are handed out: by a
 *   header, or by the key.
 * @property {'earliest' | 'latest'} [from] Where a group begins that has taken nothing yet.
 * @property {boolean} [paused] Whether workers receive no records.
 * @property {number} [max_in_flight] The most jobs at a time across all workers; 0 (the default) is no limit.
 * @property {number} [max_in_flight_per_key] The same for each key of an unordered queue.
 * @property {boolean} [fair] Whether keys take turns, so that one key's backlog does not delay the others.
 * @property {number} [backoff_initial_ms] The wait after the first failed attempt (1 s).
 * @property {number} [backoff_multiplier] The factor by which the wait grows after each further one (4).
 * @property {number} [backoff_max_ms] The longest wait (10 minutes).
 * @property {number} [backoff_jitter_percent] Shortens each wait by a random part of up to this percentage (0).
 * @property {number} [rate_limit] The most deliveries per `rate_period_ms` across all workers; 0 (the default) is no limit.
 * @property {number} [rate_period_ms] The period of `rate_limit` (1 s).
 * @property {'own' | 'all'} [dead_letters] Whose dead letters the group receives from a dead-letter topic (its own).
 * @property {boolean} [defaults_only] With a selector: only stores the settings, for topics on which the group has none yet.
 */

/**
 * What a token for an end user may read. It needs at least one key or key prefix.
 * @typedef {object} TokenRequest
 * @property {string} subject The application's name for the user. Limits apply per subject.
 * @property {string[]} [keys]
 * @property {string[]} [key_prefixes] Each must end in a delimiter, such as `/`.
 * @property {number} [ttl_ms] The lifetime: 15 minutes by default, and at most 12 hours.
 */

/**
 * The result of a redrive.
 * @typedef {object} Redriven
 * @property {string} group
 * @property {string} topic
 * @property {number} redriven
 * @property {number} already_redriven
 * @property {number} [discarded] How many discarded dead letters were left out, if any.
 * @property {number} [processed] How many processed dead letters were left out, if any.
 * @property {{ partition: number, offset: number, reason: string }[]} skipped
 */

/**
 * The result of discarding dead letters.
 * @typedef {object} Discarded
 * @property {string} group
 * @property {string} topic
 * @property {number} discarded
 * @property {number} already_discarded
 * @property {number} already_redriven
 * @property {Redriven['skipped']} skipped
 */

const GROUP_SETTINGS = [
  ...['max_attempts', 'ack_wait_ms', 'dead_letter_topic', 'ordered', 'fair', 'max_in_flight_per_key', 'filter', 'from'],
  ...['paused', 'max_in_flight', 'backoff_initial_ms', 'backoff_multiplier', 'backoff_max_ms'],
  ...['backoff_jitter_percent', 'rate_limit', 'rate_period_ms', 'dead_letters', 'dead_letter_retention_ms', 'defaults_only'],
];
const SETTINGS = [
  ...['partitions', 'replication_factor', 'min_isr', 'retention_ms', 'retention_bytes', 'compact', 'max_record_bytes'],
  ...['dedup_window_ms', 'compression', 'unclean_election', 'partitioner', 'kafka_settings', 'owner', 'retention_groups', 'index_keys'],
  ...['keep_finished', 'follow_source_retention'],
  ...['value_format', 'key_format', 'validation', 'schema', 'sqs'],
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
    return this.#logWarnings(`topic ${name}`, await this.#change('PATCH', `/admin/topics/${segment('topic', name)}`, {}, settings));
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

  /**
   * Deletes a topic's records, or those before an offset or a time, and keeps its settings and groups. `beforeOffset` needs `partition`
   * if the topic has several. The response has the new `log_start` of each partition.
   * @param {string} name
   * @param {{ partition?: number, beforeOffset?: number, before?: Date | number }} [range]
   * @returns {Promise<Json>}
   */
  async purgeTopic(name, range = {}) {
    const { partition, beforeOffset, before } = checked('purgeTopic', range, { partition: WHOLE, beforeOffset: WHOLE, before: TIME });
    const body = { partition, before_offset: beforeOffset, before_ms: before === undefined ? undefined : timeMs(before) };
    // A second attempt could delete records that were published after the first.
    return this.#call('POST', `/admin/topics/${segment('topic', name)}/purge`, {}, body, true);
  }

  /**
   * Iterates over the delayed records that are not due yet, soonest first.
   * @template [T=any] The type of the records' values.
   * @param {string} topic
   * @param {FormatOptions} [formats]
   * @returns {AsyncGenerator<import('./pages.js').DelayedRecord<T>, void>}
   */
  delayed(topic, formats = {}) {
    const path = delayedPath(topic);
    const query = formatFields(checked('delayed', formats, FORMATS));
    return itemsOf((page) => this.#read(path, { ...query, ...page }), readDelayed);
  }

  /** Returns the number of delayed records that are not due yet. @param {string} topic @returns {Promise<number>} */
  async countDelayed(topic) {
    return Number((await this.#call('GET', delayedPath(topic), { limit: 0 })).count);
  }

  /**
   * Cancels the delayed records with the `id` that `publish` returned. Returns their number: 0 if they were delivered or cancelled before.
   * @param {string} topic
   * @param {string} id
   * @returns {Promise<number>}
   */
  async cancelDelayed(topic, id) {
    const path = `${delayedPath(topic)}/${segment('delayed record', id)}`;
    try {
      return Number((await this.#call('DELETE', path, {}, undefined, false)).cancelled);
    } catch (error) {
      if (refusedWith(error, ['DELAYED_RECORD_NOT_FOUND'])) return 0;
      throw error;
    }
  }

  /** Cancels all delayed records of a topic, and returns their number. @param {string} topic @returns {Promise<number>} */
  async cancelAllDelayed(topic) {
    return Number((await this.#call('DELETE', delayedPath(topic))).cancelled);
  }

  /**
   * Creates a token with which an end user can stream some keys of a topic. It needs only `read` on the topic. Pass the result to the
   * `endUserToken` callback of the user's client.
   * @param {string} topic
   * @param {TokenRequest} request
   * @returns {Promise<{ token: string, expires_ms: number, ttl_ms: number }>}
   */
  async createToken(topic, request) {
    for (const name of Object.keys(request)) refuseUnknown('a token', name, ['subject', 'keys', 'key_prefixes', 'ttl_ms']);
    return this.#call('POST', `/topics/${segment('topic', topic)}/tokens`, {}, request);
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
   * Changes how the workers of a group take single records of a topic; it needs no workers yet. What is not named stays. The brokers'
   * `warnings` about the change are logged, and are also in the result. With a selector such as `orders.*`, the settings apply to the
   * topics that match now, and are stored for those that match later.
   * @param {string} group
   * @param {string} topic
   * @param {GroupSettings} settings
   * @returns {Promise<Json>}
   */
  async alterGroup(group, topic, settings) {
    segment('topic', topic);
    for (const setting of Object.keys(settings)) refuseUnknown('a group', setting, GROUP_SETTINGS);
    const response = await this.#call('PATCH', `/groups/${segment('group', group)}`, {}, { topic, ...settings });
    return this.#logWarnings(`group ${group}, topic ${topic}`, response);
  }

  /**
   * Stops giving the group's workers records of a topic. Running jobs can still finish.
   * @param {string} group
   * @param {string} topic
   * @returns {Promise<Json>}
   */
  pauseGroup(group, topic) {
    return this.alterGroup(group, topic, { paused: true });
  }

  /** Undoes `pauseGroup`. @param {string} group @param {string} topic @returns {Promise<Json>} */
  resumeGroup(group, topic) {
    return this.alterGroup(group, topic, { paused: false });
  }

  /**
   * Returns `lag` (the group's unfinished records of a topic), `paused`, and `backlog` (the lag, but 0 while paused).
   * @param {string} group
   * @param {string} topic
   * @returns {Promise<{ group: string, topic: string, lag: number, paused: boolean, backlog: number }>}
   */
  async lag(group, topic) {
    return this.#call('GET', queuePath(group, topic, 'lag'), { topic });
  }

  /**
   * Iterates over the group's open jobs, or over those in one state.
   * @param {string} group
   * @param {string} topic
   * @param {{ state?: import('./pages.js').OpenJob['state'] }} [filter]
   * @returns {AsyncGenerator<import('./pages.js').OpenJob, void>}
   */
  jobs(group, topic, filter = {}) {
    const { state } = checked('jobs', filter, { state: oneOf('in_flight', 'waiting', 'dead_lettering') });
    const path = queuePath(group, topic, 'jobs');
    return itemsOf((page) => this.#call('GET', path, { topic, state, ...page }), readJobs);
  }

  /**
   * Returns one job's state in the group, and its record. Throws `OFFSET_OUT_OF_RANGE` if no record has the offset yet.
   * @template [T=any] The type of the record's value.
   * @param {string} group
   * @param {string} topic
   * @param {{ partition: number, offset: number }} position
   * @param {FormatOptions} [formats]
   * @returns {Promise<import('./pages.js').JobDetail<T>>}
   */
  async job(group, topic, position, formats = {}) {
    const [partition, offset] = placeOf(position);
    const path = queuePath(group, topic, `jobs/${Number(partition)}/${Number(offset)}`);
    return readJobDetail(topic, await this.#read(path, { topic, ...formatFields(checked('job', formats, FORMATS)) }));
  }

  /**
   * Finishes jobs for this group without processing or dead-lettering them. `cancelled` counts those that were not finished yet, and
   * `in_flight` those of them whose handler keeps running. Each request has up to 1,000 jobs, so after an error some may have been
   * cancelled. Repeating the call is safe.
   * @param {string} group
   * @param {string} topic
   * @param {import('./pages.js').Positions} selected
   * @returns {Promise<{ group: string, topic: string, cancelled: number, in_flight: number }>}
   */
  async cancelJobs(group, topic, selected) {
    const path = queuePath(group, topic, 'cancel');
    const items = listed(selected);
    for (const item of items) refuseNonJob(item);

    const total = { group, topic, cancelled: 0, in_flight: 0 };
    for (const jobs of selectionsOf(items)) {
      const response = await this.#call('POST', path, {}, { topic, jobs });
      total.cancelled += Number(response.cancelled);
      total.in_flight += Number(response.in_flight);
    }
    return total;
  }

  /**
   * Ends the backoff of all waiting jobs, or of the given ones, and returns their number.
   * @param {string} group
   * @param {string} topic
   * @param {import('./pages.js').Positions} [selected]
   * @returns {Promise<number>}
   */
  async retryJobs(group, topic, selected) {
    const path = queuePath(group, topic, 'retry');
    let retried = 0;
    for (const jobs of selectionsOf(selected)) retried += Number((await this.#call('POST', path, {}, { topic, jobs })).retried);
    return retried;
  }

  /**
   * Iterates over the group's dead letters. Those that are redriven, discarded or processed are listed only with `includeRedriven`.
   * @template [T=any] The type of the records' values.
   * @param {string} group
   * @param {string} topic The queue's topic, not the dead-letter topic.
   * @param {{ includeRedriven?: boolean, reason?: string } & FormatOptions} [filter] With `reason`, only those whose reason contains that
   *   text.
   * @returns {AsyncGenerator<import('./pages.js').DeadLetterRecord<T>, void>}
   */
  deadLetters(group, topic, filter = {}) {
    const { includeRedriven, reason, ...formats } = checked('deadLetters', filter, { includeRedriven: FLAG, reason: TEXT, ...FORMATS });
    const path = queuePath(group, topic, 'dead-letters');
    const query = { topic, include_redriven: includeRedriven, reason, ...formatFields(formats) };
    return itemsOf((page) => this.#read(path, { ...query, ...page }), readDeadLetters);
  }

  /**
   * Returns all dead letters, or the given ones, to the group. After an error some may have been redriven. Call it again: each dead
   * letter is redriven only once. Discarded and processed dead letters are redriven only if they are given.
   * @param {string} group
   * @param {string} topic
   * @param {import('./pages.js').Positions} [selected]
   * @returns {Promise<Redriven>}
   */
  async redrive(group, topic, selected) {
    const path = queuePath(group, topic, 'redrive');
    /** @type {Redriven} */
    const total = { group, topic, redriven: 0, already_redriven: 0, skipped: [] };
    for (const letters of selectionsOf(selected)) {
      let after;
      do {
        const response = await this.#call('POST', path, {}, { topic, dead_letters: letters, after });
        total.redriven += Number(response.redriven);
        total.already_redriven += Number(response.already_redriven);
        total.skipped.push(...response.skipped);
        if (response.discarded) total.discarded = (total.discarded ?? 0) + Number(response.discarded);
        if (response.processed) total.processed = (total.processed ?? 0) + Number(response.processed);
        after = response.next;
      } while (after);
    }
    return total;
  }

  /**
   * Leaves the given dead letters out of the group's listings and redrives. Repeating the call is safe.
   * @param {string} group
   * @param {string} topic
   * @param {import('./pages.js').Positions} selected
   * @returns {Promise<Discarded>}
   */
  async discardDeadLetters(group, topic, selected) {
    const path = queuePath(group, topic, 'discard');
    /** @type {Discarded} */
    const total = { group, topic, discarded: 0, already_discarded: 0, already_redriven: 0, skipped: [] };
    for (const letters of selectionsOf(listed(selected))) {
      const response = await this.#call('POST', path, {}, { topic, dead_letters: letters });
      total.discarded += Number(response.discarded);
      total.already_discarded += Number(response.already_discarded);
      total.already_redriven += Number(response.already_redriven);
      total.skipped.push(...response.skipped);
    }
    return total;
  }

  /** Deletes a group without members, and its positions. @param {string} group @returns {Promise<Json>} */
  async deleteGroup(group) {
    return this.#call('DELETE', `/groups/${segment('group', group)}`);
  }

  /** Logs the brokers' warnings about a change, and returns the response. @param {string} subject @param {Json} response */
  #logWarnings(subject, response) {
    for (const warning of response.warnings ?? []) this.#transport.settings.log(`pubsub: ${subject}: ${warning}`);
    return response;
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
   * @param {boolean} [once] Whether the request must not be repeated after an unknown outcome.
   * @returns {Promise<any>}
   */
  async #call(method, path, query, body, once = method === 'DELETE') {
    const response = await this.#transport.json({ method, path, query, body, once });
    await this.#transport.learn();
    return response;
  }

  /** Gets a response that holds records. @param {string} path @param {Record<string, any>} query */
  async #read(path, query) {
    const response = await this.#transport.records({ method: 'GET', path, query });
    await this.#transport.learn();
    return response;
  }
}

/** Throws for an item whose partition and offset would select an unrelated job. @param {any} item */
function refuseNonJob(item) {
  if (item?.redriven !== undefined) throw new TypeError('the selection has a dead letter, which is not a job: use discardDeadLetters');
  if (item?.dueMs !== undefined) throw new TypeError('the selection has a delayed record, which has no offset: use cancelDelayed');
}

/** @param {string} topic */
function delayedPath(topic) {
  return `/topics/${segment('topic', topic)}/delayed`;
}

/** @param {string} group @param {string} topic @param {string} operation */
function queuePath(group, topic, operation) {
  segment('topic', topic);
  return `/groups/${segment('group', group)}/${operation}`;
}
