//! Tests for listing open jobs, immediate retries, pausing, the concurrency limit and backoff.

mod cancel;
mod crashes;
mod fairness;
mod idle;
mod large;
mod sqs;
mod timing;

use super::*;
use crate::group::JobPage;
use crate::group::work::jobs::{JobId, JobOperation, JobReport, JobState};
use crate::limits::{RECORD_BYTES_MAX, WORK_OPEN_MAX, WORK_REASON_BYTES_MAX};
use crate::wire::work::BlockedBy;

impl Shop {
    pub(super) fn retry_now(&mut self, jobs: Option<Vec<JobId>>) -> Result<GroupReply, GroupError> {
        self.request(GroupRequest::Jobs {
            group: group(),
            topic: TOPIC,
            operation: JobOperation::Retry(jobs),
        })
    }

    fn jobs(&mut self, state: Option<JobState>, limit: usize) -> Vec<JobReport> {
        let mut all: Vec<JobReport> = Vec::new();
        loop {
            let operation = JobOperation::List {
                state,
                after: all.last().map(|job| job.id),
                limit,
            };
            let reply = self.request(GroupRequest::Jobs {
                group: group(),
                topic: TOPIC,
                operation,
            });
            let Ok(GroupReply::Jobs(JobPage { jobs, more })) = reply else {
                panic!("{reply:?}")
            };
            assert!(jobs.len() <= limit);
            all.extend(jobs);
            if !more {
                return all;
            }
        }
    }

    /// Restarts the coordinator from a log that holds only a snapshot.
    fn restart_from_snapshot(&mut self) {
        let now = self.now;
        let snapshot = self.groups.snapshot(now).into_iter();
        self.log = snapshot.map(|record| (record, now)).collect();
        self.start = 0;
        self.restart();
    }

    /// Reports outcomes, and checks that all receipts are accepted.
    fn report(&mut self, verdicts: Verdicts) {
        assert_eq!(self.ask(verdicts, None), Some(Ok(Worked::default())));
    }

    fn take_offsets(&mut self) -> Vec<u64> {
        let taken = self.take_any(100);
        taken.iter().map(|receipt| receipt.offset).collect()
    }

    /// Takes a job, and returns what blocks the queue if there is none.
    fn blocked_by(&mut self) -> Option<BlockedBy> {
        Some(self.take(1).unwrap().blocked?.cause)
    }

    fn fail(&mut self, retry: Vec<Receipt>, reason: &str, delay_ms: Option<u64>) {
        self.ask(
            Verdicts {
                retry,
                reason: Some(reason.to_owned()),
                delay_ms,
                ..Verdicts::default()
            },
            None,
        );
    }

    /// Takes jobs like `take`, but skips its checks, which are valid only for a topic with one
    /// partition.
    fn take_any(&mut self, records_max: u32) -> Vec<Receipt> {
        self.take_with(Take {
            records_max,
            ..Take::default()
        })
    }

    fn take_with(&mut self, take: Take) -> Vec<Receipt> {
        receipts(&self.ask(Verdicts::default(), Some(take)).unwrap().unwrap())
    }

    fn acknowledge(&mut self, done: Vec<Receipt>) {
        self.report(Verdicts {
            done,
            ..Verdicts::default()
        });
    }

    /// Changes the settings that a JSON object names.
    fn set(&mut self, change: &str) {
        self.configure(serde_json::from_str(change).unwrap());
    }

    fn pause(&mut self, paused: bool) -> Result<GroupReply, GroupError> {
        let change = SettingsChange {
            paused: Some(paused),
            ..SettingsChange::default()
        };
        self.request(GroupRequest::Configure {
            group: group(),
            topic: TOPIC,
            change,
        })
    }
}

#[test]
fn a_retried_job_keeps_its_error_and_its_key_through_restarts() {
    let mut shop = shop(&[Some(1), Some(1), None]);
    let taken = receipts(&shop.take(3).unwrap());
    shop.fail(taken, "smtp 421", Some(60_000));
    assert_eq!(
        shop.retry_now(Some(vec![
            JobId::new(0, 0),
            JobId::new(0, 0),
            JobId::new(0, 1)
        ])),
        Ok(GroupReply::Retried { count: 1 })
    );
    shop.restart();
    assert_eq!(
        shop.take(3)
            .unwrap()
            .taken
            .iter()
            .map(|(at, attempt)| (at.offset, *attempt))
            .collect::<Vec<_>>(),
        [(0, 2)]
    );
    shop.restart();
    let jobs = shop.jobs(None, 1);
    let seen: Vec<_> = jobs
        .iter()
        .map(|job| (job.id.offset, job.state, job.last_error.as_deref()))
        .collect();
    assert_eq!(
        seen,
        [
            (0, JobState::InFlight, Some("smtp 421")),
            (2, JobState::Waiting, Some("smtp 421"))
        ]
    );
    assert_eq!(shop.jobs(Some(JobState::Waiting), 5), jobs[1..]);
}

#[test]
fn the_errors_of_all_open_jobs_fit_the_log_and_survive_half_a_snapshot() {
    let mut shop = shop(&[None; WORK_OPEN_MAX]);
    let error = |offset: u64| format!("{offset:\u{1}>WORK_REASON_BYTES_MAX$}");
    let taken: Vec<Receipt> = (0..10).flat_map(|_| shop.take_any(1_000)).collect();
    taken
        .iter()
        .for_each(|receipt| shop.fail(vec![*receipt], &error(receipt.offset), Some(60_000)));
    let snapshot = shop.groups.snapshot(shop.now);
    assert!(
        snapshot
            .iter()
            .all(|(_, value)| value.as_ref().unwrap().len() < RECORD_BYTES_MAX)
    );
    let now = shop.now;
    shop.log.extend(
        snapshot[..snapshot.len() / 2]
            .iter()
            .map(|record| (record.clone(), now)),
    );
    shop.restart();
    let jobs = shop.jobs(None, 1_000);
    assert_eq!(jobs.len(), WORK_OPEN_MAX);
    assert!(
        jobs.iter()
            .all(|job| job.last_error == Some(error(job.id.offset)))
    );
}

#[test]
fn the_groups_backoff_applies_to_failures_and_to_timeouts() {
    let mut shop = shop(&[None]);
    let backoff_multiplier = Some(2.5.try_into().unwrap());
    shop.configure(SettingsChange {
        backoff_initial_ms: Some(40_000),
        backoff_multiplier,
        ..SettingsChange::default()
    });
    let taken = shop.take_any(1);
    shop.fail(taken, "busy", None);
    assert_eq!(shop.jobs(None, 1)[0].wait_ms, Some(40_000));
    shop.retry_now(None).unwrap();
    assert_eq!(shop.take_any(1).len(), 1);
    shop.rest();
    let job = shop.jobs(None, 1).remove(0);
    assert_eq!((job.attempts, job.wait_ms), (2, Some(98_000)));
    assert!(job.last_error.unwrap().contains("within 30 s"));
}

#[test]
fn a_paused_group_finishes_its_jobs_and_gets_no_others() {
    let mut shop = shop(&[None, None]);
    let done = shop.take_any(1);
    shop.pause(true).unwrap();
    shop.restart();
    assert_eq!(
        shop.ask(
            Verdicts {
                done,
                ..Verdicts::default()
            },
            None
        ),
        Some(Ok(Worked::default()))
    );
    let none = shop.take(1).unwrap();
    assert_eq!(
        (none.taken.len(), none.waiting_for, none.paused),
        (0, Some(WaitingFor::Unknown), true)
    );
    assert_eq!(shop.request(commit(None, None, 1)), Err(GroupError::Paused));
    shop.pause(false).unwrap();
    assert_eq!(shop.take_any(1)[0].offset, 1);
}

#[test]
fn a_group_of_consumers_cannot_be_paused_even_while_they_are_stopped() {
    let mut shop = shop(&[None]);
    shop.request(commit(Some("gone"), None, 0)).unwrap();
    assert_eq!(shop.pause(true), Err(GroupError::NotPausable));
}

#[test]
fn resuming_a_group_of_consumers_does_not_make_it_a_work_queue() {
    let mut shop = shop(&[None]);
    shop.request(commit(Some("gone"), None, 0)).unwrap();
    assert_eq!(shop.pause(false), Err(GroupError::NotPausable));
    assert_eq!(shop.pause(true), Err(GroupError::NotPausable));
    // Backup restores and the Kubernetes operator always send every setting, including
    // `paused: false`. Such a request must be accepted even though this consumer group cannot be
    // paused.
    shop.configure(SettingsChange {
        paused: Some(false),
        max_attempts: Some(2),
        ..SettingsChange::default()
    });
    shop.pause(false).unwrap();
}

#[test]
fn partitions_share_the_concurrency_limit_evenly() {
    let mut shop = shop(&[None; 50]);
    shop.partitions = 10;
    // The coordinator does not scan the partitions for jobs until a worker requests one, so take
    // one job first.
    let done = shop.take_any(1);
    shop.ask(
        Verdicts {
            done,
            ..Verdicts::default()
        },
        None,
    );
    shop.configure(SettingsChange {
        max_in_flight: Some(1),
        ..SettingsChange::default()
    });
    let mut served = [0; 2];
    for _ in 0..40 {
        let done = shop.take_any(5);
        assert_eq!((done.len(), shop.take_any(5).len()), (1, 0));
        served[usize::try_from(done[0].partition).unwrap()] += 1;
        shop.ask(
            Verdicts {
                done,
                ..Verdicts::default()
            },
            None,
        );
    }
    assert_eq!(served, [20, 20]);
}

#[test]
fn the_concurrency_limit_holds_under_failures_and_every_job_ends() {
    for seed in 0..100 {
        let mut shop = Shop::new(seed, (0..30).map(|offset| Some(offset % 7)).collect(), &[]);
        shop.configure(SettingsChange {
            max_in_flight: Some(3),
            ..SettingsChange::default()
        });
        shop.calm = false;
        for _ in 0..100 {
            match shop.rng.below(8) {
                0..4 => drop(shop.take(2).unwrap()),
                4..7 if !shop.held.is_empty() => shop.say(0),
                _ => shop.restart(),
            }
            // Turn fault injection off while listing the jobs, because an injected fault could fail
            // the list request.
            shop.calm = true;
            assert!(
                shop.jobs(Some(JobState::InFlight), 10).len() <= 3,
                "seed {seed}"
            );
            shop.calm = false;
        }
        assert_eq!(shop.finish(), Ok(()), "seed {seed}");
    }
}
