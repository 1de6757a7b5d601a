#![allow(clippy::unwrap_used)]
use super::*;
use pubsub_core::ids::BrokerId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

fn broker(id: u32, holds: usize) -> BrokerDescription {
    BrokerDescription {
        broker_id: BrokerId(id),
        api_base: String::new(),
        state: BrokerStanding::Active,
        draining: false,
        voter: id <= 3,
        controller: false,
        zone: None,
        sealed: None,
        leads: 0,
        holds,
    }
}

/// A healthy cluster in which every broker holds replicas.
fn cluster(size: u32) -> Seen {
    Seen {
        replicas: size,
        ready: size,
        pods: (1..=size).collect(),
        claims: (1..=size).collect(),
        brokers: Some((1..=size).map(|id| broker(id, 4)).collect()),
        widest_topic: Some(("orders".to_owned(), 3)),
    }
}

fn to(brokers: u32) -> Wanted {
    Wanted {
        brokers,
        founders: 3,
    }
}

fn entry(seen: &mut Seen, broker: u32) -> Option<&mut BrokerDescription> {
    seen.brokers
        .as_mut()
        .unwrap()
        .iter_mut()
        .find(|entry| id(entry) == broker)
}

/// Performs one step of a scaling plan on the simulated cluster, and checks that the step loses no
/// data.
fn perform(step: &Step, seen: &mut Seen) {
    match *step {
        Step::Scale(count) => {
            for stopped in (count + 1..=seen.replicas).filter(|_| count > 0) {
                let is_empty = |entry: &mut BrokerDescription| entry.draining && entry.holds == 0;
                assert!(
                    stopped > 3 && entry(seen, stopped).is_none_or(is_empty),
                    "{step:?} in {seen:?}"
                );
            }
            seen.replicas = count;
        }
        Step::Drain(id) | Step::CancelDrain(id) => {
            assert!(id > 3, "{step:?}");
            entry(seen, id).unwrap().draining = matches!(step, Step::Drain(_));
        }
        Step::DeleteClaim(id) | Step::Forget(id) => {
            assert!(
                id > seen.replicas.max(3) && !seen.pods.contains(&id),
                "{step:?} in {seen:?}"
            );
            assert_eq!(entry(seen, id).unwrap().state, BrokerStanding::Drained);
            if !seen.claims.remove(&id) {
                seen.brokers
                    .as_mut()
                    .unwrap()
                    .retain(|entry| entry.broker_id.0 != id);
            }
        }
        Step::Wait(..) | Step::Refuse(..) | Step::Done => {}
    }
    describe(seen);
}

/// Simulates one step of the work that Kubernetes or the Pubsub controller does for broker `id`,
/// such as starting its pod or moving its replicas.
fn progress(seen: &mut Seen, id: u32) {
    let runs = seen.pods.contains(&id);
    if runs != (id <= seen.replicas) {
        if !seen.pods.remove(&id) {
            seen.pods.insert(id);
            seen.claims.insert(id);
        }
    } else if let Some(entry) = entry(seen, id) {
        if runs {
            entry.holds = if entry.draining {
                entry.holds.saturating_sub(2)
            } else {
                4
            };
        }
    } else if runs {
        seen.brokers.as_mut().unwrap().push(broker(id, 0));
    }
    describe(seen);
}

fn describe(seen: &mut Seen) {
    let brokers = seen.brokers.as_mut().unwrap();
    // A broker is ready only once it is registered.
    let ready = brokers
        .iter()
        .filter(|broker| seen.pods.contains(&id(broker)))
        .count();
    seen.ready = u32::try_from(ready).unwrap();

    brokers.sort_by_key(id);
    for entry in brokers {
        entry.state = match (entry.draining, seen.pods.contains(&id(entry))) {
            (true, _) if entry.holds == 0 => BrokerStanding::Drained,
            (_, false) => BrokerStanding::Fenced,
            (true, true) => BrokerStanding::Draining,
            (false, true) => BrokerStanding::Active,
        };
    }
}

/// Plans and performs scaling steps until the cluster has `wanted` brokers. Returns the steps that
/// were performed.
fn settle(wanted: u32, seen: &mut Seen) -> Vec<Step> {
    let mut actions = Vec::new();
    for _ in 0..200 {
        match plan(to(wanted), seen) {
            Step::Done => return actions,
            Step::Wait(..) | Step::Refuse("DrainRefused", _) => {
                (1..=9).for_each(|id| progress(seen, id))
            }
            step => {
                perform(&step, seen);
                actions.push(step);
            }
        }
    }
    panic!("{wanted} brokers are not reached: {actions:?} in {seen:?}");
}

#[test]
fn brokers_are_drained_together_then_stopped_and_forgotten_after_their_claims() {
    use Step::{DeleteClaim, Drain, Forget, Scale};
    let mut seen = cluster(3);
    assert_eq!(settle(5, &mut seen), [Scale(5)]);
    let expected = [
        Drain(5),
        Drain(4),
        Scale(3),
        DeleteClaim(5),
        Forget(5),
        DeleteClaim(4),
        Forget(4),
    ];
    assert_eq!(settle(3, &mut seen), expected);
}

#[test]
fn voters_are_never_removed_even_while_one_has_no_vote() {
    let mut seen = cluster(5);
    // This is what the chart renders when Helm's `lookup` function is unavailable. The chart then
    // cannot read the real number of founding voters, and uses the wanted broker count instead.
    let rendered = Wanted {
        brokers: 2,
        founders: 2,
    };
    assert!(matches!(
        plan(rendered, &seen),
        Step::Refuse("VoterCannotLeave", _)
    ));
    entry(&mut seen, 3).unwrap().voter = false;
    assert!(matches!(
        plan(to(2), &seen),
        Step::Refuse("VoterCannotLeave", _)
    ));
}

#[test]
fn no_drain_starts_if_a_topic_would_not_fit_in_the_end() {
    let seen = Seen {
        widest_topic: Some(("wide".to_owned(), 4)),
        ..cluster(5)
    };
    let Step::Refuse("ReplicasDoNotFit", message) = plan(to(3), &seen) else {
        panic!("not refused")
    };
    assert!(
        message.starts_with("topic wide has 4 replicas"),
        "{message}"
    );
    assert_eq!(plan(to(4), &seen), Step::Drain(5));
}

#[test]
fn no_drain_starts_while_the_internal_topics_would_lose_a_replica() {
    let mut seen = Seen {
        widest_topic: None,
        ..cluster(5)
    };
    entry(&mut seen, 2).unwrap().state = BrokerStanding::Fenced;
    assert!(matches!(
        plan(to(3), &seen),
        Step::Refuse("DrainRefused", _)
    ));
    assert_eq!(plan(to(4), &seen), Step::Drain(5));
}

#[test]
fn without_a_response_from_brokers_the_cluster_grows_but_does_not_shrink() {
    let seen = Seen {
        brokers: None,
        ..cluster(4)
    };
    assert_eq!(plan(to(5), &seen), Step::Scale(5));
    assert!(matches!(
        plan(to(3), &seen),
        Step::Wait("BrokersUnreachable", _)
    ));
}

#[test]
fn a_stopped_cluster_keeps_its_claims_and_starts_with_all_brokers_that_it_had() {
    let mut seen = cluster(5);
    assert_eq!(settle(0, &mut seen), [Step::Scale(0)]);
    assert_eq!(plan(to(3), &seen), Step::Scale(5));
    assert_eq!(
        starting_count(3, &[5].into(), &[1, 99].into()),
        5,
        "a stray claim starts no brokers"
    );
}

#[test]
fn only_the_drain_of_a_voter_is_left_to_whoever_started_it() {
    let mut seen = cluster(5);
    perform(&Step::Drain(4), &mut seen);
    entry(&mut seen, 2).unwrap().draining = true;
    assert_eq!(settle(5, &mut seen), [Step::CancelDrain(4)]);
}

#[test]
fn the_claim_of_a_broker_that_the_cluster_does_not_know_is_kept() {
    let mut seen = Seen {
        brokers: cluster(3).brokers,
        ready: 3,
        ..cluster(5)
    };
    assert_eq!(settle(3, &mut seen), [Step::Scale(3)]);
    assert_eq!(seen.claims.len(), 5);
}

#[test]
fn a_broker_that_was_stopped_without_a_drain_is_started_to_be_drained() {
    let mut seen = Seen {
        replicas: 3,
        pods: (1..=3).collect(),
        ..cluster(4)
    };
    describe(&mut seen);
    assert_eq!(
        settle(3, &mut seen)[..3],
        [Step::Scale(4), Step::Drain(4), Step::Scale(3)]
    );
}

#[test]
fn any_sequence_of_wanted_counts_loses_nothing_and_ends_at_the_last_one() {
    for seed in 0..500 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut seen = cluster(3);
        let mut wanted = 3;
        for _ in 0..300 {
            match random.random_range(0..20) {
                0 => wanted = random.random_range(0..=9),
                1..6 => perform(&plan(to(wanted), &seen), &mut seen),
                _ => progress(&mut seen, random.random_range(1..=9)),
            }
        }
        let wanted = wanted.max(3);
        settle(wanted, &mut seen);
        let registered: Vec<u32> = seen.brokers.iter().flatten().map(id).collect();
        assert_eq!(
            (seen.replicas, registered),
            (wanted, (1..=wanted).collect()),
            "seed {seed}"
        );
    }
}

#[test]
fn ready_brokers_that_the_responding_cluster_does_not_list_are_not_stopped() {
    let seen = Seen {
        brokers: Some(vec![broker(1, 0)]),
        ..cluster(3)
    };

    let step = plan(
        Wanted {
            brokers: 1,
            founders: 1,
        },
        &seen,
    );

    assert!(matches!(step, Step::Refuse(OTHER_CLUSTER, _)), "{step:?}");
}
