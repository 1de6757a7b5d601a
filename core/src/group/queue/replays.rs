//! *Replays*: finished jobs that run again on request, and the cancelled jobs that they leave out.
//!
//! A replay only makes offsets unfinished. The scan then finds them like any other jobs.

use super::Queue;
use crate::backup::{Marks, Replay, Span};
use crate::ids::Offset;
use crate::limits::{REPLAY_RANGES_MAX, REPLAYS_MAX, WORK_CANCELLED_RANGES_MAX};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Replays {
    /// Oldest first. An offset belongs to the newest one that has it. Finished replays stay for a
    /// while, so that a repeated request starts nothing.
    pub(super) all: Vec<Replay>,
    /// No replay has an offset from this one on.
    end: Offset,
    pub(super) cancelled: Marks,
    /// What the coordinator's log does not have yet.
    pub(super) unlogged: Vec<Replay>,
    pub(super) unlogged_cancelled: Vec<(Offset, Offset)>,
}

impl Replays {
    pub(super) fn has_changes(&self) -> bool {
        !self.unlogged.is_empty() || !self.unlogged_cancelled.is_empty()
    }

    pub(super) fn ranges(&self) -> usize {
        let replayed: usize = self.all.iter().map(|it| it.offsets.spans().len()).sum();
        replayed + self.cancelled.spans().len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.ranges() * size_of::<Span>()
    }

    /// Beyond the limit, the oldest ranges become one, so that no cancelled job is ever replayed.
    pub(super) fn add_cancelled(&mut self, added: &Marks) {
        if added.is_empty() {
            return;
        }
        self.cancelled = self.cancelled.with(added.spans());
        let spans = self.cancelled.spans();
        if let Some(last) = spans.len().checked_sub(WORK_CANCELLED_RANGES_MAX) {
            let oldest = Marks::of([(spans[0].0, spans[last].1)]);
            self.cancelled = self.cancelled.with(oldest.spans());
        }
    }

    pub(super) fn forget_before(&mut self, log_start: Offset) {
        let oldest = self.cancelled.spans().first();
        if oldest.is_some_and(|(_, end, _)| *end <= log_start) {
            self.cancelled.drop_below(log_start);
        }
    }

    /// Forgets the offsets from `end` on, which other records will get.
    pub(super) fn cut_at(&mut self, end: Offset) {
        self.cancelled.cut_at(end);
        self.all.iter_mut().for_each(|it| it.offsets.cut_at(end));
        self.end = self.end.min(end);
    }
}

impl Queue {
    /// Returns the replay that an unfinished job belongs to.
    pub(in crate::group) fn replay_of(&self, offset: Offset) -> Option<u64> {
        if offset >= self.replays.end {
            return None;
        }
        let mut newest_first = self.replays.all.iter().rev();
        Some(newest_first.find(|it| it.offsets.contains(offset))?.id)
    }

    /// Returns whether a replay may have unfinished jobs.
    pub(super) fn is_replaying(&self) -> bool {
        self.floor < self.replays.end
    }

    /// Returns the offsets of a replay that has begun.
    pub(in crate::group) fn replayed(&self, id: u64) -> Option<&Marks> {
        Some(&self.replays.all.iter().find(|it| it.id == id)?.offsets)
    }

    /// Returns those of `wanted` that are finished, and were not cancelled.
    pub(in crate::group) fn replayable(&self, wanted: &Marks) -> Marks {
        let finished = wanted.spans().iter().flat_map(|&(from, end, _)| {
            let done = self
                .done
                .range(..end)
                .rev()
                .map(|(start, stop)| (*start, *stop));
            let done = done.take_while(move |(_, stop)| *stop > from);
            let all = done.chain([(0, self.floor)]);
            all.map(move |(start, stop)| (start.max(from), stop.min(end)))
        });
        Marks::of(finished).without(&self.replays.cancelled)
    }

    pub(in crate::group) fn has_room_for_replay(&self, offsets: &Marks) -> bool {
        let running = self.running_replays(|from| self.next_unfinished(from));
        let ranges: usize = running.iter().map(|it| it.offsets.spans().len()).sum();
        running.len() < REPLAYS_MAX && ranges + offsets.spans().len() <= REPLAY_RANGES_MAX
    }

    /// Returns the replays with only their unfinished ranges, if they have any.
    pub(super) fn running_replays(
        &self,
        next_unfinished: impl Fn(Offset) -> Offset,
    ) -> Vec<Replay> {
        let mut replays = remainders(&self.replays.all, Marks::default(), next_unfinished);
        replays.retain(|it| !it.offsets.is_empty());
        replays
    }

    /// Makes [replayable](Self::replayable) offsets unfinished. The log must already have the queue's
    /// earlier changes, because one record cannot finish an offset and then reopen it.
    pub(in crate::group) fn begin_replay(&mut self, replay: Replay) {
        for &(from, end, _) in replay.offsets.spans() {
            self.reopen(from, end);
            self.reopened.push((from, end));
        }
        self.replays.unlogged.push(replay.clone());
        self.note_replay(replay);

        // These jobs come before the others of their keys, in any partition.
        self.attached = false;
        self.begun = true;
    }

    /// Remembers a replay, without logging that.
    pub(super) fn note_replay(&mut self, replay: Replay) {
        let ends = replay.offsets.spans().last().map(|(_, end, _)| *end);
        self.replays.end = self.replays.end.max(ends.unwrap_or_default());
        if let Some(known) = self.replays.all.iter_mut().find(|it| it.id == replay.id) {
            *known = replay;
            return;
        }

        let newer = replay.offsets.clone();
        let mut all = remainders(&self.replays.all, newer, |from| self.next_unfinished(from));
        let first_finished = all.iter().position(|it| it.offsets.is_empty());
        if let Some(index) = first_finished.filter(|_| all.len() >= REPLAYS_MAX) {
            all.remove(index);
        }
        all.push(replay);
        self.replays.all = all;
    }

    pub(in crate::group) fn cancelled(&self) -> &Marks {
        &self.replays.cancelled
    }

    /// Keeps the unfinished jobs among `offsets` out of later replays. Call this before they are
    /// cancelled.
    pub(in crate::group) fn note_cancelling(&mut self, offsets: &Marks) {
        let unfinished = offsets.without(&self.replayable(offsets));
        self.keep_cancelled(&unfinished);
    }

    pub(in crate::group) fn keep_cancelled(&mut self, offsets: &Marks) {
        let added = offsets.without(&self.replays.cancelled);
        self.replays.add_cancelled(&added);
        let ranges = added.spans().iter().map(|(from, end, _)| (*from, *end));
        self.replays.unlogged_cancelled.extend(ranges);
    }
}

/// Returns each replay with only the ranges in which it has unfinished jobs. An offset of a later
/// replay, or of `newer`, is not its job.
fn remainders(
    replays: &[Replay],
    mut newer: Marks,
    next_unfinished: impl Fn(Offset) -> Offset,
) -> Vec<Replay> {
    let mut remainders = Vec::new();
    for replay in replays.iter().rev() {
        let has_job = |&(mut from, end): &(Offset, Offset)| loop {
            let unfinished = next_unfinished(from);
            from = newer.skip(unfinished);
            if from == unfinished || from >= end {
                return from < end;
            }
        };
        let ranges = replay.offsets.spans().iter();
        let left = Marks::of(ranges.map(|(from, end, _)| (*from, *end)).filter(has_job));
        newer = newer.with(left.spans());
        remainders.push(Replay::new(replay.id, left));
    }
    remainders.reverse();
    remainders
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::Progress;
    use crate::group::queue::Terms;
    use crate::group::work::Found;
    use crate::group::work::jobs::Cancellation;
    use crate::limits::WORK_HELD_MAX;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    const END: Offset = 24;

    fn ranges(offsets: impl IntoIterator<Item = Offset>) -> Marks {
        Marks::of(offsets.into_iter().map(|offset| (offset, offset + 1)))
    }

    proptest! {
        #[test]
        fn a_replay_reopens_the_finished_jobs_that_were_not_cancelled_also_in_every_copy(
            steps in prop::collection::vec((0..3, prop::collection::btree_set(0..END, 1..12)), 1..14),
        ) {
            let (mut queue, mut successor) = (Queue::default(), Queue::default());
            let mut unfinished = BTreeMap::from_iter((0..END).map(|offset| (offset, None)));
            let mut cancelled = BTreeSet::new();
            for (id, (kind, offsets)) in (1..).zip(steps) {
                let wanted = ranges(offsets.iter().copied());
                match kind {
                    0 => {
                        queue.begin_replay(Replay::new(id, queue.replayable(&wanted)));
                        for offset in offsets.difference(&cancelled) {
                            unfinished.entry(*offset).or_insert(Some(id));
                        }
                    }
                    1 => {
                        queue.note_cancelling(&wanted);
                        queue.cancel(&offsets, &mut Cancellation::default());
                        cancelled.extend(offsets.iter().filter(|it| unfinished.remove(it).is_some()));
                    }
                    _ => for offset in offsets {
                        unfinished.remove(&offset);
                        queue.finish(offset, offset + 1);
                    },
                }
                queue.write_changes(0, |changes| successor.replay(changes, 0));

                let (mut compacted, mut restored) = (Queue::default(), Queue::default());
                queue.write_snapshot(0, |changes| compacted.replay(changes, 0));
                let mut empty = Progress::default();
                empty.committed = queue.committed();
                let saved = queue.export(0, &empty);
                saved.iter().for_each(|part| restored.import(0, part));
                prop_assert_eq!(restored.export(0, &empty), saved);

                for copy in [&queue, &successor, &compacted, &restored] {
                    let found = (0..END).filter(|offset| !copy.is_finished(*offset));
                    let found = BTreeMap::from_iter(found.map(|it| (it, copy.replay_of(it))));
                    prop_assert_eq!(&found, &unfinished);
                    prop_assert_eq!(copy.cancelled(), &ranges(cancelled.iter().copied()));
                }
            }
        }
    }

    #[test]
    fn a_replay_is_over_once_only_the_jobs_of_a_newer_one_are_left_in_its_range() {
        let mut queue = Queue::default();
        queue.finish(0, 2);
        queue.begin_replay(Replay::new(1, ranges([0, 1])));
        queue.finish(0, 1);
        queue.begin_replay(Replay::new(2, ranges([0])));
        queue.finish(1, 2);

        let saved = queue.export(0, &Progress::default());
        assert_eq!(saved[0].replays, [Replay::new(2, ranges([0]))]);
    }

    #[test]
    fn a_long_replay_does_not_run_beside_a_newer_job_of_its_key() {
        let scan = |queue: &mut Queue, next: Offset, more: bool| {
            let from = queue.seen;
            let found = Found {
                next,
                more,
                records: (from..next).map(|offset| (offset, Some(7))).collect(),
                times: vec![(from, 1)],
                ..Found::default()
            };
            queue.found(from, &found, true);
        };
        let take = |queue: &mut Queue| {
            let terms = Terms {
                horizon_ms: queue.horizon_ms(false, false),
                ..Terms::default()
            };
            Vec::from_iter(queue.take(9, &terms, &mut 0).iter().map(|job| job.offset))
        };

        let newest = 2 * WORK_HELD_MAX as Offset;
        let mut queue = Queue::behind(Some(newest.cast_signed() - 1));
        scan(&mut queue, newest + 1, false);
        assert_eq!(take(&mut queue), [newest]);

        queue.begin_replay(Replay::new(1, Marks::of([(0, newest)])));
        queue.reset_peek(queue.ready.rules());
        scan(&mut queue, newest - 1, true);
        assert!(queue.is_large() && take(&mut queue).is_empty());
        queue.close(newest);
        assert_eq!(take(&mut queue), [0]);
    }

    #[test]
    fn beyond_the_limit_the_jobs_between_the_oldest_cancelled_ones_are_not_replayed_either() {
        let mut queue = Queue::default();
        let count = WORK_CANCELLED_RANGES_MAX as Offset + 1;
        queue.note_cancelling(&ranges((0..count).map(|index| 2 * index)));
        queue.finish(0, 2 * count);
        assert_eq!(queue.replayable(&Marks::of([(0, 6)])), ranges([3, 5]));
    }
}
