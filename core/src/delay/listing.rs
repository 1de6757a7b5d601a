//! Paginated listing of a topic's pending delayed records. These records are spread over the
//! partitions of the internal topic. In this module, such a partition is called a *source*.
//!
//! Each source first lists its publishes without their records. Records are then read only for the
//! publishes that are selected for the page.

use crate::ids::Offset;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use uuid::Uuid;

/// Lists a topic's pending publishes without their records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct List {
    /// Where the listing starts: a due time, and the offset at which a publish was first stored.
    pub from: (i64, Offset),
    /// The maximum number of publishes to list.
    pub limit: usize,
}

/// Reads the publishes that were accepted at these offsets of `__later`, and are still pending.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Read(pub Vec<Offset>);

/// Cancels the records with the given id, or all records if it is `None`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cancel(pub Option<Uuid>);

/// Some of a topic's pending publishes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Selection {
    /// Only those of this publish request.
    pub id: Option<Uuid>,
    /// Only those that were accepted before this offset of `__later`.
    pub before: Offset,
}

impl From<Option<Uuid>> for Selection {
    fn from(id: Option<Uuid>) -> Self {
        let before = Offset::MAX;
        Self { id, before }
    }
}

/// Counts the selected records. Requires `Feature::Release0_6`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountSelected(pub Selection);

/// Cancels the selected records. Requires `Feature::Release0_6`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CancelSelected(pub Selection);

/// Removes a mirror's publishes at these offsets of `__later`, for the worker with the given
/// generation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Discard(pub u64, pub Vec<Offset>);

/// A topic's pending delayed records in one partition of `__later`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The total number of pending records.
    pub count: u64,
    /// The requested publishes, earliest due time first.
    pub listed: Vec<Listed>,
    /// How far the delivery of keyed records has progressed. Brokers of 0.3.0 neither send nor read
    /// this field.
    #[serde(default)]
    pub fronts: Option<Fronts>,
}

/// For each partition count under which a topic's pending keyed records were stored, the due time
/// of the next one to be delivered, in milliseconds since the Unix epoch.
pub type Fronts = BTreeMap<u32, i64>;

/// A summary of one publish: the delayed records that one request sent to one destination
/// partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// The due time, in milliseconds since the Unix epoch.
    pub due_ms: i64,
    /// The offset at which the publish was first stored in the internal topic. It stays the same if
    /// the publish is later moved to the end of the log.
    pub origin: Offset,
    /// The number of records in the publish.
    pub records: u32,
    /// The stored size of the publish, in bytes.
    pub bytes: u32,
}

/// One pending publish of delayed records, in the response to `Read`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The offset at which the publish was first stored in the internal topic. See
    /// [`Listed::origin`].
    pub origin: Offset,
    /// The id of the publish request.
    pub id: Uuid,
    /// The destination partition.
    pub partition: u32,
}

/// The position of a delayed record in the listing. It stays valid across leader changes, and if
/// the record is moved within `__later`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    /// The record's due time, in milliseconds since the Unix epoch. See [`Listed::due_ms`].
    pub due_ms: i64,
    /// The partition of the internal topic that stores the delayed record.
    pub source: u32,
    /// The offset at which the record's publish was first stored in the internal topic. See
    /// [`Listed::origin`].
    pub origin: Offset,
    /// The record's index in its publish.
    pub index: u32,
}

impl Cursor {
    /// The position before all records.
    pub const START: Self = Self {
        due_ms: i64::MIN,
        source: 0,
        origin: 0,
        index: 0,
    };

    /// Returns the query for partition `source` of `__later`. The query lists the candidates for
    /// the page of `limit` records that starts at this cursor.
    pub fn query(self, source: u32, limit: u32) -> List {
        let from = match source.cmp(&self.source) {
            std::cmp::Ordering::Less => (self.due_ms.saturating_add(1), 0),
            std::cmp::Ordering::Equal => (self.due_ms, self.origin),
            std::cmp::Ordering::Greater => (self.due_ms, 0),
        };
        // One extra entry shows whether another page follows.
        List {
            from,
            limit: if limit == 0 { 0 } else { limit as usize + 1 },
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}_{}_{}_{}",
            self.due_ms, self.source, self.origin, self.index
        )
    }
}

/// The error for a string that is not a valid [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("pass the `next` value of the previous page unchanged")]
pub struct InvalidCursor;

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let read = || {
            let mut parts = text.splitn(4, '_');
            Some(Self {
                due_ms: parts.next()?.parse().ok()?,
                source: parts.next()?.parse().ok()?,
                origin: parts.next()?.parse().ok()?,
                index: parts.next()?.parse().ok()?,
            })
        };
        read().ok_or(InvalidCursor)
    }
}

/// The publishes that form one page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The publishes on the page. Each entry has the cursor of the publish's first record, and the
    /// range of indices of the records that are on this page.
    pub parts: Vec<(Cursor, Range<u32>)>,
    /// Where the next page starts; `None` on the last one.
    pub next: Option<Cursor>,
}

/// Merges the responses to [`Cursor::query`] into a page of at most `limit` records. `summaries`
/// has one response per partition of `__later`, in partition order. The page holds at most
/// `bytes_max` bytes, but a single publish may exceed that limit.
pub fn plan(summaries: &[Summary], from: Cursor, limit: u32, bytes_max: usize) -> Plan {
    let mut all = Vec::new();
    for (source, summary) in (0..).zip(summaries) {
        let cursor = |it: &Listed| Cursor {
            due_ms: it.due_ms,
            source,
            origin: it.origin,
            index: 0,
        };
        all.extend(
            summary
                .listed
                .iter()
                .map(|listed| (cursor(listed), *listed)),
        );
    }
    all.sort_unstable_by_key(|(cursor, _)| *cursor);
    let mut parts = Vec::new();
    let mut left = limit;
    let mut bytes = 0;
    for (at, listed) in all {
        let first = if at == (Cursor { index: 0, ..from }) {
            from.index.min(listed.records)
        } else {
            0
        };
        bytes += listed.bytes as usize;
        if left == 0 || (bytes > bytes_max && !parts.is_empty()) {
            return Plan {
                parts,
                next: Some(at),
            };
        }
        let end = listed.records.min(first.saturating_add(left));
        parts.push((at, first..end));
        left -= end - first;
        if end < listed.records {
            return Plan {
                parts,
                next: Some(Cursor { index: end, ..at }),
            };
        }
    }
    Plan { parts, next: None }
}
