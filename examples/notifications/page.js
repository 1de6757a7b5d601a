// Shows a user's notifications, which come directly from the brokers.
import { Client } from '/client/index.js';

const SHOWN_MAX = 1_000;
const [login, notify, status, inbox] = ['login', 'notify', 'status', 'inbox'].map((id) => document.getElementById(id));
let session = '';

async function post(path, parameters, signal) {
  const response = await fetch(`${path}?${new URLSearchParams(parameters)}`, { method: 'POST', headers: { 'x-session': session }, signal });
  if (!response.ok) throw new Error(`${path} failed with status ${response.status}`);
  return response.json();
}

async function showNotifications(user) {
  const loggedIn = await post('/login', { user });
  session = loggedIn.session;
  login.hidden = true;
  notify.hidden = false;
  status.textContent = `Logged in as ${user}`;

  const client = new Client(loggedIn.brokers, {
    endUserToken: ({ signal }) => post('/token', {}, signal),
    // Keep reconnecting for as long as the page is open, for example while a laptop is offline.
    retry: { deadlineMs: Infinity, capMs: 10_000 },
  });

  // The token limits the stream to this user's key.
  for await (const { value } of client.stream('notifications')) {
    const item = document.createElement('li');
    // Another user wrote this, so it must never be treated as HTML.
    item.textContent = `${value.from}: ${value.text}`;
    inbox.append(item);
    if (inbox.childElementCount > SHOWN_MAX) inbox.firstElementChild.remove();
  }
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
onSubmit(notify, async () => {
  await post('/notify', new FormData(notify));
  notify.elements.text.value = '';
});
