//! Tests of idempotent producers: retried batches are stored once, and every replica tracks them.

use super::super::*;
use super::world::*;
use crate::control::Ticket;
use crate::record::{BatchBuilder, Producer, ValueKind};
use uuid::Uuid;

fn settled() -> World {
    let mut world = World::new(1);
    world.learn_all();
    world.settle();
    world
}

fn of(id: u128, first_sequence: u32, count: u32) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.producer(Producer {
        id: Uuid::from_u128(id),
        epoch: 0,
        first_sequence,
    });
    for _ in 0..count {
        builder.push(None, b"", ValueKind::Bytes, b"x");
    }
    builder.build(0, LeaderEpoch(0), 0).unwrap()
}

/// Publishes, and returns the base offset and whether the records were a duplicate.
fn published(world: &mut World, id: u32, batch: Batch) -> Result<(Offset, bool), AppendError> {
    let ticket = world.publish(id, batch, Acks::All);
    world.settle();
    world.nodes[&id].acked[&ticket]
        .clone()
        .map(|appended| (appended.base_offset, appended.duplicate))
}

#[test]
fn a_batch_that_is_sent_again_is_stored_once() {
    let mut world = settled();
    assert_eq!(published(&mut world, 1, of(7, 0, 2)), Ok((0, false)));
    assert_eq!(published(&mut world, 1, of(7, 2, 1)), Ok((2, false)));
    assert_eq!(published(&mut world, 1, of(7, 0, 2)), Ok((0, true)));
    assert_eq!(published(&mut world, 1, of(7, 2, 1)), Ok((2, true)));
    assert_eq!(
        published(&mut world, 1, of(7, 4, 1)),
        Err(AppendError::OutOfOrder { expected: 3 })
    );
    assert_eq!(world.log(1), [(0, 1), (2, 1)]);
}

#[test]
fn a_batch_that_is_sent_again_before_the_commit_is_answered_with_the_first() {
    let mut world = settled();
    let first = world.append(1, part(0), of(7, 0, 1), Acks::All);
    let again = world.append(1, part(0), of(7, 0, 1), Acks::All);
    world.step(1, Input::Flush { now_ms: 5 });
    let later = world.publish(1, of(8, 0, 1), Acks::All);
    let once_more = world.publish(1, of(7, 0, 1), Acks::All);
    world.sync(1);
    assert!(world.nodes[&1].acked.is_empty(), "nothing is committed");
    world.settle();
    world.run(5);
    let offset = |ticket| {
        world.nodes[&1].acked[&ticket]
            .as_ref()
            .map(|appended| appended.base_offset)
    };
    assert_eq!(
        [first, again, later, once_more].map(offset),
        [Ok(0), Ok(0), Ok(1), Ok(0)]
    );
    assert_eq!(world.log(2).len(), 2);
}

#[test]
fn the_next_leader_knows_what_is_there_already() {
    let mut world = settled();
    assert_eq!(published(&mut world, 1, of(7, 0, 1)), Ok((0, false)));
    world.elect(2);
    world.learn_all();
    world.settle();
    assert_eq!(published(&mut world, 2, of(7, 0, 1)), Ok((0, true)));
    assert_eq!(published(&mut world, 2, of(7, 1, 1)), Ok((1, false)));
}

#[test]
fn a_process_that_starts_again_knows_what_is_there_already() {
    let mut world = settled();
    for sequence in 0..20 {
        assert_eq!(
            published(&mut world, 1, of(7, sequence, 1)),
            Ok((sequence.into(), false))
        );
    }
    assert_eq!(
        world.nodes[&1].disk[&part(0)].producers.len(),
        6,
        "the others are forgotten on disk too"
    );
    world.crash(1);
    world.start(1);
    world.register(1);
    world.run(3_000);
    world.elect(1);
    world.run(1_000);
    assert_eq!(published(&mut world, 1, of(7, 19, 1)), Ok((19, true)));
    assert_eq!(
        published(&mut world, 1, of(7, 3, 1)),
        Err(AppendError::Duplicate)
    );
    assert_eq!(published(&mut world, 1, of(7, 20, 1)), Ok((20, false)));
}

#[test]
fn what_is_cut_off_the_log_may_be_published_again() {
    let mut world = settled();
    assert_eq!(published(&mut world, 1, of(7, 0, 1)), Ok((0, false)));
    world.cut.extend([(1, 2), (1, 3)]);
    let lost = world.publish(1, of(7, 1, 1), Acks::All);
    world.sync(1);
    world.settle();
    world.edit_part(0, |entry| entry.isr.retain(|member| member.0 != 1));
    world.elect(2);
    world.learn(2);
    world.learn(3);
    assert_eq!(published(&mut world, 2, of(7, 1, 1)), Ok((1, false)));
    world.cut.clear();
    world.run(2_000);
    assert_eq!(world.nodes[&1].acked[&lost], Err(AppendError::Unknown));
    assert_eq!(world.log(1), [(0, 1), (1, 2)]);
    world.elect(1);
    world.run(1_000);
    assert_eq!(published(&mut world, 1, of(7, 1, 1)), Ok((1, true)));
}

#[test]
fn a_producers_batch_stays_alone_and_conditions_count_what_goes_before() {
    let mut world = settled();
    world.append(1, part(0), records(2, "a"), Acks::All);
    world.append(1, part(0), of(7, 0, 2), Acks::All);
    world.append(1, part(0), of(7, 0, 2), Acks::All);
    let conditional = |ticket, expected| Input::Append {
        ticket: Ticket(ticket),
        partition: part(0),
        batch: records(1, "b"),
        acks: Acks::All,
        expected_offset: Some(expected),
    };
    world.step(1, conditional(500, 6));
    world.step(1, conditional(501, 4));
    world.append(1, part(0), records(1, "c"), Acks::All);
    world.step(1, conditional(502, 6));
    world.step(1, Input::Flush { now_ms: 5 });
    world.settle();
    let acked = &world.nodes[&1].acked;
    assert_eq!(acked[&500], Err(AppendError::UnexpectedEnd { log_end: 4 }));
    assert_eq!(
        acked[&501].as_ref().map(|appended| appended.base_offset),
        Ok(4)
    );
    assert_eq!(
        acked[&502].as_ref().map(|appended| appended.base_offset),
        Ok(6)
    );
    assert_eq!(
        world.log(3),
        [(0, 1), (2, 1), (4, 1)],
        "plain records share a batch, the producer's stay alone"
    );
}

/// Returns a world with three partitions, in which each broker tracks at most three producers.
fn bounded() -> World {
    let mut world = World::new(3);
    (1..=3).for_each(|id| world.node(id).machine.as_mut().unwrap().expiry.bound = 3);
    world.learn_all();
    world.settle();
    world
}

fn published_to(world: &mut World, partition: u32, batch: Batch) -> Result<bool, AppendError> {
    let ticket = world.append(1, part(partition), batch, Acks::All);
    world.step(1, Input::Flush { now_ms: 5 });
    // Run long enough for the high watermark to be written to disk.
    world.run(1_500);
    world.nodes[&1].acked[&ticket]
        .clone()
        .map(|appended| appended.duplicate)
}

fn on_disk(world: &World, id: u32) -> BTreeSet<u128> {
    let batches = world.nodes[&id]
        .disk
        .values()
        .flat_map(|disk| &disk.producers);
    batches.map(|batch| batch.producer.id.as_u128()).collect()
}

fn of_kafka(id: u64, first_sequence: u32) -> Batch {
    of(Producer::kafka_id(id).as_u128(), first_sequence, 1)
}

#[test]
fn a_broker_forgets_the_producer_that_has_been_idle_longest_in_any_partition() {
    let mut world = bounded();
    for (partition, id, sequence) in [(0, 1, 0), (1, 2, 0), (2, 3, 0), (0, 1, 1), (2, 4, 0)] {
        assert_eq!(
            published_to(&mut world, partition, of(id, sequence, 1)),
            Ok(false)
        );
    }
    (1..=3).for_each(|id| {
        assert_eq!(
            on_disk(&world, id),
            BTreeSet::from([1, 3, 4]),
            "broker {id}"
        )
    });
    assert_eq!(published_to(&mut world, 0, of(1, 0, 1)), Ok(true));
    assert_eq!(
        published_to(&mut world, 1, of(2, 0, 1)),
        Ok(false),
        "it was forgotten"
    );
}

#[test]
fn a_broker_exceeds_its_bound_until_the_producers_batches_are_committed() {
    let mut world = bounded();
    world.cut.extend([(1, 2), (1, 3)]);
    for id in 1..=5 {
        world.publish(1, of(id, 0, 1), Acks::Leader);
        world.settle();
    }
    assert_eq!(on_disk(&world, 1).len(), 5);
    world.cut.clear();
    world.run(2_000);
    (1..=3).for_each(|id| {
        assert_eq!(
            on_disk(&world, id),
            BTreeSet::from([3, 4, 5]),
            "broker {id}"
        )
    });
}

#[test]
fn the_producers_of_a_deleted_topic_do_not_count() {
    let mut world = bounded();
    (1..=3).for_each(|id| assert_eq!(published_to(&mut world, 0, of(id, 0, 1)), Ok(false)));
    world.edit(|image| {
        image.topics.remove(TOPIC);
        image.tombstones.insert(TOPIC, 9);
    });
    world.learn(1);
    assert_eq!(world.node(1).machine.as_ref().unwrap().expiry.total, 0);
}

#[test]
fn a_kafka_producer_that_the_broker_forgot_may_continue_even_after_a_restart() {
    for restarts in [false, true] {
        let mut world = bounded();
        for (partition, id) in [(0, 1), (1, 2), (1, 3), (1, 4)] {
            assert_eq!(
                published_to(&mut world, partition, of_kafka(id, 0)),
                Ok(false)
            );
        }
        if restarts {
            world.crash(1);
            world.start(1);
            let machine = world.node(1).machine.as_mut().unwrap();
            machine.expiry.bound = 3;
            machine.expiry.load(&mut machine.replicas);
            world.register(1);
            world.elect(1);
            world.edit_part(2, |entry| {
                entry.leader = Some(BrokerId(1));
                entry.leader_epoch.0 += 1;
            });
            world.run(1_000);
        }
        assert_eq!(published_to(&mut world, 0, of_kafka(1, 1)), Ok(false));
        let refused = Err(AppendError::OutOfOrder { expected: 0 });
        assert_eq!(
            published_to(&mut world, 2, of_kafka(9, 1)),
            refused,
            "this partition forgot nobody"
        );
    }
}
