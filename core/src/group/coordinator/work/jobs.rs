//! Lists, looks up, retries and cancels a group's jobs on request.

use super::{ConsumerActivity, QueueId, Work};
use crate::Mono;
use crate::backup::Marks;
use crate::group::coordinator::round::Round;
use crate::group::positions::Positions;
use crate::group::queue::Queue;
use crate::group::redrive::{letter_partition, redriven_partition};
use crate::group::work::jobs::{Cancellation, JobId, JobStanding, JobState};
use crate::group::{GroupError, JobPage, Reader};
use crate::ids::Offset;
use crate::limits::{REDRIVE_EXCLUDED_RANGES_MAX, WORK_CANCEL_RANGES_MAX, WORK_JOBS_PAGE_MAX};
use std::collections::{BTreeMap, BTreeSet};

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

    pub(in crate::group::coordinator) fn find_job(
        &self,
        now: Mono,
        id: &QueueId,
        job: JobId,
        positions: &Positions,
    ) -> JobStanding {
        if self.is_past_redriven_jobs(id, job) {
            return JobStanding::Finished;
        }
        if let Some(queue) = self.queue(id, job.partition) {
            return queue.standing(now, job);
        }

        let reader = Reader::Group(id.group.clone());
        let committed = positions.find(&reader, id.topic, job.partition);
        Queue::behind(committed.map(|finished| finished.offset)).standing(now, job)
    }

    /// Returns whether an id names a redriven partition, but lies beyond its last job.
    fn is_past_redriven_jobs(&self, id: &QueueId, job: JobId) -> bool {
        let end = self
            .queue(id, job.partition)
            .and_then(|it| it.redriven_end());
        letter_partition(job.partition).is_some() && end.is_none_or(|end| job.offset >= end)
    }

    /// Returns the dead letters that a queue on a dead-letter topic has processed, by partition.
    /// Ranges beyond the limit are left out, so a redrive returns their dead letters.
    pub(in crate::group::coordinator) fn processed(&self, id: &QueueId) -> Vec<(u32, Marks)> {
        let queues = self
            .topics
            .get(id)
            .into_iter()
            .flat_map(|it| it.queues.all());

        let mut all = Vec::new();
        let mut left = REDRIVE_EXCLUDED_RANGES_MAX;
        for (partition, queue) in queues {
            let processed = queue.processed();
            let spans = processed.spans();
            let kept = &spans[..spans.len().min(left)];
            left -= kept.len();
            all.push((partition, Marks::default().with(kept)));
        }
        all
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
        for (partition, queue) in topic.queues.iter_mut() {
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

    /// Cancels all of the jobs, or none. Returns `None` if the queue cannot remember that many
    /// jobs. The jobs that this unblocks are delivered to waiting workers at the next tick.
    pub(in crate::group::coordinator) fn cancel_jobs(
        &mut self,
        now: Mono,
        id: &QueueId,
        jobs: &[JobId],
        consumers: ConsumerActivity,
        positions: &mut Positions,
        next: &mut Round,
    ) -> Result<Option<Cancellation>, GroupError> {
        if self.is_consumer_group(id, consumers, positions) {
            return Err(GroupError::Polls);
        }

        let mut selected: BTreeMap<u32, BTreeSet<Offset>> = BTreeMap::new();
        for job in jobs
            .iter()
            .filter(|it| !self.is_past_redriven_jobs(id, **it))
        {
            let offsets = selected.entry(job.partition).or_default();
            offsets.insert(job.offset);
        }
        let last = selected.range(..redriven_partition(0)).next_back();
        let partitions = last.map_or(0, |(last, _)| last + 1);
        self.add_queues(id, partitions, positions);

        let may_grow = self.may_grow(&id.group);
        let keeps_cancelled = self.keeps_cancelled();
        let queues = &mut *self.topics.entry(id.clone()).or_default().queues;
        if !may_grow && !has_room(queues, &selected) {
            return Ok(None);
        }

        let mut counts = Cancellation::default();
        for (partition, queue) in queues {
            if let Some(offsets) = selected.get(partition) {
                // The history of an unused queue begins before its first change.
                queue.begin_history();
                if keeps_cancelled(*partition) {
                    queue.note_cancelling(&Marks::of(offsets.iter().map(|it| (*it, it + 1))));
                }
                queue.cancel(offsets, &mut counts);
                self.changed.insert((id.clone(), *partition));
            }
        }

        // As for a retry, attribute the log records to this request.
        self.log_changes(now, positions, next);
        Ok(Some(counts))
    }

    /// Finishes the jobs before `ends`, which has one offset for each partition, and all redriven
    /// jobs.
    pub(in crate::group::coordinator) fn skip_jobs(
        &mut self,
        now: Mono,
        id: &QueueId,
        ends: &[Offset],
        positions: &mut Positions,
        next: &mut Round,
    ) {
        let partitions = u32::try_from(ends.len()).unwrap_or(u32::MAX);
        self.add_queues(id, partitions, positions);

        let keeps_cancelled = self.keeps_cancelled();
        let queues = &mut *self.topics.entry(id.clone()).or_default().queues;
        for (partition, queue) in queues {
            let own_end = ends.get(*partition as usize).copied();
            if let Some(end) = queue.redriven_end().or(own_end)
                && queue.begins_before(end)
            {
                queue.begin_history();
                if keeps_cancelled(*partition) {
                    queue.note_cancelling(&Marks::of([(0, end)]));
                }
                queue.finish_before(end);
                self.changed.insert((id.clone(), *partition));
            }
        }
        self.log_changes(now, positions, next);
    }
}

/// Returns whether the queues can remember that the selected jobs are cancelled.
fn has_room(queues: &BTreeMap<u32, Queue>, selected: &BTreeMap<u32, BTreeSet<Offset>>) -> bool {
    let remembered: usize = queues.values().map(Queue::finished_ranges).sum();
    let added: usize = selected
        .iter()
        .filter_map(|(partition, offsets)| Some(queues.get(partition)?.ranges_to_cancel(offsets)))
        .sum();
    added == 0 || remembered + added <= WORK_CANCEL_RANGES_MAX
}
