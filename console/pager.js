// A list that brokers return a page at a time, and the outcome of actions on it.

import { every, look, SLOW_MS } from './api.js';
import { button, empty, h, say } from './dom.js';
import { report } from './form.js';
import { clock } from './format.js';
import { elements, members } from './json.js';
import { table } from './table.js';

/** Rows of a page, and the most requests for one: a broker can return empty pages while it searches. */
const [PAGE, REQUESTS] = [20, 20];

/** @param {Paged} list @param {string} after @param {AbortSignal} signal */
async function load({ path, member, row, isBackward }, after, signal) {
  const [size, start, next] = isBackward ? ['last', 'before', 'before'] : ['limit', 'after', 'next'];
  for (let requests = 1; ; requests += 1) {
    const response = await look(`${path()}&${size}=${PAGE}${after && `&${start}=${encodeURIComponent(after)}`}`, signal, undefined, SLOW_MS);
    const page = members(await response.text());
    const rows = elements(page[member]).map((text) => row(JSON.parse(text), text));
    if (isBackward) rows.reverse();
    after = JSON.parse(page[next] ?? '""');
    if (rows.length || !after || requests === REQUESTS) return { rows, next: after, count: Number(page.count) };
  }
}

/** @type {MakePager} */
export function pager(signal, list, ...controls) {
  /** Where the previous pages start, and this one. */
  let pages = [''];
  let [next, latest] = ['', 0];
  const shown = table(list.caption, list.columns, true);
  const [about, failure, nothing, outcome] = [h('span.quiet'), h('p.bad', { role: 'alert', hidden: true }), empty(''), h('output')];
  const back = button('Previous', { onclick: () => show(pages.slice(0, -1)) });
  const more = button('Next', { onclick: () => show([...pages, next]) });
  const foot = h('div.row', { hidden: true }, back, more);
  /** The pages of the request in flight, which a refresh must not undo. */
  let wanted = pages;

  async function show(to = wanted) {
    const request = ++latest;
    wanted = to;
    const page = await load(list, to[to.length - 1], signal).catch((/** @type {Error} */ error) => error);
    if (request !== latest) return;
    failure.hidden = !(page instanceof Error);
    if (page instanceof Error) return say(failure, page.message);
    [pages, next] = [to, page.next];
    // Only this page is loaded, and its sorted rows would pass for the top of the whole list.
    shown.allowSorting(pages.length === 1 && !next);
    shown.fill(page.rows);
    shown.element.hidden = !page.rows.length;
    nothing.hidden = !shown.element.hidden;
    say(nothing, next ? 'Nothing found so far. Press Next to search further.' : pages.length > 1 ? 'No more entries.' : list.none);
    if (!list.refreshMs) say(about, `${list.total?.(page.count) ?? 'Loaded'} at ${clock(Date.now())}`);
    [back.disabled, more.disabled] = [pages.length === 1, !next];
    foot.hidden = back.disabled && more.disabled;
  }

  shown.element.hidden = nothing.hidden = true;
  const tools = h('div.row', ...controls, !list.refreshMs && button('Refresh', { onclick: () => show() }), about);
  const element = h('section.pager', tools, failure, shown.element, nothing, foot, outcome);
  if (list.refreshMs) every(list.refreshMs, signal, show);
  else show();
  const restart = () => {
    say(outcome, '');
    show(['']);
  };
  return { element, restart, act: (work) => report(outcome, work).then(() => show()) };
}
