//! A broker restarts without some writes that it had synced, and cannot detect the loss.

use super::repair::repair_batches;
use super::replication::{Cast, cast, isr, new_leader, until_in_sync};
use crate::sim::faults::{begin, one_replication_fault, restart, someone};
use crate::sim::network::{Verdict, kind};
use crate::sim::world::{Flow, World};
use pubsub_core::control::Command;
use pubsub_core::ids::{BrokerId, TopicName, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::Acks;

fn kill_all(world: &mut World) {
    world.ids().into_iter().for_each(|id| world.kill(id));
}

/// Commits records, kills all brokers, and removes these records from the disk of `damaged`.
fn crash_and_lose_records(world: &mut World, partition: TopicPartition, damaged: BrokerId) -> Flow {
    let older = world.disk_of(damaged).durable.clone();
    for _ in 0..5 {
        world.publish_acked(partition, 3_000)?;
    }
    kill_all(world);
    world.lose_writes(damaged, older);
    Ok(())
}

fn elect(world: &mut World, partition: TopicPartition, broker: BrokerId, unclean: bool) {
    let name = TopicName::try_from("stage").expect("a valid name");
    let command = Command::Elect {
        name,
        partition: Some(partition.partition),
        broker: Some(broker),
        unclean,
    };
    if let Some(controller) = world.controller() {
        world.admin(controller, command);
    }
}

/// All brokers crash, and a random one loses the end of its log.
pub(super) fn log_loses_its_end(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let damaged = someone(world);
    crash_and_lose_records(world, cast.partition, damaged)?;
    world.heal_and_converge()
}

/// Creates the test partition, and kills the broker `cast.follower`. Returns when that broker has
/// left the ISR, which then has two members.
fn two_in_sync(world: &mut World) -> Flow<Cast> {
    let cast = cast(world)?;
    world.kill(cast.follower);
    until_in_sync(world, cast.partition, cast.follower, false)?;
    Ok(cast)
}

/// Starts all brokers except the former controller. The partition's ISR has two members, and the
/// former controller is one of them. Checks that the partition gets no leader while that member is
/// down.
fn start_one_member(world: &mut World, cast: Cast) -> Flow {
    world.start(cast.leader);
    world.start(cast.follower);
    world.run_for(12_000)?;
    let before = world.entry(cast.partition);
    world.run_for(20_000)?;
    let after = world.entry(cast.partition);
    let waits = before == after && after.as_ref().is_some_and(|entry| entry.leader.is_none());
    world.expect(waits, Invariant::R7, || {
        format!("the partition went from {before:?} to {after:?}")
    })
}

/// Both ISR members of a partition crash, and one of them loses committed records. The member that
/// still has the records stays down for a long time.
pub(super) fn intact_replica_returns_late(world: &mut World) -> Flow {
    let cast = two_in_sync(world)?;
    crash_and_lose_records(world, cast.partition, cast.leader)?;
    start_one_member(world, cast)?;
    world.heal_and_converge()
}

/// After all brokers crash, a partition has no leader, because it waits for an ISR member that is
/// still down. That member has lost its volume. The partition must become available when an
/// administrator forces an election, or when the member returns with an empty volume.
pub(super) fn awaited_replica_is_given_up(world: &mut World) -> Flow {
    let cast = two_in_sync(world)?;
    kill_all(world);
    start_one_member(world, cast)?;
    world.lose_volume(cast.controller);
    if world.rng.chance(500) {
        elect(world, cast.partition, cast.leader, true);
    } else {
        world.start(cast.controller);
    }
    world.publish_acked(cast.partition, 5_000)?;
    world.heal_and_converge()
}

/// A follower restarts, and the leader verifies the follower's log. When the leader then dies, the
/// follower must be able to take over without comparing its log with another replica. This must
/// work even if the partition received no records after the restart.
pub(super) fn verified_replica_leads_alone(world: &mut World) -> Flow {
    let cast = two_in_sync(world)?;
    restart(world, cast.controller);
    world.run_for(8_000)?;
    world.kill(cast.leader);
    world.start(cast.follower);
    world.publish_acked(cast.partition, 10_000)?;
    world.heal_and_converge()
}

/// Lost writes bring back a truncated record. Brokers A and B lead a partition in turn, and each
/// writes a record that is not replicated. A leads again and commits its record, so B truncates its
/// own record and stores A's record. B's disk then loses both the truncation and the append, so B's
/// own record reappears.
pub(super) fn damage_undoes_a_truncation(world: &mut World) -> Flow {
    let Cast {
        partition,
        leader: first,
        controller: second,
        ..
    } = two_in_sync(world)?;
    world.network.rule(|packet| {
        if kind(&packet.body) == "push" {
            Verdict::Drop
        } else {
            Verdict::Pass
        }
    });
    for (leader, next) in [(first, second), (second, first)] {
        world.publish(leader, partition, Acks::All);
        world.run_for(50)?;
        elect(world, partition, next, false);
        new_leader(world, partition, leader)?;
    }

    let older = world.disk_of(second).durable.clone();
    let end = world.committed_end(partition);
    world.network.no_rule();
    let committed = world.run_until(5_000, |world| world.committed_end(partition) > end)?;
    let members = isr(world, partition);
    world.expect(committed, Invariant::V1, || {
        format!("{members:?} did not commit the older record")
    })?;

    kill_all(world);
    world.lose_writes(second, older);
    world.heal_and_converge()
}

/// A topic is created while only two voters are up, so only those two know of it. Then all brokers
/// crash. One of the two voters restarts from a disk snapshot that is older than the topic. The
/// other voter restarts slightly later.
pub(super) fn voter_forgets_during_a_full_restart(world: &mut World) -> Flow {
    let cast = two_in_sync(world)?;
    let snapshot = world.disk_of(cast.leader).clone();
    world.create_topic("late", 1, 2, 2)?;

    kill_all(world);
    world.lose_writes(cast.leader, snapshot.durable);
    world
        .nodes
        .get_mut(&cast.leader)
        .expect("it is one of the brokers")
        .disk
        .hard = snapshot.hard;
    world.start(cast.leader);
    world.start(cast.follower);
    world.run_for(2_000)?;
    world.heal_and_converge()
}

/// Injects frequent random replication faults, with slow disks. Once during the run, a broker loses
/// its newest writes. The loss happens either in a crash of that broker alone or in a crash of all
/// brokers.
pub(super) fn damage_storm(world: &mut World) -> Flow {
    begin(world)?;
    world.start_clients((5, 25));
    world.crash_rate = 20;
    let damaged = someone(world);
    let lost_at = world.rng.between((5, 25));
    let copied_at = lost_at - world.rng.between((1, 5));
    let mut older = None;
    for round in 0..30 {
        if round == copied_at {
            older = Some(world.disk_of(damaged).durable.clone());
        }
        world.fault(|world| match older.take_if(|_| round == lost_at) {
            Some(older) => {
                if world.rng.chance(700) {
                    kill_all(world);
                }
                world.lose_writes(damaged, older);
                world.start(damaged);
            }
            None if world.rng.chance(30) => world.slow_syncs(damaged, 300),
            None => one_replication_fault(world, false),
        });
        let pause = world.rng.between((50, 600));
        world.run_for(pause)?;
        repair_batches(world, damaged)?;
    }
    world.heal_and_converge()
}
