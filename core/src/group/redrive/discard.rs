//! The dead letters that a redrive leaves out unless they are selected: those that were discarded,
//! and those that the group's workers have processed in the dead-letter topic.

use super::{Change, Ledger, Marks, RedriveReply, TooManyRanges};
use crate::ids::Offset;
use crate::limits::REDRIVE_EXCLUDED_RANGES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The offsets that a redrive leaves out, by partition of the dead-letter topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excluded {
    /// The dead letters that were discarded.
    pub discarded: Vec<(u32, Marks)>,
    /// The dead letters that the group's workers have finished.
    pub processed: Vec<(u32, Marks)>,
}

/// Why a redrive leaves out a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    Discarded,
    Processed,
}

impl Excluded {
    /// Returns why a dead letter is left out, if it is.
    pub fn reason(&self, partition: u32, offset: Offset) -> Option<Exclusion> {
        let has = |all: &[(u32, Marks)]| {
            all.iter()
                .any(|(index, marks)| *index == partition && marks.contains(offset))
        };
        if has(&self.discarded) {
            return Some(Exclusion::Discarded);
        }
        has(&self.processed).then_some(Exclusion::Processed)
    }

    /// Returns all offsets of a partition that are left out.
    pub fn of(&self, partition: u32) -> Marks {
        let all = self.discarded.iter().chain(&self.processed);
        all.filter(|(index, _)| *index == partition)
            .fold(Marks::default(), |sum, (_, marks)| sum.with(marks.spans()))
    }
}

/// The result of discarding dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discards {
    pub discarded: u64,
    pub already_discarded: u64,
    pub already_redriven: u64,
    /// Always empty. Brokers before 0.6.0 require the field.
    in_progress: Vec<(u32, Offset)>,
}

impl Ledger {
    /// Discards those of the dead letters that no redrive has taken, or none if that needs too many
    /// ranges.
    pub(super) fn discard(&self, letters: Vec<(u32, Offset)>) -> (RedriveReply, Option<Change>) {
        let mut counts = Discards::default();
        let mut added: BTreeMap<u32, Vec<(Offset, Offset)>> = BTreeMap::new();
        for (partition, offset) in BTreeSet::from_iter(letters) {
            let has = |all: &BTreeMap<u32, Marks>| {
                all.get(&partition).is_some_and(|it| it.contains(offset))
            };
            if has(&self.marks) {
                counts.already_redriven += 1;
            } else if has(&self.discarded) {
                counts.already_discarded += 1;
            } else {
                counts.discarded += 1;
                let ranges = added.entry(partition).or_default();
                ranges.push((offset, offset.saturating_add(1)));
            }
        }

        let added = added
            .into_iter()
            .map(|(at, ranges)| (at, Marks::of(ranges)));
        match self.add_discarded(added.collect()) {
            Ok(change) => (RedriveReply::Discarded(counts), change),
            Err(TooManyRanges) => (RedriveReply::TooManyRanges, None),
        }
    }

    /// Returns the change that adds ranges of discarded dead letters, or `None` if the ledger has
    /// them all. `added` has at most one entry for each partition.
    pub(in crate::group) fn add_discarded(
        &self,
        mut added: Vec<(u32, Marks)>,
    ) -> Result<Option<Change>, TooManyRanges> {
        let mut total = self.discarded_ranges();
        for (partition, marks) in &mut added {
            let before = self.discarded_of(*partition);
            *marks = marks.without(&before);
            total = total + before.with(marks.spans()).spans().len() - before.spans().len();
        }

        added.retain(|(_, marks)| !marks.is_empty());
        if added.is_empty() {
            return Ok(None);
        }
        if total > REDRIVE_EXCLUDED_RANGES_MAX {
            return Err(TooManyRanges);
        }
        Ok(Some(Change::Discard(added)))
    }

    /// Returns the change that undoes the discarding of `offsets`. Splitting ranges can exceed their
    /// limit too.
    pub(super) fn reinstate(
        &self,
        partition: u32,
        offsets: &[Offset],
    ) -> (RedriveReply, Option<Change>) {
        let discarded = self.discarded_of(partition);
        let offsets = offsets.iter().filter(|offset| discarded.contains(**offset));
        let removed = Marks::of(offsets.map(|offset| (*offset, offset + 1)));

        let after = discarded.without(&removed).spans().len();
        if self.discarded_ranges() + after - discarded.spans().len() > REDRIVE_EXCLUDED_RANGES_MAX {
            return (RedriveReply::TooManyRanges, None);
        }
        let change = (!removed.is_empty()).then_some(Change::Reinstate(partition, removed));
        (RedriveReply::Reinstated, change)
    }

    fn discarded_ranges(&self) -> usize {
        self.discarded.values().map(|it| it.spans().len()).sum()
    }

    pub(in crate::group) fn discarded_of(&self, partition: u32) -> Marks {
        self.discarded.get(&partition).cloned().unwrap_or_default()
    }
}
