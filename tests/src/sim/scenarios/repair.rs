//! A broker finds corrupt data, and repairs it from other replicas.

use super::replication::{cast, new_leader};
use crate::sim::faults::someone;
use crate::sim::world::{Flow, World};
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::Acks;
use pubsub_core::repair::{Coverage, fitted, may_replace_volume};

/// How many of the newest batches of a log are repaired. Older batches are skipped, because the
/// logs of two replicas can differ only near their ends.
const NEWEST_BATCHES: usize = 20;

/// Treats a broker's newest batches as corrupt, and attempts to repair each batch from each of the
/// other replicas. Checks that every accepted copy equals the original batch. Returns the number of
/// accepted copies.
pub(super) fn repair_batches(world: &mut World, broker: BrokerId) -> Flow<usize> {
    let mut repairs = Vec::new();
    for source in world.ids().into_iter().filter(|id| *id != broker) {
        for (partition, log) in &world.disk_of(broker).durable {
            let Some(other) = world.disk_of(source).durable.get(partition) else {
                continue;
            };

            for original in log.batches.iter().rev().take(NEWEST_BATCHES) {
                let wanted = original.base_offset()..original.end_offset();
                let copy = other.range(wanted.start, wanted.end).first().cloned();
                let accepted =
                    copy.and_then(|copy| fitted(copy, wanted, &log.epochs, world.rules()));
                repairs.extend(accepted.map(|copy| (source, original.clone(), copy)));
            }
        }
    }

    for (source, original, copy) in &repairs {
        world.expect(original == copy, Invariant::R2, || {
            format!("broker {broker} replaces {original:?} by {copy:?} of broker {source}")
        })?;
    }
    Ok(repairs.len())
}

/// A new leader repairs some of its records, while the replaced leader holds different records at
/// the same offsets.
pub(super) fn repair_meets_a_diverged_replica(world: &mut World) -> Flow {
    let cast = cast(world)?;
    world
        .network
        .isolate(cast.leader, [cast.controller, cast.follower]);
    world.publish(cast.leader, cast.partition, Acks::All);
    let successor = new_leader(world, cast.partition, cast.leader)?;
    world.publish_acked(cast.partition, 3_000)?;

    let repaired = repair_batches(world, successor)?;
    world.expect(repaired > 0, Invariant::V2, || {
        "no copy was accepted".to_owned()
    })?;
    world.heal_and_converge()
}

/// Simulates a corrupt catalog by stopping the broker, and waits until the broker is fenced.
fn find_corrupt_catalog(world: &mut World, broker: BrokerId) -> Flow {
    world.kill(broker);
    world.run_for(5_000)
}

/// Queries the other brokers to find out whether they hold the data that the broker `corrupt` had.
/// If their responses show that it is safe, replaces that broker's volume with an empty one.
/// Returns whether the volume was replaced.
fn try_to_replace_volume(world: &mut World, corrupt: BrokerId) -> bool {
    let coverage = |id| {
        world
            .local_contact(id)
            .filter(|local| local.membership.is_serving)?;
        Some((
            id,
            Coverage::of(world.image_of(id)?, id, corrupt, |_| true)?,
        ))
    };
    let responses = world.ids().into_iter().filter_map(coverage).collect();

    let is_permitted = may_replace_volume(&responses, world.rules()).is_ok();
    if is_permitted {
        world.lose_volume(corrupt);
    }
    is_permitted
}

/// A random broker's catalog is corrupt. The broker must rejoin the cluster without an
/// administrator's help.
pub(super) fn corrupt_volume_is_replaced(world: &mut World) -> Flow {
    cast(world)?;
    let broker = someone(world);
    find_corrupt_catalog(world, broker)?;

    let is_replaced = try_to_replace_volume(world, broker);
    world.expect(is_replaced, Invariant::V2, || {
        format!("broker {broker} may not rejoin")
    })?;
    world.heal_and_converge()
}

/// A broker's volume becomes corrupt while it holds the only replica of a partition. The volume
/// must not be replaced, because its records exist nowhere else.
pub(super) fn corrupt_volume_has_the_only_replica(world: &mut World) -> Flow {
    cast(world)?;
    let partition = TopicPartition {
        topic: world.create_topic("single", 1, 1, 1)?,
        partition: 0,
    };
    world.publish_acked(partition, 3_000)?;
    let broker = world
        .entry(partition)
        .and_then(|entry| entry.leader)
        .expect("it has just acknowledged");
    find_corrupt_catalog(world, broker)?;

    let is_replaced = try_to_replace_volume(world, broker);
    world.expect(!is_replaced, Invariant::R1, || {
        format!("broker {broker} gave up the only replica")
    })?;
    world.heal_and_converge()
}

/// One voter's catalog is corrupt. A second voter loses its volume, and the controller has not
/// noticed yet. The first voter must keep its corrupt volume. Otherwise a majority of the voters
/// would have lost their election state.
pub(super) fn corrupt_volume_has_a_needed_vote(world: &mut World) -> Flow {
    let cast = cast(world)?;
    find_corrupt_catalog(world, cast.leader)?;
    world.lose_volume(cast.follower);

    try_to_replace_volume(world, cast.leader);
    world.heal_and_converge()
}
