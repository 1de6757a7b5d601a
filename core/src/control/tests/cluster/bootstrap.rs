//! Tests of when founders (the initial voters) with empty volumes create a new cluster, and when
//! they wait instead.

use super::{Cluster, b};
use crate::control::{BootstrapObstacle, Input};

fn obstacle(cluster: &Cluster, id: u32) -> Option<BootstrapObstacle> {
    cluster.nodes[&b(id)]
        .machine
        .bootstrap_obstacle(cluster.now)
}

fn sole_founder_with_discovery() -> Cluster {
    let mut cluster = Cluster::started(&[1]);
    cluster
        .nodes
        .get_mut(&b(1))
        .unwrap()
        .machine
        .await_discovery(20_000);
    cluster.run(1_000);
    assert_eq!(cluster.controller(), None);
    cluster
}

#[test]
fn a_sole_founder_without_discovery_starts_at_once() {
    Cluster::started(&[1]).until(2, |cluster| cluster.controller().is_some());

    let mut cluster = sole_founder_with_discovery();
    cluster.give(b(1), Input::Discovery { responded: false });
    cluster.until(2, |cluster| cluster.controller().is_some());
}

#[test]
fn a_sole_founder_gives_other_brokers_time_to_register() {
    let mut cluster = sole_founder_with_discovery();

    for _ in 0..2 {
        cluster.give(b(1), Input::Discovery { responded: true });
        cluster.run(9_900);
    }

    assert_eq!(obstacle(&cluster, 1), Some(BootstrapObstacle::Discovery));
    cluster.until(2_000, |cluster| cluster.controller().is_some());
}

#[test]
fn a_sole_founder_waits_until_every_known_broker_reports_that_it_is_empty() {
    let mut cluster = Cluster::started(&[1]);
    cluster.give(b(1), Input::Peers(vec![b(2)]));
    cluster.run(60_000);
    assert_eq!(
        obstacle(&cluster, 1),
        Some(BootstrapObstacle::NoResponse(b(2)))
    );

    cluster.start(2);

    cluster.until(5_000, |cluster| cluster.all_registered(&[1, 2]));
}

#[test]
fn several_founders_stop_waiting_for_a_silent_broker_and_give_no_vote_to_an_empty_one() {
    let mut cluster = Cluster::started(&[1, 2, 3]);
    cluster.start(4);
    for id in 1..=3 {
        cluster.give(b(id), Input::Peers(vec![b(4), b(5)]));
    }

    cluster.until(15_000, |cluster| cluster.all_registered(&[1, 2, 3, 4]));

    assert_eq!(cluster.image(1).voters.len(), 3);
}

#[test]
fn a_member_keeps_empty_founders_from_creating_a_cluster_even_after_it_stops() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.start(4);
    cluster.until(5_000, |cluster| cluster.all_registered(&[4]));
    (1..=3).for_each(|id| cluster.kill(id));
    cluster.disks.clear();
    cluster.queue.clear();

    for id in 1..=3 {
        cluster.start(id);
        cluster.give(b(id), Input::Peers(vec![b(4)]));
    }
    cluster.run(2_000);
    cluster.kill(4);
    cluster.run(20_000);

    assert_eq!(
        obstacle(&cluster, 3),
        Some(BootstrapObstacle::ClusterExists(b(4)))
    );
}
