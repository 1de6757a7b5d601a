//! The simulated shell around `Delays`. It follows the rules that [`Action`] lists, like the
//! broker's scheduler task, and also cancels random records.

use super::history::History;
use crate::sim::polled::{Call, PARTITIONS};
use crate::sim::world::World;
use pubsub_core::Mono;
use pubsub_core::delay::delivery::batches;
use pubsub_core::delay::records::{Claim, Waiting, barrier, done, intents};
use pubsub_core::delay::{Action, Delays, DeliveryEnd, Destination};
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition};
use pubsub_core::partition::{AppendError, Role};
use pubsub_core::record::Batch;
use pubsub_core::rules::Weakening;
use uuid::Uuid;

/// A process's serial number, and the epoch in which that process leads the log.
type Term = (u64, LeaderEpoch);

/// The scheduler of a broker that considers itself the leader of the log of delayed records.
#[derive(Debug)]
pub(super) struct Scheduler {
    broker: BrokerId,
    term: Term,
    log: TopicPartition,
    topic: TopicId,
    delays: Delays,
    /// All records below this offset have been applied to `delays`.
    learned: Offset,
    /// The append in flight. The scheduler does nothing else until it has ended.
    write: Option<(Write, Call)>,
    deliveries: Vec<Delivery>,
}

#[derive(Clone, Copy, Debug)]
enum Write {
    Barrier,
    Intents,
    /// The cancellation of the record with this id.
    Cancel(u64),
}

impl Scheduler {
    /// Starts a scheduler if `broker` leads `log`.
    pub(super) fn start(
        world: &mut World,
        broker: BrokerId,
        log: TopicPartition,
        topic: TopicId,
    ) -> Option<Self> {
        let (term, _) = leadership(world, broker, log)?;
        let mut scheduler = Self {
            broker,
            term,
            log,
            topic,
            delays: Delays::new(world.rng.uuid()),
            learned: 0,
            write: None,
            deliveries: Vec::new(),
        };
        scheduler.append(world, Write::Barrier, barrier());
        Some(scheduler)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.write.is_none() && self.delays.pending().publishes() == 0
    }

    /// Does the work that is due. Returns `None` if the term has ended, or if the log must be
    /// replayed.
    pub(super) fn poll(mut self, world: &mut World, history: &mut History) -> Option<Self> {
        let (term, now) = leadership(world, self.broker, self.log)?;
        if term != self.term {
            return None;
        }

        if let Some((write, call)) = self.write {
            let Some(result) = world.append_result(call) else {
                return Some(self);
            };
            self.write = None;
            match (write, result) {
                (Write::Barrier, Ok(_)) => self.learn(world, now, true),
                (Write::Cancel(id), Ok(_)) => world.judge(history.note_cancelled(id)),
                (Write::Barrier, Err(_))
                | (_, Err(AppendError::Unknown | AppendError::TimedOut)) => return None,
                (Write::Intents, _) | (Write::Cancel(_), Err(_)) => {}
            }
        }
        self.learn(world, now, false);

        for mut delivery in std::mem::take(&mut self.deliveries) {
            match delivery.poll(world, self.log, history) {
                Some(outcome) => self.delays.finish(now, delivery.claim.to, outcome),
                None => self.deliveries.push(delivery),
            }
        }

        if world.rng.chance(200) {
            self.cancel(world, history);
        } else {
            self.step(world, now);
        }
        Some(self)
    }

    fn learn(&mut self, world: &World, now: Mono, inherited: bool) {
        for batch in world.readable(self.broker, self.log, self.learned) {
            for record in batch.records() {
                self.delays
                    .learn((now, world.wall_ms()), inherited, &record);
            }
            self.learned = batch.end_offset();
        }
    }

    fn cancel(&mut self, world: &mut World, history: &mut History) {
        let Some(id) = world.rng.pick(&history.newest()) else {
            return;
        };
        let request = (self.topic, Some(Uuid::from_u64_pair(0, id)).into());
        let (offsets, _) = self.delays.cancel(&[request]);
        if offsets.is_empty() {
            return;
        }

        history.note_cancelling(id);
        if world.rules().without(Weakening::CancelledBeforeCommit) {
            world.judge(history.note_cancelled(id));
        }
        self.append(world, Write::Cancel(id), done(&offsets, None));
    }

    fn step(&mut self, world: &mut World, now: Mono) {
        let destination = Destination {
            partitions: PARTITIONS,
            ..Destination::default()
        };
        for action in self.delays.step(now, |_| Some(destination)) {
            match action {
                Action::Deliver(claim) => {
                    let delivery = Delivery::start(world, self.log, claim);
                    self.deliveries.push(delivery);
                }
                Action::Claim(claims) => self.append(world, Write::Intents, intents(&claims)),
                Action::Trim(_) => {}
                Action::Move(_) => unreachable!("the log stays too small for moves"),
                Action::Survey(_) => unreachable!("the topic gains no partitions"),
            }
        }
    }

    /// Passes a batch to this broker's replicas at once, so that it cannot be appended in a later
    /// term.
    fn append(&mut self, world: &mut World, write: Write, batch: Batch) {
        let (call, input) = world.new_append(self.log, batch);
        let checked = world.replicas_input(self.broker, input);
        world.judge(checked);
        self.write = Some((write, call));
    }
}

/// Returns the term and the local time of a broker that considers itself the leader of `log`.
fn leadership(world: &World, broker: BrokerId, log: TopicPartition) -> Option<(Term, Mono)> {
    let process = world.nodes[&broker].process.as_ref()?;
    let view = process.replicas.view(log)?;

    let term = (process.serial, view.leader_epoch);
    (view.role == Role::Leader).then(|| (term, process.clock.local(world.now())))
}

/// A delivery in flight. It publishes its records, and then logs them as done.
#[derive(Debug)]
struct Delivery {
    claim: Claim,
    is_published: bool,
    call: Call,
}

impl Delivery {
    fn start(world: &mut World, log: TopicPartition, mut claim: Claim) -> Self {
        if world.rules().without(Weakening::FreshDeliveryProducer) {
            claim.intent.producer = world.rng.uuid();
        }

        let waiting: Vec<Waiting> = claim
            .offsets
            .iter()
            .map(|offset| read(world, log, *offset).expect("an intent lists committed records"))
            .collect();
        let batch = batches(&claim, &waiting)
            .remove(&claim.to.partition)
            .expect("records without a key keep their partition");

        let call = world.send_append(claim.to, batch);
        Self {
            claim,
            is_published: false,
            call,
        }
    }

    /// Returns the outcome once the delivery has ended.
    fn poll(
        &mut self,
        world: &mut World,
        log: TopicPartition,
        history: &mut History,
    ) -> Option<DeliveryEnd> {
        match world.append_result(self.call)? {
            Ok(_) if self.is_published => return Some(DeliveryEnd::Done),
            Err(_) if self.is_published => {}
            Ok(appended) => history.duplicates += u64::from(appended.duplicate),
            Err(
                AppendError::OutOfOrder { .. }
                | AppendError::Duplicate
                | AppendError::ProducerFenced { .. },
            ) => return Some(DeliveryEnd::Fenced),
            Err(_) => return Some(DeliveryEnd::Failed),
        }

        self.is_published = true;
        self.call = world.send_append(log, done(&self.claim.offsets, None));
        None
    }
}

fn read(world: &World, log: TopicPartition, offset: Offset) -> Option<Waiting> {
    let batch = world.logs.committed(log, offset, offset + 1).first()?;
    let record = batch.records().find(|record| record.offset == offset)?;
    Waiting::of(&record)
}
