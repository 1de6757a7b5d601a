//! Scanning a queue's partition for new records, skipped records, and records that were removed
//! from the log.

use super::keys::Keyed;
use super::{Queue, State};
use crate::Mono;
use crate::group::work::Found;
use crate::ids::Offset;
use crate::limits::{WORK_AHEAD_MIN, WORK_HELD_MAX};

/// The interval between checks that failed records of a compacted partition still exist, in
/// milliseconds.
const PROBE_MS: u64 = 1_000;

impl Queue {
    /// Returns the offset at which the next peek starts. Returns `None` if enough records are
    /// known, a limit is reached, or a peek is in flight.
    pub(in crate::group) fn next_peek(&self) -> Option<Offset> {
        let wanted = self.free.len() < WORK_AHEAD_MIN || self.has_unknown_keys();
        (wanted && !self.is_peeking && !self.is_at_limit()).then_some(self.seen)
    }

    fn is_at_limit(&self) -> bool {
        self.held >= WORK_HELD_MAX || self.is_full()
    }

    /// Returns whether the scan has not yet reached some open records, whose keys are therefore
    /// unknown.
    fn has_unknown_keys(&self) -> bool {
        !self.caught_up && self.open.range(self.seen..).next().is_some()
    }

    /// Returns the timestamp up to which the keys of this partition's unfinished records are known,
    /// or `None` if there is no such timestamp.
    ///
    /// Keyed records that are newer than this timestamp are held back in all partitions, because
    /// this partition may still have an unscanned, older record with the same key. Once the scan
    /// has reached the end of the log, it has seen all records that were published before
    /// partitions were added, so nothing is held back. A stalled scan holds other partitions back
    /// only if the topic is known to have gained partitions (`grown`). `crowded` means that the
    /// coordinator has no memory for more records.
    pub(in crate::group) fn horizon_ms(&self, grown: bool, crowded: bool) -> Option<u64> {
        let stalled = self.unreachable || self.is_at_limit() || (crowded && self.has_more());
        if self.caught_up || (stalled && !grown) {
            return Some(u64::MAX);
        }
        self.seen_ms.filter(|_| !self.has_unknown_keys())
    }

    /// Applies the result of a peek. A peek that did not start at the current scan offset belongs
    /// to a previous coordinator, and is ignored.
    pub(in crate::group) fn found(&mut self, from: Offset, found: &Found, ordered: bool) {
        self.is_peeking = false;
        if from != self.seen {
            return;
        }

        self.at_end = !found.more;
        self.unreachable = false;
        // Records without timestamps cannot be ordered across partitions. The scan then counts as
        // caught up, so that it does not hold back other partitions.
        self.caught_up |= !found.more || (found.times.is_empty() && !found.records.is_empty());

        if found.log_start > self.floor {
            self.lose_before(found.log_start);
        }
        self.counted.filtered += self.count_new(&found.filtered);
        self.counted.skipped_dead_letters += self.count_new(&found.skipped_dead_letters);

        let mut next = from;
        let mut published_ms = self.seen_ms.unwrap_or_default();
        let mut times = found.times.iter().peekable();
        for (offset, key) in &found.records {
            self.pass_over(next, *offset);
            next = offset + 1;
            while let Some((_, ms)) = times.next_if(|(since, _)| since <= offset) {
                published_ms = published_ms.max(*ms);
            }
            if self.is_finished(*offset) {
                continue;
            }

            // The log does not store keys, so an open job learns its key from the scan.
            let key = key.filter(|_| ordered);
            if let Some(open) = self.open.get_mut(offset) {
                open.key = key;
                if let Some(key) = key {
                    self.occupy(key);
                }
            } else {
                self.offer(*offset, key.map(|key| Keyed { key, published_ms }));
            }
        }
        self.pass_over(next, found.next);

        self.seen = self.seen.max(found.next);
        self.seen_ms = Some(times.fold(published_ms, |newest, (_, ms)| newest.max(*ms)));
        self.begun = true;
    }

    /// Counts the records in these ranges that are neither finished nor open, so that a repeated
    /// scan counts nothing twice.
    fn count_new(&self, ranges: &[(Offset, Offset)]) -> u64 {
        let count = |(from, end): &(Offset, Offset)| {
            let from = self.floor.max(*from);
            let end = from.max(*end);

            let done = self
                .done
                .range(..end)
                .rev()
                .take_while(|(_, stop)| **stop > from);
            let done: u64 = done
                .map(|(start, stop)| end.min(*stop) - from.max(*start))
                .sum();
            let open = self.open.range(from..end).map(|_| 1).sum();
            (end - from - done).saturating_sub(open)
        };
        ranges.iter().map(count).sum()
    }

    /// Records that a peek failed.
    pub(in crate::group) fn not_found(&mut self) {
        self.is_peeking = false;
        self.at_end = false;
        self.unreachable = true;
    }

    /// Returns whether this queue was added to its topic after the last [`Queue::reset_peek`].
    pub(in crate::group) fn is_new(&self) -> bool {
        !self.attached
    }

    /// Discards all scan results, so that the scan restarts as it would on a new coordinator. This
    /// is needed when there is a change in which records are selected or how they are ordered.
    pub(in crate::group) fn reset_peek(&mut self) {
        self.is_peeking = false;
        self.at_end = false;
        self.unreachable = false;
        self.caught_up = false;
        self.attached = true;
        self.seen = self.floor;
        self.seen_ms = None;

        self.free.clear();
        self.keys.clear();
        self.touched.clear();
        self.held = 0;
        self.open.values_mut().for_each(|open| open.key = None);
    }

    /// Returns the offset of the next failed record to probe, or `None` if no probe is due. A probe
    /// checks that the record still exists. Only records that block a newer record with the same
    /// key are probed.
    pub(in crate::group) fn next_probe(&mut self, now: Mono) -> Option<Offset> {
        let (due, from) = self.probe;
        if now < due {
            return None;
        }
        self.probe.0 = now + PROBE_MS;
        let open = self.open.range(from..).chain(self.open.range(..from));
        let mut waiting = open.filter(|(_, open)| matches!(open.state, State::Waiting { .. }));
        waiting.find_map(|(offset, _)| self.successor(*offset).map(|_| *offset))
    }

    /// Applies the result of a probe, which is an unfiltered peek. Failed jobs that it did not find
    /// cannot be retried, and are dead-lettered.
    pub(in crate::group) fn probed(&mut self, from: Offset, found: &Found) {
        self.probe.1 = found.next;
        let exists = |offset: &Offset| {
            found
                .records
                .binary_search_by_key(offset, |(at, _)| *at)
                .is_ok()
        };
        let open = self.open.range(from..found.next.max(from));
        let lost = open.filter(|(offset, open)| {
            matches!(open.state, State::Waiting { .. }) && !exists(offset)
        });
        let lost: Vec<(Offset, u32)> = lost.map(|(offset, open)| (*offset, open.attempt)).collect();
        lost.into_iter()
            .for_each(|(offset, attempts)| self.lose(offset, attempts));
    }

    /// Marks a range that a peek did not return as finished: its records were compacted away or
    /// filtered out. Open jobs in the range are left to finish normally.
    fn pass_over(&mut self, mut from: Offset, end: Offset) {
        if from >= end {
            return;
        }
        let open: Vec<Offset> = self
            .open
            .range(from..end)
            .map(|(offset, _)| *offset)
            .collect();
        for offset in open {
            self.finish(from, offset);
            from = offset + 1;
        }
        self.finish(from, end);
    }

    /// Finishes the jobs before `start`, whose records have been deleted from the log.
    pub(in crate::group) fn lose_before(&mut self, start: Offset) {
        if self.begun {
            let finished = self
                .done
                .iter()
                .map(|(from, end)| (*end).min(start).saturating_sub(*from));
            self.counted.expired += (start - self.floor).saturating_sub(finished.sum());
        }
        let open: Vec<Offset> = self
            .open
            .range(..start)
            .map(|(offset, _)| *offset)
            .collect();
        self.finish(self.floor, start);
        open.into_iter().for_each(|offset| self.close(offset));
        self.drop_free_before(start);
    }
}
