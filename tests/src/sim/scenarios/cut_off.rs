//! Scenarios in which a broker is cut off from the cluster. Such a broker must reject clients for
//! the partitions whose local state is stale, and must keep serving its other partitions (V2).

use super::replication::{cast, isr};
use crate::sim::faults::someone;
use crate::sim::world::{Flow, World};
use pubsub_core::control::Command;
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::invariants::Invariant;

/// The time within which a broker detects that it is cut off from the cluster, in milliseconds.
const DETECTION_MS: u64 = 10_000;

fn turns_away(world: &World, broker: BrokerId, partition: TopicPartition) -> bool {
    let entry = world
        .image_of(broker)
        .and_then(|image| image.partition(partition));
    entry
        .zip(world.detached(broker))
        .is_some_and(|(entry, detached)| detached.turns_away([entry]))
}

/// Commits a record, and checks that each broker with a replica either has the record or rejects
/// readers.
pub(super) fn no_reader_is_stranded(world: &mut World, partition: TopicPartition) -> Flow {
    let offset = world.publish_acked(partition, 5_000)?;
    world.run_for(1_000)?;

    for broker in world.ids() {
        let Some(end) = world
            .view(broker, partition)
            .map(|view| view.high_watermark)
        else {
            continue;
        };
        let holds = end > offset || turns_away(world, broker, partition);
        world.expect(holds, Invariant::V2, || {
            format!("broker {broker} tells readers that the log ends at {end}, but {offset} is committed")
        })?;
    }
    Ok(())
}

/// A random broker cannot send, cannot receive, or can do neither.
pub(super) fn broker_is_cut_off(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let broker = someone(world);
    let direction = world.rng.below(3);
    for peer in world.ids() {
        match direction {
            0 => world.network.cut(broker, peer),
            1 => world.network.cut(peer, broker),
            _ => world.network.isolate(broker, [peer]),
        }
    }

    world.run_for(DETECTION_MS)?;
    no_reader_is_stranded(world, cast.partition)?;
    world.heal_and_converge()
}

/// In a cluster of five, one broker can reach the controller but no other broker. This broker must
/// be the only one that becomes unready. It must reject clients for the partitions whose leaders it
/// cannot reach.
pub(super) fn broker_reaches_only_the_controller(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let others = world.ids().into_iter().filter(|id| *id != cast.controller);
    world.network.isolate(cast.leader, others);
    world.run_for(DETECTION_MS)?;

    for partition in 0..6 {
        no_reader_is_stranded(
            world,
            TopicPartition {
                partition,
                ..cast.partition
            },
        )?;
    }
    let mut unready = world.ids();
    unready.retain(|id| {
        world
            .detached(*id)
            .is_some_and(|detached| detached.is_excluded)
    });
    world.expect(unready == [cast.leader], Invariant::V2, || {
        format!("{unready:?} are unready")
    })?;
    world.heal_and_converge()
}

/// Creates a topic with a replication factor of two, and returns one of its partitions that has no
/// replica on the controller.
fn partition_beside(world: &mut World, controller: BrokerId, min_isr: u32) -> Flow<TopicPartition> {
    let topic = world.create_topic("pairs", 6, 2, min_isr)?;
    world.run_until(3_000, |world| world.unhealed().is_none())?;

    let mut partitions = (0..6).map(|partition| TopicPartition { topic, partition });
    match partitions.find(|at| !isr(world, *at).contains(&controller)) {
        Some(partition) => Ok(partition),
        None => world.fail(
            Invariant::V1,
            "the controller has a replica of each partition".to_owned(),
        ),
    }
}

/// A broker can reach all in-sync replicas of a partition, but not the controller. The controller
/// fences the broker. The broker must learn from another replica that it was fenced, and become
/// unready.
pub(super) fn fenced_broker_reaches_its_replicas(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let partition = partition_beside(world, cast.controller, 1)?;
    world.network.isolate(cast.leader, [cast.controller]);

    world.run_for(DETECTION_MS)?;
    no_reader_is_stranded(world, partition)?;
    let detached = world.detached(cast.leader);
    let is_unready = detached.as_ref().is_some_and(|it| it.is_excluded);
    world.expect(is_unready, Invariant::V2, || {
        format!("the fenced broker stays ready: {detached:?}")
    })?;
    world.heal_and_converge()
}

/// All brokers die except the two that hold the replicas of one partition. The two survivors must
/// stay ready and keep serving that partition.
pub(super) fn controller_majority_is_lost(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let partition = partition_beside(world, cast.controller, 2)?;
    let survivors = isr(world, partition);
    world
        .ids()
        .into_iter()
        .filter(|id| !survivors.contains(id))
        .for_each(|id| world.kill(id));

    world.run_for(2 * DETECTION_MS)?;
    world.publish_acked(partition, 1_000)?;
    for broker in survivors {
        let detached = world.detached(broker);
        let serves = detached.as_ref().is_some_and(|it| !it.is_excluded)
            && !turns_away(world, broker, partition);
        world.expect(serves, Invariant::V2, || {
            format!("broker {broker} does not serve: {detached:?}")
        })?;
    }
    world.heal_and_converge()
}

/// A broker that is being drained remains a live member, however long the drain takes.
pub(super) fn draining_broker_stays_in_contact(world: &mut World) -> Flow {
    let cast = cast(world)?;
    world.admin(
        cast.controller,
        Command::Drain {
            broker: cast.leader,
        },
    );
    world.run_for(DETECTION_MS)?;

    let is_draining = world
        .image()
        .is_some_and(|image| image.brokers[&cast.leader].draining);
    let detached = world.detached(cast.leader);
    world.expect(is_draining && detached.is_none(), Invariant::V2, || {
        format!("draining: {is_draining}, detached: {detached:?}")
    })?;
    world.heal_and_converge()
}
