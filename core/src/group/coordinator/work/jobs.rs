//! Lists a group's open jobs, and retries them immediately on request.

use super::Of;
use crate::Mono;
use crate::group::coordinator::Groups;
use crate::group::work::jobs::{JobId, JobOperation, JobState};
use crate::group::{GroupError, GroupReply};
use crate::limits::WORK_JOBS_PAGE_MAX;
use std::collections::BTreeSet;

impl Groups {
    pub(in crate::group::coordinator) fn jobs(
        &mut self,
        now: Mono,
        of: &Of,
        operation: JobOperation,
    ) -> Result<GroupReply, GroupError> {
        let group = &of.0;
        if self.work.of_group(group).next().is_none()
            && self.summary(group).is_none()
            && self.positions.of_group(group).next().is_none()
        {
            return Err(GroupError::NotFound);
        }
        Ok(match operation {
            JobOperation::List {
                state,
                after,
                limit,
            } => self.list_jobs(now, of, state, after, limit),
            JobOperation::Retry(jobs) => GroupReply::Retried {
                count: self.retry_jobs(now, of, jobs),
            },
        })
    }

    fn list_jobs(
        &self,
        now: Mono,
        of: &Of,
        state: Option<JobState>,
        after: Option<JobId>,
        limit: usize,
    ) -> GroupReply {
        let first = after.map_or(0, |job| job.partition);
        let queues = self
            .work
            .topics
            .get(of)
            .into_iter()
            .flat_map(|topic| topic.queues.range(first..));
        let mut all = queues.flat_map(|(partition, queue)| {
            let after = after
                .filter(|job| job.partition == *partition)
                .map(|job| job.offset);
            queue.jobs(now, *partition, after, state)
        });
        let jobs = all.by_ref().take(limit.min(WORK_JOBS_PAGE_MAX)).collect();
        GroupReply::Jobs {
            jobs,
            more: all.next().is_some(),
        }
    }

    /// Ends the backoff of the selected jobs, and returns how many were waiting. Waiting workers
    /// receive them at the next tick.
    fn retry_jobs(&mut self, now: Mono, of: &Of, selected: Option<Vec<JobId>>) -> u64 {
        let Some(topic) = self.work.topics.get_mut(of) else {
            return 0;
        };
        let selected: Option<BTreeSet<JobId>> = selected.map(BTreeSet::from_iter);
        let mut count = 0;
        for (partition, queue) in &mut topic.queues {
            let offsets = match &selected {
                Some(jobs) => {
                    let range = JobId::new(*partition, 0)..=JobId::new(*partition, u64::MAX);
                    jobs.range(range).map(|job| job.offset).collect()
                }
                None => queue.open_offsets(),
            };
            count += offsets
                .into_iter()
                .map(|offset| u64::from(queue.retry_now(now, offset)))
                .sum::<u64>();
            self.work.changed.insert((of.clone(), *partition));
        }
        // Add the log records now, so that the request counts as a change if the append fails.
        self.note_queues(now);
        count
    }
}
