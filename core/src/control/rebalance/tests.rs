#![allow(clippy::unwrap_used)]

use super::*;
use crate::control::fixture::{self, b, done};
use crate::control::image::{BrokerState, TopicEntry};
use crate::control::{Command, Extras, drain, forget, policy};
use crate::feature::Feature;
use crate::ids::{BrokerId, TopicName};
use crate::wire::admin::TopicPatch;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = 200;

fn name(number: usize) -> TopicName {
    TopicName::try_from(format!("t{number}")).unwrap()
}

fn ask(image: &Image, command: &Command) -> Image {
    let mut change = policy::command(image, command).unwrap();
    pins::record(image, command, &mut change);
    done(image, &change.ops)
}

fn request(image: &Image, request: Rebalance) -> Image {
    ask(image, &Command::Rebalance { request })
}

fn creation(number: usize, partitions: u32, factor: u32) -> Command {
    let settings = TopicPatch::default()
        .with_partitions(Some(partitions))
        .with_replication_factor(Some(factor));
    let id = TopicId(uuid::Uuid::from_u128(number as u128 + 1));
    Command::CreateTopic {
        name: name(number),
        id,
        settings,
        leader: None,
        take_ownership: false,
    }
}

/// Returns a cluster that had `before` brokers when its topics were created, and has since grown to
/// `after` brokers. Each element of `topics` gives one topic's partition count and replication
/// factor.
fn grown(before: u32, after: u32, topics: &[(u32, u32)]) -> Image {
    let mut image = Image {
        feature_level: Feature::Rebalancing.level(),
        ..fixture::image(before)
    };
    for (number, (partitions, factor)) in topics.iter().enumerate() {
        image = ask(&image, &creation(number, *partitions, *factor));
    }
    image
        .brokers
        .extend((before + 1..=after).map(|id| (b(id), fixture::broker(id))));
    image
}

fn random(rng: &mut StdRng) -> Image {
    let topics: Vec<_> = (0..rng.random_range(1..12))
        .map(|_| {
            (
                if rng.random() {
                    1
                } else {
                    rng.random_range(1..30)
                },
                rng.random_range(1..=3),
            )
        })
        .collect();
    let before = rng.random_range(3..6);
    grown(before, before + rng.random_range(0..5), &topics)
}

fn random_sizes(image: &Image, rng: &mut StdRng) -> Sizes {
    image
        .partitions()
        .map(|(at, ..)| (at, 1 << rng.random_range(20..34)))
        .collect()
}

/// Simulates the progress of a running cluster: added replicas catch up, moves finish, and each
/// partition's preferred replica becomes its leader.
fn catch_up(image: &Image) -> Image {
    let each = |image: &Image, change: fn(&mut PartitionEntry)| {
        let ops = image.partitions().filter_map(|(at, _, entry)| {
            let mut next = entry.clone();
            change(&mut next);
            changed(at, entry, next)
        });
        done(image, &ops.collect::<Vec<_>>())
    };
    let image = each(image, |entry| entry.isr.clone_from(&entry.replicas));
    let image = done(
        &image,
        &moves::finish(&image, &BTreeSet::new(), Rules::default()),
    );
    each(&image, |entry| entry.leader = entry.preferred())
}

fn zones_of(image: &Image, replicas: &[BrokerId]) -> usize {
    replicas
        .iter()
        .map(|id| &image.brokers[id].zone)
        .collect::<BTreeSet<_>>()
        .len()
}

/// Runs a rebalance to its end, and checks every move. Returns the final image and the number of
/// replicas that were copied.
fn rebalanced(image: &Image, mut sizes: impl FnMut() -> Sizes) -> (Image, usize) {
    let mut image = request(image, Rebalance::Start);
    let mut left = BTreeSet::new();
    let mut copied = 0;
    for _ in 0..1_000 {
        if wants_plan(&image) {
            image = request(&image, Rebalance::Adopt(plan(&image, &sizes())));
        }
        if !image.balancing.is_running() {
            return (image, copied);
        }
        let moving = done(&image, &step(&image, Rules::default()));
        assert!(
            moving
                .partitions()
                .filter(|(.., entry)| entry.is_moving())
                .count()
                <= MOVES_MAX
        );
        for ((at, _, before), (.., entry)) in image.partitions().zip(moving.partitions()) {
            let target = moves::target(entry);
            assert_eq!(
                (target.len(), &entry.isr),
                (before.replicas.len(), &before.isr)
            );
            assert!(zones_of(&image, &target) >= zones_of(&image, &before.replicas));
            assert!(
                !before.placement.is_pinned() || before == entry,
                "{before:?} is pinned"
            );
            assert!(
                entry.adding.iter().all(|id| !left.contains(&(at, *id))),
                "a move of {at} is undone"
            );
            left.extend(entry.removing.iter().map(|id| (at, *id)));
            copied += entry.adding.len();
        }
        image = catch_up(&moving);
    }
    panic!("the rebalance does not end");
}

/// Measures how unevenly `topics` are spread over the live brokers. Returns the difference between
/// the highest and lowest count per broker: first for replicas, then for leaderships.
fn spread<'a>(
    image: &Image,
    topics: impl Iterator<Item = &'a std::sync::Arc<TopicEntry>>,
) -> [usize; 2] {
    let mut counts: BTreeMap<_, _> = image.live_brokers().map(|id| (id, [0, 0])).collect();
    for entry in topics.flat_map(|topic| &topic.partitions) {
        entry
            .replicas
            .iter()
            .for_each(|id| counts.get_mut(id).unwrap()[0] += 1);
        counts.get_mut(&entry.leader.unwrap()).unwrap()[1] += 1;
    }
    [0, 1].map(|role| {
        let counts = || counts.values().map(|count| count[role]);
        counts().max().unwrap() - counts().min().unwrap()
    })
}

fn assert_even(image: &Image, seed: u64) {
    let spread = spread(image, image.topics.values());
    assert!(
        spread.iter().all(|gap| *gap <= 1),
        "seed {seed}: replicas and leaders differ by {spread:?}"
    );
}

#[test]
fn a_rebalance_ends_even_although_sizes_keep_changing() {
    for seed in 0..SEEDS {
        let mut rng = StdRng::seed_from_u64(seed);
        let before = random(&mut rng);
        let (image, _) = rebalanced(&before, || random_sizes(&before, &mut rng));
        assert_even(&image, seed);
        for topic in image.topics.values() {
            let [replicas, _] = spread(&image, std::iter::once(topic));
            assert!(
                replicas <= 2,
                "seed {seed}: the replicas of {} differ by {replicas}",
                topic.name
            );
        }
        assert_eq!(follow_members(&image, BalanceMode::On), [], "seed {seed}");
    }
}

#[test]
fn growing_copies_only_what_the_new_brokers_need() {
    let (image, copied) = rebalanced(&grown(3, 5, &[(20, 3), (10, 3), (15, 2)]), Sizes::new);
    assert_eq!(copied, 120 * 2 / 5);
    assert!(
        image
            .topics
            .values()
            .all(|topic| spread(&image, std::iter::once(topic)) == [0, 0])
    );
    assert_eq!(plan(&image, &Sizes::new()).moves, []);
}

#[test]
fn every_partition_ends_in_as_many_zones_as_possible_and_pinned_ones_stay() {
    for seed in 0..SEEDS {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut image = random(&mut rng);
        let zones = rng.random_range(2..=3);
        image
            .brokers
            .iter_mut()
            .for_each(|(id, entry)| entry.zone = Some(format!("z{}", id.0 % zones)));
        let replicas = image.partitions().next().unwrap().2.replicas.clone();
        let before = ask(
            &image,
            &Command::Reassign {
                name: name(0),
                moves: vec![(0, replicas.clone())],
            },
        );
        let (image, _) = rebalanced(&before, || random_sizes(&before, &mut rng));
        assert_eq!(image.partitions().next().unwrap().2.replicas, replicas);
        for (.., entry) in image.partitions().skip(1) {
            let possible = entry.replicas.len().min(zones as usize);
            assert_eq!(
                zones_of(&image, &entry.replicas),
                possible,
                "seed {seed}: {entry:?}"
            );
        }
    }
}

#[test]
fn after_a_drain_the_other_brokers_end_even() {
    for seed in 0..SEEDS / 4 {
        let mut image = random(&mut StdRng::seed_from_u64(seed));
        image
            .brokers
            .extend([4, 5].map(|id| (b(id), fixture::broker(id))));
        let mut image = rebalanced(&image, Sizes::new).0;
        for broker in [b(4), b(5)] {
            image = ask(&image, &Command::Drain { broker });
        }
        image = done(&image, &follow_members(&image, BalanceMode::On));
        assert!(image.balancing.is_running());
        while obstacle(&image).is_some() {
            assert!(!wants_plan(&image));
            for _ in 0..20 {
                image = done(&image, &drain::step(&image, Rules::default()));
            }
            image = catch_up(&image);
        }
        assert_even(&rebalanced(&image, Sizes::new).0, seed);
    }
}

#[test]
fn large_partitions_are_exchanged_for_small_ones() {
    let image = grown(3, 3, &[(30, 1)]);
    let size = |entry: &PartitionEntry| {
        if entry.replicas == [b(1)] {
            1 << 30
        } else {
            1 << 20
        }
    };
    let sizes: Sizes = image
        .partitions()
        .map(|(at, _, entry)| (at, size(entry)))
        .collect();
    let (image, _) = rebalanced(&image, || sizes.clone());
    let report = report(&image, &sizes, &Default::default(), false);
    let mut large: Vec<_> = report
        .brokers
        .iter()
        .map(|share| (share.bytes >> 30, share.replicas))
        .collect();
    large.sort_unstable();
    assert_eq!(
        (large, report.moves_left),
        (vec![(3, 10), (3, 10), (4, 10)], 0)
    );
}

#[test]
fn thirty_thousand_partitions_are_planned() {
    let image = grown(3, 10, &[(1_000, 3); 30]);
    let report = report(
        &image,
        &random_sizes(&image, &mut StdRng::seed_from_u64(1)),
        &Default::default(),
        false,
    );
    let mean = report
        .brokers
        .iter()
        .map(|share| share.planned_bytes)
        .sum::<u64>()
        / 10;
    for share in &report.brokers {
        assert_eq!(
            (share.planned_replicas, share.planned_leaders),
            (9_000, 3_000)
        );
        assert!(share.planned_bytes.abs_diff(mean) <= mean / 8, "{share:?}");
    }
    assert_eq!(report.moves.len(), 1_000);
}

#[test]
fn thirty_thousand_partitions_are_planned_around_pinned_ones() {
    let mut image = grown(3, 10, &[(1_000, 3); 30]);
    for number in 0..10 {
        let moves = (0..1_000)
            .map(|partition| (partition, vec![b(1), b(2), b(3)]))
            .collect();
        image = ask(
            &image,
            &Command::Reassign {
                name: name(number),
                moves,
            },
        );
    }
    let started = request(&image, Rebalance::Start);
    let planned = request(&started, Rebalance::Adopt(plan(&started, &Sizes::new())));
    assert!(!step(&planned, Rules::default()).is_empty());
    for share in report(&planned, &Sizes::new(), &Default::default(), false).brokers {
        let expected = if share.broker_id <= b(3) {
            10_000
        } else {
            60_000 / 7
        };
        assert!(share.planned_replicas.abs_diff(expected) <= 1, "{share:?}");
    }
}

#[test]
fn requests_that_name_brokers_pin_partitions_until_they_are_released() {
    let image = grown(3, 4, &[(2, 2)]);
    let pinned = |image: &Image| {
        image
            .partitions()
            .filter(|(.., entry)| entry.placement.is_pinned())
            .count()
    };
    let broker = image.partitions().next().unwrap().2.replicas[1];
    let elect = Command::Elect {
        name: name(0),
        partition: Some(0),
        broker: Some(broker),
        unclean: false,
    };
    let extras = Extras {
        replicas: vec![vec![b(1)]; 3],
        ..Extras::default()
    };
    for (command, count) in [
        (
            Command::AddReplica {
                name: name(0),
                broker: b(4),
            },
            2,
        ),
        (elect.clone(), 1),
        (
            Command::Elect {
                name: name(0),
                partition: None,
                broker: None,
                unclean: false,
            },
            0,
        ),
        (
            Command::WithExtras {
                extras,
                wanted: Box::new(creation(1, 3, 1)),
            },
            3,
        ),
    ] {
        assert_eq!(pinned(&ask(&image, &command)), count, "{command:?}");
        assert_eq!(
            pinned(&ask(
                &Image {
                    feature_level: Feature::Rebalancing.level() - 1,
                    ..image.clone()
                },
                &command
            )),
            0
        );
    }
    let elected = ask(&image.with_balancing(), &elect);
    assert_eq!(
        elected.partitions().next().unwrap().2.preferred(),
        Some(broker)
    );
    assert_eq!(pinned(&ask(&elected, &Command::Unpin { name: name(0) })), 0);
}

#[test]
fn a_plan_waits_for_health_and_is_dropped_when_cancelled_or_outdated() {
    let started = request(&grown(3, 5, &[(20, 3)]), Rebalance::Start);
    let first = plan(&started, &Sizes::new());
    let planned = request(&started, Rebalance::Adopt(first.clone()));
    let is_planned = |image: &Image| {
        image
            .partitions()
            .any(|(.., entry)| entry.placement.planned().is_some())
    };
    assert!(is_planned(&planned));
    let fenced = done(
        &planned,
        &policy::fence(&planned, &BTreeSet::from([b(5)]), Rules::default()),
    );
    assert_eq!(
        (step(&fenced, Rules::default()), obstacle(&fenced).unwrap()),
        (vec![], "broker 5 is down".into())
    );
    let cancelled = request(&planned, Rebalance::Cancel);
    assert!(!is_planned(&request(
        &cancelled,
        Rebalance::Adopt(first.clone())
    )));
    assert_eq!(follow_members(&cancelled, BalanceMode::On), []);
    let drained = ask(&planned, &Command::Drain { broker: b(5) });
    let restarted = done(&drained, &follow_members(&drained, BalanceMode::Off));
    assert!(
        restarted.balancing.is_running()
            && !is_planned(&request(&restarted, Rebalance::Adopt(first)))
    );
}

#[test]
fn auto_balances_only_a_cluster_that_was_created_with_it() {
    let existing = grown(3, 4, &[]);
    assert_eq!(follow_members(&existing, BalanceMode::Auto), []);
    let follow = |image: &Image| done(image, &follow_members(image, BalanceMode::Auto));
    assert!(
        !follow(&follow(&grown(3, 3, &[]).with_balancing()))
            .balancing
            .is_running()
    );
    assert!(
        follow(&follow(&existing.with_balancing()))
            .balancing
            .is_running()
    );
}

#[test]
fn only_a_drained_and_stopped_broker_without_a_vote_is_forgotten() {
    let forget = |image: &Image, id| {
        forget::forget(image, b(id), &[b(4)], Rules::default()).map(|change| change.ops)
    };
    let mut image = grown(3, 4, &[(2, 1)]);
    assert!(forget(&image, 4).is_err(), "not drained");
    image
        .brokers
        .values_mut()
        .for_each(|entry| entry.draining = true);
    assert!(forget(&image, 4).is_err(), "running");
    image
        .brokers
        .values_mut()
        .for_each(|entry| entry.state = BrokerState::Fenced);
    assert!(forget(&image, 3).is_err(), "a voter");
    let gone = done(&image, &forget(&image, 4).unwrap());
    assert_eq!((gone.brokers.len(), forget(&gone, 4)), (3, Ok(vec![])));
    assert!(matches!(
        forget(
            &Image {
                feature_level: 7,
                ..image.clone()
            },
            4
        ),
        Err(Refusal::NotYet { .. })
    ));
    image.brokers.get_mut(&b(4)).unwrap().rolled_back = true;
    assert!(forget(&image, 4).is_err(), "a founder that forgot promises");
}
