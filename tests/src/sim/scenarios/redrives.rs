//! Concurrent redrives of one queue's dead letters. Each failed job becomes a job again exactly
//! once, whichever coordinator gets the request (W3).
//!
//! The ledger and the queue are replicated. The dead-letter topic is only read, so it is simulated as
//! a list.

use crate::sim::checks::{Broken, Checked, ensure};
use crate::sim::polled::{GroupCall, PARTITIONS, Polled};
use crate::sim::world::{Flow, World};
use pubsub_core::group::redrive::{Candidate, LedgerId, Plan};
use pubsub_core::group::requests::{self, NotRedriven};
use pubsub_core::group::work::SettingsChange;
use pubsub_core::group::{GroupDescription, GroupError};
use pubsub_core::ids::{GroupId, Offset, TopicId, TopicName};
use pubsub_core::invariants::Invariant;
use std::collections::BTreeSet;
use uuid::Uuid;

const TOPIC: &str = "jobs";
/// The maximum number of requests in flight.
const REQUESTS_MAX: usize = 3;
/// The maximum number of dead letters in one plan.
const PLAN_LETTERS_MAX: u64 = 6;

/// Redrives overlap, and lose their responses, while coordinators fail.
pub(super) fn redrives_under_faults(world: &mut World) -> Flow {
    let topic = world.create_topic(TOPIC, PARTITIONS, 3, 2)?;
    world.begin_groups()?;
    let mut redrives = Redrives {
        topic,
        letters: Vec::new(),
        unreported: BTreeSet::new(),
        returned: BTreeSet::new(),
        requests: Vec::new(),
        counted: 0,
        repeats: 0,
    };

    let target = world.groups_partition().expect("the run has groups");
    world.run_polled(&mut redrives, target)?;

    world.expect(redrives.repeats > 0, Invariant::V1, || {
        "the run is too tame: no dead letter was redriven again".to_owned()
    })
}

struct Redrives {
    topic: TopicId,
    /// The dead-letter topic.
    letters: Vec<Candidate>,
    /// The dead letters that have not been reported as redriven.
    unreported: BTreeSet<Offset>,
    /// The jobs that a response has reported as newly redriven.
    returned: BTreeSet<u64>,
    requests: Vec<Pending>,
    /// How many redriven jobs the queue had when it was last described.
    counted: u64,
    /// How many responses left out a dead letter of their plan.
    repeats: u64,
}

enum Pending {
    CreateQueue(GroupCall<()>),
    Redrive(Plan, GroupCall<Result<Vec<Offset>, NotRedriven>>),
    /// With the number of jobs that had been reported as redriven before it was sent.
    Describe(u64, GroupCall<GroupDescription>),
}

impl Polled for Redrives {
    fn poll(&mut self, world: &mut World, is_finishing: bool) -> Checked {
        for request in std::mem::take(&mut self.requests) {
            if !self.handle_response(world, &request)? {
                self.requests.push(request);
            }
        }

        if !is_finishing && world.rng.chance(100) {
            self.add_dead_letter(world);
        }
        if self.requests.len() < REQUESTS_MAX && world.rng.chance(300) {
            let request = self.redrive(world).unwrap_or_else(|| self.describe(world));
            self.requests.push(request);
        }
        Ok(())
    }

    fn check_finished(&self) -> Checked {
        ensure(self.unreported.is_empty(), Invariant::V1, || {
            format!("dead letters {:?} are not redriven", self.unreported)
        })?;
        let jobs = self.jobs(|_| true);
        ensure(self.counted == jobs, Invariant::W3, || {
            format!("the queue has {} of {jobs} jobs", self.counted)
        })
    }
}

impl Redrives {
    /// Counts the distinct jobs of the dead letters whose offsets are `wanted`.
    fn jobs(&self, wanted: impl Fn(Offset) -> bool) -> u64 {
        let letters = self.letters.iter().filter(|it| wanted(it.offset));
        letters.map(|it| it.job).collect::<BTreeSet<_>>().len() as u64
    }

    fn add_dead_letter(&mut self, world: &mut World) {
        let offset = self.letters.len() as u64;
        let job = match self.letters.last() {
            // A failover of the dead-letter task can write the same job twice.
            Some(last) if world.rng.chance(100) => last.job,
            Some(_) | None => offset,
        };
        self.letters.push(Candidate { offset, job });
        self.unreported.insert(offset);
    }

    /// Redrives a range of dead letters, which usually starts at the first unreported one.
    fn redrive(&self, world: &mut World) -> Option<Pending> {
        let mut start = *self.unreported.first()?;
        if world.rng.chance(200) {
            start = world.rng.below(self.letters.len() as u64);
        }
        let count = world.rng.between((1, PLAN_LETTERS_MAX));
        let end = (start + count).min(self.letters.len() as u64);

        let letters = self.letters.iter().copied();
        let plan = Plan {
            topic: self.topic,
            partition: 0,
            ranges: vec![(start, end)],
            candidates: letters
                .filter(|it| (start..end).contains(&it.offset))
                .collect(),
        };
        let call = world.send_group_request(requests::redrive(ledger(), plan.clone()));
        Some(Pending::Redrive(plan, call))
    }

    fn describe(&self, world: &mut World) -> Pending {
        let reported = self.jobs(|offset| !self.unreported.contains(&offset));
        let call = world.send_group_request(requests::describe(ledger().group, false));
        Pending::Describe(reported, call)
    }

    /// Returns whether the request has ended.
    fn handle_response(&mut self, world: &mut World, request: &Pending) -> Result<bool, Broken> {
        match request {
            Pending::CreateQueue(call) => return Ok(world.group_result(call).is_some()),
            Pending::Redrive(plan, call) => match world.group_result(call) {
                None => return Ok(false),
                Some(Ok(Ok(offsets))) => self.note_redriven(plan, &offsets)?,
                Some(Err(GroupError::NotFound)) => {
                    let change = SettingsChange::default();
                    let create = requests::configure(ledger().group, self.topic, change);
                    let call = world.send_group_request(create);
                    self.requests.push(Pending::CreateQueue(call));
                }
                Some(Ok(Err(_)) | Err(_)) => {}
            },
            Pending::Describe(reported, call) => match world.group_result(call) {
                None => return Ok(false),
                Some(Ok(group)) => {
                    let queues = group.working_on.iter();
                    self.counted = queues.map(|queue| queue.totals().redriven).sum();
                    ensure(self.counted >= *reported, Invariant::W3, || {
                        format!("{reported} jobs were redriven, but {} exist", self.counted)
                    })?;
                }
                Some(Err(_)) => {}
            },
        }
        Ok(true)
    }

    fn note_redriven(&mut self, plan: &Plan, offsets: &[Offset]) -> Checked {
        self.repeats += u64::from(offsets.len() < plan.candidates.len());
        for letter in &plan.candidates {
            self.unreported.remove(&letter.offset);
            let is_repeat = offsets.contains(&letter.offset) && !self.returned.insert(letter.job);
            ensure(!is_repeat, Invariant::W3, || {
                format!("the job of {letter:?} was redriven twice")
            })?;
        }
        Ok(())
    }
}

fn ledger() -> LedgerId {
    LedgerId {
        group: GroupId::try_from("workers").expect("a valid name"),
        topic: TopicName::try_from(TOPIC).expect("a valid name"),
        dead_letter_topic: TopicId(Uuid::from_u128(0xdead)),
    }
}
