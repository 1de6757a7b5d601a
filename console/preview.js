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

  /** Removes the preview, and ignores one that is still on its way. */
  function withdraw() {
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

  return { element, show, withdraw, settled: () => confirming };
}

/** @param {Preview} preview */
function sentences({ summary, loses_work: losesWork }) {
  if (!summary.length) return [h('p', 'Nothing is deleted, skipped or repeated now.')];
  return summary.map((sentence) => h('p', { class: losesWork ? 'bad' : 'warn' }, sentence));
}

/**
 * Changes a topic's settings. If that deletes anything, or if `mustAsk` is set, a dialog asks first.
 * @param {Alteration} alteration
 * @param {AbortSignal} signal
 * @returns {Promise<{ warnings?: string[] }>}
 */
export function alterTopic({ topic, settings, about, mustAsk }, signal) {
  return new Promise((resolve, reject) => {
    /** @type {HTMLDialogElement | undefined} */
    let opened;
    const step = previewStep({
      action: 'Save the change',
      force: () => change('PATCH', `admin/topics/${topic}`, settings),
      async done(request) {
        resolve(await request);
        opened?.close();
      },
    });

    async function begin() {
      const found = await step.show(`{"alter_topic":{"topic":${JSON.stringify(topic)},"settings":${settings}}}`);
      if (found && !found.preview.summary.length && !mustAsk) return resolve(change('POST', 'admin/confirm', found.text));

      signal.throwIfAborted();
      opened = dialog(`Change ${topic}`, ...about.map((text) => h('p', text)), step.element);
      // A confirmation that is in flight still decides the outcome.
      opened.addEventListener('close', () => step.settled().then(() => reject(new Error('The change was not confirmed.'))));
    }

    begin().catch(reject);
  });
}
