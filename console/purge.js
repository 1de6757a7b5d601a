// Deletes a topic's records, and keeps its settings and groups.

import { dialog } from './dialog.js';
import { h, put } from './dom.js';
import { form, input, labelled } from './form.js';
import { describeBound, onePartition, parseBound } from './position.js';
import { previewStep } from './preview.js';
import { table } from './table.js';

/** @param {string} name */
export function purge(name) {
  const outcome = h('div', { role: 'status' });
  const step = previewStep({ action: 'Purge permanently', name, details, done });

  /** @param {Promise<{ partitions: { partition: number, log_start: number }[] }>} request */
  async function done(request) {
    const starts = table('Purged partitions', ['Partition', '#First offset']);
    starts.fill((await request).partitions.map((at) => [at.partition, at.log_start]));
    withdraw();
    put(outcome, h('p', 'Purged.'), starts.element);
  }

  function withdraw() {
    step.withdraw();
    put(outcome);
    put(understood);
  }

  /** @param {(name: string) => string} given */
  async function preview(given) {
    withdraw();
    const isCurrent = step.mark();
    const before = given('before').trim();
    /** @type {Bound} */
    const bound = before ? await parseBound(before, given('partition')) : { from: '', partition: onePartition(undefined, given('partition')) };
    if (before && (bound.offset ?? bound.ms) === undefined) throw new Error('Enter an offset, a time or an age.');
    if (!isCurrent()) return;

    put(understood, before && `Records before ${describeBound(bound)}:`);
    const records = { partition: bound.partition, before_offset: bound.offset, before_ms: bound.ms, by_created: bound.by_created };
    await step.show({ purge: { topic: name, records } });
  }

  const understood = h('p');
  const ask = form(
    'Preview',
    preview,
    h('p', 'Deletes records, whether or not groups have read them. Settings and groups are kept.'),
    labelled('Before', input('before', { placeholder: 'all records' }), 'An offset such as 2:12503, a time such as 2026-05-01 14:30, or an age such as 7d'),
    labelled('Partition', input('partition', { type: 'number', min: 0, placeholder: 'all partitions' })),
  );
  ask.addEventListener('input', withdraw);
  dialog(`Purge ${name}`, ask, understood, step.element, outcome);
}

/** @param {Preview} preview */
function details({ topics: [{ partitions }] }) {
  const moves = table('Changes', ['Partition', '#First offset', '#New first offset']);
  const moved = partitions.filter(({ from, to }) => to > from);
  moves.fill(moved.map(({ partition, from, to }) => [partition, from, to]));
  return moved.length > 0 && h('div.moves', moves.element);
}
