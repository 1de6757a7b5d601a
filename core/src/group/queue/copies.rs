//! Redriven copies whose original job a queue replays, as after a reset.
//!
//! Such a copy is skipped, but only once the original is finished. Until then it waits, because it
//! must run if the original's record is deleted first. Waiting copies are not logged: like other
//! undelivered records, they are rediscovered by the scan.

use super::Queue;
use super::backlog::Scanned;
use super::ready::Kind;
use crate::ids::Offset;
use crate::limits::WORK_HELD_MAX;
use std::ops::Range;

/// What keeps a copy from being delivered while its original is unfinished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// The copy has its original's key, and keeps its place among that key's records.
    BehindKey,
    /// The copy has not been offered for delivery.
    Withheld(Scanned),
}

impl Queue {
    /// Adds a copy that the scan found, and whose `original` is a job of this replay.
    pub(super) fn offer_copy(&mut self, record: Scanned, original: Offset) {
        let copy = record.offset;
        if self.is_finished(original) {
            self.finish(copy, copy + 1);
        } else if self.copies.len() >= WORK_HELD_MAX {
            self.offer(record);
        } else if self.ready.rules().orders(record.key) {
            self.copies.insert((original, copy), Wait::BehindKey);
            self.offer(record);
        } else {
            self.copies.insert((original, copy), Wait::Withheld(record));
        }
    }

    /// Finishes the copies of a finished job, and the copies of those. Call this before the job's
    /// key is released.
    pub(super) fn skip_copies(&mut self, original: Offset) {
        let mut copies = self.take_copies(original..original + 1);
        while let Some((copy, _)) = copies.pop() {
            if !self.open.contains_key(&copy) && !self.ready.contains(Kind::New, copy) {
                self.finish(copy, copy + 1);
                copies.extend(self.take_copies(copy..copy + 1));
            }
        }
    }

    /// Lets the copies of `originals` run, because those records were deleted. Call this before
    /// their jobs are closed.
    pub(super) fn release_copies(&mut self, originals: Range<Offset>) {
        for (copy, wait) in self.take_copies(originals) {
            if let Wait::Withheld(record) = wait
                && !self.is_finished(copy)
            {
                self.offer_late(record);
            }
        }
    }

    fn take_copies(&mut self, originals: Range<Offset>) -> Vec<(Offset, Wait)> {
        self.copies
            .extract_if((originals.start, 0)..(originals.end, 0), |_, _| true)
            .map(|((_, copy), wait)| (copy, wait))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::queue::Terms;
    use crate::group::work::Found;
    use crate::group::work::jobs::Cancellation;

    const KEYS: [Option<u64>; 2] = [None, Some(7)];

    /// Scans a partition that holds a job, its copy, and a copy of that copy.
    fn scan(queue: &mut Queue, key: Option<u64>) {
        let from = queue.seen;
        let found = Found {
            next: 3,
            end: 3,
            records: (from..3).map(|offset| (offset, key)).collect(),
            copies: vec![(1, 0), (2, 1)],
            ..Found::default()
        };
        queue.note_scan(from, &found, false);
        queue.found(from, &found, true);
    }

    fn scanned(key: Option<u64>) -> Queue {
        let mut queue = Queue::default();
        scan(&mut queue, key);
        queue
    }

    fn take(queue: &mut Queue) -> Vec<Offset> {
        let terms = Terms {
            horizon_ms: Some(u64::MAX),
            ..Terms::default()
        };
        let jobs = queue.take(100, &terms, &mut 0);
        jobs.iter().map(|job| job.offset).collect()
    }

    fn after_failover(queue: &Queue, key: Option<u64>) -> Queue {
        let mut successor = Queue::default();
        queue.write_snapshot(0, |changes| successor.replay(changes, 0));
        successor.begin(0, 1);
        scan(&mut successor, key);
        successor
    }

    #[test]
    fn copies_are_finished_with_their_original_also_after_a_failover() {
        for key in KEYS {
            let mut queue = scanned(key);
            assert_eq!(take(&mut queue), [0]);
            scan(&mut queue, key);
            assert_eq!(queue.finished_ranges(), 0);

            let successor = after_failover(&queue, key);
            for mut queue in [queue, successor] {
                assert!(take(&mut queue).is_empty());
                queue.close(0);
                assert_eq!((take(&mut queue), queue.committed()), (vec![], 2));
            }
        }
    }

    #[test]
    fn copies_are_cancelled_with_their_original() {
        for key in KEYS {
            let mut queue = scanned(key);
            queue.cancel(&[0].into(), &mut Cancellation::default());
            assert_eq!((take(&mut queue), queue.committed()), (vec![], 2));
        }
    }

    #[test]
    fn a_copy_runs_if_a_probe_finds_its_original_missing() {
        let mut queue = after_failover(&scanned(None), None);
        queue.cancel(&[2].into(), &mut Cancellation::default());
        queue.reset_peek(queue.ready.rules());
        let found = Found {
            next: 3,
            records: vec![(1, None), (2, None)],
            ..Found::default()
        };

        for (now, floor) in [(0, 0), (1_000, 1)] {
            assert_eq!(queue.next_gap_probe(now), Some(floor));
            queue.gap_probed(floor, &found);
        }

        assert_eq!((queue.next_gap_probe(2_000), queue.committed()), (None, 0));
        assert_eq!(take(&mut after_failover(&queue, None)), [1]);
    }

    #[test]
    fn one_copy_runs_if_the_original_is_deleted_unfinished() {
        let losses: [fn(&mut Queue); 2] = [|queue| queue.lose_before(1), |queue| queue.lose(0, 0)];
        for (key, lose) in KEYS.into_iter().flat_map(|key| losses.map(|it| (key, it))) {
            let mut queue = scanned(key);
            assert_eq!(take(&mut queue), [0]);
            lose(&mut queue);

            let successor = after_failover(&queue, key);
            for mut queue in [queue, successor] {
                assert_eq!(take(&mut queue), [1]);
                queue.close(1);
                assert_eq!((take(&mut queue), queue.committed()), (vec![], 2));
            }
        }
    }
}
