//! Hashes keys while their records are being written, so that the index need not read them back.
//! The index reads from the log whatever is missing here.

use super::KeyHasher;
use super::windows::Posting;
use crate::ids::{LeaderEpoch, Offset, TopicPartition};
use crate::limits::KEY_INDEX_UNSAVED_MAX;
use crate::lookup::Progress;
use crate::record::Batch;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The postings of consecutive batches of one leader epoch, which may not be committed yet.
struct Run {
    hasher: KeyHasher,
    offsets: Range<Offset>,
    leader_epoch: LeaderEpoch,
    postings: VecDeque<Posting>,
}

/// The newest postings of the logs that are being indexed.
#[derive(Default)]
pub struct Written {
    runs: BTreeMap<TopicPartition, Run>,
    postings: usize,
}

impl Written {
    pub fn watch(&mut self, partition: TopicPartition, hasher: KeyHasher) {
        self.runs.entry(partition).or_insert(Run {
            hasher,
            offsets: 0..0,
            leader_epoch: LeaderEpoch::default(),
            postings: VecDeque::new(),
        });
    }

    /// Stops watching a log. This must precede each truncation.
    pub fn forget(&mut self, partition: TopicPartition) {
        self.postings -= self
            .runs
            .remove(&partition)
            .map_or(0, |run| run.postings.len());
    }

    pub fn append(&mut self, partition: TopicPartition, batches: &[Batch]) {
        let Some(run) = self.runs.get_mut(&partition) else {
            return;
        };
        // Other batches could delay the write with their decompression, or be aborted.
        for batch in batches.iter().filter(|batch| batch.is_plain()) {
            if self.postings >= KEY_INDEX_UNSAVED_MAX {
                return;
            }

            self.postings -= run.postings.len();
            if (run.offsets.end, run.leader_epoch) != (batch.base_offset(), batch.leader_epoch()) {
                run.postings = VecDeque::new();
                run.offsets.start = batch.base_offset();
                run.leader_epoch = batch.leader_epoch();
            }
            run.offsets.end = batch.end_offset();
            run.postings.extend(batch.records().filter_map(|record| {
                Some(Posting {
                    offset: record.offset,
                    hash: run.hasher.hash(record.key?),
                })
            }));
            self.postings += run.postings.len();
        }
    }

    /// Returns the postings that follow `from` and precede the committed offset `end`, and the
    /// progress after them. Returns `None` if the log must be read.
    pub fn take(
        &mut self,
        partition: TopicPartition,
        from: Progress,
        end: Offset,
    ) -> Option<(Vec<Posting>, Progress)> {
        let run = self.runs.get_mut(&partition)?;
        // Records of the same epoch have the same predecessors (R2).
        let continues = run.offsets.contains(&from.stable_end)
            && from
                .last
                .is_some_and(|(_, epoch)| epoch == run.leader_epoch);
        let end = run
            .offsets
            .end
            .min(if continues { end } else { from.stable_end });

        let count = run.postings.partition_point(|it| it.offset < end);
        let postings = run
            .postings
            .drain(..count)
            .filter(|it| it.offset >= from.stable_end);
        let postings = Vec::from_iter(postings);
        run.postings.shrink_to(2 * run.postings.len());
        run.offsets.start = run.offsets.start.max(end);
        self.postings -= count;

        (from.stable_end < end).then(|| {
            let last = from.last.max(Some((end - 1, run.leader_epoch)));
            (
                postings,
                Progress {
                    stable_end: end,
                    plain_end: end,
                    last,
                },
            )
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::TopicId;
    use crate::record::{BatchBuilder, ValueKind};

    const AT: TopicPartition = TopicPartition {
        topic: TopicId(uuid::Uuid::nil()),
        partition: 0,
    };

    /// Writes a batch of ten records at each offset, in its epoch.
    fn written(batches: &[(Offset, u32)]) -> Written {
        let mut written = Written::default();
        written.watch(AT, KeyHasher::new(&[7; 16]));
        for &(base, epoch) in batches {
            let mut builder = BatchBuilder::new();
            for _ in 0..10 {
                builder.push(Some(b"key"), b"", ValueKind::None, b"");
            }
            written.append(AT, &[builder.build(base, LeaderEpoch(epoch), 0).unwrap()]);
        }
        written
    }

    fn progress(end: Offset) -> Progress {
        Progress {
            stable_end: end,
            plain_end: end,
            last: Some((end - 1, LeaderEpoch(1))),
        }
    }

    #[test]
    fn only_offsets_that_are_committed_and_written_are_taken() {
        let mut written = written(&[(10, 1), (20, 1)]);
        for (from, committed, end) in [(12, 25, 25), (25, 99, 30)] {
            let (postings, reached) = written.take(AT, progress(from), committed).unwrap();
            assert!(postings.iter().map(|it| it.offset).eq(from..end));
            assert_eq!(reached, progress(end));
        }
        assert_eq!(written.take(AT, progress(12), 99), None);
        assert_eq!(written.postings, 0);
    }

    #[test]
    fn a_missing_batch_and_a_new_epoch_are_left_to_the_log() {
        assert_eq!(
            written(&[(10, 1), (30, 1)]).take(AT, progress(20), 99),
            None
        );
        assert_eq!(
            written(&[(10, 1), (20, 2)]).take(AT, progress(20), 99),
            None
        );
    }
}
