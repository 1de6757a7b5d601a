// The search of a whole topic by key, header and value: its form, its progress and its matches.

import { button, h, put, say } from './dom.js';
import { input, labelled, searchForm, showWarnings } from './form.js';
import { clock, count, counted } from './format.js';
import { members } from './json.js';
import { keyField, keyFilter } from './key.js';
import { onePartition, parsePlace } from './position.js';
import { preview } from './record.js';
import { scan } from './scan.js';
import { table } from './table.js';
import { bytesOf, hex, parseHex } from './value.js';

/** A page is full at this many matches, or at this many characters. */
const [PAGE_RECORDS_MAX, PAGE_TEXT_MAX] = [100, 8_000_000];
/** Failed partitions beyond this number are only counted. */
const FAILURES_SHOWN_MAX = 5;

/** @param {Topic} topic @param {AbortSignal} signal */
export function search(topic, signal) {
  const place = h('div');
  let replaced = new AbortController();
  let partitions = topic.partition_count;

  const comparison = h('select', { name: 'comparison' }, h('option', { value: 'key' }, 'Whole key'), h('option', { value: 'key_prefix' }, 'Key prefix'));
  const only = input('partition', { type: 'number', min: 0, placeholder: 'all' });
  const partition = labelled('Partition', only);
  const fields = h(
    'div.fields',
    keyField(),
    labelled('Match', comparison),
    labelled('Header condition', input('header', { placeholder: 'kind=order' }), 'NAME=TEXT, or NAME^=PREFIX. Case-sensitive.'),
    labelled('Value', input('value'), 'Text or bytes that the value contains. Case-sensitive.'),
    labelled('JSON field', input('pointer', { placeholder: '/customer/id' }), 'If set, this field must equal the text.'),
    partition,
    labelled('Start', input('from', { placeholder: 'first record' }), 'An offset such as 2:12503, or a time such as 14:30:00.'),
  );
  const ask = searchForm(
    'Search',
    async (given) => {
      const wanted = await parse(given, partitions);
      replaced.abort();
      replaced = new AbortController();
      put(place, results(topic, scan(topic, wanted), AbortSignal.any([signal, replaced.signal])));
    },
    fields,
  );

  /** Offers the partitions that were added meanwhile. @param {Topic} seen */
  function show(seen) {
    partitions = seen.partition_count;
    only.max = String(seen.partition_count - 1);
    partition.hidden = seen.partition_count === 1 && !only.value;
  }

  return { element: h('section.search', h('p.quiet', 'Brokers search the whole topic. A record must meet all conditions.'), ask, place), show };
}

/** Reads the form. Brokers check the condition. @param {(name: string) => string} given @param {number} partitions @returns {Promise<Search>} */
async function parse(given, partitions) {
  const [key, header, from, partition] = [given('key'), given('header').trim(), given('from').trim(), given('partition')];
  const [value, pointer] = [given('value'), given('pointer').trim()];
  if (!key && !header && !value) throw new Error('Enter a key, a header condition or a value.');
  if (pointer && !value) throw new Error('Enter the value that the JSON field must have.');

  /** @type {Filter[]} */
  const filters = [];
  if (key) filters.push(keyFilter(key, given('comparison') === 'key_prefix'));
  if (header) filters.push(condition(header.startsWith('header:') ? header : `header:${header}`));
  if (value) filters.push(pointer ? condition(`value:${pointer}=${value}`) : valueFilter(value));

  /** @type {Bound} */
  const start = from ? await parsePlace(from, partitions) : { from: '' };
  return { filters, from: start.from, partition: onePartition(start.partition, partition) };
}

/** @param {string} text @returns {Filter} */
const condition = (text) => ({ parameters: [['filter', text]] });

/** Brokers search values only for text, so bytes in hexadecimal are compared here, with the value as it is shown. @param {string} typed @returns {Filter} */
function valueFilter(typed) {
  const wanted = parseHex(typed);
  if (!wanted) return condition(`value*=${typed}`);

  /** @param {string} record */
  function accepts(record) {
    const { value, value_encoding: encoding } = members(record);
    const bytes = bytesOf(value, encoding);
    return bytes && wanted ? hex(bytes).includes(hex(wanted)) : value.includes(typed);
  }
  return { parameters: [], accepts };
}

/** Runs a scan, and shows its progress and one page of its matches. @param {Topic} topic @param {ReturnType<typeof scan>} scanner @param {AbortSignal} signal */
function results(topic, scanner, signal) {
  const page = matches(topic);
  const [bar, scanned] = [h('progress', { 'aria-label': 'Offsets scanned' }), h('span.quiet')];
  const [state, warnings] = [h('p', { role: 'status', tabindex: -1 }), h('div.warnings', { role: 'status' })];
  /** Set while the scan runs. @type {AbortController | undefined} */
  let running;
  const toggle = button('', { onclick: stopOrContinue });

  /** Returns no promise, because the button must stay usable while the scan runs. */
  function stopOrContinue() {
    if (running) running.abort();
    else run();
  }

  async function run() {
    running = new AbortController();
    const stopped = AbortSignal.any([signal, running.signal]);
    say(toggle, 'Stop');
    announce({ text: 'Searching…' });

    const outcome = await fillPage(stopped).then(summary, (error) => (stopped.aborted ? { text: 'Stopped.' } : explain(error)));
    running = undefined;
    say(toggle, 'Continue');
    announce(outcome);

    if (outcome.isFinal && document.activeElement === toggle) state.focus();
    toggle.hidden = Boolean(outcome.isFinal);
  }

  /** @param {AbortSignal} stopped */
  async function fillPage(stopped) {
    await scanner.prepare(stopped);
    drawProgress();

    // After a full page, the next match starts a new one.
    while (scanner.hasMore()) {
      const found = await scanner.step(page.capacity(), stopped);
      page.add(found);
      drawProgress();
      if (found.length && page.isFull()) return;
    }
  }

  function drawProgress() {
    const progress = scanner.progress();
    Object.assign(bar, { max: progress.total || 1, value: progress.scanned });
    say(scanned, `${count(progress.scanned)} of ${counted(progress.total, 'offset')} scanned`);
    showWarnings(warnings, describeFailures(scanner.failed()));
  }

  /** @returns {SearchOutcome} */
  function summary() {
    const found = counted(page.total(), 'matching record');
    if (scanner.hasMore()) return { text: `${found} so far. Continue to replace this page with the next.` };
    if (scanner.failed().length) return { text: `Incomplete: ${found} so far. Continue to retry the failed partitions.`, kind: 'warn' };
    if (page.total()) return { text: `Finished: ${found}.`, kind: 'good', isFinal: true };
    return { text: scanner.progress().total ? 'Finished: no record matches.' : 'There are no records to search from this start.', isFinal: true };
  }

  /** @param {SearchOutcome} outcome */
  function announce({ text, kind = '' }) {
    state.className = kind;
    say(state, text);
    // A bar without a value is animated, as if the search were running.
    if (!running && bar.position < 0) bar.value = 0;
  }

  run();
  return h('div.results', h('div.row', bar, scanned, toggle), state, warnings, page.element);
}

/** Explains why a search has stopped. @param {Failure} failure @returns {SearchOutcome} */
function explain({ status, message }) {
  // An automatic retry would keep taking the quota from the tenant's applications.
  if (status === 429) return { text: `Stopped by a rate limit, because every scanned record counts as read. Wait, then continue. The broker reported: ${message}`, kind: 'warn' };
  if (status === 422) return { text: `Invalid search: ${message.replace(/^filter: /, '')}`, kind: 'bad', isFinal: true };
  return { text: message, kind: 'bad' };
}

/** @param {ScanRange[]} failed */
function describeFailures(failed) {
  const texts = failed.slice(0, FAILURES_SHOWN_MAX).map(({ partition, failure }) => `Partition ${partition} could not be searched: ${failure}`);
  const others = failed.length - texts.length;
  return others ? [...texts, `${counted(others, 'more partition')} could not be searched.`] : texts;
}

/** One page of matches. A full page stays until there is a match for the next. @param {Topic} topic */
function matches(topic) {
  const [shown, range] = [table('Matches', ['Offset', 'Time', '~Key', '~Value'], true), h('p.quiet')];
  const element = h('div.pager', { hidden: true }, shown.element, range);
  /** @type {Cell[][]} */
  let rows = [];
  let [size, total] = [0, 0];

  const isFull = () => rows.length >= PAGE_RECORDS_MAX || size >= PAGE_TEXT_MAX;

  /** @param {Read[]} records */
  function add(records) {
    if (!records.length) return;
    if (isFull()) [rows, size] = [[], 0];

    for (const { partition, offset, at, text } of records) {
      const place = `${partition}:${offset}`;
      rows.push([place, { text: clock(at, true), sort: at }, ...preview(`Record ${place}`, text, at, topic)]);
      size += text.length;
    }
    total += records.length;

    shown.fill(rows);
    say(range, `Matches ${count(total - rows.length + 1)}–${count(total)}`);
    element.hidden = false;
  }

  return { element, add, isFull, capacity: () => PAGE_RECORDS_MAX - (isFull() ? 0 : rows.length), total: () => total };
}
