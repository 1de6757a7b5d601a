// Signing in and out. The session is a cookie that no script can read, and OIDC tokens never reach the page.

import { dialog } from './dialog.js';
import { button, h, put } from './dom.js';
import { toFailure } from './failure.js';
import { form, input, labelled } from './form.js';

/** The API's root, which may be behind a proxy's prefix. */
export const own = new URL('..', document.baseURI).href;
const place = /** @type {HTMLElement} */ (document.getElementById('who'));
/** Who the header shows: null for nobody, undefined until that is known. @type {string | null | undefined} */
let shown;
let asked = false;
/** When the session was found to have ended, on the clock of `performance`. */
let endedAt = 0;
let userChanged = () => {};

/** Tabs share the session, and a hidden one sends no request from which it would learn of a sign-out. */
const signOuts = new BroadcastChannel(`sign-out ${own}`);
signOuts.addEventListener('message', () => signIn());

export const isSignedOut = () => asked;

/** Calls `changed` when a session ends or another begins, so that no user's data stays on the page. @param {() => void} changed */
export function watchUser(changed) {
  userChanged = changed;
}

/** @param {string} path @param {Record<string, string>} [headers] @returns {Promise<any>} */
async function post(path, headers) {
  const response = await fetch(own + path, { method: 'POST', headers }).catch(() => undefined);
  if (!response) throw new Error('The broker did not respond.');
  const body = await response.json().catch(() => ({}));
  if (!response.ok) throw toFailure({ ...body, status: response.status });
  return body;
}

/** Shows who is signed in. @param {string | null} subject @param {number} requestedAt when brokers were asked about it */
export function greet(subject, requestedAt) {
  // A response from before a sign-out would undo it on the page.
  if (requestedAt < endedAt) return;
  if (subject === shown || (asked && !subject)) return;
  const isChange = asked || shown !== undefined;
  [shown, asked] = [subject, false];
  put(place, subject && h('span.quiet', subject), subject && form('Sign out', signOut));
  if (!isChange) return;

  const asking = document.getElementById('sign-in');
  if (asking instanceof HTMLDialogElement) asking.close();
  userChanged();
}

async function signOut() {
  await post('logout');
  signOuts.postMessage(null);
  // The provider would otherwise sign the same user in again without asking.
  sessionStorage.setItem('prompt', 'login');
  location.replace('./');
}

/** Asks the user to sign in, once; a button in the header asks again. @param {string} [failure] of the last attempt */
export function signIn(failure) {
  if (asked) return;
  const title = shown ? 'Your session has ended' : 'Authentication required';
  [shown, asked, endedAt] = [undefined, true, performance.now()];
  put(place, button('Sign in', { onclick: () => ask(title) }));
  userChanged();
  ask(title, failure);
}

/** @param {string} title @param {string} [failure] */
async function ask(title, failure) {
  const ticket = form(
    'Sign in',
    async (given) => {
      const secret = given('ticket').trim();
      // The browser would refuse to send such a header.
      if (/[^!-~]/.test(secret)) throw new Error('A ticket or a token has no spaces or special characters.');
      await post('session', { authorization: `Bearer ${secret}` });
      location.reload();
    },
    labelled('Ticket or token', input('ticket', { type: 'password', required: true }), 'Enter your token, or run “pubsub token” to get a ticket (on Kubernetes, in a broker’s pod).'),
  );
  /** @type {{ providers?: string[] }} */
  const { providers = [] } = await fetch(new URL('login', own), { cache: 'no-store' }).then((response) => response.json()).catch(() => ({}));
  if (!asked || document.getElementById('sign-in')) return;

  const logins = providers.map((name) => form(`Continue with ${name}`, () => redirect(name)));
  const opened = dialog(title, failure && h('p.bad', { role: 'alert' }, failure), ...logins, logins.length ? h('details', h('summary', 'Use a ticket or a token'), ticket) : ticket);
  opened.id = 'sign-in';
}

/** Sends the browser to a provider. @param {string} provider */
async function redirect(provider) {
  const query = new URLSearchParams({ provider, redirect_uri: new URL('ui/', own).href, prompt: sessionStorage.getItem('prompt') ?? '' });
  const { url } = await post(`login:start?${query}`);
  sessionStorage.setItem('view', location.hash);
  location.assign(url);
}

/** Finishes a login if a provider has just sent the browser back, and returns to the view that was open. */
export async function resume() {
  const query = new URLSearchParams(location.search);
  if (!query.has('state')) return;
  // Keeps the code out of the history, and a reload from using it again.
  history.replaceState(null, '', `./${sessionStorage.getItem('view') ?? ''}`);
  // Anybody can write such a link, so its free text is not shown.
  if (!query.has('code')) return signIn(`The provider did not sign you in (${/^\w{1,40}$/.exec(query.get('error') ?? '') ?? 'no reason given'}).`);
  await post(`login:finish?${query}`).then(
    () => sessionStorage.removeItem('prompt'),
    (error) => signIn(`Login failed: ${error.message}`),
  );
}
