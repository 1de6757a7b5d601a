mod takeover;

use super::*;
use crate::group::JoinTopic;
use proptest::prelude::*;
use std::collections::BTreeMap;

const SESSION_MS: u64 = 10_000;
const REBALANCE_MS: u64 = 15_000;

fn join(member: &ConsumerId, is_new: bool, protocols: &[&str]) -> Join {
    let input = Opaque(member.to_string().into());
    Join {
        profile: profile(member.clone(), protocols[0]),
        is_new,
        kind: "connect".to_owned(),
        protocols: protocols
            .iter()
            .map(|name| ((*name).to_owned(), input.clone()))
            .collect(),
        session_ms: SESSION_MS,
        rebalance_ms: REBALANCE_MS,
        initial_delay_ms: 0,
        topics: None,
    }
}

/// Builds the assignments that the group leader sends. Each member's assignment contains its member
/// id and the generation number.
fn shares(generation: &Generation) -> Vec<(ConsumerId, Share)> {
    let share = |id| Share {
        bytes: share(id, generation.number),
        partitions: [(topic(1), 0)].into(),
    };
    generation
        .members
        .iter()
        .map(|(id, _)| (id.clone(), share(id)))
        .collect()
}

fn share(member: &ConsumerId, generation: i32) -> Opaque {
    Opaque(format!("{member} in {generation}").into())
}

impl World {
    fn join(
        &mut self,
        member: &ConsumerId,
        is_new: bool,
    ) -> Result<Option<Generation>, GroupError> {
        self.joined(Operation::Join(join(member, is_new, &["p"])))
    }

    fn joined(&mut self, operation: Operation) -> Result<Option<Generation>, GroupError> {
        Ok(match self.send(operation)? {
            MemberReply::Joined(generation) => Some(generation),
            _ => None,
        })
    }

    fn sync(
        &mut self,
        member: &ConsumerId,
        generation: &Generation,
    ) -> Result<Option<Opaque>, GroupError> {
        Ok(
            match self.send(Operation::Sync(
                member.clone(),
                generation.number,
                shares(generation),
            ))? {
                MemberReply::Synced(_, _, share) => Some(share),
                _ => None,
            },
        )
    }

    /// Creates a stable group of two members with `first` as the leader. Returns the simulation and
    /// the group's generation number.
    fn of_two(first: &ConsumerId, second: &ConsumerId) -> (Self, i32) {
        let mut world = Self::new();
        world.join(first, true).unwrap();
        assert_eq!(world.join(second, true), Ok(None));
        // `first` completed a generation alone when it joined. The join of `second` then started a
        // new rebalance, so `first` must rejoin.
        let generation = world.join(first, false).unwrap().unwrap();
        world.sync(first, &generation).unwrap();
        (world, generation.number)
    }

    fn heartbeat(&mut self, member: &ConsumerId, generation: i32) -> Result<(), GroupError> {
        self.send(Operation::Heartbeat(member.clone(), generation))
            .map(drop)
    }
}

#[test]
fn the_leader_gets_every_input_and_each_member_its_share_and_commits_are_fenced() {
    let a = id("a");
    let b = id("b");
    let at = (topic(1), 0);
    let (mut world, old) = World::of_two(&a, &b);
    assert_eq!(
        world.join(&a, false),
        Ok(None),
        "the leader's join starts a rebalance"
    );
    assert_eq!(world.heartbeat(&b, old), Err(GroupError::Rebalancing));
    assert_eq!(
        world.commit(Some(&b), old, at),
        Ok(()),
        "members commit before they join again"
    );
    let follower = world.join(&b, false).unwrap().unwrap();
    let leader = world
        .joined(Operation::AwaitJoin(a.clone()))
        .unwrap()
        .unwrap();
    assert_eq!(
        leader.members,
        [
            (a.clone(), Opaque("a".into())),
            (b.clone(), Opaque("b".into()))
        ]
    );
    assert_eq!(
        (follower.number, &follower.leader, follower.members.len()),
        (old + 1, &a, 0)
    );
    assert_eq!(world.sync(&b, &follower), Ok(None));
    assert_eq!(
        world.commit(Some(&b), old + 1, at),
        Err(GroupError::Rebalancing)
    );
    assert_eq!(world.sync(&a, &leader), Ok(Some(share(&a, old + 1))));
    world.fail_over();
    assert_eq!(world.sync(&b, &follower), Ok(Some(share(&b, old + 1))));
    assert_eq!(
        world.join(&b, false).unwrap().unwrap().number,
        old + 1,
        "a repeated join changes nothing"
    );
    assert_eq!(world.commit(Some(&b), old, at), Err(GroupError::Fenced));
    assert_eq!(world.commit(None, -1, at), Err(GroupError::UnknownMember));
    assert_eq!(world.commit(Some(&b), old + 1, at), Ok(()));
    assert!(
        world.groups.places()[&group()].contains_key(&crate::ids::TopicPartition {
            topic: at.0,
            partition: 0
        })
    );
}

#[test]
fn a_slow_member_gets_its_share_although_the_leader_has_joined_again() {
    let a = id("a");
    let b = id("b");
    let (mut world, generation) = World::of_two(&a, &b);
    assert_eq!(world.join(&a, false), Ok(None));
    let joined = world
        .joined(Operation::AwaitJoin(b.clone()))
        .unwrap()
        .unwrap();
    assert_eq!(world.sync(&b, &joined), Ok(Some(share(&b, generation))));
    assert_eq!(
        world.heartbeat(&b, generation),
        Err(GroupError::Rebalancing)
    );
}

#[test]
fn a_rebalance_does_not_wait_longer_than_its_timeout_for_a_join_or_for_the_assignment() {
    let a = id("a");
    let b = id("b");
    let (mut world, old) = World::of_two(&a, &b);
    assert_eq!(world.join(&a, false), Ok(None));
    let wait = |world: &mut World| world.joined(Operation::AwaitJoin(a.clone()));
    world.now += SESSION_MS - 1;
    assert_eq!(
        (world.heartbeat(&b, old), wait(&mut world)),
        (Err(GroupError::Rebalancing), Ok(None))
    );
    world.now = REBALANCE_MS;
    assert_eq!(wait(&mut world).unwrap().unwrap().members.len(), 1);
    assert_eq!(world.join(&b, false), Err(GroupError::UnknownMember));
    world.now += SESSION_MS - 1;
    assert_eq!(world.heartbeat(&a, old + 1), Ok(()));
    world.now = 2 * REBALANCE_MS;
    assert_eq!(world.heartbeat(&a, old + 1), Err(GroupError::UnknownMember));
}

#[test]
fn after_a_change_of_coordinator_commits_renew_a_session_only_after_a_heartbeat() {
    let abandoned = id("a");
    let active = id("b");
    let partition = (topic(1), 0);
    let (mut world, generation) = World::of_two(&abandoned, &active);
    world.fail_over();
    assert_eq!(world.heartbeat(&active, generation), Ok(()));

    world.now += SESSION_MS - 1;
    assert_eq!(
        world.commit(Some(&abandoned), generation, partition),
        Ok(())
    );
    assert_eq!(world.commit(Some(&active), generation, partition), Ok(()));
    world.now += 1;

    assert_eq!(
        world.heartbeat(&abandoned, generation),
        Err(GroupError::UnknownMember)
    );
    assert_eq!(
        world.heartbeat(&active, generation),
        Err(GroupError::Rebalancing)
    );
}

#[test]
fn a_static_member_is_replaced_without_a_rebalance_and_its_old_process_is_fenced() {
    let process = |number| new_member_id("", Some("pod"), Uuid::from_u128(number)).unwrap();
    let old = process(1);
    let new = process(2);
    let other = id("other");
    let (mut world, generation) = World::of_two(&old, &other);
    let joined = world.join(&new, true).unwrap().unwrap();
    assert_eq!((joined.number, joined.is_assigned), (generation, true));
    assert_eq!(world.sync(&new, &joined), Ok(Some(share(&old, generation))));
    assert_eq!(world.heartbeat(&other, generation), Ok(()));
    assert_eq!(
        world.heartbeat(&old, generation),
        Err(GroupError::TakenOver)
    );
    assert_eq!(world.join(&old, false), Err(GroupError::TakenOver));
    assert_eq!(
        world.commit(Some(&old), generation, (topic(1), 0)),
        Err(GroupError::TakenOver)
    );
    assert_eq!(
        world.send(Operation::Leave(old)),
        Err(GroupError::TakenOver)
    );
    assert_eq!(
        world.send(Operation::Leave(id("pod"))),
        Ok(MemberReply::Done)
    );
    assert_eq!(
        world.heartbeat(&other, generation),
        Err(GroupError::Rebalancing)
    );
}

#[test]
fn members_need_a_common_assignor_and_exclude_other_consumers() {
    let mut world = World::new();
    let a = id("a");
    let b = id("b");
    let first = join(&a, true, &["new", "old"]);
    assert_eq!(
        world
            .joined(Operation::Join(first.clone()))
            .unwrap()
            .unwrap()
            .protocol,
        "new"
    );
    let huge = vec![("old".to_owned(), Opaque(vec![0; 1 << 20].into()))];
    for (refused, error) in [
        (join(&b, true, &["third"]), GroupError::InconsistentProtocol),
        (
            Join {
                kind: CONSUMER.to_owned(),
                ..join(&b, true, &["old"])
            },
            GroupError::InconsistentProtocol,
        ),
        (
            Join {
                protocols: huge,
                ..join(&b, true, &["old"])
            },
            GroupError::Full,
        ),
    ] {
        assert_eq!(world.send(Operation::Join(refused)), Err(error));
    }
    world
        .send(Operation::Join(join(&b, true, &["old"])))
        .unwrap();
    assert_eq!(
        world
            .joined(Operation::Join(first))
            .unwrap()
            .unwrap()
            .protocol,
        "old"
    );
    let http = GroupRequest::Join(JoinTopic {
        reader: Reader::Group(group()),
        consumer: Some(id("http")),
        topic: topic(1),
        partitions: 1,
        standby: true,
        held: None,
        anew: true,
        instance: None,
        session_ms: None,
        profile: None,
        spread: false,
    });
    assert_eq!(world.ask(http.clone()), Err(GroupError::ClientAssigned));
    assert_eq!(
        world.ask(GroupRequest::Delete { group: group() }),
        Err(GroupError::NotEmpty)
    );
    let reset = GroupRequest::Reset {
        group: group(),
        positions: vec![(topic(2), 0, 1)],
    };
    assert_eq!(world.ask(reset), Err(GroupError::NotEmpty));
    world.now += SESSION_MS;
    assert!(world.ask(http).is_ok());
    assert_eq!(world.join(&a, true), Err(GroupError::Polls));
}

/// A client's state in the join protocol.
#[derive(Clone, Debug, Default)]
enum Client {
    #[default]
    New,
    Joining(ConsumerId),
    Waiting(ConsumerId),
    Syncing(ConsumerId, Generation),
    Working(ConsumerId, i32),
}

/// Sends a client's next request. If the client receives an assignment, checks that the leader
/// computed it for this client and this generation.
fn act(world: &mut World, client: &mut Client, serial: usize) {
    let joined = |id: ConsumerId, result: Result<Option<Generation>, GroupError>| {
        result.map(|it| {
            it.map_or(Client::Waiting(id.clone()), |it| {
                Client::Syncing(id.clone(), it)
            })
        })
    };
    let (id, result) = match client.clone() {
        Client::New => (id(&format!("m{serial}")), None),
        Client::Joining(id) => (id.clone(), Some(joined(id.clone(), world.join(&id, false)))),
        Client::Waiting(id) => (
            id.clone(),
            Some(joined(id.clone(), world.joined(Operation::AwaitJoin(id)))),
        ),
        Client::Working(id, number) => (
            id.clone(),
            Some(world.heartbeat(&id, number).map(|()| client.clone())),
        ),
        Client::Syncing(id, generation) => {
            let synced = world.sync(&id, &generation).map(|given| match given {
                None => client.clone(),
                Some(given) => {
                    assert_eq!(given, share(&id, generation.number));
                    Client::Working(id.clone(), generation.number)
                }
            });
            (id, Some(synced))
        }
    };
    *client = match result.unwrap_or_else(|| joined(id.clone(), world.join(&id, true))) {
        Ok(next) => next,
        Err(GroupError::UnknownMember) => Client::New,
        Err(_) => Client::Joining(id),
    };
}

proptest! {
    #[test]
    fn whatever_is_lost_members_get_their_own_share_and_agree_in_the_end(
        steps in prop::collection::vec((0_usize..4, 0_usize..24), 0..200),
    ) {
        let mut world = World::new();
        let mut clients = vec![Client::New; 4];
        for (serial, (which, event)) in steps.into_iter().enumerate() {
            match event {
                0 => clients[which] = Client::New,
                1 => world.fail_over(),
                2 | 3 => world.crash_after = Some(which),
                4 => world.now += 4_000,
                _ => act(&mut world, &mut clients[which], serial),
            }
        }
        world.crash_after = None;
        for serial in 1_000..1_200 {
            world.now += 250;
            act(&mut world, &mut clients[serial % 4], serial);
        }
        let described = world.describe();
        let working = clients.iter().map(|client| match client {
            Client::Working(id, number) => (id.clone(), u64::try_from(*number).unwrap()),
            other => panic!("{other:?}"),
        });
        let members = described.members.iter().map(|member| (member.consumer.clone(), described.epoch));
        prop_assert_eq!(working.collect::<BTreeMap<_, _>>(), members.collect::<BTreeMap<_, _>>());
    }
}
