//! The rules that a history must obey. The check is pure: the same history and final state give the
//! same violations.
//!
//! An acknowledged operation must have been applied, and a rejected operation must not have been
//! applied. An operation with an unknown outcome may have been applied, may be applied later, or
//! may never be applied. The check accepts all three cases.

mod changes;
mod groups;
mod records;
#[cfg(test)]
mod tests;
mod work;

use super::{Ending, History, Ms, PartitionEnding, Place, Publish, Span};
use serde::Serialize;
use std::collections::BTreeMap;

/// The properties that must hold. The ids in parentheses refer to `docs/internals/protocol.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Rule {
    /// An acknowledged record is at its offset, on every replica (R1).
    AcknowledgedIsKept,
    /// A rejected record is not stored anywhere.
    RefusedIsNotStored,
    /// Every stored record was published to the partition that stores it.
    NothingFromNowhere,
    /// A record is not duplicated in the log, unless its publisher retried the publish without a
    /// sequence number.
    StoredOnce,
    /// No two acknowledged records have the same offset (R3).
    OffsetGivenOnce,
    /// The records of one publish to one partition are stored contiguously, or not at all.
    BatchIsWhole,
    /// Replicas hold the same record at the same offset (R2). Their offsets start at 0 and have no
    /// gaps.
    ReplicasAreEqual,
    /// Every record that was read is in the final log: only committed records are read (R6).
    ReadIsCommitted,
    /// A reader gets the offset that it requested, and then consecutive offsets (R6).
    ReadInOrder,
    /// Records of one publisher are in the order in which it published them.
    PublisherOrder,
    /// A group's committed offset never falls below an acknowledged commit.
    PositionIsKept,
    /// A group's committed offset was committed by a member, and refers to an existing record.
    PositionIsReal,
    /// Every record up to a group's committed offset was delivered to one of its members (G2).
    GroupSkipsNothing,
    /// A record of a work queue counts as finished only if a worker finished it or it was
    /// dead-lettered.
    WorkEnds,
    /// A record is not delivered again after the broker has confirmed that a worker finished it
    /// (W1).
    FinishedStaysFinished,
    /// An acknowledged change of a topic persists until it is undone. A rejected change has no
    /// effect (M2).
    ChangeIsKept,
    /// Records of a deleted topic do not reappear in a new topic of the same name.
    DeletedIsGone,
    /// At most one broker claims to be the controller of an epoch (E1).
    OneController,
    /// The metadata that a process reports never reverts to an older version (M1).
    MetadataGoesForward,
    /// No broker reports a broken invariant or panics.
    NoAlarm,
    /// No write-ahead log exceeds its size limit, even while clients are reading.
    WriteAheadIsBounded,
    /// A process exits only when the test stops it.
    ProcessesLive,
    /// Once faults have ended, there is a controller, every partition has a leader, and all
    /// replicas are in sync (V1).
    Recovers,
    /// The cluster keeps serving requests while one broker is faulty or all brokers are slow.
    ServesDuringFault,
    /// Clients switch away from a faulty broker.
    ClientsFollow,
    /// Health reports and metrics identify the faulty broker and the cause.
    FaultIsNamed,
}

/// A rule, and how it was broken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Violation {
    pub rule: Rule,
    /// A description of the violation.
    pub what: String,
}

impl Violation {
    /// Creates a violation of `rule`.
    pub fn of(rule: Rule, what: impl Into<String>) -> Self {
        Self {
            rule,
            what: what.into(),
        }
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.what)
    }
}

/// Returns every broken rule.
pub fn check(history: &History, ending: &Ending) -> Vec<Violation> {
    let deletions = Deletions::of(history);
    let mut broken = history.noticed.clone();
    broken.extend(controllers(history));
    for (name, topic) in &ending.topics {
        for (partition, end) in &topic.partitions {
            let place = Place::of(name, *partition);
            broken.extend(replicas(&place, end));
            // Dead-letter topics are written by the brokers, so the history has no publishes for
            // them.
            if !name.ends_with(work::DEAD) {
                broken.extend(records::check(history, &deletions, &place, end.log()));
            }
        }
    }
    broken.extend(vanished(history, ending, &deletions));
    broken.extend(groups::check(history, ending));
    broken.extend(work::check(history, ending));
    broken.extend(changes::check(history, ending));
    broken
}

fn controllers(history: &History) -> Vec<Violation> {
    let mut of_epoch: BTreeMap<u64, u32> = BTreeMap::new();
    let mut broken = Vec::new();
    for (epoch, broker) in &history.claims {
        let first = *of_epoch.entry(*epoch).or_insert(*broker);
        if first != *broker {
            let what =
                format!("brokers {first} and {broker} both were controller of epoch {epoch}");
            broken.push(Violation::of(Rule::OneController, what));
        }
    }
    broken
}

/// The maximum number of differences reported for one pair of replicas.
const SHOWN_MAX: usize = 5;

fn replicas(place: &Place, end: &PartitionEnding) -> Vec<Violation> {
    let mut broken = Vec::new();
    let mut say = |what: String| broken.push(Violation::of(Rule::ReplicasAreEqual, what));
    let Some((first, log)) = end.logs.first_key_value() else {
        return broken;
    };
    for (broker, other) in &end.logs {
        let differing = log
            .iter()
            .zip(other)
            .filter(|(one, two)| one != two)
            .take(SHOWN_MAX);
        for (one, two) in differing {
            say(format!(
                "{place}: broker {first} holds {one:?}, broker {broker} holds {two:?}"
            ));
        }
        if log.len() != other.len() {
            say(format!(
                "{place}: broker {first} holds {} records, broker {broker} {}",
                log.len(),
                other.len()
            ));
        }
    }
    let gap = (0_u64..)
        .zip(log)
        .find(|(offset, record)| record.offset != *offset);
    if let Some((offset, record)) = gap {
        say(format!(
            "{place}: offset {} stands where {offset} should",
            record.offset
        ));
    }
    broken
}

/// Finds acknowledged records whose partition is missing from the final state. Ignores records
/// whose topic may have been deleted after the publish.
fn vanished(history: &History, ending: &Ending, deletions: &Deletions<'_>) -> Vec<Violation> {
    let there = |place: &Place| {
        ending
            .topics
            .get(&place.topic)
            .is_some_and(|topic| topic.partitions.contains_key(&place.partition))
    };
    let lost = |publish: &&Publish| {
        publish.outcome.acked().is_some()
            && deletions.fate(publish) == Fate::Kept
            && !there(&publish.place)
    };
    let mut counts: BTreeMap<&Place, usize> = BTreeMap::new();
    for publish in history.publishes.iter().filter(lost) {
        *counts.entry(&publish.place).or_default() += publish.values.len();
    }
    let say = |(place, count): (&Place, usize)| {
        let what =
            format!("{count} acknowledged records of {place}, which is not there in the end");
        Violation::of(Rule::AcknowledgedIsKept, what)
    };
    counts.into_iter().map(say).collect()
}

/// Whether an acknowledged record must be present in the final state, given the deletions of its
/// topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// The record must be present, because the topic was not deleted after the publish.
    Kept,
    /// The record must be absent, because the topic was deleted after the publish.
    Gone,
    /// The record may be present or absent, because it is unknown whether the topic was deleted
    /// after the publish.
    Open,
}

/// The topic deletions of a history, excluding rejected ones.
struct Deletions<'a> {
    of_topic: BTreeMap<&'a str, Vec<(Span, bool)>>,
}

impl<'a> Deletions<'a> {
    fn of(history: &'a History) -> Self {
        let mut of_topic: BTreeMap<&str, Vec<(Span, bool)>> = BTreeMap::new();
        for change in history
            .changes
            .iter()
            .filter(|change| change.change == super::Change::Delete)
        {
            let (span, certain) = match &change.outcome {
                super::Outcome::Refused(_) => continue,
                super::Outcome::Acked(()) => (change.span, true),
                // The deletion may take effect at any time after it began.
                super::Outcome::Unknown(_) => (
                    Span {
                        began: change.span.began,
                        ended: Ms::MAX,
                    },
                    false,
                ),
            };
            of_topic
                .entry(&change.topic)
                .or_default()
                .push((span, certain));
        }
        Self { of_topic }
    }

    /// Returns whether a topic of that name was, or may have been, deleted.
    fn any(&self, topic: &str) -> bool {
        self.of_topic.contains_key(topic)
    }

    fn fate(&self, publish: &Publish) -> Fate {
        let Some(deletions) = self.of_topic.get(publish.place.topic.as_str()) else {
            return Fate::Kept;
        };
        if deletions
            .iter()
            .all(|(span, certain)| *certain && span.before(&publish.span))
        {
            Fate::Kept
        } else if deletions
            .iter()
            .any(|(span, certain)| *certain && publish.span.before(span))
        {
            Fate::Gone
        } else {
            Fate::Open
        }
    }
}
