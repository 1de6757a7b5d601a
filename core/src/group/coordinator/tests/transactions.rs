use super::*;
use crate::group::transactions::TransactionError::{
    Concurrent, Fenced, InvalidState, InvalidTimeout, TooLarge, UnknownId,
};
use crate::group::transactions::{
    Durations, ID_EXPIRY_MS, IDS_MAX, InTransaction, Operation, PARTITIONS_MAX, Participants,
    State, TENANT_IDS_MAX, TIMEOUT_MS_MAX, TransactionError, TransactionReply, WAIT_MS,
};
use crate::ids::TopicPartition;
use crate::record::transaction::{ProducerEpoch, TransactionNumber};

const TIMEOUT_MS: u64 = 10_000;

/// The response to a transaction request, or `None` while the request is still waiting.
type Reply = Option<Result<TransactionReply, TransactionError>>;

fn id() -> TransactionalId {
    TransactionalId::try_from("id").unwrap()
}

fn epoch(epoch: u16) -> ProducerEpoch {
    ProducerEpoch { id: 42, epoch }
}

fn partitions(count: usize) -> Participants {
    Participants::of_partitions((0..).take(count).map(|partition| TopicPartition {
        topic: TOPIC,
        partition,
    }))
}

fn init(current: Option<ProducerEpoch>) -> Operation {
    Operation::Init {
        timeout_ms: TIMEOUT_MS,
        current,
        random_id: 42,
    }
}

fn end(producer: ProducerEpoch, commits: bool, raises_epoch: bool) -> Operation {
    Operation::End {
        producer,
        commits,
        raises_epoch,
    }
}

#[allow(clippy::unnecessary_wraps, reason = "it is compared with replies")]
fn producer(number: u16) -> Reply {
    Some(Ok(TransactionReply::Producer(epoch(number))))
}

fn outcome(result: Result<GroupReply, GroupError>) -> Result<TransactionReply, TransactionError> {
    match result {
        Ok(GroupReply::Transaction { outcome }) => Ok(outcome),
        Err(GroupError::Transaction { cause }) => Err(cause),
        other => panic!("unexpected {other:?}"),
    }
}

impl World {
    fn with_open_transaction() -> Self {
        let mut world = Self::default();
        assert_eq!(world.transact(0, init(None)), producer(0));
        world
            .transact(0, Operation::Add(epoch(0), partitions(2)))
            .unwrap()
            .unwrap();
        world
    }

    fn transact(&mut self, now: Mono, operation: Operation) -> Reply {
        let request = GroupRequest::Transaction {
            id: id(),
            operation,
        };
        self.step(
            now,
            Input::Request {
                ticket: Ticket(1),
                request,
            },
        )
        .map(outcome)
    }

    /// Simulates writing the commit or abort markers of the only transaction that is waiting for
    /// them. Returns the marker, and the response to the request that was waiting for the write.
    fn write_markers(&mut self, now: Mono) -> (Marker, Reply) {
        let [Ending { id, marker, .. }] = std::mem::take(&mut self.endings).try_into().unwrap();
        (
            marker,
            self.step(now, Input::MarkersWritten { id, marker })
                .map(outcome),
        )
    }

    fn state(&mut self, now: Mono) -> State {
        match self.transact(now, Operation::Describe) {
            Some(Ok(TransactionReply::Described(description))) => description.state,
            other => panic!("unexpected {other:?}"),
        }
    }

    fn commit_in(&mut self, number: u32, offset: i64) -> Result<GroupReply, GroupError> {
        let mut request = commit(None, None, offset);
        if let GroupRequest::Commit(CommitOffset { transaction, .. }) = &mut request {
            *transaction = Some(InTransaction {
                producer_id: 42,
                number: TransactionNumber(number),
            });
        }
        self.ask(0, request)
    }

    fn end_offsets(&mut self, number: u32, commits: bool) {
        let marker = Marker {
            producer: epoch(0),
            commits,
            number: Some(TransactionNumber(number)),
        };
        self.ask(
            0,
            GroupRequest::EndOffsets {
                group: group(),
                marker,
            },
        )
        .unwrap();
    }
}

#[test]
fn a_commit_is_answered_after_its_markers_and_can_be_repeated_in_both_versions() {
    for raises_epoch in [false, true] {
        let mut world = World::with_open_transaction();
        let next = u16::from(raises_epoch);
        assert_eq!(world.transact(1, end(epoch(0), true, raises_epoch)), None);
        assert_eq!(world.endings[0].participants, partitions(2));
        let marker = Marker {
            producer: epoch(next),
            commits: true,
            number: Some(TransactionNumber(1)),
        };
        assert_eq!(world.write_markers(2), (marker, producer(next)));
        assert_eq!(
            world.transact(3, end(epoch(0), true, raises_epoch)),
            producer(next)
        );
        assert_eq!(
            world.transact(3, end(epoch(0), false, raises_epoch)),
            Some(Err(InvalidState))
        );
        assert_eq!(
            world.transact(3, Operation::Verify(epoch(next), partitions(1))),
            Some(Err(InvalidState))
        );
        let second = Some(Ok(TransactionReply::Member(TransactionNumber(2))));
        assert_eq!(
            world.transact(4, Operation::Add(epoch(next), partitions(1))),
            second
        );
        assert_eq!(
            world.transact(4, Operation::Verify(epoch(next), partitions(1))),
            second
        );
        assert_eq!(
            world.transact(4, Operation::Verify(epoch(next), partitions(2))),
            Some(Err(InvalidState))
        );
    }
}

#[test]
fn in_version_two_a_delayed_request_does_not_touch_the_next_transaction() {
    let mut world = World::with_open_transaction();
    world.transact(1, end(epoch(0), true, true));
    world.write_markers(1);
    world
        .transact(2, Operation::Add(epoch(1), partitions(1)))
        .unwrap()
        .unwrap();
    assert_eq!(
        world.transact(3, end(epoch(0), true, true)),
        Some(Err(Fenced))
    );
    assert_eq!(
        world.transact(3, Operation::Add(epoch(0), partitions(1))),
        Some(Err(Fenced))
    );
    assert_eq!(world.state(3), State::Ongoing);
}

#[test]
fn only_version_two_aborts_an_empty_transaction() {
    let mut world = World::default();
    world.transact(0, init(None));
    assert_eq!(
        world.transact(0, end(epoch(0), false, false)),
        Some(Err(InvalidState))
    );
    assert_eq!(
        world.transact(0, end(epoch(0), true, true)),
        Some(Err(InvalidState))
    );
    for _ in 0..2 {
        assert_eq!(world.transact(0, end(epoch(0), false, true)), producer(1));
    }
    assert_eq!(world.endings, []);
}

#[test]
fn a_new_producer_aborts_the_open_transaction_and_fences_the_old_one() {
    let mut world = World::with_open_transaction();
    assert_eq!(world.transact(1, init(None)), None);
    let (marker, reply) = world.write_markers(2);
    assert_eq!(
        (marker.producer, marker.commits, reply),
        (epoch(1), false, producer(2))
    );
    for operation in [
        end(epoch(0), false, true),
        end(epoch(0), true, false),
        init(Some(epoch(0))),
        init(Some(epoch(1))),
    ] {
        assert_eq!(world.transact(3, operation), Some(Err(Fenced)));
    }
    for _ in 0..2 {
        assert_eq!(world.transact(3, init(Some(epoch(2)))), producer(3));
    }
}

#[test]
fn a_timeout_counts_across_coordinators_and_ends_in_an_abort() {
    let mut world = World::with_open_transaction();
    world.groups = Groups::new();
    world
        .log
        .iter()
        .for_each(|(key, value)| world.groups.replay(key, value.as_deref(), TIMEOUT_MS - 100));
    world.groups.begin(5);
    assert!(world.groups.is_timed());
    world.step(104, Input::Tick);
    assert_eq!(world.state(104), State::Ongoing);
    world.step(105, Input::Tick);
    assert!(!world.write_markers(106).0.commits);
    assert_eq!(
        world.transact(107, end(epoch(0), true, true)),
        Some(Err(Fenced))
    );
    assert_eq!(world.transact(107, end(epoch(0), false, true)), producer(1));
    world.step(200, Input::Tick);
    assert!(!world.groups.is_timed());
    world.fail_over(0);
    assert_eq!(world.state(0), State::CompleteAbort);
}

#[test]
fn markers_follow_a_committed_decision_and_a_new_coordinator_writes_them_again() {
    let mut world = World::with_open_transaction();
    let request = GroupRequest::Transaction {
        id: id(),
        operation: end(epoch(0), true, true),
    };
    let actions = world.groups.step(
        1,
        Input::Request {
            ticket: Ticket(1),
            request,
        },
    );
    let [Action::Append { records, .. }] = &actions[..] else {
        panic!("unexpected {actions:?}")
    };
    let lost = world.groups.step(
        2,
        Input::Settled {
            sure: false,
            snapshot_at: None,
        },
    );
    assert_eq!(lost, [Action::Reload]);
    assert_eq!(
        world.groups.end(),
        [Action::Reply {
            ticket: Ticket(1),
            result: Err(GroupError::Unavailable)
        }]
    );
    world.log.extend(records.clone());
    world.fail_over(3);
    world.log = world.groups.snapshot(3);
    world.fail_over(3);
    assert_eq!(world.state(3), State::PrepareCommit);
    assert!(world.write_markers(4).0.commits);
    assert_eq!(world.state(4), State::CompleteCommit);
}

#[test]
fn requests_wait_for_markers_only_for_a_while() {
    let mut world = World::with_open_transaction();
    assert_eq!(world.transact(0, end(epoch(0), true, false)), None);
    assert_eq!(world.step(WAIT_MS, Input::Tick).map(outcome), producer(0));
    assert_eq!(
        world.transact(WAIT_MS, Operation::Add(epoch(0), partitions(1))),
        None
    );
    assert_eq!(
        world.step(2 * WAIT_MS, Input::Tick).map(outcome),
        Some(Err(Concurrent))
    );
    assert_eq!(
        world.transact(2 * WAIT_MS, Operation::Add(epoch(0), partitions(1))),
        None
    );
    assert_eq!(
        world.write_markers(2 * WAIT_MS).1,
        Some(Ok(TransactionReply::Member(TransactionNumber(2))))
    );
}

#[test]
fn a_producer_whose_epochs_are_used_up_gets_a_new_id() {
    let mut world = World::default();
    for _ in 0..i16::MAX {
        world.transact(0, init(None));
    }
    let last = epoch(32_766);
    let next = Some(Ok(TransactionReply::Producer(ProducerEpoch {
        id: 43,
        epoch: 0,
    })));
    world
        .transact(0, Operation::Add(last, partitions(1)))
        .unwrap()
        .unwrap();
    world.transact(0, end(last, true, true));
    let (marker, reply) = world.write_markers(0);
    assert_eq!((marker.producer, reply), (epoch(32_767), next.clone()));
    assert_eq!(world.transact(0, end(last, true, true)), next);
}

#[test]
fn limits_are_refused_and_unused_ids_expire() {
    let mut world = World::default();
    let too_long = Operation::Init {
        timeout_ms: TIMEOUT_MS_MAX + 1,
        current: None,
        random_id: 1,
    };
    assert_eq!(world.transact(0, too_long), Some(Err(InvalidTimeout)));
    world.transact(0, init(None));
    assert_eq!(
        world.transact(0, Operation::Add(epoch(0), partitions(PARTITIONS_MAX + 1))),
        Some(Err(TooLarge))
    );
    assert_eq!(world.state(ID_EXPIRY_MS / 2), State::Empty);
    assert_eq!(
        world.transact(ID_EXPIRY_MS, Operation::Describe),
        Some(Err(UnknownId))
    );
    world.fail_over(0);
    assert_eq!(world.transact(0, Operation::Describe), Some(Err(UnknownId)));
}

#[test]
fn offsets_count_from_their_own_commit_marker_on_and_never_after_it() {
    let mut world = World::default();
    world.commit_in(1, 10).unwrap();
    world.fail_over(0);
    assert_eq!(
        (world.position(), world.groups.pending.of(&group())),
        (-1, vec![(TOPIC, 0)])
    );
    world.end_offsets(1, true);
    world.commit_in(2, 20).unwrap();
    world.log = world.groups.snapshot(0);
    world.fail_over(0);
    world.end_offsets(1, true);
    assert_eq!(
        (world.position(), world.groups.pending.of(&group()).len()),
        (10, 1)
    );
    world.end_offsets(2, false);
    world.fail_over(0);
    assert_eq!(
        world.commit_in(2, 30),
        Err(GroupError::Transaction {
            cause: InvalidState
        })
    );
    assert_eq!(
        (world.position(), world.groups.pending.of(&group())),
        (10, vec![])
    );
}

#[test]
fn a_later_ordinary_commit_wins_over_a_pending_one() {
    let mut world = World::default();
    world.commit_in(1, 10).unwrap();
    assert_eq!(
        world.ask(0, GroupRequest::Delete { group: group() }),
        Err(GroupError::NotEmpty)
    );
    world.commit(0, None, None, 5).unwrap();
    world.end_offsets(1, true);
    assert_eq!(world.position(), 5);
}

#[test]
fn the_longest_timeout_and_the_expiry_can_be_set() {
    let mut world = World::default();
    world.groups.limit_transactions(Durations {
        timeout_ms_max: 3_600_000,
        id_expiry_ms: 60_000,
    });
    let start = |timeout_ms| Operation::Init {
        timeout_ms,
        current: None,
        random_id: 42,
    };

    assert_eq!(world.transact(0, start(3_600_000)), producer(0));
    let too_long = world.transact(0, start(3_600_001));
    assert_eq!(too_long, Some(Err(InvalidTimeout)));
    assert_eq!(world.state(30_000), State::Empty);
    let expired = world.transact(60_000, Operation::Describe);
    assert_eq!(expired, Some(Err(UnknownId)));
}

impl World {
    /// Returns a coordinator whose cluster has a tenant with the prefix `a.`.
    fn with_tenant() -> Self {
        use crate::ids::{ClusterId, ControllerEpoch};
        let cluster = ClusterId(uuid::Uuid::nil());
        let mut image = Image::genesis(cluster, ControllerEpoch(1), BTreeMap::new());
        let mut tenant = crate::wire::tenants::Tenant::default();
        tenant.prefix = "a.".to_owned();
        Arc::make_mut(&mut image.tenants).insert("a".to_owned(), tenant);

        let mut world = Self::default();
        world.step(0, Input::Metadata(Arc::new(image)));
        world
    }

    fn transact_as(&mut self, now: Mono, id: &str, operation: Operation) -> Reply {
        let id = id.try_into().unwrap();
        let request = GroupRequest::Transaction { id, operation };
        let ticket = Ticket(1);
        let result = self.step(now, Input::Request { ticket, request });
        result.map(outcome)
    }

    fn open_as(&mut self, now: Mono, id: &str) {
        let add = Operation::Add(epoch(0), Participants::of_group(group()));
        self.transact_as(now, id, add).unwrap().unwrap();
    }

    /// Creates a transactional id, and commits that many transactions with it.
    fn use_id(&mut self, now: Mono, id: &str, transactions: usize) {
        assert_eq!(self.transact_as(now, id, init(None)), producer(0), "{id}");
        for _ in 0..transactions {
            self.open_as(now, id);
            self.transact_as(now, id, end(epoch(0), true, false));
            assert_eq!(self.write_markers(now).1, producer(0));
        }
    }

    fn has_id(&mut self, now: Mono, id: &str) -> bool {
        self.transact_as(now, id, Operation::Describe) != Some(Err(UnknownId))
    }
}

#[test]
fn a_tenants_unused_ids_expire_first_and_then_the_oldest_that_were_used_once() {
    let mut world = World::with_tenant();
    world.use_id(0, "other", 0);
    world.use_id(0, "a.quiet", 2);
    world.use_id(0, "a.open", 0);
    world.open_as(0, "a.open");
    world.use_id(0, "a.oldest", 1);
    for index in 5..TENANT_IDS_MAX {
        world.use_id(1, &format!("a.{index}"), 1);
    }
    world.use_id(2, "a.newest", 1);
    world.use_id(3, "a.unused", 0);

    let now = 3 + TIMEOUT_MS;
    world.use_id(now, "a.new", 0);

    world.fail_over(now);
    for id in ["other", "a.quiet", "a.open", "a.newest", "a.new"] {
        assert!(world.has_id(now, id), "{id}");
    }
    for id in ["a.unused", "a.oldest"] {
        let commit = world.transact_as(now, id, end(epoch(0), true, false));
        assert_eq!(commit, Some(Err(UnknownId)), "{id}");
    }
}

#[test]
fn a_producer_that_has_just_started_is_not_displaced_by_the_next_ones() {
    let mut world = World::with_tenant();
    for index in 0..TENANT_IDS_MAX {
        world.use_id(0, &format!("a.{index}"), 1);
    }

    world.use_id(1, "a.started", 0);
    for index in 0..100 {
        world.use_id(2, &format!("a.next-{index}"), 0);
    }

    assert!(world.has_id(2, "a.started"));
}

#[test]
fn one_time_ids_stay_within_the_limit_and_displace_nobody_else() {
    let mut world = World::with_tenant();
    world.use_id(0, "a.unused", 0);
    world.use_id(0, "once", 1);

    for index in 0..IDS_MAX + 1_000 {
        world.use_id(1, &format!("leaked-{index}"), 0);
        assert!(world.groups.transactions.count() <= IDS_MAX);
    }
    for index in 0..500 {
        world.use_id(2, &format!("a.{index}"), 0);
    }

    for id in ["a.unused", "once", "a.0"] {
        assert!(world.has_id(2, id), "{id}");
    }
}

#[test]
fn a_new_id_is_refused_if_all_others_have_an_open_transaction() {
    let mut world = World::with_tenant();
    for index in 0..TENANT_IDS_MAX {
        let id = format!("a.{index}");
        world.use_id(0, &id, 0);
        world.open_as(0, &id);
    }

    let refused = world.transact_as(0, "a.new", init(None));
    assert_eq!(refused, Some(Err(TransactionError::TooManyIds)));
    world.use_id(0, "b.new", 0);
}
