// Tables that update in place, to keep selection and focus.

import { button, h, put, say, whileBusy } from './dom.js';
import { count } from './format.js';

/** Puts `topic-9` before `topic-10`. */
const alphabet = new Intl.Collator('en', { numeric: true });

/** @param {Cell} cell @returns {Told} */
export const told = (cell) => (typeof cell === 'number' ? { text: count(cell) } : typeof cell === 'object' && cell ? /** @type {Told} */ (cell) : { text: cell || '–' });

/** Returns what a cell sorts by, or null if its value is unknown. @param {Cell} cell */
function sortKey(cell) {
  const key = typeof cell === 'object' && cell ? (told(cell).sort ?? told(cell).text) : cell;
  return typeof key === 'string' || (typeof key === 'number' && !Number.isNaN(key)) ? key : null;
}

/** Sorts by one column. Unknown values come last in both directions. @param {Cell[][]} rows @param {number} column @param {number} sign */
function sortRows(rows, column, sign) {
  const keyed = rows.map((row) => ({ row, key: sortKey(row[column]) }));
  keyed.sort(({ key: one }, { key: other }) => {
    if (one === null || other === null) return Number(one === null) - Number(other === null);
    return sign * (typeof one === 'number' && typeof other === 'number' ? one - other : alphabet.compare(String(one), String(other)));
  });
  return keyed.map(({ row }) => row);
}

/** @param {any} place @param {Cell} cell */
function fill(place, cell) {
  if (cell instanceof Node) return put(place, cell);
  const { text, href, press, draw, label = null, kind = '' } = told(cell);
  place.className = kind;
  if (draw) return put(place, draw() ?? text);

  const tag = href ? 'a' : press ? 'button' : 'bdi';
  const control = place.querySelector(`:scope > ${tag}`) ?? (press ? button('') : h(tag));
  if (!control.parentNode) put(place, control);
  if (href) control.setAttribute('href', href);
  if (press) Object.assign(control, { ariaLabel: label, onclick: () => whileBusy(control, press) });
  say(control, text);
}

/** Puts several buttons and texts into one cell. @param {(Told | false)[]} parts */
export function several(...parts) {
  const cell = h('span.several');
  for (const part of parts) if (part) fill(cell.appendChild(h('span')), part);
  return cell;
}

/** @type {MakeTable} */
export function table(caption, columns, isKeyed, onsort) {
  /** @type {Cell[][]} */
  let rows = [];
  let [sorted, sign] = [-1, 1];
  const kinds = columns.map((column) => ({ name: column.replace(/^[#*~]/, ''), class: { '#': 'number', '*': 'wide', '~': 'clipped' }[column[0]] }));
  const sorters = kinds.map((kind, at) => button(kind.name, { class: 'repeatable', onclick: () => sort(at) }));
  const heads = kinds.map((kind, at) => h('th', { scope: 'col', class: kind.class }, sorters[at]));
  const body = h('tbody');
  const element = h('table', { 'aria-label': caption }, h('thead', h('tr', ...heads)), body);

  function show(start = 0, end = rows.length) {
    const shown = (sorted < 0 ? rows : sortRows(rows, sorted, sign)).slice(start, end);
    const keys = shown.map(([first], at) => (isKeyed && (typeof first === 'string' ? first : told(first).key)) || `#${at}`);
    const kept = new Set(keys);
    const lines = new Map([...body.rows].map((line) => [line.dataset.key ?? '', line]));
    for (const [key, line] of lines) if (!kept.has(key)) line.remove();
    let next = body.firstChild;
    shown.forEach((row, at) => {
      const line = lines.get(keys[at]) ?? h('tr', { 'data-key': keys[at] }, ...kinds.map((kind) => h('td', { 'data-name': kind.name, class: kind.class }, h('span'))));
      if (line === next) next = line.nextSibling;
      else body.insertBefore(line, next);
      for (const [index, cell] of row.entries()) fill(line.cells[index].firstChild, cell);
    });
  }

  /** Numbers begin with the largest. @param {number} at */
  const firstSign = (at) => (kinds[at].class === 'number' ? -1 : 1);

  /** @param {number} at @param {number} direction */
  function setOrder(at, direction) {
    heads[sorted]?.removeAttribute('aria-sort');
    [sorted, sign] = [at, direction];
    heads[at].setAttribute('aria-sort', sign < 0 ? 'descending' : 'ascending');
  }

  /** @param {number} at */
  function sort(at) {
    setOrder(at, sorted === at ? -sign : firstSign(at));
    if (onsort) onsort((sign < 0 ? '-' : '') + kinds[at].name);
    else show();
  }

  /** @param {string} order @param {number} otherwise */
  function orderBy(order, otherwise) {
    const at = kinds.findIndex(({ name }) => name === order.replace(/^-/, ''));
    if (at < 0) setOrder(otherwise, firstSign(otherwise));
    else setOrder(at, order.startsWith('-') ? -1 : 1);
  }

  /** @param {boolean} isAllowed */
  function allowSorting(isAllowed) {
    for (const sorter of sorters) sorter.disabled = !isAllowed;
    if (isAllowed) return;
    heads[sorted]?.removeAttribute('aria-sort');
    sorted = -1;
  }

  /** @type {Table['fill']} */
  function fillRows(found, start, end) {
    rows = found;
    show(start, end);
  }

  return { element, orderBy, allowSorting, fill: fillRows };
}
