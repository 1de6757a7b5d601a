//! Tests of idempotency keys. A publish that is retried within the deduplication window is stored
//! only once, even if the leader changes.

use super::super::*;
use super::trims::trim;
use super::world::*;
use crate::dedup::{Claim, KeyHash, KeyUse, Layout};
use crate::feature::Feature;
use crate::wire::admin::Partitioner;
use proptest::prelude::*;

const WINDOW_MS: u32 = 600_000;

fn settled(partitions: usize) -> World {
    let mut world = World::new(partitions);
    world.learn_all();
    world.settle();
    world
}

fn claim(key: &str, fingerprint: u64) -> Claim {
    let topic = part(0).topic;
    let used = KeyUse {
        fingerprint,
        layout: Layout::new(Partitioner::Crc32c, 2),
    };
    Claim {
        topic,
        key: KeyHash::new(topic, None, key),
        used,
        window_ms: WINDOW_MS,
    }
}

fn keyed(claim: Claim) -> Batch {
    records(2, "x").claimed(Some(&claim), 0)
}

/// Publishes, and returns the base offset and whether the records were a duplicate.
fn published(
    world: &mut World,
    id: u32,
    partition: u32,
    batch: Batch,
) -> Result<(Offset, bool), AppendError> {
    let ticket = world.append(id, part(partition), batch, Acks::All);
    world.step(id, Input::Flush { now_ms: 5 });
    world.run(500);
    world.nodes[&id].acked[&ticket]
        .clone()
        .map(|appended| (appended.base_offset, appended.duplicate))
}

fn restart(world: &mut World, id: u32) {
    world.crash(id);
    world.start(id);
    world.register(id);
}

#[test]
fn keyed_publishes_share_a_batch_and_a_repeat_waits_for_the_commit() {
    let mut world = settled(1);
    world.append(1, part(0), records(1, "plain"), Acks::All);
    let tickets =
        ["a", "b", "b", "a"].map(|key| world.append(1, part(0), keyed(claim(key, 1)), Acks::All));
    world.step(1, Input::Flush { now_ms: 5 });
    world.sync(1);
    assert!(world.nodes[&1].acked.is_empty(), "nothing is committed");
    world.run(500);
    let result = |ticket| {
        world.nodes[&1].acked[&ticket]
            .clone()
            .map(|it| (it.base_offset, it.duplicate))
    };
    assert_eq!(
        tickets.map(result),
        [Ok((1, false)), Ok((3, false)), Ok((3, true)), Ok((1, true))]
    );
    assert_eq!(world.log(2), [(0, 1)]);
}

#[test]
fn another_request_with_the_key_is_refused_in_every_partition() {
    let mut world = settled(2);
    assert_eq!(
        published(&mut world, 1, 0, keyed(claim("a", 1))),
        Ok((0, false))
    );
    for partition in 0..2 {
        assert_eq!(
            published(&mut world, 1, partition, keyed(claim("a", 2))),
            Err(AppendError::KeyReused)
        );
    }
    let mut grown = claim("a", 1);
    grown.used.layout = Layout::new(Partitioner::Crc32c, 3);
    assert_eq!(
        published(&mut world, 1, 1, keyed(grown)),
        Err(AppendError::Repartitioned)
    );
    let other_piece = records(1, "y").claimed(Some(&claim("a", 1)), 2);
    assert_eq!(published(&mut world, 1, 1, other_piece), Ok((0, false)));
}

#[test]
fn a_key_is_free_again_after_its_window_and_leaves_the_disk() {
    let mut world = settled(1);
    let short = |fingerprint| {
        keyed(Claim {
            window_ms: 2_000,
            ..claim("a", fingerprint)
        })
    };
    assert_eq!(published(&mut world, 1, 0, short(1)), Ok((0, false)));
    assert_eq!(published(&mut world, 1, 0, short(1)), Ok((0, true)));
    world.run(3_000);
    assert_eq!(published(&mut world, 1, 0, short(2)), Ok((2, false)));
    assert!(world.nodes.values().all(|node| node.receipts.len() == 1));
}

#[test]
fn a_new_replica_learns_the_keys_of_records_that_were_compacted_away() {
    let mut world = settled(1);
    for key in ["a", "b", "c"] {
        published(&mut world, 1, 0, keyed(claim(key, 1))).unwrap();
    }
    world.compact(1, 0b1111);
    world.wipe(3);
    restart(&mut world, 3);
    world.run(4_000);
    assert_eq!(world.isr(), [1, 2, 3]);
    world.elect(3);
    world.run(500);
    assert_eq!(
        published(&mut world, 3, 0, keyed(claim("b", 1))),
        Ok((2, true))
    );
}

/// Returns a cluster whose followers accept the keys of deleted records.
fn upgraded() -> World {
    let mut world = settled(1);
    world.edit(|image| image.feature_level = Feature::SkippedKeys.level());
    world.learn_all();
    world
}

fn publish_keys(world: &mut World, keys: &[&str]) {
    for key in keys {
        published(world, 1, 0, keyed(claim(key, 1))).unwrap();
    }
}

/// Lets broker 3 catch up and lead, and checks that it knows the offset of each key.
fn assert_learned_by_3(world: &mut World, keys: &[&str]) {
    world.run(8_000);
    assert_eq!(world.isr(), [1, 2, 3]);
    assert_eq!(
        world.nodes[&3].receipts.len(),
        world.nodes[&1].receipts.len()
    );
    world.elect(3);
    world.run(500);
    for (key, offset) in keys.iter().zip((0..).step_by(2)) {
        let repeat = published(world, 3, 0, keyed(claim(key, 1)));
        assert_eq!(repeat, Ok((offset, true)), "{key}");
    }
}

#[test]
fn a_new_replica_learns_the_keys_of_deleted_records() {
    // The log starts inside a batch, between two, or at its end.
    for start in 1..=6 {
        let mut world = upgraded();
        publish_keys(&mut world, &["a", "b", "c"]);
        trim(&mut world, start);
        world.run(500);
        world.wipe(3);
        restart(&mut world, 3);
        assert_learned_by_3(&mut world, &["a", "b", "c"]);
    }
}

#[test]
fn a_replica_that_falls_behind_the_log_start_keeps_its_keys_and_learns_the_others() {
    for start in 3..=6 {
        let mut world = upgraded();
        publish_keys(&mut world, &["a"]);
        world.cut.insert((1, 3));
        world.publish(1, keyed(claim("b", 1)), Acks::All);
        world.run(20_000);
        assert_eq!(world.isr(), [1, 2]);
        publish_keys(&mut world, &["c"]);
        trim(&mut world, start);
        world.cut.clear();
        assert_learned_by_3(&mut world, &["a", "b", "c"]);
    }
}

#[test]
fn the_key_of_a_truncated_batch_is_forgotten_also_after_a_restart() {
    let mut world = settled(1);
    world.cut.extend([(1, 2), (1, 3)]);
    world.publish(1, keyed(claim("lost", 1)), Acks::All);
    world.settle();
    world.elect(2);
    world.cut.clear();
    world.learn_all();
    assert_eq!(
        published(&mut world, 2, 0, keyed(claim("kept", 1))),
        Ok((0, false))
    );
    restart(&mut world, 1);
    world.run(4_000);
    world.elect(1);
    world.run(500);
    assert_eq!(
        published(&mut world, 1, 0, keyed(claim("kept", 1))),
        Ok((0, true))
    );
    assert_eq!(
        published(&mut world, 1, 0, keyed(claim("lost", 2))),
        Ok((2, false))
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_key_is_stored_once_under_any_failover(
        steps in prop::collection::vec((0_u8..12, 1_u32..=3, 0_usize..6), 0..80),
    ) {
        let mut world = settled(1);
        let batch = |key: usize| keyed(claim(&key.to_string(), 1));
        let mut sent = Vec::new();
        for (kind, id, number) in steps {
            let leader = world.entry().leader.map_or(id, |leader| leader.0);
            match kind {
                0..=2 => sent.push((number, leader, world.publish(leader, batch(number), Acks::All))),
                3..=5 if !world.packets.is_empty() => {
                    let packet = world.packets.remove(number % world.packets.len());
                    world.deliver(packet);
                }
                6 | 7 => world.sync(id),
                8 if world.isr().contains(&id) => world.elect(id),
                9 if id != leader => restart(&mut world, id),
                10 => world.settle(),
                _ => world.learn(id),
            }
        }
        world.run(4_000);
        let leader = world.entry().leader.unwrap().0;
        let offsets: Vec<_> = (0..6).map(|key| published(&mut world, leader, 0, batch(key)).unwrap().0).collect();
        prop_assert_eq!(world.view(leader).log_end, 12);
        prop_assert_eq!(offsets.iter().collect::<BTreeSet<_>>().len(), 6);
        for (key, id, ticket) in sent {
            if let Some(Ok(appended)) = world.nodes[&id].acked.get(&ticket) {
                prop_assert_eq!(appended.base_offset, offsets[key]);
            }
        }
    }
}
