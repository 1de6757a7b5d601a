// One topic: its records, search, delayed records, keys, partitions, groups and settings.

import { every, get, permitted } from './api.js';
import { delayed } from './delayed.js';
import { empty, h, put, say, title } from './dom.js';
import { showWarnings } from './form.js';
import { counted } from './format.js';
import { groupsOf } from './groups.js';
import { keyHistory } from './history.js';
import { lookup } from './lookup.js';
import { describeMode, mirrorProblem, whyReadOnly } from './mirror.js';
import { publisher } from './publish.js';
import { read, whole } from './record.js';
import { search } from './search.js';
import { settings } from './settings.js';
import { recordAt } from './share.js';
import { table } from './table.js';
import { tail } from './tail.js';

/** Counts offsets; compaction leaves fewer records. @param {Topic} topic */
const span = ({ partitions }) => partitions.reduce((sum, { high_watermark: end = NaN, log_start: first = 0 }) => sum + end - first, 0);

/** @type {View} */
export function topic(main, signal, [name, tab = '', partition, offset]) {
  const [about, warnings, body] = [h('p.quiet'), h('div.warnings'), h('div')];
  const tabs = h('nav.tabs', { 'aria-label': name });
  put(main, title(name), about, warnings, tabs, body);
  /** @type {((seen: Topic) => void) | undefined} */
  let show;
  every(3_000, signal, async () => {
    /** @type {Topic} */
    const seen = await get(`admin/topics/${name}?ends=true`, signal).catch((error) => {
      // The name comes from a link, which must not be able to add a command of its own.
      if (error.status === 404) put(body, empty('Topic not found. To create it:', `pubsub topic create ${/^[\w.-]+$/.test(name) ? name : 'NAME'}`));
      if (error.status === 403) put(body, empty(error.message));
      throw error;
    });
    const size = `${counted(seen.partition_count, 'partition')}, each on ${counted(seen.replication_factor, 'broker')} · ${counted(span(seen), 'offset')}`;
    say(about, [size, describeMode(seen.mirror)].filter(Boolean).join(' · '));
    showWarnings(warnings, [mirrorProblem(seen.mirror)].filter(Boolean));
    if (!show) {
      const may = await permitted({ topic: name }, signal);
      const offered = Object.entries({ '': may.read || may.publish, search: may.read, delayed: may.read, keys: may.read && (seen.config.compact || seen.config.index_keys), partitions: true, groups: true, settings: true }).flatMap(([to, is]) => (is ? to : []));
      const chosen = offered.includes(tab) ? tab : offered[0];
      put(tabs, ...offered.map((to) => h('a', { href: `#/topics/${name}/${to}`, 'aria-current': to === chosen && 'page' }, to || 'records')));
      show = chosen === 'partitions' ? partitions(body) : () => {};
      if (chosen === 'search') put(body, search(seen, signal));
      if (chosen === 'delayed') put(body, delayed(seen, signal, may));
      if (chosen === 'keys') put(body, seen.config.compact ? lookup(seen, signal) : keyHistory(seen, signal));
      if (chosen === 'groups') groupsOf(body, signal, name);
      if (chosen === 'settings') put(body, settings(seen, may.manage));
      const records = () => (may.read ? tail(seen, signal, may.publish && !whyReadOnly(seen.mirror)) : empty('You may publish to this topic, but not read it.'));
      if (tab === 'record' && may.read) linked(body, name, { partition, offset }, signal);
      else if (!chosen) {
        const publishing = may.publish ? publisher(seen) : null;
        put(body, publishing ? h('div.two', records(), publishing.element) : records());
        if (publishing) show = publishing.show;
      }
    }
    show(seen);
  });
}

/** Shows the record that a link names. @param {HTMLElement} body @param {string} name @param {Record<string, string>} place @param {AbortSignal} signal */
async function linked(body, name, place, signal) {
  try {
    const record = read(await recordAt(name, place, signal));
    put(body, h('h2', `Record ${record.partition}:${record.offset}`), h('div.found', whole(record, name)));
  } catch (error) {
    put(body, empty(/** @type {Error} */ (error).message));
  }
}

/** @param {HTMLElement} body @returns {(seen: Topic) => void} */
function partitions(body) {
  const shown = table('Partitions', ['Partition', 'Leader', 'In sync', 'Replicas', '#First offset', '#Next offset', '#Offsets']);
  put(body, shown.element);
  return ({ partitions }) => {
    const rows = partitions.map(({ id, leader, isr, replicas, adding, log_start: first = NaN, high_watermark: next = NaN }) => [
      id,
      leader === null ? { text: 'none', kind: 'bad' } : `Broker ${leader}`,
      { text: isr.join(', '), kind: isr.length < replicas.length ? 'warn' : '' },
      replicas.join(', ') + (adding ? `, adding ${adding.join(', ')}` : ''),
      first,
      next,
      next - first,
    ]);
    shown.fill(rows);
  };
}
