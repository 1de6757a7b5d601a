// Prepares topics and queues through the API, in a cluster with authentication on.

import assert from 'node:assert/strict';
import { eventually, newPage } from './setup.js';

export const HOUR_MS = 3_600_000;

/** @param {number} count */
export const numbered = (count) => Array.from({ length: count }, (_, n) => ({ key: `order-${n}`, value: { n } }));

/** @param {any} cluster */
export function administrator(cluster) {
  /** @type {string} */
  const ticket = cluster.ticket();

  /** @param {string} method @param {string} path @param {object | string} [body] @returns {Promise<any>} */
  async function api(method, path, body) {
    const headers = { authorization: `Bearer ${ticket}`, 'content-type': 'application/json' };
    const response = await fetch(`${cluster.url(1)}/${path}`, { method, headers, body: typeof body === 'string' ? body : JSON.stringify(body) });
    assert.ok(response.ok, await response.clone().text());
    return response.json();
  }

  /** Waits until a request succeeds at every broker. @param {string} path */
  async function everywhere(path, token = ticket) {
    const succeeds = async (/** @type {string} */ url) => (await fetch(`${url}/${path}`, { headers: { authorization: `Bearer ${token}` } })).ok;
    for (const url of cluster.urls) await eventually(`${url}/${path}`, () => succeeds(url));
  }

  /** @param {string} name @param {object[]} records @param {object} [settings] */
  async function topic(name, records, settings) {
    await api('POST', 'admin/topics?wait=ready', { name, ...settings });
    await everywhere(`admin/topics/${name}`);
    if (records.length) await api('POST', `topics/${name}/publish`, { records });
  }

  /** Takes jobs, and returns their receipts. @param {string} topic @param {string} group @param {number} count */
  async function take(topic, group, count) {
    /** @type {string[]} */
    const receipts = [];
    await eventually(`${count} jobs of ${topic}`, async () => {
      const { records } = await api('POST', 'take', { topic, group_id: group, max_records: count - receipts.length, timeout_ms: 1_000 });
      return receipts.push(...records.map((/** @type {{ receipt: string }} */ { receipt }) => receipt)) === count;
    });
    return receipts;
  }

  /** Dead-letters jobs. @param {string} topic @param {string} group @param {number} count @param {string} reason */
  async function deadLetter(topic, group, count, reason) {
    await api('POST', 'ack', { topic, group_id: group, dead: await take(topic, group, count), reason });
    await eventually('the dead letters are written', async () => !(await api('GET', `groups/${encodeURIComponent(group)}`)).work[0].dying);
  }

  /** Opens a view, signed in. @param {number} broker @param {string} view @param {import('playwright-core').BrowserContextOptions} [options] */
  async function open(broker, view, token = ticket, options = {}) {
    const page = await newPage(options);
    assert.ok((await page.request.post(`${cluster.url(broker)}/session`, { headers: { authorization: `Bearer ${token}` } })).ok());
    await page.goto(`${cluster.url(broker)}/ui/#/${view}`);
    return page;
  }

  return { api, everywhere, topic, take, deadLetter, open };
}
