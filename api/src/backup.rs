//! The data that a backup exports from the brokers and that a restore imports, and the rules that
//! validate this data.

mod failures;
mod marks;
mod transactions;

pub use failures::FailureHashes;
pub use marks::{Marks, Span};
pub use transactions::{TransactionPage, TransactionPiece, TransactionRole};

use crate::ids::{ConsumerId, GroupId, Offset, Reader, TopicName};
use crate::limits::{
    OFFSET_METADATA_BYTES_MAX, POLL_BYTES_MAX, REPLAY_RANGES_MAX, REPLAYS_MAX,
    WORK_CANCELLED_RANGES_MAX, WORK_HELD_MAX, WORK_OPEN_MAX, WORK_REASON_BYTES_MAX,
};
use crate::record::{Batch, BatchError};
use crate::selector::Selector;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Brokers of 0.5.0 export discarded dead letters and selectors only if this request header is `true`.
pub const WITH_DISCARDED_HEADER: &str = "x-pubsub-with-discarded";
/// Brokers of 0.5.0 export a [`Progress::part`] above 0 only if this request header is `true`.
pub const WITH_PARTS_HEADER: &str = "x-pubsub-with-parts";
/// Request header of an export of records. With the value `true`, a batch is preceded by the
/// receipts of its idempotency keys.
pub const WITH_KEYS_HEADER: &str = "x-pubsub-with-keys";
/// Response header of an export: the first offset that the partition retains.
pub const LOG_START_HEADER: &str = "x-pubsub-log-start";
/// Response header of an export: the offset at which the next page starts.
pub const NEXT_OFFSET_HEADER: &str = "x-pubsub-next-offset";
/// All offsets must be less than this value, because the storage layer encodes an offset in 40
/// bits.
pub const OFFSET_END: Offset = (1 << 40) - 1;
/// The maximum number of batches in one import. The number is limited because the broker stores
/// each batch as a database row, and writes all of those rows in a single SQLite transaction.
pub const IMPORT_BATCHES_MAX: usize = 5_000;
/// The maximum number of ranges of acknowledged jobs in one entry of a backup, and in one record of
/// a coordinator's log.
pub const QUEUE_RANGES_MAX: usize = WORK_HELD_MAX + 2 * WORK_OPEN_MAX;
/// The number of low bits of a pagination cursor that hold the position within a partition. The
/// remaining high bits hold the number of the partition in the internal topic that is being
/// exported.
const POSITION_BITS: u32 = 48;
/// The highest valid pagination cursor. A cursor includes a partition number of the exported
/// internal topic, `__groups` or `__later`. Both topics have eight partitions.
pub const CURSOR_MAX: u64 = (8 << POSITION_BITS) - 1;

/// Splits a pagination cursor into the partition number of the internal topic and the position
/// within that partition.
pub fn split_cursor(cursor: u64) -> (u32, u64) {
    (
        u32::try_from(cursor >> POSITION_BITS).expect("16 bits"),
        cursor & ((1 << POSITION_BITS) - 1),
    )
}

/// Returns the pagination cursor for a position in a partition of the internal topic that is being
/// exported.
pub fn cursor(partition: u32, position: u64) -> u64 {
    u64::from(partition) << POSITION_BITS | position
}

/// Returns the pagination cursor for the start of the next partition of the exported internal
/// topic. Returns `None` if `partition` is the last one.
pub fn cursor_after(partition: u32) -> Option<u64> {
    Some(cursor(partition + 1, 0)).filter(|next| *next <= CURSOR_MAX)
}

/// Why an import is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// A batch is corrupt, or is not of a kind that brokers store.
    #[error("batch {index} is invalid: {error}")]
    Batch {
        /// The batch's index in the request.
        index: usize,
        /// What is wrong with the batch.
        error: BatchError,
    },
    /// Offsets overlap, decrease or are too large.
    #[error(
        "the offsets of the batches must increase, lie between the `from` and `end` parameters, and stay \
        below {OFFSET_END}"
    )]
    Offsets,
    /// A list has too many entries.
    #[error("one request can contain at most {most} {what}")]
    TooMany {
        /// The kind of entry, for the error message.
        what: &'static str,
        /// The maximum number of entries.
        most: usize,
    },
    /// Any other validation error.
    #[error("{0}")]
    Invalid(&'static str),
}

/// Decodes the batches of an import, which extend a log from offset `from` to offset `end`. Offsets
/// in that range that `body` does not cover are filled with gap batches, which contain no records.
///
/// # Errors
/// See [`ImportError`].
pub fn batches_to_import(
    mut body: Bytes,
    from: Offset,
    end: Option<Offset>,
) -> Result<Vec<Batch>, ImportError> {
    let mut batches = Vec::new();
    let mut next = from;
    let mut index = 0;
    while !body.is_empty() {
        if index == IMPORT_BATCHES_MAX {
            return Err(ImportError::TooMany {
                what: "batches",
                most: IMPORT_BATCHES_MAX,
            });
        }
        let batch = checked(Batch::take_from_link(&mut body), index)?;
        if batch.base_offset() < next || batch.end_offset() > OFFSET_END {
            return Err(ImportError::Offsets);
        }
        batches.extend(Batch::gaps(next..batch.base_offset()));
        next = batch.end_offset();
        index += 1;
        batches.push(batch);
    }
    let end = end.unwrap_or(next);
    if end < next || end > OFFSET_END {
        return Err(ImportError::Offsets);
    }
    batches.extend(Batch::gaps(next..end));
    Ok(batches)
}

/// Decodes one batch of an import, and clears the batch's producer id, epoch and sequence. `index`
/// is the position of the batch in the request, for use in errors.
///
/// # Errors
/// Fails if the batch is corrupt, or is not of a kind that brokers store.
pub fn imported_batch(bytes: Bytes, index: usize) -> Result<Batch, ImportError> {
    checked(Batch::decode(bytes), index)
}

fn checked(decoded: Result<Batch, BatchError>, index: usize) -> Result<Batch, ImportError> {
    decoded
        .and_then(|batch| batch.check_stored().map(|()| batch))
        .map(|batch| batch.keeping_receipts(|batch| batch.without_producer()))
        .map_err(|error| ImportError::Batch { index, error })
}

/// The progress of one group or consumer in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Progress {
    /// The topic's name. An import takes the topic from its path.
    #[serde(default)]
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The group, if it is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub group_id: Option<GroupId>,
    /// The consumer, if it reads without a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub consumer_id: Option<ConsumerId>,
    /// The committed offset; −1 for none.
    pub committed: i64,
    /// Jobs after the committed offset that are acknowledged: ascending ranges, each a first offset and an exclusive end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub acknowledged: Vec<(Offset, Offset)>,
    /// Jobs that have failed and will be delivered again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retries: Vec<JobRetry>,
    /// The jobs that were cancelled, and that no replay includes: ascending ranges, each a first offset, an exclusive end and a
    /// length. Importing this or `replays` requires feature level 11.
    #[serde(default, skip_serializing_if = "Marks::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub cancelled: Marks,
    /// The replays that have unfinished jobs, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replays: Vec<Replay>,
    /// The text that a Kafka client stored with the committed offset.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    /// If present, the topic is a dead-letter topic, and this is all that the entry holds: it sets no committed offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redriven: Option<RedrivenLetters>,
    /// The selectors with which a consumer without a group has read the topic.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub selectors: Vec<Selector>,
    /// Above 0, the entry has further acknowledged jobs and retries of a large queue, `redriven.failures` or `redriven.unfinished`.
    #[serde(default, skip_serializing_if = "is_first")]
    pub part: u32,
}

fn is_first(part: &u32) -> bool {
    *part == 0
}

/// The dead letters of one queue that have been redriven or discarded, in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RedrivenLetters {
    /// The queue's topic.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub topic: TopicName,
    /// Ascending ranges, each a first offset, an exclusive end, and the number of the queue's dead letters between them.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub ranges: Marks,
    /// The dead letters that were discarded, in the same form.
    #[serde(default, skip_serializing_if = "Marks::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub discarded: Marks,
    /// Identifies the failures that were redriven last, in all partitions. Only an entry with a `part` above 0 has it.
    #[serde(default, skip_serializing_if = "FailureHashes::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub failures: FailureHashes,
    /// The redriven dead letters whose jobs are not finished, in the same form as `ranges`. The entry's `retries` has the failed
    /// ones. Importing either requires feature level 11.
    #[serde(default, skip_serializing_if = "Marks::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub unfinished: Marks,
}

impl RedrivenLetters {
    pub fn new(topic: TopicName, ranges: Marks) -> Self {
        Self {
            topic,
            ranges,
            discarded: Marks::default(),
            failures: FailureHashes::default(),
            unfinished: Marks::default(),
        }
    }

    fn is_valid(&self) -> bool {
        self.ranges.is_valid() && self.discarded.is_valid() && self.unfinished.is_valid()
    }
}

/// The jobs of one partition that a replay runs again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Replay {
    /// The value of the jobs' header `replay-id`.
    pub id: u64,
    /// Ascending ranges, each a first offset, an exclusive end and a length. Some of their jobs may be finished.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub offsets: Marks,
}

impl Replay {
    pub fn new(id: u64, offsets: Marks) -> Self {
        Self { id, offsets }
    }
}

/// A job that has failed and will be delivered again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct JobRetry {
    /// Its offset.
    pub offset: u64,
    /// Its failed attempts.
    pub attempts: u32,
    /// How long it still waits, ms.
    pub wait_ms: u64,
    /// Why it failed last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

impl JobRetry {
    pub fn new(offset: u64, attempts: u32, wait_ms: u64, last_error: Option<String>) -> Self {
        Self {
            offset,
            attempts,
            wait_ms,
            last_error,
        }
    }
}

impl Progress {
    /// Returns the group or consumer that this progress belongs to.
    pub fn reader(&self) -> Reader {
        match (&self.group_id, &self.consumer_id) {
            (Some(group), _) => Reader::Group(group.clone()),
            (None, Some(consumer)) => Reader::Consumer(consumer.clone()),
            (None, None) => Reader::Anonymous,
        }
    }

    /// Returns whether the entry has [`RedrivenLetters::failures`].
    pub fn has_redriven_failures(&self) -> bool {
        self.redriven
            .as_ref()
            .is_some_and(|it| !it.failures.is_empty())
    }

    /// Returns whether the entry has unfinished redriven jobs.
    pub fn has_redriven_jobs(&self) -> bool {
        self.redriven
            .as_ref()
            .is_some_and(|it| !it.unfinished.is_empty() || !self.retries.is_empty())
    }

    /// Returns the ranges of finished offsets, each a first offset and an exclusive end.
    pub fn finished(&self) -> impl Iterator<Item = (Offset, Offset)> + use<'_> {
        let floor = u64::try_from(self.committed.saturating_add(1)).unwrap_or_default();
        std::iter::once((0, floor)).chain(self.acknowledged.iter().copied())
    }

    /// Returns whether the entry has cancelled jobs or replays.
    pub fn has_replay_state(&self) -> bool {
        !self.cancelled.is_empty() || !self.replays.is_empty()
    }

    /// Removes the progress that refers to offsets at or after `end`, the log end.
    #[must_use]
    pub fn before(mut self, end: Offset) -> Self {
        self.committed = self
            .committed
            .min(i64::try_from(end).unwrap_or(i64::MAX) - 1);
        self.acknowledged.retain(|(first, _)| *first < end);
        self.acknowledged
            .iter_mut()
            .for_each(|range| range.1 = range.1.min(end));
        self.retries.retain(|retry| retry.offset < end);
        self.cancelled.cut_at(end);
        self.replays.retain_mut(|replay| {
            replay.offsets.cut_at(end);
            !replay.offsets.is_empty()
        });
        if let Some(redriven) = &mut self.redriven {
            redriven.ranges.cut_at(end);
            redriven.discarded.cut_at(end);
            redriven.unfinished.cut_at(end);
        }
        self
    }

    /// Validates the consumer progress that a client sent for import.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub fn check(&self) -> Result<(), ImportError> {
        if self.acknowledged.len() > QUEUE_RANGES_MAX {
            return Err(ImportError::TooMany {
                what: "acknowledged ranges",
                most: QUEUE_RANGES_MAX,
            });
        }
        let unfinished = self.redriven.as_ref().map(|it| it.unfinished.spans().len());
        if unfinished > Some(QUEUE_RANGES_MAX) {
            return Err(ImportError::TooMany {
                what: "unfinished ranges",
                most: QUEUE_RANGES_MAX,
            });
        }
        if self.retries.len() > WORK_OPEN_MAX {
            return Err(ImportError::TooMany {
                what: "retries",
                most: WORK_OPEN_MAX,
            });
        }
        if self
            .retries
            .iter()
            .flat_map(|retry| &retry.last_error)
            .any(|text| text.len() > WORK_REASON_BYTES_MAX)
        {
            return Err(ImportError::TooMany {
                what: "bytes in each last_error",
                most: WORK_REASON_BYTES_MAX,
            });
        }
        if self.metadata.len() > OFFSET_METADATA_BYTES_MAX {
            return Err(ImportError::TooMany {
                what: "bytes of metadata",
                most: OFFSET_METADATA_BYTES_MAX,
            });
        }
        let bounds = self
            .acknowledged
            .iter()
            .flat_map(|(first, end)| [first, end]);
        if self.committed < -1 || !bounds.is_sorted_by(|one, next| one < next) {
            return Err(ImportError::Invalid(
                "the committed field must be at least -1, and the ranges in the acknowledged field must be \
                 in ascending order",
            ));
        }
        if self
            .redriven
            .as_ref()
            .is_some_and(|it| self.group_id.is_none() || !it.is_valid())
        {
            return Err(ImportError::Invalid(
                "the field redriven requires group_id, and ascending ranges",
            ));
        }
        if self.has_redriven_failures() && self.part == 0 {
            return Err(ImportError::Invalid(
                "the field redriven.failures requires a part above 0",
            ));
        }
        if self.group_id.is_none() && !(self.acknowledged.is_empty() && self.retries.is_empty()) {
            return Err(ImportError::Invalid(
                "the fields acknowledged and retries require group_id",
            ));
        }
        self.check_replay_state()
    }

    fn check_replay_state(&self) -> Result<(), ImportError> {
        let replayed = self.replays.iter().map(|replay| &replay.offsets);
        let ranges = replayed.clone().map(|it| it.spans().len()).sum();
        for (what, count, most) in [
            ("replays", self.replays.len(), REPLAYS_MAX),
            ("replayed ranges", ranges, REPLAY_RANGES_MAX),
            (
                "cancelled ranges",
                self.cancelled.spans().len(),
                WORK_CANCELLED_RANGES_MAX,
            ),
        ] {
            if count > most {
                return Err(ImportError::TooMany { what, most });
            }
        }

        let is_ascending = replayed.chain([&self.cancelled]).all(Marks::is_valid);
        if self.has_replay_state() && (self.group_id.is_none() || !is_ascending) {
            return Err(ImportError::Invalid(
                "the fields cancelled and replays require group_id, and ascending ranges",
            ));
        }
        Ok(())
    }

    /// Returns this entry's sort position in the paginated listing: a hash of its group or
    /// consumer, topic and partition. A cursor therefore reveals no names, and stays valid when
    /// groups and consumers are added or removed.
    fn position(&self) -> u64 {
        let mut key =
            serde_json::to_vec(&(self.reader(), &self.topic, self.partition)).expect("plain data");
        key.extend(
            self.redriven
                .iter()
                .flat_map(|redriven| redriven.topic.as_str().bytes()),
        );
        if self.part > 0 {
            key.extend(self.part.to_be_bytes());
        }
        Sha256::digest(key)
            .iter()
            .take(POSITION_BITS as usize / 8)
            .fold(0, |all, byte| all << 8 | u64::from(*byte))
    }
}

/// One page of the progress of all groups and consumers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ProgressPage {
    /// May be empty even if more pages follow.
    pub progress: Vec<Progress>,
    /// The topics that the caller may read, and that have entries of groups or consumers which it may not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<String>,
    /// The cursor of the next page; `null` after the last one.
    pub next: Option<u64>,
}

impl ProgressPage {
    /// Returns the page that starts at the cursor `from`. A cursor refers to one partition of
    /// `__groups`, and `all` must contain every progress entry of that partition.
    pub fn of(all: Vec<Progress>, from: u64) -> Self {
        Self::all_from(all, from).remove(&from).unwrap_or_default()
    }

    /// Like [`Self::of`], but returns that page and all later pages of the partition, by cursor.
    pub fn all_from(all: Vec<Progress>, from: u64) -> BTreeMap<u64, Self> {
        let (partition, mut start) = split_cursor(from);
        let mut left: Vec<_> = all.into_iter().map(|one| (one.position(), one)).collect();
        left.retain(|(position, _)| *position >= start);
        left.sort_by_key(|(position, _)| *position);

        let mut pages = BTreeMap::new();
        let mut progress = Vec::new();
        let mut bytes = 0;
        for (position, one) in left {
            let size = serde_json::to_vec(&one).expect("plain data").len();
            if bytes + size > POLL_BYTES_MAX && position > start && !progress.is_empty() {
                let page = Self {
                    progress: std::mem::take(&mut progress),
                    withheld: Vec::new(),
                    next: Some(cursor(partition, position)),
                };
                pages.insert(cursor(partition, start), page);
                start = position;
                bytes = 0;
            }
            bytes += size;
            progress.push(one);
        }

        let next = cursor_after(partition);
        pages.insert(
            cursor(partition, start),
            Self {
                progress,
                withheld: Vec::new(),
                next,
            },
        );
        pages
    }
}

/// The records of one delayed publish to one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct DelayedBatch {
    /// Identifies the entry within one export. An import ignores it.
    #[serde(default)]
    pub id: u64,
    /// The topic's name. An import takes the topic from its path.
    #[serde(default)]
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// When the records are due, ms since 1970.
    pub due_ms: i64,
    /// The topic's partition count at the time of the publish. Present if the partition was chosen by key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyed_among: Option<u32>,
    /// The id with which the records can be cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish_id: Option<uuid::Uuid>,
    /// An uncompressed record batch, in Base64.
    pub batch: String,
    /// The receipt of the publish's idempotency key, in Base64. Importing it requires feature level 11 and an administrator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<String>,
}

impl DelayedBatch {
    /// Creates an entry for the encoded `batch`. `publish_id` is left unset, so the records cannot
    /// be cancelled. `keyed_among` is left unset too, so their partition does not count as chosen
    /// by key.
    pub fn new(id: u64, topic: String, partition: u32, due_ms: i64, batch: &[u8]) -> Self {
        Self {
            id,
            topic,
            partition,
            due_ms,
            keyed_among: None,
            publish_id: None,
            batch: STANDARD.encode(batch),
            receipt: None,
        }
    }

    /// Returns the number of records in the batch, or `None` if the batch is corrupt.
    pub fn record_count(&self) -> Option<u32> {
        Batch::decode(STANDARD.decode(&self.batch).ok()?.into())
            .ok()
            .map(|batch| batch.count())
    }
}

/// The beginning or the end of a delivery of delayed records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct DelayedDelivery {
    /// The topic's name.
    pub topic: String,
    /// Ids from this or earlier pages.
    pub ids: Vec<u64>,
    /// Absent at the beginning. At the end, the offset of the first record, or 2^40 if keys chose other partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
}

impl DelayedDelivery {
    pub fn new(topic: String, ids: Vec<u64>, offset: Option<u64>) -> Self {
        Self { topic, ids, offset }
    }
}

/// One page of the log of delayed records. Applying all pages in order gives the records that are still pending.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct DelayedPage {
    /// Records that were accepted.
    pub added: Vec<DelayedBatch>,
    /// Ids from this or earlier pages that are no longer pending, as ranges with an exclusive end. The first range is what was
    /// trimmed from the log.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub removed: Vec<(u64, u64)>,
    /// Deliveries, in order. They tell a backup which records its copy of a partition contains.
    #[serde(default)]
    pub deliveries: Vec<DelayedDelivery>,
    /// The cursor that returns what is logged from now on in this page's internal partition.
    #[serde(default)]
    pub end: u64,
    /// The cursor of the next page; `null` after the last one.
    pub next: Option<u64>,
}

/// Delayed records of one partition to import. Repeating the request creates no duplicates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct DelayedImport {
    /// Identifies the backup. Use the same value in all requests of one restore.
    pub backup: String,
    /// How many entries of this backup and partition were sent before these.
    pub sequence: u32,
    /// 1 to 1,000 entries, all of the same partition.
    pub delayed: Vec<DelayedBatch>,
}

impl DelayedImport {
    /// Creates a request to import delayed records of one partition.
    pub fn new(backup: &str, sequence: u32, delayed: Vec<DelayedBatch>) -> Self {
        Self {
            backup: backup.to_owned(),
            sequence,
            delayed,
        }
    }
}
