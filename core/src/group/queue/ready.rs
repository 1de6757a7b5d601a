//! The jobs that are ready for delivery, and the order in which they go to workers.

use super::backlog::Key;
use super::dense::{DenseMap, DenseSet};
use crate::group::work::Settings;
use crate::ids::Offset;
use std::collections::BTreeMap;

/// The settings that depend on keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::group) struct KeyRules {
    pub(super) ordered: bool,
    pub(super) fair: bool,
    /// The most jobs of one key that may be in flight.
    pub(super) limit: Option<u32>,
}

impl Default for KeyRules {
    fn default() -> Self {
        Self::of(&Settings::default())
    }
}

impl KeyRules {
    pub(in crate::group) fn of(settings: &Settings) -> Self {
        let limit = settings.max_in_flight_per_key;
        Self {
            ordered: settings.ordered,
            fair: settings.fair,
            limit: (limit > 0 && !settings.ordered).then_some(limit),
        }
    }

    /// Returns whether a job can go before a ready one with a lower offset.
    fn has_turns(self) -> bool {
        self.fair || self.limit.is_some()
    }

    pub(in crate::group) fn needs_keys(self) -> bool {
        self.ordered || self.has_turns()
    }

    /// Returns whether an open job with this key holds back the key's other records.
    pub(super) fn orders(self, key: Key) -> bool {
        self.ordered && key != Key::NONE
    }
}

/// Why a job is ready. Each kind has its own line, so that no kind can starve another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It is the next undelivered record of its key.
    New,
    /// Its retry delay is over.
    Again,
    /// It has timed out, so it may have crashed its worker. It shares a response only with its kind.
    Suspect,
    /// It has timed out again. It gets a response of its own, and its worker holds no other suspect.
    Isolated,
}

impl Kind {
    pub(super) const ALL: [Self; 4] = [Self::New, Self::Again, Self::Suspect, Self::Isolated];
}

/// The next job of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) offset: Offset,
    pub(super) key: Key,
    /// In a fair queue, the number of the key's jobs in flight. Otherwise 0.
    pub(super) load: u32,
    /// See [`Turn::since`].
    pub(super) since: u64,
}

/// The load of a key that has reached its limit.
const AT_LIMIT: u32 = u32::MAX;

/// A key's place in a line. The lowest goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    load: u32,
    /// In a fair queue, the number of the partition's last delivery when the key joined the line.
    /// All partitions share these numbers, so they order the keys of the whole queue.
    since: u64,
    /// In a fair queue, the order in which keys joined the line. Otherwise the key's lowest offset.
    number: u64,
}

/// The ready jobs of one kind. Without turns, only `jobs` is used.
#[derive(Debug, Default)]
struct Line {
    jobs: DenseMap<Offset, Key>,
    by_key: DenseSet<(Key, Offset)>,
    turns: DenseMap<Turn, Key>,
    turn_of: DenseMap<Key, Turn>,
    joined: u64,
}

impl Line {
    fn first_of(&self, key: Key) -> Option<Offset> {
        let (&(found, offset), ()) = self.by_key.first_in((key, 0)..)?;
        (found == key).then_some(offset)
    }

    fn leave(&mut self, key: Key) -> Option<Turn> {
        let turn = self.turn_of.remove(&key)?;
        self.turns.remove(&turn);
        Some(turn)
    }

    /// Updates the turn of a key. In a fair queue, a key without one joins at the end.
    fn update(&mut self, key: Key, load: u32, fair: bool, last_delivery: u64) {
        let old = self.leave(key);
        let Some(first) = self.first_of(key) else {
            return;
        };

        self.joined += 1;
        let (since, number) = match (fair, old) {
            (true, Some(old)) => (old.since, old.number),
            (true, None) => (last_delivery, self.joined),
            (false, _) => (0, first),
        };
        let turn = Turn {
            load,
            since,
            number,
        };
        self.turns.insert(turn, key);
        self.turn_of.insert(key, turn);
    }
}

#[derive(Debug, Default)]
pub(super) struct Ready {
    rules: KeyRules,
    lines: [Line; 4],
    /// The number of jobs in flight for each key that has any, if keys have turns.
    in_flight: BTreeMap<Key, u32>,
    /// The number of the partition's last delivery since the last reset.
    pub(super) last_delivery: u64,
}

impl Ready {
    pub(super) fn rules(&self) -> KeyRules {
        self.rules
    }

    /// Forgets all keys, new jobs and jobs in flight, and follows `rules` from now on.
    pub(super) fn reset(&mut self, rules: KeyRules) {
        let old = std::mem::take(self);
        self.rules = rules;
        for kind in [Kind::Again, Kind::Suspect, Kind::Isolated] {
            for (offset, _) in old.line(kind).jobs.iter() {
                self.insert(kind, *offset, Key::NONE);
            }
        }
    }

    fn line(&self, kind: Kind) -> &Line {
        &self.lines[kind as usize]
    }

    pub(super) fn count(&self, kind: Kind) -> usize {
        self.line(kind).jobs.len()
    }

    pub(super) fn contains(&self, kind: Kind, offset: Offset) -> bool {
        self.line(kind).jobs.contains_key(&offset)
    }

    pub(super) fn bytes(&self) -> usize {
        let lines = self.lines.iter();
        lines
            .map(|it| it.jobs.bytes() + it.by_key.bytes() + it.turns.bytes() + it.turn_of.bytes())
            .sum()
    }

    fn load(&self, key: Key) -> u32 {
        let count = self.in_flight.get(&key).copied().unwrap_or_default();
        if key != Key::NONE && self.rules.limit.is_some_and(|limit| count >= limit) {
            AT_LIMIT
        } else if self.rules.fair {
            count
        } else {
            0
        }
    }

    pub(super) fn insert(&mut self, kind: Kind, offset: Offset, key: Key) {
        let load = self.load(key);
        let line = &mut self.lines[kind as usize];
        line.jobs.insert(offset, key);
        if self.rules.has_turns() {
            line.by_key.insert((key, offset), ());
            line.update(key, load, self.rules.fair, self.last_delivery);
        }
    }

    /// Removes a job if it is ready, which ends the turn of its key.
    pub(super) fn remove(&mut self, offset: Offset) -> Option<Kind> {
        let (kind, key) = Kind::ALL.into_iter().find_map(|kind| {
            let key = self.lines[kind as usize].jobs.remove(&offset)?;
            Some((kind, key))
        })?;

        let load = self.load(key);
        let line = &mut self.lines[kind as usize];
        line.by_key.remove(&(key, offset));
        line.leave(key);
        line.update(key, load, self.rules.fair, self.last_delivery);
        Some(kind)
    }

    /// Changes the number of a key's jobs in flight.
    pub(super) fn add_in_flight(&mut self, key: Key, change: i32) {
        if !self.rules.has_turns() {
            return;
        }
        let count = self.in_flight.entry(key).or_default();
        debug_assert!(
            count.checked_add_signed(change).is_some(),
            "a key counts each of its jobs in flight"
        );
        *count = count.saturating_add_signed(change);
        if *count == 0 {
            self.in_flight.remove(&key);
        }

        let load = self.load(key);
        for line in &mut self.lines {
            line.update(key, load, self.rules.fair, self.last_delivery);
        }
    }

    /// Returns the jobs of a kind by offset, with their keys.
    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = (&Offset, &Key)> {
        self.line(kind).jobs.iter()
    }

    /// Returns the job with the lowest offset, whatever its turn.
    pub(super) fn oldest(&self, kind: Kind) -> Option<Candidate> {
        let line = self.line(kind);
        let (&offset, &key) = line.jobs.first()?;
        Some(Candidate {
            offset,
            key,
            load: self.load(key),
            since: line.turn_of.get(&key).map_or(0, |turn| turn.since),
        })
    }

    /// Returns the next job of each key that is below its limit, in turn. Without turns, returns
    /// only the oldest job.
    pub(super) fn in_turn(&self, kind: Kind) -> impl Iterator<Item = Candidate> {
        let line = self.line(kind);
        let turns = line.turns.iter();
        turns
            .take_while(|(turn, _)| turn.load != AT_LIMIT)
            .filter_map(|(&Turn { load, since, .. }, &key)| {
                Some(Candidate {
                    offset: line.first_of(key)?,
                    key,
                    load,
                    since,
                })
            })
            .chain(self.oldest(kind).filter(|_| !self.rules.has_turns()))
    }

    /// Returns whether a job of this kind is ready, and its key is below its limit.
    pub(super) fn has(&self, kind: Kind) -> bool {
        self.count(kind) > 0 && self.in_turn(kind).next().is_some()
    }
}
