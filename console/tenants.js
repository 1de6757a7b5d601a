// Each tenant's usage beside its quotas. Brokers return only the tenants that the caller may see.

import { get } from './api.js';
import { lacksController } from './cluster.js';
import { empty, put, title } from './dom.js';
import { bytes, count } from './format.js';
import { list } from './list.js';

const PARTIAL = 'The usage may be too low, because brokers that are down do not report theirs.';

/** @param {number} number */
const perSecond = (number) => `${bytes(number)}/s`;

/** Field, column and format. @type {[Quota, string, (number: number) => string][]} */
const QUOTAS = [
  ['stored_bytes', '#Stored', bytes],
  ['partitions', '#Partitions', count],
  ['publish_bytes_per_second', '#Publishing', perSecond],
  ['read_bytes_per_second', '#Reading', perSecond],
  ['connections', '#Connections', count],
  ['groups', '#Groups', count],
];

/** @param {Tenant} tenant @returns {Cell[]} */
function row({ name, prefix, quotas, usage }) {
  const cells = QUOTAS.map(([field, , format]) => {
    const [used, quota] = [usage[field] ?? 0, quotas[field]];
    if (quota === undefined) return { text: format(used), sort: used };
    const state = used >= quota ? 'bad' : used > 0.9 * quota ? 'warn' : '';
    return { text: `${format(used)} of ${format(quota)}`, sort: used, kind: `wraps ${state}` };
  });
  return [name, prefix, ...cells];
}

/** @type {View} */
export function tenants(main, signal) {
  const all = list(signal, {
    caption: 'Tenants',
    noun: 'tenant',
    columns: ['*Tenant', '*Prefix', ...QUOTAS.map(([, column]) => column)],
    none: () => empty('No tenants to show. Administrators create them with:', 'pubsub tenant set NAME'),
    row,
    load: async () => {
      /** @type {Tenant[]} */
      const entries = await get('admin/tenants', signal);
      return { entries, warning: entries.length && lacksController() ? PARTIAL : '' };
    },
  });
  put(main, title('Tenants'), all);
}
