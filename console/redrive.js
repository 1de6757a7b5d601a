// A group's dead letters, and redriving or discarding them.

import { change } from './api.js';
import { confirmation, dialog } from './dialog.js';
import { button, h, say } from './dom.js';
import { filterField, form, input, remembered } from './form.js';
import { clock, count, counted } from './format.js';
import { pager } from './pager.js';
import { preview } from './record.js';
import { nameOf, selection } from './selection.js';
import { several, table } from './table.js';

/** Skipped dead letters that are listed; the others are only counted. */
const LISTED = 100;

/** @param {Queue} queue @param {AbortSignal} signal */
export function deadLetters(queue, signal) {
  const { path, topic, may } = queue;
  const mayAct = may.redrive || may.manage;
  const selected = selection(queue, signal, (work) => list.act(work));

  /** @param {Place} place */
  async function redrive(place) {
    /** @type {Redriven} */
    const { redriven, skipped } = await change('POST', `${path}/redrive`, { topic, dead_letters: [place] });
    const name = nameOf(place);
    selected.set(place, false);
    if (skipped.length) throw new Error(`Skipped ${name}: ${skipped[0].reason}`);
    return redriven ? `Redrove ${name}.` : `${name} was already redriven.`;
  }

  /** @param {Place} place */
  async function discard(place) {
    /** @type {Discarded} */
    const { discarded, already_redriven: redriven, skipped } = await change('POST', `${path}/discard`, { topic, dead_letters: [place] });
    const name = nameOf(place);
    selected.set(place, false);
    if (skipped.length) throw new Error(`Skipped ${name}: ${skipped[0].reason}`);
    return discarded ? `Discarded ${name}.` : `${name} was already ${redriven ? 'redriven' : 'discarded'}.`;
  }

  /** A discarded or processed dead letter can still be redriven on its own. @param {DeadLetter} letter @returns {Cell} */
  function actions({ partition, offset, redriven, discarded, processed }) {
    const name = `${partition}:${offset}`;
    const state = redriven ? { text: 'redriven', kind: 'good' } : processed ? { text: 'processed', kind: 'good' } : discarded ? { text: 'discarded', kind: 'quiet' } : false;
    if (!mayAct) return state || 'dead';

    const effect = `Dead letter ${name} will no longer be listed, and “Redrive all” will leave it out. Its record stays in the dead-letter topic.`;
    const confirmDiscard = () => confirmation('Discard the dead letter', effect, () => list.act(() => discard({ partition, offset })));
    return several(
      state,
      may.redrive && !redriven && { text: 'Redrive', label: `Redrive ${name}`, press: () => list.act(() => redrive({ partition, offset })) },
      may.manage && !state && { text: 'Discard…', label: `Discard ${name}`, press: confirmDiscard },
    );
  }

  /** @param {DeadLetter} letter @param {string} text */
  function row(letter, text) {
    const { partition, offset, ts_ms: at, reason, attempts } = letter;
    const place = `${partition}:${offset}`;
    return [place, { text: clock(at), sort: at }, ...preview(`Dead letter ${place}`, text, at), reason, attempts, actions(letter), ...(mayAct ? [letter.redriven ? '' : selected.checkbox(letter)] : [])];
  }

  function filter() {
    // It would also redrive those that the filter hides.
    everything.hidden = Boolean(reason.applied());
    selected.clear();
    list.restart();
  }

  /** @returns {PagedQuery} */
  function query() {
    const wanted = reason.applied();
    const parameters = Object.entries({ topic, include_redriven: String(all.checked), ...(wanted && { reason: wanted }) });
    const which = all.checked ? 'dead letter' : 'pending dead letter';
    return { path: `${path}/dead-letters`, parameters, none: wanted ? `No ${which} matches the reason “${wanted}”, which is case-sensitive.` : `No ${which}s.` };
  }

  const all = remembered(input('redriven', { type: 'checkbox', onchange: filter }));
  const reason = filterField('reason', 'Reason contains (case-sensitive)', filter);
  const everything = button('Redrive all…', { hidden: Boolean(reason.applied()), onclick: () => redriveAll(queue, signal, filter) });
  const list = pager(
    signal,
    {
      caption: 'Dead letters',
      columns: ['Offset', 'Time', '~Key', '~Value', '*Reason', '#Attempts', ...(mayAct ? ['Action', 'Select'] : ['State'])],
      query,
      member: 'dead_letters',
      row,
    },
    reason.element,
    mayAct && button('Select all', { onclick: () => list.act(() => selected.selectAll(reason.applied())) }),
    may.redrive && everything,
    h('label.check', all, 'Include redriven, discarded and processed'),
  );
  list.element.lastElementChild?.before(selected.element);
  return list.element;
}

/** @param {Queue} queue @param {AbortSignal} signal @param {() => void} refresh */
function redriveAll({ group, path, topic }, signal, refresh) {
  const [progress, shown] = [h('p', { role: 'status' }), table('Skipped', ['Skipped', '*Reason'])];
  shown.element.hidden = true;

  async function run() {
    /** @type {Cell[][]} */
    const rows = [];
    let [redriven, repeated, leftOut, skipped] = [0, 0, 0, 0];
    /** @type {string | undefined} */
    let after;
    do {
      /** @type {Redriven} */
      const page = await change('POST', `${path}/redrive`, { topic, after });
      [redriven, repeated, skipped, after] = [redriven + page.redriven, repeated + page.already_redriven, skipped + page.skipped.length, page.next];
      leftOut += (page.discarded ?? 0) + (page.processed ?? 0);
      rows.push(...page.skipped.slice(0, LISTED - rows.length).map(({ partition, offset, reason }) => [`${partition}:${offset}`, reason]));
      shown.fill(rows);
      shown.element.hidden = !skipped;
      const finished = leftOut ? `${count(leftOut)} discarded or processed, ` : '';
      say(progress, `${counted(redriven, 'dead letter')} redriven, ${count(repeated)} already redriven, ${finished}${count(skipped)} skipped${skipped > LISTED ? ` (the first ${LISTED} are listed)` : ''}.`);
    } while (after && opened.open && !signal.aborted);
    return after ? 'Stopped.' : 'Done.';
  }

  const about = h('p', `Each dead letter of ${group} returns to ${topic} once, for this group only, unless it was discarded or processed. Closing this dialog stops the redrive.`);
  const opened = dialog('Redrive all', form('Redrive all', () => run().finally(refresh), about), progress, shown.element);
}
