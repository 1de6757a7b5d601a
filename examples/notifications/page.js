// Shows a user's notifications, which come directly from the brokers.
import { Client, LoggedOut } from '/client/index.js';

const TOPIC = 'notifications';
const PAGE_SIZE = 20;
const [login, notify, status, banner, older, inbox] = ['login', 'notify', 'status', 'banner', 'older', 'inbox'].map((id) => document.getElementById(id));
let session = '';
let client;
/** The oldest page that is shown. */
let oldest;

async function post(path, parameters, signal) {
  const response = await fetch(`${path}?${new URLSearchParams(parameters)}`, { method: 'POST', headers: { 'x-session': session }, signal });
  if (response.status === 401) throw new LoggedOut();
  if (!response.ok) throw new Error(`${path} failed with status ${response.status}`);
  return response.json();
}

function itemOf({ value }) {
  const item = document.createElement('li');
  // Another user wrote this, so it must never be treated as HTML.
  item.textContent = `${value.from}: ${value.text}`;
  return item;
}

function prepend(page) {
  oldest = page;
  older.hidden = !page.before;
  inbox.prepend(...page.records.map(itemOf));
}

/** Shows the newest notifications, and then each new one. Returns if it may have missed any. */
async function follow() {
  // The token limits both the history and the stream to this user's key.
  const newest = await client.history(TOPIC, { last: PAGE_SIZE });
  inbox.replaceChildren();
  prepend(newest);

  const stream = client.stream(TOPIC, {
    lastEventId: newest.lastEventId,
    onGap: () => stream.close(),
    onState: (state) => {
      banner.hidden = state !== 'reconnecting';
    },
  });
  for await (const record of stream) inbox.append(itemOf(record));
}

async function showNotifications(user) {
  const loggedIn = await post('/login', { user });
  session = loggedIn.session;
  login.hidden = true;
  notify.hidden = false;
  status.textContent = `Logged in as ${user}`;

  client = new Client(loggedIn.brokers, {
    endUserToken: ({ signal }) => post('/token', {}, signal),
    // Keep reconnecting for as long as the page is open, for example while a laptop is offline.
    retry: { deadlineMs: Infinity, capMs: 10_000 },
  });
  for (;;) await follow();
}

function onSubmit(form, action) {
  form.addEventListener('submit', (event) => {
    event.preventDefault();
    action(event).catch((error) => {
      status.textContent = error.message;
    });
  });
}

onSubmit(login, (event) => showNotifications(event.submitter.value));
onSubmit(older, async () => {
  const shown = oldest;
  const page = await client.history(TOPIC, { last: PAGE_SIZE, before: shown.before });
  // A second click or a gap may have changed the list in the meantime.
  if (shown === oldest) prepend(page);
});
onSubmit(notify, async () => {
  await post('/notify', new FormData(notify));
  notify.elements.text.value = '';
});
