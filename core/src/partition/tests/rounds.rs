//! Tests of group commit, in which the records of all partitions of a leader share one commit.

use super::world::{Packet, World, part, records};
use crate::Mono;
use crate::partition::rounds::{IN_FLIGHT_MS, RECENT_MS, RETURN_MS_MAX, RETURN_MS_MIN, SLOW_MS};
use crate::partition::{Acks, Input};
use std::collections::{BTreeMap, VecDeque};

fn settled(partitions: usize) -> World {
    let mut world = World::new(partitions);
    world.run(100);
    world
}

fn publish(world: &mut World, partition: u32) -> u64 {
    let ticket = world.append(1, part(partition), records(1, "a"), Acks::All);
    world.step(1, Input::Flush { now_ms: 5 });
    ticket
}

/// Advances time to the leader's next deadline, and returns the elapsed time.
fn await_deadline(world: &mut World) -> u64 {
    let began = world.now;
    world.now = world.node(1).machine.as_ref().unwrap().deadline();
    world.step(1, Input::Tick);
    world.now - began
}

#[test]
fn records_of_different_partitions_share_the_next_commit() {
    let mut world = settled(4);
    publish(&mut world, 0);
    publish(&mut world, 1);
    publish(&mut world, 2);
    assert_eq!(world.nodes[&1].unsynced.len(), 1);
    world.settle();
    publish(&mut world, 3);
    assert_eq!(world.nodes[&1].unsynced.len(), 1, "one write");
    assert_eq!(world.packets.len(), 2, "one request for each follower");
    world.settle();
    assert_eq!(world.nodes[&1].acked.len(), 4);
}

#[test]
fn a_stalled_commit_delays_other_partitions_only_briefly() {
    let mut world = settled(2);
    publish(&mut world, 0);
    publish(&mut world, 1);
    assert_eq!(await_deadline(&mut world), IN_FLIGHT_MS);
    assert_eq!(world.nodes[&1].unsynced.len(), 2);
}

#[test]
fn the_high_watermark_travels_with_the_next_records_or_alone_after_the_wait() {
    let mut world = settled(2);
    publish(&mut world, 0);
    world.settle();
    assert_eq!([1, 2].map(|id| world.view(id).high_watermark), [1, 0]);
    publish(&mut world, 1);
    world.settle();
    assert_eq!(world.view(2).high_watermark, 1);

    publish(&mut world, 0);
    world.settle();
    assert_eq!(await_deadline(&mut world), RETURN_MS_MIN);
    world.settle();
    assert_eq!(world.view(2).high_watermark, 2);

    publish(&mut world, 0);
    world.settle();
    assert_eq!(
        world.view(2).high_watermark,
        3,
        "the publisher did not return in time, so nothing waits for it"
    );
}

#[test]
fn the_wait_for_publishers_grows_with_the_duration_of_their_commit() {
    for (commit_ms, wait_ms) in [(0, RETURN_MS_MIN), (3, 6), (9, RETURN_MS_MAX)] {
        let mut world = settled(1);
        publish(&mut world, 0);
        world.now += commit_ms;
        world.settle();
        assert_eq!(await_deadline(&mut world), wait_ms);
    }
}

/// A cluster in which a request takes `delay_ms` to reach a follower, and everything else no time.
struct Distant {
    world: World,
    delay_ms: u64,
    requests: VecDeque<(Mono, Packet)>,
    /// When each unacknowledged record was published, by ticket.
    open: BTreeMap<u64, Mono>,
}

impl Distant {
    fn new(delay_ms: u64) -> Self {
        let mut world = settled(1);
        world.checked = false;
        Self {
            world,
            delay_ms,
            requests: VecDeque::new(),
            open: BTreeMap::new(),
        }
    }

    /// Runs for `ms` milliseconds, and returns the latencies in ascending order. In each
    /// millisecond, one record is published if fewer than `open_max` are unacknowledged.
    fn run(&mut self, ms: u64, open_max: usize) -> Vec<u64> {
        let world = &mut self.world;
        let mut latencies = Vec::new();

        for _ in 0..ms {
            world.now += 1;
            world.step(1, Input::Tick);
            if self.open.len() < open_max {
                self.open.insert(publish(world, 0), world.now);
            }
            while let Some((_, request)) = self.requests.pop_front_if(|(at, _)| *at <= world.now) {
                world.deliver(request);
            }

            for _ in 0..2 {
                (1..=3).for_each(|id| world.sync(id));
                for packet in std::mem::take(&mut world.packets) {
                    if matches!(packet, Packet::Request { .. }) {
                        self.requests.push_back((world.now + self.delay_ms, packet));
                    } else {
                        world.deliver(packet);
                    }
                }
            }

            for ticket in std::mem::take(&mut world.node(1).acked).into_keys() {
                latencies.push(world.now - self.open.remove(&ticket).unwrap());
            }
        }
        latencies.sort_unstable();
        latencies
    }

    fn overlaps(&self) -> bool {
        let leader = self.world.nodes[&1].machine.as_ref().unwrap();
        leader.rounds.overlaps()
    }
}

#[test]
fn at_a_fixed_rate_records_do_not_wait_for_slow_commits() {
    for (delay_ms, spacing_ms) in [(6, SLOW_MS), (200, 13)] {
        let mut cluster = Distant::new(delay_ms);
        cluster.run(1_500 + 20 * delay_ms, usize::MAX);

        let latencies = cluster.run(500, usize::MAX);
        assert_eq!(latencies.last(), Some(&(delay_ms + spacing_ms)));
    }
}

#[test]
fn publishers_that_wait_for_their_acknowledgements_share_slow_commits_again() {
    let mut cluster = Distant::new(6);
    cluster.run(100, usize::MAX);
    assert!(cluster.overlaps());

    cluster.run(1_000, 4);
    let pushes = cluster.world.pushes;
    let records = cluster.run(1_000, 4).len() as u64;
    assert!(!cluster.overlaps());
    let commits = (cluster.world.pushes - pushes) / 2;
    assert!(
        records > 3 * commits,
        "{records} records in {commits} commits"
    );
}

#[test]
fn commits_do_not_overlap_while_a_recent_one_was_fast() {
    let mut cluster = Distant::new(1);
    cluster.run(100, usize::MAX);
    assert!(!cluster.overlaps());

    cluster.delay_ms = 6;
    cluster.run(RECENT_MS, usize::MAX);
    assert!(!cluster.overlaps());
    cluster.run(RECENT_MS + 500, usize::MAX);
    assert!(cluster.overlaps());
}
