//! The records of the internal topic: what they are called and what they hold.
//!
//! `wait` holds records as one plain batch, and its headers say where they go and when; `done` names the offsets of such records
//! that were published, or given up; `barrier` holds nothing. What bears another key is a later version's.

use crate::ids::{At, Offset, TopicPartition};
use crate::limits::{LATER_BATCH_BYTES_MAX, LATER_LARGE_BATCH_BYTES_MAX};
use crate::record::{Batch, BatchBuilder, BatchError, Record, ValueKind};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const WAIT: &[u8] = b"wait";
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
    /// When they were published, ms since 1970, if they were moved to the log's end since; else the record's timestamp says it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<i64>,
    /// The offset from which they were moved: that record is no longer true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instead_of: Option<Offset>,
}

/// What a record of the internal topic says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Records wait.
    Wait(Wait),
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
pub fn waiting_in(record: &Record<'_>) -> Result<Batch, BatchError> {
    Batch::decode(Bytes::copy_from_slice(record.value))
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
    if allows_large && records.count() == 1 { LATER_LARGE_BATCH_BYTES_MAX } else { LATER_BATCH_BYTES_MAX }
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

/// Returns what says that the records at these offsets wait no more.
pub fn done(offsets: &[Offset]) -> Batch {
    let value = serde_json::to_vec(offsets).expect("plain data");
    let mut builder = BatchBuilder::new();
    builder.push(Some(DONE), b"", ValueKind::Json, &value);
    built(builder)
}

/// Returns a record that says nothing: once it is committed, so is all that earlier leaders left.
pub fn barrier() -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(Some(BARRIER), b"", ValueKind::None, b"");
    built(builder)
}

fn built(builder: BatchBuilder) -> Batch {
    builder.build(0, Default::default(), 0).expect("it stays below the limits")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::{ControllerEpoch, TopicId};
    use crate::limits::{BATCH_BYTES_MAX, LATER_DELIVERY_REQUESTS_MAX};
    use uuid::Uuid;

    fn largest() -> Wait {
        Wait {
            to: TopicPartition { topic: TopicId(Uuid::max()), partition: u32::MAX },
            known_at: At { epoch: ControllerEpoch(u64::MAX), version: u64::MAX },
            keyed_among: Some(u32::MAX),
            delay_ms: u64::MAX,
            since_ms: Some(i64::MIN),
            instead_of: Some(Offset::MAX),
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
        let (most, more) = (LATER_LARGE_BATCH_BYTES_MAX - beside, LATER_LARGE_BATCH_BYTES_MAX - beside + 1);
        let ordinary = wait(&largest(), &records(LATER_BATCH_BYTES_MAX - beside)).unwrap();
        assert!(ordinary.bytes().len() <= BATCH_BYTES_MAX);
        let batch = wait(&largest(), &records(most)).unwrap();
        let record = batch.records().next().unwrap();
        assert_eq!(Entry::of(&record), Entry::Wait(largest()));
        assert_eq!(waiting_in(&record).unwrap(), records(most));
        assert_eq!(wait(&largest(), &records(more)), None);
    }

    #[test]
    fn what_is_done_is_named_by_its_offsets() {
        let offsets: Vec<Offset> =
            (0..LATER_DELIVERY_REQUESTS_MAX).map(|at| Offset::MAX - at as u64).collect();
        assert_eq!(Entry::of(&done(&offsets).records().next().unwrap()), Entry::Done(offsets));
        assert_eq!(Entry::of(&barrier().records().next().unwrap()), Entry::Other);
    }

    #[test]
    fn what_a_later_version_wrote_is_passed_over() {
        for (key, headers) in [(&b"other"[..], &b"{}"[..]), (WAIT, b"{}"), (WAIT, b"")] {
            let mut builder = BatchBuilder::new();
            builder.push(Some(key), headers, ValueKind::Bytes, b"x");
            assert_eq!(Entry::of(&built(builder).records().next().unwrap()), Entry::Other);
        }
    }
}
