// Selecting several dead letters, and redriving or discarding them together.

import { change, get, SLOW_MS } from './api.js';
import { confirmation } from './dialog.js';
import { button, h, say } from './dom.js';
import { input } from './form.js';
import { count, counted } from './format.js';

/** The most dead letters in one request, and in a selection. */
const [STEP, SELECTED_MAX] = [1_000, 10_000];

/** @param {Place} place */
export const nameOf = ({ partition, offset }) => `${partition}:${offset}`;

/** @param {Queue} queue @param {AbortSignal} signal @param {(work: () => Promise<string>) => Promise<void>} act */
export function selection({ path, topic, may }, signal, act) {
  /** @type {Map<string, Place>} */
  let selected = new Map();
  const size = h('span', { role: 'status' });
  const effect = () => `${counted(selected.size, 'dead letter')} will no longer be listed, and “Redrive all” will leave them out. Their records stay in the dead-letter topic.`;
  const element = h(
    'div',
    { class: 'row selection', hidden: true },
    size,
    may.redrive && button('Redrive selected', { onclick: () => act(() => send('redrive', 'redriven')) }),
    may.manage && button('Discard selected…', { onclick: () => confirmation('Discard the selection', effect(), () => act(() => send('discard', 'discarded'))) }),
    button('Clear', { onclick: () => act(deselect) }),
  );

  function show() {
    element.hidden = !selected.size;
    say(size, `${count(selected.size)} selected`);
  }

  /** Also stops the actions that are running on the old selection. */
  function clear() {
    selected = new Map();
    show();
  }

  async function deselect() {
    clear();
    return '';
  }

  /** @param {Place} place @param {boolean} isSelected */
  function set({ partition, offset }, isSelected) {
    const place = { partition, offset };
    if (isSelected) selected.set(nameOf(place), place);
    else selected.delete(nameOf(place));
    show();
  }

  /** @param {Place} place */
  function checkbox(place) {
    const name = nameOf(place);
    const box = input('selected', { type: 'checkbox', 'aria-label': `Select ${name}`, checked: selected.has(name), onchange: () => set(place, box.checked) });
    return box;
  }

  /** Selects the pending dead letters of all pages whose reason contains a text. @param {string} reason */
  async function selectAll(reason) {
    const own = selected;
    let after = '';
    do {
      /** @type {{ dead_letters: DeadLetter[], next?: string }} */
      const page = await get(`${path}/dead-letters?${new URLSearchParams({ topic, limit: String(STEP), ...(reason && { reason }), ...(after && { after }) })}`, signal, SLOW_MS);
      if (own !== selected) return '';
      for (const letter of page.dead_letters) set(letter, true);
      after = page.next ?? '';
    } while (after && selected.size < SELECTED_MAX);
    return after ? 'There may be more. Act on these, and then select again.' : '';
  }

  /** After an error, the rest stays selected. @param {'redrive' | 'discard'} action @param {'redriven' | 'discarded'} result */
  async function send(action, result) {
    const own = selected;
    const left = [...own.values()];
    /** @type {Skipped[]} */
    const skipped = [];
    const total = left.length;
    let done = 0;
    while (left.length && own === selected && !signal.aborted) {
      const some = left.splice(0, STEP);
      /** @type {string | undefined} */
      let after;
      do {
        const page = await change('POST', `${path}/${action}`, { topic, dead_letters: some, after });
        done += page[result];
        skipped.push(...page.skipped);
        after = page.next;
      } while (after);
      for (const place of some) set(place, false);
    }

    const summary = `${count(done)} of ${counted(total, 'dead letter')} ${result}.`;
    if (skipped.length) throw new Error(`${summary} Skipped ${count(skipped.length)}, such as ${nameOf(skipped[0])}: ${skipped[0].reason}`);
    return summary;
  }

  return { element, checkbox, selectAll, clear, set };
}
