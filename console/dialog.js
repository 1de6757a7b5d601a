// Dialogs. Each belongs to what the page showed when it was opened, and closes with that.

import { button, h, say } from './dom.js';
import { form, report } from './form.js';

/** Opens a dialog; Escape closes it too. @param {string} title @param {Child[]} content */
export function dialog(title, ...content) {
  const close = button('Close', { onclick: () => opened.close() });
  const opened = h('dialog', { 'aria-label': title, onclose: () => opened.remove() }, h('div.title', h('h2', title), close), ...content);
  document.body.append(opened);
  opened.showModal();
  // Without a field, Close keeps the focus, so that Enter confirms nothing.
  opened.querySelector('input')?.focus();
  return opened;
}

/** Asks before an action that cannot be undone. If `work` fails, the dialog stays open with its error. @param {string} action @param {string} effect @param {() => Promise<void>} work */
export function confirmation(action, effect, work) {
  const sure = form(action, () => work().then(() => opened.close()), h('p', effect));
  const opened = dialog(action, sure);
}

/** The same, if the effect must be looked up first. @param {string} action @param {(signal: AbortSignal) => Promise<string>} findEffect @param {() => Promise<void>} work */
export function countedConfirmation(action, findEffect, work) {
  const [effect, failure] = [h('p', { role: 'status' }, 'Computing the effect…'), h('output')];
  const sure = form(action, () => work().then(() => opened.close()));
  sure.hidden = true;

  const closed = new AbortController();
  const opened = dialog(action, effect, failure, sure);
  opened.addEventListener('close', () => closed.abort());

  report(failure, async () => {
    say(effect, await findEffect(closed.signal).finally(() => say(effect, '')));
    sure.hidden = false;
  });
}

/** Closes all dialogs but the one for signing in, which every view needs. */
export function closeDialogs() {
  for (const opened of document.querySelectorAll('dialog')) {
    if (opened.id !== 'sign-in') opened.close();
  }
}
