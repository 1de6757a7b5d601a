//! A topic's redriven partitions, which all have their records in the same dead-letter topic.

use super::Topic;
use crate::group::queue::Queue;
use crate::group::redrive::{letter_partition, redriven_partition};
use crate::group::work::OpenRecords;
use crate::ids::TopicId;
use std::collections::BTreeMap;

impl Topic {
    pub(in crate::group::coordinator::work) fn redriven(
        &self,
    ) -> impl Iterator<Item = (&u32, &Queue)> {
        self.queues.range(redriven_partition(0)..)
    }

    pub(in crate::group::coordinator::work) fn letter_topic(&self) -> Option<TopicId> {
        self.redriven().find_map(|(_, queue)| queue.letter_topic())
    }

    /// Returns the job counts of the topic's `partitions` partitions. A redriven job counts in the
    /// partition in which it most likely failed, so that every sum over them includes it.
    pub(in crate::group::coordinator::work) fn counts(&self, partitions: u32) -> Vec<OpenRecords> {
        let resting = self.queues.resting_counts();
        let mut all = BTreeMap::from_iter(resting.map(|it| (it.partition, it)));
        for (partition, queue) in self.queues.iter() {
            let Some(letters) = letter_partition(*partition) else {
                all.insert(*partition, queue.counts(*partition));
                continue;
            };

            let partition = letters % partitions.max(1);
            let sum = all.entry(partition).or_insert(OpenRecords {
                partition,
                ..OpenRecords::default()
            });
            *sum += OpenRecords {
                finished: 0,
                redriven: queue.redriven_jobs(),
                ..queue.counts(partition)
            };
        }
        all.into_values().collect()
    }
}
