// The records of a key in a topic with `index_keys`, newest first.

import { h, put } from './dom.js';
import { form, input, labelled } from './form.js';
import { clock } from './format.js';
import { pager } from './pager.js';
import { preview } from './record.js';

/** @param {Topic} topic @param {AbortSignal} signal */
export function keyHistory({ name }, signal) {
  const found = h('div');
  const ask = form(
    'Show history',
    async (given) => {
      const path = `topics/${name}/records?${new URLSearchParams({ key: given('key') })}`;
      const list = pager(signal, {
        caption: 'History',
        columns: ['Offset', 'Time', '*Key', '*Value'],
        none: 'No record has this key.',
        path: () => path,
        member: 'records',
        isBackward: true,
        row: ({ partition, offset, ts_ms: at }, text) => [`${partition}:${offset}`, { text: clock(at, true), sort: at }, ...preview(`Record ${partition}:${offset}`, text, at, name)],
      });
      put(found, list.element);
    },
    labelled('Key', input('key', { id: 'search', required: true }), 'Shows the records with exactly this key, newest first.'),
  );
  return h('section', h('div.narrow', ask), found);
}
