// Runs a queue's finished jobs again.

import { dialog } from './dialog.js';
import { h, put } from './dom.js';
import { form, input, labelled } from './form.js';
import { counted } from './format.js';
import { describeBound, parsePlace } from './position.js';
import { previewStep } from './preview.js';

/** @param {Queue} queue */
export function replay({ group, topic }) {
  const [understood, outcome] = [h('p'), h('p', { role: 'status' })];
  const step = previewStep({ action: 'Replay the jobs', done });

  /** @param {Promise<{ jobs: number, replay_id: number }>} request */
  async function done(request) {
    const { jobs, replay_id: id } = await request;
    withdraw();
    put(outcome, `Replaying ${counted(jobs, 'job')}, with replay-id ${id}.`);
  }

  function withdraw() {
    step.withdraw();
    put(understood);
    put(outcome);
  }

  /** @param {(name: string) => string} given */
  async function preview(given) {
    withdraw();
    const isCurrent = step.mark();
    const [from, to] = await Promise.all([parsePlace(given('from').trim()), parsePlace(given('to').trim() || 'latest')]);
    if (!isCurrent()) return;

    put(understood, `From ${describeBound(from)}, up to ${describeBound(to)}:`);
    await step.show({ replay: { group, topic, from: textOf(from), to: textOf(to) } });
  }

  const ask = form(
    'Preview',
    preview,
    h('p', 'Runs finished jobs again, while workers run. Unfinished jobs stay as they are, and cancelled jobs stay cancelled.'),
    labelled('From', input('from', { required: true }), 'earliest, an offset such as 2:12503, a time such as 2026-05-01 14:30, or an age such as 2h'),
    labelled('Up to', input('to', { placeholder: 'latest' })),
  );
  ask.addEventListener('input', withdraw);
  dialog(`Replay ${topic} in ${group}`, ask, understood, step.element, outcome);
}

/** @param {Bound} place */
const textOf = ({ from, partition }) => (partition === undefined ? from : `offset:${partition}:${from}`);
