// Publish to and consume from a Pubsub cluster, from Node and from browsers.

export { Admin } from './admin.js';
export { Client } from './client.js';
export { Consumer } from './consumer.js';
export { MalformedAnswer, OutcomeUnknown, PartlyPublished, PubsubError, Refused, TakenOver, Unavailable } from './errors.js';
export { LoggedOut, MalformedResponse, PartiallyPublished } from './errors.js';
export { ExactNumber, JSON_NULL } from './json.js';
export { Producer } from './producer.js';
export { partitionOfKey } from './records.js';
export { RETRY } from './retry.js';
export { Stream } from './stream.js';
export { DeadLetter, DeadLetter as Dead, Release, Retry, Snooze } from './work.js';
// Keeps `import pubsub from 'pubsub-client'` working in code that is compiled to CommonJS.
export * as default from './index.js';

/**
 * @template [T=any]
 * @typedef {import('./records.js').ConsumerRecord<T>} ConsumerRecord
 */
/**
 * @template [T=any]
 * @typedef {import('./records.js').TakenRecord<T>} TakenRecord
 */
/**
 * @template [T=any]
 * @typedef {import('./worker.js').Job<T>} Job
 */
/**
 * @template [T=any]
 * @typedef {import('./stream.js').StreamEvent<T>} StreamEvent
 */
/**
 * @template [T=any]
 * @typedef {import('./pages.js').DelayedRecord<T>} DelayedRecord
 */
/**
 * @template [T=any]
 * @typedef {import('./pages.js').DeadLetterRecord<T>} DeadLetterRecord
 */
/**
 * @template [T=any]
 * @typedef {import('./pages.js').JobDetail<T>} JobDetail
 */
/**
 * @template [T=any]
 * @typedef {import('./history.js').History<T>} History
 */
/**
 * @template [T=unknown]
 * @typedef {import('./records.js').NewRecord<T>} NewRecord
 */
/**
 * @typedef {import('./pages.js').OpenJob} OpenJob
 * @typedef {import('./options.js').FormatOptions} FormatOptions
 * @typedef {import('./records.js').RecordOptions} RecordOptions
 * @typedef {import('./records.js').ConsumedRecord} ConsumedRecord
 * @typedef {import('./records.js').Delivery} Delivery
 * @typedef {import('./producer.js').ProducerOptions} ProducerOptions
 * @typedef {import('./consumer.js').ConsumerOptions} ConsumerOptions
 * @typedef {import('./stream.js').StreamOptions} StreamOptions
 * @typedef {import('./stream.js').StreamState} StreamState
 * @typedef {import('./gaps.js').Gap} Gap
 * @typedef {import('./history.js').HistoryOptions} HistoryOptions
 * @typedef {import('./worker.js').WorkOptions} WorkOptions
 * @typedef {import('./work.js').Verdict} Verdict
 * @typedef {import('./transport.js').Settings} Settings
 * @typedef {import('./tokens.js').TokenCallback} TokenCallback
 * @typedef {import('./admin.js').TokenRequest} TokenRequest
 * @typedef {import('./admin.js').TopicSettings} TopicSettings
 * @typedef {import('./admin.js').GroupSettings} GroupSettings
 */
