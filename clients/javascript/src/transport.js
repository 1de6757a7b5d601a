// One request to whichever broker answers: rotation, retries, time limits, and outcomes told apart.
//
// A try goes to the broker that answered last. Brokers that can't be reached or can't serve now are passed over at once; only
// after each was tried is there a wait. A try whose outcome is not known is repeated only if the request may be made twice.

import { BrokerBook } from './brokers.js';
import { Cooldown } from './cooldown.js';
import { Bearer } from './credentials.js';
import { LoggedOut, MalformedAnswer, OutcomeUnknown, Unavailable, detailText, refusal } from './errors.js';
import { unsupported } from './features.js';
import { READ_MS } from './gaps.js';
import { CLUSTER_HEADER, Identity } from './identity.js';
import { parse, stringify, withValueTexts } from './json.js';
import { Backoff, RETRY, pause, unlessAborted } from './retry.js';
import { EndUserTokens } from './tokens.js';

/** @typedef {import('./errors.js').Problem} Problem */

/**
 * How a client reaches its brokers.
 * @typedef {object} Settings
 * @property {number} [responseTimeoutMs] Timeout for a response, except for long polls (10 s).
 * @property {number} answerTimeoutMs The former name of `responseTimeoutMs`.
 * @property {import('./retry.js').RetryPolicy} retry Between tries.
 * @property {typeof globalThis.fetch} fetch What makes requests.
 * @property {string} [token] Lets the program in where brokers ask who it is; if not given, what `PUBSUB_TOKEN` or the pod has.
 *   An empty one keeps the token that opens the Kubernetes API from being shown.
 * @property {import('./tokens.js').TokenCallback} [endUserToken] Instead of `token`: gets tokens for an end user, with which the client can
 *   only stream. It is called again before a token expires, and after a broker has rejected one.
 * @property {boolean} [tracing] Whether to create OpenTelemetry spans, if the application has registered a tracer provider (true).
 * @property {(line: string) => void} log Takes what a person should know; `console.warn` if not given.
 */

/**
 * One request, before it is known which broker it will go to.
 * @typedef {object} Request
 * @property {string} method
 * @property {string} path
 * @property {Record<string, string | string[] | number | boolean | undefined>} [query] An array repeats its parameter.
 * @property {unknown} [body] Sent as JSON; a text is JSON already.
 * @property {Record<string, string>} [headers]
 * @property {boolean} [once] Whether doing it twice is not the same as doing it once.
 * @property {number} [patienceMs]
 * @property {number} [deadlineMs]
 * @property {AbortSignal} [signal]
 * @property {boolean} [stream] Whether the body goes on and on.
 */

/**
 * An answer of success. `response` is there for a stream, `text` for everything else. `token` is the end user's that was accepted.
 * @typedef {{ text: string, response?: Response, token?: string, readMs?: string }} Success
 * @typedef {Success & { broker: string, retries: number, unknownTries: number }} Reply
 */

/**
 * What a try that got no answer to keep means. `no`: nothing was done and no try will change that. `again`: another broker may do
 * it. `slow`: the same one will do it later. `unknown`: it may have been done.
 * `skipped`: a learned address failed the check of its cluster id, so the request itself was not sent.
 * `isOutdated`: the broker is too old for the request. During an upgrade, another one may not be.
 * @typedef {{ verdict: 'no' | 'again' | 'slow' | 'unknown', what: string, problem?: Problem, skipped?: boolean, isOutdated?: boolean }} Failure
 */

/**
 * What one broker made of a request, and the cluster id in its response.
 * @typedef {(Failure | Success) & { cluster?: string | null }} Exchange
 */

const FOREIGN_TEXT_MAX = 200;
/** A longer token for an end user goes into the body, because proxies limit the size of headers. */
const HEADER_TOKEN_MAX = 4_096;
/** Causes of a failed fetch that leave no doubt: the connection was never made. Browsers tell no cause, so there all is doubt. */
const NOT_SENT = ['ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'EHOSTUNREACH', 'ENETUNREACH', 'UND_ERR_CONNECT_TIMEOUT'];
/** Nor was it where a certificate is not accepted, or where the server speaks no TLS or only an old one. */
const NO_TLS = /CERT|SIGNATURE|^ERR_SSL_.*(VERSION|HANDSHAKE)/;

/** @type {Settings} */
export const SETTINGS = {
  answerTimeoutMs: 10_000,
  retry: RETRY,
  fetch: (input, init) => globalThis.fetch(input, init),
  log: (line) => console.warn(line),
};

/**
 * Decides what an answer other than success means. A broker says itself whether the outcome is known. Where it does not (another
 * version), 5xx means not known, but for 503: a broker answers it before anything is done. A proxy also does when the connection to
 * the broker broke after the request was sent, so that without a code of the API every 5xx means not known.
 * @param {number} status
 * @param {Partial<Problem>} problem
 * @returns {Failure['verdict']}
 */
export function judge(status, problem) {
  const foreign = status >= 500 && problem.ambiguous === undefined && problem.code === 'OTHER';
  if (problem.ambiguous === true || foreign) return 'unknown';
  if (status === 429) return 'slow';
  // Out of order: a leader that was replaced and does not know it lacks what its successor took.
  if (status === 409 && problem.code === 'OUT_OF_ORDER') return 'again';
  if ([503, 421, 425].includes(status)) return 'again';
  if ([502, 504].includes(status) && problem.ambiguous === false) return 'again';
  return status >= 500 && status !== 507 && problem.ambiguous === undefined ? 'unknown' : 'no';
}

/** Sends requests to a set of brokers. */
export class Transport {
  #prefix = randomId().replaceAll('-', '').slice(0, 16);
  #number = 0;
  #bearer;
  #identity;
  #shared;

  /**
   * @param {BrokerBook} book
   * @param {Settings} settings
   * @param {{ learned?: Promise<void>, bearer?: Bearer, identity?: Identity, cooldown?: Cooldown, tokens?: EndUserTokens }} [shared]
 *   By all transports of a client.
   */
  constructor(book, settings, shared = {}) {
    this.book = book;
    this.settings = settings;
    this.#bearer = shared.bearer ??= new Bearer(settings.token);
    this.#identity = shared.identity ??= new Identity(book.urls, settings.log);
    this.cooldown = shared.cooldown ??= new Cooldown();
    if (settings.endUserToken) shared.tokens ??= new EndUserTokens(settings.endUserToken, settings.answerTimeoutMs);
    /** Set if the client acts for an end user, who may not ask for the cluster's brokers or its id. */
    this.tokens = shared.tokens;
    this.#shared = shared;
  }

  /** Returns a transport that picks brokers on its own, among the same ones. */
  fork() {
    return new Transport(this.book.copy(), this.settings, this.#shared);
  }

  /**
   * Learns the addresses of all brokers from one that has just answered, once a client: one that is given is enough then.
   * @returns {Promise<void>}
   */
  learn() {
    if (this.tokens) return Promise.resolve();
    this.#shared.learned ??= this.#learnAll();
    return this.#shared.learned;
  }

  async #learnAll() {
    try {
      const { brokers } = await this.json({ method: 'GET', path: '/admin/brokers', deadlineMs: 0 });
      await this.addBrokers(brokers ?? []);
    } catch (error) {
      // Otherwise something between client and broker keeps the addresses back, and will do so again.
      if (error instanceof Unavailable) this.#shared.learned = undefined;
    }
  }

  /**
   * Remembers the brokers that a response listed, and the cluster id that they must have: later nobody may be left to ask.
   * @param {{ api_base: string }[]} brokers
   * @param {AbortSignal} [signal]
   */
  async addBrokers(brokers, signal) {
    this.book.learn(brokers.map((broker) => broker.api_base));
    if (this.#identity.id === undefined && this.book.size > this.#identity.given.length) await this.#identifyCluster(signal);
  }

  /**
   * Asks another broker next.
   * @param {string} broker
   */
  avoid(broker) {
    this.book.failed(broker, performance.now());
    this.#identity.distrust(broker);
    // Move on now: the next request may come after the penalty is over.
    this.book.pick(performance.now());
  }

  /**
   * As `avoid`, with a pause: there may be no other broker.
   * @param {string} broker
   * @param {AbortSignal} [signal]
   */
  passOver(broker, signal) {
    this.avoid(broker);
    return pause(this.settings.retry.firstMs, signal);
  }

  /**
   * Sends a request and returns the body of the answer.
   * @param {Request} request
   * @returns {Promise<any>}
   */
  async json(request) {
    return this.parse(await this.send(request));
  }

  /**
   * As `json`, for a response that holds records.
   * @param {Request} request
   * @returns {Promise<any>}
   */
  async records(request) {
    return this.parseRecords(await this.send(request));
  }

  /** @param {Reply} reply @returns {any} */
  parseRecords(reply) {
    return this.parse({ ...reply, text: withValueTexts(reply.text) });
  }

  /** @param {Reply} reply @returns {any} */
  parse(reply) {
    try {
      return parse(reply.text);
    } catch (error) {
      throw new MalformedAnswer(reply.broker, String(error));
    }
  }

  /**
   * Sends a request to one broker after the other until one answers; throws what the outcome was otherwise.
   * @param {Request} request
   * @returns {Promise<Reply>}
   */
  async send(request) {
    const { retry } = this.settings;
    const backoff = new Backoff(retry, request.deadlineMs);
    const requestId = this.#requestId();
    const given = request.body;
    const body = given === undefined || typeof given === 'string' ? given : stringify(given);
    let [tries, unknownTries, asked, outdated] = [0, 0, 0, 0];
    /** @type {Failure | undefined} */
    let last;
    for (;;) {
      const broker = this.book.pick(performance.now());
      const result = await this.#attempt(broker, request, body, requestId);
      if (!('verdict' in result)) {
        this.book.succeeded(broker);
        return { broker, retries: tries, unknownTries, ...result };
      }
      tries += 1;
      if (result.isOutdated) {
        outdated += 1;
        await this.learn();
        if (outdated < this.book.size) {
          this.avoid(broker);
          continue;
        }
      }

      // An address that was skipped must not hide the error of one that was asked.
      if (!last || last.skipped || !result.skipped) last = result;
      const { verdict, what, problem } = result;
      const refused = verdict === 'no' && problem ? refusal(broker, problem) : undefined;
      if (refused && (unknownTries === 0 || request.method === 'GET')) throw refused;
      if (refused || (verdict === 'unknown' && request.once)) throw new OutcomeUnknown(what, requestId, problem, refused);
      if (verdict === 'unknown') unknownTries += 1;
      let atLeast = problem?.retry_after_ms ?? 0;
      if (verdict !== 'slow') {
        atLeast = Math.min(atLeast, retry.capMs);
        this.avoid(broker);
        asked += 1;
        if (asked < this.book.size && backoff.left > 0) continue;
      }
      asked = 0;
      const wait = backoff.nextWait(atLeast);
      if (wait === undefined) {
        if (unknownTries > 0 && request.method !== 'GET') throw new OutcomeUnknown(last.what, requestId, last.problem);
        throw new Unavailable(tries, backoff.elapsed, last.what);
      }
      await pause(wait, request.signal);
    }
  }

  #requestId() {
    this.#number += 1;
    return `${this.#prefix}-${this.#number}`;
  }

  /**
   * @param {string} broker
   * @param {Request} request
   * @param {string | undefined} body
   * @param {string} requestId
   * @returns {Promise<Failure | Success>}
   */
  async #attempt(broker, request, body, requestId) {
    if (this.tokens) {
      const { tokens } = this;
      const attempt = () => this.#attemptAsEndUser(tokens, broker, request, body, requestId);
      const first = await attempt();
      // The rejected token may only have been too old, so a new one gets one chance.
      return 'verdict' in first && first.problem?.status === 401 ? attempt() : first;
    }

    const identity = this.#identity;
    const unusable = identity.needsCheck(broker, performance.now()) && (await this.#check(broker, request));
    if (unusable) return { verdict: 'again', what: unusable, skipped: !identity.given.includes(broker) };
    const { cluster, ...result } = await this.#exchange(broker, request, body, requestId);
    const foreign = cluster && this.#identified(broker, cluster, true);
    if ('verdict' in result && foreign) return { verdict: 'again', what: foreign };
    if ('verdict' in result && !result.problem) return result;

    const problem = unsupported(broker, request, 'verdict' in result ? result.problem : undefined, Boolean(cluster));
    if (problem) {
      // It fails only for a connection that is gone already.
      if (!('verdict' in result)) await result.response?.body?.cancel().catch(() => {});
      return { verdict: 'no', what: detailText(problem.detail), problem, isOutdated: true };
    }

    if ('verdict' in result) return result;
    if (!cluster) identity.trust(broker, performance.now(), false);
    if (identity.given.includes(broker)) identity.lacksHeader = !cluster;
    return result;
  }

  /**
   * Needs no check of the cluster id: only given addresses are used, and another cluster rejects the token.
   * @param {EndUserTokens} tokens
   * @param {string} broker
   * @param {Request} request
   * @param {string | undefined} body
   * @param {string} requestId
   * @returns {Promise<Failure | Success>}
   */
  async #attemptAsEndUser(tokens, broker, request, body, requestId) {
    let token;
    try {
      token = await tokens.get(request.signal);
    } catch (error) {
      request.signal?.throwIfAborted();
      if (error instanceof LoggedOut) throw error;

      const what = `the endUserToken callback failed: ${error}`;
      if (this.cooldown.isDue(['endUserToken'])) this.settings.log(`pubsub: ${what}`);
      return { verdict: 'slow', what };
    }

    const isInBody = token.length > HEADER_TOKEN_MAX && request.method === 'GET';
    const sent = isInBody
      ? { ...request, method: 'POST', headers: { ...request.headers, 'content-type': 'application/vnd.pubsub.token' } }
      : { ...request, headers: { ...request.headers, authorization: `Bearer ${token}` } };
    const result = await this.#exchange(broker, sent, isInBody ? token : body, requestId);
    if (!('verdict' in result)) return { text: result.text, response: result.response, readMs: result.readMs, token };

    if (result.problem?.status === 401) tokens.reject(token);
    return result;
  }

  /**
   * Asks an address for its cluster id. Returns why it must not be used now, if so.
   * @param {string} broker
   * @param {{ patienceMs?: number, signal?: AbortSignal }} limits
   * @returns {Promise<string | undefined>}
   */
  async #check(broker, { patienceMs = Infinity, signal }) {
    const identity = this.#identity;
    const isGiven = identity.given.includes(broker);
    if (!isGiven && identity.id === undefined) {
      await this.#identifyCluster(signal);
      if (identity.id === undefined) return `${broker} is not used yet: no configured broker has reported the expected cluster id`;
    }
    const limits = { patienceMs: Math.min(patienceMs, this.settings.answerTimeoutMs), signal };
    let text = '';
    // `/metadata` lists every topic, so it is read only from brokers that send no header.
    for (const path of identity.lacksHeader ? ['/metadata'] : ['/admin/brokers', '/metadata']) {
      const result = await this.#exchange(broker, { method: 'GET', path, ...limits }, undefined, this.#requestId());
      if (result.cluster) return this.#identified(broker, result.cluster, true);
      if ('verdict' in result) return isGiven && result.problem ? undefined : result.what;
      text = result.text;
    }
    let found;
    try {
      found = String(JSON.parse(text).cluster_id ?? '');
    } catch {
      return isGiven ? undefined : `${broker} is not a Pubsub broker`;
    }
    return this.#identified(broker, found, false);
  }

  /** Gets the cluster id from a given address, beginning with the one in use. @param {AbortSignal} [signal] */
  async #identifyCluster(signal) {
    const { given } = this.#identity;
    const current = this.book.pick(performance.now());
    for (const broker of new Set(given.includes(current) ? [current, ...given] : given)) {
      if (this.#identity.id === undefined) await this.#check(broker, { signal });
    }
  }

  /**
   * Records the cluster id that an address reported. Returns the error text if it is another cluster's.
   * @param {string} broker
   * @param {string} found
   * @param {boolean} hasHeader
   */
  #identified(broker, found, hasHeader) {
    const identity = this.#identity;
    const isGiven = identity.given.includes(broker);
    if (!isGiven && found !== identity.id) return identity.reject(broker, found);
    if (isGiven && identity.adopt(broker, found)) {
      this.book.reset(identity.given);
      this.#shared.learned = undefined;
    }
    identity.trust(broker, performance.now(), hasHeader);
    return undefined;
  }

  /**
   * Sends a request to one broker; repeats it with the pod's token if the broker requires authentication.
   * @param {string} broker
   * @param {Request} request
   * @param {string | undefined} body
   * @param {string} requestId
   * @returns {Promise<Exchange>}
   */
  async #exchange(broker, request, body, requestId) {
    request.signal?.throwIfAborted();
    const abort = new AbortController();
    const giveUp = () => abort.abort(request.signal?.reason);
    request.signal?.addEventListener('abort', giveUp, { once: true });
    const timer = setTimeout(() => abort.abort(), request.patienceMs ?? this.settings.answerTimeoutMs);
    /** @type {Record<string, string>} */
    const headers = { 'x-request-id': requestId, ...this.#bearer.headers(broker), ...this.#identity.headers(broker), ...request.headers };
    if (body !== undefined) headers['content-type'] ??= 'application/json';
    try {
      const url = `${broker}${request.path}${queryOf(request.query)}`;
      // A browser must not answer from its cache.
      const init = { method: request.method, headers, body, signal: abort.signal, cache: 'no-store', redirect: 'manual' };
      const response = await this.settings.fetch(url, /** @type {RequestInit} */ (init));
      const cluster = response.headers.get(CLUSTER_HEADER);
      if (response.ok && request.stream) return { text: '', response, cluster };
      const text = await unlessAborted(response.text(), abort.signal);
      if (response.ok) return { text, cluster, readMs: response.headers.get(READ_MS) ?? undefined };
      const failure = this.#failure(broker, response, text);
      const isUnnamed = response.status === 401 && failure.problem?.code === 'UNAUTHENTICATED' && !headers.authorization;
      if (!isUnnamed || !this.#bearer.headers(broker, true).authorization) return { ...failure, cluster };
      // Nothing was done, and there is something to show after all.
      return this.#exchange(broker, request, body, requestId);
    } catch (error) {
      // What the caller aborted is no failure of the broker.
      request.signal?.throwIfAborted();
      if (abort.signal.aborted) return { verdict: 'unknown', what: `${broker}: request timed out` };
      const { code = '', message } = /** @type {{ cause?: { code?: string, message?: string } }} */ (error).cause ?? {};
      const notSent = NOT_SENT.includes(code) || NO_TLS.test(code);
      // Of a name with several addresses there is no message.
      return { verdict: notSent ? 'again' : 'unknown', what: `${broker}: ${message || code || error}` };
    } finally {
      // A stream goes on until its reader ends it.
      clearTimeout(timer);
      request.signal?.removeEventListener('abort', giveUp);
    }
  }

  /**
   * @param {string} broker
   * @param {Response} response
   * @param {string} text
   * @returns {Failure}
   */
  #failure(broker, response, text) {
    const problem = problemOf(response, text);
    if (problem.code === 'NOT_LEADER' && typeof problem.leader_api_base === 'string' && !this.tokens) {
      for (const url of this.book.learn([problem.leader_api_base])) this.book.prefer(url);
    }
    const withheld = problem.code === 'UNAUTHENTICATED' && this.#bearer.withheld(broker);
    if (withheld) problem.detail = `${detailText(problem.detail)}; ${withheld}`;
    const what = `${broker}: ${detailText(problem.detail)} (${response.status} ${problem.code})`;
    return { verdict: judge(response.status, problem), what, problem };
  }
}

/**
 * Reads an error answer; one that is no problem comes from something between client and broker.
 * @param {Response} response
 * @param {string} text
 * @returns {Problem}
 */
function problemOf(response, text) {
  let problem;
  try {
    problem = JSON.parse(text);
  } catch {
    problem = undefined;
  }
  if (typeof problem?.code !== 'string') {
    problem = { code: 'OTHER', detail: foreignDetail(response, text) };
  }
  problem.status = response.status;
  const after = Number(response.headers.get('retry-after') ?? NaN);
  if (problem.retry_after_ms === undefined && Number.isFinite(after)) problem.retry_after_ms = after * 1_000;
  return problem;
}

/** @param {Response} response @param {string} text */
function foreignDetail(response, text) {
  // Browsers don't tell more of a redirect than that it is one.
  if (response.type === 'opaqueredirect' || (response.status >= 300 && response.status < 400)) {
    return `got a redirect to ${response.headers.get('location') ?? 'elsewhere'}, which is not followed: use the address of a broker`;
  }
  return text.slice(0, FOREIGN_TEXT_MAX).trim() || `status ${response.status} with an empty body`;
}

/** @param {Request['query']} query */
function queryOf(query) {
  const given = Object.entries(query ?? {}).filter(([, value]) => value !== undefined);
  const pairs = given.flatMap(([name, values]) => [values].flat().map((value) => [name, String(value)]));
  const text = new URLSearchParams(pairs).toString();
  return text === '' ? '' : `?${text}`;
}

/**
 * Returns a new UUID. Without the platform's own, as on a page without HTTPS, chance of lesser quality must do.
 * @returns {string}
 */
export function randomId() {
  const own = globalThis.crypto;
  if (typeof own?.randomUUID === 'function') return own.randomUUID();
  const bytes = Uint8Array.from({ length: 16 }, () => Math.floor(Math.random() * 256));
  own?.getRandomValues?.(bytes);
  bytes[6] = (bytes[6] & 0x0f) | 0x40;
  bytes[8] = (bytes[8] & 0x3f) | 0x80;
  const hex = Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join('');
  return hex.replace(/^(.{8})(.{4})(.{4})(.{4})(.{12})$/, '$1-$2-$3-$4-$5');
}
