//! Scenarios with idle partitions. Each of a leader's periodic keep-alive requests to a follower
//! names only one partition. The scenarios use so many partitions that these requests cannot cover
//! them all in time.

use super::replication::cast;
use crate::sim::world::{Flow, Happening, World};
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::{Input, Role};

const PARTITIONS: u32 = 90;

/// Retention deletes the old records of an idle partition. Then the partition's leader is cut off
/// from the controller for a while, but can still reach the third broker. The old leader must give
/// up all its partitions, and must rejoin every ISR after the network heals.
pub(super) fn idle_partitions_are_forgotten(world: &mut World) -> Flow {
    let topic = world.create_topic("idle", PARTITIONS, 3, 2)?;
    let cast = cast(world)?;
    let partition = cast.partition;
    let old = cast.leader;
    world.run_for(3_000)?;
    trim(world, old, partition);
    within(world, 200, "the followers learn the log start", |world| {
        world.ids().into_iter().all(|id| {
            world
                .view(id, partition)
                .is_some_and(|view| view.log_start > 0)
        })
    })?;

    world.network.isolate(old, [cast.controller]);
    within(world, 4_000, "the leader is fenced", |world| {
        !world.is_active(old)
    })?;
    within(
        world,
        1_500,
        "the replaced leader gives up all partitions",
        |world| {
            let view = |partition| world.view(old, TopicPartition { topic, partition });
            (0..PARTITIONS)
                .filter_map(view)
                .all(|view| view.role != Role::Leader)
        },
    )?;

    // Wait before healing the network, so that the old leader's last replication responses become
    // too old to justify adding it to an ISR again.
    world.run_for(3_000)?;
    world.network.heal();
    within(world, 4_000, "it rejoins every ISR", |world| {
        world.unhealed().is_none()
    })?;
    world.heal_and_converge()
}

fn trim(world: &mut World, leader: BrokerId, partition: TopicPartition) {
    let Some(process) = world.nodes[&leader].process.as_ref() else {
        return;
    };
    let Some(view) = process.views.get(&partition) else {
        return;
    };
    let input = Box::new(Input::Trim {
        partition,
        leader_epoch: view.leader_epoch,
        to: view.high_watermark,
    });
    let trim = Happening::Replicas {
        process: process.serial,
        input,
    };
    world.schedule(world.now(), leader, trim);
}

fn within(world: &mut World, ms: u64, what: &str, done: impl FnMut(&mut World) -> bool) -> Flow {
    let done = world.run_until(ms, done)?;
    world.expect(done, Invariant::V1, || {
        format!("not within {ms} ms: {what}")
    })
}
