//! Simulated idempotent producers. Each producer has one batch in flight per partition. It resends
//! that batch until the batch is acknowledged or abandoned, sometimes while an earlier attempt is
//! still pending. The committed log must contain every sequence number at most once, and in order
//! (P1).

use super::checks::logs::Extended;
use super::checks::{Checked, ensure};
use super::clients::{Clients, Publish};
use super::drive::CONVERGE_MS;
use super::world::{Flow, Happening, World};
use pubsub_core::control::Ticket;
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::{self, Acks, AppendError, Appended};
use pubsub_core::record::{Batch, BatchBuilder, Producer, ValueKind};
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// How many producers a run has.
const PRODUCERS: usize = 3;

/// The state of one producer for one partition.
#[derive(Clone, Debug, Default)]
struct Lane {
    epoch: u16,
    next_sequence: u32,
    /// The in-flight batch, and the unique id (ticket) of each of its records.
    batch: Option<(Batch, Vec<u64>)>,
    /// The attempts that have no response yet.
    waiting: BTreeSet<u64>,
}

/// One attempt to send a batch.
#[derive(Clone, Copy, Debug)]
struct Try {
    which: usize,
    partition: TopicPartition,
    producer: Producer,
    /// Whether the batch was already committed, by an earlier attempt, when this attempt was sent.
    committed: bool,
}

/// All idempotent producers and their committed state.
#[derive(Debug, Default)]
pub struct Producers {
    lanes: BTreeMap<(usize, TopicPartition), Lane>,
    tries: BTreeMap<u64, Try>,
    /// For each partition and producer id: the producer epoch, the next sequence number, and the
    /// end offset of the last committed batch.
    committed: BTreeMap<(TopicPartition, Uuid), (u16, u32, Offset)>,
    /// The number of attempts that the leader reported as duplicates.
    pub duplicates: u64,
    /// The most recent error response that any producer received for its in-flight batch.
    pub last_error: Option<AppendError>,
}

fn id(which: usize) -> Uuid {
    Uuid::from_u128(0xf000 + u128::try_from(which).expect("few producers"))
}

impl Producers {
    /// Checks newly committed batches. `start` is the log start offset. A producer that has no
    /// batch left in the log is treated as new.
    ///
    /// # Errors
    /// Fails if a batch neither continues its producer's sequence numbers nor starts a newer
    /// producer epoch (P1).
    pub fn committed(&mut self, extended: &Extended, start: Offset) -> Checked {
        for batch in &extended.batches {
            let Some(producer) = batch.producer().filter(|_| !batch.is_marker()) else {
                continue;
            };
            let key = (extended.partition, producer.id);
            let next = (
                producer.epoch,
                producer.first_sequence + batch.count(),
                batch.end_offset(),
            );
            let before = self.committed.insert(key, next);
            let follows = before.is_none_or(|(epoch, sequence, end)| {
                end <= start
                    || producer.epoch > epoch
                    || (producer.epoch == epoch && producer.first_sequence == sequence)
            });
            ensure(follows, Invariant::P1, || {
                format!(
                    "{batch:?} of {producer:?} is committed on {} after {before:?}",
                    extended.partition
                )
            })?;
        }
        Ok(())
    }

    /// Handles the response to an attempt. Returns the publishes that the response acknowledges,
    /// each with its result.
    ///
    /// # Errors
    /// Fails if the leader wrongly rejected the batch, for example as a duplicate (P1), or if an
    /// acknowledged record is not committed at its reported offset (R1).
    fn answered(
        &mut self,
        ticket: u64,
        result: &Result<Appended, AppendError>,
        committed: impl Fn(TopicPartition, Offset) -> Option<u64>,
    ) -> Result<Vec<(u64, Appended)>, super::checks::Broken> {
        let Some(Try {
            which,
            partition,
            producer,
            committed: denied,
        }) = self.tries.remove(&ticket)
        else {
            return Ok(Vec::new());
        };
        let Some(lane) = self.lanes.get_mut(&(which, partition)) else {
            return Ok(Vec::new());
        };
        lane.waiting.remove(&ticket);
        let current = lane
            .batch
            .as_ref()
            .is_some_and(|(batch, _)| batch.producer() == Some(producer));
        if !current {
            // Ignore this late response. The producer has already finished or abandoned the batch.
            return Ok(Vec::new());
        }
        let appended = match result {
            Ok(appended) => appended,
            Err(error) => {
                self.last_error = Some(error.clone());
                let wrong = match error {
                    AppendError::Duplicate | AppendError::ProducerFenced { .. } => true,
                    AppendError::OutOfOrder { .. } | AppendError::UnexpectedEnd { .. } => denied,
                    _ => false,
                };
                return ensure(!wrong, Invariant::P1, || {
                    format!("{producer:?} on {partition}: {error}")
                })
                .map(|()| Vec::new());
            }
        };
        self.duplicates += u64::from(appended.duplicate);
        let (batch, publishes) = lane.batch.take().expect("checked above");
        lane.next_sequence += batch.count();
        let mut done = Vec::new();
        for (publish, offset) in publishes.into_iter().zip(appended.base_offset..) {
            let found = committed(partition, offset);
            ensure(found == Some(publish), Invariant::R1, || {
                format!(
                    "{producer:?} was told {appended:?}, at {offset} there is {found:?}, not {publish}"
                )
            })?;
            done.push((
                publish,
                Appended {
                    base_offset: offset,
                    ..appended.clone()
                },
            ));
        }
        Ok(done)
    }
}

impl World {
    /// A random producer resends its in-flight batch for a random partition, or sends a new one.
    pub(crate) fn random_produce(&mut self) {
        let Some((asked, partition, leader)) = self.ask_for_a_leader() else {
            return;
        };
        let which = usize::try_from(self.rng.below(3)).expect("a small number") % PRODUCERS;
        let Some(to) = (if self.rng.chance(50) {
            Some(asked)
        } else {
            leader
        }) else {
            return;
        };
        let impatient = self.rng.chance(200);
        let gives_up = self.rng.chance(20);
        let lane = self.producers.lanes.entry((which, partition)).or_default();
        if lane.batch.is_some() && gives_up {
            // The producer abandons the batch. It does not know whether the batch was stored, so it
            // cannot know its next sequence number, and must start a new producer epoch.
            *lane = Lane {
                epoch: lane.epoch + 1,
                ..Lane::default()
            };
        }
        if lane.waiting.is_empty() || impatient {
            self.produce(to, which, partition);
        }
    }

    /// Sends a producer's in-flight batch, or a new one, to a broker.
    pub(crate) fn produce(&mut self, to: BrokerId, which: usize, partition: TopicPartition) {
        let fresh = self
            .producers
            .lanes
            .get(&(which, partition))
            .is_none_or(|lane| lane.batch.is_none());
        if fresh {
            let count = 1 + u32::try_from(self.rng.below(3)).expect("a small number");
            let publishes: Vec<u64> = (0..count).map(|_| self.clients.ticket().0).collect();
            let lane = self.producers.lanes.entry((which, partition)).or_default();
            let producer = Producer {
                id: id(which),
                epoch: lane.epoch,
                first_sequence: lane.next_sequence,
            };
            lane.batch = Some((batch_of(producer, &publishes), publishes.clone()));
            for publish in publishes {
                let entry = Publish {
                    partition,
                    acks: Acks::All,
                    outcome: None,
                    committed_at: None,
                };
                self.clients.publishes.insert(publish, entry);
            }
        }
        let Some(process) = self.nodes.get(&to).and_then(|node| node.process.as_ref()) else {
            return;
        };
        let serial = process.serial;
        let ticket = self.clients.ticket();
        let Some(lane) = self.producers.lanes.get_mut(&(which, partition)) else {
            return;
        };
        let Some((batch, publishes)) = lane.batch.clone() else {
            return;
        };
        lane.waiting.insert(ticket.0);
        let producer = batch.producer().expect("made with one");
        let publish = publishes
            .first()
            .and_then(|publish| self.clients.publishes.get(publish));
        let committed = publish.is_some_and(|publish| publish.committed_at.is_some());
        self.producers.tries.insert(
            ticket.0,
            Try {
                which,
                partition,
                producer,
                committed,
            },
        );
        let acks = Acks::All;
        let input = Box::new(partition::Input::Append {
            ticket,
            partition,
            batch,
            acks,
            expected_offset: None,
        });
        self.schedule(
            self.now,
            to,
            Happening::Replicas {
                process: serial,
                input,
            },
        );
    }

    /// Drops the responses to all of a producer's pending attempts.
    pub(crate) fn lose_answers(&mut self, which: usize, partition: TopicPartition) {
        if let Some(lane) = self.producers.lanes.get_mut(&(which, partition)) {
            for ticket in std::mem::take(&mut lane.waiting) {
                self.producers.tries.remove(&ticket);
            }
        }
    }

    /// Returns whether a producer has a batch that is not acknowledged.
    pub(crate) fn has_under_way(&self, which: usize, partition: TopicPartition) -> bool {
        self.producers
            .lanes
            .get(&(which, partition))
            .is_some_and(|lane| lane.batch.is_some())
    }

    /// Handles a response to an idempotent producer. Returns `false` if the response is for another
    /// kind of client.
    ///
    /// # Errors
    /// Fails if the leader wrongly rejected the batch, for example as a duplicate (P1), or if an
    /// acknowledged record is not committed at its reported offset (R1).
    pub(crate) fn produced(
        &mut self,
        ticket: Ticket,
        result: &Result<Appended, AppendError>,
    ) -> Result<bool, super::checks::Broken> {
        let Some(Try { partition, .. }) = self.producers.tries.get(&ticket.0).copied() else {
            return Ok(false);
        };
        if self.logs.is_excused(partition, self.min_isr(partition)) {
            self.producers.tries.remove(&ticket.0);
            return Ok(true);
        }
        let logs = &self.logs;
        let committed = |partition, offset| logs.publish_at(partition, offset);
        for (publish, appended) in self.producers.answered(ticket.0, result, committed)? {
            if let Some(publish) = self.clients.publishes.get_mut(&publish) {
                publish.outcome = Some(Ok(appended));
            }
            self.clients.acknowledged += 1;
        }
        Ok(true)
    }

    /// Resends every in-flight batch until it is acknowledged. Despite the retries, each batch must
    /// be stored exactly once.
    ///
    /// # Errors
    /// Returns [`super::world::Stop`] if an invariant is violated. A batch that is not acknowledged
    /// in time violates the invariant that the cluster recovers after faults stop (V1).
    pub(crate) fn finish_producers(&mut self, living: &BTreeSet<TopicPartition>) -> Flow {
        let lanes: Vec<_> = self.producers.lanes.keys().copied().collect();
        for (which, partition) in lanes
            .into_iter()
            .filter(|(_, partition)| living.contains(partition))
        {
            // Stop waiting for the pending attempts, because an attempt that was lost in a broker
            // crash never gets a response.
            self.lose_answers(which, partition);
            let done = self.run_until(CONVERGE_MS, |world| {
                let idle = world.producers.lanes[&(which, partition)]
                    .waiting
                    .is_empty();
                let leader = world.entry(partition).and_then(|entry| entry.leader);
                if let (true, true, Some(leader)) =
                    (world.has_under_way(which, partition), idle, leader)
                {
                    world.produce(leader, which, partition);
                }
                !world.has_under_way(which, partition)
            })?;
            if !done {
                let lane = &self.producers.lanes[&(which, partition)];
                return self.fail(
                    Invariant::V1,
                    format!("producer {which} on {partition}: {lane:?}"),
                );
            }
        }
        Ok(())
    }
}

fn batch_of(producer: Producer, publishes: &[u64]) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.producer(producer);
    for publish in publishes {
        builder.push(
            None,
            b"",
            ValueKind::Bytes,
            &Clients::value(Ticket(*publish), 0),
        );
    }
    builder
        .build(0, LeaderEpoch(0), 0)
        .expect("few small records are within the limits")
}
