// Changing and capturing views. A browser reports a new address before the page has handled it, so a test could still read the previous view.

import assert from 'node:assert/strict';

/** @typedef {import('playwright-core').Page} Page */

/** Runs `navigate`, and waits until the view has been replaced. @param {Page} page @param {() => Promise<unknown>} navigate */
async function change(page, navigate) {
  const former = await page.locator('main > :visible').first().elementHandle();
  await navigate();
  await former?.waitForElementState('hidden');
}

/** Follows a link to another view. @param {Page} page @param {string | import('playwright-core').Locator} link or its exact name */
export async function follow(page, link) {
  const found = typeof link === 'string' ? page.getByRole('link', { name: link, exact: true }) : link;
  await found.waitFor();
  await change(page, () => found.click());
}

/** Enters the address of another view. @param {Page} page @param {string} view */
export const visit = (page, view) => change(page, () => page.goto(new URL(`#/${view}`, page.url()).href));

/** Checks that a view fits a wide and a narrow window, and saves screenshots if SCREENSHOTS names a directory. @param {Page} page @param {string} name */
export async function capture(page, name) {
  for (const [suffix, width] of Object.entries({ '-narrow': 390, '-medium': 961, '': 1_280 })) {
    await page.setViewportSize({ width, height: 800 });
    if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}${suffix}.png` });
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} overflows at ${width} px`);
  }
}
