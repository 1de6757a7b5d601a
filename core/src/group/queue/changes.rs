//! The format in which a work queue is stored in its coordinator's log. Each record holds either
//! the queue's full state or the changes since the previous record.
//!
//! What does not fit in one record is split, and the coordinator can fail after any part. Finished
//! ranges therefore come first, so that a key's next job is never logged before its last one ended.
//! A snapshot in several parts has the form of changes: after the earlier log it changes nothing,
//! and without that log it restores everything.

use super::dense::DenseMap;
use super::receives::{Attempt, Receives};
use super::redriven::Letters;
use super::{Open, Queue, State};
use crate::Mono;
use crate::backup::{Marks, QUEUE_RANGES_MAX, Replay};
use crate::ids::Offset;
use crate::limits::WORK_OPEN_MAX;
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
    /// Set only in the first record of a snapshot. Other records imply it through the delivery
    /// numbers of their jobs.
    #[serde(rename = "n", skip_serializing_if = "Option::is_none")]
    deliveries: Option<u64>,
    /// The number of the first job delivery that this queue made. Set only in the first record of
    /// a snapshot. Brokers of older versions ignore this field and `skipped`.
    #[serde(rename = "f", skip_serializing_if = "Option::is_none")]
    first_delivery: Option<u64>,
    /// See [`Queue::lost_deliveries`]. Set only in the first record of a snapshot. Requires
    /// `Feature::Release0_6`.
    #[serde(rename = "l", skip_serializing_if = "Vec::is_empty")]
    lost_deliveries: Vec<(Offset, u64)>,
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
    waiting: Vec<(Offset, i64, u32, i64, bool)>,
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
    /// Like `granted`, for timeouts that workers chose. Requires `Feature::DeliveryTimeouts`.
    #[serde(rename = "t", skip_serializing_if = "Vec::is_empty")]
    chosen: Vec<(Offset, u64, u64)>,
    /// Whether the offsets, delivery numbers and waits in `waiting` and `errors` are differences
    /// from the entry before, which makes them much shorter. Requires `Feature::LargeQueues`.
    #[serde(rename = "r", skip_serializing_if = "std::ops::Not::not")]
    relative: bool,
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
    /// Set in every record of a redriven partition. This field and `reopened` require
    /// `Feature::Release0_6`.
    #[serde(rename = "v", skip_serializing_if = "Option::is_none")]
    letters: Option<Letters>,
    /// Ranges that become unfinished before `done` applies: first offset and exclusive end.
    #[serde(rename = "u", skip_serializing_if = "Vec::is_empty")]
    reopened: Vec<(Offset, Offset)>,
    /// Runs of jobs that SQS clients have received: the first offset, the number of jobs, and the
    /// time of their first receive. This field and the next two require `Feature::Release0_6`.
    #[serde(rename = "i", skip_serializing_if = "Vec::is_empty")]
    received: Vec<(Offset, u64, u64)>,
    /// The jobs in `out` whose receive can be repeated: the offset, the receive's id, and whether
    /// it was repeated.
    #[serde(rename = "a", skip_serializing_if = "Vec::is_empty")]
    repeatable: Vec<(Offset, u64, bool)>,
    /// The jobs that wait for an earlier open job with their key.
    #[serde(rename = "b", skip_serializing_if = "Vec::is_empty")]
    followers: Vec<Offset>,
    /// The replays that have begun, oldest first. This field and the next require
    /// `Feature::Release0_6`.
    #[serde(rename = "y", skip_serializing_if = "Vec::is_empty")]
    replays: Vec<Replay>,
    /// Ranges to add to those that no replay includes.
    #[serde(rename = "k", skip_serializing_if = "Marks::is_empty")]
    never_replayed: Marks,
}

impl Changes {
    /// Removes the granted timeouts and the history, for a cluster whose feature level does not
    /// allow them.
    pub(in crate::group) fn omit_extended_state(&mut self) {
        self.granted.clear();
        self.history = None;
        self.passed_over.clear();
    }

    /// Returns the number of finished, replayed and cancelled ranges.
    fn ranges(&self) -> usize {
        let replayed: usize = self.replays.iter().map(|it| it.offsets.spans().len()).sum();
        self.done.len() + replayed + self.never_replayed.spans().len()
    }

    fn note_timeout(&mut self, offset: Offset, open: &Open) {
        let granted_ms = u64::from(open.granted_ms);
        let runs = match open.has_own_timeout {
            true => &mut self.chosen,
            false => &mut self.granted,
        };
        add_to_runs(runs, offset, granted_ms);
    }

    fn note_receive(&mut self, offset: Offset, receives: &Receives) {
        if let Some(first_ms) = receives.first_ms.get(&offset) {
            add_to_runs(&mut self.received, offset, *first_ms);
        }
        if let Some(attempt) = receives.attempt(offset) {
            self.repeatable
                .push((offset, attempt.id, attempt.is_repeated));
        }
    }

    fn note(&mut self, now: Mono, offset: Offset, open: &Open) {
        if open.may_be_running() {
            self.note_timeout(offset, open);
        }
        if open.is_cancelled {
            self.cancelled.push(offset);
        }
        if open.follows {
            self.followers.push(offset);
        }

        let Open {
            delivery,
            attempt,
            alone,
            ..
        } = *open;
        match &open.state {
            State::Out => match self.out.last_mut() {
                Some((from, count, first, tries))
                    if *from + *count == offset
                        && *first + *count == delivery
                        && *tries == attempt =>
                {
                    *count += 1;
                }
                _ => self.out.push((offset, 1, delivery, attempt)),
            },
            State::Waiting => {
                let wait_ms = open.until.saturating_sub(now).cast_signed();
                self.waiting
                    .push((offset, delivery.cast_signed(), attempt, wait_ms, alone));
            }
            State::Dying { by_worker } => {
                let reason = open
                    .error()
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

    fn make_relative(&mut self) {
        self.relative = true;
        let mut before = (0, 0, 0);
        for (offset, delivery, _, wait_ms, _) in &mut self.waiting {
            *offset -= std::mem::replace(&mut before.0, *offset);
            *delivery -= std::mem::replace(&mut before.1, *delivery);
            *wait_ms -= std::mem::replace(&mut before.2, *wait_ms);
        }
        for (_, offsets) in &mut self.errors {
            for index in (1..offsets.len()).rev() {
                offsets[index] -= offsets[index - 1];
            }
        }
    }

    fn make_absolute(&mut self) {
        self.relative = false;
        let mut before = (0, 0, 0);
        for (offset, delivery, _, wait_ms, _) in &mut self.waiting {
            *offset += before.0;
            *delivery += before.1;
            *wait_ms += before.2;
            before = (*offset, *delivery, *wait_ms);
        }
        for (_, offsets) in &mut self.errors {
            for index in 1..offsets.len() {
                offsets[index] += offsets[index - 1];
            }
        }
    }
}

/// Adds an offset to runs of consecutive offsets that have the same time.
fn add_to_runs(runs: &mut Vec<(Offset, u64, u64)>, offset: Offset, time_ms: u64) {
    match runs.last_mut() {
        Some((from, count, ms)) if *from + *count == offset && *ms == time_ms => *count += 1,
        _ => runs.push((offset, 1, time_ms)),
    }
}

impl Queue {
    /// Writes the log records that store this queue's changes since the previous call. If the queue
    /// has no log record yet, they store its full state.
    pub(in crate::group) fn write_changes(&mut self, now: Mono, write: impl FnMut(Changes)) {
        if !self.has_changes() {
            return;
        }
        let changed = std::mem::take(&mut self.changed);
        let finished = std::mem::take(&mut self.finished);
        let reopened = std::mem::take(&mut self.reopened);
        let new_errors = std::mem::take(&mut self.new_errors);
        let replays = std::mem::take(&mut self.replays.unlogged);
        let never_replayed = Marks::of(std::mem::take(&mut self.replays.unlogged_cancelled));
        let history = self.history.as_mut();
        let passed_over = history.map_or_else(Vec::new, |it| std::mem::take(&mut it.unlogged));

        if self.logged {
            let first = Changes {
                skipped: self.skipped(),
                passed_over,
                reopened,
                replays,
                never_replayed,
                ..self.empty_record()
            };
            let jobs = changed.iter().filter_map(|offset| {
                Some((*offset, self.open.get(offset)?, new_errors.contains(offset)))
            });
            self.write_parts(now, first, finished.into_iter(), jobs, write);
        } else {
            // The log also needs the offset at which the queue started.
            self.write_snapshot(now, write);
            self.logged = true;
        }
    }

    /// Adds finished ranges and open jobs to `record`, and to as many more records as they need.
    /// Each job comes with whether its error message must be written too.
    fn write_parts<'a>(
        &self,
        now: Mono,
        mut record: Changes,
        finished: impl Iterator<Item = (Offset, Offset)>,
        jobs: impl Iterator<Item = (Offset, &'a Open, bool)>,
        mut write: impl FnMut(Changes),
    ) {
        let mut flush = |record: &mut Changes| {
            // Only the feature level of this form lets a queue grow so large.
            if self.open.len() > WORK_OPEN_MAX {
                record.make_relative();
            }
            write(std::mem::replace(record, self.empty_record()));
        };

        for (from, end) in finished {
            if record.ranges() > QUEUE_RANGES_MAX {
                flush(&mut record);
            }
            record.done.push((from, end - from));
        }

        let mut jobs = jobs.peekable();
        loop {
            let mut errors = BTreeMap::<&str, Vec<Offset>>::new();
            for (offset, open, with_error) in jobs.by_ref().take(WORK_OPEN_MAX) {
                record.note(now, offset, open);
                record.note_receive(offset, &self.receives);
                if let Some(text) = open.error().filter(|_| with_error) {
                    errors.entry(text).or_default().push(offset);
                }
            }
            for (text, offsets) in errors {
                if record.errors.len() == ERRORS_PER_RECORD {
                    flush(&mut record);
                }
                record.errors.push((text.to_owned(), offsets));
            }

            flush(&mut record);
            if jobs.peek().is_none() {
                return;
            }
        }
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

    fn empty_record(&self) -> Changes {
        Changes {
            history: self.history.as_ref().map(|it| (it.start, it.replay_end)),
            letters: self.letters,
            ..Changes::default()
        }
    }

    /// Writes the log records that store the queue's full persistent state.
    pub(in crate::group) fn write_snapshot(&self, now: Mono, write: impl FnMut(Changes)) {
        let ranges = self.done.len() + self.replays.ranges();
        let fits = self.open.len() <= WORK_OPEN_MAX && ranges <= QUEUE_RANGES_MAX;
        let mut first = Changes {
            whole: fits || !self.logged,
            deliveries: Some(self.deliveries),
            first_delivery: self.first_delivery,
            lost_deliveries: self.lost_deliveries.clone(),
            skipped: self.skipped(),
            done: vec![(0, self.floor)],
            replays: self.replays.all.clone(),
            never_replayed: self.replays.cancelled.clone(),
            ..self.empty_record()
        };
        if let Some(history) = &self.history {
            first.passed_over = history.passed_over_ranges();
        }

        let finished = self.done.iter().map(|(from, end)| (*from, *end));
        let jobs = self.open.iter().map(|(offset, open)| (*offset, open, true));
        self.write_parts(now, first, finished, jobs, write);
    }

    /// Applies a log record that was written `age_ms` milliseconds ago. During the replay, the
    /// jobs' deadlines are computed as if the current time were 0. [`Queue::begin`] adds the real
    /// time after the replay.
    pub(in crate::group) fn replay(&mut self, mut changes: Changes, age_ms: u64) {
        if changes.relative {
            changes.make_absolute();
        }
        let mut before = DenseMap::default();
        if changes.whole {
            before = std::mem::take(&mut self.open);
            // Log records from older releases lack `first_delivery`. For such a record, use 0 as
            // the number of the first delivery if the queue has delivered any job.
            let unknown = changes.deliveries.is_some_and(|last| last > 0).then_some(0);
            *self = Self {
                first_delivery: unknown,
                ..Self::default()
            };
        }
        self.first_delivery = changes.first_delivery.or(self.first_delivery);
        if !changes.lost_deliveries.is_empty() {
            self.lost_deliveries.clone_from(&changes.lost_deliveries);
        }
        if let Some(skipped) = changes.skipped {
            (self.counted.filtered, self.counted.skipped_dead_letters) = skipped;
        }
        self.replay_history(&changes);
        self.begun = true;
        self.logged = true;
        self.deliveries = self.deliveries.max(changes.deliveries.unwrap_or_default());

        self.letters = changes.letters;
        for (from, end) in changes.reopened {
            self.reopen(from, end);
        }
        for (from, count) in changes.done {
            let end = from.saturating_add(count);
            self.finish_quietly(from, end);
            while let Some((&offset, _)) = self.open.first_in(from..end) {
                self.receives.forget(offset);
                let closed = self.open.remove(&offset);
                self.errors.release(closed.and_then(|open| open.error));
            }
        }

        self.replays.add_cancelled(&changes.never_replayed);
        for replay in changes.replays {
            self.note_replay(replay);
        }

        for (from, count, first, attempt) in changes.out {
            for index in 0..count {
                let job = Open::new(first + index, attempt, State::Out);
                self.restore(from + index, job);
            }
        }
        for (offset, delivery, attempt, wait_ms, alone) in changes.waiting {
            let until = wait_ms.cast_unsigned().saturating_sub(age_ms);
            let job = Open::new(delivery.cast_unsigned(), attempt, State::Waiting);
            self.restore(
                offset,
                Open {
                    alone,
                    until,
                    ..job
                },
            );
        }
        for (offset, delivery, attempt, reason, by_worker) in changes.dying {
            let state = State::Dying { by_worker };
            self.restore(offset, Open::new(delivery, attempt, state));
            if !reason.is_empty() {
                self.keep_error(offset, &reason);
            }
        }
        self.replay_timeouts(&changes.granted, false);
        self.replay_timeouts(&changes.chosen, true);
        for offset in changes.cancelled {
            if let Some(open) = self.open.get_mut(&offset) {
                open.is_cancelled = true;
            }
        }
        for offset in changes.followers {
            if let Some(open) = self.open.get_mut(&offset) {
                open.follows = true;
            }
        }
        self.replay_receives(&changes.received, &changes.repeatable);

        // A full-state record may leave some of its error messages to follow-up records. The
        // coordinator may have failed before writing those. So a job that has no message now keeps
        // the one that it had before this record.
        for (offset, earlier) in before.iter() {
            let lacks_one = self.open.get(offset).is_some_and(|it| it.error.is_none());
            if let Some(text) = earlier.error().filter(|_| lacks_one) {
                self.keep_error(*offset, text);
            }
        }
        for (text, offsets) in changes.errors {
            offsets
                .into_iter()
                .for_each(|offset| self.keep_error(offset, &text));
        }

        self.new_errors.clear();
        self.seen = self.floor;
    }

    fn replay_timeouts(&mut self, runs: &[(Offset, u64, u64)], is_own: bool) {
        for &(from, count, timeout_ms) in runs {
            for offset in from..from.saturating_add(count) {
                if let Some(open) = self.open.get_mut(&offset) {
                    open.grant(timeout_ms, is_own);
                }
            }
        }
    }

    fn replay_receives(
        &mut self,
        received: &[(Offset, u64, u64)],
        repeatable: &[(Offset, u64, bool)],
    ) {
        for &(from, count, first_ms) in received {
            for offset in from..from.saturating_add(count) {
                self.receives.first_ms.insert(offset, first_ms);
            }
        }
        for &(offset, id, is_repeated) in repeatable {
            let attempt = Attempt {
                id,
                since: 0,
                is_repeated,
            };
            self.receives.begin_attempt(offset, attempt);
        }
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

        self.receives.end_attempt(offset);
        job.error = self.open.get_mut(&offset).and_then(|it| it.error.take());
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

        self.receives.begin(now);
        for (offset, open) in self.open.iter_mut() {
            let timeout_ms = open.grant_again(ack_wait_ms);
            open.until += now;
            match open.state {
                State::Out => {
                    open.until += timeout_ms;
                    self.out.insert(*offset);
                }
                State::Waiting => {}
                State::Dying { .. } => self.dying_count += 1,
            }
            self.times.insert((open.until, *offset), ());
        }
    }
}
