// Shows what an operation would delete, skip or repeat, and then confirms exactly that.

import { change, previewOf } from './api.js';
import { dialog } from './dialog.js';
import { h, put } from './dom.js';
import { form, input, labelled, report } from './form.js';

/** The statuses with which a preview fails during an outage. */
const UNAVAILABLE = [0, 503, 504];

/**
 * Makes the part of a dialog that shows a preview, and the button that confirms it.
 * @param {Confirmable} operation
 */
export function previewStep({ action, name, details, done, force }) {
  const [notice, effect] = [h('output'), h('div.effect', { role: 'status' })];
  const typed = name ? input('typed', { required: true }) : undefined;
  const anyway = h('label.check', { hidden: true }, input('anyway', { type: 'checkbox' }), 'Continue even if more is lost than is shown');
  const sure = form(action, submit, typed && labelled(`Type ${name} to confirm`, typed), anyway);
  const element = h('div', notice, effect, sure);
  sure.hidden = true;

  /** The proposal that is shown or being previewed. `text` is its preview, unless the effect is unknown. @type {Shown | undefined} */
  let shown;
  /** @type {Promise<unknown>} */
  let confirming = Promise.resolve();

  let withdrawals = 0;

  /** Returns a function that tells whether the form has stayed as it is now. */
  function mark() {
    const marked = withdrawals;
    return () => marked === withdrawals;
  }

  /** Removes the preview, and ignores one that is still on its way. */
  function withdraw() {
    withdrawals += 1;
    shown = undefined;
    sure.hidden = true;
    sure.reset();
    put(effect);
    for (const output of element.querySelectorAll('output')) report(output, async () => '');
  }

  /** Returns the preview, or nothing if it is withdrawn or the effect is unknown. @param {string | object} proposal */
  async function show(proposal) {
    withdraw();
    /** @type {Shown} */
    const own = { proposal };
    shown = own;
    put(effect, h('p.quiet', 'Computing the effect…'));

    const text = await previewOf(proposal).catch((/** @type {Failure} */ error) => error);
    if (shown !== own) return undefined;

    if (typeof text === 'string') {
      /** @type {Preview} */
      const preview = JSON.parse(text);
      own.text = text;
      offer(...sentences(preview), details?.(preview));
      return { text, preview };
    }

    put(effect);
    if (!force || !UNAVAILABLE.includes(text.status ?? -1)) throw text;
    offer(h('p.bad', 'The effect is unknown. Unread records and unfinished jobs may be lost.'), h('p.quiet', `The preview failed: ${text.message}`));
    return undefined;
  }

  /** @param {Child[]} content */
  function offer(...content) {
    put(effect, ...content);
    sure.hidden = false;
    typed?.focus();
  }

  /** @param {(name: string) => string} given */
  async function submit(given) {
    if (!shown) return;
    if (name && given('typed') !== name) throw new Error(`The name does not match ${name}.`);

    const confirmed = confirm(shown, Boolean(given('anyway')));
    confirming = confirmed.catch(() => {});
    await confirmed;
  }

  /** @param {Shown} own @param {boolean} isForced */
  async function confirm(own, isForced) {
    const isChecked = own.text && !isForced;
    try {
      await done(isChecked || !force ? change('POST', 'admin/confirm', own.text) : force());
    } catch (error) {
      const { status } = /** @type {Failure} */ (error);
      const isOutdated = isChecked && (status === 409 || (force && status === 503));
      if (shown === own && !isOutdated) throw error;

      // While records keep arriving, every preview of a deletion is outdated before it can be confirmed.
      anyway.hidden = !force || status !== 409;
      await report(notice, async () => {
        if (shown === own) await show(own.proposal);
        throw error;
      });
    }
  }

  return { element, show, mark, withdraw, settled: () => confirming };
}

/**
 * Opens a dialog for an operation that needs no input. It closes when the operation is done.
 * @param {string} title
 * @param {string} about
 * @param {object} proposal
 * @param {Confirmable} operation
 */
export function previewDialog(title, about, proposal, operation) {
  const step = previewStep({ ...operation, done: (request) => operation.done(request).then(() => opened.close()) });
  const failure = h('output');
  const opened = dialog(title, h('p', about), failure, step.element);
  report(failure, async () => void (await step.show(proposal)));
}

/** @param {Preview} preview */
function sentences({ summary, loses_work: losesWork }) {
  if (!summary.length) return [h('p', 'Nothing is deleted, skipped or repeated now.')];
  return summary.map((sentence) => h('p', { class: losesWork ? 'bad' : 'warn' }, sentence));
}

/**
 * Changes settings. If that deletes anything, or if `mustAsk` is set, a dialog asks first.
 * @param {Alteration} alteration
 * @param {AbortSignal} signal
 * @returns {Promise<{ warnings?: string[] }>}
 */
export function alter({ title, proposal, force, about, mustAsk }, signal) {
  return new Promise((resolve, reject) => {
    /** @type {HTMLDialogElement | undefined} */
    let opened;
    const step = previewStep({
      action: 'Save the change',
      force,
      async done(request) {
        resolve(await request);
        opened?.close();
      },
    });

    async function begin() {
      const found = await step.show(proposal);
      if (found && !found.preview.summary.length && !mustAsk) return resolve(change('POST', 'admin/confirm', found.text));

      signal.throwIfAborted();
      opened = dialog(title, ...about.map((text) => h('p', text)), step.element);
      // A confirmation that is in flight still decides the outcome.
      opened.addEventListener('close', () => step.settled().then(() => reject(new Error('The change was not confirmed.'))));
    }

    begin().catch(reject);
  });
}
