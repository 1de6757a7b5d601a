// A view of many things. It holds all of them, so that filtering and sorting cover every page and need no request.

import { recall, remember } from './address.js';
import { every } from './api.js';
import { watchTrouble } from './cluster.js';
import { button, empty, h, put, say } from './dom.js';
import { input, remembered, showWarnings } from './form.js';
import { clock, count } from './format.js';
import { freshness } from './freshness.js';
import { table, told } from './table.js';

const PAGE = 50;
const REFRESH_MS = 5_000;
/** A long list is refreshed less often, so that the load on the cluster does not grow with it: 10,000 rows every 50 s. */
const REFRESH_MS_PER_ROW = 5;

/** @template T @param {AbortSignal} signal @param {Listed<T>} listed */
export function list(signal, { caption, noun, columns, sortedBy = 0, load, row, none }) {
  /** @type {Loaded<T> | undefined} */
  let loaded;
  /** Each row, with its visible text once a filter has needed that. @type {{ cells: Cell[], text?: string }[]} */
  let rows = [];
  let page = Math.trunc(Number(recall('page'))) || 1;
  let [latest, dueAt] = [0, 0];

  const shown = table(caption, columns, false, (order) => turn(1, { sort: order }));
  const search = remembered(input('filter', { type: 'search', id: 'search', size: 28, placeholder: 'Filter…', 'aria-label': 'Filter', oninput: () => turn(1) }));
  const [age, range, warnings, nothing] = [h('span.quiet'), h('span.quiet'), h('div.warnings'), h('div')];
  const manual = h('div.row', { hidden: true }, button('Refresh', { onclick: refresh }), age);
  const back = button('Previous', { class: 'repeatable', onclick: () => turn(page - 1) });
  const more = button('Next', { class: 'repeatable', onclick: () => turn(page + 1) });
  const foot = h('div.row', back, more, range);
  const content = h('div', { hidden: true }, warnings, shown.element, nothing, foot);
  const notice = freshness(content);

  /** @param {number} to @param {Record<string, string>} [also] more to remember */
  function turn(to, also) {
    page = to;
    remember({ page: to > 1 ? String(to) : '', ...also });
    draw();
  }

  /** Shows a page of the rows that match, or their last page if there are fewer. */
  function draw() {
    if (!loaded) return;
    const typed = search.value.trim();
    const wanted = typed.toLowerCase();
    const found = rows.filter((one) => !wanted || visibleText(one).includes(wanted)).map(({ cells }) => cells);
    page = Math.max(1, Math.min(page, Math.ceil(found.length / PAGE)));
    const [start, end] = [(page - 1) * PAGE, Math.min(page * PAGE, found.length)];

    shown.fill(found, start, end);
    shown.element.hidden = !found.length;
    put(nothing, !found.length && explainEmpty(typed));

    say(range, `${count(start + 1)}–${count(end)} of ${count(found.length)}`);
    [back.disabled, more.disabled] = [start === 0, end === found.length];
    foot.hidden = back.disabled && more.disabled;
  }

  /** @param {string} typed */
  function explainEmpty(typed) {
    if (typed) return empty(`No ${noun} matches “${typed}”.`);
    // An incomplete list does not show that there are none.
    return loaded?.warning ? empty(`No ${noun} could be listed.`) : none();
  }

  function build() {
    rows = loaded?.entries.map((entry) => ({ cells: row(entry) })) ?? [];
    draw();
  }

  async function refresh() {
    const request = ++latest;
    const result = await load().catch((/** @type {Error} */ error) => error);
    if (request !== latest) return;
    if (result instanceof Error) return notice.failed(result);

    loaded = result;
    notice.succeeded();
    content.hidden = false;
    showWarnings(warnings, loaded.warning ? [loaded.warning] : []);
    const pause = loaded.pauseMs ?? loaded.entries.length * REFRESH_MS_PER_ROW;
    const isLong = pause > REFRESH_MS;
    dueAt = isLong ? performance.now() + pause : 0;
    manual.hidden = !isLong;
    say(age, `Loaded at ${clock(Date.now())}`);
    build();
  }

  shown.orderBy(recall('sort'), sortedBy);
  watchTrouble(signal, build);
  every(REFRESH_MS, signal, async () => performance.now() >= dueAt && refresh());
  return h('div', h('div.row', search, manual), notice.element, content);
}

/** @param {{ cells: Cell[], text?: string }} row */
function visibleText(row) {
  row.text ??= row.cells.map((cell) => told(cell).text).join('\n').toLowerCase();
  return row.text;
}
