//! The records of one partition that a group's workers take one by one.
//!
//! A record is *free*, *open* or *finished*. What is open or finished is in the log, see [`Changes`]; what is free, and which
//! records wait for another one of their key, is found again by looking through the partition from the first record that is not
//! finished.

mod changes;
mod jobs;
mod keys;
mod saved;
mod scan;
mod verdicts;

use super::work::OpenRecords;
use crate::Mono;
use crate::ids::Offset;
use crate::limits::WORK_OPEN_MAX;
pub(super) use changes::Changes;
pub(super) use keys::KeyOrder;
use keys::{Key, Keyed};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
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
    /// Why it failed last.
    error: Option<Arc<str>>,
    state: State,
}

impl Open {
    fn new(delivery: u64, attempt: u32, state: State) -> Self {
        Self {
            delivery,
            attempt,
            key: None,
            alone: false,
            untried: false,
            granted_ms: 0,
            error: None,
            state,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// With a worker, who has until then.
    Out { until: Mono },
    /// To be handed out again from then on.
    Waiting { until: Mono },
    /// To be set aside; asked for again then.
    Dying { by_worker: bool, until: Mono },
}

impl State {
    fn is_out(&self) -> bool {
        matches!(self, Self::Out { .. })
    }

    fn until(&self) -> Mono {
        match self {
            Self::Out { until } | Self::Waiting { until } | Self::Dying { until, .. } => *until,
        }
    }
}

/// A record that is handed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Handed {
    pub(super) offset: Offset,
    pub(super) delivery: u64,
    pub(super) attempt: u32,
}

/// What all queues of a topic go by when they hand out records.
#[derive(Debug)]
pub(super) struct Terms<'a> {
    pub(super) now: Mono,
    pub(super) ack_wait_ms: u64,
    /// The coordinator's last delivery number.
    pub(super) deliveries: &'a mut u64,
    /// Records with a key that were published after this time wait, see [`Queue::horizon_ms`].
    pub(super) horizon_ms: Option<u64>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Everything before it is finished.
    floor: Offset,
    /// What is finished above it: starts and ends of runs.
    done: BTreeMap<Offset, Offset>,
    open: BTreeMap<Offset, Open>,
    /// How many of them are with workers.
    in_flight: usize,
    /// The newest error. Jobs that fail for the same reason share its text.
    newest_error: Option<Arc<str>>,
    /// Jobs whose error the log does not have yet.
    new_errors: BTreeSet<Offset>,
    /// Number of the last delivery.
    deliveries: u64,
    /// Number of the first one. Lower numbers are from before a reset, or from another topic.
    first_delivery: Option<u64>,
    /// Whether the group has a position in it: what retention deleted before that was never its work.
    begun: bool,
    /// Everything before it was looked at.
    seen: Offset,
    /// The newest timestamp before `seen`, ms since 1970; `None` before the first scan.
    seen_ms: Option<u64>,
    /// Whether the scan has reached the end of the log since it last started.
    caught_up: bool,
    /// Whether the last scan failed.
    unreachable: bool,
    /// Whether its topic has restarted the scans of all partitions since this one was added.
    attached: bool,
    /// When and from where to check next that failed records are still in the log.
    probe: (Mono, Offset),
    free: BTreeMap<Offset, Option<Keyed>>,
    keys: BTreeMap<u64, Key>,
    /// Keys whose next record has changed since [`KeyOrder::settle`] ran.
    touched: Vec<u64>,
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
    pub(super) is_peeking: bool,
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
        let floor = committed
            .and_then(|last| u64::try_from(last.saturating_add(1)).ok())
            .unwrap_or_default();
        Self {
            floor,
            seen: floor,
            begun: committed.is_some(),
            ..Self::default()
        }
    }

    /// Returns the offset of the last record up to which everything is finished (−1: none).
    pub(super) fn committed(&self) -> i64 {
        i64::try_from(self.floor).unwrap_or(i64::MAX) - 1
    }

    /// Returns the number of the last delivery.
    pub(super) fn last_delivery(&self) -> u64 {
        self.deliveries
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
        self.in_flight > 0
    }

    /// Returns how many records workers have.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns how much room it takes, in records and runs of them.
    pub(super) fn weight(&self) -> usize {
        self.open.len() + self.done.len() + self.held + self.free.len()
    }

    /// Counts records by their state, and what happened to them.
    pub(super) fn counts(&self, partition: u32) -> OpenRecords {
        let finished = self.floor + self.finished_ahead();
        let finished_end = self.done.last_key_value().map_or(0, |(_, end)| *end);
        let mut counts = OpenRecords {
            partition,
            finished,
            finished_end,
            ..self.counted
        };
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
        self.open
            .values()
            .any(|open| matches!(open.state, State::Waiting { .. }))
    }

    /// Returns how many records are finished behind one that is not.
    fn finished_ahead(&self) -> u64 {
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

    /// Hands out a record that comes alone, in turns with all others.
    pub(super) fn take_alone(&mut self, terms: &mut Terms<'_>) -> Option<Handed> {
        let offset = self.alone.first().copied()?;
        self.lone_next = !self.lone_next;
        let others = !self.again.is_empty() || self.next_new(terms).is_some();
        (self.lone_next || !others).then(|| self.hand_out(offset, terms))
    }

    /// Hands out others: those that failed and new ones take turns.
    pub(super) fn take(&mut self, most: usize, terms: &mut Terms<'_>) -> Vec<Handed> {
        let mut taken = Vec::new();
        while taken.len() < most {
            let (new, failed) = (self.next_new(terms), self.again.first().copied());
            let chosen = if self.retries_next {
                failed.or(new)
            } else {
                new.or(failed)
            };
            let Some(offset) = chosen else { break };
            self.retries_next = !self.retries_next;
            taken.push(self.hand_out(offset, terms));
        }
        taken
    }

    fn next_new(&self, terms: &Terms<'_>) -> Option<Offset> {
        let (offset, keyed) = self.free.first_key_value()?;
        let is_due = keyed.is_none_or(|keyed| Some(keyed.published_ms) <= terms.horizon_ms);
        (is_due && !self.is_full()).then_some(*offset)
    }

    fn hand_out(&mut self, offset: Offset, terms: &mut Terms<'_>) -> Handed {
        let Terms {
            now, ack_wait_ms, ..
        } = *terms;
        self.deliveries = self.deliveries.max(*terms.deliveries) + 1;
        *terms.deliveries = self.deliveries;
        self.first_delivery.get_or_insert(self.deliveries);
        let (delivery, state) = (
            self.deliveries,
            State::Out {
                until: now + ack_wait_ms,
            },
        );
        let key = self.take_free(offset);
        let new = || Open {
            key,
            untried: true,
            ..Open::new(delivery, 0, State::Waiting { until: now })
        };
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
        Handed {
            offset,
            delivery,
            attempt,
        }
    }

    /// Puts an open record into another state.
    fn set(&mut self, offset: Offset, state: State) {
        let Some(open) = self.open.get_mut(&offset) else {
            return;
        };
        self.again.remove(&offset);
        self.alone.remove(&offset);
        self.times.remove(&(open.state.until(), offset));
        self.times.insert((state.until(), offset));
        self.in_flight =
            self.in_flight + usize::from(state.is_out()) - usize::from(open.state.is_out());
        open.state = state;
        self.changed.insert(offset);
    }

    /// Finishes an open record, and lets the next of its key come.
    fn close(&mut self, offset: Offset) {
        let Some(open) = self.open.remove(&offset) else {
            return;
        };
        self.again.remove(&offset);
        self.alone.remove(&offset);
        self.times.remove(&(open.state.until(), offset));
        self.in_flight -= usize::from(open.state.is_out());
        self.finish(offset, offset + 1);
        self.release(open.key);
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
        while let Some((start, last)) = self
            .done
            .range(from..=end)
            .next()
            .map(|(start, last)| (*start, *last))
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
}
