#![allow(clippy::unwrap_used)]

use super::*;
use crate::control::Ticket;
use crate::control::image::{Image, Op, StoredConfig, TopicEntry};
use crate::group::coordinator::Input;
use crate::group::redrive::{Candidate, Tally, redriven_partition};
use crate::group::work::jobs::{JobId, JobOperation};
use crate::group::work::{Found, Receipt, SettingsChange, Take, Verdicts, WorkRequest};
use crate::group::{GroupReply, GroupRequest};
use crate::ids::{ClusterId, ControllerEpoch, Offset};
use std::collections::VecDeque;
use std::sync::Arc;
use uuid::Uuid;

const QUEUE: TopicId = TopicId(Uuid::from_u128(1));
const DEAD: TopicId = TopicId(Uuid::from_u128(2));
/// The partition of the dead-letter topic that has the dead letters, and its end.
const PARTITION: u32 = 3;
const LETTERS: Offset = 20;

fn id() -> LedgerId {
    LedgerId {
        group: "a/b".try_into().unwrap(),
        topic: "jobs".try_into().unwrap(),
        dead_letter_topic: DEAD,
    }
}

fn name_of(topic: TopicId) -> Option<String> {
    Some(if topic == QUEUE { "jobs" } else { "jobs.dead" }.to_owned())
}

/// A coordinator whose queue's topic has `records` records. All records and dead letters have the
/// same `key`.
#[derive(Default)]
struct Site {
    groups: Groups,
    log: Vec<Record>,
    records: Offset,
    key: Option<u64>,
}

impl Site {
    fn new() -> Self {
        let mut site = Self::default();
        site.fail_over();
        site.request(GroupRequest::Configure {
            group: id().group,
            topic: QUEUE,
            change: SettingsChange::default(),
        });
        site
    }

    fn fail_over(&mut self) {
        self.groups = Groups::new();
        for (key, value) in &self.log {
            self.groups.replay(key, value.as_deref(), 0);
        }
        assert!(self.groups.foreign.is_empty());
        self.groups.begin(0);

        let entry = Arc::new(TopicEntry {
            name: id().topic,
            config: StoredConfig::with_copies(1, 1),
            partitions: vec![],
            grown: false,
            mirroring: Default::default(),
            created: None,
            tombstones_expired_ms: None,
            key_space: None,
            has_redrives: false,
        });
        let image = Image::genesis(ClusterId(Uuid::nil()), ControllerEpoch(1), BTreeMap::new());
        let image = image.apply(&[Op::AddTopic { id: QUEUE, entry }], image.at);
        self.step(Input::Metadata(Arc::new(image.unwrap())));
    }

    /// Performs all actions that follow from an input, and returns the last reply.
    fn step(&mut self, input: Input) -> Option<GroupReply> {
        let mut reply = None;
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let settled = || Input::Settled {
                sure: true,
                snapshot_at: None,
            };
            for action in self.groups.step(0, input) {
                match action {
                    Action::Append { records, .. } => {
                        self.log.extend(records);
                        inputs.push_back(settled());
                    }
                    Action::Confirm => inputs.push_back(settled()),
                    Action::Peek(peek) if peek.wait_ms == 0 || peek.place.topic == DEAD => {
                        let end = if peek.place.topic == DEAD {
                            LETTERS
                        } else {
                            self.records
                        };
                        let next = peek.until.unwrap_or(end);
                        let found = Some(Found {
                            next,
                            more: next < end,
                            records: (peek.from..next).map(|at| (at, self.key)).collect(),
                            times: vec![(0, u64::from(peek.place.topic == QUEUE))],
                            ..Found::default()
                        });
                        inputs.push_back(Input::Peeked { peek, found });
                    }
                    Action::Reply { result, .. } => reply = Some(result.unwrap()),
                    _ => {}
                }
            }
        }
        reply
    }

    fn request(&mut self, request: GroupRequest) -> Option<GroupReply> {
        // Requests and replies pass between brokers.
        let request = serde_json::from_value(serde_json::to_value(request).unwrap()).unwrap();
        let ticket = Ticket(1);
        let reply = self.step(Input::Request { ticket, request })?;
        Some(serde_json::from_value(serde_json::to_value(reply).unwrap()).unwrap())
    }

    fn redrive_from(&mut self, dead_letter_topic: TopicId, offsets: &[Offset]) -> RedriveReply {
        let candidate = |&offset: &Offset| Candidate {
            offset,
            job: offset,
        };
        let operation = Operation::Return(Plan {
            topic: QUEUE,
            partition: PARTITION,
            ranges: offsets.iter().map(|offset| (*offset, offset + 1)).collect(),
            candidates: offsets.iter().map(candidate).collect(),
        });
        let ledger = LedgerId {
            dead_letter_topic,
            ..id()
        };
        match self.request(GroupRequest::Redrive { ledger, operation }) {
            Some(GroupReply::Redrive { outcome }) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn redrive(&mut self, offsets: &[Offset]) {
        let outcome = self.redrive_from(DEAD, offsets);
        assert_eq!(outcome, RedriveReply::Returned(offsets.to_vec()));
    }

    fn work(&mut self, verdicts: Verdicts, records_max: Option<u32>) -> Vec<(Receipt, u32)> {
        let take = records_max.map(|records_max| Take {
            records_max,
            ..Take::default()
        });
        let request = GroupRequest::Work(WorkRequest {
            group: id().group,
            topic: QUEUE,
            partitions: 1,
            verdicts,
            take,
        });
        match self.request(request) {
            Some(GroupReply::Worked(worked)) => worked.taken,
            None => vec![],
            other => panic!("{other:?}"),
        }
    }

    /// Takes `count` jobs one at a time, and acknowledges each. Returns their ids and attempts.
    fn process(&mut self, count: usize) -> Vec<(JobId, u32)> {
        let mut processed = Vec::new();
        for _ in 0..count {
            let [(job, attempt)] = self.work(Verdicts::default(), Some(1))[..] else {
                panic!("no job after {processed:?}");
            };
            let done = Verdicts {
                done: vec![job],
                ..Verdicts::default()
            };
            self.work(done, None);
            processed.push((JobId::new(job.partition, job.offset), attempt));
        }
        processed
    }

    /// Lets the next job fail once.
    fn fail(&mut self) {
        let failed = Verdicts {
            retry: vec![self.work(Verdicts::default(), Some(1))[0].0],
            delay_ms: Some(0),
            ..Verdicts::default()
        };
        self.work(failed, None);
    }

    fn unfinished(&self) -> u64 {
        self.groups.work.describe(&id().group)[0].totals().redriven
    }
}

fn job(offset: Offset) -> JobId {
    JobId::new(redriven_partition(PARTITION), offset)
}

#[test]
fn only_redriven_dead_letters_are_jobs_also_if_an_earlier_one_follows() {
    let mut site = Site::new();
    site.redrive(&[5, 7]);
    assert_eq!(site.groups.work.holds(DEAD), [(PARTITION, 5)]);
    assert_eq!(site.process(1), [(job(5), 1)]);

    site.redrive(&[2, 9]);
    assert_eq!(site.unfinished(), 3);
    assert_eq!(site.process(3), [2, 7, 9].map(|offset| (job(offset), 1)));
    assert!(site.work(Verdicts::default(), Some(1)).is_empty());
    assert!(site.groups.work.holds(DEAD).is_empty());
    assert!(site.groups.positions.of(&id().group).is_empty());
}

#[test]
fn jobs_and_their_attempts_survive_a_failover_a_snapshot_and_a_backup() {
    let copies: [fn(&mut Site); 3] = [
        Site::fail_over,
        |site| {
            site.log = site.groups.snapshot(0);
            site.fail_over();
        },
        |site| {
            let saved = site.groups.export(0, name_of);
            *site = Site::new();
            for progress in saved.iter().rev().chain(&saved).cloned() {
                progress.check().unwrap();
                let topic = DEAD;
                site.request(GroupRequest::Import { topic, progress });
            }
            assert_eq!(site.groups.export(0, name_of), saved);
            site.fail_over();
        },
    ];
    for copy in copies {
        let mut site = Site::new();
        site.key = Some(1);
        site.redrive(&[4, 5, 8]);
        site.process(1);
        site.fail();

        copy(&mut site);
        site.key = Some(1);
        assert_eq!(
            site.redrive_from(DEAD, &[4, 5]),
            RedriveReply::Returned(vec![])
        );
        assert_eq!(site.process(2), [(job(5), 2), (job(8), 1)]);
        assert_eq!(site.unfinished(), 0);
    }
}

#[test]
fn a_repeated_import_does_not_bring_finished_jobs_back() {
    let mut site = Site::new();
    site.redrive(&[4, 5]);
    let saved = site.groups.export(0, name_of);
    site.process(1);

    for progress in saved {
        let topic = DEAD;
        site.request(GroupRequest::Import { topic, progress });
    }
    assert_eq!(site.unfinished(), 1);
}

#[test]
fn a_redriven_job_waits_for_the_open_job_of_its_key_and_then_precedes_newer_ones() {
    let mut site = Site::new();
    (site.records, site.key) = (2, Some(1));
    let (first, _) = site.work(Verdicts::default(), Some(10))[0];
    site.redrive(&[6]);
    assert!(site.work(Verdicts::default(), Some(10)).is_empty());

    site.fail_over();
    let done = Verdicts {
        done: vec![first],
        ..Verdicts::default()
    };
    site.work(done, None);
    assert_eq!(site.process(2), [(job(6), 1), (JobId::new(0, 1), 1)]);
}

#[test]
fn cancelling_affects_only_dead_letters_that_were_redriven() {
    let mut site = Site::new();
    site.redrive(&[4, 6]);
    let unknown = JobId::new(redriven_partition(0), 4);
    site.request(GroupRequest::Jobs {
        group: id().group,
        topic: QUEUE,
        operation: JobOperation::Cancel(vec![job(4), job(5), job(9), unknown]),
    });
    assert_eq!(site.unfinished(), 1);

    site.redrive(&[5, 9]);
    assert_eq!(site.process(3), [5, 6, 9].map(|offset| (job(offset), 1)));
}

#[test]
fn jobs_follow_a_dead_letter_topic_that_loses_its_end() {
    let mut site = Site::new();
    site.redrive(&[4, 6, 8]);
    let letters = TopicPartition {
        topic: DEAD,
        partition: PARTITION,
    };
    site.groups.work.rewind(&[(letters, 6)].into());
    site.step(Input::Tick);

    site.fail_over();
    assert_eq!(site.unfinished(), 1);
    site.redrive(&[7]);
    assert_eq!(site.process(2), [(job(4), 1), (job(7), 1)]);
}

#[test]
fn another_dead_letter_topic_must_wait_for_the_jobs_of_the_first() {
    let other = TopicId(Uuid::from_u128(3));
    let mut site = Site::new();
    site.redrive(&[4]);
    assert_eq!(site.redrive_from(other, &[1]), RedriveReply::Occupied);

    site.process(1);
    assert_eq!(
        site.redrive_from(other, &[1]),
        RedriveReply::Returned(vec![1])
    );
    site.fail_over();
    assert_eq!(site.groups.work.holds(other), [(PARTITION, 1)]);
}

#[test]
fn jobs_are_deleted_with_either_topic_and_the_ledger_only_with_its_own() {
    for (topic, keeps_ledger) in [(QUEUE, true), (DEAD, false)] {
        let mut site = Site::new();
        site.redrive(&[4]);
        let topics = [topic].into();
        site.step(Input::Deleted { topics });

        site.fail_over();
        assert!(site.groups.work.holds(DEAD).is_empty());
        assert_eq!(site.groups.redrives.0.contains_key(&id()), keeps_ledger);
    }
}

#[test]
fn a_deleted_group_gives_back_its_unfinished_jobs_and_leaves_its_ledger() {
    let mut site = Site::new();
    site.redrive(&[4, 5]);
    site.process(1);
    let settled = |site: &Site| site.groups.settled_letters(&id(), PARTITION).offsets;
    assert!(settled(&site).contains(4) && !settled(&site).contains(5));

    site.request(GroupRequest::Delete { group: id().group });

    let live = site.groups.require_live(&id(), QUEUE);
    assert_eq!(live, Err(GroupError::NotFound));

    site.fail_over();
    assert!(site.groups.work.holds(DEAD).is_empty());
    assert!(settled(&site).contains(4) && !settled(&site).contains(5));
}

#[test]
fn the_ledger_of_a_deleted_group_goes_with_its_dead_letters() {
    let mut site = Site::new();
    site.redrive(&[4]);
    site.process(1);
    let keeps_ledger_at = |site: &mut Site, log_start| {
        let mut tally = Tally::default();
        tally.trim(log_start);
        tally.is_complete = true;
        let tally = Arc::new(tally);
        let tallies = [(DEAD, vec![tally; PARTITION as usize + 1])];
        site.step(Input::Tallies(Arc::new(tallies.into())));

        site.fail_over();
        site.groups.redrives.0.contains_key(&id())
    };
    assert!(keeps_ledger_at(&mut site, 5));

    site.request(GroupRequest::Delete { group: id().group });
    assert_eq!(site.groups.dead_letter_topics(), [DEAD].into());
    assert!(keeps_ledger_at(&mut site, 4));
    assert!(!keeps_ledger_at(&mut site, 5));
}

#[test]
fn an_entry_with_both_ranges_and_failures_is_imported_whole() {
    let mut site = Site::new();
    site.redrive(&[5]);
    site.process(1);
    let saved = site.groups.export(0, name_of);
    let [mut both, failures] = saved.clone().try_into().unwrap();
    both.redriven.as_mut().unwrap().failures = failures.redriven.unwrap().failures;
    assert!(both.check().is_err());
    both.part = FAILURES_PART;

    let mut restored = Groups::new();
    assert_eq!(restored.import(0, DEAD, &both), Ok(Ok(())));
    assert_eq!(restored.export(0, name_of), saved);
}

#[test]
fn a_step_from_a_broker_of_release_0_5_is_refused() {
    for sent in [r#"{"begin": {"partition": 0}}"#, r#"{"finish": "id"}"#] {
        let operation = serde_json::from_str(sent).unwrap();
        let outcome = Site::new().groups.redrive(0, id(), operation, &mut vec![]);
        assert_eq!(outcome, Err(GroupError::Unavailable));
    }
}
