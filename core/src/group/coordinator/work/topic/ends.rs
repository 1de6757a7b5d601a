//! Finds out whether all jobs of a topic are known, before a worker gets those of a later topic.
//!
//! A scan that waits at the end of a log proves nothing, because its result may still be on its
//! way. So a *check* reads where each partition ends now, and the scan must have reached that
//! offset.

use super::Topic;
use crate::control::image::TopicEntry;
use crate::group::coordinator::Action;
use crate::group::coordinator::work::QueueId;
use crate::group::work::dead_letters::DeadLetterMode;
use crate::group::work::{Found, Peek, Purpose};
use crate::ids::{Offset, TopicPartition};

/// How far the scan of one partition is from the end of its log.
#[derive(Debug, Default)]
pub(super) struct Frontier {
    /// All records before this offset have been scanned.
    scanned: Offset,
    /// The number of the last check that completed.
    check: u64,
    /// The end of the log at that check.
    end: Offset,
    is_checking: bool,
    /// Whether a check has failed since the last successful scan. Further checks would only make
    /// each worker wait for the same timeout.
    has_failed: bool,
}

impl Topic {
    /// Notes the result of a scan.
    pub(in crate::group::coordinator::work) fn scanned(&mut self, partition: u32, found: &Found) {
        let frontier = self.frontiers.entry(partition).or_default();
        frontier.scanned = found.next;
        frontier.has_failed = false;
    }

    /// Notes the result of a check. `found` is `None` if it failed.
    pub(in crate::group::coordinator::work) fn checked(
        &mut self,
        partition: u32,
        check: u64,
        found: Option<&Found>,
    ) {
        if let Some(frontier) = self.frontiers.get_mut(&partition) {
            frontier.is_checking = false;
            frontier.has_failed = found.is_none();
            frontier.check = check;
            frontier.end = found.map_or(0, |found| found.next.max(found.end));
        }
    }

    /// Returns whether a job is ready in a partition that is not known to be unreadable.
    pub(in crate::group::coordinator::work) fn has_readable_job(
        &self,
        entry: Option<&TopicEntry>,
    ) -> bool {
        self.queues.iter().any(|(partition, queue)| {
            let index = usize::try_from(*partition).unwrap_or(usize::MAX);
            let place = entry.and_then(|entry| entry.partitions.get(index));
            let is_leaderless = place.is_some_and(|place| place.leader.is_none());

            // A scan that has stopped at a limit would not notice that its failure is over.
            let is_scanned = queue.is_peeking || queue.next_peek().is_some();
            let is_unreadable = is_leaderless || (is_scanned && queue.is_unreachable());
            queue.has_ready() && !is_unreadable
        })
    }

    /// Returns whether the scan has found every job that could be delivered when the check with
    /// this number began. Requests the ends of the partitions if that is not known yet.
    pub(in crate::group::coordinator::work) fn check_end(
        &mut self,
        id: &QueueId,
        check: u64,
        actions: &mut Vec<Action>,
    ) -> bool {
        if self.capacity() == Some(0) {
            return true;
        }

        let mut is_known = true;
        for (partition, queue) in self.queues.iter_mut() {
            // A partition that cannot be read, or whose scan has stopped at a limit, yields no
            // jobs.
            if queue.is_unreachable() || !(queue.is_peeking || queue.is_new()) {
                continue;
            }
            let Some(frontier) = self.frontiers.get_mut(partition) else {
                is_known = false;
                continue;
            };
            if frontier.has_failed {
                continue;
            }

            is_known &= frontier.check >= check && frontier.scanned >= frontier.end;
            if frontier.check < check && !frontier.is_checking {
                frontier.is_checking = true;
                actions.push(Action::Peek(Peek {
                    place: TopicPartition {
                        topic: id.topic,
                        partition: *partition,
                    },
                    from: frontier.scanned,
                    until: None,
                    wait_ms: 0,
                    group: id.group.clone(),
                    filter: vec![],
                    dead_letters: DeadLetterMode::All,
                    dead_letters_of: vec![],
                    is_observer: false,
                    purpose: Purpose::Check(check),
                    redriven_to: None,
                }));
            }
        }
        is_known
    }
}
