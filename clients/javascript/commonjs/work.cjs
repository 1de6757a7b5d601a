'use strict';

const { OutcomeUnknown, Refused } = require('./errors.cjs');
const { MILLISECONDS, TEXT, WHOLE, checked, segment, shown } = require('./options.cjs');
const { fromTaken } = require('./records.cjs');




const ANSWER_SLACK_MS = 5_000;
const REASON_MAX = 256;
const DELAY = [(value) => Number(value) >= 0 && Number(value) <= 86_400_000, 'a number of milliseconds, a day at most'];
const RECEIPTS = [(value) => typeof value === 'object' && Symbol.iterator in value, 'a list of records'];
const VERDICT = { done: RECEIPTS, retry: RECEIPTS, dead: RECEIPTS, renew: RECEIPTS, back: RECEIPTS, reason: TEXT, delayMs: DELAY };
const WAIT = [(value) => MILLISECONDS[0](value) && Number(value) <= 55_000, 'a number of milliseconds, 55000 at most'];
const TAKE = { maxRecords: WHOLE, waitMs: WAIT };

class Retry extends Error {
  constructor(reason, when = {}) {
    super(reason);
    this.name = 'Retry';
    this.delayMs = checked('Retry', when, { delayMs: DELAY }).delayMs;
  }
}

class Dead extends Error {
  constructor(reason) {
    super(reason);
    this.name = 'Dead';
  }
}

function failed(receipt, error) {
  const reason = (error instanceof Error ? error.message || error.name : String(error)) || 'no reason was given';
  if (error instanceof Dead) return { dead: [receipt], reason };
  return { retry: [receipt], reason, delayMs: error instanceof Retry ? error.delayMs : undefined };
}

class Work {
  #group;
  #consumer;
  ackWaitMs = 0;

  constructor(transport, topic, group, consumer) {
    segment('topic', topic);
    segment('group', group);
    this.transport = transport;
    this.topic = topic;
    this.#group = group;
    this.#consumer = consumer;
  }

  fork() {
    return new Work(this.transport.fork(), this.topic, this.#group, this.#consumer);
  }

  async take(options, said = {}) {
    const { maxRecords = 1, waitMs = 15_000 } = checked('take', options, TAKE);
    const asked = performance.now();
    const body = { consumer_id: this.#consumer, max_records: maxRecords, timeout_ms: Math.round(waitMs), ...toWire(said) };
    const reply = await this.#ask('/take', body, { patienceMs: waitMs + ANSWER_SLACK_MS });
    const { records, refused = [], ack_wait_ms: ackWaitMs } = this.transport.parse(reply);
    this.ackWaitMs = Number(ackWaitMs);
    this.sayExpired(refused);
    if (records.length === 0 && performance.now() - asked < waitMs / 2) {
      await this.transport.passOver(reply.broker);
    }
    return records.map((/** @type {any} */ record) => fromTaken(this.topic, record));
  }

  async ack(said, limits) {
    const body = toWire(said);
    const lists = [body.done, body.retry, body.dead, body.renew, body.back];
    if (lists.some((receipts) => receipts?.length)) await this.#ask('/ack', body, limits);
  }

  sayExpired(receipts) {
    for (const receipt of receipts) {
      const [partition, offset] = receipt.split(':');
      this.say(`record ${offset} of partition ${partition} was handed out again, or set aside, before it was said what became of it`);
    }
  }

  say(line) {
    this.transport.settings.log(`pubsub: group ${this.#group}, topic ${this.topic}: ${line}`);
  }

  async #ask(path, more, limits) {
    try {
      return await this.transport.send({ method: 'POST', path, body: { topic: this.topic, group_id: this.#group, ...more }, ...limits });
    } catch (error) {
      throw error instanceof OutcomeUnknown && error.cause instanceof Refused ? error.cause : error;
    }
  }
}

function toWire(said) {
  const { done, retry, dead, renew, back, reason, delayMs } = checked('ack', said, VERDICT);
  return {
    done: done && receiptsOf(done),
    retry: retry && receiptsOf(retry),
    dead: dead && receiptsOf(dead),
    renew: renew && receiptsOf(renew),
    back: back && receiptsOf(back),
    reason: reason && new TextDecoder().decode(new TextEncoder().encode(reason.slice(0, REASON_MAX))),
    delay_ms: delayMs === undefined ? undefined : Math.round(delayMs),
  };
}

function receiptsOf(records) {
  return Array.from(records, (record) => {
    const receipt = typeof record === 'string' ? record : record?.receipt;
    if (typeof receipt !== 'string') throw new TypeError(`${shown(record)} is no record that was taken, nor its receipt`);
    return receipt;
  });
}
exports.WAIT = WAIT;
exports.Retry = Retry;
exports.Dead = Dead;
exports.failed = failed;
exports.Work = Work;
