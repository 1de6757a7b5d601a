//! Expires the jobs whose records a purge has deleted.
//!
//! A queue also detects deleted records when it scans its partition for new jobs, but it does not
//! always scan. It scans only while workers are waiting and its limit of open jobs has not been
//! reached.

use super::Work;
use crate::ids::{Offset, TopicId};

impl Work {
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
