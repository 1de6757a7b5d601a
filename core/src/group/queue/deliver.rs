//! Chooses the jobs that a worker gets from one partition, and reserves them.

use super::backlog::Key;
use super::ready::{Candidate, Kind};
use super::suspects::Holding;
use super::{Open, Queue, State};
use crate::Mono;
use crate::group::work::Receive;
use crate::ids::Offset;

/// A key with this many consecutive records gains from reading ahead.
const BULK_RECORDS_MIN: u64 = 32;
/// Counting such keys stops here, because their shares of a cache would be too small anyway.
const BULK_KEYS_MAX: usize = 4_096;

/// A job that is being delivered to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::group) struct Handed {
    pub(in crate::group) offset: Offset,
    pub(in crate::group) delivery: u64,
    pub(in crate::group) attempt: u32,
}

/// The parameters for delivering jobs to one worker. The queues of all partitions of the topic
/// share them.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::group) struct Terms {
    pub(in crate::group) now: Mono,
    pub(in crate::group) ack_wait_ms: u64,
    /// Whether the worker chose `ack_wait_ms`.
    pub(in crate::group) has_own_timeout: bool,
    /// The hash of the worker's name.
    pub(in crate::group) worker: Option<u64>,
    pub(in crate::group) holding: Holding,
    /// The record timestamp up to which all of the topic's partitions have been scanned, in
    /// milliseconds since the Unix epoch. Newer keyed records are not delivered yet, because an
    /// older record with the same key may still be unscanned. See [`Queue::horizon_ms`].
    pub(in crate::group) horizon_ms: Option<u64>,
    /// Set for an SQS client, with the current time.
    pub(in crate::group) receive: Option<Receive>,
}

impl Queue {
    pub(in crate::group) fn held_by(&self, worker: u64) -> Holding {
        self.suspects.of(worker)
    }

    /// Returns whether a job is ready that not every worker may get.
    pub(in crate::group) fn has_suspects(&self) -> bool {
        self.ready.has(Kind::Suspect) || self.ready.has(Kind::Isolated)
    }

    /// Counts the ready keys whose next records follow each other in the log.
    pub(in crate::group) fn bulk_keys(&self) -> usize {
        let following = self.ready.all(Kind::New).map(|(offset, _)| *offset);
        let pairs = self
            .ready
            .all(Kind::New)
            .zip(following.skip(1).chain([Offset::MAX]));
        // The distance to the next key is much cheaper to check.
        let distant = pairs.filter(|((offset, _), next)| next - *offset >= BULK_RECORDS_MIN);
        let distant = distant.take(BULK_KEYS_MAX);
        distant
            .filter(|((offset, key), _)| {
                self.backlog.run_length(**key, **offset) >= BULK_RECORDS_MIN
            })
            .count()
    }

    /// Returns the place of this partition's next key among the keys of all partitions: its jobs in
    /// flight, and the delivery since which it has waited. The lowest goes first.
    pub(in crate::group) fn next_place(&self, terms: &Terms) -> Option<(u32, u64)> {
        let next = Kind::ALL.map(|kind| self.next(kind, terms));
        let jobs = next.into_iter().flatten();
        jobs.map(|job| (job.load, job.since)).min()
    }

    /// Takes jobs that timed out at a worker, and so get a response of their own: an isolated one, or
    /// up to `jobs_max` others. If ordinary jobs are also available, only every second call returns
    /// any, so that the ordinary jobs are not starved. `deliveries` is the last delivery number that
    /// the coordinator has assigned.
    pub(in crate::group) fn take_suspects(
        &mut self,
        jobs_max: usize,
        terms: &Terms,
        deliveries: &mut u64,
    ) -> Vec<Handed> {
        let first = self.first_of(&[Kind::Suspect, Kind::Isolated], terms);
        let Some(first) = first.filter(|_| terms.receive.is_none()) else {
            return Vec::new();
        };

        self.suspects_next = !self.suspects_next;
        let chosen = choose(Some(first), self.next_ordinary(terms), self.suspects_next);
        if chosen.is_none_or(|it| it.offset != first.offset) {
            return Vec::new();
        }

        let is_isolated = self.ready.contains(Kind::Isolated, first.offset);
        let mut taken = vec![self.hand_out(first.offset, first.key, terms, deliveries)];
        while !is_isolated
            && taken.len() < jobs_max
            && let Some(job) = self.next(Kind::Suspect, terms)
        {
            taken.push(self.hand_out(job.offset, job.key, terms, deliveries));
        }
        taken
    }

    /// Takes up to `jobs_max` jobs, alternating between retries and new jobs. Skips the jobs that
    /// have timed out.
    pub(in crate::group) fn take(
        &mut self,
        jobs_max: usize,
        terms: &Terms,
        deliveries: &mut u64,
    ) -> Vec<Handed> {
        let mut taken = Vec::new();
        while taken.len() < jobs_max
            && let Some(job) = self.next_ordinary(terms)
        {
            self.retries_next = !self.open.contains_key(&job.offset);
            taken.push(self.hand_out(job.offset, job.key, terms, deliveries));
        }
        taken
    }

    fn next_ordinary(&self, terms: &Terms) -> Option<Candidate> {
        let failed = match terms.receive {
            Some(_) => self.first_of(&[Kind::Again, Kind::Suspect, Kind::Isolated], terms),
            None => self.next(Kind::Again, terms),
        };
        choose(failed, self.next(Kind::New, terms), self.retries_next)
    }

    fn first_of(&self, kinds: &[Kind], terms: &Terms) -> Option<Candidate> {
        let next = kinds.iter().filter_map(|kind| self.next(*kind, terms));
        next.min_by_key(|job| (job.load, job.offset))
    }

    fn next(&self, kind: Kind, terms: &Terms) -> Option<Candidate> {
        // Until the scan reaches a job, it can have any key. With a limit per key, it therefore
        // does not run beside another job.
        let has_limit = self.ready.rules().limit.is_some();
        let may_have_any_key = |offset: &Offset| has_limit && *offset >= self.seen;
        if self.is_busy() || self.out.last().is_some_and(may_have_any_key) {
            return None;
        }

        let mut in_turn = self.ready.in_turn(kind);
        match kind {
            Kind::New if self.is_full() => None,
            // The horizon may advance only after the oldest jobs have left the memory.
            Kind::New => [in_turn.next()?, self.ready.oldest(kind)?]
                .into_iter()
                .find(|job| self.is_within_horizon(job, terms)),
            Kind::Suspect if terms.holding == Holding::Isolated => None,
            Kind::Isolated if terms.holding != Holding::Nothing => None,
            Kind::Again | Kind::Suspect | Kind::Isolated => {
                in_turn.find(|job| self.out.is_empty() || !may_have_any_key(&job.offset))
            }
        }
    }

    fn is_within_horizon(&self, job: &Candidate, terms: &Terms) -> bool {
        !self.ready.rules().orders(job.key)
            || self.backlog.first(job.key).map(|it| it.published_ms) <= terms.horizon_ms
    }

    /// Reserves a job for a worker under a new delivery number.
    pub(super) fn hand_out(
        &mut self,
        offset: Offset,
        key: Key,
        terms: &Terms,
        deliveries: &mut u64,
    ) -> Handed {
        debug_assert!(
            !self.is_finished(offset),
            "W1: a finished record is not delivered"
        );

        let delivery = self.deliveries.max(*deliveries) + 1;
        self.deliveries = delivery;
        *deliveries = delivery;
        self.first_delivery.get_or_insert(delivery);
        self.ready.last_delivery = delivery;

        // On a job's first delivery, insert it as if it were waiting for redelivery, but mark it
        // `untried`. The code below can then treat first deliveries and redeliveries alike.
        let kind = self.ready.remove(offset);
        let is_new = !self.open.contains_key(&offset);
        self.has_redelivered |= !is_new;
        if is_new {
            self.leave_backlog(offset, key);
            let open = Open {
                key,
                untried: true,
                ..Open::new(delivery, 0, State::Waiting)
            };
            self.open.insert(offset, open);
        }

        let open = self.open.get_mut(&offset).expect("a retry is an open job");
        debug_assert_eq!(
            open.state,
            State::Waiting,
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
        open.attempt = open.attempt.saturating_add(1);
        open.grant(terms.ack_wait_ms, terms.has_own_timeout);
        let attempt = open.attempt;

        self.set(offset, State::Out, terms.now + terms.ack_wait_ms);
        match kind.zip(terms.worker) {
            Some((Kind::Suspect, worker)) => {
                self.suspects.insert(offset, worker, Holding::Suspects)
            }
            Some((Kind::Isolated, worker)) => {
                self.suspects.insert(offset, worker, Holding::Isolated)
            }
            _ => {}
        }

        let job = Handed {
            offset,
            delivery,
            attempt,
        };
        self.note_receive(job, terms);
        job
    }
}

/// Returns the job whose key has the lower load.
fn choose(
    first: Option<Candidate>,
    second: Option<Candidate>,
    first_wins_ties: bool,
) -> Option<Candidate> {
    let mut both = [first, second];
    if !first_wins_ties {
        both.reverse();
    }
    both.into_iter().flatten().min_by_key(|job| job.load)
}
