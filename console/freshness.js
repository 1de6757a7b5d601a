// Marks data that has not arrived or could not be refreshed, so that it does not pass for empty or current.

import { h, say } from './dom.js';
import { clock } from './format.js';

/** Returns a notice about `content`, and the functions that report each attempt to load it. @param {HTMLElement} content */
export function freshness(content) {
  const element = h('p.quiet', 'Loading…');
  let loadedAt = 0;

  function succeeded() {
    loadedAt = Date.now();
    element.hidden = true;
    content.classList.remove('stale');
  }

  /** @param {Failure} failure @param {boolean} [showsOldData] */
  function failed({ message }, showsOldData = loadedAt > 0) {
    say(element, showsOldData ? `Not updated since ${clock(loadedAt)}: ${message}` : `Could not load this: ${message}`);
    Object.assign(element, { hidden: false, className: 'bad', role: 'alert' });
    content.classList.toggle('stale', showsOldData);
  }

  return { element, succeeded, failed };
}
