// One topic: its records, search, delayed records, keys, partitions, groups and settings.

import { describePermissions } from './access.js';
import { get, permitted, SLOW_MS, segment } from './api.js';
import { healthy, isDown, lacksController } from './cluster.js';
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
import { resource } from './resource.js';
import { search } from './search.js';
import { settings } from './settings.js';
import { recordAt } from './share.js';
import { table } from './table.js';
import { tail } from './tail.js';

/** @typedef {{ topic: Topic, may: Permitted }} TopicPage */
/** @typedef {{ element: HTMLElement, show?: (topic: Topic) => void }} Tab */

/** @type {View} */
export function topic(main, signal, [name, tab = '', partition, offset]) {
  let firstId = '';

  async function load() {
    const [topic, may] = await Promise.all([get(`admin/topics/${segment(name)}?ends=true`, signal, SLOW_MS), permitted({ topic: name }, signal)]);
    return /** @type {TopicPage} */ ({ topic, may });
  }

  /** A tab is rebuilt only for the settings that shape it, because that erases what was typed. @param {TopicPage} page */
  const identity = ({ topic, may }) => [topic.id, may, tab === 'keys' && [topic.config.compact, topic.config.index_keys]];

  /** @param {HTMLElement} place @param {TopicPage} page @param {AbortSignal} signal */
  function open(place, page, signal) {
    firstId ||= page.topic.id;
    const recreated = page.topic.id === firstId ? '' : 'This topic was deleted and recreated while the page was open. The page shows the new one.';
    const offered = tabsOf(page);
    const chosen = offered.includes(tab) ? tab : offered[0];
    const content = tab === 'record' && page.may.read ? linked(page.topic, { partition, offset }, signal) : openTab(chosen, page, signal);
    const [about, warnings, tabs] = [h('p.quiet'), h('div.warnings'), h('nav.tabs', { 'aria-label': name })];
    put(place, about, warnings, tabs, content.element);

    return (/** @type {TopicPage} */ now) => {
      say(about, describe(now));
      showWarnings(warnings, [recreated, availability(now.topic), mirrorProblem(now.topic.mirror)].filter(Boolean));
      const links = tabsOf(now).map((to) => h('a', { href: `#/topics/${name}/${to}`, 'aria-current': to === chosen && 'page' }, to || 'records'));
      if (links.length !== tabs.children.length) put(tabs, ...links);
      content.show?.(now.topic);
    };
  }

  // The name comes from a link, which must not be able to add a command of its own.
  const notFound = () => empty('Topic not found. To create it:', `pubsub topic create ${/^[\w.-]+$/.test(name) ? name : 'NAME'}`);
  put(main, title(name), resource(signal, { refreshMs: 3_000, load, identity, open, notFound }));
}

/** @param {TopicPage} page */
function describe({ topic, may }) {
  // These are offsets, because compaction leaves fewer records.
  const span = topic.partitions.reduce((sum, { high_watermark: end = NaN, log_start: first = 0 }) => sum + end - first, 0);
  const parts = [
    `${counted(topic.partition_count, 'partition')}, each on ${counted(topic.replication_factor, 'broker')}`,
    Number.isNaN(span) ? 'size unknown' : counted(span, 'offset'),
    topic.config.compact && 'compacted',
    describeMode(topic.mirror),
    describePermissions(may),
  ];
  return parts.filter(Boolean).join(' · ');
}

/** @param {TopicPage} page */
function tabsOf({ topic: { config }, may }) {
  const tabs = { '': may.read || may.publish, search: may.read, delayed: may.read, keys: may.read && (config.compact || config.index_keys), partitions: true, groups: true, settings: true };
  return Object.entries(tabs).flatMap(([name, isOffered]) => (isOffered ? name : []));
}

/** @param {string} name @param {TopicPage} page @param {AbortSignal} signal @returns {Tab} */
function openTab(name, { topic, may }, signal) {
  if (name === 'search') return search(topic, signal);
  if (name === 'delayed') return { element: delayed(topic, signal, may) };
  if (name === 'keys') return { element: topic.config.compact ? lookup(topic, signal) : keyHistory(topic, signal) };
  if (name === 'partitions') return partitions();
  if (name === 'groups') return { element: groupsOf(topic.name, signal) };
  if (name === 'settings') return { element: settings(topic, signal, may.manage) };

  /** @type {Tab} */
  const records = may.read ? tail(topic, signal, may.publish && !whyReadOnly(topic.mirror)) : { element: empty('You may publish to this topic, but not read it.') };
  if (!may.publish) return records;
  const publish = publisher(topic);
  return {
    element: h('div.two', records.element, publish.element),
    show(seen) {
      records.show?.(seen);
      publish.show(seen);
    },
  };
}

/** Shows the record that a link names. @param {Topic} topic @param {Record<string, string>} place @param {AbortSignal} signal @returns {Tab} */
function linked(topic, place, signal) {
  const element = h('div');
  recordAt(topic, place, signal).then(
    (text) => {
      const record = read(text);
      put(element, h('h2', `Record ${record.partition}:${record.offset}`), h('div.found', whole(record, topic)));
    },
    (error) => put(element, empty(error.message)),
  );
  return { element };
}

/** Returns a partition's state. The metadata can still name brokers that are down. @param {Partition} partition @param {Topic} topic @returns {Told} */
function stateOf({ leader, isr, replicas, high_watermark: end }, { config, alive_brokers: alive }) {
  if (leader === null) return { text: 'no leader', kind: 'bad' };
  if (end === undefined || isDown(leader)) return { text: 'leader not responding', kind: 'bad' };

  const inSync = isr.filter((id) => alive.includes(id) && !isDown(id)).length;
  if (inSync < Math.min(config.min_isr, replicas.length)) return { text: 'too few replicas for writes', kind: 'bad' };
  return inSync < replicas.length ? { text: 'under-replicated', kind: 'warn' } : healthy('in sync');
}

/** @param {Topic} topic */
function availability(topic) {
  const failing = topic.partitions.filter((partition) => stateOf(partition, topic).kind === 'bad').length;
  const mayBeMore = lacksController() && failing < topic.partition_count;
  return failing ? `${mayBeMore ? 'At least ' : ''}${failing} of ${counted(topic.partition_count, 'partition')} cannot accept writes.` : '';
}

/** @returns {Tab} */
function partitions() {
  const shown = table('Partitions', ['Partition', 'Leader', 'In sync', 'Replicas', '#First offset', '#Next offset', '#Offsets', 'State']);

  /** @param {Partition} partition @param {Topic} topic @returns {Cell[]} */
  function row(partition, topic) {
    const { id, leader, isr, replicas, adding, log_start: first = NaN, high_watermark: next = NaN } = partition;
    const inSync = isr.filter((broker) => topic.alive_brokers.includes(broker) && !isDown(broker));
    const placement = replicas.join(', ') + (adding ? `, adding ${adding.join(', ')}` : '');
    return [id, leader === null ? 'none' : `Broker ${leader}`, inSync.join(', '), placement, first, next, next - first, stateOf(partition, topic)];
  }

  return { element: shown.element, show: (topic) => shown.fill(topic.partitions.map((partition) => row(partition, topic))) };
}
