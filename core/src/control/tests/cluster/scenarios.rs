//! Timed scenarios in which a cluster starts, loses brokers, and gets them back.

use super::*;
use crate::feature::Feature;
use crate::health::assessment::{Assessment, Cause, Fault};
use crate::limits::{DELAY_PARTITIONS, DELAY_TOPIC};

#[test]
fn a_single_voter_is_controller_and_active_without_waiting() {
    let mut cluster = Cluster::started(&[1]);
    let took = cluster.until(1_000, |cluster| cluster.all_registered(&[1]));
    assert!(took <= 5, "{took} ms");
    assert_eq!(cluster.controller(), Some(b(1)));
    let outcome = cluster.create(1, "a", 3, fixture::config(1, 1)).unwrap();
    assert!(outcome.changed);
}

#[test]
fn three_founders_are_ready_in_a_fraction_of_a_second_led_by_the_highest() {
    let mut cluster = Cluster::started(&[1, 2, 3]);
    let took = cluster.until(5_000, |cluster| cluster.all_registered(&[1, 2, 3]));
    assert!(took < 600, "{took} ms");
    assert_eq!(cluster.controller(), Some(b(3)));
    let clusters: BTreeSet<_> = (1..=3).map(|id| cluster.image(id).cluster_id).collect();
    assert_eq!(clusters.len(), 1);
    assert_eq!(cluster.image(1).voters.len(), 3);
}

#[test]
fn a_controller_does_not_report_a_rivals_epoch_as_its_own() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    let own = cluster.image(3).at.epoch;

    let message = Message::Election {
        round: 1,
        epoch: ControllerEpoch(own.0 + 1),
        accepted: At::default(),
    };
    cluster.carry(b(2), b(3), message);
    cluster.run(10);

    let status = cluster.nodes[&b(3)].machine.status(cluster.now);
    assert_eq!((status.leading, status.epoch), (true, own));
}

#[test]
fn founders_wait_for_the_last_one_and_then_begin_at_once() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.start(1);
    cluster.start(3);
    cluster.run(20_000);
    assert_eq!(
        cluster.controller(),
        None,
        "two of three must not found a cluster"
    );
    cluster.start(2);
    let took = cluster.until(5_000, |cluster| cluster.all_registered(&[1, 2, 3]));
    assert!(took < 1_200, "{took} ms");
}

#[test]
fn two_wiped_voters_of_three_do_not_found_a_second_cluster() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    let before = cluster.image(1).cluster_id;
    for id in [2, 3] {
        cluster.kill(id);
        cluster.disks.remove(&b(id));
        cluster.start(id);
    }
    cluster.run(30_000);
    assert_eq!(cluster.controller(), None);
    assert!(
        cluster
            .nodes
            .values()
            .all(|node| node.disk.cluster_id.is_none_or(|id| id == before))
    );
}

#[test]
fn the_last_voter_founds_its_cluster_anew_and_the_others_get_their_votes_back() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    let topic = cluster
        .create(3, "a", 2, fixture::config(3, 2))
        .unwrap()
        .topic;
    cluster.run(1_000);
    let before = cluster.image(1).clone();
    let refused = |outcome| match outcome {
        Err(Refusal::Conflict { detail }) => detail,
        other => panic!("{other:?}"),
    };
    assert!(refused(cluster.found_anew(1, &[2, 3])).contains("3 is controller"));
    for id in [2, 3] {
        cluster.kill(id);
        cluster.disks.remove(&b(id));
    }
    cluster.run(1_000);
    cluster.start(2);
    cluster.run(20_000);
    assert!(refused(cluster.found_anew(1, &[3])).contains("2 of 3 voters are not lost"));
    assert!(refused(cluster.found_anew(2, &[1, 3])).contains("has no cluster metadata"));
    cluster.found_anew(1, &[2, 3]).unwrap();
    cluster.start(3);
    cluster.until(20_000, |cluster| cluster.all_registered(&[1, 2, 3]));
    cluster.until(200_000, |cluster| cluster.image(1).voters.len() == 3);
    let after = cluster.image(3).clone();
    assert_eq!(after.cluster_id, before.cluster_id);
    assert_eq!(
        leaders(&after),
        BTreeSet::from([Some(b(1))]),
        "only broker 1 has the records"
    );
    for (old, new) in before.topics[&topic]
        .partitions
        .iter()
        .zip(&after.topics[&topic].partitions)
    {
        assert!(
            new.leader_epoch.0 > old.leader_epoch.0 + 1_000,
            "the lost ones may have used some"
        );
    }
}

#[test]
fn a_voter_that_still_has_its_volume_can_not_be_given_up() {
    let mut cluster = Cluster::ready(&[1, 2, 3, 4, 5]);
    [3, 4, 5].into_iter().for_each(|id| cluster.kill(id));
    cluster.run(20_000);
    assert_eq!(cluster.controller(), None);
    match cluster.found_anew(1, &[2, 3, 4, 5]) {
        Err(Refusal::Conflict { detail }) => {
            assert_eq!(
                detail,
                "broker 2 is running with its volume, so it is not lost"
            )
        }
        other => panic!("{other:?}"),
    }
    cluster.found_anew(1, &[3, 4, 5]).unwrap();
}

#[test]
fn a_topic_is_created_once_and_seen_by_every_broker() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    let outcome = cluster.create(3, "a", 2, fixture::config(3, 2)).unwrap();
    assert!(outcome.changed);
    let again = cluster.create(3, "a", 2, fixture::config(3, 2)).unwrap();
    assert_eq!((again.topic, again.changed), (outcome.topic, false));
    let other = cluster
        .create(3, "a", 3, fixture::config(3, 2))
        .unwrap_err();
    assert!(matches!(other, Refusal::TopicExists { .. }), "{other:?}");
    let elsewhere = cluster
        .create(1, "b", 1, fixture::config(1, 1))
        .unwrap_err();
    assert_eq!(
        elsewhere,
        Refusal::NotController {
            controller: Some(b(3))
        }
    );
    let many = cluster
        .create(3, "b", 1, fixture::config(4, 2))
        .unwrap_err();
    assert_eq!(
        many,
        Refusal::TooFewBrokers {
            wanted: 4,
            alive: 3
        }
    );
    cluster.run(10);
    for id in 1..=3 {
        assert!(
            cluster.image(id).topics.contains_key(&outcome.topic),
            "broker {id} lacks the topic"
        );
    }
}

#[test]
fn requests_that_come_together_are_committed_in_one_image() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.run(6_000);
    let before = cluster.image(3).at.version;
    let all = (1..=50).map(|number| {
        let name = TopicName::try_from(format!("t{}", number % 49).as_str()).unwrap();
        let id = TopicId(Uuid::from_u128(900 + number));
        let config = fixture::config(3, 2);
        let command = Command::CreateTopic {
            name,
            id,
            settings: fixture::settings(1, &config),
            leader: None,
            take_ownership: false,
        };
        (Ticket(u64::MAX - u64::try_from(number).unwrap()), command)
    });
    let all: Vec<_> = all.collect();
    cluster.give(b(3), Input::ProposeAll(all));
    cluster.until(3_000, |cluster| cluster.replies.len() == 50);
    let changed: Vec<_> = cluster
        .replies
        .values()
        .map(|reply| reply.as_ref().unwrap().changed)
        .collect();
    assert_eq!(
        changed.iter().filter(|changed| **changed).count(),
        49,
        "the same topic twice is one"
    );
    assert_eq!(cluster.image(3).at.version, before + 1);
    let led = |id| {
        cluster
            .image(3)
            .partitions()
            .filter(|(_, _, entry)| entry.leader == Some(b(id)))
            .count()
    };
    assert!(
        (1..=3).all(|id| led(id) >= 16),
        "placed evenly, each by what came before it"
    );
}

#[test]
fn heartbeats_alone_write_nothing_to_disk() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.run(2_000);
    let before: Vec<_> = cluster.nodes.values().map(|node| node.persists).collect();
    cluster.run(20_000);
    let after: Vec<_> = cluster.nodes.values().map(|node| node.persists).collect();
    assert_eq!(before, after);
}

#[test]
fn a_killed_controller_is_replaced_in_half_a_second_and_its_partitions_move_in_the_barrier() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.create(3, "a", 6, fixture::config(3, 2)).unwrap();
    cluster.run(300);
    cluster.kill(3);
    let took = cluster.until(5_000, |cluster| cluster.controller().is_some());
    assert!(took < 600, "{took} ms");
    assert_eq!(cluster.controller(), Some(b(2)));
    let image = cluster.image(2);
    assert_eq!(image.brokers[&b(3)].state, BrokerState::Fenced);
    assert!(
        !leaders(image).contains(&Some(b(3))) && !leaders(image).contains(&None),
        "{:?}",
        leaders(image)
    );
    assert!(image.partitions().all(|(_, _, entry)| entry.isr.len() == 2));
}

#[test]
fn a_vanished_controller_is_replaced_within_a_second_and_a_half() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    for id in [1, 2] {
        cluster.cut.extend([(b(3), b(id)), (b(id), b(3))]);
    }
    let leads = |cluster: &Cluster| cluster.nodes[&b(2)].machine.status(cluster.now).leading;
    let took = cluster.until(5_000, leads);
    assert!(took < 1_600, "{took} ms");
    assert_eq!(
        cluster.controller(),
        Some(b(2)),
        "the isolated controller steps down by itself"
    );
    cluster.cut.clear();
    cluster.run(3_000);
    assert_eq!(
        cluster.controller(),
        Some(b(2)),
        "a returning higher id does not force its way back"
    );
    assert!(cluster.all_registered(&[1, 2, 3]));
}

#[test]
fn a_controller_that_is_told_to_stop_gives_up_its_leaderships_and_then_its_role() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.create(3, "a", 3, fixture::config(3, 2)).unwrap();
    cluster.run(1_000);
    cluster.give(b(3), Input::Stop);
    let has_leaders = |it: &Cluster| leaders(it.image(2)).contains(&Some(b(3)));
    let took = cluster.until(1_000, |it| !has_leaders(it));
    assert!(took <= 30, "{took} ms");
    // It lingers in its ISRs, in case the others stop too.
    cluster.until(1_100, |cluster| cluster.controller() == Some(b(2)));
    let stopped = |cluster: &Cluster| {
        cluster.nodes[&b(3)]
            .actions
            .iter()
            .any(|action| matches!(action, Action::Stopped))
    };
    let more = cluster.until(1_000, stopped);
    assert!(more <= 30, "{more} ms more");
    assert!(
        cluster
            .image(2)
            .partitions()
            .all(|(_, _, entry)| !entry.isr.contains(&b(3)))
    );
    cluster.kill(3);
    cluster.run(5_000);
    assert_eq!(cluster.controller(), Some(b(2)));
    cluster.start(3);
    cluster.until(2_000, |cluster| cluster.all_registered(&[3]));
}

#[test]
fn a_higher_id_that_is_back_is_given_the_role_only_if_that_is_wanted_and_after_half_a_minute() {
    for preempt in [false, true] {
        let mut cluster = Cluster::ready(&[1, 2, 3]);
        cluster.preempt = preempt;
        for id in [1, 2] {
            cluster.kill(id);
            cluster.start(id);
            cluster.until(5_000, |cluster| cluster.all_registered(&[1, 2, 3]));
        }
        cluster.kill(3);
        cluster.until(5_000, |cluster| cluster.controller() == Some(b(2)));
        cluster.start(3);
        cluster.until(5_000, |cluster| cluster.all_registered(&[3]));
        cluster.run(25_000);
        assert_eq!(cluster.controller(), Some(b(2)));
        cluster.run(10_000);
        assert_eq!(cluster.controller(), Some(b(if preempt { 3 } else { 2 })));
    }
}

#[test]
fn a_stopping_broker_loses_its_leaderships_before_it_stops() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.create(3, "a", 6, fixture::config(3, 2)).unwrap();
    cluster.run(500);
    cluster.give(b(1), Input::Stop);
    let stopped = |cluster: &Cluster| {
        cluster.nodes[&b(1)]
            .actions
            .iter()
            .any(|action| matches!(action, Action::Stopped))
    };
    let took = cluster.until(1_000, |it| !leaders(it.image(3)).contains(&Some(b(1))));
    assert!(took <= 20, "{took} ms");
    assert!(!stopped(&cluster));
    cluster.until(1_100, stopped);
    assert!(
        !cluster
            .events(3)
            .contains(&Event::BrokerSilent { broker: b(1) }),
        "a planned stop is no failure"
    );
}

#[test]
fn a_silent_broker_is_fenced_and_returns_with_its_registration() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.create(3, "a", 3, fixture::config(3, 2)).unwrap();
    let before = cluster.image(3).brokers[&b(1)].broker_epoch;
    for id in [2, 3] {
        cluster.cut.extend([(b(1), b(id)), (b(id), b(1))]);
    }
    let took = cluster.until(5_000, |cluster| !cluster.image(3).is_active(b(1)));
    assert!((1_200..=1_800).contains(&took), "{took} ms");
    cluster.cut.clear();
    cluster.until(2_000, |cluster| cluster.all_registered(&[1]));
    assert_eq!(cluster.image(3).brokers[&b(1)].broker_epoch, before);
    cluster.run(1_000);
    assert_eq!(
        cluster.controller(),
        Some(b(3)),
        "its return did not disturb the controller"
    );
}

#[test]
fn an_older_program_that_was_away_while_the_level_rose_does_not_take_part_again() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.versions = (1, 8);
    cluster.start(4);
    cluster.until(5_000, |cluster| cluster.all_registered(&[4]));
    for id in [1, 2, 3] {
        cluster.cut.extend([(b(4), b(id)), (b(id), b(4))]);
    }
    cluster.until(5_000, |cluster| !cluster.image(3).is_active(b(4)));
    cluster.give(b(2), Input::Need { level: 9 });
    cluster.until(5_000, |cluster| cluster.image(3).feature_level == 9);
    cluster.cut.clear();
    cluster.until(5_000, |cluster| !cluster.nodes.contains_key(&b(4)));
    assert!(!cluster.image(3).is_active(b(4)));
}

#[test]
fn a_killed_broker_is_fenced_after_two_refused_connections() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.kill(1);
    let took = cluster.until(5_000, |cluster| !cluster.image(3).is_active(b(1)));
    assert!(took <= 600, "{took} ms");
}

#[test]
fn a_restarted_leader_never_resumes_its_leader_epoch() {
    let mut cluster = Cluster::ready(&[1]);
    let outcome = cluster.create(1, "a", 1, fixture::config(1, 1)).unwrap();
    let before = cluster.image(1).topics[&outcome.topic].partitions[0].clone();
    cluster.kill(1);
    cluster.start(1);
    cluster.until(2_000, |cluster| cluster.all_registered(&[1]));
    let after = &cluster.image(1).topics[&outcome.topic].partitions[0];
    assert_eq!(after.leader, Some(b(1)));
    assert!(after.leader_epoch > before.leader_epoch);
}

#[test]
fn a_wiped_broker_leaves_every_isr_and_comes_back_as_a_follower() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.create(3, "a", 3, fixture::config(3, 2)).unwrap();
    cluster.kill(1);
    cluster.disks.remove(&b(1));
    cluster.start(1);
    cluster.until(5_000, |cluster| cluster.all_registered(&[1]));
    let image = cluster.image(1);
    assert!(
        image
            .partitions()
            .all(|(_, _, entry)| !entry.isr.contains(&b(1)) && entry.leader.is_some())
    );
    assert_eq!(cluster.controller(), Some(b(3)));
}

#[test]
fn a_wiped_voter_votes_again_after_half_a_minute_and_then_counts() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.kill(1);
    cluster.disks.remove(&b(1));
    cluster.start(1);
    let storage = cluster.nodes[&b(1)].disk.storage_id;
    cluster.run(25_000);
    assert!(!cluster.image(3).is_voter(b(1), storage));
    cluster.until(15_000, |cluster| cluster.image(3).is_voter(b(1), storage));
    cluster.run(1_000);
    cluster.kill(3);
    cluster.until(3_000, |cluster| cluster.controller() == Some(b(2)));
}

#[test]
fn an_observer_without_a_vote_joins_and_gets_replicas_of_the_internal_topic() {
    let mut cluster = Cluster::ready(&[1]);
    for id in [4, 5] {
        cluster.start(id);
        cluster.until(5_000, |cluster| cluster.all_registered(&[id]));
    }
    cluster.run(1_000);
    let image = cluster.image(5);
    assert_eq!(image.voters.len(), 1);
    assert!(
        image
            .partitions()
            .all(|(_, topic, entry)| topic.name.is_internal() && entry.replicas.len() == 3)
    );
}

#[test]
fn delayed_records_get_their_internal_topic_once_all_brokers_can_publish_them() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    cluster.run(1_000);
    let replicas = |cluster: &Cluster| {
        let image = cluster.image(1);
        let of_later = image
            .partitions()
            .filter(|(_, topic, _)| topic.name.as_str() == DELAY_TOPIC);
        of_later
            .map(|(_, _, entry)| entry.replicas.len())
            .collect::<Vec<_>>()
    };
    assert!(replicas(&cluster).is_empty());
    cluster.give(
        b(2),
        Input::Need {
            level: Feature::Queues.level(),
        },
    );
    cluster.until(5_000, |cluster| {
        replicas(cluster) == [3; DELAY_PARTITIONS as usize]
    });
}

#[test]
fn the_whole_cluster_returns_after_all_were_killed() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    let outcome = cluster.create(3, "a", 3, fixture::config(3, 2)).unwrap();
    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.start(id);
    }
    let took = cluster.until(5_000, |cluster| cluster.all_registered(&[1, 2, 3]));
    assert!(took < 2_500, "{took} ms");
    let image = cluster.image(1);
    assert!(image.topics.contains_key(&outcome.topic));
    assert!(!leaders(image).contains(&None));
}

#[test]
fn deleted_topics_are_forgotten_once_every_broker_has_obeyed_and_not_before() {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    let names: Vec<_> = (0..1_100)
        .map(|number| TopicName::try_from(format!("t{number}")).unwrap())
        .collect();
    let all = |command: &dyn Fn(usize) -> Command, from: u64| {
        (from..)
            .map(Ticket)
            .zip((0..names.len()).map(command))
            .collect::<Vec<_>>()
    };
    let create = |number: usize| Command::CreateTopic {
        name: names[number].clone(),
        id: TopicId(Uuid::from_u128(9_000 + u128::try_from(number).unwrap())),
        settings: fixture::settings(1, &fixture::config(1, 1)),
        leader: None,
        take_ownership: false,
    };
    let delete = |number: usize| Command::DeleteTopic {
        name: names[number].clone(),
        owner_uid: None,
        empty: None,
    };
    cluster.give(b(3), Input::ProposeAll(all(&create, u64::MAX / 2)));
    cluster.until(3_000, |cluster| {
        cluster.image(3).topics.named(&names[0]).is_some()
    });
    cluster.kill(1);
    cluster.run(5_000);
    cluster.give(b(3), Input::ProposeAll(all(&delete, u64::MAX / 4)));
    cluster.run(200_000);
    assert_eq!(
        cluster.image(3).tombstones.len(),
        names.len(),
        "a broker that is away has the data"
    );
    cluster.start(1);
    cluster.run(200_000);
    assert!((1..=3).all(|id| cluster.image(id).tombstones.is_empty()));
    assert!(
        cluster
            .create(3, "t0", 1, fixture::config(3, 2))
            .unwrap()
            .changed
    );
    cluster.run(100);
    let named = |id| cluster.image(id).topics.named(&names[0]).is_some();
    assert!((1..=3).all(named), "changes go on as deltas");
}

#[test]
fn a_controller_whose_heartbeats_arrive_without_its_proposals_is_replaced() {
    assert_stuck_controller_is_replaced(&Assessment {
        links_down: [(b(1), 1), (b(2), 1), (b(3), 2)].into(),
        ..Default::default()
    });
}

#[test]
fn a_stuck_controller_is_replaced_although_the_link_between_the_others_was_down() {
    let cut = |id| Fault {
        broker: b(id),
        cause: Cause::LinkDown(b(3)),
    };
    assert_stuck_controller_is_replaced(&Assessment {
        faults: [cut(1), cut(2)].into(),
        links_down: [(b(1), 2), (b(2), 2), (b(3), 2)].into(),
        ..Default::default()
    });
}

fn assert_stuck_controller_is_replaced(health: &Assessment) {
    let mut cluster = Cluster::ready(&[1, 2, 3]);
    assert_eq!(cluster.controller(), Some(b(3)));
    cluster.loses_proposals = Some(b(3));
    cluster.give(b(3), Input::Need { level: 2 });
    cluster.run(1_000);

    for id in 1..=3 {
        cluster.give(b(id), Input::Health(health.clone()));
    }

    cluster.until(5_000, |cluster| cluster.controller() == Some(b(2)));
    cluster.until(5_000, |cluster| cluster.image(1).feature_level == 2);
}
