// The application's backend. It logs users in, requests their tokens, and publishes. It holds no connection to a browser.
import { createHmac, randomBytes, timingSafeEqual } from 'node:crypto';
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
// In your own project, install the package and import 'pubsub-client'.
import { Client } from '../../clients/javascript/src/index.js';

const TOPIC = 'notifications';
const USERS = ['ann', 'bob'];
const TEXT_LENGTH_MAX = 500;
const SESSION_KEY = randomBytes(32);
const { PUBSUB_BROKERS = '', PORT = '3000', TOKEN_TTL_MS = '60000' } = process.env;

// The client finds the backend's own credential in PUBSUB_TOKEN.
const brokers = PUBSUB_BROKERS.split(',');
const client = new Client(brokers);
const producer = client.producer(TOPIC);

/** @param {string} user */
const sessionOf = (user) => createHmac('sha256', SESSION_KEY).update(user).digest('hex');

/** Returns the user who is logged in, if any. @param {import('node:http').IncomingMessage} request */
function userOf(request) {
  const given = Buffer.from(String(request.headers['x-session']));
  return USERS.find((user) => {
    const expected = Buffer.from(sessionOf(user));
    return given.length === expected.length && timingSafeEqual(given, expected);
  });
}

/**
 * Returns the status and the JSON body of the response to a POST request.
 * @param {URL} url
 * @param {string | undefined} user
 * @returns {Promise<[number, object]>}
 */
async function post({ pathname, searchParams }, user) {
  if (pathname === '/login') {
    // A real application checks a password here.
    const name = searchParams.get('user') ?? '';
    return USERS.includes(name) ? [200, { session: sessionOf(name), brokers }] : [401, { error: 'unknown user' }];
  }
  if (!user) return [401, { error: 'log in first' }];

  if (pathname === '/token') {
    // The key comes from the session, never from the request: it decides what the browser can read.
    return [200, await client.admin.createToken(TOPIC, { subject: user, keys: [user], ttl_ms: Number(TOKEN_TTL_MS) })];
  }

  if (pathname === '/notify') {
    const [to, text] = [searchParams.get('to') ?? '', searchParams.get('text') ?? ''];
    if (!USERS.includes(to) || text.length > TEXT_LENGTH_MAX) return [400, { error: 'unknown recipient, or the text is too long' }];
    return [200, await producer.publish({ from: user, text }, { key: to })];
  }
  return [404, { error: 'not found' }];
}

/** Returns the path of the page, its script or a module of the client. @param {string} pathname */
function fileOf(pathname) {
  if (pathname === '/') return 'index.html';
  if (pathname === '/page.js') return 'page.js';
  return /^\/client\/\w+\.js$/.test(pathname) ? pathname.replace('/client', '../../clients/javascript/src') : undefined;
}

/** @param {import('node:http').IncomingMessage} request @returns {Promise<[number, string, string | Buffer]>} */
async function respond(request) {
  const url = new URL(request.url ?? '/', 'http://localhost');
  if (request.method === 'POST') {
    const [status, body] = await post(url, userOf(request));
    return [status, 'application/json', JSON.stringify(body)];
  }

  const file = fileOf(url.pathname);
  if (!file) return [404, 'text/plain', 'not found'];
  return [200, file.endsWith('.js') ? 'text/javascript' : 'text/html', await readFile(new URL(file, import.meta.url))];
}

const server = createServer(async (request, response) => {
  try {
    const [status, type, body] = await respond(request);
    response.writeHead(status, { 'content-type': type, 'cache-control': 'no-store' }).end(body);
  } catch (error) {
    console.error(error);
    response.writeHead(500).end();
  }
});
server.listen(Number(PORT), '127.0.0.1', () => console.log(`Open http://127.0.0.1:${PORT}/ in two tabs, and log in as ann and as bob.`));
