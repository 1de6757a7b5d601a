//! Tracks which offsets of a dead-letter partition have been redriven, that is, returned to their
//! queue.

use crate::ids::Offset;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A range of offsets in a dead-letter partition, as `(start, exclusive end, count)`. `count` is
/// the number of dead letters in the range that came from one particular work queue.
pub type Span = (Offset, Offset, u64);

/// Ascending offset ranges of a dead-letter partition in which all dead letters of one work queue
/// have been redriven.
///
/// Several queues can share a dead-letter topic. A range may span the other queues' records, so
/// sharing a topic does not increase the number of ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks(Vec<Span>);

impl Marks {
    /// Returns the union of `ranges`, each a first offset and an exclusive end. Every offset counts
    /// as one dead letter.
    pub fn of(ranges: impl IntoIterator<Item = (Offset, Offset)>) -> Self {
        let spans: Vec<Span> = ranges
            .into_iter()
            .map(|(start, end)| (start, end, end.saturating_sub(start)))
            .collect();
        Self::default().with(&spans)
    }

    /// Returns whether there are no ranges.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the parts of `offsets` that lie in no range.
    pub fn gaps(&self, offsets: Range<Offset>) -> Vec<(Offset, Offset)> {
        let overlapping = self
            .ending_after(offsets.start)
            .iter()
            .take_while(|(start, ..)| *start < offsets.end);

        let mut gaps = Vec::new();
        let mut from = offsets.start;
        for (start, end, _) in overlapping {
            if from < *start {
                gaps.push((from, *start));
            }
            from = *end;
        }
        if from < offsets.end {
            gaps.push((from, offsets.end));
        }
        gaps
    }

    /// Returns these ranges without the offsets of `other`. Every remaining offset counts as one
    /// dead letter.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let spans = self.0.iter();
        Self::of(spans.flat_map(|(start, end, _)| other.gaps(*start..*end)))
    }

    /// Returns the ranges.
    pub fn spans(&self) -> &[Span] {
        &self.0
    }

    /// Returns whether the ranges are valid. They must be in ascending order, with a gap between
    /// each range and the next. The dead-letter count of a range must not exceed the length of the
    /// range.
    pub fn is_valid(&self) -> bool {
        self.0
            .iter()
            .flat_map(|(start, end, _)| [start, end])
            .is_sorted_by(|one, next| one < next)
            && self
                .0
                .iter()
                .all(|(start, end, count)| *count <= end - start)
    }

    /// Returns whether `offset` lies in one of the redriven ranges.
    pub fn contains(&self, offset: Offset) -> bool {
        self.skip(offset) > offset
    }

    /// Returns the first offset at or after `offset` that does not lie in a redriven range.
    pub fn skip(&self, offset: Offset) -> Offset {
        let next = self.ending_after(offset).first();
        next.filter(|(start, ..)| *start <= offset)
            .map_or(offset, |(_, end, _)| *end)
    }

    /// Returns the number of redriven dead letters in `offsets`. A redriven range can include
    /// records of other work queues that share the dead-letter topic. If `offsets` covers only part
    /// of such a range, the result is an upper bound.
    pub fn count(&self, offsets: Range<Offset>) -> u64 {
        let spans = self
            .ending_after(offsets.start)
            .iter()
            .take_while(|(start, ..)| *start < offsets.end);
        let share = |&(start, end, count): &Span| {
            count.min(
                end.min(offsets.end)
                    .saturating_sub(start.max(offsets.start)),
            )
        };
        spans.map(share).sum()
    }

    fn ending_after(&self, offset: Offset) -> &[Span] {
        &self.0[self.0.partition_point(|(_, end, _)| *end <= offset)..]
    }

    /// Returns a copy of these ranges with `spans` merged in. The counts in `spans` must not
    /// include dead letters that the existing ranges already count.
    #[must_use]
    pub fn with(&self, spans: &[Span]) -> Self {
        let mut all: Vec<Span> = self
            .0
            .iter()
            .chain(spans)
            .copied()
            .filter(|(start, end, _)| start < end)
            .collect();
        all.sort();
        let mut merged: Vec<Span> = Vec::with_capacity(all.len());
        for (start, end, count) in all {
            match merged.last_mut() {
                Some(last) if start <= last.1 => {
                    *last = (last.0, last.1.max(end), last.2.saturating_add(count))
                }
                _ => merged.push((start, end, count)),
            }
        }
        Self(
            merged
                .into_iter()
                .map(|(start, end, count)| (start, end, count.min(end - start)))
                .collect(),
        )
    }

    /// Drops the redriven ranges that lie wholly below `log_start`, the first offset that the
    /// dead-letter partition retains.
    pub fn drop_below(&mut self, log_start: Offset) {
        self.0.retain(|(_, end, _)| *end > log_start);
    }

    /// Removes the offsets at or after `log_end` from the redriven ranges.
    pub fn cut_at(&mut self, log_end: Offset) {
        self.0.retain(|(start, ..)| *start < log_end);
        for (start, end, count) in self.0.iter_mut().filter(|(_, end, _)| *end > log_end) {
            *end = log_end;
            *count = (*count).min(log_end - *start);
        }
    }
}
