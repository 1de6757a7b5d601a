//! The queue of a redriven partition. Its offsets are those of a partition of the dead-letter topic,
//! but only the dead letters that were redriven are unfinished. It ends after the last of them.

use super::Queue;
use crate::Mono;
use crate::backup::{JobRetry, Marks, Progress};
use crate::ids::{Offset, TopicId};
use serde::{Deserialize, Serialize};

/// Where the records of a redriven partition are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Letters {
    /// The dead-letter topic.
    topic: TopicId,
    /// No record from this offset on has been redriven.
    end: Offset,
}

impl Queue {
    /// Returns the dead-letter topic if this is a redriven partition.
    pub(in crate::group) fn letter_topic(&self) -> Option<TopicId> {
        self.letters.map(|letters| letters.topic)
    }

    /// Returns the offset after the last job if this is a redriven partition.
    pub(in crate::group) fn redriven_end(&self) -> Option<Offset> {
        // A scan can finish transaction markers and deleted records after the last job.
        let finished_end = self.done.last().map_or(self.floor, |(_, end)| *end);
        Some(self.letters?.end.max(finished_end))
    }

    /// Returns whether this is a redriven partition whose scan has found all jobs.
    pub(in crate::group) fn is_exhausted(&self) -> bool {
        self.redriven_end()
            .is_some_and(|end| self.next_unfinished(self.seen) >= end)
    }

    /// Returns the number of unfinished jobs in a redriven partition, and 0 in any other.
    pub(in crate::group) fn redriven_jobs(&self) -> u64 {
        self.redriven_end()
            .map_or(0, |end| end - self.floor - self.done_count)
    }

    /// Returns the offset of the first unfinished job in a redriven partition.
    pub(in crate::group) fn first_redriven_job(&self) -> Option<Offset> {
        (self.redriven_jobs() > 0).then_some(self.floor)
    }

    /// Makes jobs of the dead letters at these offsets of `topic`. The log must already have the
    /// queue's earlier changes, because one record cannot finish an offset and then reopen it.
    pub(in crate::group) fn redrive(&mut self, topic: TopicId, offsets: &Marks) {
        for &(from, end, _) in offsets.spans() {
            let known_end = self.redriven_end().unwrap_or_default();
            self.finish(known_end, from);
            self.reopen(from, end);
            self.reopened.push((from, end));
            self.letters = Some(Letters {
                topic,
                end: known_end.max(end),
            });

            // A job that the scan has passed can come before others of its key, in any partition.
            self.attached &= from >= self.seen;
        }
        self.begun = true;
    }

    /// Marks the offsets `from..end` as unfinished, without logging that.
    pub(super) fn reopen(&mut self, from: Offset, end: Offset) {
        if from < self.floor {
            self.keep_finished(end, self.floor);
            self.floor = from;
        }
        while let Some((start, stop)) = self.last_finished_before(end)
            && stop > from
        {
            self.done.remove(&start);
            self.done_count -= stop - start;
            self.keep_finished(start, from);
            self.keep_finished(end, stop);
        }
    }

    fn last_finished_before(&self, end: Offset) -> Option<(Offset, Offset)> {
        let (start, stop) = self.done.range(..end).next_back()?;
        Some((*start, *stop))
    }

    fn keep_finished(&mut self, from: Offset, end: Offset) {
        if from < end {
            self.done.insert(from, end);
            self.done_count += end - from;
        }
    }

    /// Drops the redriven jobs from `end` on, because the dead-letter topic has lost their records.
    pub(super) fn cut_letters_at(&mut self, end: Offset) {
        if let Some(letters) = &mut self.letters {
            letters.end = letters.end.min(end);
        }
    }

    /// Returns a redriven partition's state for a backup: its unfinished jobs, and the failed ones
    /// among them in parts that each fit into one entry.
    pub(in crate::group) fn export_redriven(&self, now: Mono) -> (Marks, Vec<Vec<JobRetry>>) {
        let parts = self.export(now, &Progress::default());
        let finished = Marks::of(parts.iter().flat_map(|part| &part.acknowledged).copied());
        let unfinished = finished.gaps(self.floor..self.redriven_end().unwrap_or_default());

        let retries = parts.into_iter().map(|part| part.retries);
        let retries = retries.filter(|part| !part.is_empty()).collect();
        (Marks::of(unfinished), retries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const LETTERS: TopicId = TopicId(uuid::Uuid::nil());

    fn ranges(offsets: &BTreeSet<Offset>) -> Marks {
        Marks::of(offsets.iter().map(|offset| (*offset, offset + 1)))
    }

    proptest! {
        #[test]
        fn exactly_the_redriven_offsets_are_unfinished_also_after_a_replay(
            steps in prop::collection::vec((any::<bool>(), prop::collection::btree_set(0_u64..24, 1..9)), 1..12),
        ) {
            let (mut queue, mut replayed) = (Queue::default(), Queue::default());
            let mut expected = BTreeSet::new();
            for (redrives, offsets) in steps {
                if redrives {
                    queue.redrive(LETTERS, &ranges(&offsets));
                    expected.extend(offsets);
                } else {
                    for offset in offsets.into_iter().filter(|it| expected.remove(it)) {
                        queue.finish(offset, offset + 1);
                    }
                }
                queue.write_changes(0, |changes| replayed.replay(changes, 0));

                let mut restored = Queue::default();
                queue.write_snapshot(0, |changes| restored.replay(changes, 0));
                for copy in [&queue, &replayed, &restored] {
                    prop_assert_eq!(copy.export_redriven(0).0, ranges(&expected));
                    prop_assert_eq!(copy.redriven_jobs(), expected.len() as u64);
                    prop_assert_eq!(copy.first_redriven_job(), expected.first().copied());
                }
            }
        }
    }
}
