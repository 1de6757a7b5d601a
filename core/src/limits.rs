//! Every bound of the system, with its unit and its reason.

/// Longest topic name, bytes: fits a file name with a suffix, as in other brokers.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Longest group or consumer id, bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 255;
/// Longest name of one of the consumers that share a consumer id, bytes.
pub const INSTANCE_BYTES_MAX: usize = 64;
/// Largest record (key, headers and value together) of a topic that sets no limit, bytes.
pub const RECORD_BYTES_MAX: usize = 1 << 20;
/// Largest `max_record_bytes`.
pub const LARGE_RECORD_BYTES_MAX: usize = 10 << 20;
/// Largest key and headers of a record together, bytes. Readers parse them, and JSON escapes make a key up to six times as long.
pub const KEY_AND_HEADERS_BYTES_MAX: usize = RECORD_BYTES_MAX;
/// Largest `max.message.bytes`. Like Kafka's default, it includes 12 bytes for a batch's offset and length.
pub const KAFKA_MESSAGE_BYTES_MAX: i64 = (10 << 20) + 12;
/// Longest value of a Kafka topic setting, bytes: a list of throttled replicas, which every image holds.
pub const KAFKA_SETTING_BYTES_MAX: usize = 32_000;
/// Largest ordinary record batch, bytes. One replication request always holds at least one.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// Largest batch of a topic that allows large records, bytes: the largest record with its JSON escapes. It fits into a request.
pub const LARGE_BATCH_BYTES_MAX: usize = BODY_BYTES_MAX;
/// Most records in one batch.
pub const BATCH_RECORDS_MAX: usize = 10_000;
/// Largest request body on the client port, bytes: one batch and its JSON overhead.
pub const BODY_BYTES_MAX: usize = 16 << 20;
/// Largest request body that the discovery service reads, bytes: one endpoint, generously.
pub const DISCOVERY_BODY_BYTES_MAX: usize = 16 << 10;
/// Most brokers that the discovery service keeps: one connection and one short text each.
pub const DISCOVERY_BROKERS_MAX: usize = 256;
/// Longest URL or host name that the discovery service takes, bytes.
pub const DISCOVERY_ADDRESS_BYTES_MAX: usize = 2_048;
/// Most partitions of one topic.
pub const PARTITIONS_MAX: u32 = 1_000;
/// Highest replication factor.
pub const REPLICATION_FACTOR_MAX: u32 = 9;

/// Returns the fewest in-sync replicas with which a topic takes writes, unless it was told otherwise: all but one, two at most.
pub const fn min_isr_default(replication_factor: u32) -> u32 {
    if replication_factor >= 3 { 2 } else { 1 }
}

/// Most topics created by one request.
pub const TOPICS_BATCH_MAX: usize = 1_000;
/// Most partitions created by one such request: the change goes to every broker in one message.
pub const BATCH_PARTITIONS_MAX: u64 = 10_000;
/// Largest owner of a topic, bytes of JSON: it is in every image.
pub const OWNER_BYTES_MAX: usize = 4_096;
/// Deepest nesting of it: an image that holds it is nested itself, and JSON readers have a bound.
pub const OWNER_DEPTH_MAX: usize = 16;
/// Most records in one poll answer.
pub const POLL_RECORDS_MAX: u32 = 1_000;
/// Longest long-poll, milliseconds.
pub const POLL_TIMEOUT_MS_MAX: u64 = 60_000;
/// When a long-poll is answered at the latest, milliseconds: many proxies give up after a minute.
pub const POLL_WAIT_MS_MAX: u64 = 55_000;
/// Most payload bytes in one poll answer; one record always fits.
pub const POLL_BYTES_MAX: usize = 4 << 20;
/// Large requests that one broker holds at a time, bytes: past it senders wait or get 503. Parsing takes several times as much.
pub const BODIES_BYTES_MAX: usize = 64 << 20;
/// Largest body in the share of the memory budget for small requests: uploads, and publishes that wait for a leader, must not
/// keep consumers from committing.
pub const SMALL_BODY_BYTES_MAX: usize = 4 << 10;
/// Records of one JSON document: each takes more room than its text.
pub const JSON_RECORDS_MAX: usize = 100_000;
/// How long a client may take nothing of an answer that waits for it, milliseconds: its connection is then cut, which
/// frees what it holds, e.g. the place of a stream.
pub const STALLED_MS_MAX: u32 = 300_000;
/// Records waiting to be appended on one broker, bytes: past it publishers are told to come back (503).
pub const INFLIGHT_BYTES_MAX: usize = 64 << 20;
/// Bytes gathered for one partition past which no further publishers are waited for, bytes: large batches gain nothing.
pub const GATHER_BYTES_MAX: usize = 256 << 10;
/// Idempotent producers that a replica remembers in one partition; the longest silent ones are forgotten first. About
/// 1 MiB when full.
pub const PRODUCERS_MAX: usize = 4_096;
/// The same over all replicas of a broker, where a producer counts once for each partition. About 60 MiB when full, and twice
/// that if every producer has written several batches.
pub const BROKER_PRODUCERS_MAX: usize = 250_000;
/// Committed batches that are remembered of each, so that one that is sent again is answered with its offset.
pub const PRODUCER_BATCHES_MAX: usize = 5;
/// Longest idempotency key, bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// How long idempotency keys are remembered in a topic that sets no window, milliseconds.
pub const DEDUP_WINDOW_MS_DEFAULT: u32 = 120_000;
/// Longest `dedup_window_ms`: 7 days.
pub const DEDUP_WINDOW_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// Memory for the idempotency keys of all replicas of a broker, bytes. Above it, the topic that takes the most loses its oldest.
pub const DEDUP_BYTES_MAX: usize = 64 << 20;
/// Longest `traceparent` or `tracestate` that is copied into records, bytes. W3C Trace Context asks for at least this much.
pub const TRACE_HEADER_BYTES_MAX: usize = 512;
/// Largest body of a request between brokers, bytes; messages of the control machines that are larger go in pieces.
pub const MESSAGES_BYTES_MAX: usize = 32 << 20;
/// Bytes of such a piece: it arrives well within a request's time.
pub const PIECE_BYTES: usize = 4 << 20;
/// Most pieces of one body: metadata may be larger than [`METADATA_BYTES_MAX`], from before that was a limit.
pub const PIECES_MAX: usize = 64;
/// Requests waiting in front of a task's inbox.
pub const INBOX_MAX: usize = 4_096;
/// Bytes of one replication request between two brokers.
pub const REPLICATE_BYTES_MAX: usize = 4 << 20;
/// Recent batches kept in memory per partition for followers and tail readers, bytes.
pub const TAIL_BYTES_MAX: usize = 1 << 20;
/// The same over all partitions of a broker, bytes: past it followers are served from disk.
pub const TAILS_BYTES_MAX: usize = 16 << 20;
/// Writes waiting in front of the store's writer; past it whoever writes waits.
pub const STORE_QUEUE_MAX: usize = 1_024;
/// Bytes of one transaction of the store, past which no more waiting writes join it: the write-ahead log keeps its size.
pub const STORE_GROUP_BYTES_MAX: usize = 16 << 20;
/// Read-only connections of the store; each may block one thread.
pub const STORE_READERS: usize = 3;
/// Keys that one round of compaction looks after, about 50 MiB; a log with more takes several.
pub const COMPACTION_KEYS_MAX: usize = 1 << 20;
/// Entries of the key index that a broker collects in memory before it saves them, about 15 MiB. While it saves them, lookups may
/// add as many again.
pub const KEY_INDEX_UNSAVED_MAX: usize = 1 << 18;
/// Longest key that can be looked up, bytes: in base64 it fits into the headers of an HTTP/2 request.
pub const LOOKUP_KEY_BYTES_MAX: usize = 8 << 10;
/// Cluster events kept by each broker: an hour of a busy day, or several thousand new topics.
pub const EVENTS_MAX: u64 = 10_000;
/// Events told of one image, past which the others are counted.
pub const EVENTS_PER_IMAGE_MAX: usize = 2_000;
/// Most events in one answer.
pub const EVENTS_LIST_MAX: u32 = 1_000;
/// Streams of events that a broker serves at once; each holds a connection.
pub const EVENT_STREAMS_MAX: usize = 64;
/// Streams of records that a broker serves at once; each holds a connection and about [`STREAM_PIECE_BYTES`].
pub const STREAMS_MAX: usize = 256;
/// Records that a stream sends in one piece, bytes; one record always fits.
pub const STREAM_PIECE_BYTES: usize = 256 << 10;
/// Bytes of an item of a replication request without its batches, at most.
pub const REPLICATE_ITEM_BYTES: usize = 64;
/// Largest body of a replication request, bytes: a full one, or one with a single largest batch.
pub const REPLICATE_BODY_BYTES_MAX: usize = REPLICATE_BYTES_MAX + LARGE_BATCH_BYTES_MAX;
/// Bytes read from disk at once for a follower that is behind; one batch always fits.
pub const LOAD_BYTES_MAX: usize = 1 << 20;
/// Partitions read from disk at the same time for one follower's broker, read and not yet sent ones together.
pub const LOADS_MAX: usize = 4;
/// Committed image changes kept to bring lagging brokers up to date; one that lacks more gets the whole image.
pub const IMAGE_DELTAS_MAX: usize = 32;
/// Metadata of all topics as JSON, bytes: past it none is added. Every broker keeps all of it, and writes it at each change.
pub const METADATA_BYTES_MAX: usize = 24 << 20;
/// Partitions of the internal topic of consumer groups; fixed for the life of a cluster.
pub const GROUP_PARTITIONS: u32 = 8;
/// Name of the internal topic of consumer groups.
pub const GROUPS_TOPIC: &str = "__groups";
/// Name of the internal topic of delayed records.
pub const DELAY_TOPIC: &str = "__later";
/// Its partitions; fixed for the life of a cluster.
pub const DELAY_PARTITIONS: u32 = 8;
/// Longest delay of a publish, milliseconds: 30 days.
pub const DELAY_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// Batches of delayed records that wait in one partition of the internal topic; past it publishers are told to come back (503).
/// Their leader holds the time, place and id of each in memory, some 230 bytes.
pub const DELAY_WAITING_MAX: usize = 500_000;
/// Largest batch of delayed records, bytes: with a frame around it, it is a record of the internal topic.
pub const DELAY_BATCH_BYTES_MAX: usize = BATCH_BYTES_MAX - 1_024;
/// The same for one large record. A restore sends it as Base64 in one request.
pub const DELAY_LARGE_BATCH_BYTES_MAX: usize = BODY_BYTES_MAX / 4 * 3 - 1_024;
/// Bytes that a partition of the internal topic may hold besides twice what waits: then what has waited longest is moved to its
/// end, and the log is cut before the rest.
pub const DELAY_LOG_SPARE_BYTES: u64 = 4 << 20;
/// Bytes of records that wait no more, past which the log is cut.
pub const DELAY_CUT_BYTES: u64 = 256 << 10;
/// Batches of delayed records that are published, or moved, in one go.
pub const DELAY_DELIVERY_REQUESTS_MAX: usize = 1_000;
/// Bytes of them; one batch always fits.
pub const DELAY_DELIVERY_BYTES_MAX: u64 = 1 << 20;
/// Partitions for which one leader of delayed records publishes at the same time; further ones take turns.
pub const DELAY_DELIVERIES_MAX: usize = 32;
/// Batches of delayed records that one request cancels in one commit, so that deliveries continue during a large cancellation.
pub const DELAY_CANCEL_MAX: usize = 2_000;
/// Most records in one page of a list of delayed records.
pub const DELAY_LIST_MAX: u32 = 1_000;
/// Version of the messages between brokers.
pub const PROTO: u16 = 1;
/// A member that is not heard for this long loses its partitions, milliseconds.
pub const GROUP_SESSION_MS: u64 = 10_000;
/// The shortest session that a member may ask for, ms; Kafka's clients do.
pub const GROUP_SESSION_MS_MIN: u64 = 6_000;
/// The longest one, ms.
pub const GROUP_SESSION_MS_MAX: u64 = 1_800_000;
/// Largest record of a group's members, bytes: it is one record of the internal topic.
pub const GROUP_RECORD_BYTES_MAX: usize = RECORD_BYTES_MAX;
/// What a record of the internal topic of groups takes besides its key and value, about, bytes.
pub const GROUP_RECORD_FRAME_BYTES: usize = 64;
/// Bytes that a partition of the internal topic of groups may hold besides twice what is true: then all that is true is
/// written again, and the rest deleted. Enough for some two thousand commits, which a new coordinator reads in no time.
pub const GROUP_LOG_SPARE_BYTES: usize = 256 << 10;
/// Control messages that wait for one peer; more are dropped, the machines send again. As many as its inbox holds: a broker that is
/// back has each of its partitions ask for it.
pub const MESSAGES_MAX: usize = INBOX_MAX;
/// Deepest nesting of a JSON value: within what parsers with a recursion limit read back inside of a poll answer.
pub const JSON_DEPTH_MAX: usize = 100;
/// Time that a publish may take when its sender does not say, milliseconds: outlasts a failover.
pub const PUBLISH_TIMEOUT_MS_DEFAULT: u64 = 10_000;
/// Longest time that a publish or an admin request may ask for, milliseconds.
pub const REQUEST_TIMEOUT_MS_MAX: u64 = 60_000;
/// Time for a request's body to arrive, milliseconds: a stalled sender frees its buffer.
pub const BODY_TIMEOUT_MS: u64 = 30_000;
/// Bytes of a body past the limit that are still read, so that its sender gets the refusal and not a broken connection.
pub const BODY_DISCARDED_MAX: usize = 64 << 20;
/// Largest answer that is taken over from another broker, bytes: a full page and one more record, which escapes in JSON make up to
/// six times as large.
pub const FORWARD_ANSWER_BYTES_MAX: usize = POLL_BYTES_MAX + 6 * RECORD_BYTES_MAX + (1 << 20);
/// Largest response to a typed request of another broker, bytes: a full page and one large batch.
pub const PEER_RESPONSE_BYTES_MAX: usize = POLL_BYTES_MAX + LARGE_BATCH_BYTES_MAX + (1 << 20);
/// Longest body of a frame between brokers. Older brokers accept a client's longest request with its head, and only large batches
/// make a frame longer than that.
pub const LINK_BODY_BYTES_MAX: usize = PEER_RESPONSE_BYTES_MAX;
/// Records of one partition that a group may have handed out, or wait to hand out again.
pub const WORK_OPEN_MAX: usize = 10_000;
/// Records of one partition that wait for another one of their key; with more, the partition's further records wait too.
pub const WORK_HELD_MAX: usize = 100_000;
/// With fewer free records than this at hand, a coordinator looks for more.
pub const WORK_AHEAD_MIN: usize = 1_000;
/// Records that one such look finds at most, and bytes that it reads, about.
pub const WORK_PEEK_RECORDS: usize = 2_000;
/// See [`WORK_PEEK_RECORDS`].
pub const WORK_PEEK_BYTES: usize = 1 << 20;
/// Records, and runs of finished ones, that one coordinator keeps for all groups, about 16 MiB: with more it looks for others only
/// where a partition has none at hand.
pub const WORK_WEIGHT_MAX: usize = 400_000;
/// The default delay before a record that failed once is handed out again, ms.
pub const WORK_RETRY_MS: u64 = 1_000;
/// The default limit of the delay after further failures, ms.
pub const WORK_RETRY_MS_MAX: u64 = 600_000;
/// The longest delay that a worker or a group may ask for, ms: a day.
pub const WORK_DELAY_MS_MAX: u64 = 86_400_000;
/// Pause before a record that could not be set aside is tried again, ms.
pub const WORK_DEAD_LETTER_RETRY_MS: u64 = 2_000;
/// Dead letters in one step of a redrive, in a selection, and in a page of their list.
pub const REDRIVE_STEP_LETTERS: usize = 1_000;
/// Bytes of dead letters in such a step or page, and in a batch of their copies; one always fits.
pub const REDRIVE_BATCH_BYTES: usize = 1 << 20;
/// Records of a dead-letter topic after which a request stops reading, and returns a cursor.
pub const REDRIVE_REQUEST_RECORDS: usize = 10_000;
/// Separate ranges of redriven dead letters of one queue: they are logged as one record.
pub const REDRIVE_RANGES_MAX: usize = 10_000;
/// Redriven jobs that a queue remembers, to recognize a dead letter that was written twice: as many as can be open in a partition.
pub const REDRIVE_JOBS_REMEMBERED: usize = WORK_OPEN_MAX;
/// How long a coordinator keeps a worker waiting, ms.
pub const WORK_WAIT_MS_MAX: u64 = 5_000;
/// Longest reason for which a record failed, bytes.
pub const WORK_REASON_BYTES_MAX: usize = 256;
/// Open jobs in one page of a list: with their reasons, less than 2 MiB.
pub const WORK_JOBS_PAGE_MAX: usize = 1_000;
/// Most failed tries that a group may ask for.
pub const WORK_ATTEMPTS_MAX: u32 = 1_000;
/// The shortest and the longest time that workers may have for a record, ms.
pub const WORK_ACK_WAIT_MS: (u64, u64) = (1_000, 43_200_000);
/// Most conditions of a group's filter: each is looked at for every record.
pub const WORK_CONDITIONS_MAX: usize = 16;
/// Longest text of such a condition, bytes.
pub const WORK_CONDITION_BYTES_MAX: usize = 1_024;
