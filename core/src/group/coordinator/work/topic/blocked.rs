//! Explains why a queue delivers no jobs.

use super::Topic;
use crate::group::queue::Queue;
use crate::group::work::WaitingFor;
use crate::limits::{WORK_HELD_MAX, WORK_OPEN_MAX};
use crate::wire::work::{Blocked, BlockedBy};

impl Topic {
    /// Returns the reason why no job is available, in the terms that every released client knows.
    pub(in crate::group::coordinator::work) fn waiting_for(&self) -> WaitingFor {
        let any = |is: fn(&Queue) -> bool| self.queues.values().any(is);
        if self.settings.paused {
            WaitingFor::Unknown
        } else if any(Queue::is_full) || self.free_slots() == Some(0) || self.is_rate_limited() {
            WaitingFor::OpenLimit
        } else if any(Queue::has_retries) {
            WaitingFor::Retries
        } else if any(Queue::holds_back) {
            WaitingFor::Keys
        } else if any(|queue| !queue.at_end && !queue.is_exhausted()) {
            WaitingFor::Unknown
        } else if any(Queue::is_out) {
            WaitingFor::Workers
        } else {
            WaitingFor::Records
        }
    }

    /// Returns the limit or fault that holds back jobs. A pause is neither, and is reported
    /// separately.
    pub(in crate::group::coordinator::work) fn blocked(
        &self,
        is_memory_full: bool,
    ) -> Option<Blocked> {
        if self.settings.paused {
            return None;
        }
        self.queues
            .iter()
            .find_map(|(partition, queue)| self.stalled(*partition, queue, is_memory_full))
            .or_else(|| self.limited())
    }

    /// Returns why one partition yields no new jobs.
    fn stalled(&self, partition: u32, queue: &Queue, is_memory_full: bool) -> Option<Blocked> {
        let (cause, explanation) = if queue.is_busy() {
            let text = format!(
                "it has {} open jobs that are in flight or being dead-lettered; finish or cancel some",
                queue.busy_at()
            );
            (BlockedBy::OpenJobs, text)
        } else if queue.is_full() {
            let text = format!(
                "it has at least {WORK_OPEN_MAX} open jobs, and its coordinator has no memory for \
                 more; finish, retry or cancel some"
            );
            (BlockedBy::OpenJobs, text)
        } else if queue.holds_back_too_many() {
            let text = format!(
                "at least {WORK_HELD_MAX} of its records wait for earlier jobs with the same key, \
                 and its coordinator has no memory to look for other keys; finish, retry or cancel \
                 those jobs"
            );
            (BlockedBy::BlockedRecords, text)
        } else if queue.is_unreachable() && self.has_takers() {
            // Partitions are scanned only while workers wait. At other times, the failure may be
            // long over.
            let text = "it has no leader that responds".to_owned();
            (BlockedBy::PartitionUnreachable, text)
        } else if is_memory_full && queue.holds_back() && !queue.has_ready() {
            let text = "its known records wait for earlier jobs with the same key, and the group's \
                coordinator has no memory to look for others";
            (BlockedBy::CoordinatorMemory, text.to_owned())
        } else {
            return None;
        };

        let message = format!("partition {partition} delivers no new jobs: {explanation}");
        Some(Blocked::new(cause, Some(partition), message))
    }

    /// Returns the setting that keeps jobs that are ready from being delivered.
    fn limited(&self) -> Option<Blocked> {
        if self.free_slots() == Some(0) && self.has_ready() {
            let limit = self.settings.max_in_flight;
            let message = format!("the queue has reached its limit of {limit} job(s) in flight");
            return Some(Blocked::new(BlockedBy::MaxInFlight, None, message));
        }

        self.is_rate_limited().then(|| {
            let rate = self.settings.rate;
            let message = format!(
                "the queue has reached its rate limit of {} job(s) per {} ms",
                rate.jobs, rate.period_ms
            );
            Blocked::new(BlockedBy::RateLimit, None, message)
        })
    }

    /// Returns whether a job is waiting for the rate limit. An empty queue is never rate-limited,
    /// so that workers that stop at its end need not wait for the rest of the period.
    pub(super) fn is_rate_limited(&self) -> bool {
        self.pacer.allowance(self.settings.rate) == Some(0) && self.has_ready()
    }

    pub(in crate::group::coordinator::work) fn has_ready(&self) -> bool {
        self.queues.values().any(Queue::has_ready)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ScanConditions, Wanted};
    use super::*;
    use crate::group::queue::Holding;
    use crate::group::work::{Found, Take};

    #[test]
    fn a_full_coordinator_blocks_a_partition_only_once_its_ready_jobs_are_delivered() {
        let found = Found {
            next: 2,
            more: true,
            records: vec![(0, Some(7)), (1, Some(7))],
            ..Found::default()
        };
        let mut topic = Topic::default();
        topic.queues.entry(0).or_default().found(0, &found, true);
        assert_eq!(topic.blocked(true), None);

        let conditions = ScanConditions {
            has_grown: false,
            is_memory_full: true,
        };
        let wanted = Wanted {
            take: Take {
                records_max: 2,
                ..Take::default()
            },
            only: None,
            holding: Holding::Nothing,
        };
        assert_eq!(topic.reserve(0, wanted, conditions, &mut 0).taken.len(), 1);
        let cause = topic.blocked(true).map(|blocked| blocked.cause);
        assert_eq!(cause, Some(BlockedBy::CoordinatorMemory));
        assert_eq!(topic.blocked(false), None);
    }
}
