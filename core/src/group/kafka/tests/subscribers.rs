use super::*;
use crate::group::membership::subscribers::SESSION_MS;
use proptest::prelude::*;

const REBALANCE_MS: u64 = 60_000;

/// A simulated consumer. It starts reading newly assigned partitions only when `reconcile` is
/// called, and reports its partitions only when they have changed.
#[derive(Clone, Debug)]
struct Client {
    heartbeat: Heartbeat,
    assigned: Partitions,
    reads: Partitions,
}

impl Client {
    fn new(name: &str, assignor: &str, topics: &[(u128, u32)]) -> Self {
        let heartbeat = Heartbeat {
            profile: profile(id(name), assignor),
            instance: None,
            epoch: 0,
            rebalance_ms: Some(REBALANCE_MS),
            subscription: Subscription::default(),
            topics: topics
                .iter()
                .map(|(number, count)| (topic(*number), *count))
                .collect(),
            owned: Some(Partitions::new()),
        };
        Self {
            heartbeat,
            assigned: Partitions::new(),
            reads: Partitions::new(),
        }
    }

    fn beat(&mut self, world: &mut World) -> Result<(), GroupError> {
        let outcome = world.send(Operation::ConsumerHeartbeat(self.heartbeat.clone()));
        self.heartbeat.owned = outcome.is_err().then(|| self.reads.clone());
        if let MemberReply::Assigned(Assigned {
            epoch, partitions, ..
        }) = outcome?
        {
            self.heartbeat.epoch = epoch;
            self.assigned = partitions.unwrap_or_default();
        }
        Ok(())
    }

    fn reconcile(&mut self) {
        self.reads = self.assigned.clone();
        self.heartbeat.owned = Some(self.reads.clone());
    }

    fn commit(&self, world: &mut World, at: (TopicId, u32)) -> Result<(), GroupError> {
        world.commit(Some(&self.heartbeat.profile.id), self.heartbeat.epoch, at)
    }
}

/// Runs heartbeats until the assignment is stable, and returns how many partitions each client
/// reads.
fn settle(world: &mut World, clients: &mut [Client]) -> Vec<usize> {
    for index in 0..6 * clients.len() {
        let client = &mut clients[index % clients.len()];
        client.beat(world).unwrap();
        client.reconcile();
    }
    clients.iter().map(|client| client.reads.len()).collect()
}

#[test]
fn range_keeps_partition_numbers_together_and_other_assignors_balance_across_topics() {
    let topics: Vec<_> = (1..=6).map(|number| (number, 1)).collect();
    for (assignor, expected) in [(UNIFORM, [2, 2, 2]), ("", [2, 2, 2]), (RANGE, [0, 0, 6])] {
        let mut clients = ["a", "b", "c"].map(|name| Client::new(name, assignor, &topics));
        let mut counts = settle(&mut World::new(), &mut clients);
        counts.sort_unstable();
        assert_eq!(counts, expected, "{assignor}");
    }
}

#[test]
fn a_new_topic_that_does_not_fit_into_the_group_ends_no_member() {
    let mut world = World::new();
    let mut client = Client::new("a", RANGE, &[(1_000, 1)]);
    settle(&mut world, std::slice::from_mut(&mut client));

    let new = (0..100).map(|number| (topic(number), 1_000));
    client.heartbeat.topics.extend(new);
    client.beat(&mut world).unwrap();
    assert!((1_000..100_000).contains(&client.assigned.len()));
    assert_eq!(client.commit(&mut world, (topic(1_000), 0)), Ok(()));
    let [(_, used, limit), ..] = world.groups.pools();
    assert!(used > limit * 9 / 10, "health would not warn");

    let mut late = Client::new("b", RANGE, &[(99, 1_000)]);
    assert_eq!(late.beat(&mut world), Err(GroupError::Full));
}

#[test]
fn a_member_gets_a_recreated_topic_only_after_it_has_released_the_old_one() {
    let mut world = World::new();
    let mut client = Client::new("a", UNIFORM, &[(1, 1)]);
    settle(&mut world, std::slice::from_mut(&mut client));

    client.heartbeat.topics = vec![(topic(2), 1)];
    for _ in 0..3 {
        client.beat(&mut world).unwrap();
        assert!(client.assigned.is_empty());
        assert_eq!(
            client.commit(&mut world, (topic(2), 0)),
            Err(GroupError::UnknownMember)
        );
    }
    client.reconcile();
    client.beat(&mut world).unwrap();
    assert_eq!(client.assigned, Partitions::from([(topic(2), 0)]));
}

#[test]
fn a_member_that_keeps_a_revoked_partition_is_removed_after_its_rebalance_timeout() {
    let mut world = World::new();
    let [mut a, mut b] = ["a", "b"].map(|name| Client::new(name, UNIFORM, &[(1, 2)]));
    settle(&mut world, std::slice::from_mut(&mut a));
    for _ in 0..4 {
        b.beat(&mut world).unwrap();
        a.beat(&mut world).unwrap();
        assert!(b.assigned.is_empty());
        assert_eq!(
            (
                a.commit(&mut world, (topic(1), 0)),
                a.commit(&mut world, (topic(1), 1))
            ),
            (Ok(()), Ok(()))
        );
        assert_eq!(
            b.commit(&mut world, (topic(1), 1)),
            Err(GroupError::StaleEpoch)
        );
        world.now += REBALANCE_MS / 4;
    }
    assert_eq!(a.beat(&mut world), Err(GroupError::UnknownMember));
    assert_eq!(
        a.commit(&mut world, (topic(1), 0)),
        Err(GroupError::UnknownMember)
    );
    assert_eq!(settle(&mut world, &mut [b]), [2]);
}

#[test]
fn a_static_member_keeps_its_partitions_for_its_next_process() {
    let mut world = World::new();
    let mut clients = ["old", "other"].map(|name| Client::new(name, UNIFORM, &[(1, 2)]));
    let mut new = Client::new("new", UNIFORM, &[(1, 2)]);
    (clients[0].heartbeat.instance, new.heartbeat.instance) = (Some(id("pod")), Some(id("pod")));
    settle(&mut world, &mut clients);
    let [mut old, other] = clients;
    assert_eq!(new.clone().beat(&mut world), Err(GroupError::InstanceInUse));
    let at = *old.reads.first().unwrap();
    assert_eq!(old.commit(&mut world, at), Ok(()));
    let mut leaving = old.clone();
    leaving.heartbeat.epoch = -2;
    leaving.beat(&mut world).unwrap();
    assert_eq!(settle(&mut world, &mut [other]), [1]);
    new.beat(&mut world).unwrap();
    assert_eq!(new.assigned, old.reads);
    assert_eq!(old.beat(&mut world), Err(GroupError::TakenOver));
    assert_eq!(old.commit(&mut world, at), Err(GroupError::UnknownMember));
}

#[test]
fn a_member_without_topics_keeps_its_subscription_until_its_session_ends() {
    let mut world = World::new();
    let mut client = Client::new("a", UNIFORM, &[]);
    client.heartbeat.subscription.pattern = "later.*".to_owned();
    client.beat(&mut world).unwrap();
    world.fail_over();
    let stored = world.send(Operation::Subscription(id("a")));
    assert_eq!(
        stored,
        Ok(MemberReply::Subscription(
            client.heartbeat.subscription.clone()
        ))
    );
    assert!(world.describe().summary.unwrap().has_subscribers);
    world.now += SESSION_MS;
    assert_eq!(world.describe(), GroupDescription::default());
}

proptest! {
    #[test]
    fn no_partition_has_two_readers_and_all_are_balanced_in_the_end(
        counts in prop::collection::vec(1_u32..6, 3),
        steps in prop::collection::vec((0_usize..3, 0_usize..20, 0_usize..8), 0..150),
    ) {
        let all: Vec<(u128, u32)> = (1..).zip(counts).collect();
        let mut world = World::new();
        let mut clients = ["a", "b", "c"].map(|name| Client::new(name, UNIFORM, &all));
        let everything = clients[0].heartbeat.topics.clone();
        for (which, event, bits) in steps {
            let client = &mut clients[which];
            match event {
                0 => world.fail_over(),
                1 => world.crash_after = Some(bits % 2),
                2 | 3 => client.heartbeat.topics = (0..3).filter(|bit| bits >> bit & 1 == 1).map(|bit| everything[bit]).collect(),
                // The client releases its partitions and rejoins.
                4 => *client = Client::new(client.heartbeat.profile.id.as_str(), UNIFORM, &all),
                5..11 => client.reconcile(),
                _ => {
                    let result = client.beat(&mut world);
                    prop_assert!(matches!(result, Ok(()) | Err(GroupError::Unknown)), "{:?}", result);
                    // A client whose request failed applies its current assignment before it
                    // retries.
                    if result.is_err() {
                        client.reconcile();
                    }
                }
            }
            let may_read = |client: &Client| &client.reads | &client.assigned;
            let sets = clients.each_ref().map(may_read);
            prop_assert_eq!(sets.iter().flatten().collect::<BTreeSet<_>>().len(), sets.iter().flatten().count());
        }
        world.crash_after = None;
        clients.iter_mut().for_each(|client| client.heartbeat.topics.clone_from(&everything));
        let read = settle(&mut world, &mut clients);
        prop_assert_eq!(read.iter().sum::<usize>(), all.iter().map(|(_, count)| *count as usize).sum::<usize>());
        prop_assert!(read.iter().max().unwrap() - read.iter().min().unwrap() <= 1, "{:?}", read);
    }
}
