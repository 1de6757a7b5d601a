// What can go wrong. "No" and "perhaps" are different errors: only OutcomeUnknown and MalformedAnswer may have had an effect.

/**
 * The body of an error answer (RFC 9457). `code` is stable and meant for programs.
 * @typedef {{ code: string, status: number, detail?: unknown, ambiguous?: boolean, retry_after_ms?: number, [member: string]: unknown }} Problem
 */

/** Why a reader without a name can't commit. */
export const UNNAMED = 'cannot commit without a name: set `group` or `consumer`, the name under which offsets are stored';

/** The base of every error of this package. */
export class PubsubError extends Error {
  /** @param {string} message @param {ErrorOptions} [options] */
  constructor(message, options) {
    super(message, options);
    this.name = new.target.name;
  }
}

/** A broker said no, and asking again would not help. Nothing was done. Tell refusals apart by `code`. */
export class Refused extends PubsubError {
  /** @param {string} broker @param {Problem} problem */
  constructor(broker, problem) {
    const detail = detailText(problem.detail);
    super(`${detail} (${problem.code})`);
    /** The address of the broker. */
    this.broker = broker;
    /** The whole body of the answer. */
    this.problem = problem;
    /** Stable, for programs: `TOPIC_NOT_FOUND`, `GROUP_BUSY`, `MEMBER_FENCED` … */
    this.code = problem.code;
    this.status = problem.status;
    /** For people. */
    this.detail = detail;
  }
}

/**
 * Another process reads under the same name of the same group by now. Whoever was told so has stopped for good: joining again would
 * take the name back, and so in turns.
 */
export class TakenOver extends Refused {}

/**
 * Returns the error that a refusal is.
 * @param {string} broker
 * @param {Problem} problem
 */
export function refusal(broker, problem) {
  return problem.code === 'MEMBER_FENCED' && problem.taken_over === true ? new TakenOver(broker, problem) : new Refused(broker, problem);
}

/**
 * Whether an error is a refusal with one of these codes that its reader can go on after: TakenOver never is.
 * @param {unknown} error
 * @param {string[]} codes
 * @returns {error is Refused}
 */
export function refusedWith(error, codes) {
  return error instanceof Refused && !(error instanceof TakenOver) && codes.includes(error.code);
}

/** Throw it from `endUserToken` if the user has no session. Requests and streams then fail with it, and are not retried. */
export class LoggedOut extends PubsubError {
  constructor(message = 'the user is logged out') {
    super(message);
  }
}

/** No broker took the request before the deadline. Nothing was done. */
export class Unavailable extends PubsubError {
  /** @param {number} tries @param {number} waitedMs @param {string} last */
  constructor(tries, waitedMs, last) {
    super(`no broker accepted the request in ${tries} attempt(s) within ${(waitedMs / 1000).toFixed(1)} s; last error: ${last}`);
    this.attempts = tries;
    this.tries = tries;
    this.waitedMs = waitedMs;
    this.last = last;
  }
}

/** The request may or may not have been carried out. `requestId` names it in the logs of the brokers. */
export class OutcomeUnknown extends PubsubError {
  /** @param {string} last @param {string} requestId @param {Problem} [problem] @param {Refused} [cause] */
  constructor(last, requestId, problem, cause) {
    super(`the outcome of the request is unknown: ${last} (request id ${requestId})`, cause && { cause });
    this.last = last;
    this.requestId = requestId;
    this.problem = problem;
    this.code = problem?.code;
  }
}

/** A broker's response could not be parsed. The request was carried out. */
export class MalformedResponse extends PubsubError {
  /** @param {string} broker @param {string} reason */
  constructor(broker, reason) {
    super(`cannot parse the response from ${broker}: ${reason}`);
    keepName(this, 'MalformedAnswer');
    this.broker = broker;
  }
}

/** Some of many records were published before a request failed; its error is the `cause`. */
export class PartiallyPublished extends PubsubError {
  /** @param {(import('./records.js').Delivery | undefined)[]} deliveries @param {Error} cause */
  constructor(deliveries, cause) {
    const done = deliveries.filter((delivery) => delivery !== undefined).length;
    super(`${done} of ${deliveries.length} records were published before an error: ${cause.message}`, { cause });
    keepName(this, 'PartlyPublished');
    /** One entry a record, in order; undefined for those that are not known to be published. */
    this.deliveries = deliveries;
  }
}

export { MalformedResponse as MalformedAnswer, PartiallyPublished as PartlyPublished };

/**
 * Gives an error the `name` that programs compare it with, while its stack trace shows the name of its class.
 * @param {Error} error @param {string} name
 */
export function keepName(error, name) {
  error.stack = error.stack?.replace(/^\w+/, (first) => (first === 'Error' || first === error.name ? error.constructor.name : first));
  Object.defineProperty(error, 'name', { value: name, enumerable: false, writable: true, configurable: true });
}

/**
 * Returns the detail of a problem, which is a text, a list of fields or an object with a message, as a sentence.
 * @param {unknown} detail
 * @returns {string}
 */
export function detailText(detail) {
  if (typeof detail === 'string') return detail;
  if (Array.isArray(detail)) {
    return detail.map((field) => `${(field?.loc ?? []).join('.')}: ${field?.msg ?? ''}`).join('; ');
  }
  const message = /** @type {{ message?: unknown } | null | undefined} */ (detail)?.message;
  return message === undefined ? 'no reason was given' : String(message);
}
