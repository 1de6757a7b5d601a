//! Consumers that pause and resume, and coordinators that fail.

use crate::sim::drive::CONVERGE_MS;
use crate::sim::faults::{ordinary, restart};
use crate::sim::world::{Flow, World};
use pubsub_core::ids::TopicPartition;
use pubsub_core::invariants::Invariant;
use pubsub_core::limits::GROUP_SESSION_MS;

/// Creates a topic with one partition and three records. Runs consumer 0 until it owns the
/// partition and has committed those records.
fn one_reads(world: &mut World) -> Flow<TopicPartition> {
    let topic = world.create_topic("orders", 1, 3, 2)?;
    world.begin_groups()?;
    let partition = TopicPartition {
        topic,
        partition: 0,
    };
    for _ in 0..3 {
        world.publish_acked(partition, CONVERGE_MS)?;
    }
    acts_until(world, 0, "owns the partition and committed", |world| {
        world.members.owns(0, partition) && world.members.told(partition) >= 2
    })?;
    Ok(partition)
}

fn acts_until(world: &mut World, which: usize, what: &str, done: impl Fn(&World) -> bool) -> Flow {
    let reached = world.run_until(2 * GROUP_SESSION_MS, |world| {
        world.member_acts(which);
        done(world)
    })?;
    let members = format!("{:?}", world.members);
    world.expect(reached, Invariant::V1, || {
        format!("consumer {which} never {what}: {members}")
    })
}

/// A consumer is paused with a commit in flight. The commit arrives after the partition has moved
/// to another owner.
pub(super) fn zombie_consumer_commit(world: &mut World) -> Flow {
    let partition = one_reads(world)?;
    let Some((ticket, late)) = world.commit_of(0) else {
        return world.fail(Invariant::V1, "the owner has nothing to commit".to_owned());
    };
    for _ in 0..3 {
        world.publish_acked(partition, CONVERGE_MS)?;
    }
    acts_until(world, 1, "took over and committed", |world| {
        world.members.owns(1, partition) && world.members.told(partition) >= 5
    })?;
    let fenced = world.members.fenced;
    let mut asked = None;
    world.run_until(CONVERGE_MS, |world| {
        let leader = world
            .groups_partition()
            .and_then(|at| world.entry(at))
            .and_then(|entry| entry.leader);
        if let (None, Some(leader)) = (asked, leader) {
            world.ask_group(leader, 0, ticket, late.clone());
            asked = Some(leader);
        }
        world.members.fenced > fenced
    })?;
    let refused = world.members.fenced - fenced;
    world.expect(refused == 1, Invariant::G1, || {
        format!("the late commit was refused {refused} times")
    })?;
    world.heal_and_converge()
}

/// The coordinator fails, and its successor has received no heartbeats yet. The successor must not
/// expire any session or reassign any partition.
pub(super) fn group_coordinator_failover_steals(world: &mut World) -> Flow {
    let partition = one_reads(world)?;
    let leader = |world: &World| world.entry(world.groups_partition()?)?.leader;
    let Some(coordinator) = leader(world) else {
        return world.fail(Invariant::V1, "nobody coordinates".to_owned());
    };
    world.kill(coordinator);
    // Run only consumer 1. Consumer 0, which owns the partition, therefore sends nothing until the
    // new coordinator has admitted consumer 1 to the group.
    acts_until(world, 1, "became a member", |world| {
        world.members.is_member(1)
    })?;
    let stolen = world.members.owns(1, partition);
    world.expect(!stolen, Invariant::G1, || {
        "a failover gave the partition to another".to_owned()
    })?;
    let fenced = world.members.fenced;
    let commits = world.members.commits;
    acts_until(world, 0, "committed as before", |world| {
        world.members.commits > commits
    })?;
    let kept = world.members.owns(0, partition) && world.members.fenced == fenced;
    world.expect(kept, Invariant::G1, || {
        "the owner lost its membership by a failover".to_owned()
    })?;
    world.heal_and_converge()
}

/// A group reads two topics with equal partition counts while its members leave, die and join, and
/// its coordinator restarts.
pub(super) fn group_of_two_topics_loses_members(world: &mut World) -> Flow {
    let topics = [
        world.create_topic("orders", 2, 3, 2)?,
        world.create_topic("returns", 2, 3, 2)?,
    ];
    world.begin_groups()?;
    for round in 0..6 {
        for topic in topics {
            world.publish_acked(
                TopicPartition {
                    topic,
                    partition: round % 2,
                },
                CONVERGE_MS,
            )?;
        }
        for _ in 0..60 {
            world.random_member();
            let pause = world.rng.between((1, 40));
            world.run_for(pause)?;
        }
        let which = usize::from(world.rng.chance(500));
        world.member_leaves(which);
        let coordinator = world
            .groups_partition()
            .and_then(|at| world.entry(at))
            .and_then(|entry| entry.leader);
        if let (Some(id), true) = (coordinator, world.rng.chance(300)) {
            restart(world, id);
        }
    }
    world.heal_and_converge()
}

/// Runs [`group_of_two_topics_loses_members`] with consumers that all use Kafka's classic protocol.
/// Some rebalance eagerly and some cooperatively.
pub(super) fn kafka_members_rebalance(world: &mut World) -> Flow {
    world.members.kafka.of_three = 3;
    group_of_two_topics_loses_members(world)
}

/// Injects the `ordinary` mix of random faults. The group contains both Kafka consumers and native
/// consumers.
pub(super) fn kafka_members_under_faults(world: &mut World) -> Flow {
    world.members.kafka.of_three = 2;
    ordinary(world)
}

/// As [`group_of_two_topics_loses_members`], with only consumers that use Kafka's consumer
/// protocol.
pub(super) fn kafka_subscribers_rebalance(world: &mut World) -> Flow {
    world.members.subscribers_of_three = 3;
    group_of_two_topics_loses_members(world)
}

/// Injects the `ordinary` mix of random faults. The group contains native consumers, consumers that
/// use Kafka's classic protocol, and consumers that use Kafka's consumer protocol.
pub(super) fn kafka_subscribers_under_faults(world: &mut World) -> Flow {
    world.members.kafka.of_three = 1;
    world.members.subscribers_of_three = 1;
    ordinary(world)
}

/// Kafka consumers assign the partitions themselves, until native consumers or those of the consumer
/// protocol join. The coordinator fails at random moments.
pub(super) fn assigning_members_meet_others(world: &mut World) -> Flow {
    let topic = world.create_topic("orders", 2, 3, 2)?;
    world.members.kafka.assigns = true;
    world.members.kafka.of_three = 3;
    world.begin_groups()?;
    for round in 0..8 {
        let partition = round % 2;
        world.publish_acked(TopicPartition { topic, partition }, CONVERGE_MS)?;
        for turn in 0..world.rng.between((30, 120)) {
            if world.rng.chance(100) {
                world.random_member();
            }
            world.member_acts(usize::try_from(turn % 3).expect("a small number"));
            let pause = world.rng.between((1, 40));
            world.run_for(pause)?;
        }

        if round == 2 {
            world.members.kafka.of_three = 1;
            world.members.subscribers_of_three = world.rng.below(2);
        }
        let which = usize::from(world.rng.chance(500));
        world.member_leaves(which);
        let coordinator = world
            .groups_partition()
            .and_then(|at| world.entry(at)?.leader);
        match (coordinator, world.rng.below(5)) {
            (Some(id), 0) => restart(world, id),
            (Some(id), 1) => world.pause(id, 2_500, true),
            _ => {}
        }
    }
    world.heal_and_converge()
}

/// Work queue workers reserve single records. They acknowledge a record, report it as failed, or
/// crash while they hold it. Meanwhile, the group's coordinator fails repeatedly.
pub(super) fn workers_of_lost_coordinators(world: &mut World) -> Flow {
    world.create_topic("orders", 1, 3, 2)?;
    world.begin_work(60);
    world.begin_groups()?;
    for _ in 0..12 {
        for _ in 0..world.rng.between((5, 40)) {
            world.random_worker();
            let pause = world.rng.between((1, 60));
            world.run_for(pause)?;
        }
        let coordinator = world
            .groups_partition()
            .and_then(|at| world.entry(at))
            .and_then(|entry| entry.leader);
        match (coordinator, world.rng.below(3)) {
            (Some(id), 0) => restart(world, id),
            (Some(id), 1) => world.pause(id, 2_500, true),
            _ => {}
        }
        let pause = world.rng.between((10, 4_000));
        world.run_for(pause)?;
    }
    world.heal_and_converge()?;
    world.finish_work()
}
