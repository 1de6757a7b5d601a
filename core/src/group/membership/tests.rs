#![allow(clippy::unwrap_used)]
use super::*;
use proptest::prelude::*;
use std::collections::BTreeSet;
use uuid::Uuid;

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));

fn name(no: usize) -> ConsumerId {
    ConsumerId::try_from(format!("c{no}")).unwrap()
}

/// A simulated group member, with the epoch and partitions from the last response that it received.
#[derive(Clone, Default)]
struct Client {
    epoch: Option<u64>,
    owned: BTreeSet<u32>,
}

#[derive(Clone, Debug)]
enum Event {
    Join { member: usize, answered: bool },
    Anew { member: usize },
    Beat { member: usize },
    Leave { member: usize },
    Vanish { member: usize },
    Wait { ms: u64 },
    Grow,
}

fn event() -> impl Strategy<Value = Event> {
    let member = || 0_usize..4;
    prop_oneof![
        8 => (member(), prop::bool::weighted(0.8)).prop_map(|(member, answered)| Event::Join { member, answered }),
        1 => member().prop_map(|member| Event::Anew { member }),
        3 => member().prop_map(|member| Event::Beat { member }),
        1 => member().prop_map(|member| Event::Leave { member }),
        1 => member().prop_map(|member| Event::Vanish { member }),
        3 => (0..GROUP_SESSION_MS / 2).prop_map(|ms| Event::Wait { ms }),
        1 => Just(Event::Grow),
    ]
}

struct World {
    now: Mono,
    epochs: u64,
    partitions: u32,
    membership: Membership,
    clients: Vec<Client>,
}

impl World {
    fn new() -> Self {
        let membership = Membership::default();
        Self {
            now: 0,
            epochs: 0,
            partitions: 3,
            membership,
            clients: vec![Client::default(); 4],
        }
    }

    fn join(&mut self, member: usize, heartbeat: bool, answered: bool) {
        self.membership.expire(self.now, &mut self.epochs);
        let client = &mut self.clients[member];
        let owned = (!heartbeat).then(|| client.owned.iter().copied().collect());
        let held = client.epoch.map(|member_epoch| Held {
            member_epoch,
            owned,
        });
        if heartbeat && held.is_none() {
            return;
        }
        let consumer = &name(member);
        let joining = Joining {
            consumer,
            topic: TOPIC,
            partitions: self.partitions,
            standby: true,
            held: held.as_ref(),
            anew: held.is_none(),
            instance: None,
            session_ms: None,
            profile: None,
            spread: false,
        };
        match self.membership.join(self.now, &joining, &mut self.epochs) {
            Err(_) => *client = Client::default(),
            Ok(given) if answered && !heartbeat => {
                client.epoch = Some(self.membership.epoch);
                client.owned = given.into_iter().collect();
            }
            Ok(_) => {}
        }
    }

    fn step(&mut self, event: &Event) {
        match *event {
            Event::Join { member, answered } => self.join(member, false, answered),
            Event::Anew { member } => {
                // A new process with the same name fences the previous process, regardless of which
                // partitions the previous process holds.
                self.clients[member] = Client::default();
                self.join(member, false, true);
            }
            Event::Beat { member } => self.join(member, true, true),
            Event::Leave { member } => {
                let epoch = std::mem::take(&mut self.clients[member]).epoch;
                self.membership
                    .leave((&name(member), Some(TOPIC)), epoch, &mut self.epochs);
            }
            Event::Vanish { member } => self.clients[member] = Client::default(),
            Event::Wait { ms } => self.now += ms,
            Event::Grow => self.partitions = (self.partitions + 1).min(8),
        }
    }

    /// Returns the partitions for which a member may commit.
    fn may_commit(&mut self, member: usize) -> BTreeSet<u32> {
        self.membership.expire(self.now, &mut self.epochs);
        let now = self.now;
        let epoch = self.clients[member].epoch;
        let Some(epoch) = epoch else {
            return BTreeSet::new();
        };
        let mut membership = self.membership.clone();
        (0..8)
            .filter(|no| membership.owns(now, (&name(member), Some(epoch)), TOPIC, *no))
            .collect()
    }
}

proptest! {
    #[test]
    fn a_partition_never_has_two_owners(events in prop::collection::vec(event(), 0..60)) {
        let mut world = World::new();
        for event in &events {
            world.step(event);
            let owned = world.membership.topics.values().flat_map(|sharing| sharing.members.values());
            let owned: Vec<u32> = owned.flat_map(|member| member.assigned.keys().copied()).collect();
            let once: BTreeSet<u32> = owned.iter().copied().collect();
            prop_assert_eq!(owned.len(), once.len());
            let mut allowed: BTreeSet<u32> = BTreeSet::new();
            for member in 0..4 {
                for partition in world.may_commit(member) {
                    prop_assert!(allowed.insert(partition), "two members may commit {}", partition);
                }
            }
        }
    }

    #[test]
    fn what_a_member_was_given_nobody_else_has_while_its_session_lasts(events in prop::collection::vec(event(), 0..60)) {
        let mut world = World::new();
        for event in &events {
            world.step(event);
            world.membership.expire(world.now, &mut world.epochs);
            let Some(sharing) = world.membership.topics.get(&TOPIC) else { continue };
            for (no, client) in world.clients.iter().enumerate() {
                let Some(own) = sharing.members.get(&name(no)) else { continue };
                // Check the client only if the current session is its own, rather than the session
                // of a newer process with the same name.
                if client.epoch.is_some_and(|epoch| (own.epoch..).contains(&epoch)) {
                    for partition in &client.owned {
                        prop_assert!(own.assigned.contains_key(partition), "{} took {partition} away", no);
                    }
                }
            }
        }
    }

    #[test]
    fn who_stays_gets_an_even_share(events in prop::collection::vec(event(), 0..40)) {
        let mut world = World::new();
        events.iter().for_each(|event| world.step(event));
        for member in (0..3).chain(0..3).chain(0..3) {
            if world.clients[member].epoch.is_none() {
                world.membership.leave((&name(member), None), None, &mut world.epochs);
            }
            world.join(member, false, true);
        }
        world.membership.leave((&name(3), None), None, &mut world.epochs);
        for member in (0..3).chain(0..3) {
            world.join(member, false, true);
        }
        let shares: Vec<usize> = world.clients[..3].iter().map(|client| client.owned.len()).collect();
        prop_assert_eq!(shares.iter().sum::<usize>(), world.membership.topics[&TOPIC].partitions as usize);
        prop_assert!(shares.iter().max().unwrap() - shares.iter().min().unwrap() <= 1, "{:?}", shares);
    }
}

#[test]
fn a_group_that_does_not_fit_one_record_takes_no_more_members() {
    let mut membership = Membership::default();
    let mut epochs = 0;
    let name = |no: usize| ConsumerId::try_from(format!("{}{no}", "m".repeat(240))).unwrap();
    let length = |membership: &Membership| serde_json::to_vec(membership).unwrap().len();
    // Insert most members directly instead of joining them. Joining would be slow, because each
    // join iterates over all members.
    let member = |no| {
        (
            name(no),
            Member {
                epoch: 1,
                assigned: BTreeMap::new(),
                instance: None,
                session_ms: None,
                spread: false,
                session: MemberSession::default(),
            },
        )
    };
    let there: BTreeMap<_, _> = (0..GROUP_RECORD_BYTES_MAX / 600).map(member).collect();
    let joins = there.len()..;
    membership.topics.entry(TOPIC).or_default().members = there;
    assert!(
        length(&membership) < GROUP_RECORD_BYTES_MAX / 2,
        "there is still room"
    );
    let mut join = |no: usize| {
        let consumer = &name(no);
        let joining = Joining {
            consumer,
            topic: TOPIC,
            partitions: 1,
            standby: true,
            held: None,
            anew: false,
            instance: None,
            session_ms: None,
            profile: None,
            spread: false,
        };
        membership.join(0, &joining, &mut epochs)
    };
    let refused = joins.map(&mut join).find(Result::is_err);
    assert_eq!(refused, Some(Err(GroupError::Full)));
    assert!(length(&membership) < GROUP_RECORD_BYTES_MAX);
}

#[test]
fn three_members_fit_in_a_thousand_topics_and_a_refused_one_fits_after_another_leaves() {
    let topic = |no: u128| TopicId(Uuid::from_u128(no));
    let join = |membership: &mut Membership, epochs: &mut u64, member: usize, no: u128| {
        let joining = Joining {
            consumer: &name(member),
            topic: topic(no),
            partitions: 1,
            standby: true,
            held: None,
            anew: false,
            instance: Some("5f0c8a1e-7b52-4d0e-9c36-2f4a6b8d1e07"),
            session_ms: None,
            profile: None,
            spread: true,
        };
        membership.join(0, &joining, epochs).map(drop)
    };
    // Copy one topic's state, because each join iterates over all topics.
    let group_of = |members: usize, epochs: &mut u64| {
        let mut membership = Membership::default();
        for member in 0..members {
            join(&mut membership, epochs, member, 0).unwrap();
        }
        let sharing = membership.topics[&topic(0)].clone();
        let copies = (1..999).map(|no| (topic(no), sharing.clone()));
        membership.topics.extend(copies);
        membership
    };

    let mut epochs = 1_000;
    let mut three = group_of(3, &mut epochs);
    for member in 0..3 {
        assert_eq!(join(&mut three, &mut epochs, member, 999), Ok(()));
    }

    let mut five = group_of(5, &mut epochs);
    for _ in 0..2 {
        assert_eq!(join(&mut five, &mut epochs, 0, 999), Err(GroupError::Full));
    }
    five.leave((&name(4), None), None, &mut epochs);
    assert_eq!(join(&mut five, &mut epochs, 0, 999), Ok(()));
}

/// A group for testing two consumer processes that use the same member name.
struct Namesakes {
    membership: Membership,
    epochs: u64,
}

impl Namesakes {
    fn join(
        &mut self,
        instance: Option<&str>,
        epoch: Option<u64>,
        anew: bool,
    ) -> Result<u64, GroupError> {
        let held = epoch.map(|member_epoch| Held {
            member_epoch,
            owned: Some(vec![0]),
        });
        let consumer = &name(1);
        let held = held.as_ref();
        let joining = Joining {
            consumer,
            topic: TOPIC,
            partitions: 1,
            standby: false,
            held,
            anew,
            instance,
            session_ms: None,
            profile: None,
            spread: false,
        };
        self.membership
            .join(0, &joining, &mut self.epochs)
            .map(|_| self.membership.epoch)
    }

    fn owns(&mut self, epoch: u64) -> bool {
        self.membership.owns(0, (&name(1), Some(epoch)), TOPIC, 0)
    }
}

#[test]
fn a_consumer_that_takes_a_live_name_over_ends_the_one_before_for_good() {
    let mut group = Namesakes {
        membership: Membership::default(),
        epochs: 0,
    };
    let first = group.join(Some("one"), None, true).unwrap();
    assert_eq!(
        group.join(Some("one"), Some(first), false),
        Ok(first),
        "it renews"
    );
    let second = group.join(Some("two"), None, true).unwrap();
    assert!(group.owns(second) && !group.owns(first));
    for (epoch, anew) in [(Some(first), false), (Some(first), true), (None, false)] {
        assert_eq!(
            group.join(Some("one"), epoch, anew),
            Err(GroupError::TakenOver),
            "{epoch:?} {anew}"
        );
    }
    assert!(group.membership.is_anothers((&name(1), Some("one")), TOPIC));
    assert_eq!(
        group.join(Some("two"), Some(second), false),
        Ok(second),
        "the other one is left alone"
    );
}

#[test]
fn a_stream_that_opens_again_goes_on_under_its_own_name() {
    let mut group = Namesakes {
        membership: Membership::default(),
        epochs: 0,
    };
    let first = group.join(Some("one"), None, true).unwrap();
    let again = group.join(Some("one"), Some(first), true).unwrap();
    assert!(
        again > first && group.owns(again) && !group.owns(first),
        "its old connection is fenced"
    );
}

#[test]
fn consumers_that_do_not_say_which_one_they_are_share_a_name() {
    let mut group = Namesakes {
        membership: Membership::default(),
        epochs: 0,
    };
    let first = group.join(None, None, false).unwrap();
    assert_eq!(group.join(None, None, false), Ok(first));
    let named = group.join(Some("one"), None, true).unwrap();
    assert_eq!(
        group.join(None, Some(first), false),
        Err(GroupError::Fenced),
        "it joins again, as ever"
    );
    assert_eq!(group.join(None, None, false), Ok(named));
    // An older client without an instance id opens a live stream under the same member name, which
    // starts a new membership. When the client with instance id "one" rejoins, it must get an error
    // instead of taking the name back.
    group.join(None, None, true).unwrap();
    assert_eq!(
        group.join(Some("one"), Some(named), false),
        Err(GroupError::TakenOver)
    );
}

/// A group whose members behave like Kafka clients: each member sends its last assignment when it
/// rejoins.
#[derive(Default)]
struct Group {
    membership: Membership,
    epochs: u64,
    given: BTreeMap<(usize, TopicId), (u64, Vec<u32>)>,
}

impl Group {
    fn join(&mut self, member: usize, topic: TopicId, session_ms: Option<u64>) {
        let given = self.given.get(&(member, topic)).cloned();
        let held = given.map(|(member_epoch, owned)| Held {
            member_epoch,
            owned: Some(owned),
        });
        let joining = Joining {
            consumer: &name(member),
            topic,
            partitions: 6,
            standby: true,
            held: held.as_ref(),
            anew: held.is_none(),
            instance: None,
            session_ms,
            profile: None,
            spread: false,
        };
        let given = self.membership.join(0, &joining, &mut self.epochs).unwrap();
        self.given
            .insert((member, topic), (self.membership.epoch, given));
    }

    fn leave(&mut self, member: usize) {
        self.given.retain(|(of, _), _| *of != member);
        self.membership
            .leave((&name(member), None), None, &mut self.epochs);
    }
}

proptest! {
    #[test]
    fn who_reads_two_topics_gets_equal_partitions_of_both(
        events in prop::collection::vec((0_usize..4, any::<bool>(), any::<bool>()), 0..30),
    ) {
        let other = TopicId(Uuid::from_u128(8));
        let mut group = Group::default();
        // The members' requests for the two topics arrive in any order.
        for (member, leaves, first) in events {
            match leaves {
                true => group.leave(member),
                false => group.join(member, if first { TOPIC } else { other }, None),
            }
        }
        // Let all members rejoin several times so that the assignment converges. Each member first
        // releases the partitions that must move, and their target owners then acquire them.
        for member in (0..4).cycle().take(24) {
            group.join(member, TOPIC, None);
            group.join(member, other, None);
        }
        for member in 0..4 {
            let [one, two] = [TOPIC, other].map(|topic| &group.given[&(member, topic)].1);
            prop_assert!(!one.is_empty());
            prop_assert_eq!(one, two);
        }
    }
}

proptest! {
    #[test]
    fn every_partition_is_meant_for_a_member_after_every_change(
        events in prop::collection::vec((0_usize..4, prop::option::weighted(0.8, 7_u128..10)), 0..40),
    ) {
        let mut group = Group::default();
        for (member, topic) in events {
            match topic {
                Some(topic) => group.join(member, TopicId(Uuid::from_u128(topic)), None),
                None => group.leave(member),
            }
            for sharing in group.membership.topics.values() {
                prop_assert_eq!(sharing.target.len(), 6);
                prop_assert!(sharing.target.values().all(|name| sharing.members.contains_key(name)), "{:?}", sharing);
            }
        }
    }
}

#[test]
fn a_stored_target_that_names_a_departed_member_is_replaced() {
    let mut group = Group::default();
    group.join(1, TOPIC, None);
    let sharing = group.membership.topics.get_mut(&TOPIC).unwrap();
    sharing
        .target
        .values_mut()
        .for_each(|target| *target = name(0));
    sharing.members.get_mut(&name(1)).unwrap().assigned.clear();
    group.join(1, TOPIC, None);
    assert_eq!(group.given[&(1, TOPIC)].1, [0, 1, 2, 3, 4, 5]);
}

#[test]
fn a_member_may_be_silent_for_as_long_as_it_asked() {
    let mut group = Group::default();
    group.join(0, TOPIC, Some(45_000));
    group.join(1, TOPIC, None);
    group.join(0, TOPIC, None);
    let members = |group: &Group| {
        group
            .membership
            .topics
            .values()
            .map(|all| all.members.len())
            .sum::<usize>()
    };
    // Simulate a coordinator failover by serializing and restoring the membership. Each member's
    // session timeout must still apply afterwards.
    group.membership =
        serde_json::from_slice(&serde_json::to_vec(&group.membership).unwrap()).unwrap();
    group.membership.restart_sessions(0);
    for (now, left) in [
        (GROUP_SESSION_MS - 1, 2),
        (GROUP_SESSION_MS, 1),
        (44_999, 1),
        (45_000, 0),
    ] {
        group.membership.expire(now, &mut group.epochs);
        assert_eq!(members(&group), left, "after {now} ms");
    }
    group.given.clear();
    group.join(0, TOPIC, Some(1));
    group
        .membership
        .expire(GROUP_SESSION_MS_MIN - 1, &mut group.epochs);
    assert_eq!(members(&group), 1, "no shorter than a slow network allows");
}

#[test]
fn members_of_a_selector_share_topics_that_have_one_partition_each() {
    let mut membership = Membership::default();
    let mut epochs = 0;
    let mut poll = |member: usize| -> usize {
        let consumer = name(member);
        let join = |number: u128| {
            let joining = Joining {
                consumer: &consumer,
                topic: TopicId(Uuid::from_u128(number)),
                partitions: 1,
                standby: true,
                held: None,
                anew: false,
                instance: None,
                session_ms: None,
                profile: None,
                spread: true,
            };
            membership.join(0, &joining, &mut epochs).unwrap().len()
        };
        (1..=6).map(join).sum()
    };

    assert_eq!([0, 1, 2].map(&mut poll), [6, 0, 0]);
    assert_eq!([0, 1, 2].map(&mut poll), [2, 2, 2]);
}
