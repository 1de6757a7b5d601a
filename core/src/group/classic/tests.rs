#![allow(clippy::unwrap_used)]
use super::super::coordinator::{self, Groups};
use super::*;
use uuid::Uuid;

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
const NONE: [u32; 0] = [];
const SESSION_MS: u64 = 10_000;

fn id(name: &str) -> MemberId {
    (
        GroupId::try_from("g").unwrap(),
        ConsumerId::try_from(name).unwrap(),
    )
}

fn join_request(name: &str, owned: &[u32]) -> Request {
    let topic = Subscribed {
        name: TopicName::try_from("t").unwrap(),
        topic: TOPIC,
        owned: owned.to_vec(),
    };
    Request::Join {
        member: id(name),
        protocol: "range".to_owned(),
        topics: vec![topic],
        session_ms: SESSION_MS,
        options: Options::default(),
    }
}

/// A test setup with one broker's `Members` state machine, and a group coordinator whose log
/// appends are committed immediately. The test topic has two partitions.
#[derive(Default)]
struct World {
    members: Members,
    groups: Groups,
    now: Mono,
    tickets: u64,
}

impl World {
    fn begin(&mut self, request: Request) -> Vec<Action> {
        self.tickets += 1;
        self.members.step(
            self.now,
            Input::Request(Ticket(self.tickets), request),
            |_| Some(2),
        )
    }

    fn complete(&mut self, mut actions: Vec<Action>) -> Result<Reply, MemberError> {
        loop {
            match actions.remove(0) {
                Action::Reply(_, result) => return result,
                Action::Ask(call, request) => {
                    let response = Input::Response(call, self.coordinate(request));
                    actions.extend(self.members.step(self.now, response, |_| Some(2)));
                }
            }
        }
    }

    fn coordinate(&mut self, request: GroupRequest) -> Result<GroupReply, GroupError> {
        let mut input = coordinator::Input::Request {
            ticket: Ticket(1),
            request,
        };
        loop {
            for action in self.groups.step(self.now, input) {
                if let coordinator::Action::Reply { result, .. } = action {
                    return result;
                }
            }
            input = coordinator::Input::Settled {
                sure: true,
                snapshot_at: None,
            };
        }
    }

    fn request(&mut self, request: Request) -> Result<Reply, MemberError> {
        let actions = self.begin(request);
        self.complete(actions)
    }

    /// Joins the group, and returns the member's generation and assigned partitions.
    fn join(&mut self, name: &str, owned: &[u32]) -> (i32, Vec<u32>) {
        let Ok(Reply::Joined(generation)) = self.request(join_request(name, owned)) else {
            panic!("{name}")
        };
        (
            generation,
            self.members
                .assignment(&id(name), generation)
                .unwrap()
                .topics
                .remove(0)
                .1,
        )
    }

    fn heartbeat(&mut self, name: &str, generation: i32) -> Result<Reply, MemberError> {
        self.request(Request::Heartbeat {
            member: id(name),
            generation,
        })
    }

    fn commit(&mut self, name: &str, generation: i32, partition: u32) -> Result<(), GroupError> {
        let (group, consumer) = id(name);
        let offsets = vec![(
            TopicPartition {
                topic: TOPIC,
                partition,
            },
            5,
        )];
        match self.request(Request::Commit {
            transaction: None,
            group,
            consumer: Some(consumer),
            generation,
            offsets,
            annotations: vec![],
        }) {
            Ok(Reply::Committed(mut results)) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_revoked_partition_moves_only_after_its_owner_joins_without_it() {
    let mut world = World::default();
    let (first, _) = world.join("a", &[]);
    assert_eq!(world.heartbeat("a", first), Ok(Reply::Done));
    assert_eq!(world.join("b", &[]).1, NONE);
    assert_eq!(world.heartbeat("a", first), Err(MemberError::Rejoin));
    let (second, kept) = world.join("a", &[0, 1]);
    assert_eq!(
        world.heartbeat("a", first),
        Err(MemberError::StaleGeneration)
    );
    assert_eq!(
        world.members.assignment(&id("a"), first),
        Err(MemberError::StaleGeneration)
    );
    assert_eq!(world.heartbeat("a", second), Err(MemberError::Rejoin));
    assert_eq!(world.join("b", &[]).1, NONE, "a heartbeat gave it away");
    assert_eq!(world.commit("a", second, 1 - kept[0]), Ok(()));
    world.join("a", &kept);
    assert_eq!(world.join("b", &[]).1, [1 - kept[0]]);
}

#[test]
fn a_commit_from_before_a_partition_was_lost_and_regained_is_fenced() {
    let mut world = World::default();
    let (old, _) = world.join("a", &[]);
    world.join("b", &[]);
    let lost = 1 - world.join("a", &[]).1[0];
    world.join("b", &[]);
    assert_eq!(
        world.request(Request::Leave { member: id("b") }),
        Ok(Reply::Done)
    );
    let (new, _) = world.join("a", &[]);
    assert_eq!(world.commit("a", old, lost), Err(GroupError::Fenced));
    assert_eq!(
        (
            world.commit("a", old, 1 - lost),
            world.commit("a", new, lost)
        ),
        (Ok(()), Ok(()))
    );
}

#[test]
fn a_broker_that_does_not_know_a_member_accepts_its_commits_only_during_its_session() {
    let mut world = World::default();
    let (generation, _) = world.join("a", &[]);
    world.members = Members::default();
    assert_eq!(world.heartbeat("a", generation), Err(MemberError::Rejoin));
    assert_eq!(world.commit("a", generation, 0), Ok(()));
    world.now += SESSION_MS;
    assert_eq!(world.commit("a", generation, 0), Err(GroupError::Fenced));
    assert_eq!(world.commit("a", -1, 0), Ok(()), "the group is empty");
}

#[test]
fn after_a_change_of_coordinator_commits_renew_a_session_only_after_a_heartbeat() {
    for (has_heartbeat, successors_share) in [(false, &[0, 1][..]), (true, &[])] {
        let mut world = World::default();
        let (generation, _) = world.join("a", &[]);
        world.groups.begin(world.now);
        if has_heartbeat {
            assert_eq!(world.heartbeat("a", generation), Ok(Reply::Done));
        }

        world.now += SESSION_MS - 1;
        assert_eq!(world.commit("a", generation, 0), Ok(()));
        world.now += 1;

        assert_eq!(world.join("b", &[]).1, successors_share);
    }
}

#[test]
fn a_member_whose_session_ended_learns_that_its_partitions_are_lost() {
    let mut world = World::default();
    let (generation, _) = world.join("a", &[]);
    world.now += SESSION_MS;
    assert_eq!(world.heartbeat("a", generation), Err(MemberError::Unknown));
    assert_eq!(world.join("a", &[]).1, [0, 1]);
    world.now += SESSION_MS;
    assert_eq!(
        world.request(join_request("a", &[0, 1])),
        Err(MemberError::Unknown)
    );
    assert_eq!(
        world.join("a", &[0, 1]).1,
        [0, 1],
        "a client that repeats its request is not refused forever"
    );
}

#[test]
fn a_slow_heartbeat_does_not_undo_a_later_join() {
    let mut world = World::default();
    let (old, _) = world.join("a", &[]);
    let slow = world.begin(Request::Heartbeat {
        member: id("a"),
        generation: old,
    });
    world.join("b", &[]);
    let (new, _) = world.join("a", &[]);
    assert_eq!(world.complete(slow), Err(MemberError::Rejoin));
    assert_eq!(world.heartbeat("a", new), Ok(Reply::Done));
}

#[test]
fn a_topic_that_a_join_omits_is_left_and_members_are_bounded_in_time_and_number() {
    let mut world = World::default();
    let without_topics = |name: &str| Request::Join {
        member: id(name),
        protocol: String::new(),
        topics: vec![],
        session_ms: SESSION_MS,
        options: Options::default(),
    };
    world.join("a", &[]);
    world.request(without_topics("a")).unwrap();
    assert_eq!(world.join("b", &[]).1, [0, 1]);
    for number in 0..MEMBERS_MAX + 10 {
        world.request(without_topics(&number.to_string())).unwrap();
    }
    world.members.make_room(&Tenants::default());
    assert_eq!(world.members.members.len(), MEMBERS_KEPT);
    world.now += REMEMBERED_MS_MIN;
    assert_eq!(world.heartbeat("a", 0), Err(MemberError::Rejoin));
    let Members {
        members,
        expiries,
        pending,
    } = &world.members;
    assert!(members.is_empty() && expiries.is_empty() && pending.is_empty());
}

#[test]
fn a_second_process_of_a_static_member_fences_the_first_at_every_broker() {
    let process = |number| {
        crate::group::kafka::new_member_id("", Some("pod"), Uuid::from_u128(number)).unwrap()
    };
    let old = process(1);
    let new = process(2);
    let mut world = World::default();
    let mut start = |id: &ConsumerId| {
        let mut request = join_request(id.as_str(), &[]);
        if let Request::Join { options, .. } = &mut request {
            options.is_new = true;
        }
        let Ok(Reply::Joined(generation)) = world.request(request) else {
            panic!("{id}")
        };
        generation
    };
    let first = start(&old);
    let second = start(&new);
    let fenced = Err(GroupError::TakenOver.into());
    assert_eq!(world.heartbeat(old.as_str(), first), fenced);
    assert_eq!(
        world.commit(old.as_str(), first, 0),
        Err(GroupError::TakenOver)
    );
    assert_eq!(world.request(join_request(old.as_str(), &[])), fenced);
    assert_eq!(world.heartbeat(new.as_str(), second), Ok(Reply::Done));
    world.members = Members::default();
    assert_eq!(world.request(join_request(old.as_str(), &[])), fenced);
    assert_eq!(world.join(new.as_str(), &[]).1, [0, 1]);
}

#[test]
fn heartbeats_do_not_keep_a_member_that_does_not_join_again_within_its_rebalance_timeout() {
    let mut world = World::default();
    let mut request = join_request("a", &[]);
    if let Request::Join { options, .. } = &mut request {
        options.rebalance_ms = Some(SESSION_MS / 2);
    }
    let Ok(Reply::Joined(generation)) = world.request(request) else {
        panic!()
    };
    world.join("b", &[]);
    assert_eq!(world.heartbeat("a", generation), Err(MemberError::Rejoin));
    world.now += SESSION_MS / 2;
    assert_eq!(world.heartbeat("a", generation), Err(MemberError::Unknown));
    assert_eq!(world.join("b", &[]).1, [0, 1]);
}

#[test]
fn leaked_members_of_one_tenant_do_not_evict_a_member_with_a_shorter_session() {
    let mut tenant = crate::wire::tenants::Tenant::default();
    tenant.prefix = "a.".to_owned();
    let tenants = Tenants::from(BTreeMap::from([("a".to_owned(), tenant)]));
    let mut world = World::default();
    let (generation, _) = world.join("b", &[]);

    for number in 0..MEMBERS_MAX {
        let group = GroupId::try_from(format!("a.{number}")).unwrap();
        let joined = world.request(Request::Join {
            member: (group, id("leaked").1),
            protocol: "range".to_owned(),
            topics: Vec::new(),
            session_ms: 2 * REMEMBERED_MS_MIN,
            options: Options::default(),
        });
        assert!(joined.is_ok());
        world.members.make_room(&tenants);
    }

    assert_eq!(world.members.usage(world.now), (MEMBERS_KEPT, MEMBERS_MAX));
    assert_eq!(world.heartbeat("b", generation), Ok(Reply::Done));
}
