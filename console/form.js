// Forms: labelled fields, and the outcome of submitting them.

import { recall, remember } from './address.js';
import { h, put, say, whileBusy } from './dom.js';

/** @type {(label: string, field: HTMLElement, hint?: Child) => HTMLElement} */
export const labelled = (label, field, hint) => h('label', h('span', label), field, h('small', hint));

/** @param {string} name @param {Properties} [properties] */
export const input = (name, properties) => h('input', { name, spellcheck: 'false', autocomplete: 'off', ...properties });

/** @param {Element} parent */
export const controlsOf = (parent) => /** @type {Control[]} */ ([...parent.querySelectorAll('[name]')]);

/** @param {Control} control @returns {control is HTMLInputElement & { type: 'checkbox' }} */
const isCheckbox = (control) => control.type === 'checkbox';

/** Returns a field's value. That of a checkbox is `on` or empty. @param {Control} control */
export function textOf(control) {
  if (isCheckbox(control)) return control.checked ? 'on' : '';
  return control.value;
}

/** Skips an unchanged value, to keep the selection. @param {Control} control @param {string} [text] */
export function setValue(control, text = '') {
  if (isCheckbox(control)) control.checked = Boolean(text);
  else if (control.value !== text) control.value = text;
}

/** Shows the result of some work, or its error. @type {(outcome: HTMLElement, work: () => Outcome) => Promise<void>} */
export async function report(outcome, work) {
  outcome.className = '';
  say(outcome, '');
  try {
    say(outcome, (await work()) ?? '');
  } catch (error) {
    const { name, message } = /** @type {Error} */ (error);
    // The user has moved on, which is no failure.
    if (name === 'AbortError') return;
    say(outcome, message);
    outcome.className = 'bad';
  }
}

/** Shows a broker's warnings. Unchanged ones stay in place, to keep the selection. @param {HTMLElement} place @param {string[]} [warnings] */
export function showWarnings(place, warnings = []) {
  if (place.textContent !== warnings.join('')) put(place, ...warnings.map((warning) => h('p.warn', warning)));
}

/** @type {MakeForm} */
export function form(press, work, ...fields) {
  const [outcome, send] = [h('output'), h('button.main', press)];
  const made = h('form', ...fields, h('div.row', send, outcome));
  made.addEventListener('submit', (event) => {
    event.preventDefault();
    const given = new FormData(made);
    whileBusy(send, () => report(outcome, () => work((name) => String(given.get(name) ?? ''))));
  });
  return made;
}

/** Makes a form that only reads. Its fields are kept in the address, and it runs again when the user returns. @type {MakeForm} */
export function searchForm(press, work, ...fields) {
  const made = form(press, work, ...fields);
  const controls = controlsOf(made);
  made.addEventListener('submit', () => remember(Object.fromEntries(controls.map((control) => [control.name, textOf(control)]))));

  const recalled = controls.filter(({ name }) => recall(name));
  for (const control of recalled) setValue(control, recall(control.name));
  // A form cannot be submitted until the caller has put it on the page.
  if (recalled.length) queueMicrotask(() => made.requestSubmit());
  return made;
}

/** Keeps a filter's value in the address. @template {Control} T @param {T} control */
export function remembered(control) {
  if (recall(control.name)) setValue(control, recall(control.name));
  control.addEventListener('input', () => remember({ [control.name]: textOf(control) }));
  return control;
}

/**
 * Makes a filter that costs requests, and so applies once it is entered or cleared. It is kept in the address.
 * @param {string} name
 * @param {string} label
 * @param {() => void} changed
 */
export function filterField(name, label, changed) {
  let applied = recall(name);
  const element = input(name, { type: 'search', id: 'search', size: 28, value: applied, placeholder: label, 'aria-label': label });

  function apply() {
    if (element.value === applied) return;
    applied = element.value;
    remember({ [name]: applied });
    changed();
  }

  element.addEventListener('change', apply);
  element.addEventListener('input', () => element.value || apply());
  return { element, applied: () => applied };
}
