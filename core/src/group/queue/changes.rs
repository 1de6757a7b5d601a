//! The format in which a work queue is stored in its coordinator's log. Each record holds either
//! the queue's full state or the changes since the previous record. If the jobs' error messages do
//! not fit in one record, additional records follow that hold only error messages.

use super::{Open, Queue, State};
use crate::Mono;
use crate::ids::Offset;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of error messages in a log record's `dying` list, and likewise in its
/// `errors` list. JSON escaping can make a message 1.5 KiB long, so the messages of all open jobs
/// might not fit in one batch.
const ERRORS_PER_RECORD: usize = 250;

/// The value of a `q/<group>/<topic id>/<partition>` record. Remaining wait times are stored as
/// durations. When the record is replayed, its age is subtracted from them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::group) struct Changes {
    /// Whether this record holds the full state and replaces all earlier records.
    #[serde(rename = "all", skip_serializing_if = "std::ops::Not::not")]
    whole: bool,
    /// The number of the queue's most recent job delivery. Each delivery gets a new, higher number.
    /// Set only in a record that holds the full state. Other records imply it through the delivery
    /// numbers of their jobs.
    #[serde(rename = "n", skip_serializing_if = "Option::is_none")]
    deliveries: Option<u64>,
    /// The number of the first job delivery that this queue made. Set only in a record that holds
    /// the full state. Brokers of older versions ignore this field and `skipped`.
    #[serde(rename = "f", skip_serializing_if = "Option::is_none")]
    first_delivery: Option<u64>,
    /// Two running totals of skipped records: those that the filter excluded, and those that are
    /// dead letters of other groups.
    #[serde(rename = "s", skip_serializing_if = "Option::is_none")]
    skipped: Option<(u64, u64)>,
    /// Runs of finished records: first offset and count.
    #[serde(rename = "d", skip_serializing_if = "Vec::is_empty")]
    done: Vec<(Offset, u64)>,
    /// Runs of consecutive jobs in flight. Each tuple holds the first offset, the number of jobs,
    /// the first job's delivery number, and the attempt number that the jobs share.
    #[serde(rename = "o", skip_serializing_if = "Vec::is_empty")]
    out: Vec<(Offset, u64, u64, u32)>,
    /// Jobs waiting for a retry. Each tuple holds the offset, the delivery number, the number of
    /// attempts, the remaining wait in milliseconds, and whether the job must be redelivered alone.
    #[serde(rename = "w", skip_serializing_if = "Vec::is_empty")]
    waiting: Vec<(Offset, u64, u32, u64, bool)>,
    /// Jobs waiting to be dead-lettered. Each tuple holds the offset, the delivery number, the
    /// number of attempts, the reason, and whether a worker requested the dead-lettering.
    ///
    /// The reasons are also stored in `errors`. They are repeated here for older brokers that do
    /// not read that field, but only for the first [`ERRORS_PER_RECORD`] jobs.
    #[serde(rename = "x", skip_serializing_if = "Vec::is_empty")]
    dying: Vec<(Offset, u64, u32, String, bool)>,
    /// The last error of each job, as pairs of an error message and the offsets of the jobs that
    /// failed with that message. Brokers of older versions ignore this field.
    #[serde(rename = "e", skip_serializing_if = "Vec::is_empty")]
    errors: Vec<(String, Vec<Offset>)>,
    /// The timeouts that were granted for the jobs in `out` and `waiting` that a worker may still
    /// be running. Each tuple holds the first offset of a run, the number of jobs, and the timeout
    /// in milliseconds. This field and `cancelled` require `Feature::ExtendedJobControl`.
    #[serde(rename = "g", skip_serializing_if = "Vec::is_empty")]
    granted: Vec<(Offset, u64, u64)>,
    /// The jobs in `out` that are cancelled.
    #[serde(rename = "c", skip_serializing_if = "Vec::is_empty")]
    cancelled: Vec<Offset>,
    /// The `start` and `replay_end` of the queue's history. It is repeated in every record, and a
    /// record that finishes jobs without it ends the history. This field and `passed_over` require
    /// `Feature::ExtendedJobControl`.
    #[serde(rename = "h", skip_serializing_if = "Option::is_none")]
    history: Option<(Offset, Offset)>,
    /// Ranges to add to those that the history has as passed over: first offset and exclusive end.
    #[serde(rename = "p", skip_serializing_if = "Vec::is_empty")]
    passed_over: Vec<(Offset, Offset)>,
}

impl Changes {
    /// Removes the granted timeouts and the history, for a cluster whose feature level does not
    /// allow them.
    pub(in crate::group) fn omit_extended_state(&mut self) {
        self.granted.clear();
        self.history = None;
        self.passed_over.clear();
    }

    fn note_timeout(&mut self, offset: Offset, granted_ms: u64) {
        match self.granted.last_mut() {
            Some((from, count, ms)) if *from + *count == offset && *ms == granted_ms => *count += 1,
            _ => self.granted.push((offset, 1, granted_ms)),
        }
    }

    fn note(&mut self, now: Mono, offset: Offset, open: &Open) {
        if open.may_be_running() {
            self.note_timeout(offset, open.granted_ms);
        }
        if open.is_cancelled {
            self.cancelled.push(offset);
        }

        let Open {
            delivery,
            attempt,
            alone,
            ..
        } = *open;
        match &open.state {
            State::Out { .. } => match self.out.last_mut() {
                Some((from, count, first, tries))
                    if *from + *count == offset
                        && *first + *count == delivery
                        && *tries == attempt =>
                {
                    *count += 1;
                }
                _ => self.out.push((offset, 1, delivery, attempt)),
            },
            State::Waiting { until } => {
                self.waiting
                    .push((offset, delivery, attempt, until.saturating_sub(now), alone));
            }
            State::Dying { by_worker, .. } => {
                let reason = open
                    .error
                    .as_deref()
                    .filter(|_| self.dying.len() < ERRORS_PER_RECORD);
                self.dying.push((
                    offset,
                    delivery,
                    attempt,
                    reason.unwrap_or_default().to_owned(),
                    *by_worker,
                ));
            }
        }
    }

    /// Adds the error messages of `jobs` to this record. Returns this record, followed by
    /// additional records if the messages do not all fit in it.
    fn with_errors<'a>(self, jobs: impl Iterator<Item = (&'a Offset, &'a Open)>) -> Vec<Self> {
        let mut records = Vec::new();
        let mut last = self;
        for (offset, error) in
            jobs.filter_map(|(offset, open)| Some((*offset, open.error.as_deref()?)))
        {
            if let Some((_, offsets)) = last.errors.last_mut().filter(|(text, _)| text == error) {
                offsets.push(offset);
                continue;
            }
            if last.errors.len() == ERRORS_PER_RECORD {
                records.push(std::mem::take(&mut last));
            }
            last.errors.push((error.to_owned(), vec![offset]));
        }
        records.push(last);
        records
    }
}

impl Queue {
    /// Returns the log records that store this queue's changes since the previous call. If the
    /// queue has no log record yet, they store its full state.
    pub(in crate::group) fn take_changes(&mut self, now: Mono) -> Vec<Changes> {
        if self.changed.is_empty() && self.finished.is_empty() {
            return vec![];
        }
        let new_errors = std::mem::take(&mut self.new_errors);
        let history = self.history.as_mut();
        let passed_over = history.map_or_else(Vec::new, |it| std::mem::take(&mut it.unlogged));
        if !std::mem::replace(&mut self.logged, true) {
            // The queue has no log record yet. Write its full state instead of only the changes, so
            // that the log also has the offset at which the queue started.
            self.changed.clear();
            self.finished.clear();
            return self.whole(now);
        }

        let mut changes = Changes {
            skipped: self.skipped(),
            history: self.history_bounds(),
            passed_over,
            ..Changes::default()
        };
        let finished = std::mem::take(&mut self.finished).into_iter();
        changes.done = finished.map(|(from, end)| (from, end - from)).collect();
        for offset in std::mem::take(&mut self.changed) {
            self.open
                .get(&offset)
                .into_iter()
                .for_each(|open| changes.note(now, offset, open));
        }
        changes.with_errors(
            new_errors
                .iter()
                .filter_map(|offset| self.open.get_key_value(offset)),
        )
    }

    /// Makes the next log record include all that [`Changes::omit_extended_state`] has removed.
    pub(in crate::group) fn log_extended_state(&mut self) {
        let running = self.open.iter().filter(|(_, open)| open.may_be_running());
        self.changed.extend(running.map(|(offset, _)| *offset));

        if let Some(history) = &mut self.history {
            history.unlogged = history.passed_over_ranges();
        }
    }

    fn skipped(&self) -> Option<(u64, u64)> {
        Some((self.counted.filtered, self.counted.skipped_dead_letters))
            .filter(|counts| *counts != (0, 0))
    }

    fn history_bounds(&self) -> Option<(Offset, Offset)> {
        let history = self.history.as_ref()?;
        Some((history.start, history.replay_end))
    }

    /// Returns the queue's full persistent state.
    pub(in crate::group) fn whole(&self, now: Mono) -> Vec<Changes> {
        let mut all = Changes {
            whole: true,
            deliveries: Some(self.deliveries),
            first_delivery: self.first_delivery,
            skipped: self.skipped(),
            history: self.history_bounds(),
            ..Changes::default()
        };
        if let Some(history) = &self.history {
            all.passed_over = history.passed_over_ranges();
        }
        all.done.push((0, self.floor));
        all.done
            .extend(self.done.iter().map(|(from, end)| (*from, end - from)));
        self.open
            .iter()
            .for_each(|(offset, open)| all.note(now, *offset, open));
        all.with_errors(self.open.iter())
    }

    /// Applies a log record that was written `age_ms` milliseconds ago. During the replay, the
    /// jobs' deadlines are computed as if the current time were 0. [`Queue::begin`] adds the real
    /// time after the replay.
    pub(in crate::group) fn replay(&mut self, changes: Changes, age_ms: u64) {
        let mut before = BTreeMap::new();
        if changes.whole {
            before = std::mem::take(&mut self.open);
            // Log records from older releases lack `first_delivery`. For such a record, use 0 as
            // the number of the first delivery if the queue has delivered any job.
            let unknown = changes.deliveries.is_some_and(|last| last > 0).then_some(0);
            *self = Self {
                first_delivery: changes.first_delivery.or(unknown),
                ..Self::default()
            };
        }
        if let Some(skipped) = changes.skipped {
            (self.counted.filtered, self.counted.skipped_dead_letters) = skipped;
        }
        self.replay_history(&changes);
        self.begun = true;
        self.logged = true;
        self.deliveries = self.deliveries.max(changes.deliveries.unwrap_or_default());

        for (from, count) in changes.done {
            let end = from.saturating_add(count);
            self.finish_quietly(from, end);
            while let Some(offset) = self.open.range(from..end).next().map(|(offset, _)| *offset) {
                self.open.remove(&offset);
            }
        }

        for (from, count, first, attempt) in changes.out {
            for index in 0..count {
                let job = Open::new(first + index, attempt, State::Out { until: 0 });
                self.restore(from + index, job);
            }
        }
        for (offset, delivery, attempt, wait_ms, alone) in changes.waiting {
            let until = wait_ms.saturating_sub(age_ms);
            let job = Open::new(delivery, attempt, State::Waiting { until });
            self.restore(offset, Open { alone, ..job });
        }
        for (offset, delivery, attempt, reason, by_worker) in changes.dying {
            let state = State::Dying {
                by_worker,
                until: 0,
            };
            self.restore(offset, Open::new(delivery, attempt, state));
            if !reason.is_empty() {
                self.note_error(offset, &reason);
            }
        }
        for (from, count, granted_ms) in changes.granted {
            for (_, open) in self.open.range_mut(from..from.saturating_add(count)) {
                open.granted_ms = granted_ms;
            }
        }
        for offset in changes.cancelled {
            if let Some(open) = self.open.get_mut(&offset) {
                open.is_cancelled = true;
            }
        }

        // A full-state record may leave some of its error messages to follow-up records. The
        // coordinator may have failed before writing those. So a job that has no message now keeps
        // the one that it had before this record.
        for (offset, earlier) in before {
            if let Some(open) = self
                .open
                .get_mut(&offset)
                .filter(|open| open.error.is_none())
            {
                open.error = earlier.error;
            }
        }
        for (text, offsets) in changes.errors {
            offsets
                .into_iter()
                .for_each(|offset| self.note_error(offset, &text));
        }

        self.new_errors.clear();
        self.seen = self.floor;
    }

    fn replay_history(&mut self, changes: &Changes) {
        if let Some((start, replay_end)) = changes.history {
            let history = self.history.get_or_insert_default();
            history.replay_end = replay_end;
            history.forget_before(start);
            history.pass_over(&changes.passed_over);
        } else if !changes.done.is_empty() {
            self.history = None;
        }
    }

    /// Replaces an open job with its logged state. The job keeps its current error message, because
    /// error messages are logged separately.
    fn restore(&mut self, offset: Offset, mut job: Open) {
        self.deliveries = self.deliveries.max(job.delivery);
        let first = self.first_delivery.get_or_insert(job.delivery);
        *first = job.delivery.min(*first);

        job.error = self.open.remove(&offset).and_then(|open| open.error);
        self.open.insert(offset, job);
    }

    /// Starts the timers after the log is replayed. Jobs in flight get a full new timeout, because
    /// their delivery times are unknown. That timeout is at least as long as the one that their
    /// workers received.
    pub(in crate::group) fn begin(&mut self, now: Mono, ack_wait_ms: u64) {
        debug_assert!(
            self.times.is_empty(),
            "a queue has no timers until its replay ends"
        );

        for (offset, open) in &mut self.open {
            open.granted_ms = open.granted_ms.max(ack_wait_ms);
            open.state = match std::mem::replace(&mut open.state, State::Out { until: 0 }) {
                State::Out { .. } => State::Out {
                    until: now + open.granted_ms,
                },
                State::Waiting { until } => State::Waiting { until: now + until },
                State::Dying { by_worker, .. } => State::Dying {
                    by_worker,
                    until: now,
                },
            };
            self.times.insert((open.state.until(), *offset));
        }
        self.in_flight = self
            .open
            .values()
            .filter(|open| open.state.is_out())
            .count();
    }
}
