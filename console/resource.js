// The page of one topic or group, which can be deleted, recreated or become unreachable while it is shown.

import { every } from './api.js';
import { closeDialogs } from './dialog.js';
import { empty, h, put } from './dom.js';
import { freshness } from './freshness.js';

/** The statuses for a name that is forbidden, unknown or invalid. */
const ABSENT = [400, 403, 404, 422];

/**
 * Keeps a page current. If its identity changes or it is gone, nothing of the old page stays: no rows, buttons, requests or dialogs.
 * @template T
 * @param {AbortSignal} signal
 * @param {Resource<T>} resource
 */
export function resource(signal, { refreshMs, load, identity, open, notFound }) {
  const content = h('div');
  const notice = freshness(content);
  /** @type {{ key: string, stop: AbortController, update: (seen: T) => void } | undefined} */
  let shown;

  function close() {
    if (!shown) return;
    shown.stop.abort();
    shown = undefined;
    closeDialogs();
  }

  /** @param {T} seen */
  function show(seen) {
    const key = JSON.stringify(identity(seen));
    if (key !== shown?.key) {
      close();
      const stop = new AbortController();
      shown = { key, stop, update: open(content, seen, AbortSignal.any([signal, stop.signal])) };
    }
    shown.update(seen);
    notice.succeeded();
  }

  /** @param {Failure} failure */
  function fail(failure) {
    if (!ABSENT.includes(failure.status ?? 0)) return notice.failed(failure);
    const message = failure.status === 404 ? notFound() : empty(failure.message);
    close();
    if (content.textContent !== message.textContent) put(content, message);
    notice.succeeded();
  }

  every(refreshMs, signal, async () => {
    const seen = await load().catch((/** @type {Error} */ error) => error);
    if (signal.aborted) return;
    if (seen instanceof Error) fail(seen);
    else show(seen);
  });
  return h('div', notice.element, content);
}
