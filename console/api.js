// Requests, with failover to other brokers.

import { toFailure } from './failure.js';
import { own, signIn } from './session.js';

let known = [own];
let last = own;

/** How long a broker may take to begin its answer. */
const LOOK_MS = 4_000;
/** The same for changes, searches and long lists. */
export const SLOW_MS = 15_000;
/** A broker sends an event at least every 5 s, so a longer silence is a dead connection. */
const STREAM_SILENCE_MS = 20_000;

/** Takes the addresses of all brokers. @param {string[]} bases */
export function learn(bases) {
  known = [...new Set([own, ...bases.map((base) => new URL(base).href)])];
}

/** Encodes a name for a path. URLs drop `.` and `..`, so these get a prefix. @param {string} name */
export const segment = (name) => encodeURIComponent(name).replace(/^\.\.?$/, '%1B$&');

export const isElsewhere = () => last !== own;

/** @param {string} path @param {RequestInit} request @param {number} within milliseconds */
async function send(path, request, within, base = last) {
  const silence = new AbortController();
  const timer = setTimeout(() => silence.abort(), within);
  const signal = request.signal ? AbortSignal.any([silence.signal, request.signal]) : silence.signal;
  const answer = await fetch(new URL(path, base), { ...request, signal, cache: 'no-store' }).catch(() => null);
  clearTimeout(timer);
  return answer;
}

/** Reads why a request was refused. @param {Response} answer */
const refusal = async (answer) => toFailure({ ...(await answer.json().catch(() => ({}))), status: answer.status });

/** @type {Look} */
export async function look(path, signal, headers = { accept: 'application/json' }, within = LOOK_MS) {
  let refused = toFailure({ detail: 'No broker responded.', status: 0 });
  for (const base of [last, ...known.filter((other) => other !== last)]) {
    const answer = await send(path, { headers, signal }, within, base);
    signal?.throwIfAborted();
    if (answer?.ok) {
      last = base;
      return answer;
    }
    if (answer) refused = await refusal(answer);
    if (answer?.status === 401 && base === own) signIn();
    // One that can't serve now may be cut off from the others.
    if (answer && answer.status !== 503) break;
  }
  throw refused;
}

/** @type {(path: string, signal?: AbortSignal, withinMs?: number) => Promise<any>} */
export const get = async (path, signal, withinMs) => (await look(path, signal, undefined, withinMs)).json();

/** Has a broker parse a position, a duration or a size. @param {Record<string, string>} query */
export const parsed = (query) => get(`ui/parse?${new URLSearchParams(query)}`);

/** A broker of the previous release does not say, so everything is offered. @type {Permitted} */
const UNKNOWN = { subject: null, administer: true, monitor: true, create: true, read: true, publish: true, manage: true };

/** Returns what the user may do. @type {(on?: { topic: string } | { group: string }, signal?: AbortSignal) => Promise<Permitted>} */
export const permitted = (on, signal) => get(`ui/permissions?${new URLSearchParams(on)}`, signal).catch((error) => (error.status === 404 ? UNKNOWN : Promise.reject(error)));

/** Sends a request with a body once. Returns null if no response arrives. @param {string} method @param {string} path @param {string | object} [body] */
async function submit(method, path, body) {
  // Finds a broker that answers.
  await look('livez');
  const json = typeof body === 'object' ? JSON.stringify(body) : body;
  const answer = await send(path, { method, headers: { 'content-type': 'application/json' }, body: json }, SLOW_MS);
  if (answer?.status === 401) signIn();
  if (answer && !answer.ok) throw await refusal(answer);
  return answer;
}

/** @type {Change} */
export async function change(method, path, body) {
  const answer = await submit(method, path, body);
  if (!answer) throw new Error('Connection lost. The change may have been applied: check before you retry.');
  return answer.json();
}

/** Returns an operation's preview as text, because parsing would round a schema's numbers before they are confirmed. @param {string | object} proposal */
export async function previewOf(proposal) {
  const answer = await submit('POST', 'admin/preview', proposal);
  if (!answer) throw toFailure({ detail: 'No broker responded.', status: 0 });
  return answer.text();
}

/** @type {Every} */
export async function every(ms, signal, work) {
  while (!signal.aborted) {
    // Each view reports its own failures.
    if (!document.hidden) await work().catch(() => {});
    await new Promise((done) => setTimeout(done, ms));
  }
}

/** Reads events over `fetch`, which unlike EventSource can say where to go on at another broker. @type {Follow} */
export async function* follow(path, last, signal) {
  const silence = new AbortController();
  const answer = await look(path, AbortSignal.any([signal, silence.signal]), { accept: 'text/event-stream', ...(last && { 'last-event-id': last }) }, SLOW_MS);
  const reader = /** @type {ReadableStream<Uint8Array>} */ (answer.body).getReader();
  const decoder = new TextDecoder();
  let rest = '';
  for (;;) {
    const timer = setTimeout(() => silence.abort(), STREAM_SILENCE_MS);
    const chunk = await reader.read().catch(() => undefined);
    clearTimeout(timer);
    signal.throwIfAborted();
    if (!chunk) throw new Error('The connection was lost.');
    if (chunk.done) return;

    const events = (rest + decoder.decode(chunk.value, { stream: true })).split('\n\n');
    rest = events.pop() ?? '';
    yield events.flatMap(parseEvent);
  }
}

/** @param {string} text @returns {StreamEvent | []} */
function parseEvent(text) {
  const dataAt = text.indexOf('\ndata: ');
  if (dataAt < 0) return [];
  const field = (/** @type {RegExp} */ pattern) => pattern.exec(text.slice(0, dataAt))?.[1] ?? '';
  // Each line of a value is a line of data.
  const data = text.slice(dataAt + '\ndata: '.length).replaceAll('\ndata: ', '\n');
  return { kind: field(/^event: (.*)/m), id: field(/^id: (.*)/m), data };
}
