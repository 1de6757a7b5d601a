// A form for settings that others can change while it is open.

import { every } from './api.js';
import { h } from './dom.js';
import { controlsOf, form, setValue, showWarnings, textOf } from './form.js';

const REFRESH_MS = 3_000;
/** A longer value is not quoted in a warning. */
const QUOTED_MAX = 80;

/**
 * Fields follow the brokers' values until the user edits them. Saving sends only the edited fields, so it undoes no other change.
 * @param {AbortSignal} signal
 * @param {Editable} settings
 * @param {Child[]} content
 */
export function editor(signal, { load, save, mayChange }, ...content) {
  const fields = h('fieldset', { disabled: true }, ...content);
  const [conflicts, warnings] = [h('div.warnings', { role: 'status' }), h('div.warnings', { role: 'status' })];
  /** The brokers' values. @type {Record<string, string>} */
  let stored = {};
  /** The edited fields, each with its stored value when the editing began. @type {Map<Control, string>} */
  const edited = new Map();
  let latest = 0;

  async function refresh() {
    const request = ++latest;
    const loaded = await load();
    // A response from before a save would undo it on the page.
    if (request === latest) show(loaded);
    return loaded;
  }

  /** @param {Record<string, string>} loaded */
  function show(loaded) {
    stored = loaded;
    fields.disabled = !mayChange;
    for (const control of controlsOf(fields)) {
      if (!edited.has(control)) setValue(control, stored[control.name]);
    }

    const overtaken = [...edited].filter(([control, former]) => ![former, textOf(control)].includes(stored[control.name]));
    showWarnings(conflicts, overtaken.map(([control]) => describeConflict(control, stored[control.name])));
  }

  async function submit() {
    showWarnings(warnings);
    const entered = [...edited.keys()].map((control) => ({ control, text: textOf(control) }));
    const current = await refresh();
    const changes = entered.filter(({ control, text }) => text !== current[control.name]);
    if (changes.length) showWarnings(warnings, await save(Object.fromEntries(changes.map(({ control, text }) => [control.name, text]))));

    for (const { control, text } of entered) {
      // The user may have typed more during the request.
      if (textOf(control) === text) edited.delete(control);
      else edited.set(control, text);
    }
    // The change is saved even if this fails, and the next refresh shows it.
    await refresh().catch(() => {});
    return changes.length ? 'Saved.' : 'Nothing to change.';
  }

  fields.addEventListener('input', ({ target }) => {
    const control = /** @type {Control} */ (target);
    if (!edited.has(control)) edited.set(control, stored[control.name]);
  });
  every(REFRESH_MS, signal, refresh);
  return mayChange ? h('div', form('Save', submit, fields, conflicts), warnings) : fields;
}

/** @param {Control} control @param {string} value */
function describeConflict(control, value) {
  const label = control.closest('label')?.querySelector('span')?.textContent ?? control.name;
  const to = value && value.length <= QUOTED_MAX ? ` to ${value}` : '';
  return `“${label}” was changed elsewhere${to}. Saving replaces that change.`;
}
