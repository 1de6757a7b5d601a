//! Tests of replication with several requests in flight, and of writes that overtake others.

use super::world::{Packet, World, part, records};
use crate::ids::Offset;
use crate::limits::{WINDOW_BYTES, WINDOW_REQUESTS_MAX};
use crate::partition::writes::{LARGE_BYTES, blank};
use crate::partition::{Acks, Input, ReplicaWrite, Unfinished};

fn settled(partitions: usize) -> World {
    let mut world = World::new(partitions).without_keep_alives();
    world.run(100);
    world
}

/// Publishes a record that the leader appends at once.
fn publish(world: &mut World, value: &str) {
    world.publish(1, records(1, value), Acks::Leader);
}

/// Removes and returns the requests that are on their way to a follower.
fn take_requests(world: &mut World, follower: u32) -> Vec<Packet> {
    let is_request =
        |packet: &mut Packet| matches!(packet, Packet::Request { to, .. } if *to == follower);
    world.packets.extract_if(.., is_request).collect()
}

/// Returns the start offset and the number of batches of each request's first item.
fn spans(requests: &[Packet]) -> Vec<(Offset, usize)> {
    let span = |packet: &Packet| match packet {
        Packet::Request { request, .. } => (request.items[0].from, request.items[0].batches.len()),
        Packet::Reply { .. } | Packet::Alter(_) => unreachable!(),
    };
    requests.iter().map(span).collect()
}

fn deliver_all(world: &mut World) {
    while !world.packets.is_empty() {
        let packet = world.packets.remove(0);
        world.deliver(packet);
    }
}

#[test]
fn each_record_is_sent_once_without_waiting_for_earlier_responses() {
    let mut world = settled(1);
    for value in ["a", "b", "c"] {
        publish(&mut world, value);
    }

    let requests = take_requests(&mut world, 2);
    assert_eq!(spans(&requests), [(0, 1), (1, 1), (2, 1)]);

    world.packets.extend(requests);
    world.settle();
    assert_eq!(world.view(1).high_watermark, 3);
}

#[test]
fn a_request_with_only_a_high_watermark_does_not_delay_records() {
    let mut world = settled(1);
    publish(&mut world, "a");
    deliver_all(&mut world);
    (1..=3).for_each(|id| world.sync(id));
    while world.view(1).high_watermark == 0 {
        let reply = world.packets.remove(0);
        world.deliver(reply);
    }

    publish(&mut world, "b");
    assert_eq!(spans(&take_requests(&mut world, 2)), [(1, 0), (1, 1)]);
}

#[test]
fn the_window_bounds_the_requests_and_the_bytes_in_flight() {
    let megabyte = "x".repeat(1_000_000);
    for (value, expected) in [
        ("a", WINDOW_REQUESTS_MAX - 1),
        (&megabyte, WINDOW_BYTES.div_ceil(megabyte.len())),
    ] {
        let mut world = settled(1);
        world.checked = false;
        for _ in 0..expected + 2 {
            publish(&mut world, value);
        }
        assert_eq!(world.packets.len(), 2 * expected);

        world.settle();
        assert_eq!(world.view(1).high_watermark, expected as u64 + 2);
    }
}

#[test]
fn a_request_that_overtakes_another_is_sent_again_and_accuses_nobody() {
    let mut world = settled(1);
    publish(&mut world, "a");
    publish(&mut world, "b");

    // Broker 2 rejects the second request, but the leader learns that only after it has committed
    // the first.
    let mut requests = take_requests(&mut world, 2);
    world.deliver(requests.remove(1));
    let rejection = world.packets.pop().unwrap();
    world.deliver(requests.remove(0));
    world.settle();
    assert_eq!(world.view(1).high_watermark, 1);

    world.deliver(rejection);
    world.settle();
    assert_eq!(world.view(1).high_watermark, 2);
    assert_eq!(world.alarms, []);
}

#[test]
fn a_late_response_does_not_move_the_leader_back() {
    let mut world = settled(1);
    publish(&mut world, "a");
    publish(&mut world, "b");
    deliver_all(&mut world);
    world.sync(2);
    let late = world.packets.pop().unwrap();
    world.settle();

    world.deliver(late);
    publish(&mut world, "c");
    assert_eq!(spans(&take_requests(&mut world, 2)).pop(), Some((2, 1)));
}

#[test]
fn a_follower_whose_responses_are_always_late_leaves_the_isr() {
    let mut world = settled(1);
    let mut delayed = std::collections::VecDeque::new();

    // Broker 3 responds several times a second, but only half as often as requests are sent.
    for round in 0..30 {
        publish(&mut world, "a");
        delayed.extend(take_requests(&mut world, 3));
        if round % 2 == 1 {
            world.packets.extend(delayed.pop_front());
        }
        world.now += 200;
        world.step(1, Input::Tick);
        world.settle();
    }
    assert_eq!(world.isr(), [1, 2]);
}

#[test]
fn a_small_record_is_committed_before_a_large_one_of_another_partition() {
    let mut world = settled(2);
    let large = world.append(1, part(0), records(1, &"x".repeat(LARGE_BYTES)), Acks::All);
    let small = world.append(1, part(1), records(1, "a"), Acks::All);
    world.step(1, Input::Flush { now_ms: 5 });
    deliver_all(&mut world);

    for id in 1..=3 {
        let unsynced = &world.nodes[&id].unsynced;
        assert_eq!(unsynced.len(), 2, "broker {id}");
        let index = unsynced
            .iter()
            .position(|(_, writes)| writes[0].partition == part(1));
        world.sync_at(id, index.unwrap());
    }
    deliver_all(&mut world);
    assert_eq!(Vec::from_iter(world.nodes[&1].acked.keys()), [&small]);

    world.settle();
    assert!(world.nodes[&1].acked[&large].is_ok());
}

#[test]
fn a_follower_that_syncs_a_later_write_first_acknowledges_only_that_write() {
    let mut world = settled(2);
    for partition in [0, 1] {
        world.append(1, part(partition), records(1, "a"), Acks::Leader);
        world.step(1, Input::Flush { now_ms: 5 });
    }
    let second = world.last_push(1, 2);
    deliver_all(&mut world);

    world.sync_at(2, 1);
    assert!(matches!(world.packets[..], [Packet::Reply { push, .. }] if push == second));
}

#[test]
fn a_write_overtakes_neither_its_partition_nor_other_changes_to_receipts() {
    let removing = |partition| ReplicaWrite {
        removed_receipts: vec![1],
        ..blank(part(partition))
    };
    let mut unfinished = Unfinished::default();

    unfinished.add(&blank(part(0)));
    assert!(unfinished.blocks(&blank(part(0))));
    assert!(!unfinished.blocks(&removing(1)));

    unfinished.add(&removing(2));
    assert!(unfinished.blocks(&removing(1)));
    assert!(!unfinished.blocks(&blank(part(1))));
}
