//! Tests of deleting records on request, which advances the log start. The new log start may lie
//! inside a batch.
//!
//! The low watermark is the lowest log start among the live followers and the replicas that could
//! become leader. A deletion is durable once the low watermark reaches the new log start.

use super::super::*;
use super::world::*;

/// Returns a partition with one committed batch of ten records.
fn with_a_batch() -> World {
    let mut world = World::new(1);
    world.learn_all();
    world.settle();
    world.publish(1, records(10, "a"), Acks::All);
    world.run(100);
    world
}

pub(super) fn trim(world: &mut World, to: Offset) {
    let leader_epoch = world.view(1).leader_epoch;
    world.step(
        1,
        Input::Trim {
            partition: part(0),
            leader_epoch,
            to,
        },
    );
}

fn starts_on_disk(world: &World) -> [Offset; 3] {
    [1, 2, 3].map(|id| world.nodes[&id].disk[&part(0)].log_start)
}

#[test]
fn the_low_watermark_waits_for_the_disk_of_the_leader() {
    let mut world = with_a_batch();
    trim(&mut world, 4);
    for _request_and_reply in 0..2 {
        std::mem::take(&mut world.packets)
            .into_iter()
            .for_each(|packet| world.deliver(packet));
        [2, 3].into_iter().for_each(|id| world.sync(id));
    }
    assert_eq!(
        (starts_on_disk(&world), world.view(1).low_watermark),
        ([0, 4, 4], 0)
    );
    world.sync(1);
    assert_eq!(world.view(1).low_watermark, 4);
}

#[test]
fn the_low_watermark_waits_for_a_member_of_the_isr_even_if_it_is_fenced() {
    let mut world = with_a_batch();
    world.cut.insert((1, 3));
    world.fence(3);
    world.learn_all();
    trim(&mut world, 4);
    world.settle();
    assert_eq!(
        (starts_on_disk(&world), world.view(1).low_watermark),
        ([4, 4, 0], 0)
    );
    world.edit_part(0, |entry| {
        entry.isr.retain(|member| member.0 != 3);
        entry.part_epoch.0 += 1;
    });
    world.learn_all();
    assert_eq!(world.view(1).low_watermark, 4);
}

#[test]
fn an_empty_follower_copies_a_log_that_starts_inside_a_batch() {
    let mut world = with_a_batch();
    trim(&mut world, 4);
    world.run(100);
    world.wipe(3);
    world.crash(3);
    world.start(3);
    world.register(3);
    world.learn_all();
    world.run(4_000);
    assert_eq!(
        (starts_on_disk(&world), world.isr()),
        ([4, 4, 4], vec![1, 2, 3])
    );
    assert_eq!(
        (world.view(3).high_watermark, world.log(3)),
        (10, world.log(1))
    );
    assert!(world.alarms.is_empty(), "{:?}", world.alarms);
}
