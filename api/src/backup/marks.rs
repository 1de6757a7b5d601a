//! Which offsets of a dead-letter partition are redriven.

use crate::ids::Offset;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// An offset range: its first offset, its exclusive end, and how many of the queue's dead letters
/// it contains.
pub type Span = (Offset, Offset, u64);

/// Ascending offset ranges in which all dead letters of one queue have been redriven. A range may
/// also span records of other queues, so a dead-letter topic that several queues share needs no
/// more ranges than a topic that one queue uses alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks(Vec<Span>);

impl Marks {
    /// Returns the ranges.
    pub fn spans(&self) -> &[Span] {
        &self.0
    }

    /// Returns whether the ranges ascend, do not touch, and count no more dead letters than they
    /// have offsets.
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

    /// Returns whether an offset is marked.
    pub fn contains(&self, offset: Offset) -> bool {
        self.skip(offset) > offset
    }

    /// Returns the first unmarked offset at or after `offset`.
    pub fn skip(&self, offset: Offset) -> Offset {
        let next = self.ending_after(offset).first();
        next.filter(|(start, ..)| *start <= offset)
            .map_or(offset, |(_, end, _)| *end)
    }

    /// Returns the number of redriven dead letters in `offsets`. The result is an upper bound if
    /// `offsets` covers only part of a range that includes other queues' records.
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

    /// Returns the marks with these ranges added. Their counts must not include dead letters that
    /// are marked already.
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

    /// Drops the ranges that lie wholly below a log's start.
    pub fn drop_below(&mut self, log_start: Offset) {
        self.0.retain(|(_, end, _)| *end > log_start);
    }

    /// Drops the offsets at or after `log_end`.
    pub fn cut_at(&mut self, log_end: Offset) {
        self.0.retain(|(start, ..)| *start < log_end);
        for (start, end, count) in self.0.iter_mut().filter(|(_, end, _)| *end > log_end) {
            *end = log_end;
            *count = (*count).min(log_end - *start);
        }
    }
}
