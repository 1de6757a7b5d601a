//! Tests of group commit, in which the records of all partitions of a leader share one commit.

use super::world::{World, part, records};
use crate::partition::rounds::{IN_FLIGHT_MS, RETURN_MS_MAX, RETURN_MS_MIN};
use crate::partition::{Acks, Input};

fn settled(partitions: usize) -> World {
    let mut world = World::new(partitions);
    world.run(100);
    world
}

fn publish(world: &mut World, partition: u32) -> u64 {
    let ticket = world.append(1, part(partition), records(1, "a"), Acks::All);
    world.step(1, Input::Flush { now_ms: 5 });
    ticket
}

/// Advances time to the leader's next deadline, and returns the elapsed time.
fn await_deadline(world: &mut World) -> u64 {
    let began = world.now;
    world.now = world.node(1).machine.as_ref().unwrap().deadline();
    world.step(1, Input::Tick);
    world.now - began
}

#[test]
fn records_of_different_partitions_share_the_next_commit() {
    let mut world = settled(4);
    publish(&mut world, 0);
    publish(&mut world, 1);
    publish(&mut world, 2);
    assert_eq!(world.nodes[&1].unsynced.len(), 1);
    world.settle();
    publish(&mut world, 3);
    assert_eq!(world.nodes[&1].unsynced.len(), 1, "one write");
    assert_eq!(world.packets.len(), 2, "one request for each follower");
    world.settle();
    assert_eq!(world.nodes[&1].acked.len(), 4);
}

#[test]
fn a_stalled_commit_delays_other_partitions_only_briefly() {
    let mut world = settled(2);
    publish(&mut world, 0);
    publish(&mut world, 1);
    assert_eq!(await_deadline(&mut world), IN_FLIGHT_MS);
    assert_eq!(world.nodes[&1].unsynced.len(), 2);
}

#[test]
fn the_high_watermark_travels_with_the_next_records_or_alone_after_the_wait() {
    let mut world = settled(2);
    publish(&mut world, 0);
    world.settle();
    assert_eq!([1, 2].map(|id| world.view(id).high_watermark), [1, 0]);
    publish(&mut world, 1);
    world.settle();
    assert_eq!(world.view(2).high_watermark, 1);

    publish(&mut world, 0);
    world.settle();
    assert_eq!(await_deadline(&mut world), RETURN_MS_MIN);
    world.settle();
    assert_eq!(world.view(2).high_watermark, 2);

    publish(&mut world, 0);
    world.settle();
    assert_eq!(
        world.view(2).high_watermark,
        3,
        "the publisher did not return in time, so nothing waits for it"
    );
}

#[test]
fn the_wait_for_publishers_grows_with_the_duration_of_their_commit() {
    for (commit_ms, wait_ms) in [(0, RETURN_MS_MIN), (3, 6), (9, RETURN_MS_MAX)] {
        let mut world = settled(1);
        publish(&mut world, 0);
        world.now += commit_ms;
        world.settle();
        assert_eq!(await_deadline(&mut world), wait_ms);
    }
}
