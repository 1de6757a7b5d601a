// Recognizes a broker that is too old for selectors, filters or formats.

import { CLUSTER_HEADER } from './identity.js';

/** The routes that accept `topics`, `topic_id` or a filter. */
const ROUTES = /^\/(poll|subscribe|unsubscribe|commit|take|stream|topics\/[^/]+\/stream)$/;
const FORMATS = 'value_format and key_format';

/**
 * Returns the error for a response that shows an older broker than the request needs.
 * @param {string} broker
 * @param {{ path: string, query?: object, body?: unknown }} request
 * @param {import('./errors.js').Problem | undefined} problem Undefined for a success.
 * @param {boolean} hasClusterId
 * @returns {import('./errors.js').Problem | undefined}
 */
export function unsupported(broker, request, problem, hasClusterId) {
  // Brokers of 0.1.0 ignore a filter instead of rejecting it. Like those of 0.2.0, they send no cluster id.
  if (problem ? !isUnknownName(problem) : hasClusterId) return undefined;
  const feature = featureOf(request);
  if (!feature || (!problem && feature === 'selectors')) return undefined;

  const proxies = problem ? '' : `, and let proxies pass the response header ${CLUSTER_HEADER}`;
  const release = feature === FORMATS ? '0.5.0' : '0.4.0';
  const detail = `${broker} does not support ${feature}: upgrade all brokers to ${release} or later${proxies}`;
  return { code: 'UNSUPPORTED', status: 422, detail };
}

/** @param {import('./errors.js').Problem} problem */
function isUnknownName({ code, detail }) {
  return code === 'ROUTE_NOT_FOUND' || (Array.isArray(detail) && detail.some((fault) => fault?.type === 'extra_forbidden'));
}

/** @param {{ path: string, query?: object, body?: unknown }} request */
function featureOf({ path, query, body }) {
  const fields = /** @type {Record<string, unknown>} */ (body ?? query ?? {});
  if (fields.value_format ?? fields.key_format) return FORMATS;

  if (!ROUTES.test(path)) return undefined;
  if (fields.topics ?? fields.topic_id) return 'selectors';
  return (fields.key ?? fields.key_prefix ?? fields.filter) ? 'filters' : undefined;
}
