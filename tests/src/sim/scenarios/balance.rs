//! Scenarios that rebalance partitions and forget brokers (remove them from the cluster metadata).
//! Brokers 1 to 3 are voters. Brokers 4 and 5 join and leave.

use crate::sim::faults::{one_ordinary, restart};
use crate::sim::world::{Flow, World};
use pubsub_core::control::image::Image;
use pubsub_core::control::rebalance::{self, Rebalance};
use pubsub_core::control::{Command, Input};
use pubsub_core::feature::Feature;
use pubsub_core::ids::{BrokerId, TopicName, TopicPartition};
use pubsub_core::invariants::Invariant;

const EXTRA: [BrokerId; 2] = [BrokerId(4), BrokerId(5)];

/// Repeats a request until the committed image shows its result.
fn insist(world: &mut World, command: &Command, is_done: impl Fn(&Image) -> bool) -> Flow {
    for _ in 0..60 {
        if let Some(to) = world.controller() {
            world.admin(to, command.clone());
        }
        if world.run_until(500, |world| {
            world.image().is_some_and(|image| is_done(&image))
        })? {
            return Ok(());
        }
    }
    world.fail(Invariant::V1, format!("{command:?} had no effect"))
}

/// Computes a rebalance plan and submits it to the controller, as a real broker does. The plan uses
/// random partition sizes.
fn plan(world: &mut World) {
    let Some(controller) = world.controller() else {
        return;
    };
    let Some(image) = world.image().filter(|image| rebalance::wants_plan(image)) else {
        return;
    };
    let sizes = image
        .partitions()
        .map(|(at, ..)| (at, world.rng.below(1 << 32)))
        .collect();
    world.admin(
        controller,
        Command::Rebalance {
            request: Rebalance::Adopt(rebalance::plan(&image, &sizes)),
        },
    );
}

fn start_rebalance(world: &mut World) -> Flow {
    insist(
        world,
        &Command::Rebalance {
            request: Rebalance::Start,
        },
        |image| image.balancing.is_running(),
    )
}

fn finish_rebalance(world: &mut World) -> Flow {
    for _ in 0..180 {
        plan(world);
        world.run_for(500)?;
        let Some(image) = world.image().filter(|image| !image.balancing.is_running()) else {
            continue;
        };
        let report =
            rebalance::report(&image, &rebalance::Sizes::new(), &Default::default(), false);
        let shares: Vec<_> = report
            .brokers
            .iter()
            .filter(|share| image.is_active(share.broker_id))
            .collect();
        let is_even = shares.iter().all(|one| {
            shares
                .iter()
                .all(|other| one.replicas <= other.replicas + 1 && one.leaders <= other.leaders + 1)
        });
        return world.expect(is_even, Invariant::V1, || {
            format!("the rebalance ended uneven: {shares:?}")
        });
    }
    world.fail(Invariant::V1, "the rebalance did not end".to_owned())
}

/// Creates a topic whose replicas are only on brokers 1 to 3, in a cluster that supports
/// rebalancing. Returns one of its partitions.
fn lopsided(world: &mut World) -> Flow<TopicPartition> {
    world.run_until(5_000, |world| world.unhealed().is_none())?;
    world.ids().into_iter().for_each(|id| {
        world.inject(
            id,
            Input::Need {
                level: Feature::Rebalancing.level(),
            },
        )
    });
    for broker in EXTRA {
        insist(world, &Command::Drain { broker }, |image| {
            image.is_drained(broker) && image.has(Feature::Rebalancing)
        })?;
    }
    let topic = world.create_topic("orders", 6, 3, 2)?;
    for broker in EXTRA {
        insist(world, &Command::CancelDrain { broker }, |image| {
            image.is_active(broker)
        })?;
    }
    let partition = TopicPartition {
        topic,
        partition: 0,
    };
    (0..5).try_for_each(|_| world.publish_acked(partition, 3_000).map(drop))?;
    Ok(partition)
}

fn forget(world: &mut World, broker: BrokerId) -> Flow {
    insist(world, &Command::ForgetBroker { broker }, |image| {
        !image.brokers.contains_key(&broker)
    })
}

/// The cluster grows while faults are injected. Then brokers 4 and 5 are drained and forgotten
/// (removed from the cluster metadata), and later return. Broker 4 keeps its volume. Broker 5 loses
/// its volume in half of the runs.
pub(super) fn rebalance_under_faults(world: &mut World) -> Flow {
    lopsided(world)?;
    start_rebalance(world)?;
    world.start_clients((100, 300));
    for _ in 0..40 {
        plan(world);
        world.run_for(250)?;
        if world
            .image()
            .is_some_and(|image| image.partitions().any(|(.., entry)| entry.is_moving()))
        {
            break;
        }
    }
    if let Some(controller) = world.controller() {
        restart(world, controller);
    }
    for _ in 0..8 {
        world.fault(|world| one_ordinary(world, false));
        plan(world);
        let pause = world.rng.between((50, 600));
        world.run_for(pause)?;
    }
    world.heal_and_converge()?;
    finish_rebalance(world)?;
    for broker in EXTRA {
        insist(world, &Command::Drain { broker }, |image| {
            image.is_drained(broker)
        })?;
    }
    // Isolate broker 4 instead of killing it. The cluster then considers broker 4 stopped, while
    // the broker keeps running and does not learn of its removal.
    world.network.isolate(EXTRA[0], world.ids());
    world.kill(EXTRA[1]);
    EXTRA
        .into_iter()
        .try_for_each(|broker| forget(world, broker))?;
    start_rebalance(world)?;
    finish_rebalance(world)?;
    if world.rng.chance(500) {
        world.lose_volume(EXTRA[1]);
    }
    world.heal_and_converge()
}

/// A broker dies after the controller has adopted the rebalance plan.
pub(super) fn rebalance_with_a_broker_down(world: &mut World) -> Flow {
    lopsided(world)?;
    start_rebalance(world)?;
    for _ in 0..20 {
        plan(world);
        if world.run_until(500, |world| {
            world.image().is_some_and(|image| image.balancing.round > 0)
        })? {
            break;
        }
    }
    world.kill(EXTRA[0]);
    world.run_for(12_000)?;
    world.heal_and_converge()
}

/// An administrator starts to drain a dead broker, and immediately requests that the broker be
/// forgotten (removed from the cluster metadata).
pub(super) fn broker_forgotten_too_early(world: &mut World) -> Flow {
    lopsided(world)?;
    world.create_topic("notes", 4, 3, 2)?;
    let broker = EXTRA[0];
    world.kill(broker);
    world.run_for(2_000)?;
    if let Some(to) = world.controller() {
        world.admin(to, Command::Drain { broker });
    }
    forget(world, broker)?;
    world.heal_and_converge()
}

/// A follower is removed from a partition's replicas and added again. The follower rejoins the ISR
/// before it has received the metadata with either change.
pub(super) fn replica_discards_what_it_proved(world: &mut World) -> Flow {
    let partition = lopsided(world)?;
    start_rebalance(world)?;
    let (Some(controller), name) = (
        world.controller(),
        TopicName::try_from("orders").expect("a valid name"),
    ) else {
        return Ok(());
    };
    let broker = EXTRA[0];
    let in_sync = |image: &Image| {
        image
            .partition(partition)
            .is_some_and(|entry| entry.isr.contains(&broker))
    };
    let leader = world.ids().into_iter().find(|id| *id != controller);
    let elect = Command::Elect {
        name: name.clone(),
        partition: Some(0),
        broker: leader,
        unclean: false,
    };
    insist(world, &elect, |image| {
        image
            .partition(partition)
            .is_some_and(|entry| entry.leader == leader)
    })?;
    let add = Command::AddReplica {
        name: name.clone(),
        broker,
    };
    insist(world, &add, in_sync)?;
    world.run_for(500)?;
    world.network.isolate(controller, [broker]);
    insist(world, &Command::RemoveReplica { name, broker }, |image| {
        !in_sync(image)
    })?;
    insist(world, &add, |image| {
        image
            .partition(partition)
            .is_some_and(|entry| entry.replicas.contains(&broker))
    })?;
    world.run_until(700, |world| {
        world.image().is_some_and(|image| in_sync(&image))
    })?;
    world.heal_and_converge()
}
