//! Tests of a coordinator whose topic loses the end of its log (G4).

use super::*;
use crate::group::kafka::Annotation;
use crate::group::transactions::InTransaction;
use crate::loss::Loss;
use crate::record::transaction::{ProducerEpoch, TransactionNumber};

impl Site {
    fn with_jobs(count: u64) -> Self {
        let mut site = Self::new(1);
        site.add_jobs(count);
        site
    }

    /// Publishes jobs with keys of their own, so that none waits for another.
    fn add_jobs(&mut self, count: u64) {
        (0..count).for_each(|_| self.publish(self.published + 1));
    }

    /// Cuts the log, without telling the coordinator yet. Loss number `n` begins epoch `n + 1`.
    fn cut(&mut self, end: Offset) {
        self.partitions[0].truncate(usize::try_from(end).unwrap());
        let version = self.losses.version() + 1;
        self.losses.record(Loss {
            end,
            epoch: LeaderEpoch(u32::try_from(version).unwrap() + 1),
            version,
        });
    }

    fn take_all(&mut self) -> Vec<Receipt> {
        let takes = std::iter::repeat_with(|| self.take(100));
        takes.take_while(|it| !it.is_empty()).flatten().collect()
    }

    fn try_ask(&mut self, request: GroupRequest) -> Result<GroupReply, GroupError> {
        let ticket = Ticket(1);
        self.step(Input::Request { ticket, request });
        self.reply.take().unwrap()
    }

    fn committed_offset(&self) -> i64 {
        self.groups.positions.get(&Reader::Group(group()), TOPIC, 0)
    }
}

fn offsets(receipts: &[Receipt]) -> Vec<Offset> {
    receipts.iter().map(|receipt| receipt.offset).collect()
}

fn commit_with(offset: i64, change: impl FnOnce(&mut CommitOffset)) -> GroupRequest {
    let mut request = commit(None, None, offset);
    if let GroupRequest::Commit(commit) = &mut request {
        change(commit);
    }
    request
}

fn kafka_commit(offset: i64, leader_epoch: i32) -> GroupRequest {
    commit_with(offset, |commit| {
        commit.annotation = Some(Annotation {
            leader_epoch: Some(leader_epoch),
            ..Annotation::default()
        });
    })
}

#[test]
fn every_job_in_the_log_is_finished_once_whatever_was_lost_before() {
    for seed in 0..10 {
        let mut rng = Rng(seed);
        let mut site = Site::new(1);
        // The receipts, each with the record that its worker got.
        let mut held = Vec::<(Receipt, u64)>::new();
        let mut finished = BTreeSet::new();
        let mut is_lost_unnoticed = false;

        for round in 0..400 {
            match rng.below(12) {
                0..3 if round < 200 => site.add_jobs(rng.below(8)),
                3 if round < 200 => {
                    site.cut(rng.below(site.partitions[0].len() as u64 + 1));
                    is_lost_unnoticed = true;
                    continue;
                }
                _ if std::mem::take(&mut is_lost_unnoticed) => match rng.below(3) {
                    0 => site.announce(),
                    1 => site.fail_over(),
                    _ => site.fail_over_to_snapshot(),
                },
                4 => site.fail_over(),
                5 => site.fail_over_to_snapshot(),
                0..8 => {
                    for receipt in site.take(4) {
                        let record = site.job(receipt).published_ms;
                        assert!(!finished.contains(&record), "seed {seed}");
                        held.push((receipt, record));
                    }
                }
                _ if held.is_empty() => {}
                _ => {
                    let index = usize::try_from(rng.below(held.len() as u64)).unwrap();
                    let (receipt, record) = held.swap_remove(index);
                    // SQS accepts the receipt of any earlier delivery, which is the harder case.
                    let verdicts = Verdicts {
                        delete: vec![receipt],
                        ..Verdicts::default()
                    };
                    site.work(verdicts, None);
                    finished.insert(record);
                }
            }
        }

        site.announce();
        finished.extend(held.iter().map(|(_, record)| *record));
        let mut receipts: Vec<Receipt> = held.iter().map(|(receipt, _)| *receipt).collect();
        for receipt in site.take_all() {
            finished.insert(site.job(receipt).published_ms);
            receipts.push(receipt);
        }
        site.ack(&receipts);

        let log = &site.partitions[0];
        let is_finished = |job: &Job| finished.contains(&job.published_ms);
        assert!(log.iter().all(is_finished), "seed {seed}");
        assert_eq!(site.committed_offset() + 1, log.len() as i64, "seed {seed}");
    }
}

#[test]
fn a_late_delete_does_not_finish_the_job_that_has_its_offset_now() {
    let mut site = Site::with_jobs(2);
    let old = site.take_all();
    site.cut(1);
    site.add_jobs(1);
    site.announce();
    assert_eq!(offsets(&site.take_all()), [1]);
    site.fail_over_to_snapshot();

    let verdicts = Verdicts {
        delete: old.clone(),
        ..Verdicts::default()
    };
    assert_eq!(site.work(verdicts, None).refused, old[1..]);
    assert_eq!(site.committed_offset(), 0);
}

#[test]
fn a_failover_completes_what_only_partly_reached_the_log() {
    let mut site = Site::with_jobs(6);
    let taken = site.take_all();
    site.ack(&taken);
    let before = site.log.len();
    site.cut(2);
    site.add_jobs(5);
    site.announce();

    let whole = site.log.clone();
    for written in before..=whole.len() {
        site.log = whole[..written].to_vec();
        site.fail_over();
        assert_eq!(offsets(&site.take_all()), [2, 3, 4, 5, 6]);
    }
}

#[test]
fn a_pending_offset_follows_the_loss() {
    let mut site = Site::with_jobs(10);
    let number = TransactionNumber(1);
    site.ask(commit_with(9, |commit| {
        commit.transaction = Some(InTransaction {
            producer_id: 42,
            number,
        });
    }));
    site.cut(4);
    site.announce();
    site.fail_over();

    let marker = Marker {
        producer: ProducerEpoch { id: 42, epoch: 0 },
        commits: true,
        number: Some(number),
    };
    site.ask(GroupRequest::EndOffsets {
        group: group(),
        marker,
    });
    assert_eq!(site.committed_offset(), 3);
}

#[test]
fn a_kafka_commit_goes_back_to_the_first_loss_after_its_epoch() {
    let mut site = Site::with_jobs(10);
    site.cut(4);
    site.add_jobs(10);
    site.cut(8);
    site.announce();

    for (leader_epoch, stored) in [(1, 3), (2, 7), (3, 9), (-1, 9)] {
        site.ask(kafka_commit(9, leader_epoch));
        assert_eq!(site.committed_offset(), stored, "epoch {leader_epoch}");
    }
}

#[test]
fn a_loss_ends_the_membership_of_the_partitions_owner() {
    let mut site = Site::with_jobs(10);
    let GroupReply::Joined(joined) = site.ask(join("a", 1, None, false)) else {
        panic!("not joined")
    };
    site.cut(4);
    site.announce();
    site.ask(join("a", 1, None, false));

    let late = commit(Some("a"), Some(joined.member_epoch), 9);
    assert_eq!(site.try_ask(late), Err(GroupError::Fenced));
}

#[test]
fn a_commit_without_a_membership_passes_a_loss_only_after_an_hour() {
    let mut site = Site::with_jobs(10);
    site.cut(4);
    site.announce();
    site.fail_over();
    site.ask(commit(None, None, 3));
    let late = commit(None, None, 4);
    assert_eq!(site.try_ask(late.clone()), Err(GroupError::Truncated));

    site.now += 3_600_000;
    site.ask(GroupRequest::List);
    site.fail_over();
    site.ask(late);
    assert_eq!(site.committed_offset(), 4);
}
