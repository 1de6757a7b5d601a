//! Tests of which logs may continue with compacted batches (C1).

use super::super::*;
use super::world::*;
use crate::peer::messages::{ReplicateItem, ReplicateRequest};
use crate::rules::Weakening;

const DAY_MS: i64 = 24 * 3_600_000;

/// Returns a cluster whose logs hold one record. Broker 3 counts as being added.
fn with_one_record(rules: Rules) -> World {
    let mut world = World::with(1, &[1, 2, 3], rules);
    world.run(100);
    world.publish(1, records(1, "value"), Acks::All);
    world.edit_part(0, |entry| entry.adding = vec![BrokerId(3)]);
    world.run(100);
    world
}

/// Like [`with_one_record`], but broker 3 has always been assigned.
fn assigned(compact: bool) -> World {
    let mut world = with_one_record(Rules::default());
    world.edit_part(0, |entry| entry.adding.clear());
    world.edit(|image| {
        let mut topic = (*image.topics[&part(0).topic]).clone();
        topic.config.compact = compact;
        image.topics.insert(part(0).topic, Arc::new(topic));
    });
    world
}

fn restart(world: &mut World) {
    world.crash(3);
    world.start(3);
    world.register(3);
    world.learn(3);
}

/// Sends broker 3 a gap of one offset, and returns its log end.
fn push_gap(world: &mut World, from: Offset, high_watermark: Offset) -> Offset {
    let batch = records(1, "tombstone").placed(from, LeaderEpoch(1), 5);
    let item = ReplicateItem {
        partition: part(0),
        leader_epoch: world.entry().leader_epoch,
        from,
        prev_epoch: LeaderEpoch(1),
        batches: vec![batch.gap_after(None)],
        high_watermark,
        log_start: 0,
        skipped: None,
    };
    let epoch = |id| world.image.brokers[&BrokerId(id)].broker_epoch;
    let request = ReplicateRequest {
        from_epoch: epoch(1),
        to_epoch: epoch(3),
        items: vec![item],
    };
    world.deliver(Packet::Request {
        push: PushId(0),
        from: 1,
        run: world.nodes[&1].run,
        to: 3,
        request,
    });
    world.view(3).log_end
}

#[test]
fn a_log_starts_over_once_after_its_leader_lost_track_of_it() {
    let new_epoch = |world: &mut World| {
        world.elect(1);
        world.learn(3);
    };
    let unseen_removal = |world: &mut World| assert_eq!(push_gap(world, 9, 9), 1);
    let breaks: [fn(&mut World); 3] = [restart, new_epoch, unseen_removal];

    for interrupt in breaks {
        let mut world = with_one_record(Rules::default());
        interrupt(&mut world);
        let ends = [1, 0, 1].map(|from| push_gap(&mut world, from, 9));
        assert_eq!(ends, [0, 1, 2]);

        let mut world = with_one_record(Rules::all_but(&[Weakening::AnyLogContinued]));
        interrupt(&mut world);
        assert_eq!(push_gap(&mut world, 1, 9), 2);
    }
}

#[test]
fn a_log_that_only_fell_behind_continues() {
    let mut world = with_one_record(Rules::default());
    assert_eq!(push_gap(&mut world, 1, 9), 2);
}

#[test]
fn a_log_with_all_committed_records_is_never_emptied() {
    let mut world = with_one_record(Rules::default());
    restart(&mut world);
    assert_eq!(push_gap(&mut world, 1, 1), 2);
}

#[test]
fn a_replica_that_stayed_assigned_starts_over_only_if_tombstones_may_have_expired() {
    for (compact, age_ms, end) in [(true, 60_000, 2), (true, DAY_MS, 0), (false, DAY_MS, 2)] {
        let mut world = assigned(compact);
        restart(&mut world);

        world
            .node(3)
            .machine
            .as_mut()
            .unwrap()
            .set_received_ms(age_ms);
        assert_eq!(push_gap(&mut world, 1, 9), end);
    }
}

#[test]
fn a_replica_starts_over_if_earlier_settings_may_have_removed_tombstones() {
    for (compact, expired_ms, end) in [(true, 4, 2), (true, 5, 0), (false, 4, 2), (false, 5, 0)] {
        let mut world = assigned(compact);
        world.edit(|image| {
            let mut topic = (*image.topics[&part(0).topic]).clone();
            topic.tombstones_expired_ms = Some(expired_ms);
            image.topics.insert(part(0).topic, Arc::new(topic));
        });
        restart(&mut world);

        assert!(world.view(3).may_start_over);
        assert_eq!(push_gap(&mut world, 1, 9), end);
    }
}

#[test]
fn a_returning_log_is_not_read_until_it_has_started_over() {
    let mut world = with_one_record(Rules::default());
    restart(&mut world);
    assert!(world.view(3).may_start_over);

    for from in [1, 0] {
        push_gap(&mut world, from, 9);
        assert!(!world.view(3).may_start_over);
    }
}

#[test]
fn a_restarted_compacted_log_is_not_read_until_it_has_caught_up() {
    for compact in [true, false] {
        let mut world = assigned(compact);
        restart(&mut world);
        assert_eq!(world.view(3).may_start_over, compact);

        push_gap(&mut world, 1, 2);
        assert!(!world.view(3).may_start_over);
    }
}

#[test]
fn a_compacted_log_is_read_after_an_election_and_while_nobody_leads() {
    let mut world = assigned(true);
    world.elect(1);
    world.learn(3);
    assert!(!world.view(3).may_start_over);

    restart(&mut world);
    world.edit_part(0, |entry| entry.leader = None);
    world.learn(3);
    assert!(!world.view(3).may_start_over);
}
