// One call of a worker's handler, which may never end.

import { WorkTimeout } from './work.js';

/** Takes the place of a handler's result when the worker stops waiting for it. */
export const ABANDONED = Symbol('abandoned');
/** Timers fire at once if their delay is longer than this. */
const TIMER_MAX_MS = 2 ** 31 - 1;

/** Notifies a handler when its work timeout expires, and abandons it if it still does not end. */
export class HandlerCall {
  #abort = new AbortController();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** Set once the work timeout has expired. @type {WorkTimeout | undefined} */
  timeout;
  /** Stops waiting for the handler. @type {() => void} */
  abandon = () => {};
  /** Resolves when the handler ends, also after it was abandoned. */
  ended = Promise.resolve();

  /** Asks the handler to stop. @param {Error} reason */
  notify(reason) {
    this.#abort.abort(reason);
  }

  /**
   * Returns the handler's result, or `ABANDONED`.
   * @param {(signal: AbortSignal) => unknown} handler
   * @param {{ timeoutMs: number, graceMs: number, onTimeout: () => void }} limits `graceMs` begins when the timeout expires.
   * @returns {Promise<unknown>}
   */
  async run(handler, { timeoutMs, graceMs, onTimeout }) {
    this.#after(timeoutMs, () => {
      this.#after(graceMs, () => this.abandon());
      this.timeout = new WorkTimeout(timeoutMs);
      this.notify(this.timeout);
      onTimeout();
    });
    try {
      return await new Promise((resolve, reject) => {
        this.abandon = () => resolve(ABANDONED);
        this.ended = Promise.resolve(handler(this.#abort.signal)).then(resolve, reject);
      });
    } finally {
      clearTimeout(this.#timer);
    }
  }

  /** @param {number} delayMs @param {() => void} action */
  #after(delayMs, action) {
    const next = delayMs > TIMER_MAX_MS ? () => this.#after(delayMs - TIMER_MAX_MS, action) : action;
    this.#timer = setTimeout(next, Math.min(delayMs, TIMER_MAX_MS));
  }
}
