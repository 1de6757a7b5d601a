//! Computes the status of a `Topic` object. The status is a pure function of the brokers' observed
//! state, the outcome of the reconciliation, and the previous status.
//!
//! The `Ready` condition is `True` only if the topic was observed to be ready. It becomes `Unknown`
//! after a minute without an observation. A response from a broker that knows of no controller does
//! not count as an observation, because it may be arbitrarily stale.
//!
//! All conditions are present from the first write, so that `kubectl wait` never finds the list
//! missing. A condition's transition time changes only when its status changes, but its message is
//! always updated.
//!
//! If no operator is running, nothing changes `Ready` to `Unknown`. So that users can detect a
//! stale status, the status also has the time of the last observation. That time is renewed
//! periodically even if nothing else changes.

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

/// The outcome of one pass over an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The topic matches the spec.
    Settled,
    /// A change was requested, but the brokers do not report it yet.
    Pending(String),
    /// The topic needs a change, but the change is not applied because the object is paused.
    Paused(String),
    /// The object may not create or own the topic that it declares.
    Refused(Objection, String),
    /// The topic needs a change that cannot be applied until the given obstacle is removed.
    Waiting(Obstacle, String),
    /// The brokers refused a change.
    Rejected(String),
    /// Brokers respond, but there is no controller. Changes have to wait, and responses may be
    /// stale.
    NoController(String),
    /// No broker responds.
    Unreachable(String),
    /// The object is being deleted, and its topic is still there.
    Deleting(String),
    /// The object is being deleted, but its topic holds records and the policy protects them.
    NotEmpty(String),
    /// No operator manages the object any more.
    Abandoned(String),
}

/// The inputs from which a status is computed.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// The object, with its previous status.
    pub topic: &'a Topic,
    /// The brokers' state as last observed in this pass, or `None` if no broker responded. The
    /// state is treated as current only if the responding broker knew of a controller.
    pub observed: Option<&'a Observed>,
    /// The outcome of the pass.
    pub outcome: &'a Outcome,
    /// The status of the consumer groups that read the topic, or `None` if it is unknown. If the
    /// topic is known to have no groups, this is `Some` with a `count` of zero.
    pub groups: Option<&'a GroupsStatus>,
    /// The time of this reconciliation pass.
    pub now: Timestamp,
}

/// Returns the status that the object should have.
pub fn status(seen: &Seen<'_>) -> TopicStatus {
    let before = seen.topic.status.clone().unwrap_or_default();
    let generation = seen.topic.metadata.generation;

    let verdicts = conditions::judge(seen);
    let condition = |(type_, verdict): (&str, conditions::Verdict)| {
        let fields = (verdict.status, verdict.reason, verdict.message);
        updated(&before.conditions, type_, generation, fields, seen.now)
    };
    let conditions = TYPES.into_iter().zip(verdicts).map(condition).collect();

    // Use the observation only if the responding broker knew of a controller, because it may
    // otherwise be stale. `current` is `None` if there is no usable observation, and `Some(None)`
    // if the topic was observed not to exist.
    let observed = seen.observed.filter(|observed| observed.controller);
    let current = observed.map(|observed| &observed.topic);
    let mut status = match (current, seen.outcome) {
        // The topic does not belong to this object, so the status does not describe it.
        (_, Outcome::Refused(Objection::NameConflict | Objection::ExistsUnmanaged, _)) => {
            TopicStatus::default()
        }
        (Some(Some(topic)), _) => topic::described(topic),
        // The topic does not exist. Keep the previous topic id and cluster id, so that the operator
        // can later recognize a newly created topic as the replacement of a lost topic.
        (Some(None), _) => TopicStatus {
            topic_id: before.topic_id.clone(),
            cluster_id: before.cluster_id.clone(),
            ..TopicStatus::default()
        },
        // The brokers' current state is unknown, so keep the fields of the previous status. The
        // conditions, which are updated below, show that those fields are stale.
        (None, _) => before.clone(),
    };

    // Groups are shown only if the status describes a topic.
    if status.partition_count.is_some() {
        status.groups = match seen.groups {
            Some(groups) => Some(groups.clone()).filter(|groups| groups.count > 0),
            None => before.groups,
        };
    }

    // If the status has a topic id, keep the id of the cluster that held that topic, even if a
    // different cluster responds now.
    let remembered = status.cluster_id.filter(|_| status.topic_id.is_some());
    let responding = seen
        .observed
        .and_then(|observed| observed.cluster_id.clone());
    status.cluster_id = remembered.or(responding).or(before.cluster_id);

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

/// Builds a condition from a status, reason and message. If `before` has a condition of the same
/// type with the same status, its transition time is kept. Otherwise the transition time is `now`.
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
        // Kubernetes stores whole seconds. With more precision, every pass would compute a time
        // that differs from the stored one.
        last_transition_time: same.map_or_else(
            || Time(whole_seconds(now)),
            |old| old.last_transition_time.clone(),
        ),
    }
}

/// Truncates a time to whole seconds, as Kubernetes stores it.
pub(crate) fn whole_seconds(at: Timestamp) -> Timestamp {
    Timestamp::from_second(at.as_second()).unwrap_or(at)
}

/// How a status differs from the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Differs {
    /// The statuses are equal.
    None,
    /// Only the time of the last observation differs. Such a change is written to Kubernetes only
    /// rarely.
    Observation,
    /// Only counters differ, such as high watermarks and lag. They change with every record, so
    /// they are written to Kubernetes only periodically.
    Counters,
    /// Fields other than counters and the observation time differ. A user may be waiting for such a
    /// change, so it is written immediately.
    Facts,
}

/// Returns how the new status `now` differs from the previous status `before`.
pub fn compare(before: Option<&TopicStatus>, now: &TopicStatus) -> Differs {
    let Some(before) = before else {
        return Differs::Facts;
    };
    if before == now {
        return Differs::None;
    }

    let at_old_time = TopicStatus {
        last_observed: before.last_observed.clone(),
        ..now.clone()
    };
    if *before == at_old_time {
        return Differs::Observation;
    }

    if without_counters(before) == without_counters(now) {
        Differs::Counters
    } else {
        Differs::Facts
    }
}

/// Returns whether the `last_observed` time in the status must be renewed. It must be renewed if it
/// is missing or at least `age` old. It must also be renewed if it is at least `age` in the future,
/// which a wrong clock can cause.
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

/// Returns whether an object's existing status can be kept although this pass could not observe the
/// brokers. The status must describe the object's current generation, and the last observation must
/// be more recent than `age_max`.
pub fn still_holds(
    topic: &Topic,
    outcome: &Outcome,
    observed_ago: Option<Duration>,
    age_max: Duration,
) -> bool {
    // Treat a missing controller like unreachable brokers, and keep the existing status. A normal
    // controller election ends long before `age_max`, so it never changes the status.
    let nothing_seen = matches!(outcome, Outcome::Unreachable(_) | Outcome::NoController(_));

    let status = topic.status.as_ref();
    let generation = status.and_then(|status| status.observed_generation);
    let is_current = generation.is_some() && generation == topic.metadata.generation;
    let is_recent = observed_ago.is_some_and(|ago| ago < age_max);

    nothing_seen && is_current && is_recent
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
