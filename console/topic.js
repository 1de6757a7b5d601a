// One topic: its records, search, delayed records, keys, partitions, groups and settings.

import { every, get, permitted } from './api.js';
import { delayed } from './delayed.js';
import { empty, h, put, say, title } from './dom.js';
import { counted } from './format.js';
import { groupsOf } from './groups.js';
import { lookup } from './lookup.js';
import { publisher } from './publish.js';
import { search } from './search.js';
import { settings } from './settings.js';
import { table } from './table.js';
import { tail } from './tail.js';

/** Counts offsets; compaction leaves fewer records. @param {Topic} topic */
const span = ({ partitions }) => partitions.reduce((sum, { high_watermark: end = NaN, log_start: first = 0 }) => sum + end - first, 0);

/** @type {View} */
export function topic(main, signal, [name, tab = '']) {
  const [about, body] = [h('p.quiet'), h('div')];
  const tabs = h('nav.tabs', { 'aria-label': name });
  put(main, title(name), about, tabs, body);
  /** @type {((seen: Topic) => void) | undefined} */
  let show;
  every(3_000, signal, async () => {
    /** @type {Topic} */
    const seen = await get(`admin/topics/${name}?ends=true`, signal).catch((error) => {
      if (error.status === 404) put(body, empty('Topic not found. To create it:', `pubsub topic create ${name}`));
      if (error.status === 403) put(body, empty(error.message));
      throw error;
    });
    say(about, `${counted(seen.partition_count, 'partition')}, each on ${counted(seen.replication_factor, 'broker')} · ${counted(span(seen), 'offset')}`);
    if (!show) {
      const may = await permitted({ topic: name }, signal);
      const offered = Object.entries({ '': may.read || may.publish, search: may.read, delayed: may.read, keys: may.read && seen.config.compact, partitions: true, groups: true, settings: true }).flatMap(([to, is]) => (is ? to : []));
      const chosen = offered.includes(tab) ? tab : offered[0];
      put(tabs, ...offered.map((to) => h('a', { href: `#/topics/${name}/${to}`, 'aria-current': to === chosen && 'page' }, to || 'records')));
      show = chosen === 'partitions' ? partitions(body) : () => {};
      if (chosen === 'search') put(body, search(seen, signal));
      if (chosen === 'delayed') put(body, delayed(seen, signal, may));
      if (chosen === 'keys') put(body, lookup(seen, signal));
      if (chosen === 'groups') groupsOf(body, signal, name);
      if (chosen === 'settings') put(body, settings(seen, may.manage));
      const records = () => (may.read ? tail(seen, signal, may.publish) : empty('You may publish to this topic, but not read it.'));
      if (!chosen) put(body, may.publish ? h('div.two', records(), publisher(seen)) : records());
    }
    show(seen);
  });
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
