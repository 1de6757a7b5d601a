// The page's address: `#/view/name?search`. It holds what the user searched for, so that Back, a reload and a link restore that.

/** Returns the address without its search. */
const path = () => location.hash.split('?')[0];

const search = () => new URLSearchParams(location.hash.slice(path().length));

/** Returns the view's name, and what follows it. */
export const route = () => path().replace(/^#\/?/, '').split('/').map(decoded);

/** A typed address can have a `%` that starts no escape. @param {string} text */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** @param {string} name */
export const recall = (name) => search().get(name) ?? '';

/** Stores values in the address, without a new entry in the history. Empty ones are removed. @param {Record<string, string>} values */
export function remember(values) {
  const parameters = search();
  for (const [name, value] of Object.entries(values)) {
    if (value) parameters.set(name, value);
    else parameters.delete(name);
  }
  history.replaceState(null, '', (path() || '#/') + (parameters.size ? `?${parameters}` : ''));
}

/** Goes to another view once `work` has succeeded, unless the user has left meanwhile. @param {Promise<unknown>} work @param {string} address */
export async function goAfter(work, address) {
  const from = path();
  await work;
  if (path() === from) location.hash = address;
}
