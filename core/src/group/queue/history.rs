//! Tells the records that were jobs of a queue from those that it only passed over. A queue keeps
//! this history in two cases:
//!
//! - It replays records that were published before its first scan, as after a reset. A redriven
//!   copy among them is skipped if the job that failed is replayed too, and finishes.
//! - It reads a dead-letter topic. A redrive then leaves out the dead letters that it has finished.
//!
//! Any part of the history may be lost. A job then runs twice, but is never skipped.

use super::Queue;
use crate::backup::Marks;
use crate::group::work::Found;
use crate::ids::Offset;
use crate::limits::WORK_PASSED_OVER_RANGES_MAX;

/// Every scanned record from `start` on is or was a job, unless it is in `passed_over`.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) start: Offset,
    /// The end of the partition when the queue first scanned it, or 0 if that is unknown.
    pub(super) replay_end: Offset,
    pub(super) passed_over: Marks,
    /// The ranges of `passed_over` that the coordinator's log does not have yet.
    pub(super) unlogged: Vec<(Offset, Offset)>,
}

impl History {
    /// Adds ranges that were passed over, and returns whether any of their offsets is new.
    pub(super) fn pass_over(&mut self, ranges: &[(Offset, Offset)]) -> bool {
        if ranges.is_empty() {
            return false;
        }
        let added = Marks::of(ranges.iter().copied()).without(&self.passed_over);
        self.passed_over = self.passed_over.with(added.spans());

        let mut newest_first = self.passed_over.spans().iter().rev();
        if let Some(&(_, end, _)) = newest_first.nth(WORK_PASSED_OVER_RANGES_MAX) {
            self.forget_before(end);
        }
        !added.is_empty()
    }

    pub(super) fn passed_over_ranges(&self) -> Vec<(Offset, Offset)> {
        let spans = self.passed_over.spans().iter();
        spans.map(|(from, end, _)| (*from, *end)).collect()
    }

    pub(super) fn forget_before(&mut self, offset: Offset) {
        self.start = self.start.max(offset);
        self.passed_over.drop_below(self.start);
    }

    fn has_job(&self, offset: Offset) -> bool {
        offset >= self.start && !self.passed_over.contains(offset)
    }
}

impl Queue {
    /// Starts the history of a queue that finishes a job before its first scan.
    pub(in crate::group) fn begin_history(&mut self) {
        if !self.is_logged() && self.history.is_none() {
            self.history = Some(History {
                start: self.floor,
                ..History::default()
            });
        }
    }

    /// Updates the history from the result of a scan. Call this before [`Queue::found`].
    pub(in crate::group) fn note_scan(
        &mut self,
        from: Offset,
        found: &Found,
        is_dead_letter_topic: bool,
    ) {
        if from != self.seen || self.letters.is_some() {
            return;
        }

        // A queue without logged state has delivered nothing. So every copy that exists by now stems
        // from a failure before this queue began.
        let is_unused = !self.is_logged();
        if is_unused || (is_dead_letter_topic && self.history.is_none()) {
            self.history = Some(History {
                start: self.done.last().map_or(self.floor, |(_, end)| *end),
                replay_end: if is_unused { found.end } else { 0 },
                ..History::default()
            });
        }

        // A scan can restart at the first unfinished record, and then needs the history again.
        let floor = self.floor;
        self.history
            .take_if(|history| !is_dead_letter_topic && floor >= history.replay_end);
        let Some(history) = &mut self.history else {
            return;
        };

        // A redrive ignores other groups' dead letters anyway, so they need not split the ranges.
        // They then count as jobs although they do not run, so no later copy may be skipped.
        if is_dead_letter_topic && !found.skipped_dead_letters.is_empty() {
            history.replay_end = 0;
        }
        let ignored = found.skipped_dead_letters.iter().copied();
        let ignored = ignored.filter(|_| is_dead_letter_topic);
        let jobs = found
            .records
            .iter()
            .map(|(offset, _)| (*offset, offset + 1));
        let mut passed_over = Marks::of(jobs.chain(ignored)).gaps(from..found.next);
        if history.pass_over(&passed_over) {
            history.unlogged.append(&mut passed_over);
        }
    }

    /// Notes that the record of an unfinished job was deleted, so that the job does not stand in
    /// for its redriven copies.
    pub(super) fn note_loss(&mut self, offset: Offset) {
        self.note_gap((offset, offset + 1));
    }

    /// Like [`Queue::note_loss`], for a range of offsets that have no records.
    pub(super) fn note_gap(&mut self, range: (Offset, Offset)) {
        if let Some(history) = &mut self.history
            && history.pass_over(&[range])
        {
            history.unlogged.push(range);
        }
        self.release_copies(range.0..range.1);
    }

    /// Returns the offset of the job that failed, if the record at `offset` is its redriven copy
    /// and the queue replays that job.
    pub(super) fn replayed_original(&self, offset: Offset, found: &Found) -> Option<Offset> {
        let history = self.history.as_ref()?;
        let index = found
            .copies
            .binary_search_by_key(&offset, |(copy, _)| *copy)
            .ok()?;

        let (_, original) = found.copies[index];
        let is_replayed = (found.log_start..offset).contains(&original)
            && offset < history.replay_end
            && history.has_job(original);
        is_replayed.then_some(original)
    }

    /// Returns the offsets whose jobs the workers have finished, or that were cancelled. In a
    /// dead-letter topic, the ranges may also span other groups' dead letters.
    pub(in crate::group) fn processed(&self) -> Marks {
        let Some(history) = &self.history else {
            return Marks::default();
        };

        let done = self.done.iter().map(|(from, end)| (*from, *end));
        let finished = [(0, self.floor)].into_iter().chain(done);
        Marks::of(finished.map(|(from, end)| (from.max(history.start), end)))
            .without(&history.passed_over)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::queue::{Changes, Terms};
    use crate::group::work::jobs::Cancellation;

    /// Scans up to `next` in a partition that ends at `end`, and finds the records `jobs`.
    fn scan(queue: &mut Queue, jobs: &[Offset], next: Offset, end: Offset, is_dead: bool) {
        let found = Found {
            next,
            end,
            records: jobs.iter().map(|offset| (*offset, None)).collect(),
            copies: vec![(4, 0), (5, 1), (6, 2), (7, 5), (8, 3)],
            ..Found::default()
        };
        let from = queue.seen;
        queue.note_scan(from, &found, is_dead);
        queue.found(from, &found, true);
    }

    fn take(queue: &mut Queue) -> Vec<Offset> {
        let jobs = queue.take(100, &Terms::default(), &mut 0);
        jobs.iter().map(|job| job.offset).collect()
    }

    fn changes(queue: &mut Queue) -> Vec<Changes> {
        let mut log = Vec::new();
        queue.write_changes(0, |record| log.push(record));
        log
    }

    fn replayed(log: Vec<Changes>) -> Queue {
        let mut queue = Queue::default();
        for changes in log {
            queue.replay(changes, 0);
        }
        queue
    }

    #[test]
    fn a_copy_is_skipped_only_if_its_job_is_replayed_before_it() {
        // Job 0 is before the reset's offset, a filter rejects job 2, and copy 8 is published later.
        let mut queue = Queue::behind(Some(0));
        scan(&mut queue, &[1, 3], 4, 8, false);
        assert_eq!(take(&mut queue), [1, 3]);

        let mut queue = replayed(changes(&mut queue));
        scan(&mut queue, &[1, 3, 4, 5, 6, 7, 8], 9, 9, false);
        assert_eq!(take(&mut queue), [4, 6, 8]);
    }

    #[test]
    fn a_copy_runs_if_its_job_is_skipped_as_a_dead_letter_of_another_group() {
        let found = Found {
            next: 2,
            end: 2,
            records: vec![(1, None)],
            skipped_dead_letters: vec![(0, 1)],
            copies: vec![(1, 0)],
            ..Found::default()
        };
        let mut queue = Queue::default();
        queue.note_scan(0, &found, true);
        queue.found(0, &found, true);
        assert_eq!(take(&mut queue), [1]);
    }

    #[test]
    fn a_log_record_of_an_older_release_ends_the_history() {
        let mut queue = Queue::behind(Some(0));
        scan(&mut queue, &[1, 3], 4, 4, true);
        let mut log = changes(&mut queue);
        scan(&mut queue, &[10], 11, 11, true);
        for offset in take(&mut queue) {
            queue.close(offset);
        }
        log.extend(changes(&mut queue));

        let processed = Marks::of([(1, 2), (3, 4), (10, 11)]);
        assert_eq!(replayed(log.clone()).processed(), processed);
        let mut snapshot = Vec::new();
        queue.write_snapshot(0, |record| snapshot.push(record));
        assert_eq!(replayed(snapshot).processed(), processed);

        log.push(serde_json::from_str(r#"{"d": [[11, 5]]}"#).expect("a valid record"));
        assert_eq!(replayed(log).processed(), Marks::default());
    }

    #[test]
    fn a_dead_letter_that_is_cancelled_before_the_first_scan_is_processed() {
        let mut queue = Queue::default();
        queue.cancel(&[2].into(), &mut Cancellation::default());
        let mut queue = replayed(changes(&mut queue));
        assert_eq!(queue.processed(), Marks::of([(2, 3)]));

        scan(&mut queue, &[1, 2], 3, 3, true);
        for offset in take(&mut queue) {
            queue.close(offset);
        }
        assert_eq!(queue.processed(), Marks::of([(1, 3)]));
    }

    #[test]
    fn beyond_its_limit_a_history_forgets_its_oldest_jobs() {
        let ranges: Vec<_> = (0..1_001)
            .map(|index| (2 * index + 1, 2 * index + 2))
            .collect();
        let mut history = History::default();
        history.pass_over(&ranges);

        assert_eq!(
            history.passed_over.spans().len(),
            WORK_PASSED_OVER_RANGES_MAX
        );
        let known = [0, 1, 2, 3].map(|offset| history.has_job(offset));
        assert_eq!(known, [false, false, true, false]);
    }
}
