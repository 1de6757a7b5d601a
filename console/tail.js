// Records as they arrive, the newest first; or from an offset or a time on, in their order.

import { recall, remember } from './address.js';
import { every } from './api.js';
import { button, empty, h, put, say } from './dom.js';
import { newest, onward, STEP } from './feed.js';
import { input, remembered, report, searchForm, showWarnings } from './form.js';
import { count, counted, rate } from './format.js';
import { parsePlace } from './position.js';
import { cells, visibleText, whole } from './record.js';

/** People read no faster. */
const DRAW_MS = 250;

/** @param {Topic} topic @param {AbortSignal} signal @param {boolean} mayPublish */
export function tail(topic, signal, mayPublish) {
  const { name } = topic;
  /** @type {'live' | 'paused' | 'history'} */
  let mode = 'paused';
  /** @type {Feed} */
  let feed = newest(topic, '');
  /** Stops the requests of the current mode. */
  let stop = new AbortController();
  /** Why the page is not following the topic, although it should. */
  let failure = '';
  let [shownMax, arrived, speed, isDrawn] = [STEP, 0, 0, true];

  const only = input('partition', { type: 'number', min: 0, placeholder: 'Partition', 'aria-label': 'Partition', onchange: changePartition });
  const from = input('from', { placeholder: 'From offset or time', 'aria-label': 'From offset or time', size: 17, required: true });
  const jump = searchForm('Go', (given) => showHistory(given('from').trim()), from);
  const search = remembered(input('filter', { type: 'search', id: 'search', placeholder: 'Filter loaded records', 'aria-describedby': 'scope', oninput: draw }));
  const loaded = h('span');
  const scope = h('p.quiet', { id: 'scope', hidden: true }, 'This filter covers only the ', loaded, '. You can also ', h('a', { href: `#/topics/${name}/search` }, 'search the whole topic'), ' by key, header and value.');
  const toggle = button('', { onclick: () => (mode === 'live' ? pause() : goLive()) });
  const [state, warnings, nothing, outcome] = [h('p', { role: 'status' }), h('div.warnings'), h('div'), h('output')];
  const more = button('', { class: 'repeatable', onclick: () => report(outcome, showMore) });
  const foot = h('div.row', { hidden: true }, more, outcome);
  const rows = recordTable(topic, pause);

  /** Stops the current requests, and returns the signal for the next. */
  function renewSignal() {
    stop.abort();
    stop = new AbortController();
    return AbortSignal.any([signal, stop.signal]);
  }

  /** Starts over at the newest records, because any number may have arrived since the last ones. */
  function goLive() {
    const ended = renewSignal();
    const live = newest(topic, only.value);
    [mode, feed, shownMax, failure] = ['live', live, STEP, ''];
    from.value = '';
    remember({ from: '' });
    for (const output of [outcome, ...jump.querySelectorAll('output')]) report(output, async () => '');
    draw();

    every(1_000, ended, async () => {
      // A page that nobody sees reads nothing.
      const attempt = new AbortController();
      const stopped = AbortSignal.any([ended, attempt.signal]);
      document.addEventListener('visibilitychange', () => attempt.abort(), { signal: stopped });
      await live.watch(stopped, noteArrival).catch((error) => {
        if (!stopped.aborted) failure = error.message;
      });
      attempt.abort();
    });
  }

  /** @param {number} [records] */
  function noteArrival(records) {
    isDrawn = false;
    if (records === undefined) return;
    arrived += records;
    failure = '';
  }

  function pause() {
    if (mode !== 'live') return;
    stop.abort();
    mode = 'paused';
    describe();
  }

  /** @param {string} typed */
  async function showHistory(typed) {
    const start = await parsePlace(typed, topic.partition_count);
    if (start.partition !== undefined) {
      // The partition moves to its own field, where the user can change it.
      [only.value, from.value, only.hidden] = [String(start.partition), start.from, false];
      remember({ partition: only.value });
    }

    pause();
    feed = await onward(topic, only.value, start.from, renewSignal());
    [mode, shownMax] = ['history', Infinity];
    draw();
  }

  async function showMore() {
    pause();
    if (matching().length <= shownMax || mode === 'history') await feed.more(renewSignal());
    shownMax += STEP;
    draw();
  }

  function changePartition() {
    if (!only.reportValidity()) return;
    if (mode === 'history' && from.value) jump.requestSubmit();
    else goLive();
  }

  function matching() {
    const wanted = search.value.toLowerCase();
    return wanted ? feed.records.filter((record) => visibleText(record).includes(wanted)) : feed.records;
  }

  function draw() {
    isDrawn = true;
    const found = matching();
    const direction = mode === 'history' ? 1 : -1;
    rows.fill(found.slice(-shownMax).sort((one, other) => (one.at - other.at || one.offset - other.offset) * direction));

    scope.hidden = !search.value;
    say(loaded, counted(feed.records.length, 'loaded record'));
    const explanation = !found.length && feed.isLoaded && explainEmpty();
    if (nothing.textContent !== (explanation ? explanation.textContent : '')) put(nothing, explanation);
    showWarnings(warnings, feed.warning ? [feed.warning] : []);
    foot.hidden = !feed.hasMore() && found.length <= shownMax;
    say(more, mode === 'history' ? 'Next' : 'Show older');
    describe();
  }

  function explainEmpty() {
    if (search.value) return empty(`No loaded record matches “${search.value}”.`);
    if (feed.warning || feed.hasMore()) return empty('No records loaded so far.');
    if (mode === 'history') return empty('No records from this start on.');
    if (only.value) return empty(`Partition ${only.value} has no records.`);
    if (topic.partitions.some(({ log_start: first }) => first)) return empty('Retention or a purge has deleted all records.');
    return mayPublish ? empty('No records yet. Publish one here, or in a terminal:', `echo hello | pubsub publish ${name}`) : empty('No records yet.');
  }

  function describe() {
    const isBroken = mode === 'live' && failure;
    const what = { live: feed.isLoaded ? 'Live, newest first' : 'Connecting…', paused: 'Paused', history: 'History, oldest first' }[mode];
    const parts = [what, mode === 'live' && speed >= 0.1 && `${rate(speed)} records/s`, !foot.hidden && `${count(rows.count())} shown, more below`];
    state.className = isBroken ? 'bad' : 'quiet';
    say(state, isBroken ? `Not live, reconnecting: ${failure}` : parts.filter(Boolean).join(' · '));
    say(toggle, { live: 'Pause', paused: 'Resume', history: 'Back to live' }[mode]);
  }

  /** Offers the partitions that were added meanwhile. @param {Topic} seen */
  function show(seen) {
    topic = seen;
    only.max = String(seen.partition_count - 1);
    only.hidden = seen.partition_count === 1 && !only.value;
  }

  every(DRAW_MS, signal, async () => {
    speed += (arrived * (1_000 / DRAW_MS) - speed) / 8;
    arrived = 0;
    if (mode !== 'live') return;
    if (isDrawn) describe();
    else draw();
  });

  remembered(only);
  jump.className = 'inline';
  // With a start in the address, the form submits itself.
  if (recall('from')) draw();
  else goLive();
  return { element: h('section', h('div.row', toggle, only, jump, search), state, warnings, scope, rows.element, nothing, foot), show };
}

/** A table of records, whose rows are reused, and open to show the whole record. @param {Topic} topic @param {() => void} onopen */
function recordTable(topic, onopen) {
  const heads = ['Time', 'Offset', 'Key', 'Value'].map((name) => h('th', { scope: 'col' }, name));
  const body = h('tbody');
  const element = h('table.tail', { 'aria-label': 'Records', hidden: true }, h('thead', h('tr', ...heads)), body);
  /** @type {Map<Element, Read>} */
  const records = new Map();

  /** @param {Read[]} shown */
  function fill(shown) {
    for (const opened of body.querySelectorAll('.opened')) opened.remove();
    while (body.rows.length > shown.length) body.deleteRow(-1);
    while (body.rows.length < shown.length) body.append(h('tr', { tabindex: 0 }, ...heads.map(() => h('td'))));

    records.clear();
    for (const [at, record] of shown.entries()) {
      const row = body.rows[at];
      records.set(row, record);
      for (const [index, text] of cells(record).entries()) say(row.cells[index], text);
    }
    element.hidden = !shown.length;
    // The time of a record from another day has its date.
    element.classList.toggle('dated', shown.some((record) => cells(record)[0].includes(' ')));
  }

  /** @param {Event} event */
  function toggle({ target }) {
    const row = /** @type {Element} */ (target).closest('tr');
    const record = row && records.get(row);
    if (!record) return;
    onopen();
    if (row.nextElementSibling?.className === 'opened') row.nextElementSibling.remove();
    else row.after(h('tr.opened', h('td', { colspan: 4 }, whole(record, topic))));
  }

  body.addEventListener('click', (event) => event.detail < 2 && toggle(event));
  body.addEventListener('keydown', (event) => event.key === 'Enter' && toggle(event));
  return { element, fill, count: () => records.size };
}
