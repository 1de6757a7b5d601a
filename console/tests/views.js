// Changing the view. A browser reports a new address before the page has handled it, so a test could still read the previous view.

/** @typedef {import('playwright-core').Page} Page */

/** Runs `navigate`, and waits until the view has been replaced. @param {Page} page @param {() => Promise<unknown>} navigate */
async function change(page, navigate) {
  const heading = await page.locator('main h1').elementHandle();
  await navigate();
  await heading?.waitForElementState('hidden');
}

/** Follows a link to another view. @param {Page} page @param {string | import('playwright-core').Locator} link or its exact name */
export async function follow(page, link) {
  const found = typeof link === 'string' ? page.getByRole('link', { name: link, exact: true }) : link;
  await found.waitFor();
  await change(page, () => found.click());
}

/** Enters the address of another view. @param {Page} page @param {string} view */
export const visit = (page, view) => change(page, () => page.goto(new URL(`#/${view}`, page.url()).href));
