//! Expires the jobs whose records a purge has deleted.
//!
//! A queue also detects deleted records when it scans the partition, but it scans only while
//! workers are waiting and the queue is below its limit of open jobs.

use crate::group::GroupReply;
use crate::group::coordinator::Groups;
use crate::ids::{Offset, TopicId};

impl Groups {
    /// Counts the unfinished jobs below these log starts as expired, in every group.
    pub(in crate::group::coordinator) fn purged(
        &mut self,
        id: TopicId,
        log_starts: &[(u32, Offset)],
    ) -> GroupReply {
        for (of, topic) in self.work.topics.iter_mut().filter(|(of, _)| of.1 == id) {
            for &(partition, start) in log_starts {
                let Some(queue) = topic.queues.get_mut(&partition) else {
                    continue;
                };
                if i64::try_from(start).is_ok_and(|start| start - 1 > queue.committed()) {
                    queue.lose_before(start);
                    self.work.changed.insert((of.clone(), partition));
                }
            }
        }
        GroupReply::Done
    }
}
