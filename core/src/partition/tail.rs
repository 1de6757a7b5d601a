//! The newest batches of a partition that this broker leads. They are kept in memory, so that
//! followers that keep up never cause a disk read.

use crate::ids::Offset;
use crate::limits::{TAIL_BYTES_MAX, TAILS_BYTES_MAX};
use crate::record::Batch;
use std::collections::VecDeque;

/// No tail exceeds `TAIL_BYTES_MAX` while all tails together have more than this many bytes.
const UNCOMMITTED_BYTES_MAX: usize = TAILS_BYTES_MAX / 4 * 3;

/// The newest batches of a partition that this broker leads, kept in memory for replication. They
/// are contiguous and end at the log end. The tail is empty when no follower needs them.
#[derive(Debug, Default)]
pub(super) struct Tail {
    batches: VecDeque<Batch>,
    bytes: usize,
}

impl Tail {
    pub(super) fn push(&mut self, batch: Batch) {
        debug_assert!(
            self.batches
                .back()
                .is_none_or(|last| last.end_offset() == batch.base_offset()),
            "the batches of a tail are contiguous"
        );

        self.bytes += batch.bytes().len();
        self.batches.push_back(batch);
    }

    /// Evicts the oldest batches above the size limits. `others_bytes` is the size of the tails of
    /// all other partitions.
    ///
    /// A publisher waits for the batches above the high watermark, so they are kept beyond
    /// `TAIL_BYTES_MAX` as long as that leaves memory for other partitions. The newest batch is
    /// evicted only if all tails together exceed their limit.
    pub(super) fn evict(&mut self, high_watermark: Offset, others_bytes: usize) {
        while self.bytes > TAIL_BYTES_MAX && self.batches.len() > 1 {
            let is_committed = self.batches[0].end_offset() <= high_watermark;
            if !is_committed && others_bytes + self.bytes <= UNCOMMITTED_BYTES_MAX {
                break;
            }
            self.pop();
        }

        if others_bytes + self.bytes > TAILS_BYTES_MAX {
            self.batches.clear();
            self.bytes = 0;
        }
    }

    /// Drops the batches that end at or below `offset`. The caller passes an offset that every
    /// follower has reached.
    pub(super) fn forget_below(&mut self, offset: Offset) {
        while self
            .batches
            .front()
            .is_some_and(|batch| batch.end_offset() <= offset)
        {
            self.pop();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn pop(&mut self) {
        if let Some(oldest) = self.batches.pop_front() {
            self.bytes -= oldest.bytes().len();
            debug_assert_eq!(
                self.batches.is_empty(),
                self.bytes == 0,
                "a tail's size counts exactly its batches"
            );
        }
    }

    /// Returns the batches starting with the one that contains `offset`, or `None` if that batch is
    /// not in memory.
    pub(super) fn from(&self, offset: Offset) -> Option<impl Iterator<Item = &Batch>> {
        let skipped = self
            .batches
            .partition_point(|batch| batch.end_offset() <= offset);
        let first = self.batches.get(skipped)?;
        (first.base_offset() <= offset).then(|| self.batches.range(skipped..))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::{BatchBuilder, ValueKind};

    fn batch(base_offset: Offset, records: u32, value_bytes: usize) -> Batch {
        let mut builder = BatchBuilder::new();
        for _ in 0..records {
            builder.push(None, b"", ValueKind::Bytes, &vec![7; value_bytes]);
        }
        builder.build(base_offset, LeaderEpoch(1), 0).unwrap()
    }

    #[test]
    fn reading_starts_with_the_batch_that_contains_the_offset() {
        let mut tail = Tail::default();
        tail.push(batch(10, 3, 1));
        tail.push(batch(13, 2, 1));
        let starts = |offset| {
            tail.from(offset)
                .map(|found| found.map(Batch::base_offset).collect::<Vec<_>>())
        };
        assert_eq!(starts(10), Some(vec![10, 13]));
        assert_eq!(starts(12), Some(vec![10, 13]));
        assert_eq!(starts(13), Some(vec![13]));
        assert_eq!(starts(9), None);
        assert_eq!(starts(15), None);
    }

    #[test]
    fn the_oldest_batches_go_when_the_bound_is_passed() {
        let mut tail = Tail::default();
        for base_offset in 0..8 {
            tail.push(batch(base_offset, 1, TAIL_BYTES_MAX / 4));
        }
        tail.evict(0, 0);
        assert!(tail.from(0).is_some(), "a publisher still waits for it");

        tail.evict(2, 0);
        assert!(tail.from(1).is_none() && tail.from(2).is_some());

        tail.evict(2, UNCOMMITTED_BYTES_MAX);
        assert!(tail.bytes() <= TAIL_BYTES_MAX);
        assert!(tail.from(0).is_none());
        assert!(tail.from(7).is_some());

        tail.evict(2, TAILS_BYTES_MAX);
        assert_eq!(tail.bytes(), 0);
    }

    #[test]
    fn what_every_follower_has_is_forgotten() {
        let mut tail = Tail::default();
        tail.push(batch(0, 2, 8));
        tail.push(batch(2, 2, 8));
        tail.forget_below(2);
        assert!(tail.from(1).is_none());
        tail.forget_below(4);
        assert_eq!(tail.bytes(), 0);
    }
}
