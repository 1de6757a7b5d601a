//! A simulation for tests of delayed records. It models one partition of the internal topic that
//! stores them, that partition's leader, and the destination topic.

use crate::Mono;
use crate::delay::delivery::batches;
use crate::delay::listing::Summary;
use crate::delay::records::{Claim, Schedule, Wait, Waiting, built, done, intents, moved, wait};
use crate::delay::{Action, Cancelled, Delays, DeliveryEnd, Destination};
use crate::ids::{At, Offset, TopicId, TopicPartition};
use crate::record::{Batch, BatchBuilder, Record, ValueKind};
use crate::wire::admin::Partitioner;
use std::collections::BTreeMap;
use uuid::Uuid;

pub(super) const TOPIC: TopicId = TopicId(Uuid::from_u128(7));

pub(super) fn target(partition: u32) -> TopicPartition {
    TopicPartition {
        topic: TOPIC,
        partition,
    }
}

/// Returns records whose keys and values are these numbers.
pub(super) fn numbered(numbers: impl IntoIterator<Item = u32>) -> Batch {
    let mut builder = BatchBuilder::new();
    for number in numbers.into_iter().map(u32::to_le_bytes) {
        builder.push(Some(&number), b"", ValueKind::Bytes, &number);
    }
    built(builder)
}

pub(super) fn numbers(batch: &Batch) -> impl Iterator<Item = u32> {
    batch
        .records()
        .map(|record| u32::from_le_bytes(record.value.try_into().unwrap()))
}

/// Returns a one-megabyte batch that holds no delayed records.
pub(super) fn filler() -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(None, b"", ValueKind::Bytes, &vec![0; 1 << 20]);
    built(builder)
}

/// A delivery in flight.
#[derive(Clone)]
pub(super) struct Flight {
    pub(super) claim: Claim,
    pub(super) unsent: Vec<(u32, Batch)>,
    pub(super) is_logged: bool,
    /// Whether this delivery was abandoned, because its leader was replaced or gave up on it. The
    /// delivery's requests still reach the destination.
    pub(super) is_orphan: bool,
}

#[derive(Default)]
pub(super) struct World {
    /// The log of the partition that stores the delayed records. Each entry has a batch's first
    /// offset, its timestamp, and the batch.
    log: Vec<(Offset, i64, Batch)>,
    pub(super) start: Offset,
    pub(super) end: Offset,
    learned: usize,
    terms: u128,
    pub(super) now: Mono,
    /// How far the simulated wall clock is off from the true time, in milliseconds.
    pub(super) wall_off: i64,
    pub(super) later: Delays,
    pub(super) flights: Vec<Flight>,
    pub(super) partitions: u32,
    pub(super) has_grown: bool,
    /// The responses of the other schedulers to a survey.
    pub(super) other_summaries: Vec<Summary>,
    pub(super) fails_surveys: bool,
    pub(super) surveys: usize,
    /// The epoch and the record count of each producer's last batch in each partition.
    pub(super) producers: BTreeMap<(u32, Uuid), (u16, u32)>,
    /// Each record that was delivered to the destination topic: its partition, the number that
    /// identifies it in the test, and the time of delivery.
    pub(super) published: Vec<(u32, u32, Mono)>,
    pub(super) repeats: usize,
    pub(super) moves: usize,
    pub(super) claimed_moves: usize,
}

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self::default();
        world.restart();
        world
    }

    pub(super) fn wall(&self) -> i64 {
        1_000_000 + self.wall_off + i64::try_from(self.now).unwrap()
    }

    pub(super) fn append(&mut self, batch: Batch) {
        let base = self.end;
        self.end += u64::from(batch.count());
        self.log.push((base, self.wall(), batch));
    }

    /// Publishes one delayed record for the partition `to`. `number` is used as the record's key,
    /// value and publish id.
    pub(super) fn publish(&mut self, to: u32, number: u32, schedule: Schedule) {
        let id = Some(Uuid::from_u128(number.into()));
        self.store(
            &Wait::new(target(to), At::default(), None, id, schedule),
            &numbered([number]),
        );
    }

    pub(super) fn store(&mut self, what: &Wait, records: &Batch) {
        self.append(wait(what, records).unwrap());
    }

    pub(super) fn learn(&mut self, inherited: bool) {
        let time = (self.now, self.wall());
        for entry in &self.log[self.learned..] {
            for record in records(entry).filter(|record| record.offset >= self.start) {
                self.later.learn(time, inherited, &record);
            }
        }
        self.learned = self.log.len();
    }

    /// Simulates a leader change in the partition that stores the delayed records. The new leader
    /// starts with empty state and must read the log again.
    pub(super) fn restart(&mut self) {
        self.terms += 1;
        self.later = Delays::new(Uuid::from_u128(self.terms << 100));
        self.learned = 0;
        self.flights
            .iter_mut()
            .for_each(|flight| flight.is_orphan = true);
        self.learn(true);
    }

    pub(super) fn read(&self, offsets: impl IntoIterator<Item = Offset>) -> Vec<Waiting> {
        let one = |offset: Offset| {
            assert!(offset >= self.start, "{offset} was trimmed");
            let entry = &self.log[self.log.partition_point(|(base, ..)| *base <= offset) - 1];
            Waiting::of(
                &records(entry)
                    .find(|record| record.offset == offset)
                    .unwrap(),
            )
            .unwrap()
        };
        offsets.into_iter().map(one).collect()
    }

    /// Runs one step of the `Delays` state machine, and performs at most `actions_max` of the
    /// actions that it returns. If `accepts` is false, the log rejects appends.
    pub(super) fn step(&mut self, actions_max: usize, accepts: bool) {
        self.learn(false);
        let topic = Some(Destination {
            partitions: self.partitions,
            partitioner: Partitioner::Crc32c,
            has_grown: self.has_grown,
            is_read_only: false,
        });
        for action in self
            .later
            .step(self.now, |_| topic)
            .into_iter()
            .take(actions_max)
        {
            match action {
                Action::Deliver(claim) => {
                    let unsent = batches(&claim, &self.read(claim.offsets.clone()))
                        .into_iter()
                        .collect();
                    self.flights.push(Flight {
                        claim,
                        unsent,
                        is_logged: false,
                        is_orphan: false,
                    });
                }
                Action::Claim(_) | Action::Move(_) if !accepts => {}
                Action::Claim(claims) => self.append(intents(&claims)),
                Action::Move(moves) => {
                    self.moves += 1;
                    self.claimed_moves += moves.iter().filter(|it| it.intent.is_some()).count();
                    self.append(moved(&moves, &self.read(moves.iter().map(|it| it.offset))));
                }
                Action::Trim(to) => self.start = self.start.max(to),
                Action::Survey(topic) => self.survey(topic),
            }
            self.learn(false);
        }
    }

    fn survey(&mut self, topic: TopicId) {
        self.surveys += 1;
        let mut summaries = self.other_summaries.clone();
        summaries.push(self.later.pending().summary(topic, (0, 0), 0));

        let result = (!self.fails_surveys).then_some(summaries.as_slice());
        self.later.finish_survey(self.now, topic, result);
    }

    /// Performs the next step of the delivery `self.flights[index]`. The steps are: send each batch
    /// to the destination, log that the records were delivered, and end the delivery.
    pub(super) fn advance(&mut self, index: usize) {
        if let Some((partition, batch)) = self.flights[index].unsent.pop() {
            if !self.offer(partition, &batch) {
                self.end_flight(index, DeliveryEnd::Fenced);
            }
        } else if std::mem::replace(&mut self.flights[index].is_logged, true) {
            self.end_flight(index, DeliveryEnd::Done);
        } else {
            self.append(done(&self.flights[index].claim.offsets, None));
        }
    }

    pub(super) fn end_flight(&mut self, index: usize, outcome: DeliveryEnd) {
        let flight = self.flights.remove(index);
        if !flight.is_orphan {
            self.later.finish(self.now, flight.claim.to, outcome);
        }
    }

    /// Simulates appending a batch to a destination partition, with the deduplication that applies
    /// to idempotent producers. Returns whether the batch is accepted, either as new or as a
    /// duplicate.
    fn offer(&mut self, partition: u32, batch: &Batch) -> bool {
        let producer = batch.producer().unwrap();
        assert_eq!(producer.first_sequence, 0);
        let last = self.producers.get(&(partition, producer.id)).copied();
        if let Some((epoch, count)) = last.filter(|(epoch, _)| *epoch >= producer.epoch) {
            self.repeats += 1;
            return epoch == producer.epoch && batch.count() <= count;
        }
        self.producers
            .insert((partition, producer.id), (producer.epoch, batch.count()));
        self.published
            .extend(numbers(batch).map(|number| (partition, number, self.now)));
        true
    }

    /// Applies requests to cancel delayed records. Returns the result of each request, and the
    /// numbers that identify the cancelled records in the test.
    pub(super) fn cancel(
        &mut self,
        requests: &[(TopicId, Option<Uuid>)],
    ) -> (Vec<Cancelled>, Vec<u32>) {
        self.learn(false);
        let selected = requests.iter().map(|&(topic, id)| (topic, id.into()));
        let (offsets, results) = self.later.cancel(&selected.collect::<Vec<_>>());
        let waiting = self.read(offsets.clone());
        self.append(done(&offsets, None));
        self.learn(false);
        (
            results,
            waiting.iter().flat_map(|it| numbers(&it.records)).collect(),
        )
    }

    /// Performs all actions that are due. A delivery succeeds only if `takes` returns true for its
    /// destination partition.
    pub(super) fn run(&mut self, takes: impl Fn(u32) -> bool) {
        loop {
            let end = self.end;
            self.step(usize::MAX, true);
            if self.flights.is_empty()
                && self.end == end
                && self.later.deadline().is_none_or(|at| at > self.now)
            {
                return;
            }
            while let Some(flight) = self.flights.first() {
                match takes(flight.claim.to.partition) {
                    true => self.advance(0),
                    false => self.end_flight(0, DeliveryEnd::Failed),
                }
            }
        }
    }

    /// Advances the clock until no timer is pending.
    pub(super) fn finish(&mut self) {
        self.run(|_| true);
        while let Some(deadline) = self.later.deadline() {
            self.now = deadline;
            self.run(|_| true);
        }
    }

    pub(super) fn numbers(&self) -> Vec<u32> {
        self.published
            .iter()
            .map(|(_, number, _)| *number)
            .collect()
    }

    pub(super) fn log_bytes(&self) -> usize {
        let kept = self
            .log
            .iter()
            .filter(|(base, _, batch)| base + u64::from(batch.count()) > self.start);
        kept.map(|(.., batch)| batch.bytes().len()).sum()
    }
}

fn records((base, timestamp_ms, batch): &(Offset, i64, Batch)) -> impl Iterator<Item = Record<'_>> {
    batch.records().map(move |record| Record {
        offset: base + record.offset,
        timestamp_ms: *timestamp_ms,
        ..record
    })
}
