// Who may do what, and as whom this page asks.

import { get } from './api.js';
import { empty } from './dom.js';
import { list } from './list.js';

/** @param {string} kind @param {string[]} [names] */
const each = (kind, names = []) => names.map((name) => `${kind} ${name}`);

/** @param {string[]} [names] */
const listed = (names = []) => names.join(', ') || 'none';

/** @param {[string, Grant]} entry @returns {Cell[]} */
function row([name, { service_accounts: accounts = [], tokens = [], users, user_groups: teams, scram_users: logins = [], certificates, topics = [], groups, allow }]) {
  const whom = [...accounts, ...each('user', users), ...each('user group', teams), ...logins.map((login) => `SCRAM user ${login.name}`), ...each('certificate', certificates), ...tokens.map(({ sha256 }) => `token ${sha256.slice(0, 8)}…`)];
  return [name, whom.join(', '), [...topics, ...each('group', groups)].join(', '), allow.join(', ')];
}

/** Shows membership as the grant that it amounts to. @param {Tenant} tenant */
const membership = ({ name, prefix, members }) => row([`tenant ${name}`, { ...members, topics: [`${prefix}*`], groups: [`${prefix}*`], allow: ['publish', 'read', 'manage'] }]);

/** @type {View} */
export const access = (main, signal) => {
  let none = empty('');
  list(main, signal, {
    title: 'Access',
    columns: ['Grant', 'Principals', 'Resources', 'Permissions'],
    none: () => none,
    load: async () => {
      const who = await get('session', signal);
      if (!who.administrator) {
        none = empty(`Signed in as ${who.subject}. Your grants: ${listed(who.grants)}. Your tenants: ${listed(who.tenants)}. Your user groups: ${listed(who.user_groups)}. Only administrators can list and change grants.`);
        return { rows: [] };
      }
      none = empty(`${who.subject ?? 'Authentication is off (PUBSUB_AUTH): everyone'} has full access. No grants found. To create one:`, 'pubsub grant set NAME --service-account billing/worker --topic orders --allow read');
      // A broker of the previous release has no tenants.
      const [grants, tenants] = await Promise.all([get('admin/grants', signal), get('admin/tenants', signal).catch((error) => (error.status === 404 ? [] : Promise.reject(error)))]);
      return { rows: [...Object.entries(grants).map(row), ...tenants.map(membership)] };
    },
  });
};
