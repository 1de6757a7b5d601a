//! Transactions in one partition: which batches a leader accepts, and which state every replica
//! derives from its log.

use super::super::*;
use super::world::*;
use crate::limits::PRODUCERS_MAX;
use crate::record::transaction::{Marker, Part, ProducerEpoch, TransactionNumber};
use proptest::prelude::*;

fn of(id: u64, epoch: u16) -> ProducerEpoch {
    ProducerEpoch { id, epoch }
}

fn first(producer: ProducerEpoch, sequence: u32, number: u32) -> Batch {
    sample(producer, sequence).verified(TransactionNumber(number))
}

fn marker(producer: ProducerEpoch, number: u32, commits: bool) -> Batch {
    Marker {
        producer,
        commits,
        number: Some(TransactionNumber(number)),
    }
    .batch(0)
}

fn settled() -> World {
    let mut world = World::new(1);
    world.learn_all();
    world.settle();
    world
}

fn append(world: &mut World, batch: Batch) -> Result<Offset, AppendError> {
    let leader = world.entry().leader.unwrap().0;
    let ticket = world.publish(leader, batch, Acks::All);
    world.settle();
    world.run(5);
    world.nodes[&leader].acked[&ticket]
        .clone()
        .map(|appended| appended.base_offset)
}

#[test]
fn a_delayed_write_does_not_reopen_a_transaction_and_a_repeated_marker_does_not_end_the_next() {
    let mut world = settled();
    let me = of(7, 0);
    assert_eq!(
        append(&mut world, sample(me, 0)),
        Err(AppendError::NotInTransaction)
    );
    assert_eq!(append(&mut world, first(me, 0, 1)), Ok(0));
    assert_eq!(
        append(&mut world, sample(me, 1).without_transaction()),
        Err(AppendError::NotInTransaction)
    );
    assert_eq!(append(&mut world, marker(me, 1, true)), Ok(1));
    world.elect(2);
    world.learn_all();
    world.settle();
    assert_eq!(
        append(&mut world, first(me, 1, 1)),
        Err(AppendError::NotInTransaction)
    );
    assert_eq!(append(&mut world, first(me, 1, 2)), Ok(2));
    assert_eq!(
        append(&mut world, first(me, 2, 1)),
        Err(AppendError::NotInTransaction)
    );
    assert_eq!(append(&mut world, marker(me, 1, true)), Ok(1));
    assert!(world.view(2).has_open(me));
    assert_eq!(append(&mut world, marker(of(7, 1), 2, false)), Ok(3));
    assert_eq!(
        append(&mut world, first(me, 2, 3)),
        Err(AppendError::ProducerFenced { epoch: 1 })
    );
    assert_eq!(
        (world.view(2).visible_end(), world.view(2).last_stable()),
        (1, 4)
    );
}

#[test]
fn a_marker_without_a_number_ends_only_the_open_transaction_that_it_names() {
    let mut world = settled();
    let forced = |producer| {
        Marker {
            producer,
            commits: false,
            number: None,
        }
        .batch(0)
    };
    append(&mut world, first(of(7, 1), 0, 1)).unwrap();
    assert_eq!(
        append(&mut world, forced(of(7, 0))),
        Err(AppendError::NotInTransaction)
    );
    assert_eq!(append(&mut world, forced(of(7, 1))), Ok(1));
    assert_eq!(
        append(&mut world, forced(of(7, 1))),
        Err(AppendError::NotInTransaction)
    );
}

#[test]
fn a_marker_that_was_never_committed_leaves_its_transaction_open() {
    let mut world = settled();
    let me = of(7, 0);
    append(&mut world, first(me, 0, 1)).unwrap();
    world.crash(2);
    world.crash(3);
    world.publish(1, marker(me, 1, true), Acks::All);
    world.settle();
    assert_eq!(
        (world.view(1).has_open(me), world.view(1).last_stable()),
        (false, 0)
    );
    for id in [2, 3] {
        world.start(id);
        world.register(id);
    }
    world.elect(2);
    world.learn_all();
    world.run(1_000);
    append(&mut world, records(1, "other")).unwrap();
    world.run(1_000);
    assert_eq!(
        (
            world.view(1).has_open(me),
            world.view(1).last_stable(),
            world.view(1).high_watermark
        ),
        (true, 0, 2)
    );
}

#[test]
fn a_producer_with_an_open_transaction_is_not_forgotten() {
    let mut producers = super::super::producers::Producers::default();
    let placed = |batch: Batch, offset| batch.placed(offset, LeaderEpoch(1), 0);
    producers.enter(&placed(sample(of(0, 0), 0), 0), 0, WriteId(0));
    for id in (1..).take(PRODUCERS_MAX + 1) {
        producers.enter(
            &placed(sample(of(id, 0), 0).without_transaction(), id),
            id,
            WriteId(0),
        );
    }
    let is_known = |id| {
        producers
            .last(crate::record::Producer::kafka_id(id))
            .is_some()
    };
    assert_eq!([0, 1, 2, 3].map(is_known), [true, false, false, true]);
}

/// Scans the whole log to compute the expected last stable offset, visible end and aborted offsets.
/// The visible end is the offset after the last record that readers of committed records can see.
/// Every batch in `log` must have exactly one record.
fn scanned(log: &[Batch], view: &ReplicaView) -> (Offset, Offset, Vec<Offset>) {
    let committed = log
        .iter()
        .filter(|batch| (view.log_start..view.high_watermark).contains(&batch.base_offset()));
    let committed: Vec<_> = committed
        .map(|batch| (batch.base_offset(), batch.transaction()))
        .collect();
    let mut visible_end = view.log_start;
    let mut aborted = Vec::new();
    for (index, (offset, transaction)) in committed.iter().enumerate() {
        let later = committed[index..].iter().filter_map(|(_, later)| *later);
        let mut markers = later
            .filter(|(by, part)| Some(*by) == transaction.map(|it| it.0) && *part != Part::Records);
        match (
            transaction.map(|(_, part)| part),
            markers.next().map(|(_, part)| part),
        ) {
            (None, _) | (Some(Part::Records), Some(Part::Commit)) => visible_end = offset + 1,
            (Some(Part::Records), Some(_)) => aborted.push(*offset),
            (Some(Part::Records), None) => return (*offset, visible_end, aborted),
            (Some(_), _) => {}
        }
    }
    (view.high_watermark, visible_end, aborted)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_replica_sees_what_a_scan_of_its_log_finds(steps in prop::collection::vec((0..9_u8, 0..3_usize), 1..50)) {
        let mut world = settled();
        let mut sequences = [0; 3];
        let mut numbers = [1; 3];
        for (step, index) in steps {
            let producer = of(index as u64, 0);
            match step {
                0..=2 => {
                    append(&mut world, first(producer, sequences[index], numbers[index])).unwrap();
                    sequences[index] += 1;
                }
                3..=5 => {
                    append(&mut world, marker(producer, numbers[index], step < 5)).unwrap();
                    numbers[index] += 1;
                }
                6 => drop(append(&mut world, records(1, "plain"))),
                7 => {
                    let ReplicaView { leader_epoch, log_start, .. } = world.view(1);
                    world.step(1, Input::Trim { partition: part(0), leader_epoch, to: log_start + 2 });
                }
                _ => {
                    world.crash(3);
                    world.start(3);
                    world.register(3);
                    world.learn_all();
                }
            }
            world.run(1_100);
            for id in 1..=3 {
                let view = world.view(id);
                let log = &world.nodes[&id].disk[&part(0)].batches;
                let stable = log.iter().filter(|batch| (view.log_start..view.last_stable()).contains(&batch.base_offset()));
                let aborted = stable.filter(|batch| view.is_aborted(batch)).map(Batch::base_offset).collect();
                prop_assert_eq!((view.last_stable(), view.visible_end(), aborted), scanned(log, &view));
            }
        }
    }
}

#[test]
fn committed_transactions_leave_nothing_behind_in_the_store() {
    let mut world = settled();
    let me = of(7, 0);
    for number in 1..=20 {
        append(&mut world, first(me, number - 1, number)).unwrap();
        append(&mut world, marker(me, number, true)).unwrap();
    }
    world.run(1_100);
    for id in 1..=3 {
        assert!(
            world.nodes[&id].disk[&part(0)].transactions.len() <= 3,
            "broker {id}"
        );
    }
}

/// Returns a transactional batch with one record, as a Kafka producer sends it.
fn sample(producer: ProducerEpoch, sequence: u32) -> Batch {
    let marker = Marker {
        producer,
        commits: true,
        number: None,
    };
    let mut sent = marker.batch(0).to_kafka().unwrap().to_vec();
    // Turn the marker into an ordinary transactional batch: clear all attributes except
    // "transactional", set the sequence number, and recompute the checksum.
    sent[22] = 0x10;
    sent[53..57].copy_from_slice(&sequence.to_be_bytes());
    let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &sent[21..]);
    sent[17..21].copy_from_slice(&u32::try_from(sum).unwrap().to_be_bytes());
    Batch::of_kafka_in_transaction(&sent).unwrap().0
}
