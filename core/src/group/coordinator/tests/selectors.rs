//! Takes from several topics, and stored selectors. Reads of the partitions complete only when a
//! test lets them, so that their results can arrive late and in any order.

mod share_groups;

use super::*;
use crate::group::selectors::{
    Candidate, Configure, LeftOut, Operation, SELECTORS_MAX, SelectorReply, TakeAny, Target,
    WorkedAny, digest,
};
use crate::group::work::{
    Begin, DeadLetters, Found, Peek, SettingsChange, Take, Verdicts, WaitingFor, WorkRequest,
};
use crate::ids::{ClusterId, ControllerEpoch, TopicName};
use crate::selector::Selector;

/// The topics, each with one partition. The first is the one that [`World::join_with`] joins.
const NAMES: [&str; 4] = ["jobs.a", "jobs.b", "jobs.c", "jobs.failed"];

fn id(topic: usize) -> TopicId {
    TopicId(Uuid::from_u128(7 + topic as u128))
}

fn index(topic: TopicId) -> usize {
    (0..NAMES.len()).find(|it| id(*it) == topic).unwrap()
}

fn topic_name(topic: usize) -> TopicName {
    TopicName::try_from(NAMES[topic]).unwrap()
}

fn request(selector: &str, operation: Operation) -> GroupRequest {
    GroupRequest::Selector {
        reader: Reader::Group(group()),
        selector: selector.parse().unwrap(),
        operation,
    }
}

#[derive(Default)]
struct Site {
    world: World,
    now: Mono,
    /// The end of each topic's log.
    ends: [u64; NAMES.len()],
    unreachable: BTreeSet<usize>,
    peeks: Vec<Peek>,
    tickets: u64,
    replies: BTreeMap<Ticket, Result<GroupReply, GroupError>>,
}

impl Site {
    fn step(&mut self, input: Input) {
        for action in self.world.groups.step(self.now, input) {
            match action {
                Action::Append { records, snapshot } => {
                    let snapshot_at = self.world.append(records, snapshot);
                    self.step(Input::Settled {
                        sure: true,
                        snapshot_at,
                    });
                }
                Action::Trim { to } => self.world.start = usize::try_from(to).unwrap(),
                Action::Confirm => self.step(SETTLED),
                Action::Peek(peek) => self.peeks.push(peek),
                Action::Reply { ticket, result } => drop(self.replies.insert(ticket, result)),
                other => panic!("{other:?}"),
            }
        }
    }

    fn send(&mut self, request: GroupRequest) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.step(Input::Request { ticket, request });
        ticket
    }

    fn ask(&mut self, request: GroupRequest) -> Result<GroupReply, GroupError> {
        let ticket = self.send(request);
        self.replies.remove(&ticket).unwrap()
    }

    fn outcome(&mut self, selector: &str, operation: Operation) -> SelectorReply {
        match self.ask(request(selector, operation)) {
            Ok(GroupReply::Selector { outcome }) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Replaces the coordinator with one that has replayed a snapshot of its state.
    fn compact_and_fail_over(&mut self) {
        self.world.start = self.world.log.len();
        let snapshot = self.world.groups.snapshot(self.now);
        self.world.log.extend(snapshot);
        self.fail_over();
    }

    fn fail_over(&mut self) {
        self.world.fail_over(self.now);
        self.peeks.clear();
    }

    /// Starts a take of one job from `topics`, with priorities in that order if `priority` is set.
    fn start(&mut self, topics: &[usize], priority: bool) -> Ticket {
        let candidate = |(rank, topic): (usize, &usize)| Candidate {
            topic: id(*topic),
            name: topic_name(*topic),
            partitions: 1,
            rank: if priority { rank } else { 0 },
            only: None,
        };
        let candidates: Vec<Candidate> = topics.iter().enumerate().map(candidate).collect();
        let take = TakeAny {
            digest: digest(&"jobs.*".parse::<Selector>().unwrap(), &candidates),
            candidates: Some(candidates),
            take: Take {
                records_max: 1,
                wait_ms: 0,
                ..Take::default()
            },
        };
        self.send(request("jobs.*", Operation::Take(take)))
    }

    /// Completes one of the reads that `is_chosen` accepts, unless all of them wait for a record.
    fn read_one(&mut self, mut is_chosen: impl FnMut(usize) -> bool) -> bool {
        let position = self.peeks.iter().position(|peek| {
            let topic = index(peek.place.topic);
            (peek.wait_ms == 0 || self.ends[topic] > peek.from) && is_chosen(topic)
        });
        let Some(position) = position else {
            return false;
        };

        let peek = self.peeks.remove(position);
        let topic = index(peek.place.topic);
        let end = self.ends[topic];
        let next = end.min(peek.from + 3);
        let found = Found {
            next,
            end,
            more: next < end,
            records: (peek.from..next).map(|offset| (offset, None)).collect(),
            ..Found::default()
        };
        let found = (!self.unreachable.contains(&topic)).then_some(found);
        self.step(Input::Peeked { peek, found });
        true
    }

    fn worked(&mut self, ticket: Ticket) -> Option<WorkedAny> {
        match self.replies.remove(&ticket)? {
            Ok(GroupReply::Selector {
                outcome: SelectorReply::Worked(worked),
            }) => Some(worked),
            other => panic!("{other:?}"),
        }
    }

    fn finish(&mut self, ticket: Ticket) -> WorkedAny {
        for _ in 0..1_000 {
            if let Some(worked) = self.worked(ticket) {
                return worked;
            }
            if !self.read_one(|_| true) {
                self.now += 100;
                self.step(Input::Tick);
            }
        }
        panic!("the take never ended")
    }

    /// Takes a job, and returns its topic and offset.
    fn take(&mut self, topics: &[usize], priority: bool) -> Option<(usize, u64)> {
        let ticket = self.start(topics, priority);
        job(&self.finish(ticket))
    }

    fn configure(
        &mut self,
        selector: &str,
        topics: &[usize],
        change: SettingsChange,
    ) -> SelectorReply {
        let is_latest = matches!(change.begin, Some(Begin::Ends(_)));
        let target = |topic: &usize| Target {
            topic: id(*topic),
            name: topic_name(*topic),
            partitions: 1,
            ends: is_latest.then(|| vec![self.ends[*topic]]),
        };
        let targets = topics.iter().map(target).collect();
        let configure = Box::new(Configure { change, targets });
        self.outcome(selector, Operation::Configure(configure))
    }

    fn exists(&mut self) -> bool {
        let describe = GroupRequest::Describe {
            group: group(),
            details: false,
        };
        self.ask(describe).is_ok()
    }
}

fn job(reply: &WorkedAny) -> Option<(usize, u64)> {
    let (receipt, _) = reply.worked.taken.first()?;
    Some((index(reply.topic?), receipt.offset))
}

fn with_ends(ends: [u64; NAMES.len()]) -> Site {
    Site {
        ends,
        ..Site::default()
    }
}

#[test]
fn topics_of_the_same_rank_take_turns() {
    let mut site = with_ends([0, 0, 0, 0]);
    assert_eq!(site.take(&[0, 1], false), None);
    site.ends = [3, 3, 0, 0];
    while site.read_one(|_| true) {}

    let topics: Vec<usize> = (0..6)
        .map(|_| site.take(&[0, 1], false).unwrap().0)
        .collect();
    assert_eq!(topics, [0, 1, 0, 1, 0, 1]);
}

#[test]
fn a_later_topic_waits_for_the_late_scan_of_an_earlier_one() {
    let mut site = with_ends([0, 5, 0, 0]);
    assert_eq!(site.take(&[0, 1], true), Some((1, 0)));

    // The scan of the first topic is waiting at its end, and has not yet reported this record.
    site.ends[0] = 1;
    let ticket = site.start(&[0, 1], true);
    while site.read_one(|topic| topic == 1) {}
    assert_eq!(site.worked(ticket), None, "W5");
    assert_eq!(job(&site.finish(ticket)), Some((0, 0)));
}

#[test]
fn an_unreachable_paused_or_limited_topic_does_not_block_later_ones() {
    let mut site = with_ends([5, 5, 5, 0]);
    site.unreachable.insert(0);
    assert_eq!(site.take(&[0, 1, 2], true), Some((1, 0)));

    let paused = SettingsChange {
        paused: Some(true),
        ..SettingsChange::default()
    };
    site.configure("jobs.b*", &[1], paused);
    assert_eq!(site.take(&[0, 1, 2], true), Some((2, 0)));

    let limited = SettingsChange {
        paused: Some(false),
        rate_limit: Some(1),
        rate_period_ms: Some(3_600_000),
        ..SettingsChange::default()
    };
    site.configure("jobs.b*", &[1], limited);
    assert_eq!(site.take(&[0, 1, 2], true), Some((1, 1)));
    assert_eq!(site.take(&[0, 1, 2], true), Some((2, 1)));
}

#[test]
fn the_known_jobs_of_an_unreachable_topic_do_not_block_later_ones() {
    let mut site = with_ends([5, 5, 0, 0]);
    assert_eq!(site.take(&[0, 1], true), Some((0, 0)));

    site.unreachable.insert(0);
    while site.read_one(|_| true) {}
    assert_eq!(site.take(&[0, 1], true), Some((1, 0)));

    site.unreachable.clear();
    site.step(Input::Tick);
    while site.read_one(|_| true) {}
    assert_eq!(site.take(&[0, 1], true), Some((0, 1)));
}

#[test]
fn idle_workers_share_one_scan_of_each_topic() {
    let mut site = Site::default();
    let tickets: Vec<Ticket> = (0..50).map(|_| site.start(&[0, 1, 2], true)).collect();
    while site.read_one(|_| true) {}
    assert_eq!(site.peeks.len(), 3);

    for ticket in tickets {
        let waiting_for = site.finish(ticket).worked.waiting_for;
        assert_eq!(waiting_for, Some(WaitingFor::Records));
    }
    assert_eq!(site.world.groups.work.waiting_workers(), 0);
}

#[test]
fn a_later_topic_gets_the_defaults_and_starts_at_its_beginning() {
    let mut site = with_ends([4, 4, 0, 0]);
    let change = SettingsChange {
        ack_wait_ms: Some(77_000),
        begin: Some(Begin::Ends(vec![])),
        ..SettingsChange::default()
    };
    site.configure("jobs.*", &[0], change.clone());
    site.compact_and_fail_over();

    let ticket = site.start(&[0, 1], true);
    let reply = site.finish(ticket);
    assert_eq!(job(&reply), Some((1, 0)), "W6");
    assert_eq!(reply.worked.ack_wait_ms, 77_000);

    // Repeating the settings is not a first subscription.
    site.ends[2] = 4;
    site.configure("jobs.*", &[0, 1, 2], change);
    assert_eq!(site.take(&[0, 2], true), Some((2, 0)));
}

#[test]
fn a_queue_does_not_start_at_the_end_of_a_partition_that_was_added_later() {
    let mut site = with_ends([4, 0, 0, 0]);
    site.outcome("jobs.*", Operation::FirstMatches([(id(0), 1)].into()));

    let change = SettingsChange {
        begin: Some(Begin::Ends(vec![])),
        ..SettingsChange::default()
    };
    let targets = vec![Target {
        topic: id(0),
        name: topic_name(0),
        partitions: 2,
        ends: Some(vec![4, 9]),
    }];
    let configure = Box::new(Configure { change, targets });
    site.outcome("jobs.*", Operation::Configure(configure));

    let joined = site.ask(join("reader", 2, None, false));
    let Ok(GroupReply::Joined(joined)) = joined else {
        panic!("{joined:?}")
    };
    assert_eq!(joined.partitions, [(0, 3), (1, -1)]);
}

#[test]
fn a_pattern_leaves_out_own_dead_letters_and_consumed_topics() {
    let mut site = with_ends([1, 0, 0, 1]);
    site.world.join_with(0, "reader", 1, None).unwrap();
    let change = SettingsChange {
        dead_letter_topic: Some(DeadLetters::Named(topic_name(3))),
        ..SettingsChange::default()
    };
    site.configure("jobs.*", &[1], change);

    let ticket = site.start(&[0, 1, 3], false);
    let reply = site.finish(ticket);
    assert_eq!(job(&reply), None);
    assert_eq!(reply.left_out, [(topic_name(0), LeftOut::Consumed)]);
}

#[test]
fn selectors_are_bounded_and_deleted_with_their_group() {
    let mut site = Site::default();
    let first = |topic: usize| SelectorReply::FirstMatches([(id(topic), 1)].into());
    let matches = |topic: usize| Operation::FirstMatches([(id(topic), 1)].into());
    for number in 0..SELECTORS_MAX {
        assert_eq!(site.outcome(&format!("{number}*"), matches(0)), first(0));
    }
    site.fail_over();
    assert_eq!(site.outcome("0*", matches(1)), first(0));
    let grown = Operation::FirstMatches([(id(0), 2)].into());
    assert_eq!(site.outcome("0*", grown), first(0));
    assert_eq!(
        site.outcome("*", matches(1)),
        SelectorReply::TooManySelectors
    );

    site.ask(GroupRequest::Delete { group: group() }).unwrap();
    site.fail_over();
    assert!(!site.exists());
    assert_eq!(site.outcome("0*", matches(1)), first(1));
}

#[test]
fn a_group_with_nothing_but_a_selector_expires() {
    let mut site = Site::default();
    site.outcome("jobs.*", Operation::FirstMatches([].into()));
    let mut image = Image::genesis(ClusterId(Uuid::nil()), ControllerEpoch(1), BTreeMap::new());
    image.feature_level = 9;
    site.world.step(0, Input::Metadata(Arc::new(image)));
    site.world.groups.expire_after(0, 8_000);

    for second in 1..=10 {
        site.world.step(second * 1_000, Input::Tick);
    }
    assert_eq!(site.world.expired, [group()]);
    site.fail_over();
    assert!(!site.exists());
}

/// Records are published, reads complete in any order, and coordinators are replaced.
#[test]
fn priorities_hold_and_no_job_is_lost_through_random_lives() {
    for seed in 0..100 {
        let mut rng = Rng(seed);
        let mut site = Site::default();
        let mut done = [0; NAMES.len()];
        for _ in 0..60 {
            site.ends[usize::try_from(rng.below(3)).unwrap()] += rng.below(3);
            if rng.chance(5) {
                site.fail_over();
            }

            let ticket = site.start(&[0, 1, 2], true);
            for _ in 0..10 {
                site.read_one(|_| rng.chance(30));
            }
            let reply = site.finish(ticket);
            let first = (0..3).find(|topic| done[*topic] < site.ends[*topic]);
            let expected = first.map(|topic| (topic, done[topic]));
            assert_eq!(job(&reply), expected, "W5, seed {seed}");

            let Some(topic) = first else { continue };
            done[topic] += 1;
            let verdicts = Verdicts {
                done: vec![reply.worked.taken[0].0],
                ..Verdicts::default()
            };
            let acknowledgement = WorkRequest {
                group: group(),
                topic: id(topic),
                partitions: 1,
                verdicts,
                take: None,
            };
            site.ask(GroupRequest::Work(acknowledgement)).unwrap();
        }
    }
}

#[test]
fn a_selection_keeps_its_topics_between_takes_without_counting_as_a_worker() {
    let mut site = with_ends([0; NAMES.len()]);
    assert_eq!(site.take(&[0, 1], false), None);

    // The scan continues, although no worker waits.
    site.ends[1] = 4;
    while site.read_one(|_| true) {}
    assert!(site.peeks.iter().any(|peek| peek.from == 4));

    let delete = GroupRequest::Delete { group: group() };
    assert_eq!(site.ask(delete), Ok(GroupReply::Done));
}

#[test]
fn jobs_are_acknowledged_while_no_further_worker_may_wait() {
    let mut site = with_ends([2, 0, 0, 0]);
    let receipts = [(); 2].map(|()| {
        let ticket = site.start(&[0], false);
        site.finish(ticket).worked.taken[0].0
    });
    for _ in 0..INBOX_MAX {
        site.start(&[1], false);
    }

    for (receipt, take) in receipts.into_iter().zip([None, Some(Take::default())]) {
        let verdicts = Verdicts {
            done: vec![receipt],
            ..Verdicts::default()
        };
        let reply = site.ask(GroupRequest::Work(WorkRequest {
            group: group(),
            topic: id(0),
            partitions: 1,
            verdicts,
            take,
        }));
        assert_eq!(reply.err(), take.map(|_| GroupError::Unavailable));
    }
    assert_eq!(site.world.groups.work.describe(&group())[0].totals().out, 0);
}
