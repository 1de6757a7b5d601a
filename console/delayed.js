// A topic's pending delayed records.

import { change, get, SLOW_MS } from './api.js';
import { countedConfirmation } from './dialog.js';
import { button } from './dom.js';
import { filterField } from './form.js';
import { clock, counted } from './format.js';
import { members } from './json.js';
import { pager } from './pager.js';
import { keyOf, preview } from './record.js';
import { hex, parseHex } from './value.js';

/** The records of one request while counting, and the most requests. */
const [STEP, REQUESTS_MAX] = [1_000, 100];

/** @param {Topic} topic @param {AbortSignal} signal @param {Permitted} may */
export function delayed({ name }, signal, may) {
  const path = `topics/${name}/delayed`;

  /** @param {string} to @param {(signal: AbortSignal) => Promise<string>} findEffect */
  function cancel(to, findEffect) {
    const work = async () => `${counted((await change('DELETE', to)).cancelled, 'record')} cancelled.`;
    countedConfirmation('Cancel delivery', findEffect, () => list.act(work));
  }

  /** @param {AbortSignal} signal */
  async function effectOfAll(signal) {
    const { count } = await get(`${path}?limit=0`, signal, SLOW_MS);
    return `${counted(count, 'pending record')} of ${name} will be discarded, and so will any that are scheduled before you confirm.`;
  }

  /** @param {Delayed} record @param {string} text */
  function row(record, text) {
    const { id, partition, due_ms: due } = record;
    const press = () => cancel(`${path}/${encodeURIComponent(id)}`, (signal) => effectOfOne(path, record, signal));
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
  const everything = button('Cancel all…', { class: 'bad', hidden: Boolean(key.applied()), onclick: () => cancel(path, effectOfAll) });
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

/**
 * Describes what cancelling a record discards: all records of its request. They can differ in their partitions and due times, and
 * brokers cannot filter by request, so the whole list is read.
 * @param {string} path
 * @param {Delayed} record
 * @param {AbortSignal} signal
 */
async function effectOfOne(path, { id, due_ms: due }, signal) {
  const query = new URLSearchParams({ limit: String(STEP) });
  let [found, isComplete] = [0, false];
  for (let requests = 0; requests < REQUESTS_MAX && !isComplete; requests += 1) {
    /** @type {{ records: Delayed[], next?: string }} */
    const { records, next } = await get(`${path}?${query}`, signal, SLOW_MS);
    found += records.filter((record) => record.id === id).length;
    isComplete = !next;
    query.set('after', next ?? '');
  }

  const which = `due at ${clock(due)}`;
  const others = 'all others that were published in the same request';
  if (!isComplete) return `At least ${counted(Math.max(found, 1), 'record')} will be discarded: the one ${which}, and ${others}. Too many records are pending to count them all.`;
  if (!found) throw new Error('This record is no longer pending.');
  return found === 1 ? `1 record, ${which}, will be discarded.` : `${counted(found, 'record')} will be discarded: the one ${which}, and ${others}.`;
}
