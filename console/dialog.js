// Dialogs. Each belongs to what the page showed when it was opened, and closes with that.

import { button, h } from './dom.js';
import { form } from './form.js';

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

/** Closes all dialogs but the one for signing in, which every view needs. */
export function closeDialogs() {
  for (const opened of document.querySelectorAll('dialog')) {
    if (opened.id !== 'sign-in') opened.close();
  }
}
