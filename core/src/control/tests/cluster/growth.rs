//! Tests of how a running cluster gains voters when discovery's list of voters grows.

use super::{Cluster, b};
use crate::control::{Input, Risks};

/// Returns a cluster whose brokers take their list of voters from discovery.
fn discovered(voters: u32) -> Cluster {
    let ids: Vec<_> = (1..=voters).collect();
    let mut cluster = Cluster::new(&[]);
    cluster.founders = None;
    ids.iter().for_each(|id| cluster.start(*id));
    list(&mut cluster, voters);
    cluster.until(5_000, |cluster| cluster.all_registered(&ids));
    cluster
}

/// Reports the first `voters` brokers as discovery's list to all running brokers.
fn list(cluster: &mut Cluster, voters: u32) {
    let running: Vec<_> = cluster.nodes.keys().copied().collect();
    for id in running {
        cluster.give(id, Input::Genesis((1..=voters).map(b).collect()));
    }
}

fn join(cluster: &mut Cluster, ids: &[u32], voters: u32) {
    ids.iter().for_each(|id| cluster.start(*id));
    list(cluster, voters);
    cluster.until(20_000, |cluster| cluster.all_registered(ids));
}

fn risks(cluster: &Cluster, id: u32) -> Risks {
    cluster.nodes[&b(id)].machine.status(cluster.now).risks
}

#[test]
fn one_voter_becomes_three_once_both_new_brokers_have_joined() {
    let mut cluster = discovered(1);
    join(&mut cluster, &[2], 3);
    cluster.run(40_000);
    assert_eq!(cluster.image(1).voters.len(), 1, "two would be worse");

    join(&mut cluster, &[3], 3);
    cluster.run(5_000);
    assert_eq!(cluster.image(1).voters.len(), 1, "3 has only just joined");
    assert!((1..=3).all(|id| risks(&cluster, id).regaining_vote.contains(&b(3))));
    cluster.until(60_000, |cluster| cluster.image(3).voters.len() == 3);
    cluster.run(1_000);
    assert_eq!(risks(&cluster, 1).warnings(), [""; 0]);

    cluster.kill(1);
    cluster.until(10_000, |cluster| cluster.controller().is_some());
}

#[test]
fn three_voters_become_five_which_survive_the_loss_of_two() {
    let mut cluster = discovered(3);
    join(&mut cluster, &[4, 5], 5);
    cluster.until(60_000, |cluster| cluster.image(5).voters.len() == 5);
    cluster.run(1_000);

    cluster.kill(2);
    cluster.kill(3);
    cluster.until(10_000, |cluster| cluster.controller().is_some());
}

#[test]
fn a_brokers_own_list_overrides_discovery_and_one_voter_is_reported() {
    let mut cluster = Cluster::ready(&[1]);
    join(&mut cluster, &[2, 3], 3);
    cluster.run(40_000);

    assert_eq!(cluster.image(1).voters.len(), 1);
    assert!((1..=3).all(|id| risks(&cluster, id).too_few_voters == Some(1)));
}
