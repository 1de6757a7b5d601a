// The short-lived tokens of an end user, which the application's backend supplies.

import { LoggedOut } from './errors.js';
import { shown } from './options.js';
import { pause, unlessAborted } from './retry.js';

/**
 * Gets a new token from the application's backend: the result of `admin.createToken`, or only its text. Without `ttl_ms`, a token is
 * renewed only after it has expired. `signal` is aborted when the client stops waiting. Any error but `LoggedOut` is retried.
 * @typedef {(options: { signal: AbortSignal }) => Promise<string | { token: string, ttl_ms?: number }>} TokenCallback
 */

/** The share of a token's lifetime after which it is renewed. The rest leaves time for further attempts. */
const RENEW_AFTER = 0.75;
/** Neither failures nor very short lifetimes make the client call the backend more often while it has a token. */
const RENEW_INTERVAL_MIN_MS = 1_000;
/** Brokers grant no longer lifetime, and timers can wait this long. */
const LIFETIME_MAX_MS = 12 * 3_600_000;

/** Holds the current token. All streams of a client share it, and one call of the callback. */
export class EndUserTokens {
  /** @type {string | undefined} */
  #token;
  // Both times derive from the lifetime, because the clock of a user's device may be wrong.
  #renewAt = 0;
  #expiresAt = 0;
  /** @type {Promise<string> | undefined} */
  #renewal;
  /** Each ends the wait of one stream. @type {Set<() => void>} */
  #waiting = new Set();
  #callback;
  #timeoutMs;

  /** @param {TokenCallback} callback @param {number} timeoutMs */
  constructor(callback, timeoutMs) {
    this.#callback = callback;
    this.#timeoutMs = Math.ceil(Math.min(timeoutMs, LIFETIME_MAX_MS));
  }

  /** Returns a token that is not known to be invalid. Throws if the callback fails. @param {AbortSignal} [signal] */
  async get(signal) {
    if (this.#token !== undefined && performance.now() < this.#expiresAt) return this.#token;
    return signal ? unlessAborted(this.#renew(), signal) : this.#renew();
  }

  /** Drops a token that a broker has rejected, unless it was already replaced. @param {string | undefined} token */
  reject(token) {
    if (this.#token === token) this.#token = undefined;
  }

  /** @param {string} token */
  isCurrent(token) {
    return this.#token === token;
  }

  /** Gets a token now. A call that is already running is of no use, because the backend may have read the user's keys before. */
  async replace() {
    await this.#renewal?.catch(() => {});
    await this.#renew();
  }

  /**
   * Renews a token before it expires, and resolves once it has been replaced. Rejects only if the signal is aborted.
   * @param {string} token
   * @param {AbortSignal} signal
   */
  async awaitReplacement(token, signal) {
    while (this.#token === token) {
      await this.#awaitRenewalTime(signal);
      if (this.#token !== token || performance.now() < this.#renewAt) continue;

      try {
        await this.#renew();
      } catch {
        // The old token still works. If the failure lasts until it has expired, `get` reports it.
        this.#renewAfter((this.#expiresAt - performance.now()) / 4);
      }
    }
  }

  /** Also resolves after any renewal. @param {AbortSignal} signal */
  async #awaitRenewalTime(signal) {
    signal.throwIfAborted();
    const woken = new AbortController();
    const wake = () => woken.abort();
    this.#waiting.add(wake);
    signal.addEventListener('abort', wake, { signal: woken.signal });

    await pause(Math.max(this.#renewAt - performance.now(), 0), woken.signal).then(wake, wake);
    this.#waiting.delete(wake);
    signal.throwIfAborted();
  }

  #renew() {
    this.#renewal ??= this.#request()
      .catch((error) => {
        if (error instanceof LoggedOut) this.#token = undefined;
        throw error;
      })
      .finally(() => {
        this.#renewal = undefined;
        for (const wake of this.#waiting) wake();
      });
    return this.#renewal;
  }

  async #request() {
    const requestedAt = performance.now();
    const signal = AbortSignal.timeout(this.#timeoutMs);
    const result = await unlessAborted(Promise.resolve(this.#callback({ signal })), signal);

    const { token, ttl_ms: ttlMs } = typeof result === 'string' ? { token: result, ttl_ms: undefined } : (result ?? {});
    if (typeof token !== 'string' || !/^[!-~]+$/.test(token)) {
      const found = typeof result === 'string' ? 'a string that is not a token' : shown(result);
      throw new TypeError(`it returned ${found}: expected { token, ttl_ms }`);
    }

    const lifetimeMs = Math.min(Number(ttlMs) || Infinity, LIFETIME_MAX_MS);
    this.#token = token;
    this.#expiresAt = requestedAt + lifetimeMs;
    this.#renewAfter(lifetimeMs * RENEW_AFTER);
    return token;
  }

  /** @param {number} delayMs */
  #renewAfter(delayMs) {
    this.#renewAt = performance.now() + Math.max(delayMs, RENEW_INTERVAL_MIN_MS);
  }
}
