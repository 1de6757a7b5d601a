// Resets a group's offsets.

import { dialog } from './dialog.js';
import { h, put } from './dom.js';
import { form, input, labelled } from './form.js';
import { describeBound, parseBound } from './position.js';
import { previewStep } from './preview.js';
import { table } from './table.js';

/** @param {string} name @param {string[]} topics those that the group reads */
export function resetGroup(name, topics) {
  const understood = h('p');
  const step = previewStep({ action: 'Reset the group', details, done: (request) => request.then(() => opened.close()) });

  function withdraw() {
    step.withdraw();
    put(understood);
  }

  /** @param {(name: string) => string} given */
  async function preview(given) {
    withdraw();
    const isCurrent = step.mark();
    const bound = await parseBound(given('to').trim(), given('partition'));
    if (!isCurrent()) return;

    const partitions = bound.partition === undefined ? undefined : [bound.partition];
    const topic = given('topic').trim() || (partitions && topics.length === 1 ? topics[0] : undefined);
    if (partitions && !topic) throw new Error('Enter the topic of the partition.');

    put(understood, `A reset to ${describeBound(bound)}:`);
    const found = await step.show({ reset: { group: name, offsets: { to: bound.from, topic, partitions } } });
    if (found?.preview.topics.length === 0) {
      withdraw();
      throw new Error('Enter a topic.');
    }
  }

  const ask = form(
    'Preview',
    preview,
    labelled('Reset to', input('to', { value: 'earliest', required: true }), 'earliest, latest, an offset such as 2:12503, a time such as 2026-05-01 14:30, or an age such as 2h'),
    labelled('Topic', input('topic', { placeholder: 'all topics of this group' })),
    labelled('Partition', input('partition', { type: 'number', min: 0, placeholder: 'all partitions' })),
  );
  ask.addEventListener('input', withdraw);
  const opened = dialog(`Reset ${name}`, ask, understood, step.element);
}

/** The distance between two offsets is not the effect, because a queue finishes jobs out of order. @param {Preview} preview */
function details({ topics }) {
  const moves = table('Changes', ['*Topic', '#Partition', '#Next offset', '#New next offset']);
  moves.fill(topics.flatMap(({ topic, partitions }) => partitions.map(({ partition, from, to }) => [topic, partition, from, to])));
  return h('div.moves', moves.element);
}
