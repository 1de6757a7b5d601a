//! What an object's status says: a pure function of what was seen, of what came of this pass, and of the status before.
//!
//! `Ready` is never a guess. It is `True` only as observed, and `Unknown` once nothing was observed for
//! a minute. What a broker says that knows no controller is no observation: it is the last it heard, however long ago.
//! All conditions are there from the first write on, so that a waiting `kubectl` never meets an
//! absent list; a condition's time moves only when its status flips, while its message is always the newest.
//!
//! Nobody says `Unknown` where no operator runs. So the status also says when it was observed, and that is renewed now and
//! then though nothing else changes.

mod conditions;
mod topic;

pub(crate) use conditions::objection;

use crate::crd::{GroupsStatus, Topic, TopicStatus};
use crate::plan::{Objection, Observed, Obstacle};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use std::time::Duration;

/// The types of all conditions, in the order in which they are written.
pub const TYPES: [&str; 7] = [
    "Accepted",
    "Programmed",
    "Available",
    "Replicated",
    "Ready",
    "Reconciling",
    "Stalled",
];

/// What came of one pass over an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The brokers have what is declared.
    Settled,
    /// Something was asked of the brokers, and they don't report it yet.
    Pending(String),
    /// The object is paused, and something would be to be done.
    Paused(String),
    /// The object can't have the topic.
    Refused(Objection, String),
    /// Nothing can be done for now.
    Waiting(Obstacle, String),
    /// The brokers refused a change.
    Rejected(String),
    /// Brokers answer, but none of them controls the cluster: changes wait, and what they say may be old.
    NoController(String),
    /// No broker answers.
    Unreachable(String),
    /// The object is being deleted, and its topic is still there.
    Deleting(String),
    /// The object is being deleted, but its topic holds records and the policy protects them.
    NotEmpty(String),
    /// No operator looks after the object from now on.
    Abandoned(String),
}

/// What a status is made from.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// The object; its status is the one before.
    pub topic: &'a Topic,
    /// What the brokers said last in this pass; `None` if no broker answered. Counts only if they know a controller.
    pub observed: Option<&'a Observed>,
    /// What came of the pass.
    pub outcome: &'a Outcome,
    /// The groups that read the topic, if known; a count of zero if it is known that there are none.
    pub groups: Option<&'a GroupsStatus>,
    /// Time of the pass.
    pub now: Timestamp,
}

/// Returns the status that the object should have.
pub fn status(seen: &Seen<'_>) -> TopicStatus {
    let before = seen.topic.status.clone().unwrap_or_default();
    let generation = seen.topic.metadata.generation;
    let verdicts = conditions::judge(seen);
    let condition = |(type_, verdict): (&str, conditions::Verdict)| {
        updated(
            &before.conditions,
            type_,
            generation,
            (verdict.status, verdict.reason, verdict.message),
            seen.now,
        )
    };
    let conditions = TYPES.into_iter().zip(verdicts).map(condition).collect();
    let current = seen
        .observed
        .filter(|observed| observed.controller)
        .map(|observed| &observed.topic);
    let mut status = match (current, seen.outcome) {
        // The topic is another object's: its figures are not this one's.
        (_, Outcome::Refused(Objection::NameConflict | Objection::ExistsUnmanaged, _)) => {
            TopicStatus::default()
        }
        (Some(Some(topic)), _) => topic::described(topic),
        // Without what is remembered of a topic that was lost, the next one would pass for the first.
        (Some(None), _) => TopicStatus {
            topic_id: before.topic_id.clone(),
            cluster_id: before.cluster_id.clone(),
            ..TopicStatus::default()
        },
        // What was seen last is better than nothing; the conditions say that it is old.
        (None, _) => before.clone(),
    };
    if status.partition_count.is_some() {
        status.groups = match seen.groups {
            Some(groups) => Some(groups.clone()).filter(|groups| groups.count > 0),
            None => before.groups,
        };
    }
    // A topic that is only remembered keeps the cluster that it was in, also when another one answers by now.
    let remembered = status.cluster_id.filter(|_| status.topic_id.is_some());
    let answering = seen
        .observed
        .and_then(|observed| observed.cluster_id.clone());
    status.cluster_id = remembered.or(answering).or(before.cluster_id);
    status.topic_name = Some(seen.topic.topic_name().to_owned());
    status.observed_generation = generation;
    status.last_observed = if current.is_some() {
        Some(Time(whole_seconds(seen.now)))
    } else {
        before.last_observed
    };
    status.conditions = conditions;
    status
}

/// Returns a condition with a status, reason and message. It keeps its time from `before` unless its status has changed.
pub(crate) fn updated(
    before: &[Condition],
    type_: &str,
    generation: Option<i64>,
    (status, reason, message): (&str, &str, String),
    now: Timestamp,
) -> Condition {
    let same = before
        .iter()
        .find(|old| old.type_ == type_ && old.status == status);
    Condition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        observed_generation: generation,
        // Kubernetes keeps whole seconds; with more, each pass would find another time than is stored.
        last_transition_time: same.map_or_else(
            || Time(whole_seconds(now)),
            |old| old.last_transition_time.clone(),
        ),
    }
}

/// Returns a time as Kubernetes keeps it.
pub(crate) fn whole_seconds(at: Timestamp) -> Timestamp {
    Timestamp::from_second(at.as_second()).unwrap_or(at)
}

/// How a status differs from the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Differs {
    /// Not at all.
    None,
    /// Only in when the brokers were last seen; it is renewed seldom.
    Observation,
    /// In counters that move with every record; they are written now and then.
    Counters,
    /// In what somebody may be waiting for.
    Facts,
}

/// Compares two statuses.
pub fn compare(before: Option<&TopicStatus>, now: &TopicStatus) -> Differs {
    let Some(before) = before else {
        return Differs::Facts;
    };
    if before == now {
        return Differs::None;
    }
    if *before
        == (TopicStatus {
            last_observed: before.last_observed.clone(),
            ..now.clone()
        })
    {
        return Differs::Observation;
    }
    if without_counters(before) == without_counters(now) {
        Differs::Counters
    } else {
        Differs::Facts
    }
}

/// Returns whether the time of the observation is to be renewed that is written with an object: there is none, or it is `age`
/// old, or that far ahead because of a clock that was wrong.
pub fn is_overdue(before: Option<&TopicStatus>, now: Timestamp, age: Duration) -> bool {
    let written = before.and_then(|before| before.last_observed.as_ref());
    written.is_none_or(|written| now.duration_since(written.0).unsigned_abs() >= age)
}

fn without_counters(status: &TopicStatus) -> TopicStatus {
    let mut status = status.clone();
    status.last_observed = None;
    status.groups = None;
    for partition in &mut status.partitions {
        partition.high_watermark = None;
    }
    status
}

/// Returns whether the status of an object still holds although this pass observed nothing: it is about the present spec, and
/// was observed no longer ago than `age_max`.
pub fn still_holds(
    topic: &Topic,
    outcome: &Outcome,
    observed_ago: Option<Duration>,
    age_max: Duration,
) -> bool {
    // An ordinary election is over long before what was observed is too old.
    let nothing_seen = matches!(outcome, Outcome::Unreachable(_) | Outcome::NoController(_));
    let about = topic
        .status
        .as_ref()
        .and_then(|status| status.observed_generation);
    let present = about.is_some() && about == topic.metadata.generation;
    nothing_seen && present && observed_ago.is_some_and(|ago| ago < age_max)
}

/// Returns the status of a condition, if it is there.
pub fn condition<'a>(status: &'a TopicStatus, type_: &str) -> Option<&'a str> {
    status
        .conditions
        .iter()
        .find(|condition| condition.type_ == type_)
        .map(|found| found.status.as_str())
}

#[cfg(test)]
mod tests;
