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

/** @type {(text: string, properties?: Properties) => HTMLButtonElement} */
export const button = (text, properties) => h('button', { type: 'button', ...properties }, text);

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
