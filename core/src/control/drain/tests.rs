//! Tests of the pure functions that drain brokers.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::control::fixture::{b, done};
use crate::control::{Command, fixture, policy};
use crate::rules::Rules;

fn ask(image: &Image, command: &Command) -> Result<Image, Refusal> {
    policy::command(image, command).map(|change| done(image, &change.ops))
}

fn drain(image: &Image, id: u32) -> Result<Image, Refusal> {
    ask(image, &Command::Drain { broker: b(id) })
}

fn with_topics(brokers: u32, count: u32, replicas: &[u32]) -> Image {
    let names = [
        "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m",
    ];
    let ops: Vec<_> = names
        .iter()
        .take(size(count))
        .map(|name| fixture::add_topic(name, 1, replicas))
        .collect();
    done(&fixture::image(brokers), &ops)
}

/// Returns the image after all added replicas have caught up.
fn synced(image: &Image) -> Image {
    let ops: Vec<_> = image
        .partitions()
        .filter_map(|(partition, _, entry)| {
            changed(
                partition,
                entry,
                PartitionEntry {
                    isr: entry.replicas.clone(),
                    ..entry.clone()
                },
            )
        })
        .collect();
    done(image, &ops)
}

fn rules() -> Rules {
    Rules::default()
}

fn stepped(image: &Image) -> Image {
    let image = done(image, &moves::finish(image, &BTreeSet::new(), rules()));
    done(&image, &step(&image, rules()))
}

fn held(image: &Image, id: u32) -> usize {
    image
        .partitions()
        .filter(|(_, _, entry)| entry.replicas.contains(&b(id)))
        .count()
}

#[test]
fn leaderships_go_first_then_replicas_some_at_a_time_until_nothing_is_left() {
    let image = drain(&with_topics(4, 12, &[1, 2, 3]), 1).unwrap();
    assert_eq!(image.brokers[&b(1)].state, BrokerState::Draining);
    let first = stepped(&image);
    let led = |image: &Image| {
        image
            .partitions()
            .filter(|(_, _, entry)| entry.leader == Some(b(1)))
            .count()
    };
    assert_eq!((led(&first), held(&first, 4)), (2, 0));
    let second = stepped(&first);
    assert_eq!((led(&second), held(&second, 4)), (0, 0));
    let third = stepped(&second);
    assert_eq!(held(&third, 4), MOVES_MAX);
    assert_eq!(
        step(&third, rules()),
        vec![],
        "no more than so many at a time"
    );
    let image = stepped(&synced(&stepped(&synced(&third))));
    assert_eq!((held(&image, 1), held(&image, 4)), (0, 12));
    assert_eq!(step(&image, rules()), vec![]);
}

#[test]
fn a_draining_broker_is_not_placed_on_and_stays_draining_through_restarts() {
    let image = drain(&with_topics(3, 1, &[2, 3]), 1).unwrap();
    assert!(!image.live_brokers().any(|id| id == b(1)));
    let image = done(
        &image,
        &policy::fence(&image, &BTreeSet::from([b(1)]), rules()),
    );
    assert_eq!(image.brokers[&b(1)].state, BrokerState::Fenced);
    let image = done(&image, &[policy::unfence(&image, b(1)).unwrap()]);
    assert_eq!(image.brokers[&b(1)].state, BrokerState::Draining);
    let image = ask(&image, &Command::CancelDrain { broker: b(1) }).unwrap();
    assert_eq!(image.brokers[&b(1)].state, BrokerState::Active);
}

#[test]
fn a_drain_is_refused_where_a_topic_would_not_fit_and_repeated_without_effect() {
    let image = with_topics(3, 1, &[1, 2, 3]);
    let Err(Refusal::Conflict { detail }) = drain(&image, 1) else {
        panic!("three replicas on two brokers")
    };
    assert!(detail.contains("topic a has 3 replicas"), "{detail}");
    assert_eq!(
        drain(&image, 9),
        Err(Refusal::BrokerNotFound { broker: b(9) })
    );
    let image = drain(&with_topics(3, 1, &[1, 2]), 1).unwrap();
    assert_eq!(
        policy::command(&image, &Command::Drain { broker: b(1) })
            .unwrap()
            .ops,
        vec![]
    );
    assert!(matches!(drain(&image, 2), Err(Refusal::Conflict { .. })));
}

#[test]
fn a_drain_is_refused_where_what_another_one_still_has_to_move_would_not_fit() {
    let image = drain(&with_topics(4, 1, &[1, 3, 4]), 1).unwrap();
    assert!(
        matches!(drain(&image, 2), Err(Refusal::Conflict { .. })),
        "2 is the only place left"
    );
}

#[test]
fn moves_that_wait_for_dead_brokers_hold_up_no_others() {
    let alone: Vec<_> = ["n", "o", "p", "q", "r", "s", "t", "u"]
        .iter()
        .map(|name| fixture::add_topic(name, 1, &[5]))
        .collect();
    let image = done(&with_topics(5, 1, &[5, 1, 2]), &alone);
    let image = done(
        &image,
        &policy::fence(&image, &BTreeSet::from([b(5)]), rules()),
    );
    let mut image = drain(&image, 5).unwrap();
    image = stepped(&stepped(&image));
    let left = |image: &Image| {
        image
            .partitions()
            .any(|(_, topic, entry)| topic.name.as_str() == "a" && entry.removing.is_empty())
    };
    assert!(!left(&image), "it has a leader that others can copy from");
}

#[test]
fn a_replica_too_many_goes_without_a_place_for_it() {
    let image = drain(&with_topics(4, 1, &[1, 3, 4]), 1).unwrap();
    let name = crate::ids::TopicName::try_from("a").unwrap();
    let image = ask(&image, &Command::AddReplica { name, broker: b(2) }).unwrap();
    let image = stepped(&stepped(&synced(&stepped(&synced(&image)))));
    assert_eq!((held(&image, 1), held(&image, 2)), (0, 1));
}

#[test]
fn a_cancelled_drain_takes_its_moves_back() {
    let image = stepped(&stepped(&drain(&with_topics(3, 1, &[1, 2]), 1).unwrap()));
    assert_eq!(image.partitions().next().unwrap().2.adding, vec![b(3)]);
    let image = ask(&image, &Command::CancelDrain { broker: b(1) }).unwrap();
    let entry = image.partitions().next().unwrap().2;
    assert_eq!(
        (entry.replicas.as_slice(), entry.adding.len()),
        ([b(2), b(1)].as_slice(), 0)
    );
    assert_eq!(step(&image, rules()), vec![]);
}

#[test]
fn the_internal_topic_shrinks_to_what_is_left() {
    let image = fixture::image(3);
    let image = synced(&done(
        &image,
        &policy::reconcile(&image, &BTreeSet::new(), &BTreeSet::new(), true, rules()),
    ));
    let mut image = drain(&image, 3).unwrap();
    for _ in 0..10 {
        image = synced(&stepped(&image));
        image = done(
            &image,
            &policy::reconcile(&image, &BTreeSet::new(), &BTreeSet::new(), true, rules()),
        );
    }
    assert_eq!(held(&image, 3), 0);
    let topic = image.topics.values().next().unwrap();
    assert_eq!(
        (topic.config.replication_factor, topic.config.min_isr),
        (2, 1)
    );
    assert!(
        image
            .partitions()
            .all(|(_, _, entry)| entry.replicas.len() == 2)
    );
}

#[test]
fn a_replica_moves_to_the_zone_that_loses_it() {
    let mut image = with_topics(6, 1, &[1, 3, 5]);
    for (id, entry) in &mut image.brokers {
        entry.zone = Some(format!("zone-{}", (id.0 - 1) / 2));
    }
    let image = stepped(&stepped(&drain(&image, 5).unwrap()));
    assert_eq!(image.partitions().next().unwrap().2.adding, vec![b(6)]);
}
