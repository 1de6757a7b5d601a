// Authorization: all grants for an administrator, and their own permissions for other users.

import { get, permitted, SLOW_MS } from './api.js';
import { empty, h, put, say, title } from './dom.js';
import { list } from './list.js';
import { resource } from './resource.js';

/** The most topics, and groups, whose permissions are listed. Each takes a request. */
const CHECKED_MAX = 100;
const OWN_REFRESH_MS = 60_000;
const MEMBER_PERMISSIONS = /** @type {const} */ (['publish', 'read', 'manage']);

/** @param {string} kind @param {string[]} [names] */
const each = (kind, names = []) => names.map((name) => `${kind} ${name}`);

/** @param {string[]} [names] */
const listed = (names = []) => names.join(', ') || 'none';

/** Whoever sees a topic or a group without another permission has `monitor`. @param {Permitted} may */
const permissionsOf = (may) => MEMBER_PERMISSIONS.filter((permission) => may[permission]).join(', ') || 'monitor';

/** Says what a user may do with a topic or a group, unless that is an administrator. @param {Permitted} may */
export const describePermissions = (may) => (may.administer ? '' : `you may ${permissionsOf(may)}`);

/** @type {View} */
export function access(main, signal) {
  /** @param {HTMLElement} place @param {Session} session @param {AbortSignal} signal */
  function open(place, session, signal) {
    const about = h('p.quiet');
    put(place, about, session.administrator ? grants(signal) : ownPermissions(session, signal));
    return (/** @type {Session} */ now) => say(about, describe(now));
  }

  const load = () => get('session', signal);
  put(main, title('Access'), resource(signal, { refreshMs: 5_000, load, identity: (session) => session, open, notFound: () => empty('Page not found.') }));
}

/** @param {Session} session */
function describe({ subject, administrator, grants, tenants, user_groups: teams }) {
  if (!subject) return 'Authentication is off (PUBSUB_AUTH), so everyone has full access.';
  if (administrator) return `Signed in as ${subject}, with full access.`;
  return `Signed in as ${subject}. Your grants: ${listed(grants)}. Your tenants: ${listed(tenants)}. Your user groups: ${listed(teams)}. Only administrators can list and change grants.`;
}

/** A broker of the previous release has no tenants. @param {AbortSignal} signal @returns {Promise<Tenant[]>} */
const loadTenants = (signal) => get('admin/tenants', signal).catch((error) => (error.status === 404 ? [] : Promise.reject(error)));

/** @param {AbortSignal} signal */
function grants(signal) {
  return list(signal, {
    caption: 'Grants',
    noun: 'grant',
    columns: ['*Grant', '*Principals', '*Resources', 'Permissions'],
    none: () => empty('No grants yet. To create one:', 'pubsub grant set NAME --service-account billing/worker --topic orders --allow read'),
    row: grantRow,
    load: async () => {
      const [grants, tenants] = await Promise.all([get('admin/grants', signal), loadTenants(signal)]);
      return { entries: [...Object.entries(grants), ...tenants.map(membership)] };
    },
  });
}

/** Returns the grant that membership amounts to. @param {Tenant} tenant @returns {[string, Grant]} */
const membership = ({ name, prefix, members }) => [`tenant ${name}`, { ...members, topics: [`${prefix}*`], groups: [`${prefix}*`], allow: [...MEMBER_PERMISSIONS] }];

/** @param {[string, Grant]} entry @returns {Cell[]} */
function grantRow([name, grant]) {
  const principals = [
    ...(grant.service_accounts ?? []),
    ...each('user', grant.users),
    ...each('user group', grant.user_groups),
    ...each('SCRAM user', grant.scram_users?.map((user) => user.name)),
    ...each('certificate', grant.certificates),
    ...each('token', grant.tokens?.map(({ sha256 }) => `${sha256.slice(0, 8)}…`)),
  ];
  return [name, principals.join(', '), [...(grant.topics ?? []), ...each('group', grant.groups)].join(', '), grant.allow.join(', ')];
}

/** A user may not read grants, so brokers are asked about each topic and group that they list. @param {Session} session @param {AbortSignal} signal */
function ownPermissions(session, signal) {
  /** @param {'topic' | 'group'} kind @param {string[]} names @param {string[]} prefixes of the user's tenants */
  async function check(kind, names, prefixes) {
    const others = names.filter((name) => !prefixes.some((prefix) => name.startsWith(prefix)));
    const rows = prefixes.map((prefix) => [`${prefix}*`, kind, MEMBER_PERMISSIONS.join(', ')]);
    for (const name of others.slice(0, CHECKED_MAX)) {
      rows.push([name, kind, permissionsOf(await permitted(kind === 'topic' ? { topic: name } : { group: name }, signal))]);
    }
    return { rows, isComplete: others.length <= CHECKED_MAX };
  }

  async function load() {
    /** @type {[{ topics: TopicRow[] }, { groups: GroupRow[], groups_complete: boolean }, Tenant[]]} */
    const [{ topics }, { groups, groups_complete: hasAllGroups }, tenants] = await Promise.all([get('ui/topics', signal, SLOW_MS), get('ui/groups', signal, SLOW_MS), loadTenants(signal)]);
    const prefixes = tenants.filter(({ name }) => session.tenants?.includes(name)).map(({ prefix }) => prefix);
    const checked = await Promise.all([check('topic', topics.map(({ name }) => name), prefixes), check('group', groups.map((group) => group.group_id), prefixes)]);

    const isComplete = hasAllGroups && checked.every((part) => part.isComplete);
    const warning = isComplete ? '' : 'Not all topics and groups are listed. The page of each one shows your permissions on it.';
    return { entries: checked.flatMap(({ rows }) => rows), warning, pauseMs: OWN_REFRESH_MS };
  }

  const none = () => empty('You have no permission on any existing topic or group.');
  return list(signal, { caption: 'Your permissions', noun: 'permission', columns: ['*Name', 'Kind', 'Permissions'], none, row: (cells) => cells, load });
}
