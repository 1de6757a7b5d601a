//! The records that a scan has found and that are not delivered yet, by key.

use super::dense::DenseMap;
use crate::ids::Offset;
use std::collections::BTreeSet;
use std::ops::Range;

/// The hash of a record's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(u64);

impl Key {
    /// Stands for no key, a key that is not known yet, and any key in a queue that ignores keys. An
    /// `Option` would add eight bytes to every job.
    pub(super) const NONE: Self = Self(u64::MAX);

    pub(super) fn of(hash: Option<u64>) -> Self {
        hash.map_or(Self::NONE, |hash| Self(hash.min(u64::MAX - 1)))
    }
}

/// A record that is not delivered yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Scanned {
    pub(super) offset: Offset,
    pub(super) key: Key,
    /// The publish timestamp, adjusted so that it is never less than that of an earlier record in
    /// the partition.
    pub(super) published_ms: u64,
}

/// Consecutive records with one key and one timestamp, such as a batch of a bulk import.
#[derive(Clone, Copy, Debug)]
struct Run {
    end: Offset,
    published_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The runs, by key and first offset.
    runs: DenseMap<(Key, Offset), Run>,
    keyed: usize,
    keyless: usize,
}

impl Backlog {
    /// Returns the number of records.
    pub(super) fn len(&self) -> usize {
        self.keyed + self.keyless
    }

    pub(super) fn keyless(&self) -> usize {
        self.keyless
    }

    pub(super) fn bytes(&self) -> usize {
        self.runs.bytes()
    }

    fn count_mut(&mut self, key: Key) -> &mut usize {
        match key {
            Key::NONE => &mut self.keyless,
            _ => &mut self.keyed,
        }
    }

    /// Returns the key's last run that starts before `end`, with its first offset.
    fn run_before(&self, key: Key, end: Offset) -> Option<(Offset, Run)> {
        let (&(found, from), run) = self.runs.range(..(key, end)).next_back()?;
        (found == key).then_some((from, *run))
    }

    /// Adds a record, and returns whether it is the first of its key.
    pub(super) fn insert(&mut self, record: Scanned) -> bool {
        let Scanned {
            offset,
            key,
            published_ms,
        } = record;
        let before = self.run_before(key, offset);
        let from = before
            .filter(|(_, run)| run.end == offset && run.published_ms == published_ms)
            .map_or(offset, |(from, _)| from);

        let end = offset + 1;
        self.runs.insert((key, from), Run { end, published_ms });
        *self.count_mut(key) += 1;
        before.is_none()
    }

    /// Removes the records of a key that are in `offsets`.
    pub(super) fn remove(&mut self, key: Key, offsets: Range<Offset>) {
        while let Some((from, run)) = self.run_before(key, offsets.end)
            && run.end > offsets.start
        {
            if offsets.end < run.end {
                self.runs.insert((key, offsets.end), run);
            }
            if from < offsets.start {
                let end = offsets.start;
                self.runs.insert((key, from), Run { end, ..run });
            } else {
                self.runs.remove(&(key, from));
            }

            let removed = run.end.min(offsets.end) - from.max(offsets.start);
            *self.count_mut(key) -= usize::try_from(removed).expect("they were counted");
        }
    }

    pub(super) fn first(&self, key: Key) -> Option<Scanned> {
        let (&(found, offset), run) = self.runs.first_in((key, 0)..)?;
        (found == key).then_some(Scanned {
            offset,
            key,
            published_ms: run.published_ms,
        })
    }

    /// Returns how many consecutive records a key has from `offset` on, which starts a run.
    pub(super) fn run_length(&self, key: Key, offset: Offset) -> u64 {
        let run = self.runs.get(&(key, offset));
        run.map_or(0, |run| run.end - offset)
    }

    pub(super) fn last(&self, key: Key) -> Option<Offset> {
        let (_, run) = self.run_before(key, Offset::MAX)?;
        Some(run.end - 1)
    }

    /// Returns those of `offsets` that are here, with their keys. This visits every run.
    pub(super) fn find(&self, offsets: &BTreeSet<Offset>) -> Vec<(Offset, Key)> {
        let found = self
            .runs
            .iter()
            .flat_map(|(&(key, from), run)| offsets.range(from..run.end).map(move |at| (*at, key)));
        found.collect()
    }
}
