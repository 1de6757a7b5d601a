//! Compares a queue with a plain model of its jobs, under every combination of the rules for keys.

#![allow(clippy::unwrap_used)]

use super::{Changes, Handling, KeyRules, Queue, Terms, take_run};
use crate::group::work::jobs::Cancellation;
use crate::group::work::{Found, Receipt, Settings};
use crate::ids::Offset;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const RECORDS: Offset = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Job {
    New,
    InFlight(Receipt),
    Due,
    Finished,
}

#[derive(Clone, Debug)]
enum Step {
    Scan,
    /// Takes a job, and at most this many of those that follow it.
    Take(usize),
    Report(usize, Handling<'static>),
    TimeOut,
    Cancel(Offset),
    Purge(Offset),
    Configure(bool, bool, u32),
    Snapshot,
    FailOver,
}

fn step() -> impl Strategy<Value = Step> {
    let retry = Handling::Retry {
        reason: "failed",
        delay_ms: None,
        may_have_crashed: false,
    };
    let handling = prop_oneof![Just(Handling::Done), Just(Handling::Back), Just(retry)];
    prop_oneof![
        20 => Just(Step::Scan),
        20 => Just(Step::Take(0)),
        10 => (1..5_usize).prop_map(Step::Take),
        15 => (0..20_usize, handling).prop_map(|(pick, it)| Step::Report(pick, it)),
        1 => Just(Step::TimeOut),
        3 => (0..RECORDS).prop_map(Step::Cancel),
        1 => (0..RECORDS / 3).prop_map(Step::Purge),
        2 => (any::<[bool; 2]>(), 0..3_u32).prop_map(|([a, b], limit)| Step::Configure(a, b, limit)),
        1 => Just(Step::Snapshot),
        2 => Just(Step::FailOver),
    ]
}

#[derive(Default)]
struct Model {
    queue: Queue,
    settings: Settings,
    log: Vec<Changes>,
    now: u64,
    keys: BTreeMap<Offset, Option<u64>>,
    jobs: BTreeMap<Offset, Job>,
    /// The jobs that were delivered behind another since the queue is ordered.
    followers: BTreeSet<Offset>,
}

impl Model {
    fn of_same_key(&self, offset: Offset) -> impl Iterator<Item = (&Offset, &Job)> {
        let jobs = self.jobs.iter();
        jobs.filter(move |(other, _)| self.keys[other] == self.keys[&offset])
    }

    fn load(&self, offset: Offset) -> usize {
        let jobs = self.of_same_key(offset);
        jobs.filter(|(_, job)| matches!(job, Job::InFlight(_)))
            .count()
    }

    fn is_deliverable(&self, offset: Offset) -> bool {
        let has_key = self.keys[&offset].is_some();
        let limit = self.settings.max_in_flight_per_key as usize;
        let is_limited = has_key && !self.settings.ordered && limit > 0;
        let blocks = |job: &Job| match job {
            Job::New => true,
            Job::InFlight(_) | Job::Due => has_key && self.settings.ordered,
            Job::Finished => false,
        };

        match self.jobs[&offset] {
            _ if is_limited && self.load(offset) >= limit => false,
            Job::Due if !self.followers.contains(&offset) => true,
            Job::New | Job::Due => !self
                .of_same_key(offset)
                .any(|(other, job)| *other < offset && blocks(job)),
            Job::InFlight(_) | Job::Finished => false,
        }
    }

    fn take(&mut self, followers_max: usize) {
        let terms = Terms {
            now: self.now,
            ack_wait_ms: self.settings.ack_wait_ms,
            horizon_ms: Some(u64::MAX),
            ..Terms::default()
        };
        let lone = self.queue.take_suspects(1, &terms, &mut 0).pop();
        let taken = lone.or_else(|| self.queue.take(1, &terms, &mut 0).pop());

        let deliverable = (0..RECORDS).filter(|offset| self.is_deliverable(*offset));
        let lowest_load = deliverable.map(|offset| self.load(offset)).min();
        let knows_all = self.queue.seen == RECORDS;
        let Some(job) = taken else {
            return assert!(!knows_all || lowest_load.is_none(), "a job is withheld");
        };

        assert!(self.is_deliverable(job.offset), "{job:?}");
        if self.settings.fair {
            assert!(!knows_all || Some(self.load(job.offset)) == lowest_load);
        } else if self.jobs[&job.offset] == Job::New {
            let is_passed = |other| self.jobs[&other] == Job::New && self.is_deliverable(other);
            assert!(!(0..job.offset).any(is_passed), "{job:?} is not the oldest");
        }
        let receipt = (0, job.offset, job.delivery).into();
        self.jobs.insert(job.offset, Job::InFlight(receipt));
        self.take_followers(job.offset, followers_max, &terms);
    }

    fn take_followers(&mut self, head: Offset, jobs_max: usize, terms: &Terms) {
        let mut queues = BTreeMap::from([(0, std::mem::take(&mut self.queue))]);
        let run = take_run(&mut queues, (0, head), jobs_max, terms, &mut 0);
        self.queue = queues.remove(&0).unwrap();

        let is_leader = |(offset, job): (&Offset, &Job)| {
            matches!(job, Job::InFlight(_) | Job::Due) && !self.followers.contains(offset)
        };
        let has_run = self.settings.ordered
            && self.keys[&head].is_some()
            && !self
                .of_same_key(head)
                .any(|it| *it.0 != head && is_leader(it));
        let expected: Vec<Offset> = self
            .of_same_key(head)
            .filter(|(offset, job)| has_run && **offset > head && **job != Job::Finished)
            .take_while(|(_, job)| !matches!(job, Job::InFlight(_)))
            .map(|(offset, _)| *offset)
            .take(jobs_max)
            .collect();

        let offsets: Vec<Offset> = run.iter().map(|job| job.offset).collect();
        assert!(
            expected.starts_with(&offsets),
            "{offsets:?} is not in {expected:?}"
        );
        assert!(
            self.queue.seen < RECORDS || offsets == expected,
            "a follower is withheld"
        );
        for job in run {
            let receipt = (0, job.offset, job.delivery).into();
            self.jobs.insert(job.offset, Job::InFlight(receipt));
            self.followers.insert(job.offset);
        }
    }

    fn scan(&mut self) {
        let from = self.queue.seen;
        let next = RECORDS.min(from + 23);
        let found = Found {
            next,
            more: next < RECORDS,
            records: (from..next).map(|at| (at, self.keys[&at])).collect(),
            times: vec![(from, from)],
            ..Found::default()
        };
        self.queue
            .found(from, &found, KeyRules::of(&self.settings).needs_keys());
    }

    fn receipts(&self) -> Vec<Receipt> {
        let receipts = self.jobs.values().filter_map(|job| match job {
            Job::InFlight(receipt) => Some(*receipt),
            _ => None,
        });
        receipts.collect()
    }

    fn apply(&mut self, step: Step) {
        let receipts = self.receipts();
        match step {
            Step::Scan => self.scan(),
            Step::Take(followers_max) => self.take(followers_max),
            Step::Report(pick, handling) if !receipts.is_empty() => {
                let receipt = receipts[pick % receipts.len()];
                assert!(
                    self.queue
                        .judge(self.now, receipt, handling, &self.settings)
                );
                let is_done = handling == Handling::Done;
                let job = if is_done { Job::Finished } else { Job::Due };
                self.jobs.insert(receipt.offset, job);
            }
            Step::TimeOut => {
                self.now += self.settings.ack_wait_ms;
                self.jobs
                    .extend(receipts.iter().map(|it| (it.offset, Job::Due)));
            }
            Step::Cancel(offset) if !matches!(self.jobs[&offset], Job::InFlight(_)) => {
                self.queue
                    .cancel(&[offset].into(), &mut Cancellation::default());
                self.jobs.insert(offset, Job::Finished);
            }
            Step::Purge(start) if self.queue.begins_before(start) => {
                self.queue.lose_before(start);
                self.jobs.extend((0..start).map(|at| (at, Job::Finished)));
            }
            Step::Configure(ordered, fair, limit) => {
                self.followers.retain(|_| ordered);
                self.settings.ordered = ordered;
                self.settings.fair = fair;
                self.settings.max_in_flight_per_key = limit;
            }
            Step::Snapshot => {
                self.log.clear();
                self.queue.write_snapshot(self.now, |it| self.log.push(it));
            }
            Step::FailOver => {
                self.queue = Queue::default();
                for changes in &self.log {
                    self.queue.replay(changes.clone(), 0);
                }
                self.queue.begin(self.now, self.settings.ack_wait_ms);
            }
            Step::Report(..) | Step::Cancel(_) | Step::Purge(_) => {}
        }
        self.settle();
    }

    /// Does what a coordinator does after each input, and compares the counts.
    fn settle(&mut self) {
        self.queue.pass_time(self.now, &self.settings);
        let rules = KeyRules::of(&self.settings);
        if !self.queue.follows(rules) {
            self.queue.reset_peek(rules);
            self.queue.pass_time(self.now, &self.settings);
        }
        self.queue.write_changes(self.now, |it| self.log.push(it));

        let count = |wanted| self.jobs.values().filter(|job| **job == wanted).count();
        let expected = [self.receipts().len(), count(Job::Due), count(Job::Finished)];
        let counts = self.queue.counts(0);
        assert_eq!(
            [counts.out, counts.waiting, counts.finished],
            expected.map(|it| it as u64)
        );
    }
}

proptest! {
    #[test]
    fn a_queue_delivers_what_its_rules_allow_and_ends_without_memory(
        keys in vec(proptest::option::weighted(0.8, 0..4_u64), 60),
        steps in vec(step(), 0..250),
    ) {
        let mut model = Model {
            keys: (0..).zip(keys).collect(),
            jobs: (0..RECORDS).map(|offset| (offset, Job::New)).collect(),
            ..Model::default()
        };
        model.settings.max_attempts = 0;
        model.settings.backoff.initial_ms = 0;
        model.settle();
        steps.into_iter().for_each(|step| model.apply(step));

        for _ in 0..RECORDS + 3 {
            model.apply(Step::Scan);
            model.apply(Step::Take(0));
            model.apply(Step::Report(0, Handling::Done));
        }
        prop_assert_eq!((model.queue.floor, model.queue.bytes()), (RECORDS, 0));
    }
}
