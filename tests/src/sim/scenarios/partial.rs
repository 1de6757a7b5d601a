//! A broker is persistently slow, hung or partly cut off. The cluster must keep serving, and report
//! the fault (V2).

use super::cut_off::no_reader_is_stranded;
use super::election::{controller_but, create_at};
use super::replication::{cast, isr};
use crate::sim::faults::someone;
use crate::sim::network::{Body, Verdict, kind};
use crate::sim::world::{Flow, World};
use pubsub_core::health::assessment::{Cause, Fault};
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::Acks;

/// The time within which the cluster must serve requests again after a fault, in milliseconds.
const RECOVERY_MS: u64 = 15_000;
/// The longest time that a publish may take to count as fast, in milliseconds. The limit is far
/// longer than a commit on healthy disks, and shorter than one sync of a slow disk.
const FAST_MS: u64 = 150;

/// Publishes twice a second for `ms` milliseconds, and calls `each` after every publish.
fn run_under_load(
    world: &mut World,
    partition: TopicPartition,
    ms: u64,
    mut each: impl FnMut(&World),
) -> Flow {
    for _ in 0..ms / 500 {
        if let Some(leader) = world.entry(partition).and_then(|entry| entry.leader) {
            world.publish(leader, partition, Acks::All);
        }
        world.run_for(500)?;
        each(world);
    }
    Ok(())
}

/// Checks that, over 40 seconds, every publish is acknowledged quickly. That period is long enough
/// to detect leadership moving back to a faulty broker.
fn stays_fast(world: &mut World, partition: TopicPartition) -> Flow {
    for _ in 0..20 {
        world.publish_acked(partition, FAST_MS)?;
        world.run_for(2_000)?;
    }
    Ok(())
}

fn expect_faults(world: &mut World, observer: BrokerId, expected: &[Fault]) -> Flow {
    let seen = world.faults_seen_by(observer);
    world.expect(seen == expected, Invariant::V2, || {
        format!("broker {observer} reports {seen:?}, not {expected:?}")
    })
}

fn another(broker: BrokerId) -> BrokerId {
    BrokerId(if broker.0 == 1 { 2 } else { 1 })
}

fn link(one: BrokerId, other: BrokerId) -> Fault {
    Fault {
        broker: one.min(other),
        cause: Cause::LinkDown(one.max(other)),
    }
}

/// A leader's disk syncs never complete. In half of the runs, the affected broker is also the
/// controller.
pub(super) fn leader_disk_hangs(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let broker = if world.rng.chance(500) {
        cast.leader
    } else {
        cast.controller
    };
    let mut partitions = (0..6).map(|partition| TopicPartition {
        partition,
        ..cast.partition
    });
    let led = partitions.find(|at| {
        world
            .entry(*at)
            .is_some_and(|entry| entry.leader == Some(broker))
    });
    let partition = led.unwrap_or(cast.partition);

    world.slow_syncs(broker, 3_600_000);
    run_under_load(world, partition, RECOVERY_MS, |_| {})?;
    stays_fast(world, partition)?;
    no_reader_is_stranded(world, partition)?;
    expect_faults(
        world,
        cast.follower,
        &[Fault {
            broker,
            cause: Cause::DiskStalled,
        }],
    )?;
    world.kill(broker);
    world.heal_and_converge()
}

/// A random broker's syncs take half a second, and publishes must stay fast. When another broker
/// dies, the slow broker must rejoin the ISR, because the partition now needs it.
pub(super) fn one_disk_is_slow(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let broker = someone(world);
    world.slow_syncs(broker, 500);
    run_under_load(world, cast.partition, RECOVERY_MS, |_| {})?;
    stays_fast(world, cast.partition)?;
    expect_faults(
        world,
        another(broker),
        &[Fault {
            broker,
            cause: Cause::DiskSlow,
        }],
    )?;

    world.kill(another(broker));
    world.run_for(10_000)?;
    world.publish_acked(cast.partition, 5_000)?;
    world.heal_and_converge()
}

/// The disk syncs of all brokers become slow. The cluster must not move any leader or replica. If
/// the controller then dies, the brokers must elect one new controller and keep it, without
/// repeated elections.
pub(super) fn all_disks_are_slow(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let before = world.image().map(|image| image.at);
    let sync_ms = world.rng.between((300, 900));
    world
        .ids()
        .into_iter()
        .for_each(|id| world.slow_syncs(id, sync_ms));
    run_under_load(world, cast.partition, 20_000, |_| {})?;
    let after = world.image().map(|image| image.at);
    world.expect(before == after, Invariant::V2, || {
        format!("the image went from {before:?} to {after:?}")
    })?;
    expect_faults(world, cast.controller, &[])?;

    let terms = world.metadata.terms();
    world.kill(cast.controller);
    run_under_load(world, cast.partition, RECOVERY_MS, |_| {})?;
    world.publish_acked(cast.partition, 4 * sync_ms)?;
    world.start(cast.controller);
    run_under_load(world, cast.partition, 30_000, |_| {})?;
    let elected = world.metadata.terms() - terms;
    world.expect(elected == 1, Invariant::V2, || {
        format!("{elected} controllers were elected")
    })?;
    world.heal_and_converge()
}

/// The controller dies while every message takes longer to arrive than the initial election timeout
/// of a candidate.
pub(super) fn all_links_are_slow(world: &mut World) -> Flow {
    let cast = cast(world)?;
    world.network.delay = (280, 320);
    world.kill(cast.controller);
    run_under_load(world, cast.partition, RECOVERY_MS, |_| {})?;
    world.publish_acked(cast.partition, 3_000)?;
    world.heal_and_converge()
}

/// A new cluster starts on slow links. The latency exceeds the initial timeout that the voters use
/// while they create the cluster.
pub(super) fn new_cluster_on_slow_links(world: &mut World) -> Flow {
    world.network.delay = (280, 320);
    starts_serving(world)
}

/// A new cluster starts on disks whose syncs take longer than an election.
pub(super) fn new_cluster_on_slow_disks(world: &mut World) -> Flow {
    let sync_ms = world.rng.between((300, 900));
    world
        .ids()
        .into_iter()
        .for_each(|id| world.slow_syncs(id, sync_ms));
    starts_serving(world)
}

fn starts_serving(world: &mut World) -> Flow {
    let ids = world.ids();
    let has_started = world.run_until(2 * RECOVERY_MS, |world| {
        ids.iter().all(|id| world.is_active(*id))
    })?;
    world.expect(has_started, Invariant::V2, || {
        "the new cluster has not admitted its brokers".to_owned()
    })?;
    world.heal_and_converge()
}

/// A follower's disk is slow for six seconds and then fast for six seconds. This cycle repeats ten
/// times.
pub(super) fn disk_is_slow_again_and_again(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let mut returns = 0;
    let mut was_in_sync = true;
    for sync_ms in [500, 0].repeat(10) {
        world.slow_syncs(cast.follower, sync_ms);
        run_under_load(world, cast.partition, 6_000, |world| {
            let is_in_sync = isr(world, cast.partition).contains(&cast.follower);
            returns += u32::from(is_in_sync && !was_in_sync);
            was_in_sync = is_in_sync;
        })?;
    }
    world.expect((1..=2).contains(&returns), Invariant::V2, || {
        format!("it rejoined the ISR {returns} times")
    })?;
    world.run_for(30_000)?;
    world.heal_and_converge()
}

/// All replication requests to and from one leader are lost, while that broker's heartbeats and
/// health reports still arrive.
pub(super) fn leader_reaches_no_follower(world: &mut World) -> Flow {
    let cast = cast(world)?;
    world.run_for(5_000)?;
    world.network.rule(move |packet| {
        let is_cut = matches!(packet.body, Body::Push { .. })
            && [packet.from, packet.to].contains(&cast.leader);
        if is_cut { Verdict::Drop } else { Verdict::Pass }
    });

    let mut blamed = None;
    run_under_load(world, cast.partition, RECOVERY_MS, |world| {
        let members = isr(world, cast.partition);
        blamed = blamed.or([cast.controller, cast.follower]
            .into_iter()
            .find(|id| !members.contains(id)));
    })?;
    world.expect(blamed.is_none(), Invariant::V2, || {
        format!("the healthy {blamed:?} left the ISR")
    })?;
    stays_fast(world, cast.partition)?;
    world.heal_and_converge()
}

/// The controller's links drop records, images and health reports while it has a proposal in
/// flight. Its heartbeats still arrive.
pub(super) fn controller_loses_large_packets(world: &mut World) -> Flow {
    let cast = cast(world)?;
    world.run_for(5_000)?;
    world.network.rule(move |packet| {
        let is_lost = ["push", "accept", "notice"].contains(&kind(&packet.body))
            && [packet.from, packet.to].contains(&cast.controller);
        if is_lost {
            Verdict::Drop
        } else {
            Verdict::Pass
        }
    });

    create_at(world, cast.controller, "stuck");
    controller_but(world, Some(cast.controller))?;
    world.heal_and_converge()
}

/// The link between a partition's leader and one randomly chosen other broker is cut, in one
/// direction or both.
pub(super) fn one_link_is_cut(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let (peer, observer) = if world.rng.chance(500) {
        (cast.follower, cast.controller)
    } else {
        (cast.controller, cast.follower)
    };
    match world.rng.below(3) {
        0 => world.network.cut(cast.leader, peer),
        1 => world.network.cut(peer, cast.leader),
        _ => world.network.isolate(cast.leader, [peer]),
    }
    run_under_load(world, cast.partition, RECOVERY_MS, |_| {})?;
    stays_fast(world, cast.partition)?;
    no_reader_is_stranded(world, cast.partition)?;
    expect_faults(world, observer, &[link(cast.leader, peer)])?;
    world.heal_and_converge()
}

/// A random broker runs for only a fifth of each second.
pub(super) fn one_broker_is_starved(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let broker = someone(world);
    for second in 0..30 {
        world.pause(broker, 800, false);
        if second * 1_000 >= RECOVERY_MS {
            world.publish_acked(cast.partition, FAST_MS)?;
        }
        world.run_for(1_000)?;
    }
    expect_faults(
        world,
        another(broker),
        &[Fault {
            broker,
            cause: Cause::CpuStarved,
        }],
    )?;
    world.heal_and_converge()
}

/// A leader has no file descriptors left for new clients. Leadership must move to another broker,
/// and the former leader must stay in the ISR.
pub(super) fn leader_is_at_its_connection_limit(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let process = world
        .nodes
        .get_mut(&cast.leader)
        .and_then(|node| node.process.as_mut());
    process.expect("it leads").at_connection_limit = true;
    run_under_load(world, cast.partition, 3 * RECOVERY_MS, |_| {})?;

    let entry = world.entry(cast.partition);
    let follows = entry
        .as_ref()
        .is_some_and(|it| it.leader != Some(cast.leader) && it.isr.len() == 3);
    world.expect(follows, Invariant::V2, || {
        format!("the partition is {entry:?}")
    })?;
    expect_faults(
        world,
        cast.controller,
        &[Fault {
            broker: cast.leader,
            cause: Cause::ConnectionLimit,
        }],
    )?;
    world.heal_and_converge()
}
