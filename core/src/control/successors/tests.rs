use super::*;
use crate::control::fixture::{add_topic, b, done, image};
use crate::health::assessment::{Cause, Fault};

/// Returns the leader of a partition after `relieve`. The first replica led it before.
fn leader(replicas: &[u32], health: &Assessment) -> u32 {
    let before = done(&image(3), &[add_topic("t", 2, replicas)]);
    let after = done(&before, &relieve(&before, health, &BTreeSet::new()));
    let (_, _, entry) = after.partitions().next().unwrap();
    entry.leader.unwrap().0
}

/// Returns an assessment in which the `current` links are down, and the `earlier` ones recently
/// were.
fn links(current: &[(u32, u32)], earlier: &[(u32, u32)]) -> Assessment {
    let mut health = Assessment::default();
    for (one, other) in current {
        health.faults.insert(Fault {
            broker: b(*one),
            cause: Cause::LinkDown(b(*other)),
        });
    }
    for (one, other) in current.iter().chain(earlier) {
        for end in [one, other] {
            *health.links_down.entry(b(*end)).or_default() += 1;
        }
    }
    health
}

#[test]
fn a_link_that_is_down_outweighs_those_that_were() {
    let cut_off = links(&[(1, 2), (1, 3)], &[(2, 3)]);
    assert_eq!(leader(&[1, 2, 3], &cut_off), 2);
    assert_eq!(leader(&[3, 2, 1], &cut_off), 3);

    let one_link = links(&[(1, 2)], &[(1, 3), (2, 3)]);
    assert_eq!(leader(&[1, 2, 3], &one_link), 3);
}

#[test]
fn a_broker_that_is_cut_off_yields_to_those_that_were_slow() {
    let health = Assessment {
        impaired: [b(2), b(3)].into(),
        ..links(&[(1, 2), (1, 3)], &[])
    };
    assert_eq!(leader(&[1, 2, 3], &health), 2);
    assert_eq!(leader(&[3, 2, 1], &health), 3);
}

#[test]
fn a_broker_that_is_slow_yields_to_those_that_were() {
    for cause in [
        Cause::DiskStalled,
        Cause::DiskSlow,
        Cause::CpuStarved,
        Cause::NetworkSlow,
    ] {
        let broker = b(1);
        let health = Assessment {
            faults: [Fault { broker, cause }].into(),
            impaired: [b(1), b(2), b(3)].into(),
            ..Assessment::default()
        };
        assert_eq!(leader(&[1, 2, 3], &health), 2, "{cause:?}");
    }
}

#[test]
fn the_flapping_links_of_one_broker_move_no_partition_between_the_others() {
    for health in [links(&[(1, 2)], &[(1, 3)]), links(&[(1, 3)], &[(1, 2)])] {
        assert_eq!(leader(&[2, 3, 1], &health), 2);
        assert_eq!(leader(&[3, 2, 1], &health), 3);
    }
}
