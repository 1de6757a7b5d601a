use super::*;
use crate::control::image::Image;
use crate::group::Held;
use crate::group::requests::JOINED;
use crate::ids::{ClusterId, ControllerEpoch};
use crate::kafka::groups::assigned_topics;

fn consumer(name: &str, assignor: &str, owned: &[u32]) -> Join {
    Join {
        kind: CONSUMER.to_owned(),
        topics: Some(vec![("orders".to_owned(), owned.to_vec())]),
        ..join(&id(name), false, &[assignor])
    }
}

impl World {
    /// Creates a group whose only member `a` owns the partition in generation 1.
    fn assigned_by(assignor: &str) -> Self {
        let mut world = Self::new();
        let joined = world.joined(Operation::Join(consumer("a", assignor, &[])));
        world.sync(&id("a"), &joined.unwrap().unwrap()).unwrap();
        world
    }

    /// Returns how many partitions the coordinator assigns.
    fn request(&mut self, name: &str, held: Option<Held>) -> Result<usize, GroupError> {
        let reply = self.ask(GroupRequest::Join(JoinTopic {
            reader: Reader::Group(group()),
            consumer: Some(id(name)),
            topic: topic(1),
            partitions: 1,
            standby: true,
            held,
            anew: false,
            instance: None,
            session_ms: None,
            profile: None,
            spread: false,
        }));
        Ok(JOINED.decode(reply)?.partitions.len())
    }
}

#[test]
fn nothing_is_assigned_until_a_cooperative_member_has_released_its_partitions() {
    for written in 0..3 {
        let mut world = World::assigned_by("cooperative-sticky");
        let rejoin = |owned| Operation::Join(consumer("a", "cooperative-sticky", owned));
        world.crash_after = Some(written);
        assert_eq!(world.request("http", None), Err(GroupError::Unknown));
        assert_eq!(world.request("http", None), Ok(0));
        assert_eq!(world.heartbeat(&id("a"), 1), Err(GroupError::Rebalancing));

        assert!(matches!(
            world.send(rejoin(&[0])),
            Ok(MemberReply::Revoked(1, _))
        ));
        let Ok(MemberReply::Synced(.., share)) = world.send(Operation::Sync(id("a"), 1, vec![]))
        else {
            panic!("no assignment");
        };
        assert_eq!(assigned_topics(&share.0), Some(vec![]));
        world.fail_over();
        assert_eq!(world.request("http", None), Ok(0));
        assert_eq!(world.commit(Some(&id("a")), 1, (topic(1), 0)), Ok(()));

        assert_eq!(world.send(rejoin(&[])), Err(GroupError::Polls));
        assert_eq!(world.request("http", None), Ok(1));
    }
}

#[test]
fn a_member_that_never_releases_is_removed_at_its_rebalance_timeout() {
    let mut world = World::assigned_by(RANGE);
    while world.now < REBALANCE_MS {
        assert_eq!(world.request("http", None), Ok(0));
        assert_eq!(world.heartbeat(&id("a"), 1), Err(GroupError::Rebalancing));
        world.now += 5_000;
    }

    assert_eq!(world.request("http", None), Ok(1));
    let late = world.send(Operation::Join(consumer("a", RANGE, &[0])));
    assert_eq!(late, Err(GroupError::UnknownMember));
}

#[test]
fn a_member_without_a_common_assignor_starts_a_takeover_that_fences_old_commits() {
    let mut world = World::assigned_by(RANGE);
    for (name, assignor) in [("b", "own"), ("a", RANGE)] {
        let join = Operation::Join(consumer(name, assignor, &[]));
        assert_eq!(world.send(join), Err(GroupError::Polls));
    }

    assert_eq!(world.request("a", None), Ok(1));
    assert_eq!(
        world.commit(Some(&id("a")), 1, (topic(1), 0)),
        Err(GroupError::Fenced)
    );
}

#[test]
fn a_rejected_join_starts_no_takeover() {
    let expired = Held {
        member_epoch: 1,
        owned: None,
    };
    for (assignor, held, error) in [
        (RANGE, Some(expired), GroupError::Fenced),
        ("own", None, GroupError::ClientAssigned),
    ] {
        let mut world = World::assigned_by(assignor);
        assert_eq!(world.request("http", held), Err(error));
        assert_eq!(world.heartbeat(&id("a"), 1), Ok(()));
    }
}

#[test]
fn the_first_rebalance_waits_for_each_new_member_and_the_first_one_leads() {
    let mut world = World::new();
    for name in ["b", "a"] {
        let join = Join {
            initial_delay_ms: 3_000,
            ..consumer(name, RANGE, &[])
        };
        assert_eq!(world.joined(Operation::Join(join)), Ok(None));
        world.now += 2_999;
    }
    assert_eq!(world.joined(Operation::AwaitJoin(id("b"))), Ok(None));

    world.now += 1;
    let first = world
        .joined(Operation::AwaitJoin(id("b")))
        .unwrap()
        .unwrap();
    assert_eq!((first.number, first.members.len()), (1, 2));
}

#[test]
fn a_static_member_that_changes_its_protocol_does_not_wait_for_itself() {
    let mut world = World::assigned_by(RANGE);
    let heartbeat = Heartbeat {
        profile: profile(id("restarted"), RANGE),
        instance: Some(id("a")),
        epoch: 0,
        rebalance_ms: Some(REBALANCE_MS),
        subscription: Subscription::default(),
        topics: [(topic(1), 1)].into(),
        owned: Some(Partitions::new()),
    };
    for _ in 0..2 {
        world
            .send(Operation::ConsumerHeartbeat(heartbeat.clone()))
            .unwrap();
    }

    let members = world.describe().members;
    assert_eq!((members.len(), members[0].assigned.len()), (1, 1));
}

#[test]
fn a_cooperative_member_keeps_no_position_in_a_deleted_topic() {
    let mut world = World::assigned_by("cooperative-sticky");
    let rejoin = |owned| Operation::Join(consumer("a", "cooperative-sticky", owned));
    world.fail_over();
    let empty = Image::genesis(ClusterId(Uuid::nil()), ControllerEpoch(1), BTreeMap::new());
    world.groups.step(0, Input::Metadata(empty.into()));
    world.groups.step(
        0,
        Input::Settled {
            sure: true,
            snapshot_at: None,
        },
    );

    assert_eq!(world.heartbeat(&id("a"), 1), Err(GroupError::Rebalancing));
    assert!(matches!(
        world.send(rejoin(&[0])),
        Ok(MemberReply::Revoked(1, _))
    ));
    assert_eq!(
        world.commit(Some(&id("a")), 1, (topic(2), 0)),
        Err(GroupError::Fenced)
    );

    let next = world.joined(rejoin(&[])).unwrap().unwrap();
    world.sync(&id("a"), &next).unwrap();
    assert_eq!(world.commit(Some(&id("a")), 2, (topic(2), 0)), Ok(()));
}
