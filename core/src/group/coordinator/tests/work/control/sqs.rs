//! Tests of what queues do for SQS clients: runs, repeated receives, old receipts, purges, and very
//! many jobs in flight.

use super::*;
use crate::group::work::Receive;

const RUNS: Receive = Receive {
    at_ms: 1_000_000,
    takes_runs: true,
    attempt_id: None,
};

fn offsets(receipts: &[Receipt]) -> Vec<u64> {
    receipts.iter().map(|receipt| receipt.offset).collect()
}

impl Shop {
    fn delete(&mut self, delete: Vec<Receipt>) {
        let verdicts = Verdicts {
            delete,
            ..Verdicts::default()
        };
        self.ask(verdicts, None).unwrap().unwrap();
    }

    fn receive(&mut self, records_max: u32, receive: Receive) -> Worked {
        let take = Take {
            records_max,
            receive: Some(receive),
            ..Take::default()
        };
        self.ask(Verdicts::default(), Some(take)).unwrap().unwrap()
    }

    fn receive_runs(&mut self, records_max: u32) -> Vec<Receipt> {
        receipts(&self.receive(records_max, RUNS))
    }

    /// Returns the receipts of two deliveries of the oldest job.
    fn deliver_twice(&mut self) -> [Vec<Receipt>; 2] {
        let first = self.take_any(1);
        self.fail(first.clone(), "slow", Some(0));
        let second = self.take_any(1);
        assert_eq!(first[0].offset, second[0].offset);
        [first, second]
    }
}

#[test]
fn an_old_receipt_deletes_a_job_for_good() {
    let mut shop = shop(&[None]);
    shop.set(r#"{"ordered": false}"#);
    let [first, second] = shop.deliver_twice();
    shop.restart();
    shop.delete(first);

    shop.restart();
    assert_eq!(shop.jobs(None, 10), []);
    shop.fail(second, "again", Some(0));
    assert!(shop.take_offsets().is_empty());
}

#[test]
fn a_deleted_job_blocks_its_key_while_another_worker_has_it() {
    let mut shop = shop(&[Some(1), Some(1)]);
    let [first, second] = shop.deliver_twice();
    shop.delete(first);
    shop.restart();
    assert!(shop.take_offsets().is_empty());

    shop.fail(second, "again", Some(0));
    assert_eq!(shop.take_offsets(), [1]);
}

#[test]
fn a_receipt_that_was_never_issued_deletes_nothing() {
    let mut shop = shop(&[None, None]);
    let [taken] = shop.take_any(1)[..] else {
        panic!("one job is available")
    };
    let delivery = taken.delivery + 1;
    let undelivered = Receipt { offset: 1, ..taken };
    shop.delete(vec![Receipt { delivery, ..taken }, undelivered]);

    assert_eq!(shop.take_offsets(), [1]);
    assert_eq!(shop.jobs(None, 10).len(), 2);
}

#[test]
fn skipping_finishes_jobs_in_every_state_and_unblocks_their_keys() {
    let mut shop = shop(&[Some(1), Some(2), Some(1), None, Some(1), Some(2)]);
    let taken = shop.take_any(2);
    shop.fail(vec![taken[1]], "later", Some(3_600_000));

    let skip = GroupRequest::Jobs {
        group: group(),
        topic: TOPIC,
        operation: JobOperation::SkipBefore(vec![4]),
    };
    assert_eq!(shop.request(skip), Ok(GroupReply::Done));
    shop.restart();
    assert_eq!(shop.take_offsets(), [4, 5]);
}

#[test]
fn max_in_flight_raises_the_limit_of_a_partition() {
    let mut shop = shop(&vec![None; 4 * WORK_OPEN_MAX]);
    shop.has_memory = true;
    shop.restart();
    shop.set(r#"{"max_in_flight": 25000, "ack_wait_ms": 3600000}"#);
    let mut taken: Vec<_> = (0..30).flat_map(|_| shop.take_any(1_000)).collect();
    assert_eq!(taken.len(), 25_000);

    shop.restart_from_snapshot();
    assert!(shop.take_offsets().is_empty());
    shop.acknowledge(taken.split_off(24_999));
    assert_eq!(shop.take_offsets(), [25_000]);
}

#[test]
fn a_run_has_all_it_can_of_one_key_and_blocks_the_rest() {
    let mut keys = vec![Some(1); 12];
    keys[1] = Some(2);
    let mut shop = shop(&keys);

    // This takes two requests of the scan.
    let mut run = shop.receive_runs(10);
    assert_eq!(offsets(&run), [0, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
    assert_eq!(offsets(&shop.receive_runs(10)), [1]);

    let middle = run.remove(4);
    shop.acknowledge(run);
    shop.restart();
    assert_eq!(shop.receive_runs(10), []);
    shop.acknowledge(vec![middle]);
    assert_eq!(offsets(&shop.receive_runs(10)), [11]);
}

#[test]
fn a_failed_job_of_a_run_waits_for_the_earlier_ones_also_after_a_failover() {
    let mut shop = shop(&[Some(1); 4]);
    let run = shop.receive_runs(3);
    shop.fail(run[1..].to_vec(), "stopped", Some(0));
    shop.restart_from_snapshot();
    assert!(shop.take_offsets().is_empty());

    // Any other worker still gets one job of a key at a time.
    shop.acknowledge(vec![run[0]]);
    let single = shop.take_any(10);
    assert_eq!(offsets(&single), [1]);

    shop.fail(single, "stopped", Some(0));
    assert_eq!(offsets(&shop.receive_runs(10)), [1, 2, 3]);
}

#[test]
fn jobs_that_have_timed_out_come_together_with_the_time_of_their_first_receive() {
    let mut shop = shop(&[None; 3]);
    shop.set(r#"{"backoff_initial_ms": 0, "backoff_max_ms": 0}"#);
    let first = shop.receive(
        10,
        Receive {
            takes_runs: false,
            ..RUNS
        },
    );
    assert_eq!(first.first_received_ms, [RUNS.at_ms; 3]);

    shop.restart();
    shop.now += first.ack_wait_ms;
    let second = shop.receive(
        10,
        Receive {
            at_ms: 2 * RUNS.at_ms,
            ..Receive::default()
        },
    );
    assert_eq!(offsets(&receipts(&second)), [0, 1, 2]);
    assert_eq!(second.first_received_ms, first.first_received_ms);
}

#[test]
fn a_repeated_receive_gets_the_same_deliveries_until_they_change() {
    let mut shop = shop(&[Some(1); 2]);
    let attempt = |id| Receive {
        attempt_id: Some(id),
        ..RUNS
    };
    let first = shop.receive(10, attempt(7));
    assert_eq!(first.taken.len(), 2);
    shop.restart();
    assert_eq!(shop.receive(10, attempt(8)).taken, []);

    shop.now += first.ack_wait_ms / 2;
    assert_eq!(shop.receive(10, attempt(7)), first);

    // Neither the first timeout nor the loss of the first response frees the jobs.
    shop.now += first.ack_wait_ms / 2;
    shop.report(Verdicts {
        back: receipts(&first),
        ..Verdicts::default()
    });
    assert_eq!(shop.receive_runs(10), []);

    shop.fail(receipts(&first), "stopped", Some(60_000));
    assert_eq!(shop.receive(10, attempt(7)).taken, []);
}
