//! Expires the jobs whose records a purge has deleted.
//!
//! A queue also detects deleted records when it scans the partition, but it scans only while
//! workers are waiting and the queue is below its limit of open jobs.

use super::Work;
use crate::ids::{Offset, TopicId};

impl Work {
    /// Counts the unfinished jobs below these log starts as expired, in every group.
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
                let Some(queue) = topic.queues.get_mut(&partition) else {
                    continue;
                };
                if i64::try_from(start).is_ok_and(|start| start - 1 > queue.committed()) {
                    queue.lose_before(start);
                    self.changed.insert((id.clone(), partition));
                }
            }
        }
    }
}
