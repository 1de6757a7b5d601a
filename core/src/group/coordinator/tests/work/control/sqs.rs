//! Tests of what queues do for SQS clients: old receipts, purges, and very many jobs in flight.

use super::*;

impl Shop {
    fn delete(&mut self, delete: Vec<Receipt>) {
        let verdicts = Verdicts {
            delete,
            ..Verdicts::default()
        };
        self.ask(verdicts, None).unwrap().unwrap();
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
