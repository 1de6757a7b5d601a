// Deletes a topic's records, and keeps its settings and groups.

import { change } from './api.js';
import { dialog } from './dialog.js';
import { h } from './dom.js';
import { form, input, labelled } from './form.js';
import { moment } from './format.js';
import { table } from './table.js';

/** @param {string} name */
export function purge(name) {
  const starts = table('Purged partitions', ['Partition', '#First offset']);
  const typed = input('typed', { required: true });
  starts.element.hidden = true;
  const made = form(
    'Purge permanently',
    async (given) => {
      if (given('typed') !== name) throw new Error(`The name does not match ${name}.`);
      const [before, partition] = [given('before').trim(), given('partition')];
      const bound = before && (/^\d+$/.test(before) ? { before_offset: Number(before) } : { before_ms: moment(before) });
      /** @type {{ partitions: { partition: number, log_start: number }[] }} */
      const { partitions } = await change('POST', `admin/topics/${name}/purge`, { ...bound, ...(partition && { partition: Number(partition) }) });
      starts.fill(partitions.map((at) => [at.partition, at.log_start]));
      starts.element.hidden = false;
      typed.value = '';
      return 'Purged.';
    },
    h('p', 'Deletes records, whether or not groups have read them. Settings and groups are kept.'),
    labelled('Before', input('before', { placeholder: 'all records' }), 'An offset, or a local time: 2026-05-01 14:30'),
    labelled('Partition', input('partition', { type: 'number', min: 0, placeholder: 'all partitions' })),
    labelled(`Type ${name} to confirm`, typed),
  );
  dialog(`Purge ${name}`, made, starts.element);
}
