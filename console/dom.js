// Elements. Whatever comes from the cluster becomes text, never markup.

/** @type {MakeElement} */
export function h(tag, ...parts) {
  const [name, kind = ''] = tag.split('.');
  /** @type {any} */
  const element = document.createElement(name);
  if (kind) element.className = kind;
  for (const part of parts) {
    if (!part || typeof part !== 'object' || part instanceof Node) {
      if (part || part === 0) element.append(part);
      continue;
    }
    for (const [name, value] of Object.entries(part)) {
      if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
      else if (value !== false && value !== undefined) element.setAttribute(name, value === true ? '' : value);
    }
  }
  return element;
}

/** Puts children in the place of those that are there. @type {(element: Element, ...children: Child[]) => void} */
export const put = (element, ...children) => element.replaceChildren(...h('p', ...children).childNodes);

/** Skips unchanged text, to keep the selection. @param {Node} node @param {string} text */
export function say(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Makes a button. If `onclick` returns a promise, the button is busy until that settles. @type {(text: string, properties?: Properties) => HTMLButtonElement} */
export function button(text, { onclick, ...properties } = {}) {
  const made = h('button', { type: 'button', ...properties }, text);
  if (onclick) made.addEventListener('click', () => whileBusy(made, onclick));
  return made;
}

/** Runs a button's work, unless that is still running. `disabled` would take the focus away. @param {HTMLElement} control @param {() => unknown} work */
export async function whileBusy(control, work) {
  if (control.ariaDisabled) return;
  control.ariaDisabled = 'true';
  try {
    await work();
  } finally {
    control.ariaDisabled = null;
  }
}

/**
 * Makes a double click, or a held Enter key, press a button once. A broker often responds between the two clicks, and the second
 * would then repeat the action, undo it, or hit the button that has taken the place of the first.
 */
export function ignoreRepeatedPresses() {
  /** @param {Event} event */
  function ignore(event) {
    event.preventDefault();
    event.stopPropagation();
  }
  /** @type {(event: Event, selector: string) => Element | null} */
  const hits = ({ target }, selector) => (target instanceof Element ? target.closest(selector) : null);

  addEventListener('click', (event) => event.detail > 1 && hits(event, 'button:not(.repeatable)') && ignore(event), { capture: true });
  addEventListener('keydown', (event) => event.repeat && event.key === 'Enter' && hits(event, 'button, input') && ignore(event), { capture: true });
}

/** Heads a view. @type {(text: string, action?: Child) => HTMLElement} */
export const title = (text, action) => h('div.title', h('h1', { tabindex: -1 }, text), action);

/** An empty state, with a command to try. @param {string} text @param {string} [command] */
export const empty = (text, command) => h('p.empty', text, command && h('code', command));

/** Draws numbers as a line, the highest at the top. @param {number[]} numbers @param {string} label */
export function line(numbers, label) {
  const [svg, shape] = ['svg', 'polyline'].map((tag) => document.createElementNS('http://www.w3.org/2000/svg', tag));
  const [most, step] = [Math.max(1, ...numbers), 100 / Math.max(1, numbers.length - 1)];
  const points = numbers.map((number, at) => `${(at * step).toFixed(1)},${(23 - (22 * number) / most).toFixed(1)}`);
  shape.setAttribute('points', points.join(' '));
  const properties = { viewBox: '0 0 100 24', preserveAspectRatio: 'none', role: 'img', 'aria-label': label };
  for (const [name, value] of Object.entries(properties)) svg.setAttribute(name, value);
  svg.append(shape);
  return svg;
}
