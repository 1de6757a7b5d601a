//! Tests of queues that no worker uses.

use super::*;
use crate::limits::WORK_ENTRY_BYTES;

const PARTITIONS: u32 = 200;

impl Shop {
    fn bytes_per_partition(&self) -> usize {
        self.groups.work.weight() * WORK_ENTRY_BYTES / PARTITIONS as usize
    }

    fn idle(&mut self) {
        for _ in 0..3 {
            self.now += 10_000;
            if let Some(peek) = self.waiting.take() {
                let found = Some(self.peek(&peek));
                self.step(Input::Peeked { peek, found });
            }
            self.step(Input::Tick);
        }
    }
}

/// Returns a queue that has finished one of the two jobs of each partition.
fn half_finished() -> Shop {
    let mut shop = shop(&[None; 1]);
    (shop.partitions, shop.filled_partitions) = (PARTITIONS, PARTITIONS);
    while shop.finished.len() < PARTITIONS as usize {
        let taken = shop.take_any(1_000);
        assert!(!taken.is_empty());
        shop.finished
            .extend(taken.iter().map(|it| u64::from(it.partition)));
        shop.acknowledge(taken);
    }
    shop.keys.push(None);
    shop
}

#[test]
fn an_idle_queue_takes_little_memory_and_counts_it_also_after_a_failover() {
    let mut shop = half_finished();
    assert!(shop.bytes_per_partition() > 1_000);
    shop.restart();
    assert!((50..200).contains(&shop.bytes_per_partition()));

    let taken = shop.take_any(1);
    shop.acknowledge(taken);
    shop.idle();
    assert!(
        (50..200).contains(&shop.bytes_per_partition()),
        "{}",
        shop.bytes_per_partition()
    );
}

#[test]
fn resting_changes_neither_the_description_nor_the_snapshot() {
    let mut shop = half_finished();
    shop.restart();
    let state = |shop: &Shop| (shop.groups.work.describe(&group()), shop.groups.work.all(0));
    let resting = state(&shop);

    shop.report(Verdicts::default());
    assert!(shop.bytes_per_partition() > 1_000);
    assert_eq!(state(&shop), resting);
    shop.idle();
    assert_eq!(state(&shop), resting);
}

#[test]
fn a_sleeping_queue_returns_a_failed_job_when_it_is_due() {
    let mut shop = shop(&[None; 1]);
    let taken = shop.take_any(1);
    shop.fail(taken, "later", Some(60_000));
    shop.idle();
    assert_eq!(shop.take_offsets(), [0; 0]);
    shop.idle();
    assert_eq!(shop.take_offsets(), [0]);
}
