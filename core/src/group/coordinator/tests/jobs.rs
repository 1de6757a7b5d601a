//! Tests of work queues whose topic changes: partitions are added, compaction removes records, or
//! the topic is recreated.

mod lost_end;

use super::*;
use crate::control::image::{Image, PartitionEntry, StoredConfig, TopicEntry};
use crate::group::work::jobs::{JobId, JobOperation};
use crate::group::work::{
    Condition, DeadLetter, DeadLetterOutcome, Found, Peek, Receipt, SettingsChange, Take, Verdicts,
    WorkRequest, Worked, WorkingOn,
};
use crate::ids::{ClusterId, ControllerEpoch, LeaderEpoch, PartEpoch, TopicName};
use crate::loss::Losses;

/// A record. Its timestamp is its index among all published records.
#[derive(Clone, Copy)]
struct Job {
    key: u64,
    published_ms: u64,
    compacted: bool,
}

/// A coordinator and one topic. In this simulation, records with key 0 never match a filter.
struct Site {
    now: Mono,
    groups: Groups,
    log: Vec<Record>,
    topic: TopicId,
    deleted: BTreeSet<TopicId>,
    partitions: Vec<Vec<Job>>,
    grown: bool,
    /// The losses of every partition.
    losses: Losses,
    /// The partition that currently has no leader, if any. Reads from it fail.
    offline: Option<u32>,
    /// The coordinator's requests to read the topic (peeks) that are waiting for a record.
    waiting: Vec<Peek>,
    published: u64,
    dead: Vec<DeadLetter>,
    reply: Option<Result<GroupReply, GroupError>>,
}

impl Site {
    fn new(partitions: usize) -> Self {
        let mut site = Self {
            now: 0,
            groups: Groups::new(),
            log: vec![],
            topic: TOPIC,
            deleted: BTreeSet::new(),
            partitions: vec![vec![]; partitions],
            grown: false,
            losses: Losses::default(),
            offline: None,
            waiting: vec![],
            published: 0,
            dead: vec![],
            reply: None,
        };
        site.fail_over();
        site
    }

    fn fail_over(&mut self) {
        self.groups = Groups::new();
        self.waiting.clear();
        self.log
            .iter()
            .for_each(|(key, value)| self.groups.replay(key, value.as_deref(), 0));
        self.groups.begin(self.now);
        self.announce();
    }

    /// Fails over to a coordinator whose log contains only a snapshot.
    fn fail_over_to_snapshot(&mut self) {
        self.log = self.groups.snapshot(self.now);
        self.fail_over();
    }

    fn announce(&mut self) {
        let mut image = Image::genesis(ClusterId(Uuid::nil()), ControllerEpoch(1), BTreeMap::new());
        let partition = PartitionEntry {
            replicas: vec![],
            adding: vec![],
            removing: vec![],
            isr: vec![],
            leader: None,
            leader_epoch: LeaderEpoch(1),
            part_epoch: PartEpoch(1),
            former_min_isr: None,
            losses: self.losses.clone(),
            placement: Default::default(),
        };
        let entry = Arc::new(TopicEntry {
            name: TopicName::try_from("orders").unwrap(),
            config: StoredConfig {
                compact: true,
                ..StoredConfig::with_copies(1, 1)
            },
            partitions: vec![partition; self.partitions.len()],
            grown: self.grown,
            created: None,
            tombstones_expired_ms: None,
            key_space: None,
            has_redrives: false,
            mirroring: Default::default(),
        });
        if !self.deleted.contains(&self.topic) {
            image = image
                .apply(
                    &[crate::control::image::Op::AddTopic {
                        id: self.topic,
                        entry,
                    }],
                    image.at,
                )
                .unwrap();
        }
        image.last_loss = self.losses.version();
        self.step(Input::Metadata(Arc::new(image)));
        self.step(Input::Deleted {
            topics: self.deleted.clone(),
        });
    }

    fn grow(&mut self) {
        self.partitions.push(vec![]);
        self.grown = true;
        self.announce();
    }

    fn delete(&mut self) {
        self.deleted.insert(self.topic);
        self.announce();
    }

    fn create(&mut self) {
        self.topic = TopicId(Uuid::from_u128(self.topic.0.as_u128() + 1));
        self.partitions = vec![vec![]];
        self.announce();
    }

    fn publish(&mut self, key: u64) {
        self.published += 1;
        let partition = usize::try_from(key).unwrap() % self.partitions.len();
        self.partitions[partition].push(Job {
            key,
            published_ms: self.published,
            compacted: false,
        });
    }

    fn job(&self, receipt: Receipt) -> Job {
        self.partitions[usize::try_from(receipt.partition).unwrap()]
            [usize::try_from(receipt.offset).unwrap()]
    }

    /// Simulates a partition leader's response to a peek, which is the coordinator's request to
    /// scan a partition's next records. Reads at most five records. Returns `None` if the partition
    /// is offline or the topic id is out of date.
    fn peek(&self, peek: &Peek) -> Option<Found> {
        if self.offline == Some(peek.place.partition) || peek.place.topic != self.topic {
            return None;
        }
        let jobs = &self.partitions[usize::try_from(peek.place.partition).unwrap()];
        let mut found = Found {
            next: peek.from,
            ..Found::default()
        };
        for (offset, job) in (0..)
            .zip(jobs)
            .skip(usize::try_from(peek.from).unwrap())
            .take(5)
        {
            found.next = offset + 1;
            found.times.push((offset, job.published_ms));
            if job.key == 0 && !peek.filter.is_empty() {
                found.filtered.push((offset, offset + 1));
            } else if !job.compacted {
                found.records.push((offset, Some(job.key)));
            }
        }
        found.more = found.next < u64::try_from(jobs.len()).unwrap();
        Some(found)
    }

    fn step(&mut self, input: Input) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            for action in self.groups.step(self.now, input) {
                match action {
                    Action::Append { records, snapshot } => {
                        self.log.extend(records.into_iter().chain(snapshot));
                        inputs.push(SETTLED);
                    }
                    Action::Confirm => inputs.push(SETTLED),
                    Action::Reply { result, .. } => self.reply = Some(result),
                    Action::Peek(peek) => self.waiting.push(peek),
                    Action::WriteDeadLetter(dead_letter) => {
                        self.dead.push(dead_letter.clone());
                        inputs.push(Input::DeadLetterWritten {
                            dead_letter,
                            outcome: DeadLetterOutcome::Done,
                        });
                    }
                    Action::Trim { .. }
                    | Action::Reload
                    | Action::Expired(_)
                    | Action::WriteMarkers(_) => {
                        panic!("no append failed, and none was cut")
                    }
                }
            }
        }
    }

    /// Sends a request to the coordinator and returns the response. Until the response is ready,
    /// serves the coordinator's reads of the topic (peeks), newest partition first and a few
    /// records at a time.
    fn ask(&mut self, request: GroupRequest) -> GroupReply {
        self.step(Input::Request {
            ticket: Ticket(1),
            request,
        });
        loop {
            if let Some(reply) = self.reply.take() {
                return reply.unwrap();
            }
            for peek in std::mem::take(&mut self.waiting).into_iter().rev() {
                let found = self.peek(&peek);
                self.step(Input::Peeked { peek, found });
            }
            self.now += 1;
            self.step(Input::Tick);
        }
    }

    fn work(&mut self, verdicts: Verdicts, take: Option<Take>) -> Worked {
        let request = WorkRequest {
            group: group(),
            topic: self.topic,
            partitions: 1,
            verdicts,
            take,
        };
        let GroupReply::Worked(worked) = self.ask(GroupRequest::Work(request)) else {
            panic!("not worked")
        };
        worked
    }

    fn take(&mut self, records_max: u32) -> Vec<Receipt> {
        let worked = self.work(
            Verdicts::default(),
            Some(Take {
                records_max,
                wait_ms: 0,
                ..Take::default()
            }),
        );
        worked
            .taken
            .into_iter()
            .map(|(receipt, _)| receipt)
            .collect()
    }

    /// Acknowledges records, and returns the receipts that were rejected.
    fn ack(&mut self, done: &[Receipt]) -> Vec<Receipt> {
        self.work(
            Verdicts {
                done: done.to_vec(),
                ..Verdicts::default()
            },
            None,
        )
        .refused
    }

    fn filter(&mut self, prefix: &str) {
        let filter = Some(vec![Condition {
            header: None,
            equals: None,
            prefix: Some(prefix.to_owned()),
        }]);
        let change = SettingsChange {
            filter,
            ..SettingsChange::default()
        };
        self.ask(GroupRequest::Configure {
            group: group(),
            topic: self.topic,
            change,
        });
    }

    fn status(&mut self) -> Vec<WorkingOn> {
        let GroupReply::Described(described) = self.ask(GroupRequest::Describe {
            group: group(),
            details: false,
        }) else {
            panic!("not described")
        };
        described.working_on
    }
}

#[test]
fn each_key_is_with_one_worker_and_in_order_while_partitions_are_added() {
    for seed in 0..30 {
        let mut rng = Rng(seed);
        let mut site = Site::new(1 + usize::try_from(seed % 2).unwrap());
        let mut held = Vec::<Receipt>::new();
        let mut finished = BTreeSet::new();
        for round in 0..2_000 {
            match rng.below(20) {
                0..4 if round < 150 => (0..rng.below(12)).for_each(|_| site.publish(rng.below(12))),
                4 if round < 150 && site.partitions.len() < 5 => site.grow(),
                5 => site.fail_over(),
                0..12 => {
                    for receipt in site.take(3) {
                        let job = site.job(receipt);
                        let mut same = site
                            .partitions
                            .iter()
                            .flatten()
                            .filter(|other| other.key == job.key);
                        let next = |other: &Job| other.published_ms >= job.published_ms;
                        assert!(
                            same.all(|other| next(other) != finished.contains(&other.published_ms)),
                            "seed {seed}"
                        );
                        held.retain(|other| {
                            (other.partition, other.offset) != (receipt.partition, receipt.offset)
                        });
                        held.push(receipt);
                    }
                }
                _ => {
                    finished.extend(held.iter().map(|receipt| site.job(*receipt).published_ms));
                    assert_eq!(site.ack(&std::mem::take(&mut held)), [], "seed {seed}");
                }
            }
            if round > 150 && u64::try_from(finished.len()) == Ok(site.published) {
                break;
            }
        }
        assert_eq!(
            u64::try_from(finished.len()),
            Ok(site.published),
            "seed {seed}"
        );
    }
}

#[test]
fn a_key_that_a_producer_sends_to_its_old_partition_waits_for_the_worker_of_the_new_one() {
    let mut site = Site::new(1);
    site.grow();
    site.publish(1);
    let first = site.take(5);
    site.partitions[0].push(Job {
        key: 1,
        published_ms: 0,
        compacted: false,
    });
    assert_eq!(site.take(5), []);
    site.fail_over();
    assert_eq!(site.take(5), []);
    site.ack(&first);
    assert_eq!(site.take(5).len(), 1);
}

#[test]
fn an_offline_partition_holds_the_others_back_only_if_keys_have_moved() {
    for (grown, taken) in [(false, 1), (true, 0)] {
        let mut site = Site::new(2);
        site.grown = grown;
        site.offline = Some(0);
        site.announce();
        site.publish(1);
        assert_eq!(site.take(5).len(), taken);
    }
}

#[test]
fn no_receipt_repeats_and_an_old_one_is_refused() {
    let restarts: [fn(&mut Site); 3] = [
        |site| {
            drop(site.ask(GroupRequest::Reset {
                group: group(),
                positions: vec![(site.topic, 0, -1)],
            }))
        },
        |site| drop(site.ask(GroupRequest::Delete { group: group() })),
        |site| {
            site.delete();
            site.create();
            site.publish(1);
        },
    ];
    for restart in restarts {
        for fail_over in [
            |_: &mut Site| (),
            Site::fail_over,
            Site::fail_over_to_snapshot,
        ] {
            let mut site = Site::new(1);
            site.publish(1);
            let old = site.take(1);
            site.ack(&old);
            restart(&mut site);
            fail_over(&mut site);
            let new = site.take(1);
            assert_eq!(site.ack(&old), old);
            assert_eq!(site.ack(&new), []);
            fail_over(&mut site);
            assert_eq!(
                site.ack(&[old[0], new[0]]),
                old,
                "also once the record is finished"
            );
        }
    }
}

#[test]
fn receipts_of_an_older_coordinator_stay_valid() {
    let mut site = Site::new(1);
    (1..=3).for_each(|key| site.publish(key));
    let queue = br#"{"all":true,"n":2,"d":[[0,1]],"o":[[1,1,2,1]]}"#;
    site.log.push((
        format!("q/g/{}/0", TOPIC.0).into_bytes(),
        Some(queue.to_vec()),
    ));
    site.fail_over();
    site.groups.number_receipts_from(5);
    assert_eq!(site.take(5), [Receipt::from((0, 2, 5_001))]);
    assert_eq!(site.ack(&[(0, 0, 1).into(), (0, 1, 2).into()]), []);
}

#[test]
fn a_filter_passes_to_the_next_topic_of_the_same_name() {
    let mut site = Site::new(1);
    site.filter("a");
    site.delete();
    site.fail_over_to_snapshot();
    site.create();
    site.fail_over();
    (0..2).for_each(|key| site.publish(key));
    assert_eq!(
        site.take(5)
            .iter()
            .map(|receipt| receipt.offset)
            .collect::<Vec<_>>(),
        [1]
    );
    assert_eq!(
        site.status()
            .iter()
            .map(|status| status.topic)
            .collect::<Vec<_>>(),
        [site.topic]
    );
}

#[test]
fn a_filtered_record_is_counted_once_and_the_count_survives_the_coordinator() {
    let mut site = Site::new(1);
    site.filter("a");
    for key in [1, 0, 0, 1, 0] {
        site.publish(key);
    }
    for rescan in [
        |_: &mut Site| (),
        |site: &mut Site| site.filter("b"),
        Site::fail_over,
        Site::fail_over_to_snapshot,
    ] {
        rescan(&mut site);
        site.take(5);
        assert_eq!(site.status()[0].partitions[0].filtered, 3);
    }
}

#[test]
fn a_failed_job_that_is_compacted_away_is_dead_lettered_and_frees_its_key() {
    let mut site = Site::new(1);
    (0..2).for_each(|_| site.publish(1));
    let retry = site.take(5);
    site.work(
        Verdicts {
            retry,
            delay_ms: Some(3_600_000),
            ..Verdicts::default()
        },
        None,
    );
    site.now += 1_000;
    assert_eq!(site.take(5), [], "it is still in the log");
    site.partitions[0][0].compacted = true;
    site.now += 1_000;
    assert_eq!(site.take(5)[0].offset, 1);
    let dead: Vec<_> = site
        .dead
        .iter()
        .map(|dead| (dead.offset, dead.attempts, dead.successor))
        .collect();
    assert_eq!(dead, [(0, 1, Some(1))]);
}

#[test]
fn a_job_that_cannot_be_read_is_dead_lettered_only_if_it_has_failed_before() {
    let mut site = Site::new(1);
    (1..=2).for_each(|key| site.publish(key));
    let retry = site.take(1);
    site.work(
        Verdicts {
            retry,
            delay_ms: Some(0),
            ..Verdicts::default()
        },
        None,
    );
    let gone = site.take(2);
    assert_eq!(gone.len(), 2);
    site.work(
        Verdicts {
            gone,
            ..Verdicts::default()
        },
        None,
    );
    assert_eq!(
        site.dead
            .iter()
            .map(|dead| (dead.offset, dead.attempts))
            .collect::<Vec<_>>(),
        [(0, 1)]
    );
}

#[test]
fn a_cancelled_job_that_times_out_passes_its_key_to_the_next_partition() {
    let mut site = Site::new(1);
    (0..2).for_each(|_| site.publish(1));
    site.grow();
    site.publish(1);
    assert_eq!(site.take(5).len(), 1);

    site.ask(GroupRequest::Jobs {
        group: group(),
        topic: site.topic,
        operation: JobOperation::Cancel(vec![JobId::new(0, 0), JobId::new(0, 1)]),
    });
    assert_eq!(site.take(5), [], "the first job is still running");

    site.now += 30_000;
    let next = site.take(5);
    assert_eq!((next.len(), next[0].partition), (1, 1));
}

#[test]
fn granted_timeouts_are_not_logged_below_their_feature_level() {
    let mut site = Site::new(1);
    site.publish(1);
    assert_eq!(site.take(1).len(), 1);

    let values = site.log.iter().filter_map(|(_, value)| value.as_deref());
    let log: String = values.map(String::from_utf8_lossy).collect();
    assert!(
        log.contains(r#""o":["#) && !log.contains(r#""g":["#),
        "{log}"
    );
}
