// A topic's pending delayed records.

import { button } from './dom.js';
import { filterField } from './form.js';
import { clock, counted } from './format.js';
import { members } from './json.js';
import { pager } from './pager.js';
import { previewDialog } from './preview.js';
import { keyOf, preview } from './record.js';
import { hex, parseHex } from './value.js';

/** @param {Topic} topic @param {AbortSignal} signal @param {Permitted} may */
export function delayed({ name }, signal, may) {
  const path = `topics/${name}/delayed`;

  /** @param {string} about @param {string} [id] the publish request, or all of them */
  function cancel(about, id) {
    /** @param {Promise<{ cancelled: number }>} request */
    async function done(request) {
      const { cancelled } = await request;
      await list.act(async () => `${counted(cancelled, 'record')} cancelled.`);
    }
    previewDialog('Cancel delivery', about, { cancel_delayed: { topic: name, id } }, { action: 'Cancel delivery', done });
  }

  /** @param {Delayed} record @param {string} text */
  function row(record, text) {
    const { id, partition, due_ms: due } = record;
    const press = () => cancel(`Discards the record that is due at ${clock(due)}, and all others that were published in the same request.`, id);
    return [{ text: clock(due), sort: due }, partition, ...preview('Delayed record', text, due), ...(may.publish ? [{ text: 'Cancel…', press }] : [])];
  }

  /** Brokers cannot filter delayed records, so their keys are compared here. @returns {PagedQuery} */
  function query() {
    const typed = key.applied();
    if (!typed) return { path, parameters: [], none: 'No delayed records are pending.' };
    const bytes = parseHex(typed);
    const forms = [typed.toLowerCase(), ...(bytes ? [hex(bytes)] : [])];
    const accepts = (/** @type {string} */ text) => forms.some((form) => (keyOf(members(text)) ?? '').toLowerCase().includes(form));
    return { path, parameters: [], accepts, none: `No delayed record matches the key “${typed}”.` };
  }

  function filter() {
    // It would also cancel those that the filter hides.
    everything.hidden = Boolean(key.applied());
    list.restart();
  }

  const key = filterField('key', 'Key contains', filter);
  const everything = button('Cancel all…', { class: 'bad', hidden: Boolean(key.applied()), onclick: () => cancel('Discards all records that are pending now.') });
  const list = pager(
    signal,
    {
      caption: 'Delayed records',
      columns: ['Due', '#Partition', '~Key', '~Value', ...(may.publish ? ['Action'] : [])],
      query,
      member: 'records',
      row,
      total: (count) => `${counted(count, 'record')} pending`,
    },
    key.element,
    may.manage && everything,
  );
  return list.element;
}
