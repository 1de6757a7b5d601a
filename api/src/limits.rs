//! Every limit of the system, with its unit and its reason.

/// Maximum length of a topic name, in bytes. As in other message brokers, the limit is low enough
/// for the name plus a suffix to be a valid file name.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Maximum length of a group id or consumer id, in bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 255;
/// Maximum length of an instance id, in bytes. Instance ids distinguish consumers that share a
/// consumer id.
pub const INSTANCE_BYTES_MAX: usize = 64;
/// Maximum size of a record (key, headers and value together) in a topic that sets no limit, in
/// bytes.
pub const RECORD_BYTES_MAX: usize = 1 << 20;
/// The highest value that a topic's `max_record_bytes` setting can have.
pub const LARGE_RECORD_BYTES_MAX: usize = 10 << 20;
/// Maximum combined size of a record's key and headers, in bytes. They have their own limit because
/// readers must parse them, and because JSON escaping can make a key six times as long.
pub const KEY_AND_HEADERS_BYTES_MAX: usize = RECORD_BYTES_MAX;
/// Maximum value of `max.message.bytes`. Like Kafka's default, it includes 12 bytes for a batch's
/// offset and length.
pub const KAFKA_MESSAGE_BYTES_MAX: i64 = (10 << 20) + 12;
/// Maximum length of the value of a Kafka topic setting, in bytes. It is large enough for a list of
/// throttled replicas. The value is stored in every image.
pub const KAFKA_SETTING_BYTES_MAX: usize = 32_000;
/// Maximum size of an ordinary record batch, in bytes. A replication request can always hold at
/// least one such batch.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a batch in a topic that allows large records, in bytes. The limit is high enough
/// for the largest allowed record after JSON escaping, and low enough for the batch to fit in a
/// request body.
pub const LARGE_BATCH_BYTES_MAX: usize = BODY_BYTES_MAX;
/// Maximum number of records in one batch.
pub const BATCH_RECORDS_MAX: usize = 10_000;
/// Maximum size of a request body on the client port, in bytes. It allows for one batch and its
/// JSON overhead.
pub const BODY_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a request body that the discovery service reads, in bytes. A body describes a
/// single broker endpoint, which needs far less.
pub const DISCOVERY_BODY_BYTES_MAX: usize = 16 << 10;
/// Maximum number of brokers that the discovery service tracks. The service keeps one connection
/// and one short string for each broker.
pub const DISCOVERY_BROKERS_MAX: usize = 256;
/// Maximum length of a URL or host name that the discovery service accepts, in bytes.
pub const DISCOVERY_ADDRESS_BYTES_MAX: usize = 2_048;
/// Maximum number of partitions in one topic.
pub const PARTITIONS_MAX: u32 = 1_000;
/// Maximum replication factor.
pub const REPLICATION_FACTOR_MAX: u32 = 9;

/// Returns the default for the minimum number of in-sync replicas that a topic needs to accept
/// writes. It is the replication factor minus one, but at least 1 and at most 2.
pub const fn min_isr_default(replication_factor: u32) -> u32 {
    if replication_factor >= 3 { 2 } else { 1 }
}

/// Maximum number of topics that one request creates.
pub const TOPICS_BATCH_MAX: usize = 1_000;
/// Maximum number of partitions that one request creates across all its topics. The number is
/// limited because the resulting metadata change is sent to every broker in a single message.
pub const BATCH_PARTITIONS_MAX: u64 = 10_000;
/// Maximum size of a topic's `owner` value as JSON, in bytes. The size is limited because the value
/// is stored in every version of the cluster metadata.
pub const OWNER_BYTES_MAX: usize = 4_096;
/// Maximum JSON nesting depth of a topic's `owner` value. The value is nested further when it is
/// stored in the cluster metadata, and the total must stay within the depth limit of JSON parsers.
pub const OWNER_DEPTH_MAX: usize = 16;
/// Maximum size of a topic's schema as compact JSON, in bytes. It is part of the cluster metadata.
pub const SCHEMA_BYTES_MAX: usize = 32 << 10;
/// Maximum JSON nesting depth of a topic's schema, for the same reason as [`OWNER_DEPTH_MAX`].
pub const SCHEMA_DEPTH_MAX: usize = 64;
/// Maximum number of records in one poll response.
pub const POLL_RECORDS_MAX: u32 = 1_000;
/// Maximum timeout of a long poll, in milliseconds.
pub const POLL_TIMEOUT_MS_MAX: u64 = 60_000;
/// Maximum time that a long poll actually waits, in milliseconds. Many proxies time out after a
/// minute.
pub const POLL_WAIT_MS_MAX: u64 = 55_000;
/// Maximum payload of one poll response, in bytes. A response can always hold one record, whatever
/// its size.
pub const POLL_BYTES_MAX: usize = 4 << 20;
/// Maximum total size of the large request bodies that one broker holds at a time, in bytes. Above
/// it, clients wait or get 503. Parsing needs several times as much memory.
pub const BODIES_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a request body that counts as small, in bytes. Part of the memory budget is
/// reserved for small requests. Consumers can therefore commit offsets even when uploads, or
/// publishes that wait for a leader, fill the rest of the budget.
pub const SMALL_BODY_BYTES_MAX: usize = 4 << 10;
/// Maximum number of records in one JSON document. The number is limited in addition to the
/// document's size, because a parsed record takes more memory than its text.
pub const JSON_RECORDS_MAX: usize = 100_000;
/// Maximum number of elements and member names in a JSON body, except in the values of records. A
/// decoded one takes up to 200 bytes.
pub const JSON_ELEMENTS_MAX: usize = 200_000;
/// The same limit for the progress of queues, whose ranges are decoded into a few bytes each.
pub const PROGRESS_ELEMENTS_MAX: usize = 1_000_000;
/// Maximum number of records with their own idempotency keys in one request.
pub const KEYED_RECORDS_MAX: usize = 1_000;
/// How long a client may go without reading any of a pending response, in milliseconds. Its
/// connection is then closed, which frees its resources, such as a stream slot.
pub const STALLED_MS_MAX: u32 = 300_000;
/// Maximum size of the records that wait to be appended on one broker, in bytes. Above it,
/// publishers get 503 and must retry.
pub const INFLIGHT_BYTES_MAX: usize = 64 << 20;
/// A leader can delay an append in order to combine the records of several publishers into one
/// batch. It stops waiting once it has collected this many bytes for one partition, because larger
/// batches bring no further benefit.
pub const GATHER_BYTES_MAX: usize = 256 << 10;
/// Maximum number of idempotent producers that a replica tracks in one partition. The least
/// recently active producers are evicted first. At this limit, the producer state uses about 1 MiB
/// of memory.
pub const PRODUCERS_MAX: usize = 4_096;
/// Maximum number of idempotent producers across all replicas of a broker. A producer counts once
/// for each partition that it writes to. At this limit, the producer state uses about 60 MiB of
/// memory, or twice as much if every producer has written several batches.
pub const BROKER_PRODUCERS_MAX: usize = 250_000;
/// Number of committed batches that are remembered for each producer, so that a retried batch gets
/// its original offset in the response.
pub const PRODUCER_BATCHES_MAX: usize = 5;
/// Maximum number of groups in a topic's `retention_groups`. Each leader of the topic regularly asks
/// for the offsets of every one.
pub const RETENTION_GROUPS_MAX: usize = 32;
/// Maximum length of an idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// How long idempotency keys are remembered in a topic that sets no window, in milliseconds.
pub const DEDUP_WINDOW_MS_DEFAULT: u32 = 120_000;
/// Maximum value of `dedup_window_ms`: 7 days.
pub const DEDUP_WINDOW_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// Memory limit for the idempotency keys of all replicas of a broker, in bytes. Above it, the topic
/// that uses the most memory loses its oldest keys.
pub const DEDUP_BYTES_MAX: usize = 64 << 20;
/// Maximum length of a `traceparent` or `tracestate` header that is copied into records, in bytes.
/// The W3C Trace Context standard asks implementations to propagate at least this many bytes.
pub const TRACE_HEADER_BYTES_MAX: usize = 512;
/// Maximum size of a request body between brokers, in bytes. Larger control messages are split into
/// pieces.
pub const MESSAGES_BYTES_MAX: usize = 32 << 20;
/// Size of each piece when a large control message between brokers is split, in bytes. A piece is
/// small enough to be transferred well within the request timeout.
pub const PIECE_BYTES: usize = 4 << 20;
/// Maximum number of pieces into which a control message between brokers can be split. Together,
/// the pieces can hold more than [`METADATA_BYTES_MAX`], because a cluster that predates that limit
/// may have more metadata.
pub const PIECES_MAX: usize = 64;
/// Maximum number of requests that wait in a task's inbox.
pub const INBOX_MAX: usize = 4_096;
/// Maximum size of one replication request between two brokers, in bytes. A batch that exceeds this
/// limit by itself is still sent.
pub const REPLICATE_BYTES_MAX: usize = 4 << 20;
/// A leader sends no further replication request to a broker while this many bytes of records are
/// in flight to it.
pub const WINDOW_BYTES: usize = 8 << 20;
/// Maximum number of replication requests that are in flight from one broker to another.
pub const WINDOW_REQUESTS_MAX: usize = 32;
/// Maximum size of the recent batches that a leader keeps in memory for one partition's followers,
/// in bytes. Batches that are not committed yet may exceed it.
pub const TAIL_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the recent batches in memory across all partitions of a broker, in bytes. Above
/// it, followers are served from disk.
pub const TAILS_BYTES_MAX: usize = 16 << 20;
/// Maximum number of writes that are queued for the store's writer. When the queue is full, callers
/// wait.
pub const STORE_QUEUE_MAX: usize = 1_024;
/// The store combines queued writes into one database transaction, and stops adding writes once the
/// transaction has this many bytes. The limit keeps the write-ahead log from growing.
pub const STORE_GROUP_BYTES_MAX: usize = 16 << 20;
/// Number of read-only database connections that the store opens. Each connection may block one
/// thread while it reads.
pub const STORE_READERS: usize = 3;
/// Maximum number of keys that one round of compaction tracks. That many keys use about 50 MiB of
/// memory. A log with more keys needs several rounds.
pub const COMPACTION_KEYS_MAX: usize = 1 << 20;
/// Number of unsaved key index entries at which a broker saves them to disk. That many entries use
/// about 15 MiB of memory. Until they are saved, an index that has nearly caught up with its log
/// may keep adding entries, up to twice this number in total.
pub const KEY_INDEX_UNSAVED_MAX: usize = 1 << 18;
/// Maximum length of a key that can be looked up, in bytes. In base64, such a key fits in the
/// headers of an HTTP/2 request.
pub const LOOKUP_KEY_BYTES_MAX: usize = 8 << 10;
/// Number of cluster events that each broker keeps. This is enough for about one hour of events in
/// a busy cluster, or for the creation of several thousand topics.
pub const EVENTS_MAX: u64 = 10_000;
/// Maximum number of events that are reported for one change of the cluster metadata. Any further
/// events of that change are counted, but not reported individually.
pub const EVENTS_PER_IMAGE_MAX: usize = 2_000;
/// Maximum number of cluster events in one response.
pub const EVENTS_LIST_MAX: u32 = 1_000;
/// Maximum number of event streams that a broker serves at once. Each holds a connection.
pub const EVENT_STREAMS_MAX: usize = 64;
/// Maximum number of record streams that a broker of 0.3.0 serves at once.
pub const STREAMS_MAX: usize = 256;
/// Default of the broker's `--max-streams`. That many streams fit into the chart's memory limit.
pub const STREAMS_DEFAULT: usize = 16_384;
/// A reader of a selector gets no further topic once it has this many partitions.
pub const SELECTED_PARTITIONS_MAX: usize = 1_000;
/// Maximum size of the records that a stream sends in one chunk, in bytes. A chunk can always hold
/// one record, whatever its size.
pub const STREAM_PIECE_BYTES: usize = 256 << 10;
/// A replication request has one item for each partition that it covers. This is the maximum size
/// of such an item without its batches, in bytes.
pub const REPLICATE_ITEM_BYTES: usize = 64;
/// Maximum size of a replication request's body, in bytes. It allows for a full request, or for a
/// single batch of the largest size.
pub const REPLICATE_BODY_BYTES_MAX: usize = REPLICATE_BYTES_MAX + LARGE_BATCH_BYTES_MAX;
/// Maximum size of one disk read for a lagging follower, in bytes. A read can always return one
/// batch, whatever its size.
pub const LOAD_BYTES_MAX: usize = 1 << 20;
/// Maximum number of partitions that a leader reads from disk at the same time for one follower
/// broker. A completed read still counts toward the limit until its records have been sent.
pub const LOADS_MAX: usize = 4;
/// Number of committed image changes that are kept to bring lagging brokers up to date. A broker
/// that is further behind gets the whole image.
pub const IMAGE_DELTAS_MAX: usize = 32;
/// Maximum size of the metadata of all topics, in bytes of JSON. Above it, no topic can be added.
/// Every broker keeps all metadata, and writes it at each change.
pub const METADATA_BYTES_MAX: usize = 24 << 20;
/// Number of partitions of the internal topic for consumer groups. It is fixed for the life of a
/// cluster.
pub const GROUP_PARTITIONS: u32 = 8;
/// Name of the internal topic of consumer groups.
pub const GROUPS_TOPIC: &str = "__groups";
/// Name of the internal topic of delayed records.
pub const DELAY_TOPIC: &str = "__later";
/// Number of partitions of the internal topic for delayed records. It is fixed for the life of a
/// cluster.
pub const DELAY_PARTITIONS: u32 = 8;
/// Maximum delay of a publish, in milliseconds: 30 days.
pub const DELAY_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// Maximum number of pending batches of delayed records in one partition of the internal topic.
/// Above this limit, the largest publishers get 503. For each pending batch, the leader keeps
/// the due time, destination and id in memory, which takes about 260 bytes.
pub const DELAY_WAITING_MAX: usize = 500_000;
/// Further pending batches for the topics that did not fill the partition. A topic can use them
/// while it has fewer batches than are left.
pub const DELAY_RESERVE: usize = 100_000;
/// Maximum size of a batch of delayed records, in bytes. The batch is stored as a single record of
/// the internal topic, so the limit leaves space for the framing around it.
pub const DELAY_BATCH_BYTES_MAX: usize = BATCH_BYTES_MAX - 1_024;
/// Maximum size of a delayed batch that holds one large record, in bytes. A restore sends such a
/// batch in a single request, so its Base64 encoding must fit in a request body.
pub const DELAY_LARGE_BATCH_BYTES_MAX: usize = BODY_BYTES_MAX / 4 * 3 - 1_024;
/// A partition of the internal topic for delayed records may grow to twice the size of its pending
/// records plus this many bytes. When the partition grows larger, the oldest pending records are
/// moved to the end of the log. The log is then trimmed up to the first pending record that
/// remains.
pub const DELAY_LOG_SPARE_BYTES: u64 = 4 << 20;
/// The log of delayed records is trimmed once it starts with this many bytes of records that are no
/// longer pending.
pub const DELAY_CUT_BYTES: u64 = 256 << 10;
/// Maximum number of batches of delayed records that the scheduler handles at once. It either
/// delivers them to their destination, or moves them to the end of their `__later` partition.
pub const DELAY_DELIVERY_REQUESTS_MAX: usize = 1_000;
/// Maximum number of bytes of delayed records that the scheduler handles at once. It either
/// delivers them, or moves them to the end of their `__later` partition. One batch is always
/// allowed, whatever its size.
pub const DELAY_DELIVERY_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of destination partitions that one partition of `__later` delivers to
/// concurrently. Deliveries to further destinations wait.
pub const DELAY_DELIVERIES_MAX: usize = 32;
/// Maximum number of batches of delayed records that are cancelled in one commit. A large
/// cancellation is split into several commits, so that it does not block deliveries.
pub const DELAY_CANCEL_MAX: usize = 2_000;
/// Maximum number of records in one page of a list of delayed records.
pub const DELAY_LIST_MAX: u32 = 1_000;
/// Version of the messages between brokers.
pub const PROTO: u16 = 1;
/// Default session timeout of a group member, in milliseconds. A member that sends no request for
/// this long loses its partitions.
pub const GROUP_SESSION_MS: u64 = 10_000;
/// Minimum session timeout that a member may request, in milliseconds. Kafka clients request their
/// own timeout.
pub const GROUP_SESSION_MS_MIN: u64 = 6_000;
/// Maximum session timeout that a member may request, in milliseconds.
pub const GROUP_SESSION_MS_MAX: u64 = 1_800_000;
/// Maximum size of a group's membership, in bytes. It is stored as one record of the internal
/// topic.
pub const GROUP_RECORD_BYTES_MAX: usize = RECORD_BYTES_MAX;
/// Approximate overhead of a record in the internal topic for groups, beyond its key and value, in
/// bytes.
pub const GROUP_RECORD_FRAME_BYTES: usize = 64;
/// A partition of the internal topic for groups may grow to twice the size of its current state
/// plus this many bytes. When the partition grows larger, the coordinator writes a snapshot and
/// deletes the older records. This many bytes hold about two thousand offset commits, which a new
/// coordinator can replay quickly.
pub const GROUP_LOG_SPARE_BYTES: usize = 256 << 10;
/// Maximum number of control messages that are queued for one peer. Further messages are dropped,
/// and the state machines resend them. When a broker rejoins the cluster, one message is sent for
/// each of its partitions. To allow for that burst, the limit is as large as the peer's inbox.
pub const MESSAGES_MAX: usize = INBOX_MAX;
/// Maximum nesting depth of a JSON value. It is low enough that parsers with a recursion limit can
/// still read the value when it is nested in a poll response.
pub const JSON_DEPTH_MAX: usize = 100;
/// Default timeout of a publish, in milliseconds. The timeout is longer than a leader failover
/// takes.
pub const PUBLISH_TIMEOUT_MS_DEFAULT: u64 = 10_000;
/// Maximum timeout that a publish or an admin request may ask for, in milliseconds.
pub const REQUEST_TIMEOUT_MS_MAX: u64 = 60_000;
/// Timeout for receiving a request's body, in milliseconds. The timeout ensures that the buffer of
/// a stalled client is freed.
pub const BODY_TIMEOUT_MS: u64 = 30_000;
/// How many bytes of an oversized body are still read and discarded, so that the client gets the
/// error response instead of a broken connection.
pub const BODY_DISCARDED_MAX: usize = 64 << 20;
/// Maximum size of the response to a request that one broker sends to another, such as a fetch, in
/// bytes. It is large enough for a full poll response plus one batch of the largest size.
pub const PEER_RESPONSE_BYTES_MAX: usize = POLL_BYTES_MAX + LARGE_BATCH_BYTES_MAX + (1 << 20);
/// Maximum size of the body of a frame on a link between brokers, in bytes. Brokers of older
/// releases accept only the size of the largest client request plus a header. Only frames that
/// carry large batches exceed that older limit.
pub const LINK_BODY_BYTES_MAX: usize = PEER_RESPONSE_BYTES_MAX;
/// Maximum number of one group's jobs in one partition that are in flight or being dead-lettered.
/// Waiting jobs count too, once [`WORK_SHARED_WEIGHT_MAX`] is used up.
pub const WORK_OPEN_MAX: usize = 10_000;
/// A queue's `max_in_flight` raises [`WORK_OPEN_MAX`] for jobs in flight up to this number, which is
/// the limit of Amazon SQS.
pub const WORK_IN_FLIGHT_MAX: u32 = 120_000;
/// Maximum number of records in one partition that a work queue holds back because an earlier
/// record with the same key is unfinished, once [`WORK_SHARED_WEIGHT_MAX`] is used up. Above this
/// limit, all later records of the partition wait too, whatever their key.
pub const WORK_HELD_MAX: usize = 100_000;
/// A fair queue looks for further keys until this many keys of a partition wait for their turn.
pub const WORK_TURNS_MAX: usize = 50_000;
/// A work queue's coordinator scans a partition for more jobs when fewer than this many known jobs
/// are ready for delivery.
pub const WORK_AHEAD_MIN: usize = 1_000;
/// Maximum number of records that one peek returns. A peek is the request with which a work queue's
/// coordinator scans a partition for new jobs.
pub const WORK_PEEK_RECORDS: usize = 2_000;
/// Approximate number of bytes that a work queue's coordinator reads in one scan of a partition for
/// new jobs. See also [`WORK_PEEK_RECORDS`].
pub const WORK_PEEK_BYTES: usize = 1 << 20;
/// The size of an *entry*, the unit of the memory of work queues, in bytes.
pub const WORK_ENTRY_BYTES: usize = 40;
/// Number of entries that one coordinator has for all its work queues: 16 MB. Once it has used these
/// and the shared ones, a partition is scanned only after all of its known jobs have been delivered.
pub const WORK_WEIGHT_MAX: usize = 400_000;
/// Number of further entries that the coordinators of one broker share: 200 MB.
pub const WORK_SHARED_WEIGHT_MAX: usize = 5_000_000;
/// Default number of failed attempts after which a job is dead-lettered.
pub const WORK_ATTEMPTS_DEFAULT: u32 = 10;
/// Default time after which an unacknowledged job is redelivered, in milliseconds.
pub const WORK_ACK_WAIT_MS_DEFAULT: u64 = 30_000;
/// Default delay before a job that failed once is redelivered, in milliseconds.
pub const WORK_RETRY_MS: u64 = 1_000;
/// Default upper limit of a job's retry delay, in milliseconds. The delay grows with each further
/// failure of the job.
pub const WORK_RETRY_MS_MAX: u64 = 600_000;
/// Maximum delay of a group's backoff, in milliseconds: one day.
pub const WORK_BACKOFF_MS_MAX: u64 = 86_400_000;
/// Maximum delay of a retry or a snooze that a worker may request, in milliseconds: 365 days.
pub const WORK_DELAY_MS_MAX: u64 = 365 * 86_400_000;
/// Maximum value of a work queue's `rate_limit` setting, in jobs per period.
pub const WORK_RATE_LIMIT_MAX: u32 = 1_000_000;
/// Default period of a work queue's rate limit, in milliseconds.
pub const WORK_RATE_PERIOD_MS_DEFAULT: u64 = 1_000;
/// Maximum period of a work queue's rate limit, in milliseconds: one day.
pub const WORK_RATE_PERIOD_MS_MAX: u64 = 86_400_000;
/// Maximum number of ranges of finished offsets, over all partitions of a work queue, up to which
/// undelivered jobs can be cancelled. Such a job is remembered as a range until all jobs before it
/// are finished. The limit applies once [`WORK_SHARED_WEIGHT_MAX`] is used up.
pub const WORK_CANCEL_RANGES_MAX: usize = 50_000;
/// Maximum number of ranges of cancelled jobs that a work queue remembers per partition, to keep them
/// out of replays. Beyond it, the oldest ranges are joined.
pub const WORK_CANCELLED_RANGES_MAX: usize = 10_000;
/// Maximum number of offset ranges in a replay, and in all unfinished replays of one partition. They
/// must fit into one record of the coordinator's log.
pub const REPLAY_RANGES_MAX: usize = 50_000;
/// Maximum number of replays that a work queue remembers per partition.
pub const REPLAYS_MAX: usize = 100;
/// Delay before a failed dead-letter write is retried, in milliseconds.
pub const WORK_DEAD_LETTER_RETRY_MS: u64 = 2_000;
/// Maximum number of dead letters that one step of a redrive returns. The same limit applies to the
/// dead letters that a request selects by id, and to one page of a dead-letter listing.
pub const REDRIVE_STEP_LETTERS: usize = 1_000;
/// Maximum total size of the dead letters that one step of a redrive reads, in bytes. The same
/// limit applies to one page of a dead-letter listing. One dead letter is always allowed, whatever
/// its size.
pub const REDRIVE_BATCH_BYTES: usize = 1 << 20;
/// A request stops reading a dead-letter topic after this many records, and returns a cursor from
/// which to continue.
pub const REDRIVE_REQUEST_RECORDS: usize = 10_000;
/// Maximum number of separate offset ranges in which a work queue tracks its redriven dead letters.
/// The number is limited because all ranges are written to the log as a single record.
pub const REDRIVE_RANGES_MAX: usize = 10_000;
/// Maximum number of separate offset ranges of a work queue's discarded dead letters, and likewise
/// of those that its workers have processed. Each such range splits the redriven ranges, so both
/// kinds together must stay below [`REDRIVE_RANGES_MAX`].
pub const REDRIVE_EXCLUDED_RANGES_MAX: usize = 4_000;
/// Maximum number of offset ranges per partition that a work queue remembers as skipped, to tell
/// them from the jobs that it has processed. It forgets everything before the oldest of them.
pub const WORK_PASSED_OVER_RANGES_MAX: usize = 1_000;
/// Number of recently redriven jobs that a work queue remembers, so that it can recognize a second
/// dead letter for the same job. The number equals the limit on jobs in flight in a partition.
pub const REDRIVE_JOBS_REMEMBERED: usize = WORK_OPEN_MAX;
/// Maximum time that a coordinator keeps a worker waiting for jobs, in milliseconds.
pub const WORK_WAIT_MS_MAX: u64 = 5_000;
/// Maximum length of a job's failure reason, in bytes.
pub const WORK_REASON_BYTES_MAX: usize = 256;
/// Maximum number of open (delivered but unfinished) jobs in one page of a job listing. That many
/// jobs take less than 2 MiB, including their failure reasons.
pub const WORK_JOBS_PAGE_MAX: usize = 1_000;
/// Maximum value of a work queue's `max_attempts` setting, which limits the delivery attempts of a
/// job.
pub const WORK_ATTEMPTS_MAX: u32 = 1_000;
/// Minimum and maximum acknowledgement timeout of a job, in milliseconds.
pub const WORK_ACK_WAIT_MS: (u64, u64) = (1_000, 43_200_000);
/// Maximum number of conditions in a group's filter. Each is evaluated for every record.
pub const WORK_CONDITIONS_MAX: usize = 16;
/// Maximum length of the text in a filter condition, in bytes.
pub const WORK_CONDITION_BYTES_MAX: usize = 1_024;

/// The maximum size of a committed offset's metadata, in bytes. Kafka has the same limit.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4_096;
