// What the tests share: the browser, the checks that apply to every page, and short names for common steps.
//
// Brokers serve the console that was built into them. With CONSOLE_FROM_DISK=1, pages get the files of this checkout instead, so a
// change can be tested without a build. Redirects bypass this, so index.html is the broker's own after a login at a provider.

import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { extname } from 'node:path';
import { after, afterEach, before } from 'node:test';
import { pathToFileURL } from 'node:url';
import { chromium } from 'playwright-core';

/** @typedef {import('playwright-core').Page} Page */
/** @typedef {import('playwright-core').Locator} Locator */

export const { Cluster, eventually, freePort, program } = await import(pathToFileURL(`${process.env.PUBSUB_ROOT}/clients/javascript/tests/cluster.js`).href);

/** Without them, the browser contacts its maker's hosts. */
const QUIET = ['--disable-gpu', '--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync'];
/** @type {Record<string, string>} */
const MEDIA_TYPES = { '.html': 'text/html', '.css': 'text/css', '.js': 'text/javascript', '.svg': 'image/svg+xml' };
const CONSOLE_FILE = /\/ui\/(\w+\.\w+)?$/;

/** @type {import('playwright-core').Browser} */
export let browser;
/** What went wrong in the pages of the current test. @type {string[]} */
const faults = [];

export const launch = () => chromium.launch({ executablePath: process.env.CHROMIUM, args: QUIET });

/** Gives a test file its browser. After each test, it closes the pages unless `keepsPages` is set, and fails if one had a fault or showed a user's text as markup. */
export function useBrowser({ keepsPages = false } = {}) {
  before(async () => {
    browser = await launch();
  });
  after(() => browser?.close());
  afterEach(async () => {
    const pages = browser.contexts().flatMap((context) => context.pages());
    const markup = await Promise.all(pages.map((page) => page.locator(':is(main, dialog) :is(img, script)').count()));
    if (!keepsPages) await closePages();
    assert.deepEqual([faults.splice(0), markup.filter(Boolean)], [[], []]);
  });
}

export const closePages = () => Promise.all(browser.contexts().map((context) => context.close()));

/**
 * Opens a page with its own cookies. Further tabs of its context are checked too.
 * @param {{ expectsRefusals?: boolean } & import('playwright-core').BrowserContextOptions} [options]
 */
export async function newPage({ expectsRefusals, ...options } = {}) {
  const context = await browser.newContext(options);
  // On a busy machine, a new tab is slow to start.
  context.setDefaultNavigationTimeout(120_000);
  context.on('weberror', (error) => faults.push(error.error().message));
  context.on('dialog', (dialog) => faults.push(dialog.message()));
  context.on('console', (message) => message.text().includes('Content Security Policy') && faults.push(message.text()));
  if (!expectsRefusals) context.on('response', (response) => response.status() === 403 && faults.push(`forbidden: ${response.url()}`));
  if (process.env.CONSOLE_FROM_DISK) {
    await context.route((url) => CONSOLE_FILE.test(url.pathname), serveFromDisk);
    // Such a page has not come from loopback, so it needs this to reach the other brokers there.
    await context.grantPermissions(['local-network-access']);
  }
  return context.newPage();
}

/** @param {import('playwright-core').Route} route */
async function serveFromDisk(route) {
  const url = new URL(route.request().url());
  const name = CONSOLE_FILE.exec(url.pathname)?.[1] ?? 'index.html';
  // The broker may not have this file, but it sends the same policies with each. They take effect with the page.
  const headers = name === 'index.html' ? (await fetch(url)).headers : [];
  const policies = [...headers].filter(([header]) => /-(policy|options)$/.test(header));
  const body = await readFile(`${process.env.PUBSUB_ROOT}/console/${name}`);
  await route.fulfill({ body, headers: Object.fromEntries(policies), contentType: MEDIA_TYPES[extname(name)] });
}

/** @type {(page: Page, name: string) => Locator} */
export const button = (page, name) => page.getByRole('button', { name, exact: true });
/** @type {(page: Page, name: string) => Promise<void>} */
export const press = (page, name) => button(page, name).click();
/** @type {(page: Page, name: string) => Locator} */
export const cell = (page, name) => page.getByRole('cell', { name, exact: true });
/** @type {(page: Page, text: string | RegExp) => Promise<void>} */
export const sees = (page, text) => page.getByText(text).filter({ visible: true }).first().waitFor();
/** Returns the texts of a column's cells. @type {(page: Page | Locator, name: string) => Promise<string[]>} */
export const column = (page, name) => page.locator(`td[data-name="${name}"]`).allTextContents();
