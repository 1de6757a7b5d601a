// The page: which view is shown, and what its head says.

import { access } from './access.js';
import { route } from './address.js';
import { isElsewhere } from './api.js';
import { start, watch } from './cluster.js';
import { closeDialogs } from './dialog.js';
import { empty, ignoreRepeatedPresses, put, say, title } from './dom.js';
import { clock, counted } from './format.js';
import { group } from './group.js';
import { groups } from './groups.js';
import { overview } from './overview.js';
import { isSignedOut, resume, watchUser } from './session.js';
import { tenants } from './tenants.js';
import { topic } from './topic.js';
import { topics } from './topics.js';

/** By name: of all, and of one. @type {Record<string, [View, View?]>} */
const VIEWS = { '': [overview], topics: [topics, topic], groups: [groups, group], tenants: [tenants], access: [access] };
const NO_CONTROLLER = 'The cluster has no controller, so failed brokers are not replaced, and the state of topics and groups is uncertain. A majority of the voters must be up to elect one.';
const [main, status, lost, home] = ['main', 'status', 'lost', 'home'].map((id) => /** @type {HTMLElement} */ (document.getElementById(id)));
let leave = new AbortController();

function show() {
  leave.abort();
  leave = new AbortController();
  closeDialogs();

  const [name, ...place] = route();
  for (const link of document.querySelectorAll('nav a')) link.ariaCurrent = link.getAttribute('href') === `#/${name}` ? 'page' : null;
  document.title = `${place[0] || name || 'overview'} · Pubsub`;

  const view = VIEWS[name]?.[place[0] ? 1 : 0];
  if (isSignedOut()) put(main, title('Signed out'), empty('Sign in to see this page.'));
  else if (view) view(main, leave.signal, place);
  else put(main, title('Page not found'), empty('This address is not a page of the console.'));
}

/** @param {Seen} seen */
function showHealth({ may, overview: seen, down, lacksController, silentSince }) {
  if (may) home.hidden = !may.monitor;
  lost.hidden = !silentSince && !lacksController;
  if (silentSince) say(lost, `No broker has responded since ${clock(silentSince)}. This page is out of date.`);
  else say(lost, lacksController ? NO_CONTROLLER : '');
  main.classList.toggle('unconfirmed', !lost.hidden);

  if (!seen) {
    status.className = '';
    return say(status, '');
  }
  const all = seen.brokers.length;
  const brokers = down.length ? `${all - down.length} of ${all} brokers` : counted(all, 'broker');
  const health = { ok: down.length ? 'warn' : 'good', degraded: 'warn', down: 'bad' }[seen.health.status];
  status.className = silentSince ? 'bad' : health;
  say(status, silentSince ? 'Disconnected' : brokers + (isElsewhere() ? `, through broker ${seen.broker_id}` : ''));
}

addEventListener('hashchange', () => {
  show();
  main.querySelector('h1')?.focus();
});
document.getElementById('skip')?.addEventListener('click', () => main.focus());
addEventListener('keydown', (event) => {
  if (event.key !== '/' || /** @type {Element} */ (event.target).closest('input, textarea, dialog')) return;
  event.preventDefault();
  document.getElementById('search')?.focus();
});

ignoreRepeatedPresses();
watch(new AbortController().signal, showHealth);

await resume();
watchUser(show);
show();
start(() => !route()[0]);
