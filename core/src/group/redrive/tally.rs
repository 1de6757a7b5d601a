//! Where each queue's dead letters are in a dead-letter topic, so that they can be counted.
//!
//! Offsets alone do not tell: queues can share the topic, and anyone can publish to it. A tally is
//! built by reading the topic once, and is never stored.

use super::Marks;
use super::letter::queue_of;
use crate::group::work::hash_of_key;
use crate::ids::{GroupId, Offset, TopicId, TopicName};
use crate::record::Record;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// A queue without ranges takes about as much memory as this many ranges.
const RANGES_PER_QUEUE: usize = 6;

/// The tally of each partition of some dead-letter topics.
pub type Tallies = BTreeMap<TopicId, Vec<Arc<Tally>>>;

/// The number of a queue's dead letters that are not redriven, discarded or processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingLetters {
    pub count: u64,
    /// Whether a part of the dead-letter topic has not been read, so that there may be more.
    pub is_partial: bool,
}

/// The dead letters in one partition.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The offsets that have been read, and are not deleted.
    read: Range<Offset>,
    /// Whether `read` reached the end of the log when that was last looked up.
    pub is_complete: bool,
    /// By the hash of the queue's group and topic.
    queues: BTreeMap<u64, Vec<Run>>,
    weight: usize,
}

/// Consecutive dead letters of one queue.
#[derive(Clone, Debug)]
struct Run {
    offsets: Range<Offset>,
    /// The number of the queue's dead letters in earlier runs, including dropped ones.
    before: u64,
}

impl Tally {
    pub fn read(&self) -> Range<Offset> {
        self.read.clone()
    }

    /// Returns the use of memory, in ranges of 24 bytes.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// Adds the records from the end of [`Self::read`] up to `end`, which must ascend.
    pub fn extend<'a>(&mut self, records: impl Iterator<Item = Record<'a>>, end: Offset) {
        let new = self.read.end..end;
        for record in records.filter(|record| new.contains(&record.offset)) {
            if let Some((group, topic)) = queue_of(&record) {
                self.add(hash_of(&group, &topic), record.offset);
            }
        }
        self.read.end = self.read.end.max(end);
    }

    fn add(&mut self, queue: u64, offset: Offset) {
        let runs = self.queues.entry(queue).or_insert_with(|| {
            self.weight += RANGES_PER_QUEUE;
            Vec::new()
        });
        match runs.last_mut() {
            Some(last) if last.offsets.end == offset => last.offsets.end += 1,
            _ => {
                let before = count_below(runs, offset);
                let offsets = offset..offset + 1;
                runs.push(Run { offsets, before });
                self.weight += 1;
            }
        }
    }

    /// Forgets the records below `log_start`.
    pub fn trim(&mut self, log_start: Offset) {
        self.read = self.read.start.max(log_start)..self.read.end.max(log_start);
        self.queues.retain(|_, runs| {
            runs.retain(|run| run.offsets.end > log_start);
            !runs.is_empty()
        });
        let queues = self.queues.values();
        self.weight = queues.map(|runs| RANGES_PER_QUEUE + runs.len()).sum();
    }

    /// Counts a queue's dead letters outside of the offsets that `settled` returns.
    pub(in crate::group) fn pending(
        &self,
        group: &GroupId,
        topic: &TopicName,
        settled: impl FnOnce() -> Marks,
    ) -> u64 {
        let Some(runs) = self.queues.get(&hash_of(group.as_str(), topic.as_str())) else {
            return 0;
        };
        let gaps = settled().gaps(self.read()).into_iter();
        gaps.map(|(start, end)| count_below(runs, end) - count_below(runs, start))
            .sum()
    }
}

fn count_below(runs: &[Run], offset: Offset) -> u64 {
    let begun = runs.partition_point(|run| run.offsets.start <= offset);
    runs.get(begun.saturating_sub(1)).map_or(0, |run| {
        let Range { start, end } = run.offsets;
        run.before + offset.clamp(start, end) - start
    })
}

fn hash_of(group: &str, topic: &str) -> u64 {
    hash_of_key(format!("{}/{topic}{group}", topic.len()).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_small_log_is_counted_as_if_each_record_were_examined() {
        const END: u64 = 7;
        let offsets = |bits: u32| (0..END).filter(move |offset| bits >> offset & 1 == 1);
        let (group, topic) = ("g".try_into().unwrap(), "t".try_into().unwrap());

        for own in 0..1 << END {
            let mut tally = Tally {
                read: 0..END,
                ..Tally::default()
            };
            offsets(own).for_each(|offset| tally.add(hash_of("g", "t"), offset));
            offsets(!own).for_each(|offset| tally.add(hash_of("g", "other"), offset));

            for log_start in 0..=END {
                tally.trim(log_start);
                for settled in 0..1 << END {
                    let marks = || Marks::of(offsets(settled).map(|it| (it, it + 1)));
                    let expected = offsets(own & !settled).filter(|it| *it >= log_start);
                    assert_eq!(
                        tally.pending(&group, &topic, marks),
                        expected.count() as u64
                    );
                }
            }
            assert_eq!(tally.weight(), 0);
        }
    }
}
