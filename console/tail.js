// Records as they come, the newest first; or from an offset or a time on, in their order.

import { every, follow, get, look } from './api.js';
import { button, empty, h, put, say } from './dom.js';
import { input } from './form.js';
import { count, counted, rate, start } from './format.js';
import { cells, read, whole } from './record.js';

/** Records that are kept, and their characters; records shown; those from before the page was opened. */
const [KEPT, KEPT_TEXT, SHOWN, FORMER] = [1_000, 8_000_000, 200, 50];
/** Records of a page, and partitions that are read for it. */
const [PAGE, PARTITIONS] = [100, 50];
/** People read no faster. */
const DRAW_MS = 250;

/** @param {Topic} topic @param {AbortSignal} signal @param {boolean} mayPublish */
export function tail({ name, partition_count: partitions }, signal, mayPublish) {
  /** @type {Read[]} */
  let kept = [];
  /** Where each partition goes on. @type {Map<number, number>} */
  const next = new Map();
  /** Whether a page is shown instead, and whether it has a next one. */
  let [isPage, hasMore] = [false, false];
  let [size, came, speed, isFresh] = [0, 0, 0, false];
  let stop = new AbortController();
  /** @type {WeakMap<Element, Read>} */
  const records = new WeakMap();

  const only = input('only', { type: 'number', min: 0, max: partitions - 1, placeholder: 'Partition', onchange: () => live(true) });
  const from = input('from', { placeholder: 'From offset or time', size: 17 });
  const jump = h('form.row', from, h('button', 'Go'));
  const search = input('search', { type: 'search', id: 'search', placeholder: 'Filter loaded records', 'aria-describedby': 'scope' });
  const loaded = h('span');
  const scope = h('p.quiet', { id: 'scope', hidden: true }, 'This filter covers only the ', loaded, '. You can also ', h('a', { href: `#/topics/${name}/search` }, 'search the whole topic'), ' by key, header and value.');
  const pause = button('Pause', { onclick: () => (stop.signal.aborted ? live() : hold()) });
  const more = button('Next', { onclick: () => page(true) });
  const [state, nothing, body] = [h('p.quiet', { role: 'status' }), h('div'), h('tbody')];
  const heads = ['Time', 'Offset', 'Key', 'Value'].map((name) => h('th', { scope: 'col' }, name));
  const table = h('table.tail', { 'aria-label': 'Records' }, h('thead', h('tr', ...heads)), body);

  /** Keeps records, and of older ones as many as there is room for. @param {string[]} texts */
  function keep(texts) {
    for (const record of texts.map(read)) {
      kept.push(record);
      size += record.text.length;
      next.set(record.partition, record.offset + 1);
    }
    let over = 0;
    while (kept.length - over > KEPT || (size > KEPT_TEXT && kept.length - over > 1)) size -= kept[over++].text.length;
    kept.splice(0, over);
    isFresh ||= texts.length > 0;
  }

  function draw() {
    isFresh = false;
    const wanted = search.value.toLowerCase();
    const fits = wanted ? kept.filter(({ text }) => text.toLowerCase().includes(wanted)) : kept;
    const shown = fits.slice(-SHOWN).sort((one, other) => (one.at - other.at || one.offset - other.offset) * (isPage ? 1 : -1));
    for (const opened of body.querySelectorAll('.opened')) opened.remove();
    while (body.rows.length > shown.length) body.deleteRow(-1);
    while (body.rows.length < shown.length) body.append(h('tr', { tabindex: 0 }, ...heads.map(() => h('td'))));
    shown.forEach((record, at) => {
      records.set(body.rows[at], record);
      cells(record).forEach((text, index) => say(body.rows[at].cells[index], text));
    });
    table.hidden = !shown.length;
    scope.hidden = !wanted;
    say(loaded, counted(kept.length, 'loaded record'));
    const none = () => (isPage || wanted ? empty('No matching records.') : mayPublish ? empty('No records yet. Publish one here, or in a terminal:', `echo hello | pubsub publish ${name}`) : empty('No records yet.'));
    put(nothing, !shown.length && none());
  }

  function tell() {
    const isLive = !stop.signal.aborted;
    const what = isPage ? 'History, oldest first' : isLive ? 'Live, newest first' : 'Paused';
    say(state, what + (isLive && speed >= 0.1 ? ` · ${rate(speed)} records/s` : '') + (kept.length > SHOWN ? ` · ${SHOWN} of ${count(kept.length)} loaded` : ''));
    say(pause, isLive ? 'Pause' : isPage ? 'Back to live' : 'Resume');
    more.hidden = !isPage || !hasMore;
  }

  function hold() {
    stop.abort();
    tell();
  }

  /** Returns the event to go on behind: nobody would see what is long past. */
  async function place() {
    /** @type {Topic} */
    const { id: topic, partitions: all } = await get(`admin/topics/${name}?ends=true`, signal);
    const ends = all.slice(0, 500).flatMap(({ id, high_watermark: end, log_start: first = 0 }) => (end === undefined ? [] : `${id}:${Math.max(next.get(id) ?? 0, end - Math.ceil(FORMER / all.length), first) - 1}`));
    // What follows says which topic is meant, and that partitions which are left out are not new.
    return ends.length ? `${ends}@${topic.slice(-8)}.${all.length}` : '';
  }

  /** Follows the topic. */
  function live(isNew = isPage) {
    stop.abort();
    stop = new AbortController();
    if (isNew) {
      [kept, size, isPage] = [[], 0, false];
      next.clear();
    }
    draw();
    tell();
    const ended = AbortSignal.any([signal, stop.signal]);
    every(1_000, ended, async () => {
      // A page that nobody sees reads nothing.
      const hidden = new AbortController();
      document.addEventListener('visibilitychange', () => hidden.abort(), { signal: ended, once: true });
      const path = `topics/${name}/stream?from=latest${only.value && `&partition=${only.value}`}`;
      for await (const texts of follow(path, 'record', await place(), AbortSignal.any([ended, hidden.signal]))) {
        if (kept.length) came += texts.length;
        keep(texts.slice(-KEPT));
      }
    });
  }

  /** Shows records from somewhere on. @param {boolean} [isNext] */
  async function page(isNext) {
    try {
      const all = only.value ? [Number(only.value)] : Array.from({ length: partitions }, (_, at) => at);
      if (all.length > PARTITIONS) throw new Error('Choose a partition first.');
      const begin = isNext ? '' : start(from.value.trim());
      const each = Math.ceil(PAGE / all.length);
      const found = all.map(async (at) => {
        const path = `topics/${name}/records?partition=${at}&from=${begin || (next.get(at) ?? 'latest')}&max_records=${each}`;
        return (await (await look(path, signal, { accept: 'application/x-ndjson' })).text()).split('\n').filter(Boolean);
      });
      const texts = await Promise.all(found);
      [kept, size, isPage, hasMore] = [[], 0, true, texts.some((some) => some.length === each)];
      if (!isNext) next.clear();
      keep(texts.flat());
      hold();
      draw();
    } catch (error) {
      say(state, /** @type {Error} */ (error).message);
    }
  }

  /** Shows a record whole, or hides it. @param {Event} event */
  function toggle({ target }) {
    const row = /** @type {Element} */ (target).closest('tr');
    const record = row && records.get(row);
    if (!record) return;
    if (!isPage) hold();
    if (row.nextElementSibling?.className === 'opened') row.nextElementSibling.remove();
    else row.after(h('tr.opened', h('td', { colspan: 4 }, whole(record, name))));
  }

  search.addEventListener('input', draw);
  jump.addEventListener('submit', (event) => (event.preventDefault(), page()));
  body.addEventListener('click', toggle);
  body.addEventListener('keydown', (event) => event.key === 'Enter' && toggle(event));
  every(DRAW_MS, signal, async () => {
    speed += (came * (1_000 / DRAW_MS) - speed) / 8;
    came = 0;
    if (stop.signal.aborted) return;
    tell();
    if (isFresh) draw();
  });
  live(true);
  return h('section', h('div.row', pause, partitions > 1 && only, jump, search), state, scope, table, nothing, more);
}
