//! Lists a group's open jobs, and retries them immediately on request.

use super::{QueueId, Work};
use crate::Mono;
use crate::group::JobPage;
use crate::group::coordinator::round::Round;
use crate::group::positions::Positions;
use crate::group::work::jobs::{JobId, JobState};
use crate::limits::WORK_JOBS_PAGE_MAX;
use std::collections::BTreeSet;

impl Work {
    pub(in crate::group::coordinator) fn list_jobs(
        &self,
        now: Mono,
        id: &QueueId,
        state: Option<JobState>,
        after: Option<JobId>,
        limit: usize,
    ) -> JobPage {
        let first = after.map_or(0, |job| job.partition);
        let queues = self
            .topics
            .get(id)
            .into_iter()
            .flat_map(|topic| topic.queues.range(first..));
        let mut all = queues.flat_map(|(partition, queue)| {
            let after = after
                .filter(|job| job.partition == *partition)
                .map(|job| job.offset);
            queue.jobs(now, *partition, after, state)
        });

        let jobs = all.by_ref().take(limit.min(WORK_JOBS_PAGE_MAX)).collect();
        JobPage {
            jobs,
            more: all.next().is_some(),
        }
    }

    /// Ends the retry backoff of the selected jobs, or of all open jobs if `selected` is `None`.
    /// Returns the number of jobs that were in backoff. These jobs are delivered to waiting workers
    /// at the next tick.
    pub(in crate::group::coordinator) fn retry_jobs(
        &mut self,
        now: Mono,
        id: &QueueId,
        selected: Option<Vec<JobId>>,
        positions: &mut Positions,
        next: &mut Round,
    ) -> u64 {
        let Some(topic) = self.topics.get_mut(id) else {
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
            self.changed.insert((id.clone(), *partition));
        }

        // Add the log records now instead of at the end of the step, so that they are attributed to
        // this request. If the append then fails, the request is reported as having an unknown
        // outcome. That happens only for requests that added log records themselves.
        self.log_changes(now, positions, next);
        count
    }
}
