// A list that brokers return a page at a time, and the outcome of actions on it.

import { every, look, SLOW_MS } from './api.js';
import { button, empty, h, say } from './dom.js';
import { report } from './form.js';
import { clock } from './format.js';
import { freshness } from './freshness.js';
import { elements, members } from './json.js';
import { table } from './table.js';

/** Rows of a page, and the most requests for one: a broker can return empty pages while it searches. */
const [PAGE, REQUESTS] = [20, 20];
/** Entries of a request whose response is filtered here. */
const UNFILTERED_PAGE = 500;

/** @param {Paged} list @param {PagedQuery} query @param {string} after @param {AbortSignal} signal */
async function load({ member, prepare, row, isBackward }, { path, parameters, accepts }, after, signal) {
  const [size, start, next] = isBackward ? ['last', 'before', 'before'] : ['limit', 'after', 'next'];
  const query = new URLSearchParams([...parameters, [size, String(accepts ? UNFILTERED_PAGE : PAGE)]]);
  const enough = accepts ? PAGE : 1;
  /** @type {string[]} */
  const texts = [];
  let count = NaN;

  for (let requests = 0; requests < REQUESTS && texts.length < enough; requests += 1) {
    if (after) query.set(start, after);
    const page = members(await (await look(`${path}?${query}`, signal, undefined, SLOW_MS)).text());
    const found = elements(page[member]).filter((text) => !accepts || accepts(text));
    texts.push(...(isBackward ? found.reverse() : found));
    count = Number(page.count);
    after = JSON.parse(page[next] ?? '""');
    if (!after) break;
  }

  const entries = texts.map((text) => JSON.parse(text));
  await prepare?.(entries);
  return { rows: entries.map((entry, at) => row(entry, texts[at])), next: after, count };
}

/** @type {MakePager} */
export function pager(signal, list, ...controls) {
  /** Where the previous pages start, and this one. */
  let pages = [''];
  /** The pages of the request in flight, which a refresh must not undo. */
  let wanted = pages;
  let [next, latest] = ['', 0];

  const shown = table(list.caption, list.columns, true);
  const [about, nothing, outcome] = [h('span.quiet'), empty(''), h('output')];
  const back = button('Previous', { class: 'repeatable', onclick: () => show(pages.slice(0, -1)) });
  const more = button('Next', { class: 'repeatable', onclick: () => show([...pages, next]) });
  const foot = h('div.row', back, more);
  const content = h('div', { hidden: true }, shown.element, nothing, foot);
  const notice = freshness(content);

  async function show(to = wanted) {
    const request = ++latest;
    const query = list.query();
    wanted = to;
    const page = await load(list, query, to[to.length - 1], signal).catch((/** @type {Error} */ error) => error);
    if (request !== latest) return;
    if (page instanceof Error) {
      // The old rows would pass for those of the new page or filter.
      content.hidden ||= to !== pages;
      return notice.failed(page, !content.hidden);
    }

    [pages, next] = [to, page.next];
    notice.succeeded();
    content.hidden = false;
    // Only this page is loaded, and its sorted rows would pass for the top of the whole list.
    shown.allowSorting(pages.length === 1 && !next);
    shown.fill(page.rows);
    shown.element.hidden = !page.rows.length;
    nothing.hidden = !shown.element.hidden;
    say(nothing, next ? 'Nothing found so far. Press Next to search further.' : pages.length > 1 ? 'No more entries.' : query.none);
    if (!list.refreshMs) say(about, `${list.total?.(page.count) ?? 'Loaded'} at ${clock(Date.now())}`);
    [back.disabled, more.disabled] = [pages.length === 1, !next];
    foot.hidden = back.disabled && more.disabled;
  }

  function restart() {
    say(outcome, '');
    show(['']);
  }

  const tools = h('div.row', ...controls, !list.refreshMs && button('Refresh', { onclick: () => show() }), about);
  const element = h('section.pager', tools, notice.element, content, outcome);
  if (list.refreshMs) every(list.refreshMs, signal, show);
  else show();
  return { element, restart, act: (work) => report(outcome, work).then(() => show()) };
}
