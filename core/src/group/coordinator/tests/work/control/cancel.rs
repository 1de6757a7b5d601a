//! Tests of looking up and cancelling jobs.

use super::*;
use crate::group::work::jobs::JobStanding;
use crate::limits::{WORK_CANCEL_RANGES_MAX, WORK_HELD_MAX};
use crate::wire::work::JobStage;

impl Shop {
    fn operate(&mut self, operation: JobOperation) -> Result<GroupReply, GroupError> {
        self.request(GroupRequest::Jobs {
            group: group(),
            topic: TOPIC,
            operation,
        })
    }

    /// Returns how many jobs were cancelled, and how many of them are in flight.
    pub(super) fn cancel(&mut self, offsets: impl IntoIterator<Item = u64>) -> Option<(u64, u64)> {
        let jobs = offsets.into_iter().map(|offset| JobId::new(0, offset));
        let reply = self.operate(JobOperation::Cancel(jobs.collect()));
        let Ok(GroupReply::Cancelled { outcome }) = reply else {
            panic!("{reply:?}")
        };
        outcome.map(|counts| (counts.cancelled, counts.in_flight))
    }

    fn standing(&mut self, offset: u64) -> JobStanding {
        let reply = self.operate(JobOperation::Find(JobId::new(0, offset)));
        let Ok(GroupReply::Job { standing }) = reply else {
            panic!("{reply:?}")
        };
        standing
    }
}

#[test]
fn a_lookup_tells_the_stages_of_a_job_apart() {
    let mut shop = shop(&[None, None, Some(1), Some(1), None]);
    let taken = shop.take_any(3);
    shop.report(Verdicts {
        done: vec![taken[0]],
        ..Verdicts::default()
    });
    shop.fail(vec![taken[1]], "busy", Some(60_000));

    assert_eq!(
        [0, 1, 2, 3, 4].map(|offset| shop.standing(offset).stage(true)),
        [
            JobStage::Finished,
            JobStage::Waiting,
            JobStage::InFlight,
            JobStage::Blocked,
            JobStage::Pending
        ]
    );
    assert_eq!(
        [0, 2, 4].map(|offset| shop.standing(offset).stage(false)),
        [JobStage::Removed, JobStage::InFlight, JobStage::Removed]
    );
}

#[test]
fn waiting_blocked_ready_and_unscanned_jobs_are_cancelled_for_good() {
    for restarts in [false, true] {
        // The first scan finds seven records.
        let mut keys = vec![Some(1), Some(1), Some(1), Some(2), Some(2)];
        keys.extend([None; 5]);
        let mut shop = shop(&keys);
        let failed = shop.take_any(1);
        shop.fail(failed, "busy", Some(60_000));

        assert_eq!(shop.cancel([0, 1, 3, 5, 8, 8]), Some((5, 0)));
        assert_eq!(shop.cancel([0, 8]), Some((0, 0)));
        if restarts {
            shop.restart();
        }

        let mut delivered: Vec<u64> = (0..3).flat_map(|_| shop.take_offsets()).collect();
        delivered.sort_unstable();
        assert_eq!(delivered, [2, 4, 6, 7, 9]);
        assert!(shop.dead.is_empty());
    }
}

#[test]
fn a_cancelled_job_in_flight_holds_its_key_until_its_worker_reports_or_times_out() {
    for reports in [true, false] {
        let mut shop = shop(&[Some(1), Some(1)]);
        shop.configure(SettingsChange {
            max_attempts: Some(1),
            ..SettingsChange::default()
        });
        let taken = shop.take_any(2);
        assert_eq!(shop.cancel([0]), Some((1, 1)));

        let saved = shop.groups.export(shop.now, |_| Some("t".to_owned()));
        assert_eq!(saved[0].acknowledged, [(0, 1)]);
        assert!(saved[0].check().is_ok());

        shop.restart();
        shop.report(Verdicts {
            renew: taken.clone(),
            ..Verdicts::default()
        });
        shop.restart_from_snapshot();
        assert_eq!(shop.take_any(2), []);

        let dead = Verdicts {
            dead: taken,
            ..Verdicts::default()
        };
        if reports {
            shop.report(dead.clone());
        } else {
            shop.rest();
        }
        assert_eq!(shop.take_offsets(), [1]);

        shop.report(dead);
        assert_eq!(shop.standing(0), JobStanding::Finished);
        assert!(shop.dead.is_empty());
    }
}

#[test]
fn a_queue_full_of_open_jobs_says_so_until_one_is_cancelled() {
    let mut shop = shop(&[None; WORK_OPEN_MAX + 1]);
    let taken: Vec<Receipt> = (0..10).flat_map(|_| shop.take_any(1_000)).collect();
    shop.fail(taken, "busy", Some(60_000));
    assert_eq!(shop.blocked_by(), Some(BlockedBy::OpenJobs));

    shop.cancel([7]);
    assert_eq!(shop.take_offsets(), [10_000]);
}

#[test]
fn a_queue_full_of_blocked_records_says_so_until_some_are_cancelled() {
    let mut keys = vec![Some(1); WORK_HELD_MAX + 4_000];
    keys.push(Some(2));
    let mut shop = shop(&keys);
    assert_eq!(shop.take_offsets(), [0]);
    assert_eq!(shop.blocked_by(), Some(BlockedBy::BlockedRecords));

    shop.cancel(1..=10_000);
    assert_eq!(shop.take_offsets(), [104_000]);
}

#[test]
fn a_queue_remembers_a_bounded_number_of_cancelled_jobs() {
    let mut shop = shop(&[]);
    shop.configure(SettingsChange::default());
    let limit = u64::try_from(WORK_CANCEL_RANGES_MAX).unwrap();
    let scattered = (0..limit).map(|index| 2 * index + 1);
    assert_eq!(shop.cancel(scattered), Some((limit, 0)));

    assert_eq!(shop.cancel([0, 3 * limit]), None);
    assert_eq!(shop.standing(0), JobStanding::Pending);
    assert_eq!(shop.cancel([0, 2]), Some((2, 0)), "these add no range");
}

#[test]
fn a_consumer_group_has_no_jobs_to_cancel() {
    let mut shop = shop(&[None, None]);
    let cancel = JobOperation::Cancel(vec![JobId::new(0, 1)]);
    assert_eq!(shop.operate(cancel.clone()), Err(GroupError::NotFound));

    shop.request(commit(Some("gone"), None, 0)).unwrap();
    assert_eq!(shop.operate(cancel), Err(GroupError::Polls));
}

#[test]
fn deleted_jobs_expire_without_a_scan_unless_a_worker_holds_one() {
    for is_held in [false, true] {
        let mut shop = shop(&[None; 5]);
        shop.configure(SettingsChange::default());
        if is_held {
            shop.take_any(1);
        }
        shop.cancel([3]);

        shop.step(Input::Trimmed {
            group: group(),
            place: crate::ids::TopicPartition {
                topic: TOPIC,
                partition: 0,
            },
            log_start: 2,
        });
        shop.restart();

        assert_eq!(
            [0, 1, 2, 3].map(|offset| shop.standing(offset).stage(true) == JobStage::Finished),
            [!is_held, !is_held, false, true]
        );
    }
}

#[test]
fn a_replayed_job_waits_for_the_job_in_flight_with_its_key() {
    // One peek reaches the job in flight, or several are needed.
    for (partitions, finished) in [(1, 2), (1, 30), (2, 2), (2, 30)] {
        let mut shop = shop(&Vec::from_iter((0..=finished).map(|_| Some(1))));
        (shop.partitions, shop.filled_partitions) = (partitions, 1);
        shop.has_times = true;
        for _ in 0..finished {
            let taken = shop.take_any(1);
            shop.acknowledge(taken);
        }
        let running = shop.take_any(1);
        assert_eq!(running[0].offset, finished);

        let offsets = crate::backup::Marks::of([(0, finished)]);
        let replay = JobOperation::Replay(1, vec![(0, offsets)]);
        shop.operate(replay).unwrap();
        assert_eq!(shop.take_offsets(), [0; 0], "{partitions}, {finished}");
        shop.acknowledge(running);
        assert_eq!(shop.take_offsets(), [0], "{partitions}, {finished}");
    }
}
