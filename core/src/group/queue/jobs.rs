//! Lets administrators list, look up, retry and cancel a work queue's jobs. A job is open if it has
//! been delivered and is not finished.

use super::{Open, Queue, State};
use crate::Mono;
use crate::group::work::jobs::{Cancellation, JobId, JobReport, JobStanding, JobState};
use crate::ids::Offset;
use std::collections::BTreeSet;
use std::ops::Bound;

impl Queue {
    /// Stores the reason why an open job failed, unless the queue has too many different ones.
    pub(super) fn note_error(&mut self, offset: Offset, text: &str) {
        let old = self.open.get(&offset).and_then(|open| open.error.as_ref());
        self.keep_error(offset, self.errors.admit(old, text));
    }

    /// Stores the reason why an open job failed.
    pub(super) fn keep_error(&mut self, offset: Offset, text: &str) {
        if let Some(open) = self.open.get_mut(&offset)
            && open.error() != Some(text)
        {
            let old = open.error.replace(self.errors.share(text));
            self.errors.release(old);
            self.new_errors.insert(offset);
        }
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
            .filter(move |(_, open)| wanted.is_none_or(|wanted| wanted == open.job_state()))
            .map(move |(offset, open)| open.report(now, JobId::new(partition, *offset)))
    }

    /// Returns the state of any of the partition's records as a job.
    pub(in crate::group) fn standing(&self, now: Mono, id: JobId) -> JobStanding {
        match self.open.get(&id.offset) {
            Some(open) => JobStanding::Open {
                report: open.report(now, id),
            },
            None if self.is_finished(id.offset) => JobStanding::Finished,
            None if self.is_held(id.offset) => JobStanding::Blocked,
            None => JobStanding::Pending,
        }
    }

    /// Returns the offsets of all jobs that have been delivered and are not finished.
    pub(in crate::group) fn open_offsets(&self) -> Vec<Offset> {
        self.open.iter().map(|(offset, _)| *offset).collect()
    }

    /// Ends a job's backoff, and returns whether the job is waiting for a retry. The job stays
    /// open, so it still blocks other jobs with the same key.
    pub(in crate::group) fn retry_now(&mut self, now: Mono, offset: Offset) -> bool {
        let Some((State::Waiting, until)) = self.open.get(&offset).map(|it| (it.state, it.until))
        else {
            return false;
        };
        if until > now {
            self.set(offset, State::Waiting, now);
        }
        true
    }

    /// Returns the number of ranges of finished offsets that the queue remembers.
    pub(in crate::group) fn finished_ranges(&self) -> usize {
        self.done.len()
    }

    /// Returns how many ranges of finished offsets a cancellation of `offsets` can add. Open jobs
    /// do not count, because their number has its own limit.
    pub(in crate::group) fn ranges_to_cancel(&self, offsets: &BTreeSet<Offset>) -> usize {
        let starts_range = |offset: &Offset| {
            offset
                .checked_sub(1)
                .is_some_and(|before| !offsets.contains(&before) && !self.is_finished(before))
        };
        self.undelivered(offsets).filter(starts_range).count()
    }

    fn undelivered(&self, offsets: &BTreeSet<Offset>) -> impl Iterator<Item = Offset> {
        let offsets = offsets.iter().copied();
        offsets.filter(|offset| !self.is_finished(*offset) && !self.open.contains_key(offset))
    }

    /// Finishes the jobs at `offsets` without dead-lettering them, and adds them to `counts`. A job
    /// in flight finishes only when its worker reports or times out.
    pub(in crate::group) fn cancel(
        &mut self,
        offsets: &BTreeSet<Offset>,
        counts: &mut Cancellation,
    ) {
        self.begin_history();

        let undelivered: BTreeSet<Offset> = self.undelivered(offsets).collect();
        for offset in &undelivered {
            self.finish(*offset, offset + 1);
            self.skip_copies(*offset);
            counts.cancelled += 1;
        }
        if !undelivered.is_empty() {
            self.withdraw(&undelivered);
        }

        for offset in offsets {
            let Some(open) = self.open.get_mut(offset) else {
                continue;
            };
            counts.cancelled += 1;

            if open.state.is_out() {
                counts.in_flight += 1;
                open.is_cancelled = true;
                self.changed.insert(*offset);
            } else {
                self.close(*offset);
            }
            debug_assert!(
                self.open
                    .get(offset)
                    .is_none_or(|open| open.is_cancelled && open.state.is_out()),
                "a cancelled job stays open only while it is in flight"
            );
        }
    }
}

impl Open {
    fn job_state(&self) -> JobState {
        match self.state {
            State::Out => JobState::InFlight,
            State::Waiting => JobState::Waiting,
            State::Dying { .. } => JobState::DeadLettering,
        }
    }

    fn report(&self, now: Mono, id: JobId) -> JobReport {
        let wait_ms = match self.state {
            State::Waiting => Some(self.until.saturating_sub(now)),
            State::Out | State::Dying { .. } => None,
        };
        JobReport {
            id,
            state: self.job_state(),
            attempts: self.attempt,
            last_error: self.error().map(str::to_owned),
            wait_ms,
            is_cancelled: self.is_cancelled,
        }
    }
}
