// The topics: there may be ten thousand.

import { goAfter } from './address.js';
import { change, get, SLOW_MS } from './api.js';
import { healthy, rejectsWrites, watch } from './cluster.js';
import { dialog } from './dialog.js';
import { button, empty, h, put, title } from './dom.js';
import { form, input, labelled } from './form.js';
import { bytes, count } from './format.js';
import { INCOMPLETE } from './groups.js';
import { list } from './list.js';
import { describeMode, mirrorProblem } from './mirror.js';

/** @param {TopicRow} topic @returns {Told} */
function replication({ name, without_leader: lost, under_replicated: behind, below_min_isr: below, offsets }) {
  if (lost) return { text: `${lost} without leader`, kind: 'bad' };
  if (offsets === null) return { text: 'leader not responding', kind: 'bad' };
  if (below || rejectsWrites(name)) return { text: 'rejects writes', kind: 'bad' };
  return behind ? { text: `${behind} under-replicated`, kind: 'warn' } : healthy('in sync');
}

/** @param {TopicRow} topic @returns {Told} */
function state(topic) {
  const { text, kind } = replication(topic);
  const [mode, problem] = [describeMode(topic.mirror, true), mirrorProblem(topic.mirror)];
  // Beside a mirror's lag, "in sync" would seem to be about its source.
  const parts = [mode && kind === 'good' ? '' : text, topic.compact && 'compacted', mode, problem.replace(/^(.{60}).+/su, '$1…')];
  return { text: parts.filter(Boolean).join(' · '), kind: problem && kind === 'good' ? 'warn' : kind };
}

/** Names a topic's first groups, and sorts by the number of all. @param {TopicRow} topic @param {boolean} isComplete @returns {Cell} */
function readers({ groups, group_count: total }, isComplete) {
  if (!total) return isComplete ? { text: 'none', kind: 'quiet', sort: 0 } : null;
  const others = total - groups.length;
  return { text: groups.join(', ') + (others ? ` and ${count(others)} more` : ''), sort: total };
}

/** @param {TopicRow} topic @param {boolean} hasAllGroups @returns {Cell[]} */
function row(topic, hasAllGroups) {
  const { name, partitions, replication_factor: replicas, offsets } = topic;
  const size = topic.bytes === null ? null : { text: bytes(topic.bytes), sort: topic.bytes };
  return [{ text: name, href: `#/topics/${name}` }, partitions, replicas, offsets, size, readers(topic, hasAllGroups), state(topic)];
}

/** @type {View} */
export function topics(main, signal) {
  const action = button('Create a topic', { class: 'main', onclick: () => create(!may?.monitor, signal) });
  /** @type {Permitted | null} */
  let may = null;
  watch(signal, (seen) => {
    may = seen.may;
    action.hidden = !may?.create;
  });

  let hasAllGroups = true;
  const all = list(signal, {
    caption: 'Topics',
    noun: 'topic',
    columns: ['*Topic', '#Partitions', '#Replicas', '#Offsets', '#Size', '*Groups', '*State'],
    none: () => (may?.administer ? empty('No topics yet. Create one here, or in a terminal:', 'pubsub topic create orders') : empty('No topics to show.')),
    row: (/** @type {TopicRow} */ topic) => row(topic, hasAllGroups),
    load: async () => {
      /** @type {{ topics: TopicRow[], groups_complete: boolean }} */
      const found = await get('ui/topics', signal, SLOW_MS);
      hasAllGroups = found.groups_complete;
      return { entries: found.topics, warning: hasAllGroups ? '' : INCOMPLETE };
    },
  });
  put(main, title('Topics', action), all);
}

/** @param {boolean} isTeam whether brokers list only the user's own tenants, whose prefix the name then needs @param {AbortSignal} signal */
async function create(isTeam, signal) {
  /** @type {Tenant[]} */
  const tenants = isTeam ? await get('admin/tenants', signal).catch(() => []) : [];
  if (signal.aborted) return;

  /** @param {{ name: string } & Record<string, unknown>} topic */
  async function send(topic) {
    const { created } = await change('POST', 'admin/topics?wait=ready', topic);
    if (!created) throw new Error(`${topic.name} already exists.`);
  }

  const made = form(
    'Create',
    (given) => {
      const [name, rf] = [given('name').trim(), Number(given('rf'))];
      const topic = { name, partitions: Number(given('partitions')), ...(rf && { rf }), ...(given('compact') && { compact: true }) };
      return goAfter(send(topic), `#/topics/${name}`);
    },
    labelled('Name', input('name', { required: true, value: tenants[0]?.prefix })),
    labelled('Partitions', input('partitions', { type: 'number', min: 1, max: 1_000, value: 1, required: true })),
    labelled('Replication factor', input('rf', { type: 'number', min: 1, max: 9, placeholder: 3 }), 'Empty: 3, or the broker count if lower.'),
    h('label.check', input('compact', { type: 'checkbox' }), 'Compacted: keep only the newest record of each key'),
  );
  dialog('Create a topic', made);
}
