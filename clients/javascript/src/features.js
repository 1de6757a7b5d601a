// Recognizes a broker that is too old for selectors or filters.

import { CLUSTER_HEADER } from './identity.js';

/** The routes that accept `topics`, `topic_id` or a filter. */
const ROUTES = /^\/(poll|subscribe|unsubscribe|commit|take|stream|topics\/[^/]+\/stream)$/;

/**
 * Returns the error for a response that shows a broker before 0.4.0, if the request needs a later one.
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
  if (!feature || (!problem && feature !== 'filters')) return undefined;

  const proxies = problem ? '' : `, and let proxies pass the response header ${CLUSTER_HEADER}`;
  const detail = `${broker} does not support ${feature}: upgrade all brokers to 0.4.0 or later${proxies}`;
  return { code: 'UNSUPPORTED', status: 422, detail };
}

/** @param {import('./errors.js').Problem} problem */
function isUnknownName({ code, detail }) {
  return code === 'ROUTE_NOT_FOUND' || (Array.isArray(detail) && detail.some((fault) => fault?.type === 'extra_forbidden'));
}

/** @param {{ path: string, query?: object, body?: unknown }} request */
function featureOf({ path, query, body }) {
  if (!ROUTES.test(path)) return undefined;

  const fields = /** @type {Record<string, unknown>} */ (body ?? query ?? {});
  if (fields.topics ?? fields.topic_id) return 'selectors';
  return (fields.key ?? fields.key_prefix ?? fields.filter) ? 'filters' : undefined;
}
