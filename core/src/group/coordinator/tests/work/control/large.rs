//! Tests of queues that use the memory that a broker's coordinators share.

use super::*;
use crate::backup::{Progress, QUEUE_RANGES_MAX};
use crate::limits::{GROUP_RECORD_BYTES_MAX, WORK_HELD_MAX, WORK_WEIGHT_MAX};

const HOUR_MS: u64 = 3_600_000;

fn large_shop(keys: &[Option<u64>]) -> Shop {
    let mut shop = shop(keys);
    shop.has_memory = true;
    shop.restart();
    shop
}

impl Shop {
    fn exported(&self) -> Vec<Progress> {
        self.groups.export(self.now, |_| Some("t".to_owned()))
    }
}

#[test]
fn an_idle_worker_gets_the_job_behind_a_long_backlog() {
    let mut keys = vec![Some(1); 2 * WORK_HELD_MAX];
    keys.push(Some(2));
    let mut shop = large_shop(&keys);
    assert_eq!(shop.take_offsets(), [0]);
    assert_eq!(shop.take_offsets(), [200_000]);
    assert!(shop.groups.work.weight() < 200);
}

#[test]
fn retries_that_keep_all_workers_busy_do_not_hide_new_jobs() {
    let mut shop = large_shop(&[None; 50]);
    shop.set(r#"{"max_attempts": 0}"#);
    for _ in 0..100 {
        let taken = shop.take_any(1);
        shop.fail(taken, "down", Some(0));
    }
    assert_eq!(shop.jobs(None, 100).len(), 50);
}

#[test]
fn a_worker_that_gets_all_retries_at_once_also_gets_a_new_job() {
    let mut shop = large_shop(&[None; 3]);
    shop.set(r#"{"max_attempts": 0}"#);
    for round in 0..10 {
        if round == 5 {
            shop.keys.push(None);
        }
        let taken = shop.take_any(10);
        shop.fail(taken, "down", Some(0));
    }
    assert_eq!(shop.jobs(None, 100).len(), 4);
}

#[test]
fn a_large_queue_survives_a_failure_after_any_part_of_its_snapshot() {
    let mut shop = large_shop(&vec![None; 4 * QUEUE_RANGES_MAX]);
    for round in 0..21 {
        let taken = shop.take_any(1_000);
        shop.fail(
            taken,
            &format!("error {}", round % 3),
            Some(HOUR_MS - round),
        );
    }
    let scattered = (30_000..).step_by(2).take(QUEUE_RANGES_MAX + 5);
    assert!(shop.cancel(scattered).is_some());
    let in_flight = shop.take_any(3);
    let expected = shop.exported();
    assert_eq!(expected.len(), 3);

    let snapshot = shop.groups.snapshot(shop.now);
    let start = shop.log.len();
    for record in snapshot {
        assert!(record.1.as_ref().unwrap().len() < 2 * GROUP_RECORD_BYTES_MAX);
        shop.log.push((record, shop.now));
        shop.restart();
        assert!(shop.exported() == expected);
    }
    shop.start = start;
    shop.restart();
    assert!(shop.exported() == expected);
    shop.acknowledge(in_flight);

    let mut restored = large_shop(&[]);
    for part in expected.iter().rev() {
        part.check().unwrap();
        restored.groups.import(0, TOPIC, part).unwrap().unwrap();
    }
    assert!(restored.exported() == expected);
}

#[test]
fn a_new_coordinator_does_not_read_finished_jobs() {
    let mut shop = large_shop(&[None; 20_001]);
    for _ in 0..4 {
        let first = shop.take_any(1);
        shop.fail(first, "later", Some(HOUR_MS));
        for count in [999, 1_000, 1_000, 1_000, 1_000] {
            let taken = shop.take_any(count);
            shop.acknowledge(taken);
        }
    }

    shop.restart();
    shop.scanned = 0;
    assert_eq!((shop.take_offsets(), shop.scanned), (vec![20_000], 5));
}

#[test]
fn without_memory_a_queue_stops_growing_and_still_delivers_retries() {
    let mut shop = large_shop(&[None; 2 * WORK_OPEN_MAX]);
    shop.groups.work.lend(30_000);
    while let taken = shop.take_any(1_000)
        && !taken.is_empty()
    {
        shop.fail(taken, "down", Some(HOUR_MS));
        shop.step(Input::Tick);
    }
    assert_eq!(shop.jobs(None, 1_000).len(), 17_000);
    assert_eq!(shop.blocked_by(), Some(BlockedBy::OpenJobs));
    assert!(shop.groups.work.weight() < WORK_WEIGHT_MAX);

    shop.retry_now(None).unwrap();
    let in_flight = (0..11).flat_map(|_| shop.take_any(1_000));
    assert_eq!(in_flight.count(), WORK_OPEN_MAX);
}

#[test]
fn beyond_the_limit_of_errors_only_dead_letters_keep_theirs() {
    let mut shop = large_shop(&[None; WORK_OPEN_MAX + 2]);
    for number in 0..=WORK_OPEN_MAX {
        let taken = shop.take_any(1);
        shop.fail(taken, &number.to_string(), Some(HOUR_MS));
    }
    let last = shop.jobs(None, 1_000).pop().unwrap();
    assert!(last.last_error.unwrap().contains("not kept"));

    shop.set(r#"{"max_attempts": 1}"#);
    let taken = shop.take_any(1);
    shop.fail(taken, "fatal", None);
    assert_eq!(shop.dead[&10_001].1, "fatal");
}
