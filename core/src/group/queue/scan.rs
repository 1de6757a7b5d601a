//! Scanning a queue's partition for new records, skipped records, and records that were removed
//! from the log.

use super::backlog::{Backlog, Key, Scanned};
use super::dense::DenseMap;
use super::ready::{KeyRules, Kind};
use super::{Queue, State};
use crate::Mono;
use crate::group::work::Found;
use crate::ids::Offset;
use crate::limits::{
    WORK_AHEAD_MIN, WORK_HELD_MAX, WORK_OPEN_MAX, WORK_PEEK_RECORDS, WORK_TURNS_MAX,
};

/// The interval, in milliseconds, between checks that compaction has not removed the records of
/// failed jobs.
const PROBE_MS: u64 = 1_000;
/// The number of finished records that are cheaper to skip with another peek than to read.
const SKIPPED_MIN: u64 = 1_000;

impl Queue {
    /// Returns the offset from which to continue scanning the partition for jobs. Returns `None` if
    /// enough jobs are already known, or if a scan request is in flight. Also returns `None` if the
    /// queue has reached its limit of unfinished jobs, or of records that wait for an earlier
    /// record with the same key.
    pub(in crate::group) fn next_peek(&self) -> Option<Offset> {
        let lacks_jobs = if self.ready.rules().fair {
            self.ready.count(Kind::New) < WORK_TURNS_MAX
        } else {
            self.available() < WORK_AHEAD_MIN || !self.has_new()
        };
        let wanted = (lacks_jobs && !self.is_full()) || self.has_unknown_keys();
        let is_possible = !self.is_peeking && !self.holds_back_too_many() && !self.is_exhausted();
        (wanted && is_possible).then_some(self.seen)
    }

    /// Returns whether fewer than `count` undelivered records are known, and the scan is about to
    /// look for more.
    pub(in crate::group) fn expects_up_to(&self, count: usize) -> bool {
        let will_scan = self.is_peeking || self.next_peek().is_some();
        self.backlog.len() < count && will_scan && !self.at_end && !self.unreachable
    }

    /// Returns where the next peek can end, because many finished records or no jobs follow.
    pub(in crate::group) fn peek_end(&self) -> Option<Offset> {
        let mut ahead = self.done.range(self.seen + 1..).take(WORK_PEEK_RECORDS);
        let skipped = ahead.find_map(|(from, end)| (end - from >= SKIPPED_MIN).then_some(*from));
        skipped.or(self.redriven_end())
    }

    /// Returns whether the queue has reached a size beyond which it needs [`Queue::may_grow`].
    pub(in crate::group) fn is_large(&self) -> bool {
        self.has_long_backlog() || self.open.len() >= WORK_OPEN_MAX
    }

    fn has_long_backlog(&self) -> bool {
        self.backlog.len() >= WORK_HELD_MAX + self.ready.count(Kind::New)
    }

    /// Returns whether the scan has stopped because too many records wait for an earlier record
    /// with the same key.
    pub(in crate::group) fn holds_back_too_many(&self) -> bool {
        !self.may_grow && self.has_long_backlog()
    }

    /// Returns whether the last request to scan the partition failed.
    pub(in crate::group) fn is_unreachable(&self) -> bool {
        self.unreachable
    }

    /// Returns whether some open jobs (delivered but not finished) have records that the scan has
    /// not reached yet. The keys of those jobs are unknown.
    pub(in crate::group) fn has_unknown_keys(&self) -> bool {
        !self.caught_up && self.open.range(self.seen..).next().is_some()
    }

    /// Returns whether a replayed record may have the key of an open job that the scan has not reached.
    pub(in crate::group) fn may_replay_open_key(&self) -> bool {
        self.is_replaying() && self.has_unknown_keys()
    }

    /// Returns the timestamp up to which this partition's unfinished records have been scanned, so
    /// that their keys are known. Returns `None` if that point is not known yet.
    ///
    /// Adding partitions to a topic moves some keys to other partitions. An unscanned record here
    /// may therefore have the same key as a newer record in another partition. To keep each key in
    /// order, all partitions hold back keyed records that are newer than the returned timestamp.
    ///
    /// In two cases, the result is `u64::MAX` and nothing is held back:
    /// - The scan has reached the end of the log, so it has seen every record from before
    ///   partitions were added.
    /// - The scan is stalled or can take long, and the topic is not known to have gained partitions
    ///   (`grown` is false). That excludes a replay while a newer job may have the same key.
    ///
    /// `crowded` means that the coordinator has no memory for more records, which can stall the
    /// scan.
    pub(in crate::group) fn horizon_ms(&self, grown: bool, crowded: bool) -> Option<u64> {
        let stalled = self.unreachable || self.is_large() || (crowded && self.has_more());
        let may_overlap = grown || self.may_replay_open_key();
        if self.caught_up || self.is_exhausted() || (stalled && !may_overlap) {
            return Some(u64::MAX);
        }
        self.seen_ms.filter(|_| !self.has_unknown_keys())
    }

    /// Applies the result of a scan request (a peek) that started at offset `from`. If `from` is
    /// not the current scan offset, a previous coordinator sent the request, and the result is
    /// ignored.
    pub(in crate::group) fn found(&mut self, from: Offset, found: &Found, with_keys: bool) {
        self.is_peeking = false;
        if from != self.seen {
            return;
        }

        self.at_end = !found.more;
        self.unreachable = false;
        // The scan is caught up when it reaches the end of the log. It also counts as caught up if
        // the records have no timestamps. Such records cannot be ordered across partitions, so
        // other partitions must not wait for them.
        self.caught_up |= !found.more || (found.times.is_empty() && !found.records.is_empty());

        if found.log_start > self.floor {
            self.lose_before(found.log_start);
        }
        self.replays.forget_before(found.log_start);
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

            // An open job has been delivered but not finished. The coordinator's log does not store
            // its key, so set the key when the scan reaches the job's record.
            let record = Scanned {
                offset: *offset,
                key: Key::of(key.filter(|_| with_keys)),
                published_ms,
            };
            if self.open.contains_key(offset) {
                self.learn_key(*offset, record.key);
            } else if let Some(original) = self.replayed_original(*offset, found) {
                self.offer_copy(record, original);
            } else {
                self.offer(record);
            }
        }
        self.pass_over(next, found.next);

        self.seen = self.seen.max(found.next);
        if found.more {
            self.seen = self.next_unfinished(self.seen);
        }
        self.seen_ms = Some(times.fold(published_ms, |newest, (_, ms)| newest.max(*ms)));
        self.begun = true;
    }

    /// Counts the records in `ranges` that are neither finished nor open (delivered but not
    /// finished). Finished and open records are excluded so that a repeated scan does not count a
    /// record twice.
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

    /// Notes that a request to scan the partition for jobs has failed.
    pub(in crate::group) fn not_found(&mut self) {
        self.is_peeking = false;
        self.at_end = false;
        self.unreachable = true;
    }

    /// Returns whether this partition's queue was created, or imported from a backup, after the
    /// last [`Queue::reset_peek`]. If so, every partition of the topic must restart its scan for
    /// jobs, so that records with the same key stay in order.
    pub(in crate::group) fn is_new(&self) -> bool {
        !self.attached
    }

    /// Returns whether the scan results are valid under `rules`.
    pub(in crate::group) fn follows(&self, rules: KeyRules) -> bool {
        self.attached && self.ready.rules() == rules
    }

    /// Discards all scan results, so that the scan restarts from the first unfinished record. This
    /// is needed after a change that affects which records become jobs, or the order of the jobs.
    pub(in crate::group) fn reset_peek(&mut self, rules: KeyRules) {
        self.is_peeking = false;
        self.at_end = false;
        self.unreachable = false;
        self.caught_up = false;
        self.attached = true;
        self.seen = self.floor;
        self.seen_ms = None;

        self.backlog = Backlog::default();
        self.open_keys = DenseMap::default();
        self.followers.clear();
        self.copies.clear();
        self.touched.clear();
        self.ready.reset(rules);
        for (_, open) in self.open.iter_mut() {
            open.key = Key::NONE;
            if open.state.is_out() {
                self.ready.add_in_flight(Key::NONE, 1);
            }
        }

        if !rules.ordered {
            let followers = self.open.iter().filter(|(_, open)| open.follows);
            for offset in followers.map(|(offset, _)| *offset).collect::<Vec<_>>() {
                self.stop_following(offset);
            }
        }
    }

    /// Returns the offset of the next failed job to probe, or `None` if no probe is due. A probe
    /// checks that compaction has not removed the job's record. A job is probed only if it blocks a
    /// newer record with the same key.
    pub(in crate::group) fn next_probe(&mut self, now: Mono) -> Option<Offset> {
        let (due, from) = self.probe;
        if now < due {
            return None;
        }
        self.probe.0 = now + PROBE_MS;
        let open = self.open.range(from..).chain(self.open.range(..from));
        for (checked, (offset, open)) in open.enumerate() {
            if open.state == State::Waiting && self.successor(*offset).is_some() {
                return Some(*offset);
            }
            if checked == WORK_OPEN_MAX {
                self.probe.1 = *offset;
                break;
            }
        }
        None
    }

    /// Applies the result of a probe, which reads the partition from offset `from` without a
    /// filter. If the record of a failed job is missing from the range that was read, the job
    /// cannot be retried and is dead-lettered.
    pub(in crate::group) fn probed(&mut self, from: Offset, found: &Found) {
        self.probe.1 = found.next;
        let exists = |offset: &Offset| {
            found
                .records
                .binary_search_by_key(offset, |(at, _)| *at)
                .is_ok()
        };
        let open = self.open.range(from..found.next.max(from));
        let lost = open.filter(|(offset, open)| open.state == State::Waiting && !exists(offset));
        let lost: Vec<(Offset, u32)> = lost.map(|(offset, open)| (*offset, open.attempt)).collect();
        lost.into_iter()
            .for_each(|(offset, attempts)| self.lose(offset, attempts));
    }

    /// Returns the first unfinished offset, if a probe should check that it has a record. A job can
    /// be cancelled before any scan, and the aborted records before it would then remain as lag.
    pub(in crate::group) fn next_gap_probe(&mut self, now: Mono) -> Option<Offset> {
        if !self.may_begin_with_gap() || now < self.probe.0 {
            return None;
        }
        self.probe.0 = now + PROBE_MS;
        Some(self.floor)
    }

    fn may_begin_with_gap(&self) -> bool {
        let floor = self.floor;
        let is_known =
            floor < self.seen || self.open.contains_key(&floor) || self.probed_floor == Some(floor);
        !is_known && !self.done.is_empty()
    }

    /// Returns whether only a request, or the deadline of a waiting job, can change the queue.
    pub(in crate::group) fn is_idle(&self) -> bool {
        !self.is_out() && self.dying_count == 0 && !self.is_peeking && !self.may_begin_with_gap()
    }

    /// Returns whether a few peeks would find everything again that the scan has found.
    pub(in crate::group) fn is_cheap_to_scan(&self) -> bool {
        self.open.is_empty() && self.backlog.len() <= WORK_OPEN_MAX
    }

    /// Finishes the offsets from `from` to the first record. Unlike a scan, this applies no filter,
    /// which may still change before a worker arrives.
    pub(in crate::group) fn gap_probed(&mut self, from: Offset, found: &Found) {
        self.probed_floor = Some(from);

        let end = found
            .records
            .first()
            .map_or(found.next, |(offset, _)| *offset);
        // Jobs below the log start count as expired, and a scan may have offered others meanwhile.
        if from == self.floor && from >= found.log_start.max(self.seen) && from < end {
            self.note_gap((from, end));
            self.pass_over(from, end);
        }
    }

    /// Marks the offsets `from..end` as finished. The scan returned no records for these offsets,
    /// because they were compacted away or filtered out. Open jobs in the range are not marked, and
    /// finish normally.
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
            // The scan will never find this job's key.
            self.stop_following(offset);
            self.finish(from, offset);
            from = offset + 1;
        }
        self.finish(from, end);
    }

    /// Finishes the jobs before `start`, whose records have been deleted from the log.
    pub(in crate::group) fn lose_before(&mut self, start: Offset) {
        let start = self.redriven_end().map_or(start, |end| start.min(end));
        if self.begun {
            let finished = self
                .done
                .range(..start)
                .map(|(from, end)| (*end).min(start).saturating_sub(*from));
            self.counted.expired += (start - self.floor).saturating_sub(finished.sum());
        }
        self.finish_before(start);
        if let Some(history) = &mut self.history {
            history.forget_before(start);
        }
    }

    /// Finishes all jobs before `start`, including those in flight.
    pub(in crate::group) fn finish_before(&mut self, start: Offset) {
        let open: Vec<Offset> = self
            .open
            .range(..start)
            .map(|(offset, _)| *offset)
            .collect();
        self.finish(self.floor, start);
        self.release_copies(0..start);
        open.into_iter().for_each(|offset| self.close(offset));
        self.drop_new_before(start);
        debug_assert!(
            self.floor >= start,
            "records below the log start are finished"
        );
        debug_assert!(
            self.open.first_in(..start).is_none(),
            "no job remains below the log start"
        );
    }
}
