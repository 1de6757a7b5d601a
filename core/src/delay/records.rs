//! The records of the internal topic.
//!
//! `wait` holds records as one plain batch, and its headers say where they go and when. `intent` names the offsets of such records
//! that are about to be published together. `done` names those that were published, cancelled or dropped. `barrier` holds nothing.
//! Brokers ignore keys and fields that they do not know; release 0.2.0 knows neither intents nor ids.

use crate::ids::{At, Offset, TopicId, TopicPartition};
use crate::limits::{DELAY_BATCH_BYTES_MAX, DELAY_LARGE_BATCH_BYTES_MAX, DELAY_MS_MAX};
use crate::record::{Batch, BatchBuilder, BatchError, HEADER_BYTES, Record, ValueKind};
use crate::wire::admin::Partitioner;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use uuid::Uuid;

const WAIT: &[u8] = b"wait";
const INTENT: &[u8] = b"intent";
const DONE: &[u8] = b"done";
const BARRIER: &[u8] = b"barrier";

/// Where delayed records go, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// The partition that they are for.
    #[serde(flatten)]
    pub to: TopicPartition,
    /// An image that has the topic: if a later one lacks it, it was deleted.
    pub known_at: At,
    /// How many partitions the topic had when the records' keys chose this one; `None` if something else did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyed_among: Option<u32>,
    /// How long they wait, from [`Wait::since_ms`] on.
    pub delay_ms: u64,
    /// When the delay began, ms since 1970. Set for records that are due at a given time, and by a move; otherwise the delay begins
    /// at the record's timestamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<i64>,
    /// The offset from which they were moved: that record is no longer true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instead_of: Option<Offset>,
    /// The id of the publish request; see [`Wait::id_of`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<Uuid>,
    /// The offset that they had before their first move. It orders records that are due at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Offset>,
    /// The intent that was open for them when they were moved: its own record may be trimmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intent: Option<Intent>,
}

/// When records are to be delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// This many milliseconds after they are stored.
    After(u64),
    /// At a time.
    At {
        /// That time, ms since 1970.
        due_ms: i64,
        /// The current time, ms since 1970.
        now_ms: i64,
    },
}

impl Wait {
    /// Describes records that have not been moved. A time beyond the longest delay is replaced by the end of that delay.
    pub fn new(
        to: TopicPartition,
        known_at: At,
        keyed_among: Option<u32>,
        id: Option<Uuid>,
        schedule: Schedule,
    ) -> Self {
        let (since_ms, delay_ms) = match schedule {
            Schedule::After(delay_ms) => (None, delay_ms),
            Schedule::At { due_ms, now_ms } => {
                let since_ms = now_ms.min(due_ms);
                (Some(since_ms), due_ms.abs_diff(since_ms).min(DELAY_MS_MAX))
            }
        };
        Self {
            to,
            known_at,
            keyed_among,
            delay_ms,
            since_ms,
            instead_of: None,
            id,
            origin: None,
            intent: None,
        }
    }

    /// Returns when the records are due, ms since 1970, given the timestamp of the record that holds them.
    pub fn due_ms(&self, timestamp_ms: i64) -> i64 {
        self.since_ms
            .unwrap_or(timestamp_ms)
            .saturating_add_unsigned(self.delay_ms)
    }

    /// Returns the id of the records that `record` holds. Those that were stored without one get a hash of what no move changes.
    pub fn id_of(&self, record: &Record<'_>) -> Uuid {
        self.id.unwrap_or_else(|| {
            let hash = Sha256::new()
                .chain_update(self.to.partition.to_le_bytes())
                .chain_update(self.due_ms(record.timestamp_ms).to_le_bytes())
                // The header has the records' checksum.
                .chain_update(record.value.get(..HEADER_BYTES).unwrap_or_default())
                .finalize();
            Uuid::from_slice(&hash[..16]).expect("sixteen bytes")
        })
    }
}

/// Everything besides the records that determines the batches of one delivery, so that any leader can repeat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The idempotent producer that publishes them.
    pub producer: Uuid,
    /// Its epoch. Each delivery has a higher one than the last, and begins at sequence 0 in every partition.
    pub epoch: u16,
    /// The topic's partition count; 0 if the topic was not known.
    pub partitions: u32,
    /// The topic's partitioner.
    pub partitioner: Partitioner,
}

/// The value of an `intent` record. Once it is committed, its records cannot be cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The partition that the records are for.
    pub to: TopicPartition,
    /// How they are published.
    pub intent: Intent,
    /// Where they wait.
    pub offsets: Vec<Offset>,
}

/// Records that are to be appended again, at the log's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// Where they wait.
    pub offset: Offset,
    /// See [`Wait::origin`].
    pub origin: Offset,
    /// See [`Wait::intent`].
    pub intent: Option<Intent>,
}

/// Delayed records as they were read from the log.
#[derive(Clone, Debug)]
pub struct Waiting {
    /// Where and when they are to be published.
    pub wait: Wait,
    /// See [`Wait::id_of`].
    pub id: Uuid,
    /// When they were appended there, ms since 1970.
    pub timestamp_ms: i64,
    /// The records, as one plain batch.
    pub records: Batch,
}

impl Waiting {
    /// Reads a record of the internal topic; `None` unless it holds delayed records.
    pub fn of(record: &Record<'_>) -> Option<Self> {
        let Entry::Wait(wait) = Entry::of(record) else {
            return None;
        };
        let records = waiting_in(record).ok()?;
        Some(Self {
            wait,
            id: wait.id_of(record),
            timestamp_ms: record.timestamp_ms,
            records,
        })
    }
}

/// What a record of the internal topic says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Records wait.
    Wait(Wait),
    /// Records are about to be published.
    Intent(Claim),
    /// The records at these offsets wait no more.
    Done(Vec<Offset>),
    /// Nothing, or what only a later version knows.
    Other,
}

impl Entry {
    /// Reads a record.
    pub fn of(record: &Record<'_>) -> Self {
        let read = match record.key {
            Some(WAIT) => serde_json::from_slice(record.headers).map(Self::Wait),
            Some(INTENT) => serde_json::from_slice(record.value).map(Self::Intent),
            Some(DONE) => serde_json::from_slice(record.value).map(Self::Done),
            _ => return Self::Other,
        };
        read.unwrap_or(Self::Other)
    }
}

/// Returns the delayed records that a record of the internal topic holds.
///
/// # Errors
/// See [`BatchError`].
fn waiting_in(record: &Record<'_>) -> Result<Batch, BatchError> {
    Batch::decode(Bytes::copy_from_slice(record.value))
}

/// Returns how many delayed records a `wait` record holds, without checking them.
pub(super) fn count_in(record: &Record<'_>) -> u32 {
    let count = record.value.get(44..).and_then(<[u8]>::first_chunk);
    count.map_or(1, |bytes| u32::from_le_bytes(*bytes))
}

/// Returns whether a batch for the internal topic has more records wait.
pub fn adds(batch: &Batch) -> bool {
    batch.is_plain() && batch.records().any(|record| record.key == Some(WAIT))
}

/// Adds records that are to wait, as one plain batch.
pub fn push_wait(to: &mut BatchBuilder, wait: &Wait, records: &[u8]) {
    let headers = serde_json::to_vec(wait).expect("plain data");
    to.push(Some(WAIT), &headers, ValueKind::Bytes, records);
}

/// Returns the most bytes that a batch of delayed records may have.
pub fn bytes_max(records: &Batch, allows_large: bool) -> usize {
    if allows_large && records.count() == 1 {
        DELAY_LARGE_BATCH_BYTES_MAX
    } else {
        DELAY_BATCH_BYTES_MAX
    }
}

/// Returns what has records wait; `None` if they are too large for that.
pub fn wait(wait: &Wait, records: &Batch) -> Option<Batch> {
    if records.bytes().len() > bytes_max(records, true) {
        return None;
    }
    let mut builder = BatchBuilder::new();
    push_wait(&mut builder, wait, records.bytes());
    Some(built(builder))
}

/// Returns the batch that moves records. `waiting` has what was read at the offset of each move.
pub fn moved(moves: &[Move], waiting: &[Waiting]) -> Batch {
    let mut builder = BatchBuilder::new();
    for (
        Move {
            offset,
            origin,
            intent,
        },
        waiting,
    ) in moves.iter().zip(waiting)
    {
        let wait = Wait {
            since_ms: waiting.wait.since_ms.or(Some(waiting.timestamp_ms)),
            instead_of: Some(*offset),
            origin: Some(*origin),
            intent: *intent,
            ..waiting.wait
        };
        push_wait(&mut builder, &wait, waiting.records.bytes());
    }
    built(builder)
}

/// Returns the batch with an `intent` record for each claim.
pub fn intents(claims: &[Claim]) -> Batch {
    let mut builder = BatchBuilder::new();
    for claim in claims {
        builder.push(
            Some(INTENT),
            b"",
            ValueKind::Json,
            &serde_json::to_vec(claim).expect("plain data"),
        );
    }
    built(builder)
}

/// Returns what says that the records at these offsets wait no more.
pub fn done(offsets: &[Offset], stored: Option<Stored>) -> Batch {
    let value = serde_json::to_vec(offsets).expect("plain data");
    let mut builder = BatchBuilder::new();
    let headers = stored
        .map(|stored| serde_json::to_vec(&stored).expect("plain data"))
        .unwrap_or_default();
    builder.push(Some(DONE), &headers, ValueKind::Json, &value);
    built(builder)
}

/// Where a delivery stored its records: the headers of its `done` record. Backups need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// The topic.
    pub topic: TopicId,
    /// The first offset; [`OFFSET_SPREAD`] unless they all went to the partition that they were for.
    pub offset: Offset,
}

/// Stands for the offsets of a delivery to other partitions. It lies after the end of every log.
pub const OFFSET_SPREAD: Offset = 1 << 40;

impl Stored {
    /// Reads a `done` record; `None` if its records were not published.
    pub fn of(record: &Record<'_>) -> Option<Self> {
        serde_json::from_slice(record.headers).ok()
    }
}

/// Returns a record that says nothing: once it is committed, so is all that earlier leaders left.
pub fn barrier() -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(Some(BARRIER), b"", ValueKind::None, b"");
    built(builder)
}

pub(super) fn built(builder: BatchBuilder) -> Batch {
    builder
        .build(0, Default::default(), 0)
        .expect("it stays below the limits")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::ControllerEpoch;
    use crate::limits::{BATCH_BYTES_MAX, DELAY_DELIVERY_REQUESTS_MAX};

    fn largest() -> Wait {
        Wait {
            to: TopicPartition {
                topic: TopicId(Uuid::max()),
                partition: u32::MAX,
            },
            known_at: At {
                epoch: ControllerEpoch(u64::MAX),
                version: u64::MAX,
            },
            keyed_among: Some(u32::MAX),
            delay_ms: u64::MAX,
            since_ms: Some(i64::MIN),
            instead_of: Some(Offset::MAX),
            id: Some(Uuid::max()),
            origin: Some(Offset::MAX),
            intent: Some(Intent {
                producer: Uuid::max(),
                epoch: u16::MAX,
                partitions: u32::MAX,
                partitioner: Partitioner::Murmur2,
            }),
        }
    }

    #[test]
    fn what_waits_comes_back_as_it_was_however_large() {
        let records = |bytes: usize| {
            let mut builder = BatchBuilder::new();
            builder.push(Some(b"k"), b"{}", ValueKind::Bytes, &vec![7; bytes]);
            builder.build(0, Default::default(), 0).unwrap()
        };
        let beside = records(0).bytes().len();
        let (most, more) = (
            DELAY_LARGE_BATCH_BYTES_MAX - beside,
            DELAY_LARGE_BATCH_BYTES_MAX - beside + 1,
        );
        let ordinary = wait(&largest(), &records(DELAY_BATCH_BYTES_MAX - beside)).unwrap();
        assert!(ordinary.bytes().len() <= BATCH_BYTES_MAX);
        let batch = wait(&largest(), &records(most)).unwrap();
        let record = batch.records().next().unwrap();
        assert_eq!(Entry::of(&record), Entry::Wait(largest()));
        assert_eq!(waiting_in(&record).unwrap(), records(most));
        assert_eq!(wait(&largest(), &records(more)), None);
    }

    #[test]
    fn what_is_done_is_named_by_its_offsets() {
        let offsets: Vec<Offset> = (0..DELAY_DELIVERY_REQUESTS_MAX)
            .map(|at| Offset::MAX - at as u64)
            .collect();
        assert_eq!(
            Entry::of(&done(&offsets, None).records().next().unwrap()),
            Entry::Done(offsets)
        );
        assert_eq!(
            Entry::of(&barrier().records().next().unwrap()),
            Entry::Other
        );
    }

    #[test]
    fn what_a_later_version_wrote_is_passed_over() {
        for (key, headers) in [(&b"other"[..], &b"{}"[..]), (WAIT, b"{}"), (WAIT, b"")] {
            let mut builder = BatchBuilder::new();
            builder.push(Some(key), headers, ValueKind::Bytes, b"x");
            assert_eq!(
                Entry::of(&built(builder).records().next().unwrap()),
                Entry::Other
            );
        }
    }
}
