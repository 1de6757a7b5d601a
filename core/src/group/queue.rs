//! The work queue of one group in one partition. Workers take its records individually, as jobs.
//!
//! A record is undelivered, *open* (delivered but not finished) or *finished*. The coordinator's log
//! stores which records are open or finished; see [`Changes`]. Undelivered records and all keys are
//! rediscovered by scanning the partition between the finished ranges.

mod backlog;
mod changes;
mod copies;
mod deliver;
mod dense;
mod errors;
mod history;
mod jobs;
mod keys;
mod lost_end;
mod ready;
mod receives;
mod redriven;
mod replays;
mod resting;
mod runs;
mod saved;
mod scan;
mod suspects;
#[cfg(test)]
mod tests;
mod verdicts;

use super::work::OpenRecords;
use crate::Mono;
use crate::ids::Offset;
use crate::limits::{WORK_IN_FLIGHT_MAX, WORK_OPEN_MAX};
use backlog::{Backlog, Key};
pub(super) use changes::Changes;
use copies::Wait;
pub(super) use deliver::{Handed, Terms};
use dense::{DenseMap, DenseSet};
use errors::{Errors, Message};
use history::History;
pub(super) use keys::KeyOrder;
pub(super) use ready::KeyRules;
use ready::{Kind, Ready};
use receives::Receives;
use redriven::Letters;
use replays::Replays;
pub(super) use resting::{QueueRef, Queues};
pub(super) use runs::take_run;
use std::collections::{BTreeMap, BTreeSet};
pub(super) use suspects::Holding;
use suspects::Suspects;
pub(super) use verdicts::Handling;

/// A job that has been delivered and is not finished. A queue can have millions, so each byte
/// counts.
#[derive(Debug)]
struct Open {
    /// The delivery number of the job's latest delivery. Each time the coordinator delivers any
    /// job, it assigns a new, higher number.
    delivery: u64,
    /// The number of attempts so far.
    attempt: u32,
    /// The hash of the record's key, once a scan has read it.
    key: Key,
    /// Whether the job must be redelivered apart from ordinary jobs. Set when the job times out at a
    /// worker, because the job may have crashed that worker.
    alone: bool,
    /// Whether the job was snoozed, or handed back before any worker processed it. Its next
    /// delivery is then not counted as a redelivery after a failure.
    untried: bool,
    /// The acknowledgement timeout of the latest delivery, in milliseconds. The worker renews the
    /// job based on the value that it received, so this does not drop with the queue's setting.
    granted_ms: u32,
    /// Whether the worker chose `granted_ms`, which then does not rise with that setting either.
    has_own_timeout: bool,
    /// Whether the job was cancelled while in flight. It stays open until its worker reports or
    /// times out, because the next job with its key must not run beside it (W2).
    is_cancelled: bool,
    /// Whether the job waits for an earlier open job with its key. See [`runs`].
    follows: bool,
    /// The reason for the last failure.
    error: Option<Message>,
    state: State,
    until: Mono,
}

impl Open {
    fn new(delivery: u64, attempt: u32, state: State) -> Self {
        Self {
            delivery,
            attempt,
            key: Key::NONE,
            alone: false,
            untried: false,
            granted_ms: 0,
            has_own_timeout: false,
            is_cancelled: false,
            follows: false,
            error: None,
            state,
            until: 0,
        }
    }

    fn error(&self) -> Option<&str> {
        self.error.as_deref().map(String::as_str)
    }

    fn grant(&mut self, timeout_ms: u64, is_own: bool) {
        self.granted_ms = u32::try_from(timeout_ms).unwrap_or(u32::MAX);
        self.has_own_timeout = is_own;
    }

    /// Returns the timeout that starts with a renewal or a failover, and notes it as granted.
    fn grant_again(&mut self, ack_wait_ms: u64) -> u64 {
        if !self.has_own_timeout {
            self.grant(ack_wait_ms.max(self.granted_ms.into()), false);
        }
        self.granted_ms.into()
    }

    /// Returns whether a worker may still be running the job, and so may renew it.
    fn may_be_running(&self) -> bool {
        match self.state {
            State::Out => true,
            State::Waiting => self.alone && !self.untried,
            State::Dying { .. } => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// In flight. The worker must acknowledge or renew the job by `until`.
    Out,
    /// Waiting to be redelivered at or after `until`.
    Waiting,
    /// The job has failed permanently and is waiting to be copied to the dead-letter topic. If that
    /// write failed, it is retried at `until`.
    Dying { by_worker: bool },
}

impl State {
    fn is_out(self) -> bool {
        self == Self::Out
    }

    fn is_dying(self) -> bool {
        matches!(self, Self::Dying { .. })
    }
}

/// The state of one partition's jobs for one group. A field that outlasts the jobs must also be kept
/// in [`resting`].
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// All records before this offset are finished.
    floor: Offset,
    /// The finished ranges above `floor`, as a map from start to exclusive end.
    done: DenseMap<Offset, Offset>,
    /// The number of offsets in `done`.
    done_count: u64,
    open: DenseMap<Offset, Open>,
    /// The open jobs that workers currently hold.
    out: BTreeSet<Offset>,
    suspects: Suspects,
    /// The number of open jobs that are being dead-lettered.
    dying_count: usize,
    /// Whether the coordinator has the memory for more than `WORK_OPEN_MAX` open jobs and
    /// `WORK_HELD_MAX` undelivered records.
    pub(super) may_grow: bool,
    /// The setting `max_in_flight`.
    pub(super) max_in_flight: u32,
    errors: Errors,
    /// The offsets of the jobs whose latest error message has not been written to the coordinator's
    /// log yet.
    new_errors: BTreeSet<Offset>,
    /// The delivery number of this queue's most recent delivery of a job.
    deliveries: u64,
    /// The first delivery number that this queue assigned. A worker's receipt with a lower delivery
    /// number is invalid: it was issued before the group's offsets were reset, or for another
    /// topic.
    first_delivery: Option<u64>,
    /// For each time that the log has lost its end: the first lost offset, and the number of the last
    /// delivery until then.
    lost_deliveries: Vec<(Offset, u64)>,
    /// Whether the group has started to process this partition. Records that retention deleted
    /// before the group started are not counted as expired jobs.
    begun: bool,
    /// All records before this offset have been scanned.
    seen: Offset,
    /// The newest timestamp of the records before `seen`, in milliseconds since the Unix epoch.
    /// `None` before the first scan.
    seen_ms: Option<u64>,
    /// Whether the scan for new records has reached the end of the partition's log at least once
    /// since the scan was last restarted.
    caught_up: bool,
    /// Whether the last request to scan the partition for new records failed.
    unreachable: bool,
    /// Whether this queue's scan has been restarted since the queue was added to its topic. If not,
    /// the scans of all the topic's partitions must restart. The reason is that adding a partition
    /// can move a key to another partition. The key's older records must be found before its newer
    /// records are delivered.
    attached: bool,
    /// When the next probe is due, and the offset at which it starts. Compaction can delete the
    /// record of a job that is waiting for a retry. A probe reads the partition to find such jobs.
    probe: (Mono, Offset),
    /// The last `floor` that was probed for a gap.
    probed_floor: Option<Offset>,
    backlog: Backlog,
    ready: Ready,
    /// In an ordered queue, the number of open jobs for each key that has any. It exceeds one only
    /// if they were delivered as a run, or before ordering was enabled.
    open_keys: DenseMap<Key, u32>,
    /// The open jobs that follow another, as far as their keys are known.
    followers: BTreeSet<(Key, Offset)>,
    receives: Receives,
    /// The hashes of the record keys whose next deliverable record may have changed since
    /// [`KeyOrder::settle`] last ran.
    touched: Vec<Key>,
    /// The deadlines of the open jobs that are not ready.
    times: DenseSet<(Mono, Offset)>,
    /// Whether a job was delivered again since the topic last decided what to scan.
    pub(super) has_redelivered: bool,
    retries_next: bool,
    suspects_next: bool,
    /// The permanently failed jobs for which the write to the dead-letter topic has not been
    /// requested yet.
    dying: Vec<Offset>,
    /// Whether a request to scan the partition for records (a peek) is in flight.
    pub(super) is_peeking: bool,
    /// Whether the queue has seen every record in the partition. True if the last scan reached the
    /// log end and the queue has been waiting for new records ever since.
    pub(super) at_end: bool,
    /// Counters of redelivered, dead-lettered, expired and skipped records. The counts of skipped
    /// records survive a change of coordinator. The other counts restart at 0.
    counted: OpenRecords,
    /// How many of the expired jobs a worker has been told of.
    reported_expired: u64,
    history: Option<History>,
    /// The redriven copies that wait for their replayed original, by the offsets of the original
    /// and of the copy.
    copies: BTreeMap<(Offset, Offset), Wait>,
    /// Set if this is a redriven partition.
    letters: Option<Letters>,
    replays: Replays,
    /// The redriven or replayed ranges that the coordinator's log does not have yet.
    reopened: Vec<(Offset, Offset)>,
    changed: BTreeSet<Offset>,
    finished: Vec<(Offset, Offset)>,
    logged: bool,
}

impl Queue {
    /// Creates a queue that starts after the group's existing committed offset, if any.
    pub(super) fn behind(committed: Option<i64>) -> Self {
        let floor = committed
            .and_then(|last| u64::try_from(last.saturating_add(1)).ok())
            .unwrap_or_default();
        Self {
            floor,
            seen: floor,
            begun: committed.is_some(),
            ..Self::default()
        }
    }

    /// Returns the group's committed offset, which is the offset just before the first unfinished
    /// record. Returns −1 if the record at offset 0 is unfinished.
    pub(super) fn committed(&self) -> i64 {
        i64::try_from(self.floor).unwrap_or(i64::MAX) - 1
    }

    /// Returns whether a record before `offset` is unfinished.
    pub(super) fn begins_before(&self, offset: Offset) -> bool {
        self.floor < offset
    }

    /// Returns the delivery number of this queue's most recent delivery of a job.
    pub(super) fn last_delivery(&self) -> u64 {
        self.deliveries
    }

    /// Returns whether the coordinator's log has any state of this queue, or will have once pending
    /// changes are written.
    pub(super) fn is_logged(&self) -> bool {
        self.logged || self.has_changes()
    }

    fn has_changes(&self) -> bool {
        !self.changed.is_empty()
            || !self.finished.is_empty()
            || !self.reopened.is_empty()
            || self.replays.has_changes()
    }

    /// Returns whether the queue knows of records that have not been delivered yet.
    pub(super) fn has_more(&self) -> bool {
        self.backlog.len() > 0
    }

    /// Returns whether a job is ready for its first delivery, or is due for redelivery.
    pub(super) fn has_ready(&self) -> bool {
        Kind::ALL.into_iter().any(|kind| self.ready.has(kind))
    }

    /// Returns whether a job is ready for its first delivery.
    pub(super) fn has_new(&self) -> bool {
        self.ready.has(Kind::New)
    }

    /// Returns whether any job is open (delivered but not finished).
    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns whether any job is in flight.
    pub(super) fn is_out(&self) -> bool {
        !self.out.is_empty()
    }

    /// Returns whether a job before `offset` is in flight.
    pub(super) fn is_out_before(&self, offset: Offset) -> bool {
        self.out.first().is_some_and(|first| *first < offset)
    }

    /// Returns the number of jobs in flight.
    pub(super) fn in_flight(&self) -> usize {
        self.out.len()
    }

    /// Returns the approximate size of the queue's jobs in memory.
    pub(super) fn bytes(&self) -> usize {
        let jobs = self.open.bytes() + self.times.bytes() + self.errors.bytes();
        let keys = self.backlog.bytes() + self.ready.bytes() + self.open_keys.bytes();
        let copies = self.copies.len() * size_of::<(Offset, Offset, Wait)>();
        let out = self.out.len() * size_of::<Offset>();
        let received = self.receives.bytes() + self.followers.len() * size_of::<(Key, Offset)>();
        jobs + keys + copies + out + received + self.replays.bytes() + self.done.bytes()
    }

    /// Returns the number of jobs in each state, and the counts of redelivered, dead-lettered,
    /// expired and skipped records.
    pub(super) fn counts(&self, partition: u32) -> OpenRecords {
        OpenRecords {
            partition,
            out: self.out.len() as u64,
            waiting: self.waiting() as u64,
            dying: self.dying_count as u64,
            finished: self.floor + self.done_count,
            finished_end: self.done.last().map_or(0, |(_, end)| *end),
            ..self.counted
        }
    }

    /// Returns how many jobs have expired since the last call.
    pub(super) fn take_expired(&mut self) -> u64 {
        let expired = self.counted.expired;
        expired - std::mem::replace(&mut self.reported_expired, expired)
    }

    fn waiting(&self) -> usize {
        self.open.len() - self.out.len() - self.dying_count
    }

    /// Returns whether failed jobs are waiting to be redelivered.
    pub(super) fn has_retries(&self) -> bool {
        self.waiting() > 0
    }

    /// Returns whether so many jobs are in flight or being dead-lettered that none is delivered.
    pub(super) fn is_busy(&self) -> bool {
        self.out.len() + self.dying_count >= self.busy_at()
    }

    /// Returns how many jobs may be in flight or being dead-lettered.
    pub(super) fn busy_at(&self) -> usize {
        let requested = self.max_in_flight.min(WORK_IN_FLIGHT_MAX) as usize;
        if self.may_grow && self.dying_count < WORK_OPEN_MAX {
            requested.max(WORK_OPEN_MAX)
        } else {
            WORK_OPEN_MAX
        }
    }

    /// Returns whether the queue opens no more jobs.
    pub(super) fn is_full(&self) -> bool {
        self.is_busy() || (!self.may_grow && self.open.len() >= WORK_OPEN_MAX)
    }

    /// Changes the state of an open job.
    fn set(&mut self, offset: Offset, state: State, until: Mono) {
        self.unlist(offset);
        let Some(open) = self.open.get_mut(&offset) else {
            return;
        };
        open.state = state;
        open.until = until;

        self.times.insert((until, offset), ());
        self.dying_count += usize::from(state.is_dying());
        if state.is_out() {
            self.out.insert(offset);
            self.ready.add_in_flight(open.key, 1);
        } else {
            self.suspects.remove(offset);
        }
        self.changed.insert(offset);
        self.assert_invariants();
    }

    /// Removes an open job from the counts and indexes of its state.
    fn unlist(&mut self, offset: Offset) {
        let Some(open) = self.open.get(&offset) else {
            return;
        };
        self.ready.remove(offset);
        self.receives.end_attempt(offset);
        self.times.remove(&(open.until, offset));
        self.dying_count -= usize::from(open.state.is_dying());
        if self.out.remove(&offset) {
            self.ready.add_in_flight(open.key, -1);
        }
    }

    /// Finishes an open job, and unblocks the next record with the same key.
    fn close(&mut self, offset: Offset) {
        self.unlist(offset);
        let Some(open) = self.open.remove(&offset) else {
            return;
        };
        self.suspects.remove(offset);
        self.receives.forget(offset);
        self.followers.remove(&(open.key, offset));
        self.errors.release(open.error);

        self.finish(offset, offset + 1);
        self.skip_copies(offset);
        self.release(open.key);
        self.advance_run(open.key);

        debug_assert!(self.is_finished(offset), "W1: a closed job is finished");
        self.assert_invariants();
    }

    /// Checks in constant time that the counters and indexes agree with the jobs.
    fn assert_invariants(&self) {
        let due = [Kind::Again, Kind::Suspect, Kind::Isolated].map(|kind| self.ready.count(kind));
        let due: usize = due.into_iter().sum();
        debug_assert!(due <= self.waiting(), "only waiting jobs are due");
        debug_assert!(
            self.times.len() + due <= self.open.len(),
            "only open jobs have a timer or are due, and none does both"
        );
        debug_assert!(
            self.out.len() <= self.times.len(),
            "every job in flight has a deadline"
        );
        debug_assert!(
            self.open_keys.len() <= self.open.len(),
            "W2: only open jobs hold back a key"
        );
    }

    fn is_finished(&self, offset: Offset) -> bool {
        self.next_unfinished(offset) > offset
    }

    /// Returns the first unfinished offset at or after `from`.
    fn next_unfinished(&self, from: Offset) -> Offset {
        let run = self.done.range(..=from).next_back();
        run.map_or(self.floor, |(_, end)| *end).max(from)
    }

    fn finish(&mut self, from: Offset, end: Offset) {
        if self.finish_quietly(from, end) {
            match self.finished.last_mut() {
                Some((_, last)) if *last == from => *last = end,
                _ => self.finished.push((from, end)),
            }
        }
    }

    /// Marks the offsets `from..end` as finished, without writing the change to the coordinator's
    /// log. Returns whether any of these offsets was unfinished before.
    fn finish_quietly(&mut self, from: Offset, mut end: Offset) -> bool {
        let mut from = from.max(self.floor);
        if from >= end {
            return false;
        }

        // Merge the new range with all finished ranges that overlap or touch it: first the range
        // that starts at or before `from`, and then the ranges that start at or before `end`.
        if let Some((start, last)) = self.done.range(..=from).next_back()
            && *last >= from
        {
            if *last >= end {
                return false;
            }
            from = *start;
        }
        while let Some((&start, &last)) = self.done.first_in(from..=end) {
            self.done.remove(&start);
            self.done_count -= last - start;
            end = end.max(last);
        }

        if from == self.floor {
            self.floor = end;
        } else {
            self.done.insert(from, end);
            self.done_count += end - from;
        }
        debug_assert!(
            self.done
                .first()
                .is_none_or(|(first, _)| *first > self.floor),
            "the floor is the first unfinished offset"
        );
        true
    }
}
