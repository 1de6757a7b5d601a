//! Tests of the catch-up throttle, over a link to broker 3 whose delay is proportional to the bytes
//! that it carries.

use super::super::*;
use super::world::*;
use std::collections::VecDeque;

const LINK_BYTES_PER_MS: usize = 100_000;
const BATCH_BYTES: usize = 250_000;
const BACKLOG_BATCHES: usize = 96;
/// The time to transfer the backlog when nothing else uses the link.
const FULL_SPEED_MS: u64 = (BACKLOG_BATCHES * BATCH_BYTES / LINK_BYTES_PER_MS) as u64;

/// A test cluster in which broker 3 is in sync in partition 1, and has a backlog to catch up on in
/// partition 0.
struct CatchUp {
    world: World,
    /// The requests in flight to broker 3, and their arrival times.
    in_flight: VecDeque<(Mono, Packet)>,
}

impl CatchUp {
    fn new(isr: &[u32]) -> Self {
        let mut world = World::new(2);
        world.checked = false;
        world.learn_all();
        world.settle();
        world.cut.insert((1, 3));
        world.edit_part(0, |entry| {
            entry.isr = isr.iter().copied().map(BrokerId).collect();
            entry.part_epoch.0 += 1;
        });
        world.fence(3);
        if !isr.contains(&2) {
            world.edit_part(0, |entry| entry.replicas.retain(|id| id.0 != 2));
        }
        world.learn_all();
        let batch = records(1, &"x".repeat(BATCH_BYTES));
        for _ in 0..BACKLOG_BATCHES {
            world.publish(1, batch.clone(), Acks::Leader);
            world.settle();
        }
        world.cut.clear();
        world.unfence(3);
        world.learn_all();
        world.now += 1_000;
        Self {
            world,
            in_flight: VecDeque::new(),
        }
    }

    fn pass_one_ms(&mut self) {
        let world = &mut self.world;
        world.now += 1;
        (1..=3).for_each(|id| world.step(id, Input::Tick));
        while let Some((_, packet)) = self.in_flight.pop_front_if(|(at, _)| *at <= world.now) {
            world.deliver(packet);
        }
        for _ in 0..8 {
            for packet in std::mem::take(&mut world.packets) {
                let Packet::Request { to: 3, request, .. } = &packet else {
                    world.deliver(packet);
                    continue;
                };
                let batches = request.items.iter().flat_map(|item| &item.batches);
                let bytes: usize = batches.map(|batch| batch.bytes().len()).sum();
                let ms = u64::try_from(bytes.div_ceil(LINK_BYTES_PER_MS).max(1)).unwrap();
                let link_free_at = self.in_flight.back().map_or(world.now, |(at, _)| *at);
                self.in_flight.push_back((link_free_at + ms, packet));
            }
            (1..=3).for_each(|id| world.sync(id));
            world.load(1);
        }
    }

    /// Calls `publish` every millisecond until broker 3 is in sync. Returns how long that took.
    fn finish(&mut self, mut publish: impl FnMut(&mut World, u64)) -> u64 {
        for ms in 0..40 * FULL_SPEED_MS {
            if self.world.isr().contains(&3) {
                return ms;
            }
            publish(&mut self.world, ms);
            self.pass_one_ms();
        }
        panic!("broker 3 never catches up");
    }
}

fn publish_small(world: &mut World) -> u64 {
    let ticket = world.append(1, part(1), records(1, "a"), Acks::All);
    world.step(1, Input::Flush { now_ms: 5 });
    ticket
}

#[test]
fn a_follower_catches_up_at_full_speed_while_nobody_publishes() {
    let took = CatchUp::new(&[1, 2]).finish(|_, _| {});
    assert!(took < FULL_SPEED_MS * 5 / 4, "{took} ms");
}

#[test]
fn most_publishes_do_not_wait_for_a_follower_that_catches_up() {
    let mut open = BTreeMap::new();
    let mut waits = Vec::new();
    let took = CatchUp::new(&[1, 2]).finish(|world, ms| {
        let acked = std::mem::take(&mut world.node(1).acked);
        waits.extend(
            acked
                .keys()
                .filter_map(|ticket| Some(ms - open.remove(ticket)?)),
        );
        if ms % 5 == 0 {
            open.insert(publish_small(world), ms);
        }
    });
    waits.sort_unstable();
    // A publish takes 1 ms on an idle link. While broker 3 catches up over the same link, two
    // thirds of the publishes must still take at most 2 ms.
    assert!(waits[waits.len() * 2 / 3] <= 2, "{waits:?}");
    assert!(took < 6 * FULL_SPEED_MS, "{took} ms");
}

#[test]
fn a_follower_catches_up_although_publishers_use_most_of_its_link() {
    let batch = records(1, &"x".repeat(3 * LINK_BYTES_PER_MS));
    let took = CatchUp::new(&[1, 2]).finish(|world, ms| {
        if ms % 5 == 0 {
            world.publish(1, batch.clone(), Acks::Leader);
        }
    });
    // The throttle may make the catch-up take six times as long as at full speed. Only two fifths
    // of the link's bandwidth is left by the publishes, so multiply that limit by 5/2.
    assert!(took < 6 * FULL_SPEED_MS * 5 / 2, "{took} ms");
}

#[test]
fn a_follower_that_a_partition_needs_for_min_isr_is_not_throttled() {
    let took = CatchUp::new(&[1]).finish(|world, ms| {
        if ms % 5 == 0 {
            publish_small(world);
        }
    });
    assert!(took < FULL_SPEED_MS * 3 / 2, "{took} ms");
}
