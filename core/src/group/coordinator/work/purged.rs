//! Expires the jobs whose records a purge or retention has deleted.
//!
//! A queue also detects deleted records when it scans its partition for new jobs, but it does not
//! always scan. It scans only while workers are waiting and its limit of open jobs has not been
//! reached.

use super::{QueueId, Work};
use crate::ids::{GroupId, Offset, TopicId, TopicPartition};

impl Work {
    /// Expires one queue's jobs below `log_start`, unless a worker holds one of them.
    pub(in crate::group::coordinator) fn trimmed(
        &mut self,
        group: &GroupId,
        place: TopicPartition,
        log_start: Offset,
    ) {
        let id = QueueId::new(group, place.topic);
        if !self.is_read_only(place.topic)
            && let Some(topic) = self.topics.get_mut(&id)
            && let Some(queue) = topic.queues.get_mut(&place.partition)
            && !queue.is_out_before(log_start)
            && queue.begins_before(log_start)
        {
            queue.lose_before(log_start);
            self.changed.insert((id, place.partition));
        }
    }

    /// Handles a purge of the topic. `log_starts` has the new first offset of each partition. In
    /// every group, the unfinished jobs below that offset are counted as expired.
    pub(in crate::group::coordinator) fn purged(
        &mut self,
        topic_id: TopicId,
        log_starts: &[(u32, Offset)],
    ) {
        for (id, topic) in self
            .topics
            .iter_mut()
            .filter(|(id, _)| id.topic == topic_id)
        {
            for &(partition, start) in log_starts {
                topic.queues.update(partition, |queue| {
                    if queue.begins_before(start) {
                        queue.lose_before(start);
                        self.changed.insert((id.clone(), partition));
                    }
                });
            }
        }
    }
}
