// A worker of a group: takes single records, has them handled, and says what became of them.
//
// Each of its lanes has one record at a time. What became of it travels with the request for the next one.

import { ABANDONED, HandlerCall } from './call.js';
import { OutcomeUnknown, Unavailable } from './errors.js';
import { FLAG, FORMATS, MILLISECONDS, WHOLE, checked, shown } from './options.js';
import { joined, left, madeUpName, unlessEnding } from './process.js';
import { Renewals } from './renewals.js';
import { pause } from './retry.js';
import { SharedRequests } from './shared.js';
import { spansOf } from './tracing.js';
import { Release, Retry, WAIT, Work, failed, isRelease } from './work.js';

/**
 * @template [T=any]
 * @typedef {import('./records.js').TakenRecord<T>} TakenRecord
 */
/** @typedef {import('./work.js').Verdict} Verdict */

/**
 * A record as a handler gets it. `signal` is aborted when the worker begins to stop; throwing its reason releases the record. It is also
 * aborted when the work timeout expires; throwing that reason fails the attempt.
 * @template [T=any]
 * @typedef {TakenRecord<T> & { readonly signal: AbortSignal }} Job
 */

/**
 * How a worker works.
 * @typedef {object} HandlingOptions
 * @property {number} [concurrency] How many records are worked on at a time (1).
 * @property {boolean} [priority] With a selector: takes from a later item only while no earlier one has a record. By default, topics take turns.
 * @property {number} [workTimeoutMs] Longest time for one record (an hour). Then `record.signal` is aborted, and after a further
 *   visibility timeout the attempt fails.
 * @property {number} [workMaxMs] The former name of `workTimeoutMs`.
 * @property {number} [waitMs] Longest wait of one request for a record (2 s). A worker that has none stops after it at the latest.
 * @property {AbortSignal} [signal] Ends the worker.
 * @property {number} [gracePeriodMs] How long running handlers may continue once the worker stops; then their records are released. By
 *   default 8 s after SIGTERM, SIGHUP or SIGINT, and unlimited otherwise.
 */
/** @typedef {HandlingOptions & import('./options.js').FormatOptions} WorkOptions */

/** @type {import('./options.js').Kind} */
const SIGNAL = [(value) => typeof value.aborted === 'boolean', 'an AbortSignal'];
/** @type {import('./options.js').Kind} */
const COUNT = [(value) => WHOLE[0](value) && Number(value) > 0, 'an integer of 1 or more'];
/** @type {import('./options.js').Kind} */
const GRACE = [(value) => MILLISECONDS[0](value) && Number(value) <= 86_400_000, 'a number of milliseconds, at most one day'];
/** @type {Record<keyof WorkOptions, import('./options.js').Kind>} */
const OPTIONS = {
  concurrency: COUNT,
  priority: FLAG,
  workTimeoutMs: MILLISECONDS,
  workMaxMs: MILLISECONDS,
  waitMs: WAIT,
  signal: SIGNAL,
  gracePeriodMs: GRACE,
  ...FORMATS,
};
/** The default grace period when the process is ending. Docker kills a process after 10 s. */
const GRACE_PERIOD_MS = 8_000;
/** The time for releasing unfinished records after the grace period. */
const RELEASE_TIMEOUT_MS = 4_000;
/** During an outage one request is retried for at most this long, so that the worker notices when it is to stop. */
const RETRY_WINDOW_MS = 2_000;
/** The pause between those requests. */
const OUTAGE_PAUSE_MS = 500;
/** A second handler lets a record succeed after one has hung. More would only pile up. */
const HANDLERS_PER_RECORD_MAX = 2;
/** No broker confirmed a request, so its result must be sent again. */
const OUTAGE = Symbol('outage');

/** See the head of the file. */
export class Worker {
  #work;
  #handler;
  #options;
  #renewals;
  #requests;
  #isStopping = false;
  /** The handlers that run. @type {Set<HandlerCall>} */
  #running = new Set();
  /** How many abandoned handlers still run, for each record that has any. @type {Map<string, number>} */
  #hung = new Map();
  /** Until a broker has responded, silence is more likely a wrong address than an outage. */
  #hasConnected = false;
  #isDisconnected = false;
  /** @type {Promise<void> | undefined} */
  #ended;
  /** Ends the wait for the lanes. @type {() => void} */
  #giveUp = () => {};
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #graceTimer;

  /**
   * @param {import('./transport.js').Transport} transport
   * @param {string} topic
   * @param {string} group
   * @param {(record: Job) => unknown} handler
   * @param {WorkOptions} options
   */
  constructor(transport, topic, group, handler, options) {
    if (typeof handler !== 'function') throw new TypeError(`the handler is ${shown(handler)}: expected a function that takes a record`);
    refuseGenerator(handler);
    this.#options = { concurrency: 1, workMaxMs: 3_600_000, waitMs: 2_000, ...checked('work', options, OPTIONS) };
    this.#work = new Work(transport, topic, group, madeUpName());
    this.#handler = handler;
    this.#renewals = new Renewals(this.#work);
    this.#requests = new SharedRequests(this.#work, this.#options);
    /** How long it may delay the end of the process. */
    this.leaveMs = Number(this.#options.gracePeriodMs ?? GRACE_PERIOD_MS) + RELEASE_TIMEOUT_MS;
  }

  /** Works until it is to stop. */
  async run() {
    const { signal } = this.#options;
    const stop = () => this.#stop();
    if (signal?.aborted) return;
    signal?.addEventListener?.('abort', stop);
    joined(this);
    this.#ended = new Promise((resolve, reject) => {
      this.#giveUp = resolve;
      this.#runLanes().then(resolve, reject);
    });
    try {
      await this.#ended;
    } finally {
      clearTimeout(this.#graceTimer);
      signal?.removeEventListener?.('abort', stop);
      left(this);
      await unlessEnding();
    }
  }

  /** Stops because the process is ending, and waits until the running handlers have finished or their records are released. */
  async close() {
    this.#stop(GRACE_PERIOD_MS);
    await this.#ended;
  }

  /** Starts no further record, notifies the handlers, and begins the grace period. @param {number} [defaultGraceMs] */
  #stop(defaultGraceMs) {
    this.#isStopping = true;
    for (const call of this.#running) call.notify(new Release('the worker is stopping'));
    const graceMs = this.#options.gracePeriodMs ?? defaultGraceMs;
    if (graceMs === undefined) return;
    this.#graceTimer ??= setTimeout(() => {
      for (const call of this.#running) call.abandon();
      this.#graceTimer = setTimeout(this.#giveUp, RELEASE_TIMEOUT_MS);
    }, graceMs);
  }

  async #runLanes() {
    const lanes = Array.from({ length: Number(this.#options.concurrency) }, async () => {
      try {
        await this.#runLane();
      } finally {
        // One that can't go on ends the others.
        this.#stop();
      }
    });
    await Promise.allSettled(lanes);
    await Promise.all(lanes);
  }

  /** Takes records and has them handled, one at a time. */
  async #runLane() {
    /** @type {Verdict | undefined} */
    let said;
    // The queue that `said` is about.
    let queue = this.#work;
    while (!this.#isStopping && !this.#options.signal?.aborted) {
      const taken = await this.#take(queue, said);
      if (taken === OUTAGE) continue;

      said = undefined;
      if (taken) {
        queue = taken.queue;
        said = await this.#handle(taken.record, queue);
      }
    }
    if (said) await this.#requests.settle(queue, said);
  }

  /**
   * Reports a result and takes the next record; with a selector, does only one of the two.
   * @param {Work} queue
   * @param {Verdict | undefined} said
   */
  async #take(queue, said) {
    const deadlineMs = this.#hasConnected ? RETRY_WINDOW_MS : undefined;
    try {
      if (said && this.#work.hasSelector) {
        await this.#requests.settle(queue, said, deadlineMs);
        return undefined;
      }

      const taken = await this.#requests.take(said ?? {}, deadlineMs);
      [this.#hasConnected, this.#isDisconnected] = [true, false];
      return taken;
    } catch (error) {
      if (!this.#hasConnected || !(error instanceof Unavailable || error instanceof OutcomeUnknown)) throw error;
      if (!this.#isDisconnected) this.#work.say(`cannot take records; retrying until a broker is available: ${error.message}`);
      this.#isDisconnected = true;
      await pause(OUTAGE_PAUSE_MS);
      return OUTAGE;
    }
  }

  /**
   * Has a record handled, and returns what is to be said of it.
   * @param {TakenRecord} record
   * @param {Work} work
   * @returns {Promise<Verdict | undefined>}
   */
  async #handle(record, work) {
    // The handler may change the record.
    const { receipt, partition, offset, attempt } = record;
    if (this.#isStopping) return { back: [receipt] };
    // A receipt is valid only in its topic.
    const renewals = this.#work.hasSelector ? new Renewals(work) : this.#renewals;
    renewals.begin(receipt, work.ackWaitMs);
    /** @type {Verdict} */
    let said = { done: [receipt] };
    let result;
    const name = `record ${offset} of partition ${partition}`;
    const call = new HandlerCall();
    const run = () => this.#run(call, record, name, work);
    try {
      const spans = spansOf(work.transport, work.topic, work.group);
      result = await (spans ? spans.process(record, run) : run());
    } catch (error) {
      const failure = failed(receipt, error);
      said = failure.said;
      if (failure.warning) work.say(`${name}: ${failure.warning}`);
      if (failure.unexpected) work.say(`${name} failed on attempt ${attempt}: ${failure.unexpected}`);
    }
    if (result === ABANDONED) work.say(`releasing unfinished ${name}: the worker is stopping`);
    if (result === ABANDONED || isGenerator(result)) said = { back: [receipt] };
    const still = await renewals.end(receipt, !said.done);
    if (isGenerator(result)) {
      // If this fails, the record is redelivered after its acknowledgement timeout.
      await work.ack(said).catch(() => {});
      refuseGenerator(result);
    }
    return still ? said : undefined;
  }

  /**
   * Calls the handler; resolves to `ABANDONED` if the grace period ends before the handler and its work timeout do.
   * @param {HandlerCall} call
   * @param {TakenRecord} record
   * @param {string} name
   * @param {Work} work
   */
  async #run(call, record, name, work) {
    const id = `${name} of ${work.topic}`;
    if ((this.#hung.get(id) ?? 0) >= HANDLERS_PER_RECORD_MAX) throw new Retry('the handler of an earlier attempt is still running');

    const timeoutMs = Number(this.#options.workTimeoutMs ?? this.#options.workMaxMs);
    const graceMs = work.ackWaitMs;
    const onTimeout = () =>
      work.say(`${name} takes longer than ${timeoutMs} ms: its attempt fails unless the handler ends within ${graceMs} ms`);
    /** @param {AbortSignal} signal Not enumerable: handlers copy, serialize and publish records. */
    const handle = (signal) => this.#handler(/** @type {Job} */ (Object.defineProperty(record, 'signal', { value: signal })));
    this.#running.add(call);
    try {
      const result = await call.run(handle, { timeoutMs, graceMs, onTimeout });
      if (result !== ABANDONED || !call.timeout) return result;
      work.say(`the handler of ${name} has not ended: its attempt fails, and its result will be ignored`);
      this.#countHung(id, 1);
      call.ended.then(() => this.#countHung(id, -1));
      throw call.timeout;
    } catch (error) {
      // A release or snooze counts no attempt, so a record that always times out would never be dead-lettered.
      throw call.timeout && isRelease(error) ? call.timeout : error;
    } finally {
      this.#running.delete(call);
    }
  }

  /** @param {string} id @param {number} change */
  #countHung(id, change) {
    const count = (this.#hung.get(id) ?? 0) + change;
    if (count > 0) this.#hung.set(id, count);
    else this.#hung.delete(id);
  }
}

/** Whether a value is a generator, or a function that returns one. @param {unknown} value */
function isGenerator(value) {
  return /^\[object (Async)?Generator(Function)?\]$/.test(Object.prototype.toString.call(value));
}

/** Calling a generator function runs none of it, so its records would be acknowledged unprocessed. @param {unknown} value */
function refuseGenerator(value) {
  if (isGenerator(value)) throw new TypeError('the handler is a generator, so calling it does not run it: use a plain or async function');
}
