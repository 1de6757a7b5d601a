// One group's members, offsets, work queues and selectors.

import { change, every, get, permitted, segment } from './api.js';
import { button, empty, h, put, say, title } from './dom.js';
import { confirmation, dialog, form, input, labelled } from './form.js';
import { count, counted, duration } from './format.js';
import { lagOf, PAUSED, REBALANCING } from './groups.js';
import { history } from './lag.js';
import { queues } from './queue.js';
import { table } from './table.js';

const STUCK_MS = 30_000;

/** @type {View} */
export function group(main, signal, place) {
  const [name] = place;
  const path = `groups/${segment(name)}`;
  const [about, trend, body, queue] = [h('span'), h('span'), h('div'), queues(signal, place)];
  const positions = table('Offsets', ['Topic', '#Partition', '#Next', '#End', '#Lag', 'Consumer', 'State']);
  const members = table('Members', ['Consumer', 'Partitions']);
  const work = table('Work', ['Topic', '#In flight', '#Awaiting retry', '#Dead-lettering', '#Dead letters', '#Idle workers', 'Dead-letter topic']);
  const stored = selectors();
  /** When each offset last moved. @type {Record<string, { to: number, at: number }>} */
  const moved = {};

  /** @param {Position} position @param {Group} group */
  function state({ topic, partition, committed, lag, missed, consumer_id: reader, stuck }, { assignment: how, work }) {
    const last = (moved[`${topic}/${partition}`] ??= { to: committed, at: Date.now() });
    const paused = work?.some((on) => on.topic === topic && on.paused);
    if (last.to !== committed || paused) Object.assign(last, { to: committed, at: Date.now() });
    const quiet = Date.now() - last.at;
    if (lag === null) return { text: 'leader unreachable', kind: 'bad' };
    if (missed) return { text: `missed ${counted(missed, 'offset')}, deleted by retention or a purge`, kind: 'bad' };
    if (paused) return PAUSED;
    if (stuck) return how?.rebalancing ? REBALANCING : { text: 'stuck: no consumer', kind: 'bad' };
    if (lag && quiet > STUCK_MS) return { text: `stuck: no progress by ${reader ?? 'workers'} for ${duration(quiet)}`, kind: 'bad' };
    return lag ? { text: 'behind', kind: 'warn' } : { text: 'up to date', kind: 'good' };
  }

  const reset = button('Reset…', { onclick: () => resetter(name, path) });
  const actions = h('div.row', { hidden: true }, reset, button('Delete…', { class: 'bad', onclick: () => remove(name, path) }));
  /** @type {Permitted | undefined} */
  let may;
  put(main, title(name, actions), h('p', { class: 'quiet row' }, about, trend), queue.head, body, stored.element);
  every(2_000, signal, async () => {
    const since = performance.now();
    /** @type {Group} */
    const seen = await get(path, signal).catch((error) => {
      if (error.status === 403 || error.status === 404) {
        queue.head.hidden = true;
        stored.show([]);
        put(body, empty(error.message));
      }
      throw error;
    });
    may ??= await permitted({ group: name }, signal);
    actions.hidden = !may.manage;
    const [lag, how] = [lagOf(seen), seen.assignment];
    const kind = how?.client_side ? ` · client-side assignment (${how.protocol_type}/${how.assignor})` : how?.consumer_protocol ? ' · consumer protocol (KIP-848)' : '';
    say(about, `${activity(seen)} · lag ${Number.isNaN(lag) ? 'unknown' : count(lag)}${kind}`);
    put(trend, history(name, lag));
    const content = await queue.show(seen, since);
    stored.show(content ? [] : (seen.selectors ?? []));
    if (content) return body.firstChild === content || put(body, content);
    positions.fill(seen.partitions.map((at) => [{ text: at.topic, href: `#/topics/${at.topic}` }, at.partition, at.next_offset, at.high_watermark, at.lag, at.consumer_id ?? 'none', state(at, seen)]));
    members.fill(
      seen.members.map(({ consumer_id: consumer, assigned }) => {
        const reads = assigned.slice(0, 8).map(({ topic, partition }) => `${topic}/${partition}`);
        return [consumer, reads.join(', ') + (assigned.length > 8 ? ' …' : '') || (how?.client_side ? '' : 'none (standby)')];
      }),
    );
    work.fill((seen.work ?? []).map((on) => [on.topic, on.out, on.retries, on.dying, deadLetters(on), on.waiting_workers, on.dead_letter_error ? { text: on.dead_letter_error, kind: 'bad' } : { text: on.dead_letter_topic, href: `#/topics/${on.dead_letter_topic}` }]));
    const source = seen.partitions[0]?.topic ?? `'${seen.selectors?.[0]?.topics ?? 'TOPIC'}'`;
    const readers = seen.work?.length ? work.element : seen.members.length ? members.element : empty('No active consumers. To read without moving this group’s offsets:', `pubsub subscribe ${source}`);
    if (body.lastChild !== readers && !(readers.matches('.empty') && body.querySelector('h2 + .empty'))) put(body, h('h2', 'Offsets'), positions.element, h('h2', seen.work?.length ? 'Workers' : 'Members'), readers);
  });
}

/** A queue's workers are not members, so it reports their jobs. @param {Group} group */
function activity({ members, work = [] }) {
  const jobs = work.reduce((sum, { out }) => sum + out, 0);
  const parts = [(members.length || !work.length) && counted(members.length, 'member'), work.length && `work queue · ${counted(jobs, 'job')} in flight`];
  return parts.filter(Boolean).join(' · ');
}

/** @param {string} name @param {string} path */
function remove(name, path) {
  const effect = `This deletes the offsets, queue settings and open jobs of ${name}. Its topics keep their records. A consumer or worker that returns starts as a new group.`;
  confirmation('Delete the group', effect, async () => {
    await change('DELETE', path);
    location.hash = '#/groups';
  });
}

/** @param {Work} work @returns {Told} */
function deadLetters({ pending_dead_letters: pending = NaN, pending_dead_letters_partial: isPartial }) {
  return { text: `${count(pending)}${isPartial ? '+' : ''}`, sort: pending, kind: pending ? 'warn' : '' };
}

/** The selectors that a group has stored, with the settings that they give to matching topics. */
function selectors() {
  const shown = table('Selectors', ['*Topics', '*Default settings']);
  const about = h('p.quiet', 'A matching topic gets these settings before its first job is delivered. If several selectors set the same one, the selector that was stored last applies.');
  const element = h('section', { hidden: true }, h('h2', 'Selectors'), about, shown.element);

  /** @param {StoredSelector} selector */
  function row({ topics, defaults }) {
    const settings = Object.entries(defaults).map(([name, value]) => `${name}: ${typeof value === 'string' ? value : JSON.stringify(value)}`);
    return [topics, settings.join(', ') || 'none'];
  }

  /** @param {StoredSelector[]} stored */
  function show(stored) {
    element.hidden = !stored.length;
    shown.fill(stored.map(row));
  }

  return { element, show };
}

/** Previews a reset first. @param {string} name @param {string} path */
function resetter(name, path) {
  const preview = table('Changes', ['Topic', '#Partition', '#Current', '#New', 'Effect']);
  /** @type {object} */
  let wanted;
  const send = (dry_run = false) => change('POST', `${path}/reset`, { ...wanted, dry_run });
  const sure = form('Reset the group', async () => (await send(), opened.close()), preview.element);
  const ask = form(
    'Preview',
    async (given) => {
      const [to, topic, partition] = [given('to').trim(), given('topic').trim(), given('partition')];
      if (partition && !topic) throw new Error('Enter the topic of the partition.');
      wanted = { to: /^\d+$/.test(to) ? Number(to) : to, ...(topic && { topic }), ...(partition && { partitions: [Number(partition)] }) };
      /** @type {{ partitions: Moved[] }} */
      const { partitions } = await send(true);
      const rows = partitions.map(({ topic, partition, before, next_offset: next }) => {
        const by = next - before - 1;
        const means = by > 0 ? { text: `${counted(by, 'offset')} skipped`, kind: 'bad' } : by ? `${counted(-by, 'offset')} replayed` : 'no change';
        return [topic, partition, before + 1, next, means];
      });
      preview.fill(rows);
      sure.hidden = !rows.length;
      return rows.length ? '' : 'Enter a topic.';
    },
    labelled('Reset to', input('to', { value: 'earliest', required: true }), 'earliest, latest, an offset or a time: 2026-05-01T14:30:00Z'),
    labelled('Topic', input('topic', { placeholder: 'all topics of this group' })),
    labelled('Partition', input('partition', { type: 'number', min: 0, placeholder: 'all partitions' })),
  );
  sure.hidden = true;
  ask.addEventListener('input', () => (sure.hidden = true));
  const opened = dialog(`Reset ${name}`, ask, sure);
}
