//! Tests of the risks that brokers report: voters that have lost their vote, full disks, and
//! machines that run several voters. Also tests recovery after volumes were replaced too quickly.

use super::*;
use crate::control::Status;

fn status(cluster: &Cluster, id: u32) -> Status {
    cluster.nodes[&b(id)].machine.status(cluster.now)
}

fn replace_volume(cluster: &mut Cluster, id: u32) {
    cluster.kill(id);
    cluster.disks.remove(&b(id));
    cluster.run(3_000);
    cluster.start(id);
}

/// Returns a cluster of three brokers in which broker 1 has restarted on a new, empty volume and
/// has not regained its vote yet.
fn refilled() -> Cluster {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    replace_volume(&mut cluster, 1);
    cluster.until(10_000, |cluster| cluster.all_registered(&[1, 2, 3]));
    cluster
}

#[test]
fn a_refilled_broker_awaits_its_vote_until_the_moment_that_it_has_it() {
    let mut cluster = refilled();
    assert_eq!(
        status(&cluster, 2).risks.without_vote,
        BTreeSet::from([b(1)])
    );
    cluster.until(60_000, |cluster| !status(cluster, 1).awaits_vote);
    assert!(
        cluster
            .image(1)
            .is_voter(b(1), cluster.nodes[&b(1)].disk.storage_id)
    );
    cluster.run(1_000);
    assert_eq!(status(&cluster, 2).risks.warnings(), [""; 0]);
}

#[test]
fn no_broker_awaits_a_vote_that_it_cannot_get() {
    let mut cluster = Cluster::ready(&[1]);
    // Add brokers 2 and 3 to the configured list of founders (initial voters). The controller was
    // started with the old list, so it will not make them voters. Broker 4 is on neither list.
    cluster.founders = Some(vec![b(1), b(2), b(3)]);
    [2, 3, 4].into_iter().for_each(|id| cluster.start(id));
    cluster.until(20_000, |cluster| cluster.all_registered(&[1, 2, 3, 4]));
    cluster.run(5_000);
    assert!((1..=4).all(|id| !status(&cluster, id).awaits_vote));

    let mut cluster = refilled();
    cluster.kill(2);
    cluster.run(10_000);
    assert_eq!(cluster.controller(), None);
    assert!(!status(&cluster, 1).awaits_vote, "the majority is lost");
}

#[test]
fn a_volume_that_is_known_to_be_replaced_need_not_be_named_for_recovery() {
    for (survivor, lost) in [(3, &[2][..]), (1, &[2]), (1, &[1, 2]), (3, &[1, 2])] {
        let mut cluster = refilled();
        replace_volume(&mut cluster, 2);
        cluster.run(20_000);
        assert_eq!(cluster.controller(), None);
        cluster.found_anew(survivor, lost).unwrap();
        cluster.until(20_000, |cluster| cluster.all_registered(&[1, 2, 3]));
        assert!(status(&cluster, 2).awaits_vote, "{survivor} {lost:?}");
        cluster.until(200_000, |cluster| cluster.image(2).voters.len() == 3);
    }
}

#[test]
fn an_old_copy_of_a_volume_does_not_prevent_recovery() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    let copy = cluster.nodes[&b(1)].disk.clone();
    cluster.kill(1);
    cluster.start(1);
    cluster.until(10_000, |cluster| cluster.all_registered(&[1, 2, 3]));
    cluster.run(1_000);
    (1..=3).for_each(|id| cluster.kill(id));
    cluster.disks.insert(b(1), copy);
    cluster.disks.remove(&b(2));
    (1..=3).for_each(|id| cluster.start(id));
    cluster.run(20_000);
    assert_eq!(cluster.controller(), None);
    cluster.found_anew(3, &[2]).unwrap();
}

#[test]
fn every_broker_learns_of_a_full_disk_and_of_voters_on_one_node() {
    let mut cluster = Cluster::started(&[1, 2, 3]);
    cluster.start(4);
    for (id, node) in [(1, "a"), (2, "b"), (3, "a"), (4, "b")] {
        cluster
            .nodes
            .get_mut(&b(id))
            .unwrap()
            .machine
            .run_on(Some(node.to_owned()));
    }
    cluster.give(b(2), Input::Storage { healthy: false });
    cluster.run(10_000);
    for id in 1..=4 {
        let risks = status(&cluster, id).risks;
        assert_eq!(risks.disk_full, BTreeSet::from([b(2)]));
        assert_eq!(
            risks.shared_nodes,
            BTreeMap::from([("a".to_owned(), vec![b(1), b(3)])]),
            "4 does not vote"
        );
    }
    cluster.give(b(2), Input::Storage { healthy: true });
    cluster.kill(3);
    cluster.until(10_000, |cluster| {
        status(cluster, 1).risks.warnings().is_empty()
    });
}

#[test]
fn a_controller_that_only_old_copies_answer_resigns_so_that_recovery_can_start() {
    // The delay decides whether the stuck proposal fences the old processes or registers the new.
    for down_ms in [0, 200, 400, 800] {
        let mut cluster = Cluster::ready(&[1, 2, 3]);
        let copies = [1, 2].map(|id| (id, cluster.nodes[&b(id)].disk.clone()));
        for id in [1, 2] {
            cluster.kill(id);
            cluster.start(id);
            cluster.until(10_000, |cluster| cluster.all_registered(&[1, 2, 3]));
            cluster.run(1_000);
        }

        [1, 2].into_iter().for_each(|id| cluster.kill(id));
        cluster.run(down_ms);
        for (id, copy) in copies {
            cluster.disks.insert(b(id), copy);
            cluster.start(id);
        }
        cluster.run(20_000);
        assert_eq!(cluster.controller(), None, "down for {down_ms} ms");
        cluster.found_anew(3, &[1, 2]).unwrap();
        cluster.until(20_000, |cluster| cluster.all_registered(&[1, 2, 3]));
    }
}
