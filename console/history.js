// The records of a key in a topic with `index_keys`, newest first.

import { h, put } from './dom.js';
import { searchForm } from './form.js';
import { clock } from './format.js';
import { keyField, keyFilter } from './key.js';
import { pager } from './pager.js';
import { preview } from './record.js';

/** @param {Topic} topic @param {AbortSignal} signal */
export function keyHistory(topic, signal) {
  const found = h('div');

  /** @param {Place & { ts_ms: number }} record @param {string} text */
  function row({ partition, offset, ts_ms: at }, text) {
    const place = `${partition}:${offset}`;
    return [place, { text: clock(at, true), sort: at }, ...preview(`Record ${place}`, text, at, topic)];
  }

  const ask = searchForm(
    'Show history',
    async (given) => {
      const { parameters, accepts } = keyFilter(given('key'));
      const list = pager(signal, {
        caption: 'History',
        columns: ['Offset', 'Time', '~Key', '~Value'],
        query: () => ({ path: `topics/${topic.name}/records`, parameters, accepts, none: `No record matches the key “${given('key')}”.` }),
        member: 'records',
        isBackward: true,
        row,
      });
      put(found, list.element);
    },
    keyField({ required: true }),
  );
  return h('section', h('p.quiet', 'Shows the records with exactly this key, newest first.'), h('div.narrow', ask), found);
}
