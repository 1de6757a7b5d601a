//! Remembers which keys a search has passed over, so that searches for other keys need not read
//! those records again.

use super::{HashedKeys, Knowledge};
use crate::ids::Offset;
use crate::record::Batch;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The memory for all summaries, which is enough for about two million records.
const BYTES_MAX: usize = 16 << 20;
/// The memory that a summary needs in addition to its entries, in bytes.
const SUMMARY_BYTES: usize = 320;

/// The keys in a range of a log.
pub struct Summary {
    offsets: Range<Offset>,
    /// Each hash with the distance of its record from the start of the range, sorted.
    entries: Box<[(u32, u32)]>,
}

impl Summary {
    /// Summarizes plain batches for searches with the same prefix lengths as `keys`. Returns `None`
    /// if the range is too long.
    pub fn new(offsets: Range<Offset>, batches: &[Batch], keys: &HashedKeys) -> Option<Self> {
        let mut entries = Vec::new();
        for record in batches.iter().flat_map(Batch::records) {
            let Some(key) = record.key.filter(|_| offsets.contains(&record.offset)) else {
                continue;
            };
            let distance = u32::try_from(record.offset - offsets.start).ok()?;
            let lengths = keys.prefix_lengths.iter();
            for text in lengths.filter_map(|length| key.get(..*length)).chain([key]) {
                entries.push((keys.hasher.hash(text), distance));
            }
        }

        entries.sort_unstable();
        let entries = entries.into();
        Some(Self { offsets, entries })
    }

    fn offsets_of(&self, hash: u32) -> impl Iterator<Item = Offset> {
        let first = self.entries.partition_point(|(other, _)| *other < hash);
        self.entries[first..]
            .iter()
            .take_while(move |(other, _)| *other == hash)
            .map(|(_, distance)| self.offsets.start + Offset::from(*distance))
    }

    fn bytes(&self) -> usize {
        SUMMARY_BYTES + size_of_val(&*self.entries)
    }
}

/// A log, the prefix lengths of a summary, and its first offset.
type Key<L> = (L, Vec<usize>, Offset);

/// The newest summaries. `L` identifies a log, and must change if an offset gets another record.
pub struct Summaries<L> {
    /// Those of one log and the same prefix lengths do not overlap.
    summaries: BTreeMap<Key<L>, Summary>,
    oldest_first: VecDeque<Key<L>>,
    bytes: usize,
}

impl<L> Default for Summaries<L> {
    fn default() -> Self {
        Self {
            summaries: BTreeMap::new(),
            oldest_first: VecDeque::new(),
            bytes: 0,
        }
    }
}

impl<L: Copy + Ord> Summaries<L> {
    /// Returns what is known of the range around `offset`.
    pub fn look_up(&self, log: L, keys: &HashedKeys, offset: Offset) -> Knowledge {
        let key = |offset| (log, keys.prefix_lengths.clone(), offset);
        let before = self.summaries.range(key(0)..=key(offset)).next_back();
        if let Some((_, summary)) = before.filter(|(_, it)| it.offsets.contains(&offset)) {
            let hashes = keys.hashes.iter();
            let candidates = hashes.flat_map(|hash| summary.offsets_of(*hash));
            return Knowledge::Candidates(summary.offsets.clone(), candidates.collect());
        }

        let after = self.summaries.range(key(offset)..key(Offset::MAX)).next();
        let start = before.map_or(0, |(_, summary)| summary.offsets.end);
        let end = after.map_or(Offset::MAX, |(_, summary)| summary.offsets.start);
        Knowledge::Nothing(start..end)
    }

    /// Adds a summary, unless it overlaps another.
    pub fn insert(&mut self, log: L, keys: &HashedKeys, summary: Summary) {
        let Range { start, end } = summary.offsets;
        if !matches!(self.look_up(log, keys, start), Knowledge::Nothing(free) if end <= free.end) {
            return;
        }

        let key = (log, keys.prefix_lengths.clone(), start);
        self.bytes += summary.bytes();
        self.oldest_first.push_back(key.clone());
        self.summaries.insert(key, summary);

        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.bytes -= self.summaries.remove(&oldest).map_or(0, |it| it.bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::{BatchBuilder, ValueKind};
    use crate::search::{KeyHasher, Keys};
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_match_is_a_candidate(
            stored in vec("[ab]{0,8}", 1..50),
            keys in btree_set("[ab]{0,3}", 1..3),
            prefixes in btree_set("[ab]{1,7}", 0..8),
        ) {
            let mut builder = BatchBuilder::new();
            for key in &stored {
                builder.push(Some(key.as_bytes()), b"", ValueKind::None, b"");
            }
            let batches = [builder.build(10, LeaderEpoch(1), 0).unwrap()];
            let keys = Keys::from((keys, prefixes));
            let hashed = keys.hashed(KeyHasher::new(&[7; 16])).unwrap();
            let mut summaries = Summaries::default();
            summaries.insert('a', &hashed, Summary::new(10..60, &batches, &hashed).unwrap());

            let Knowledge::Candidates(_, candidates) = summaries.look_up('a', &hashed, 59) else {
                panic!("the range was summarized");
            };
            for record in batches[0].records().filter(|record| keys.matches(record)) {
                prop_assert!(candidates.contains(&record.offset));
            }
            prop_assert_eq!(summaries.look_up('a', &hashed, 9), Knowledge::Nothing(0..10));
            prop_assert_eq!(summaries.look_up('b', &hashed, 10), Knowledge::Nothing(0..Offset::MAX));
        }
    }
}
