//! The work queue of one group in one partition. Workers take its records individually, as jobs.
//!
//! A record is *free* (not delivered yet), *open* (delivered but not finished) or *finished*. The
//! coordinator's log stores which records are open or finished; see [`Changes`]. It does not store
//! free records, or records that wait behind another record with the same key. These are
//! rediscovered by scanning the partition from the first unfinished record.

mod changes;
mod history;
mod jobs;
mod keys;
mod replayed;
mod saved;
mod scan;
mod verdicts;

use super::work::OpenRecords;
use crate::Mono;
use crate::ids::Offset;
use crate::limits::WORK_OPEN_MAX;
pub(super) use changes::Changes;
use history::History;
pub(super) use keys::KeyOrder;
use keys::{Key, Keyed};
use replayed::Wait;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
pub(super) use verdicts::Handling;

/// A job that has been delivered and is not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Open {
    /// The delivery number of the job's latest delivery. Each time the coordinator delivers any
    /// job, it assigns a new, higher number.
    delivery: u64,
    /// The number of attempts so far.
    attempt: u32,
    /// The hash of the record's key, once a scan has read it.
    key: Option<u64>,
    /// Whether the job must be redelivered alone, with no other jobs in the response. Set when the
    /// job times out at a worker, because the job may have crashed that worker.
    alone: bool,
    /// Whether the job was snoozed, or handed back before any worker processed it. Its next
    /// delivery is then not counted as a redelivery after a failure.
    untried: bool,
    /// The acknowledgement timeout of the latest delivery, in milliseconds. The worker renews the
    /// job based on the value that it received, so this never drops, even if the queue's setting
    /// does.
    granted_ms: u64,
    /// Whether the job was cancelled while in flight. It stays open until its worker reports or
    /// times out, because the next job with its key must not run beside it (W2).
    is_cancelled: bool,
    /// The reason for the last failure.
    error: Option<Arc<str>>,
    state: State,
}

impl Open {
    fn new(delivery: u64, attempt: u32, state: State) -> Self {
        Self {
            delivery,
            attempt,
            key: None,
            alone: false,
            untried: false,
            granted_ms: 0,
            is_cancelled: false,
            error: None,
            state,
        }
    }

    /// Returns whether a worker may still be running the job, and so may renew it.
    fn may_be_running(&self) -> bool {
        match self.state {
            State::Out { .. } => true,
            State::Waiting { .. } => self.alone && !self.untried,
            State::Dying { .. } => false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// In flight. The worker must acknowledge or renew the job by `until`.
    Out { until: Mono },
    /// Waiting to be redelivered at or after `until`.
    Waiting { until: Mono },
    /// The job has failed permanently and is waiting to be copied to the dead-letter topic. If that
    /// write failed, it is retried at `until`.
    Dying { by_worker: bool, until: Mono },
}

impl State {
    fn is_out(&self) -> bool {
        matches!(self, Self::Out { .. })
    }

    fn until(&self) -> Mono {
        match self {
            Self::Out { until } | Self::Waiting { until } | Self::Dying { until, .. } => *until,
        }
    }
}

/// A job that is being delivered to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Handed {
    pub(super) offset: Offset,
    pub(super) delivery: u64,
    pub(super) attempt: u32,
}

/// The parameters for delivering jobs to one worker. The queues of all partitions of the topic
/// share them.
#[derive(Debug)]
pub(super) struct Terms<'a> {
    pub(super) now: Mono,
    pub(super) ack_wait_ms: u64,
    /// The last delivery number that the coordinator has assigned. Each delivery of a job gets a
    /// new, higher number.
    pub(super) deliveries: &'a mut u64,
    /// The record timestamp up to which all of the topic's partitions have been scanned, in
    /// milliseconds since the Unix epoch. Newer keyed records are not delivered yet, because an
    /// older record with the same key may still be unscanned. See [`Queue::horizon_ms`].
    pub(super) horizon_ms: Option<u64>,
}

/// The state of one partition's jobs for one group.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// All records before this offset are finished.
    floor: Offset,
    /// The finished ranges above `floor`, as a map from start to exclusive end.
    done: BTreeMap<Offset, Offset>,
    open: BTreeMap<Offset, Open>,
    /// The number of unfinished jobs that workers currently hold.
    in_flight: usize,
    /// The error message of the most recent job failure. Jobs that fail with the same message share
    /// this allocation.
    newest_error: Option<Arc<str>>,
    /// The offsets of the jobs whose latest error message has not been written to the coordinator's
    /// log yet.
    new_errors: BTreeSet<Offset>,
    /// The delivery number of this queue's most recent delivery of a job.
    deliveries: u64,
    /// The first delivery number that this queue assigned. A worker's receipt with a lower delivery
    /// number is invalid: it was issued before the group's offsets were reset, or for another
    /// topic.
    first_delivery: Option<u64>,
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
    free: BTreeMap<Offset, Option<Keyed>>,
    keys: BTreeMap<u64, Key>,
    /// The hashes of the record keys whose next deliverable record may have changed since
    /// [`KeyOrder::settle`] last ran.
    touched: Vec<u64>,
    held: usize,
    /// The deadlines of open (delivered but unfinished) jobs.
    times: BTreeSet<(Mono, Offset)>,
    /// The open jobs that are due for redelivery. Jobs that must be delivered without other jobs
    /// are in `alone` instead.
    again: BTreeSet<Offset>,
    alone: BTreeSet<Offset>,
    retries_next: bool,
    lone_next: bool,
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
    history: Option<History>,
    /// The redriven copies that wait for their replayed original, by the offsets of the original
    /// and of the copy.
    copies: BTreeMap<(Offset, Offset), Wait>,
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
        self.logged || !self.changed.is_empty() || !self.finished.is_empty()
    }

    /// Returns whether the queue knows of records that have not been delivered yet.
    pub(super) fn has_more(&self) -> bool {
        self.held > 0 || !self.free.is_empty()
    }

    /// Returns whether a job is ready for its first delivery, or is due for redelivery.
    pub(super) fn has_ready(&self) -> bool {
        !self.free.is_empty() || !self.again.is_empty() || !self.alone.is_empty()
    }

    /// Returns whether any job is open (delivered but not finished).
    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns whether any job is in flight.
    pub(super) fn is_out(&self) -> bool {
        self.in_flight > 0
    }

    /// Returns whether a job before `offset` is in flight.
    pub(super) fn is_out_before(&self, offset: Offset) -> bool {
        self.open
            .range(..offset)
            .any(|(_, open)| open.state.is_out())
    }

    /// Returns the number of jobs in flight.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns a measure of the queue's memory use: the number of records and ranges that it
    /// tracks.
    pub(super) fn weight(&self) -> usize {
        self.open.len() + self.done.len() + self.held + self.free.len() + self.copies.len()
    }

    /// Returns the number of jobs in each state, and the counts of redelivered, dead-lettered,
    /// expired and skipped records.
    pub(super) fn counts(&self, partition: u32) -> OpenRecords {
        let finished = self.floor + self.finished_ahead();
        let finished_end = self.done.last_key_value().map_or(0, |(_, end)| *end);
        let mut counts = OpenRecords {
            partition,
            finished,
            finished_end,
            ..self.counted
        };
        for open in self.open.values() {
            match open.state {
                State::Out { .. } => counts.out += 1,
                State::Waiting { .. } => counts.waiting += 1,
                State::Dying { .. } => counts.dying += 1,
            }
        }
        counts
    }

    /// Returns whether failed jobs are waiting to be redelivered.
    pub(super) fn has_retries(&self) -> bool {
        self.open
            .values()
            .any(|open| matches!(open.state, State::Waiting { .. }))
    }

    /// Returns the number of finished records after the first unfinished record.
    fn finished_ahead(&self) -> u64 {
        self.done.iter().map(|(from, end)| end - from).sum()
    }

    /// Returns whether the queue has reached its limit of open (delivered but unfinished) jobs.
    pub(super) fn is_full(&self) -> bool {
        self.open.len() >= WORK_OPEN_MAX
    }

    /// Returns whether any record is held back until an earlier record with the same key is
    /// finished.
    pub(super) fn holds_back(&self) -> bool {
        self.held > 0
    }

    /// Takes a job that timed out at a worker and must therefore be delivered alone. If ordinary
    /// jobs are also available, only every second call returns a job, so that the ordinary jobs are
    /// not starved.
    pub(super) fn take_alone(&mut self, terms: &mut Terms<'_>) -> Option<Handed> {
        let offset = self.alone.first().copied()?;
        self.lone_next = !self.lone_next;
        let others = !self.again.is_empty() || self.next_new(terms).is_some();
        (self.lone_next || !others).then(|| self.hand_out(offset, terms))
    }

    /// Takes up to `jobs_max` jobs, alternating between retries and new jobs. Skips the jobs that
    /// must be delivered without other jobs.
    pub(super) fn take(&mut self, jobs_max: usize, terms: &mut Terms<'_>) -> Vec<Handed> {
        let mut taken = Vec::new();
        while taken.len() < jobs_max {
            let new = self.next_new(terms);
            let failed = self.again.first().copied();
            let chosen = if self.retries_next {
                failed.or(new)
            } else {
                new.or(failed)
            };
            let Some(offset) = chosen else { break };

            self.retries_next = !self.retries_next;
            taken.push(self.hand_out(offset, terms));
        }
        taken
    }

    fn next_new(&self, terms: &Terms<'_>) -> Option<Offset> {
        let (offset, keyed) = self.free.first_key_value()?;
        let is_due = keyed.is_none_or(|keyed| Some(keyed.published_ms) <= terms.horizon_ms);
        (is_due && !self.is_full()).then_some(*offset)
    }

    /// Reserves a job for a worker under a new delivery number.
    fn hand_out(&mut self, offset: Offset, terms: &mut Terms<'_>) -> Handed {
        debug_assert!(
            self.free.contains_key(&offset) != self.open.contains_key(&offset),
            "a deliverable job is either free or open"
        );
        debug_assert!(
            !self.free.contains_key(&offset) || !self.is_finished(offset),
            "W1: a finished record is not delivered as a new job"
        );
        debug_assert!(
            self.open.contains_key(&offset) || !self.is_full(),
            "a full queue opens no more jobs"
        );

        let delivery = self.deliveries.max(*terms.deliveries) + 1;
        self.deliveries = delivery;
        *terms.deliveries = delivery;
        self.first_delivery.get_or_insert(delivery);

        // On a job's first delivery, insert it as if it were waiting for redelivery, but mark it
        // `untried`. The code below can then treat first deliveries and redeliveries alike.
        let key = self.take_free(offset);
        let open = self.open.entry(offset).or_insert_with(|| Open {
            key,
            untried: true,
            ..Open::new(delivery, 0, State::Waiting { until: terms.now })
        });

        debug_assert!(
            matches!(open.state, State::Waiting { .. }),
            "a job is not delivered while it is in flight or being dead-lettered"
        );
        debug_assert!(!open.is_cancelled, "a cancelled job is not delivered again");
        let is_redelivery = !std::mem::take(&mut open.untried);
        if is_redelivery && open.alone {
            self.counted.silent += 1;
        } else if is_redelivery {
            self.counted.failed += 1;
        }

        open.delivery = delivery;
        open.attempt += 1;
        open.granted_ms = terms.ack_wait_ms;
        let attempt = open.attempt;

        let until = terms.now + terms.ack_wait_ms;
        self.set(offset, State::Out { until });
        Handed {
            offset,
            delivery,
            attempt,
        }
    }

    /// Changes the state of an open (delivered but unfinished) job.
    fn set(&mut self, offset: Offset, state: State) {
        let Some(open) = self.open.get_mut(&offset) else {
            return;
        };

        self.again.remove(&offset);
        self.alone.remove(&offset);
        self.times.remove(&(open.state.until(), offset));
        self.times.insert((state.until(), offset));
        self.in_flight =
            self.in_flight + usize::from(state.is_out()) - usize::from(open.state.is_out());
        open.state = state;
        self.changed.insert(offset);
        self.assert_invariants();
    }

    /// Finishes an open job, and unblocks the next record with the same key.
    fn close(&mut self, offset: Offset) {
        let Some(open) = self.open.remove(&offset) else {
            return;
        };

        self.again.remove(&offset);
        self.alone.remove(&offset);
        self.times.remove(&(open.state.until(), offset));
        self.in_flight -= usize::from(open.state.is_out());

        self.finish(offset, offset + 1);
        self.skip_copies(offset);
        self.release(open.key);

        debug_assert!(self.is_finished(offset), "W1: a closed job is finished");
        self.assert_invariants();
    }

    /// Checks in constant time that the counters and indexes agree with the jobs.
    fn assert_invariants(&self) {
        debug_assert!(
            self.in_flight + self.again.len() + self.alone.len() <= self.open.len(),
            "jobs that are in flight or due are open, and none is both"
        );
        debug_assert!(
            self.times.len() + self.again.len() + self.alone.len() <= self.open.len(),
            "only open jobs have a timer or are due, and none does both"
        );
        debug_assert!(
            self.in_flight <= self.times.len(),
            "every job in flight has a deadline"
        );
        debug_assert!(
            self.held == 0 || !self.keys.is_empty(),
            "W2: records are held back only behind a key"
        );
    }

    fn is_finished(&self, offset: Offset) -> bool {
        let run = self.done.range(..=offset).next_back();
        offset < self.floor || run.is_some_and(|(_, end)| offset < *end)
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
        while let Some((start, last)) = self
            .done
            .range(from..=end)
            .next()
            .map(|(start, last)| (*start, *last))
        {
            self.done.remove(&start);
            end = end.max(last);
        }

        if from == self.floor {
            self.floor = end;
        } else {
            self.done.insert(from, end);
        }
        debug_assert!(
            self.done
                .keys()
                .next()
                .is_none_or(|first| *first > self.floor),
            "the floor is the first unfinished offset"
        );
        true
    }
}
