//! Exports the jobs of queues to a backup, and imports them from one.

use super::{QueueId, Work};
use crate::Mono;
use crate::backup::Progress;
use crate::group::queue::Queue;

impl Work {
    /// Adds the jobs of a partition's queue, if it has one, to its exported progress.
    pub(in crate::group::coordinator) fn export(
        &self,
        now: Mono,
        id: &QueueId,
        progress: &mut Progress,
    ) {
        if let Some(queue) = self.queue(id, progress.partition) {
            queue.export(now, progress);
        }
    }

    /// Returns whether importing `saved` would change a queue. `committed` is the group's committed
    /// offset, after which a new queue would start.
    pub(in crate::group::coordinator) fn lacks(
        &self,
        id: &QueueId,
        committed: Option<i64>,
        saved: &Progress,
    ) -> bool {
        let has_jobs = !saved.acknowledged.is_empty() || !saved.retries.is_empty();
        match self.queue(id, saved.partition) {
            Some(queue) => queue.lacks(saved),
            None => has_jobs && Queue::behind(committed).lacks(saved),
        }
    }

    pub(in crate::group::coordinator) fn import(
        &mut self,
        now: Mono,
        id: &QueueId,
        committed: Option<i64>,
        saved: &Progress,
    ) {
        let topic = self.topics.entry(id.clone()).or_default();
        let queue = topic
            .queues
            .entry(saved.partition)
            .or_insert_with(|| Queue::behind(committed));
        queue.import(now, saved);
        self.changed.insert((id.clone(), saved.partition));
    }

    fn queue(&self, id: &QueueId, partition: u32) -> Option<&Queue> {
        self.topics.get(id)?.queues.get(&partition)
    }
}
