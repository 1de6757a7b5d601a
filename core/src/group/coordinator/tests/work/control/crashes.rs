//! Tests of jobs that crash their workers.

use super::*;

fn by(worker: u64) -> Take {
    Take {
        records_max: 8,
        worker: Some(worker),
        ..Take::default()
    }
}

/// Runs workers that take all they can get, and crash if that includes job 3.
fn dead_letters(max_attempts: u32, is_crash_noticed: bool) -> Vec<u64> {
    let mut shop = shop(&[None; 8]);
    shop.set(&format!(
        r#"{{"max_attempts": {max_attempts}, "backoff_initial_ms": 0}}"#
    ));
    for worker in 0..20 {
        let held: Vec<Receipt> = (0..8).flat_map(|_| shop.take_with(by(worker))).collect();
        if held.iter().all(|receipt| receipt.offset != 3) {
            shop.acknowledge(held);
        } else if is_crash_noticed {
            shop.report(Verdicts {
                retry: held,
                may_have_crashed: true,
                ..Verdicts::default()
            });
        } else {
            shop.rest();
        }
    }
    assert_eq!(shop.jobs(None, 8), []);
    shop.dead.into_keys().collect()
}

#[test]
fn only_the_job_that_crashes_a_concurrent_worker_is_dead_lettered() {
    for max_attempts in [2, 3, 10] {
        assert_eq!(dead_letters(max_attempts, false), [3]);
        assert_eq!(dead_letters(max_attempts, true), [3]);
    }
}

#[test]
fn isolation_begins_with_the_second_timeout_and_holds_up_no_other_worker() {
    let mut shop = shop(&[None; 2]);
    shop.set(r#"{"backoff_initial_ms": 0}"#);
    for expected in [[2, 0], [2, 0], [1, 0]] {
        shop.rest();
        assert_eq!([1, 1].map(|it| shop.take_with(by(it)).len()), expected);
    }

    let waiting = WorkRequest {
        group: group(),
        topic: TOPIC,
        partitions: 1,
        verdicts: Verdicts::default(),
        take: Some(Take {
            wait_ms: 5_000,
            ..by(1)
        }),
    };
    assert!(
        shop.request(GroupRequest::Work(waiting)).is_err(),
        "it waits"
    );
    assert_eq!(shop.take_with(by(2)).len(), 1);
}

#[test]
fn an_isolated_job_and_one_that_timed_out_once_get_different_workers() {
    let mut shop = shop(&[None; 2]);
    shop.set(r#"{"backoff_initial_ms": 0}"#);
    for takes in [1, 2] {
        (0..takes).for_each(|_| assert_eq!(shop.take_any(1).len(), 1));
        shop.rest();
    }

    let isolated = shop.take_with(by(1));
    assert_eq!([1, 2].map(|it| shop.take_with(by(it)).len()), [0, 1]);
    shop.report(Verdicts {
        back: isolated,
        ..Verdicts::default()
    });
    assert_eq!([2, 1].map(|it| shop.take_with(by(it)).len()), [0, 1]);
}

#[test]
fn the_jobs_of_a_lost_worker_return_together_but_without_others() {
    let mut shop = shop(&[None; 12]);
    shop.set(r#"{"backoff_initial_ms": 0}"#);
    assert_eq!(shop.take_with(by(1)).len(), 7);
    shop.rest();

    let mut sizes = [2, 2].map(|it| shop.take_with(by(it)).len());
    sizes.sort_unstable();
    assert_eq!(sizes, [5, 7]);
}
