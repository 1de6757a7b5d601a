//! Pages of a topic's pending records, which are spread over the partitions of the internal topic: their *sources*.
//!
//! Each source first lists its publishes without their records. Only those that make the page are then read.

use crate::ids::Offset;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use uuid::Uuid;

/// What a source's leader is asked about a topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DelayedQuery {
    /// Returns a [`Summary`].
    List {
        /// The first due time and origin.
        from: (i64, Offset),
        /// The most publishes to list.
        limit: usize,
    },
    /// Returns a [`Found`] for each of these origins that is still pending, with their batches in that order as the body.
    Read(Vec<Offset>),
    /// Cancels the records with an id, or all. Returns [`super::Cancelled`].
    Cancel(Option<Uuid>),
}

/// A topic's pending records in one source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The number of all of them.
    pub count: u64,
    /// The publishes that were asked for, soonest first.
    pub listed: Vec<Listed>,
}

/// The records of one publish for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// When they are due, ms since 1970.
    pub due_ms: i64,
    /// Their first offset in the source.
    pub origin: Offset,
    /// Their number.
    pub records: u32,
    /// Their size.
    pub bytes: u32,
}

/// A publish that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// See [`Listed::origin`].
    pub origin: Offset,
    /// The id of its request.
    pub id: Uuid,
    /// The partition that it is for.
    pub partition: u32,
}

/// The position of a record in the list. It stays valid across moves and leader changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    /// See [`Listed::due_ms`].
    pub due_ms: i64,
    /// The partition of the internal topic.
    pub source: u32,
    /// See [`Listed::origin`].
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

    /// Returns the query that gets what a source can contribute to a page of `limit` records from here on.
    pub fn query(self, source: u32, limit: u32) -> DelayedQuery {
        let from = match source.cmp(&self.source) {
            std::cmp::Ordering::Less => (self.due_ms.saturating_add(1), 0),
            std::cmp::Ordering::Equal => (self.due_ms, self.origin),
            std::cmp::Ordering::Greater => (self.due_ms, 0),
        };
        // One more shows whether another page follows.
        DelayedQuery::List {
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

/// A text is not a [`Cursor`].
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

/// The publishes that make a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Each publish, with the indices of its records on the page.
    pub parts: Vec<(Cursor, Range<u32>)>,
    /// Where the next page starts; `None` on the last one.
    pub next: Option<Cursor>,
}

/// Merges the responses to [`Cursor::query`], one for each source in order, into a page of at most `limit` records. Its publishes
/// have at most `bytes_max` together, unless it has only one.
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
    let (mut parts, mut left, mut bytes) = (Vec::new(), limit, 0);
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
