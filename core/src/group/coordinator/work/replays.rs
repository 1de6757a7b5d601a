//! Starts replays, and keeps what they need to know across a reset.

use super::{QueueId, Work};
use crate::Mono;
use crate::backup::{Marks, Replay};
use crate::feature::Feature;
use crate::group::coordinator::round::Round;
use crate::group::positions::Positions;
use crate::group::queue::Queue;
use crate::group::records;
use crate::group::redrive::letter_partition;
use std::collections::BTreeMap;

impl Work {
    /// Returns whether the log may say which jobs of a partition were cancelled. No replay includes
    /// redriven jobs.
    pub(super) fn keeps_cancelled(&self) -> impl Fn(u32) -> bool + use<> {
        let image = self.image.as_ref();
        let is_allowed = image.is_none_or(|image| image.has(Feature::Release0_6));
        move |partition| is_allowed && letter_partition(partition).is_none()
    }

    /// Makes the finished jobs among `wanted` unfinished, in all partitions or in none. Returns their
    /// number, or `None` if a queue has too many unfinished replays. A repeat changes nothing.
    pub(in crate::group::coordinator) fn replay_jobs(
        &mut self,
        now: Mono,
        id: &QueueId,
        (replay, wanted): (u64, Vec<(u32, Marks)>),
        positions: &mut Positions,
        next: &mut Round,
    ) -> Option<u64> {
        let last = wanted.iter().map(|(partition, _)| *partition).max();
        self.add_queues(id, last.map_or(0, |last| last + 1), positions);

        let mut count = 0;
        let mut reopened = BTreeMap::new();
        for (partition, wanted) in wanted {
            let queue = self.queue(id, partition)?;
            if let Some(begun) = queue.replayed(replay) {
                count += begun.count(0..u64::MAX);
                continue;
            }
            let offsets = queue.replayable(&wanted);
            if !queue.has_room_for_replay(&offsets) {
                return None;
            }
            count += offsets.count(0..u64::MAX);
            reopened.insert(partition, offsets);
        }

        self.log_changes(now, positions, next);
        let queues = &mut self.topics.entry(id.clone()).or_default().queues;
        for (partition, offsets) in reopened {
            queues
                .get_mut(&partition)?
                .begin_replay(Replay::new(replay, offsets));
            self.changed.insert((id.clone(), partition));
        }

        // The records can need several appends, and a failover can come between them.
        next.records.push(records::begin_whole());
        self.log_changes(now, positions, next);
        next.records.push(records::end_whole());
        Some(count)
    }

    /// Returns the queue with which a partition continues after a reset to `committed`, if it has to
    /// remember cancelled jobs.
    pub(in crate::group::coordinator) fn after_reset(
        &self,
        id: &QueueId,
        partition: u32,
        committed: i64,
    ) -> Option<Queue> {
        let mut cancelled = self.queue(id, partition)?.cancelled().clone();
        cancelled.cut_at(u64::try_from(committed).map_or(0, |last| last + 1));
        (!cancelled.is_empty()).then(|| {
            let mut queue = Queue::behind(Some(committed));
            queue.keep_cancelled(&cancelled);
            queue
        })
    }

    pub(in crate::group::coordinator) fn continue_with(
        &mut self,
        id: QueueId,
        partition: u32,
        queue: Queue,
    ) {
        let topic = self.topics.entry(id.clone()).or_default();
        topic.queues.insert(partition, queue);
        self.changed.insert((id, partition));
    }
}
