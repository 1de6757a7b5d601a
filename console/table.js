// Tables that update in place, to keep selection and focus.

import { button, h, put, say } from './dom.js';
import { count } from './format.js';

/** @param {Cell} cell @returns {Told} */
const told = (cell) => (typeof cell === 'number' ? { text: count(cell), sort: cell } : typeof cell === 'object' && cell ? /** @type {Told} */ (cell) : { text: cell || '–' });

/** @param {any} place @param {Cell} cell */
function fill(place, cell) {
  if (cell instanceof Node) return put(place, cell);
  const { text, href, kind = '' } = told(cell);
  place.className = kind;
  if (!href) return say(place, text);
  const link = place.querySelector('a') ?? h('a');
  if (!link.parentNode) put(place, link);
  link.setAttribute('href', href);
  say(link, text);
}

/** @type {MakeTable} */
export function table(caption, columns) {
  /** @type {Cell[][]} */
  let rows = [];
  let [sorted, sign] = [-1, 1];
  const kinds = columns.map((column) => ({ name: column.replace('#', ''), class: column[0] === '#' && 'number' }));
  const heads = kinds.map((kind, at) => h('th', { scope: 'col', class: kind.class }, button(kind.name, { onclick: () => sort(at) })));
  const body = h('tbody');
  const element = h('table', { 'aria-label': caption }, h('thead', h('tr', ...heads)), body);

  function show() {
    const by = (/** @type {Cell[]} */ row) => told(row[sorted]).sort ?? told(row[sorted]).text ?? '';
    const shown = sorted < 0 ? rows : [...rows].sort((one, other) => (by(one) === by(other) ? 0 : by(one) < by(other) ? -sign : sign));
    while (body.rows.length > shown.length) body.deleteRow(-1);
    while (body.rows.length < shown.length) {
      body.append(h('tr', ...kinds.map((kind) => h('td', { 'data-name': kind.name, class: kind.class }, h('span')))));
    }
    shown.forEach((row, at) => row.forEach((cell, index) => fill(body.rows[at].cells[index].firstChild, cell)));
  }

  /** @param {number} at */
  function sort(at) {
    // Numbers begin with the largest.
    sign = sorted === at ? -sign : kinds[at].class ? -1 : 1;
    heads[sorted]?.removeAttribute('aria-sort');
    heads[(sorted = at)].setAttribute('aria-sort', sign < 0 ? 'descending' : 'ascending');
    show();
  }

  return { element, fill: (found) => ((rows = found), show()) };
}
