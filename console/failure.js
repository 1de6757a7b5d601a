// Brokers' errors, worded for someone who uses the console instead of the API.

/** Advice that names a request, and what to do instead. The last entry removes any other. @type {[RegExp, string][]} */
const ADVICE = [
  [/with POST \/admin\/topics\S*/, 'on the Topics page'],
  [/with PATCH \/admin\/topics\S*/, 'in its settings'],
  [/with PATCH \/groups\/.*/, 'with the command-line tool'],
  [/: preview the operation again\..*/s, '.'],
  [/ \(see the owner field of this error\)|, or pass take_ownership=true.*/g, ''],
  [/[;,] (?:see|as in) (?:GET|POST|PUT|PATCH|DELETE) \/\S*/g, ''],
];

/** @param {string} message */
export const reworded = (message) => ADVICE.reduce((text, [advice, instead]) => text.replace(advice, instead), message);

/** @param {Problem} problem @returns {Failure} */
export function toFailure({ detail, status, code }) {
  const message = Array.isArray(detail) ? detail.map(describeField).join('; ') : typeof detail === 'object' ? detail?.message : detail;
  return Object.assign(new Error(reworded(message || `The broker returned ${status}.`)), { status, code });
}

/** The location starts with `body` or `query`, and has no more if the whole request is invalid. @param {FieldError} error */
function describeField({ loc, msg }) {
  const field = loc.slice(1).join('.');
  return field ? `${field}: ${msg}` : msg;
}
