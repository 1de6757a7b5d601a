//! Checks that idle partitions cause no work, and that updates reach a follower without waiting for
//! a keep-alive.

use super::super::*;
use super::world::*;
use crate::control::Ticket;
use crate::control::image::BrokerState;
use crate::limits::{LOADS_MAX, TAIL_BYTES_MAX};

fn idle(mut world: World) -> World {
    world.learn_all();
    world.settle();
    world.run(3_000);
    world
}

/// Runs `work`, and returns how many replication requests, partition entries (items) in those
/// requests, and replica view updates it caused.
fn cost(world: &mut World, work: impl FnOnce(&mut World)) -> (u64, usize, u64) {
    world.pushes = 0;
    world.items = 0;
    world.shown = 0;
    work(world);
    (world.pushes, world.items, world.shown)
}

fn publish_one(world: &mut World) {
    let ticket = world.publish(1, records(1, "a"), Acks::All);
    world.settle();
    assert!(world.nodes[&1].acked[&ticket].is_ok());
}

#[test]
fn an_idle_link_carries_one_item_each_half_second_however_many_partitions_share_it() {
    for partitions in [1, 500] {
        let mut world = idle(World::new(partitions));
        let (requests, items, shown) = cost(&mut world, |world| world.run(10_000));
        assert_eq!((requests, items), (40, 40), "{partitions} partitions");
        assert!(shown <= 80, "{shown} views of {partitions} partitions");
        let timers = &mut world.node(1).machine.as_mut().unwrap().timers;
        assert_eq!(std::iter::from_fn(|| timers.due(Mono::MAX)).count(), 1);
    }
}

#[test]
fn a_publish_costs_the_same_beside_idle_partitions() {
    let [alone, beside] =
        [1, 500].map(|partitions| cost(&mut idle(World::new(partitions)), publish_one));
    assert_eq!((alone.0, alone.1), (beside.0, beside.1));
    assert!(
        beside.2 <= alone.2 + 2,
        "{beside:?} against {alone:?}: only contact may be shown in addition"
    );
}

#[test]
fn a_broker_that_is_down_is_sent_one_item_at_a_time_until_it_is_back() {
    let mut world = World::with(200, &[1, 2], Rules::default());
    world.cut.insert((1, 3));
    world.fence(3);
    let mut world = idle(world);
    let (requests, items, _) = cost(&mut world, |world| world.run(5_000));
    assert_eq!((requests, items), (20, 20));
    world.cut.clear();
    world.unfence(3);
    world.run(1_000);
    assert!(
        world
            .image
            .partitions()
            .all(|(_, _, entry)| entry.isr.len() == 3)
    );
}

#[test]
fn followers_learn_the_high_watermark_and_the_log_start_without_a_keep_alive() {
    let mut world = idle(World::new(1).without_keep_alives());
    publish_one(&mut world);
    world.run(5);
    assert_eq!([2, 3].map(|id| world.view(id).high_watermark), [1, 1]);
    world.step(
        1,
        Input::Trim {
            partition: part(0),
            leader_epoch: LeaderEpoch(1),
            to: 1,
        },
    );
    world.settle();
    assert_eq!([2, 3].map(|id| world.view(id).log_start), [1, 1]);
}

#[test]
fn a_log_start_that_was_lost_on_the_way_is_sent_again() {
    let mut world = idle(World::new(1).without_keep_alives());
    publish_one(&mut world);
    world.cut.insert((1, 3));
    world.step(
        1,
        Input::Trim {
            partition: part(0),
            leader_epoch: LeaderEpoch(1),
            to: 1,
        },
    );
    world.run(1_000);
    world.cut.clear();
    world.run(1_000);
    assert_eq!(world.view(3).log_start, 1);
}

/// Returns a test cluster in which broker 3 was fenced and removed from the ISR. Its last
/// replication response is too old to count, so it must respond to the leader again before it can
/// rejoin the ISR.
fn with_a_silent_outsider() -> World {
    let mut world = idle(World::new(1).without_keep_alives());
    world.fence(3);
    world.edit_part(0, |entry| {
        entry.isr.retain(|member| member.0 != 3);
        entry.part_epoch.0 += 1;
    });
    world.run(3_000);
    assert_eq!(world.image.brokers[&BrokerId(3)].state, BrokerState::Fenced);
    world
}

#[test]
fn a_follower_rejoins_an_idle_partition_only_once_it_responds() {
    let mut world = with_a_silent_outsider();
    world.cut.insert((1, 3));
    world.unfence(3);
    world.run(3_000);
    assert_eq!(world.isr(), [1, 2]);
    world.cut.clear();
    world.run(1_000);
    assert_eq!(world.isr(), [1, 2, 3]);
}

#[test]
fn a_member_that_joins_while_leadership_is_being_confirmed_is_asked_too() {
    let mut world = with_a_silent_outsider();
    world.unfence(3);
    world.learn(1);
    // Ask the leader to confirm its leadership while broker 3 is about to rejoin the ISR. The
    // request in flight to broker 3 was sent earlier, so its response confirms nothing. The leader
    // must send broker 3 another request.
    world.step(
        1,
        Input::Confirm {
            ticket: Ticket(7),
            partition: part(0),
            leader_epoch: LeaderEpoch(1),
        },
    );
    world.settle();
    assert_eq!(
        (world.isr(), world.nodes[&1].confirmed.get(&7)),
        (vec![1, 2, 3], Some(&true))
    );
}

#[test]
fn a_restarted_follower_learns_the_high_watermark_of_an_idle_partition_again() {
    let mut world = idle(World::new(1).without_keep_alives());
    publish_one(&mut world);
    world.crash(3);
    world.start(3);
    assert_eq!(world.view(3).high_watermark, 0, "it was not written yet");
    world.register(3);
    world.run(500);
    assert_eq!(world.view(3).high_watermark, 1);
}

#[test]
fn a_replaced_leader_that_gets_no_image_gives_up_all_its_idle_partitions() {
    let mut world = idle(World::new(50));
    for index in 0..50 {
        world.edit_part(index, |entry| {
            entry.leader = Some(BrokerId(2));
            entry.leader_epoch.0 += 1;
        });
    }
    // Broker 1 can learn about the new leader only from broker 3.
    world.cut.extend([(1, 2), (2, 1)]);
    world.learn(2);
    world.learn(3);
    for _ in 0..15 {
        world.now += 50;
        world.step(1, Input::Tick);
        world.settle();
    }
    assert!(
        world.nodes[&1]
            .views
            .values()
            .all(|view| view.role == Role::Follower)
    );
}

#[test]
fn a_change_of_one_leader_does_not_wake_the_other_partitions() {
    let mut world = idle(World::new(200).without_keep_alives());
    world.cut.insert((2, 1));
    world.elect(2);
    world.learn(3);
    let (_, items, _) = cost(&mut world, |world| {
        world.publish(1, records(1, "a"), Acks::All);
        world.settle();
        assert_eq!(world.view(1).role, Role::Follower);
        world.cut.clear();
        world.run(1_000);
    });
    assert!(items < 20, "{items} items");
}

#[test]
fn a_partition_gets_its_read_although_those_that_waited_before_it_need_none_any_more() {
    let count = 3 * LOADS_MAX;
    let last = part(u32::try_from(count).unwrap() - 1);
    let mut world = World::with(count, &[1, 2], Rules::default()).without_keep_alives();
    world.checked = false;
    world.cut.insert((1, 3));
    world.learn_all();
    for index in 0..=last.partition {
        // Append two large batches. The second evicts the first from the leader's memory, so the
        // leader must read the first from disk for broker 3.
        for _ in 0..2 {
            world.append(
                1,
                part(index),
                records(1, &"x".repeat(TAIL_BYTES_MAX * 3 / 5)),
                Acks::Leader,
            );
            world.step(1, Input::Flush { now_ms: 5 });
            world.settle();
        }
    }
    world.cut.clear();
    world.now += 1_000;
    world.step(1, Input::Tick);
    while !world.packets.is_empty() {
        std::mem::take(&mut world.packets)
            .into_iter()
            .for_each(|packet| world.deliver(packet));
    }
    assert_eq!(world.nodes[&1].loads.len(), LOADS_MAX);
    for index in 0..count - 1 {
        world.edit_part(index, |entry| entry.replicas.retain(|id| id.0 != 3));
    }
    world.learn_all();
    world.run(2_000);
    assert_eq!(world.nodes[&3].views[&last].high_watermark, 2);
}
