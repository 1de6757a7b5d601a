//! The records of one partition that a group's workers take one by one.
//!
//! A record is *free*, *open* or *finished*. What is open or finished is in the log, see [`Changes`]; what is free, and which
//! records wait for another one of their key, is found again by looking through the partition from the first record that is not
//! finished.

mod changes;
mod verdicts;

use super::work::{Found, OpenRecords};
use crate::Mono;
use crate::ids::Offset;
use crate::limits::{WORK_AHEAD_MIN, WORK_HELD_MAX, WORK_OPEN_MAX};
pub(super) use changes::Changes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
pub(super) use verdicts::{Dying, Handling};

/// A record that was handed out and is not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Open {
    /// Number of the last handing out.
    delivery: u64,
    /// How often it was tried.
    attempt: u32,
    /// Hash of its key, once it was looked at.
    key: Option<u64>,
    /// Whether a worker fell silent over it: it may be what stops workers, and comes alone.
    alone: bool,
    /// Whether it was given back, so that it comes again without having failed.
    untried: bool,
    /// How long its worker was told that it may be silent, ms; it renews by that, whatever is set since.
    granted_ms: u64,
    state: State,
}

impl Open {
    fn new(delivery: u64, attempt: u32, state: State) -> Self {
        Self { delivery, attempt, key: None, alone: false, untried: false, granted_ms: 0, state }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// With a worker, who has until then.
    Out { until: Mono },
    /// To be handed out again from then on.
    Waiting { until: Mono },
    /// To be set aside; asked for again then.
    Dying { reason: String, by_worker: bool, until: Mono },
}

impl State {
    fn until(&self) -> Mono {
        match self {
            Self::Out { until } | Self::Waiting { until } | Self::Dying { until, .. } => *until,
        }
    }
}

/// Records of one key, of which one at a time is free or open.
#[derive(Debug, Default)]
struct Key {
    /// How many are free or open: more than one if the order was of no matter before.
    holders: u32,
    held: VecDeque<Offset>,
}

/// A record that is handed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Handed {
    pub(super) offset: Offset,
    pub(super) delivery: u64,
    pub(super) attempt: u32,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Everything before it is finished.
    floor: Offset,
    /// What is finished above it: starts and ends of runs.
    done: BTreeMap<Offset, Offset>,
    open: BTreeMap<Offset, Open>,
    deliveries: u64,
    /// Whether the group has a position in it: what retention deleted before that was never its work.
    begun: bool,
    /// Everything before it was looked at.
    seen: Offset,
    free: BTreeMap<Offset, Option<u64>>,
    keys: BTreeMap<u64, Key>,
    held: usize,
    /// When something becomes of open records by itself.
    times: BTreeSet<(Mono, Offset)>,
    /// Open records whose time to be handed out again has come; those that come alone are in the second set.
    again: BTreeSet<Offset>,
    alone: BTreeSet<Offset>,
    retries_next: bool,
    lone_next: bool,
    /// Records that are to be set aside and were not yet asked for.
    dying: Vec<Offset>,
    /// Whether a look is under way.
    pub(super) looking: bool,
    /// Whether the last look found the end, and nothing can have been published unseen since.
    pub(super) at_end: bool,
    /// What happened since this coordinator began.
    counted: OpenRecords,
    changed: BTreeSet<Offset>,
    finished: Vec<(Offset, Offset)>,
    logged: bool,
}

impl Queue {
    /// Begins behind what a group has finished in another way.
    pub(super) fn behind(committed: Option<i64>) -> Self {
        let floor = committed.and_then(|last| u64::try_from(last.saturating_add(1)).ok()).unwrap_or_default();
        Self { floor, seen: floor, begun: committed.is_some(), ..Self::default() }
    }

    /// Returns the offset of the last record up to which everything is finished (−1: none).
    pub(super) fn committed(&self) -> i64 {
        i64::try_from(self.floor).unwrap_or(i64::MAX) - 1
    }

    /// Returns the offset of the first record that is not finished.
    pub(super) fn floor(&self) -> Offset {
        self.floor
    }

    /// Returns from where to look for more; `None` if what is known is enough, or as much as may be kept.
    pub(super) fn next_look(&self) -> Option<Offset> {
        let wanted = !self.looking && self.free.len() < WORK_AHEAD_MIN;
        (wanted && self.held < WORK_HELD_MAX && self.open.len() < WORK_OPEN_MAX).then_some(self.seen)
    }

    /// Whether the log says anything of it, or is about to.
    pub(super) fn is_logged(&self) -> bool {
        self.logged || !self.changed.is_empty() || !self.finished.is_empty()
    }

    /// Whether records are known that nobody has.
    pub(super) fn has_more(&self) -> bool {
        self.held > 0 || !self.free.is_empty()
    }

    /// Whether records are handed out, or are to be.
    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether a worker has a record.
    pub(super) fn is_out(&self) -> bool {
        self.open.values().any(|open| matches!(open.state, State::Out { .. }))
    }

    /// Returns how much room it takes, in records and runs of them.
    pub(super) fn weight(&self) -> usize {
        self.open.len() + self.done.len() + self.held + self.free.len()
    }

    /// Counts records by their state, and what happened to them.
    pub(super) fn counts(&self, partition: u32) -> OpenRecords {
        let mut counts = OpenRecords { partition, ..self.counted };
        for open in self.open.values() {
            match open.state {
                State::Out { .. } => counts.out += 1,
                State::Waiting { .. } => counts.waiting += 1,
                State::Dying { .. } => counts.dying += 1,
            }
        }
        counts
    }

    /// Whether failed records wait to be handed out again.
    pub(super) fn has_retries(&self) -> bool {
        self.open.values().any(|open| matches!(open.state, State::Waiting { .. }))
    }

    /// Returns how many records are finished behind one that is not.
    pub(super) fn finished_ahead(&self) -> u64 {
        self.done.iter().map(|(from, end)| end - from).sum()
    }

    /// Whether as many records are open as may be.
    pub(super) fn is_full(&self) -> bool {
        self.open.len() >= WORK_OPEN_MAX
    }

    /// Whether records wait for another one of their key.
    pub(super) fn holds_back(&self) -> bool {
        self.held > 0
    }

    /// Takes what a look found. One that began elsewhere than the next has to is of a coordinator before.
    pub(super) fn found(&mut self, from: Offset, found: &Found, ordered: bool) {
        self.looking = false;
        if from != self.seen {
            return;
        }
        self.at_end = !found.more;
        if found.log_start > self.floor {
            self.lose_before(found.log_start);
        }
        let mut at = from;
        for (offset, key) in &found.records {
            self.pass_over(at, *offset);
            at = offset + 1;
            if self.is_finished(*offset) {
                continue;
            }
            let key = key.filter(|_| ordered);
            if let Some(open) = self.open.get_mut(offset) {
                open.key = key;
                key.into_iter().for_each(|key| self.keys.entry(key).or_default().holders += 1);
            } else {
                self.offer(*offset, key);
            }
        }
        self.pass_over(at, found.next);
        self.seen = self.seen.max(found.next);
        self.begun = true;
    }

    /// Notes that a look came to nothing.
    pub(super) fn not_found(&mut self) {
        self.looking = false;
        self.at_end = false;
    }

    /// Forgets what looks have found, as a new coordinator would: other records are wanted, or in another order.
    pub(super) fn look_anew(&mut self) {
        self.not_found();
        self.seen = self.floor;
        self.free.clear();
        self.keys.clear();
        self.held = 0;
        self.open.values_mut().for_each(|open| open.key = None);
    }

    /// Hands out a record that comes alone, in turns with all others.
    pub(super) fn take_alone(&mut self, now: Mono, ack_wait_ms: u64) -> Option<Handed> {
        let offset = self.alone.first().copied()?;
        self.lone_next = !self.lone_next;
        let others = !self.again.is_empty() || self.next_new().is_some();
        (self.lone_next || !others).then(|| self.hand_out(offset, now, ack_wait_ms))
    }

    /// Hands out others: those that failed and new ones take turns.
    pub(super) fn take(&mut self, now: Mono, most: usize, ack_wait_ms: u64) -> Vec<Handed> {
        let mut taken = Vec::new();
        while taken.len() < most {
            let (new, failed) = (self.next_new(), self.again.first().copied());
            let chosen = if self.retries_next { failed.or(new) } else { new.or(failed) };
            let Some(offset) = chosen else { break };
            self.retries_next = !self.retries_next;
            taken.push(self.hand_out(offset, now, ack_wait_ms));
        }
        taken
    }

    fn next_new(&self) -> Option<Offset> {
        self.free.first_key_value().map(|(offset, _)| *offset).filter(|_| !self.is_full())
    }

    fn hand_out(&mut self, offset: Offset, now: Mono, ack_wait_ms: u64) -> Handed {
        self.deliveries += 1;
        let (delivery, state) = (self.deliveries, State::Out { until: now + ack_wait_ms });
        let key = self.free.remove(&offset).flatten();
        let new = || Open { key, untried: true, ..Open::new(delivery, 0, state.clone()) };
        let open = self.open.entry(offset).or_insert_with(new);
        match (std::mem::take(&mut open.untried), open.alone) {
            (true, _) => {}
            (false, true) => self.counted.silent += 1,
            (false, false) => self.counted.failed += 1,
        }
        open.delivery = delivery;
        open.attempt += 1;
        open.granted_ms = ack_wait_ms;
        let attempt = open.attempt;
        self.set(offset, state);
        Handed { offset, delivery, attempt }
    }

    /// Puts an open record into another state.
    fn set(&mut self, offset: Offset, state: State) {
        let Some(open) = self.open.get_mut(&offset) else { return };
        self.again.remove(&offset);
        self.alone.remove(&offset);
        self.times.remove(&(open.state.until(), offset));
        self.times.insert((state.until(), offset));
        open.state = state;
        self.changed.insert(offset);
    }

    /// Finishes an open record, and lets the next of its key come.
    fn close(&mut self, offset: Offset) {
        let Some(open) = self.open.remove(&offset) else { return };
        self.again.remove(&offset);
        self.alone.remove(&offset);
        self.times.remove(&(open.state.until(), offset));
        self.finish(offset, offset + 1);
        self.release(open.key);
    }

    fn offer(&mut self, offset: Offset, key: Option<u64>) {
        if let Some(key) = key {
            let sharing = self.keys.entry(key).or_default();
            if sharing.holders > 0 {
                sharing.held.push_back(offset);
                self.held += 1;
                return;
            }
            sharing.holders = 1;
        }
        self.free.insert(offset, key);
    }

    fn release(&mut self, key: Option<u64>) {
        let Some(key) = key else { return };
        let Some(sharing) = self.keys.get_mut(&key) else { return };
        sharing.holders = sharing.holders.saturating_sub(1);
        if sharing.holders > 0 {
            return;
        }
        while let Some(next) = self.keys.get_mut(&key).and_then(|sharing| sharing.held.pop_front()) {
            self.held -= 1;
            if !self.is_finished(next) {
                self.offer(next, Some(key));
                return;
            }
        }
        self.keys.remove(&key);
    }

    fn is_finished(&self, offset: Offset) -> bool {
        let run = self.done.range(..=offset).next_back();
        offset < self.floor || run.is_some_and(|(_, end)| offset < *end)
    }

    fn finish(&mut self, from: Offset, end: Offset) {
        if self.finish_quietly(from, end) {
            match self.finished.last_mut() {
                Some((_, last)) if *last == from => *last = end,
                _ => self.finished.push((from, end)),
            }
        }
    }

    /// Returns whether anything was not finished before.
    fn finish_quietly(&mut self, from: Offset, end: Offset) -> bool {
        let (mut from, mut end) = (from.max(self.floor), end);
        if from >= end {
            return false;
        }
        if let Some((start, last)) = self.done.range(..=from).next_back()
            && *last >= from
        {
            if *last >= end {
                return false;
            }
            from = *start;
        }
        while let Some((start, last)) =
            self.done.range(from..=end).next().map(|(start, last)| (*start, *last))
        {
            self.done.remove(&start);
            end = end.max(last);
        }
        if from == self.floor {
            self.floor = end;
        } else {
            self.done.insert(from, end);
        }
        true
    }

    /// Finishes what a look did not find: compaction took it, or nobody wants it. What is open ends in its own way.
    fn pass_over(&mut self, mut from: Offset, end: Offset) {
        if from >= end {
            return;
        }
        let open: Vec<Offset> = self.open.range(from..end).map(|(offset, _)| *offset).collect();
        for offset in open {
            self.finish(from, offset);
            from = offset + 1;
        }
        self.finish(from, end);
    }

    /// Forgets what retention deleted.
    fn lose_before(&mut self, start: Offset) {
        if self.begun {
            let finished = self.done.iter().map(|(from, end)| (*end).min(start).saturating_sub(*from));
            self.counted.expired += (start - self.floor).saturating_sub(finished.sum());
        }
        let open: Vec<Offset> = self.open.range(..start).map(|(offset, _)| *offset).collect();
        let kept = self.free.split_off(&start);
        let free = std::mem::replace(&mut self.free, kept);
        self.finish(self.floor, start);
        open.into_iter().for_each(|offset| self.close(offset));
        free.into_values().for_each(|key| self.release(key));
    }
}
