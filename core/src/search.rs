//! Finding the records of some keys without reading all others.
//!
//! Invariant F2: hashes only select the batches to read. A search compares the keys themselves, and
//! reads every range of which it knows nothing, so its result is that of a filtered scan.

pub mod history;
pub mod summaries;
pub mod windows;
pub mod written;

use crate::filter::Filter;
use crate::ids::{LeaderEpoch, Offset};
use crate::record::{Batch, BatchBuilder, Record, ValueKind};
use serde::{Deserialize, Serialize, Serializer};
use siphasher::sip::SipHasher13;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// How many lengths of prefixes a search tells apart. Each one adds a hash per record to a summary.
const PREFIX_LENGTHS_MAX: usize = 4;

/// The keys and key prefixes of a filter. If there are none, every record matches.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "KeyLists")]
pub struct Keys(Arc<Filter>);

type KeyLists = (BTreeSet<String>, BTreeSet<String>);

impl Keys {
    pub fn of(filter: &Filter) -> Self {
        (filter.keys.clone(), filter.key_prefixes.clone()).into()
    }

    /// Returns the number of whole keys.
    pub fn count(&self) -> u64 {
        self.0.keys.len() as u64
    }

    pub fn matches(&self, record: &Record<'_>) -> bool {
        self.0.allows_key(record.key)
    }

    /// Returns the hashes to look for, unless every record matches.
    pub fn hashed(&self, hasher: KeyHasher) -> Option<HashedKeys> {
        let filter = Some(&self.0).filter(|filter| filter.restricts_keys())?;
        let lengths = BTreeSet::from_iter(filter.key_prefixes.iter().map(String::len));
        let prefix_lengths = Vec::from_iter(lengths.into_iter().take(PREFIX_LENGTHS_MAX));

        // A shortened prefix selects more batches, but misses none.
        let longest = prefix_lengths.last().copied().unwrap_or(0);
        let prefixes = filter.key_prefixes.iter();
        let prefixes = prefixes.map(|prefix| &prefix.as_bytes()[..prefix.len().min(longest)]);
        let texts = filter.keys.iter().map(String::as_bytes).chain(prefixes);
        Some(HashedKeys {
            hashes: texts.map(|text| hasher.hash(text)).collect(),
            hasher,
            prefix_lengths,
        })
    }
}

impl From<KeyLists> for Keys {
    fn from(lists: KeyLists) -> Self {
        let mut filter = Filter::default();
        (filter.keys, filter.key_prefixes) = lists;
        Self(filter.into())
    }
}

impl Serialize for Keys {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.0.keys, &self.0.key_prefixes).serialize(serializer)
    }
}

/// Hashes keys with a secret, so that a hash does not reveal its key.
#[derive(Clone, Copy)]
pub struct KeyHasher(SipHasher13);

impl KeyHasher {
    pub fn new(secret: &[u8; 16]) -> Self {
        Self(SipHasher13::new_with_key(secret))
    }

    pub fn hash(&self, key: &[u8]) -> u32 {
        (self.0.hash(key) >> u32::BITS) as u32
    }
}

/// The hashes of [`Keys`].
pub struct HashedKeys {
    hasher: KeyHasher,
    pub hashes: BTreeSet<u32>,
    pub prefix_lengths: Vec<usize>,
}

/// The order in which a search visits offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Backward,
}

/// The offsets that a search has yet to visit.
#[derive(Clone, Debug)]
pub struct Unsearched {
    pub offsets: Range<Offset>,
    pub direction: Direction,
}

impl Unsearched {
    /// Returns the offset to visit next.
    pub fn next(&self) -> Option<Offset> {
        match self.direction {
            Direction::Forward => self.offsets.clone().next(),
            Direction::Backward => self.offsets.clone().next_back(),
        }
    }

    /// Returns the part of `range` that is still to be visited.
    pub fn within(&self, range: &Range<Offset>) -> Range<Offset> {
        range.start.max(self.offsets.start)..range.end.min(self.offsets.end)
    }

    /// Moves past `range`.
    pub fn pass(&mut self, range: &Range<Offset>) {
        let Range { start, end } = self.offsets;
        match self.direction {
            Direction::Forward => self.offsets.start = range.end.clamp(start, end),
            Direction::Backward => self.offsets.end = range.start.clamp(start, end),
        }
    }

    /// Moves up to `range`.
    pub fn skip_to(&mut self, range: &Range<Offset>) {
        self.pass(&(range.end..range.start));
    }

    /// Puts ascending items into the order of the search.
    pub fn ordered<T>(&self, items: impl Iterator<Item = T>) -> Vec<T> {
        let mut items = Vec::from_iter(items);
        if self.direction == Direction::Backward {
            items.reverse();
        }
        items
    }
}

/// What is known of the offsets around the next one of a search.
#[derive(Debug, PartialEq, Eq)]
pub enum Knowledge {
    /// In this range, only the listed offsets can match.
    Candidates(Range<Offset>, BTreeSet<Offset>),
    /// This range must be read.
    Nothing(Range<Offset>),
}

/// Copies one record of a plain batch into a batch of its own.
pub fn batch_of(record: &Record<'_>, leader_epoch: LeaderEpoch) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(record.key, record.headers, record.kind, record.value);
    let batch = builder.build(record.offset, leader_epoch, record.timestamp_ms);
    batch.expect("the record was in a batch of at least this size")
}

/// Returns a stand-in for the records up to `offset` that a search has left out. It has no key, so
/// the reader's filter passes over it as it would have over them.
pub fn placeholder(offset: Offset, timestamp_ms: i64, leader_epoch: LeaderEpoch) -> Batch {
    let record = Record {
        offset,
        timestamp_ms,
        key: None,
        headers: &[],
        kind: ValueKind::None,
        value: &[],
    };
    batch_of(&record, leader_epoch)
}
