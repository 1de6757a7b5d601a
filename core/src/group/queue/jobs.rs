//! Lets administrators list and retry a work queue's open jobs. A job is open if it has been
//! delivered and is not finished.

use super::{Queue, State};
use crate::Mono;
use crate::group::work::jobs::{JobId, JobReport, JobState};
use crate::ids::Offset;
use std::ops::Bound;
use std::sync::Arc;

impl Queue {
    /// Stores the reason why the job at `offset` failed. Does nothing unless the job is open, which
    /// means delivered and not finished.
    pub(super) fn note_error(&mut self, offset: Offset, text: &str) {
        let Some(open) = self.open.get_mut(&offset) else {
            return;
        };
        if open.error.as_deref() == Some(text) {
            return;
        }
        if self.newest_error.as_deref() != Some(text) {
            self.newest_error = Some(Arc::from(text));
        }
        open.error.clone_from(&self.newest_error);
        self.new_errors.insert(offset);
    }

    /// Iterates over the open (delivered but unfinished) jobs whose offsets are above `after`. If
    /// `wanted` is given, returns only the jobs in that state.
    pub(in crate::group) fn jobs(
        &self,
        now: Mono,
        partition: u32,
        after: Option<Offset>,
        wanted: Option<JobState>,
    ) -> impl Iterator<Item = JobReport> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.open
            .range((from, Bound::Unbounded))
            .filter_map(move |(offset, open)| {
                let (state, wait_ms) = match open.state {
                    State::Out { .. } => (JobState::InFlight, None),
                    State::Waiting { until } => {
                        (JobState::Waiting, Some(until.saturating_sub(now)))
                    }
                    State::Dying { .. } => (JobState::DeadLettering, None),
                };
                wanted
                    .is_none_or(|wanted| wanted == state)
                    .then(|| JobReport {
                        id: JobId::new(partition, *offset),
                        state,
                        attempts: open.attempt,
                        last_error: open.error.as_deref().map(str::to_owned),
                        wait_ms,
                    })
            })
    }

    /// Returns the offsets of all jobs that have been delivered and are not finished.
    pub(in crate::group) fn open_offsets(&self) -> Vec<Offset> {
        self.open.keys().copied().collect()
    }

    /// Ends a job's backoff, and returns whether the job is waiting for a retry. The job stays
    /// open, so it still blocks other jobs with the same key.
    pub(in crate::group) fn retry_now(&mut self, now: Mono, offset: Offset) -> bool {
        let Some(&State::Waiting { until }) = self.open.get(&offset).map(|open| &open.state) else {
            return false;
        };
        if until > now {
            self.set(offset, State::Waiting { until: now });
        }
        true
    }
}
