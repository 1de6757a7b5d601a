#![allow(clippy::unwrap_used)]

mod crashes;
mod growth;
mod world;

use super::listing::{Cursor, List, plan};
use super::records::Schedule::{After, At};
use super::*;
use world::{TOPIC, World, filler, numbered, target};

fn id(number: u128) -> Option<Uuid> {
    Some(Uuid::from_u128(number))
}

fn waiting(to: TopicPartition, id: Option<Uuid>, delay_ms: u64) -> Wait {
    Wait::new(to, Default::default(), None, id, After(delay_ms))
}

#[test]
fn records_are_published_when_they_are_due_in_the_order_of_their_log() {
    let mut world = World::new();
    for (number, delay_ms) in [(1, 500), (2, 200), (3, 200), (4, 1)] {
        world.publish(0, number, After(delay_ms));
    }
    world.run(|_| true);
    world.now = 200;
    world.run(|_| true);
    assert_eq!(world.numbers(), [4], "a whole millisecond has to be over");
    world.finish();
    assert_eq!(
        world.published[1..],
        [(0, 2, 201), (0, 3, 201), (0, 1, 501)]
    );
    assert_eq!(world.later.pending().publishes(), 0);
}

#[test]
fn a_new_leader_lets_records_wait_for_the_rest_of_their_time_and_never_longer_than_told() {
    for (wall_off, due) in [(0, 1_001), (-5_000, 1_401), (300, 701), (5_000, 400)] {
        let mut world = World::new();
        world.publish(0, 1, After(1_000));
        world.run(|_| true);
        world.now = 400;
        world.wall_off = wall_off;
        world.restart();
        world.finish();
        assert_eq!(
            world.published,
            [(0, 1, due)],
            "with a clock that is off by {wall_off}"
        );
    }
}

#[test]
fn records_that_became_due_without_a_leader_are_published_in_order_of_their_due_time() {
    let mut world = World::new();
    for (number, delay_ms) in [(3, 30_000), (1, 1_000), (2, 2_000)] {
        world.publish(0, number, After(delay_ms));
    }
    world.now = 10;
    world.wall_off = 60_000;
    world.restart();
    world.finish();
    assert_eq!(world.published, [1, 2, 3].map(|number| (0, number, 10)));
}

#[test]
fn records_for_one_time_keep_their_order_despite_clock_noise_moves_and_failover() {
    for fails_over in [false, true] {
        let mut world = World::new();
        let due_ms = world.wall() + 5_000;
        for (number, noise) in (0..).zip([0, 3, -2, 1, 0, 2]) {
            world.now += 10;
            world.wall_off = noise;
            world.publish(
                0,
                number,
                At {
                    due_ms,
                    now_ms: world.wall() - 7 * noise,
                },
            );
            (0..2).for_each(|_| world.append(filler()));
            world.run(|_| true);
        }
        assert!(world.moves > 0);
        world.wall_off = 0;
        if fails_over {
            world.restart();
        }
        world.finish();
        assert_eq!(
            world.published,
            [0, 1, 2, 3, 4, 5].map(|number| (0, number, 5_001))
        );
    }
}

#[test]
fn a_partition_that_takes_nothing_holds_up_its_own_records_alone_and_is_asked_less_and_less() {
    let mut world = World::new();
    (0..4).for_each(|number| {
        world.publish(
            number % 2,
            number,
            At {
                due_ms: 0,
                now_ms: 1,
            },
        )
    });
    let mut asked = Vec::new();
    while world.now < 100_000 {
        world.run(|partition| partition == 1);
        asked.push(world.now);
        world.now = world.later.deadline().unwrap();
    }
    assert_eq!(world.numbers(), [1, 3]);
    assert_eq!(asked[..5], [0, 100, 300, 700, 1_500]);
    assert_eq!(
        asked[asked.len() - 1] - asked[asked.len() - 2],
        PAUSE_MS_MAX
    );
    world.finish();
    assert_eq!(world.numbers(), [1, 3, 0, 2]);
}

#[test]
fn a_record_that_waits_for_long_does_not_keep_the_log_from_being_trimmed() {
    let mut world = World::new();
    world.publish(0, 0, After(1_000_000));
    // Partition 9 rejects every delivery in this test, so this record stays pending after its
    // delivery starts. Before the log can be trimmed, the record must be copied to the log's end.
    // So must its intent, the log entry that announced the delivery.
    world.publish(9, 1, After(1));
    for _ in 0..20 {
        world.append(filler());
        world.now += 10;
        world.run(|partition| partition != 9);
        assert!(world.log_bytes() < 6 << 20, "{}", world.log_bytes());
    }
    assert!(
        (2..10).contains(&world.claimed_moves),
        "{}",
        world.claimed_moves
    );
    world.restart();
    assert_eq!(
        world.cancel(&[(TOPIC, id(1))]).1,
        [0; 0],
        "its intent came first"
    );
    world.finish();
    assert_eq!(world.published, [(9, 1, 200), (0, 0, 1_000_001)]);
}

#[test]
fn a_late_done_for_a_partly_moved_delivery_repeats_nothing() {
    let mut world = World::new();
    (0..3).for_each(|number| {
        world.publish(
            number % 2,
            number,
            At {
                due_ms: 0,
                now_ms: 1,
            },
        )
    });
    (0..2).for_each(|_| world.step(usize::MAX, true));
    // The first leader delivers records 0 and 2 to their destination, and is replaced before it can
    // log them as done.
    world.advance(0);
    world.restart();
    world.step(usize::MAX, true);
    world.end_flight(2, DeliveryEnd::Failed);
    (0..5).for_each(|_| world.append(filler()));
    world.step(usize::MAX, true);
    assert_eq!(
        world.claimed_moves, 1,
        "the move stops at record 1, whose delivery is in flight"
    );
    world.advance(0);
    world.learn(false);
    assert_eq!(
        world.later.pending().publishes(),
        2,
        "the late record misses the moved one"
    );
    world.finish();
    assert_eq!(
        (world.numbers(), world.later.pending().publishes()),
        (vec![0, 2, 1], 0)
    );
}

#[test]
fn one_producer_serves_a_partition_until_somebody_fences_it() {
    let mut world = World::new();
    for number in 0..5 {
        world.publish(0, number, After(1));
        world.finish();
    }
    assert_eq!(world.producers.len(), 1);
    world
        .producers
        .values_mut()
        .for_each(|last| *last = (u16::MAX, 1));
    world.publish(0, 5, After(1));
    world.finish();
    assert_eq!(
        (world.numbers(), world.producers.len()),
        (vec![0, 1, 2, 3, 4, 5], 2)
    );
}

#[test]
fn a_delivery_has_no_more_records_than_a_batch() {
    let mut world = World::new();
    for first in [0, 4_000, 8_000] {
        world.store(
            &waiting(target(0), None, 1),
            &numbered(first..first + 4_000),
        );
    }
    world.finish();
    assert_eq!(world.numbers(), (0..12_000).collect::<Vec<_>>());
    assert_eq!(world.producers.values().collect::<Vec<_>>(), [&(1, 4_000)]);
}

#[test]
fn keys_choose_again_only_if_the_topic_has_gained_partitions() {
    for (partitions, chooses_again) in [(1, false), (2, false), (50, true)] {
        let mut world = World::new();
        world.partitions = partitions;
        world.store(
            &Wait {
                keyed_among: Some(2),
                ..waiting(target(1), None, 1)
            },
            &numbered(0..8),
        );
        world.publish(1, 8, After(1));
        world.finish();
        assert_eq!(world.published.len(), 9);
        for (partition, number, _) in world.published {
            let by_key = Partitioner::Crc32c.partition(&number.to_le_bytes(), partitions);
            assert_eq!(
                partition,
                if chooses_again && number < 8 {
                    by_key
                } else {
                    1
                }
            );
        }
    }
}

#[test]
fn a_cancellation_takes_only_its_own_topic_and_id_and_stops_at_its_limit() {
    let mut world = World::new();
    let other = TopicPartition {
        topic: TopicId(Uuid::from_u128(8)),
        partition: 0,
    };
    world.store(&waiting(other, id(1), 10), &numbered([9_999]));
    let most = u32::try_from(DELAY_CANCEL_MAX).unwrap();
    (0..most + 3).for_each(|number| world.publish(0, number, After(10)));
    let result = |records, more| Cancelled { records, more };
    assert_eq!(
        world.cancel(&[(TOPIC, id(1)), (TOPIC, id(1))]),
        (vec![result(1, false), result(0, false)], vec![1])
    );
    assert_eq!(
        world.cancel(&[(TOPIC, None)]).0,
        [result(most.into(), true)]
    );
    assert_eq!(world.cancel(&[(TOPIC, None)]).0, [result(2, false)]);
    world.finish();
    assert_eq!(world.numbers(), [9_999]);
}

#[test]
fn a_record_without_an_id_gets_one_that_survives_moves_and_failover() {
    let mut world = World::new();
    (0..2).for_each(|number| world.store(&waiting(target(0), None, 1_000), &numbered([number])));
    let first = world.read([0])[0].id;
    world.now = 100;
    (0..5).for_each(|_| world.append(filler()));
    world.run(|_| true);
    world.restart();
    assert!(world.start > 1, "they were moved");
    assert_eq!(world.cancel(&[(TOPIC, Some(first))]).1, [0]);
}

#[test]
fn pages_of_any_size_list_each_record_once_in_order_while_records_are_moved() {
    for (limit, bytes_max) in [
        (1, usize::MAX),
        (4, usize::MAX),
        (1_000, 1),
        (1_000, usize::MAX),
    ] {
        let mut sources = [World::new(), World::new(), World::new()];
        let mut expected = Vec::new();
        for publish in 0..12_u32 {
            let source = publish as usize % 3;
            let delay_ms = u64::from(9 - publish % 2);
            let numbers = 3 * publish..3 * publish + 3;
            sources[source].store(
                &waiting(target(0), None, delay_ms),
                &numbered(numbers.clone()),
            );
            sources[source].learn(false);
            expected.extend(numbers.map(|number| (delay_ms, source, number)));
        }
        expected.sort_unstable();
        let mut next = Some(Cursor::START);
        let mut listed = Vec::new();
        while let Some(from) = next {
            let summary = |(source, world): (u32, &World)| {
                let List { from, limit } = from.query(source, limit);
                world.later.pending().summary(TOPIC, from, limit)
            };
            let summaries: Vec<_> = (0..).zip(&sources).map(summary).collect();
            assert_eq!(summaries.iter().map(|it| it.count).sum::<u64>(), 36);
            let page = plan(&summaries, from, limit, bytes_max);
            let before = listed.len();
            for (at, range) in page.parts {
                let world = &sources[at.source as usize];
                let waiting = world.read(world.later.pending().offset_of(TOPIC, at.origin));
                listed.extend(
                    world::numbers(&waiting[0].records)
                        .take(range.end as usize)
                        .skip(range.start as usize),
                );
            }
            assert!((1..=limit as usize).contains(&(listed.len() - before)));
            next = page.next.map(|next| next.to_string().parse().unwrap());
            sources[1].append(filler());
            sources[1].run(|_| true);
        }
        assert_eq!(
            listed,
            expected
                .iter()
                .map(|(.., number)| *number)
                .collect::<Vec<_>>()
        );
    }
}
