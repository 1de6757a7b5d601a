//! Computes the status of a `Subscription` as a pure function of a pass's outcome and the previous
//! status.

use crate::crd::subscription::{Subscription, SubscriptionStatus};
use crate::status::{updated, whole_seconds};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pubsub_core::wire::work::Blocked;
use std::time::Duration;

/// The name under which the brokers know a `Subscription`'s consumer group, and the tenant prefix
/// in that name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Group {
    /// The group's full name, including the tenant prefix.
    pub(super) name: String,
    /// The tenant prefix that the `Subscription`'s namespace had when the `Subscription` first
    /// configured this group.
    pub(super) prefix: String,
}

/// The minimum interval between status writes that change only counters, such as the number of
/// unfinished records.
const COUNTS_INTERVAL: Duration = Duration::from_secs(15);
/// If only the `lastObserved` time of a status has changed, the status is rewritten once the stored
/// time is this old.
const OBSERVATION_RENEWAL: Duration = Duration::from_secs(240);

/// The outcome of one reconciliation pass over a `Subscription`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum QueueState {
    /// The settings are applied, and the group's workers can take records.
    Taking(Progress),
    /// The settings are applied, but the group's workers get no records, because other members
    /// already read the topic as a consumer group. A group cannot use a topic in both ways at the
    /// same time.
    Polled(Progress),
    /// Manual intervention is needed. Holds a reason and a message.
    Refused(&'static str, String),
    /// The group's state on the brokers could not be determined. Holds the reason and the message
    /// for the `Ready` condition.
    Unknown(&'static str, String),
}

/// A group's progress in a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The group's name and tenant prefix, as the brokers know them.
    pub(super) group: Group,
    /// The topic's full name as the brokers know it, including any tenant prefix.
    pub(super) topic: String,
    /// The topic that receives permanently failed records.
    pub(super) dead_letter_topic: String,
    /// The group's lag, summed over the topic's partitions. `None` if the lag of any partition is
    /// unknown.
    pub(super) unfinished: Option<u64>,
    /// Whether delivery is paused.
    pub(super) paused: bool,
    /// What holds back jobs. The settings still match the spec, so this does not affect `Ready`.
    pub(super) blocked: Option<Blocked>,
    /// The brokers' warnings about the settings.
    pub(super) warnings: Vec<String>,
    /// Records in flight at workers.
    pub(super) out: u64,
    /// Records that are waiting for a retry.
    pub(super) retries: u64,
    /// Workers that are waiting for records.
    pub(super) waiting_workers: u64,
    /// The number of records that the group's filter skipped.
    pub(super) filtered: u64,
    /// The number of dead letters that this group skipped because they came from another group's
    /// failed jobs.
    pub(super) skipped_dead_letters: u64,
}

impl QueueState {
    fn verdict(&self) -> (&'static str, &'static str, String) {
        match self {
            Self::Taking(at) => (
                "True",
                "Ready",
                format!("{} consumes {} as declared", at.group.name, at.topic),
            ),
            Self::Polled(at) => (
                "False",
                "GroupPolls",
                format!(
                    "members of {} read {} in order, so workers of that group get no records: stop those members, or specify \
                     another group",
                    at.group.name, at.topic
                ),
            ),
            Self::Refused(reason, message) => ("False", reason, message.clone()),
            Self::Unknown(reason, message) => ("Unknown", reason, message.clone()),
        }
    }

    /// Returns whether the outcome is based on a response from the brokers.
    pub(super) fn is_observed(&self) -> bool {
        !matches!(self, Self::Unknown(..))
    }
}

/// Returns the status that the object should have.
pub(super) fn status(
    object: &Subscription,
    outcome: &QueueState,
    now: Timestamp,
) -> SubscriptionStatus {
    let before = object.status.clone().unwrap_or_default();
    let ready = updated(
        &before.conditions,
        "Ready",
        object.metadata.generation,
        outcome.verdict(),
        now,
    );
    let now = Time(whole_seconds(now));
    let known = match outcome {
        QueueState::Taking(at) | QueueState::Polled(at) => SubscriptionStatus {
            group: Some(at.group.name.clone()),
            group_prefix: Some(at.group.prefix.clone()).filter(|prefix| !prefix.is_empty()),
            topic_name: Some(at.topic.clone()),
            dead_letter_topic_name: Some(at.dead_letter_topic.clone()),
            unfinished: at.unfinished.map(count),
            paused: at.paused.then_some(true),
            blocked: at.blocked.as_ref().map(|by| by.cause.as_str().to_owned()),
            blocked_message: at.blocked.as_ref().map(|by| by.message.clone()),
            warnings: at.warnings.clone(),
            out: Some(count(at.out)),
            retries: Some(count(at.retries)),
            waiting_workers: Some(count(at.waiting_workers)),
            filtered: (at.filtered > 0).then(|| count(at.filtered)),
            skipped_dead_letters: (at.skipped_dead_letters > 0)
                .then(|| count(at.skipped_dead_letters)),
            ..SubscriptionStatus::default()
        },
        // An object is refused if, for example, its topic is gone or its group belongs to another
        // object. It then consumes nothing, so drop the counts. Keep the group's name, because the
        // brokers store the consumers' progress under that name.
        QueueState::Refused(..) => SubscriptionStatus {
            group: before.group.clone(),
            group_prefix: before.group_prefix.clone(),
            ..SubscriptionStatus::default()
        },
        // The group's current state is unknown, so keep the fields of the previous status. The
        // `Ready` condition shows that those fields are stale.
        QueueState::Unknown(..) => before.clone(),
    };
    SubscriptionStatus {
        observed_generation: object.metadata.generation,
        last_observed: if outcome.is_observed() {
            Some(now)
        } else {
            before.last_observed
        },
        conditions: vec![ready],
        ..known
    }
}

fn count(records: u64) -> i64 {
    i64::try_from(records).unwrap_or(i64::MAX)
}

/// Returns whether the object's existing status can be kept although this pass got no response from
/// the brokers. The status must describe the object's current generation, and the last observation
/// must be less than `age_max` old.
pub(super) fn still_holds(
    object: &Subscription,
    outcome: &QueueState,
    observed_ago: Option<Duration>,
    age_max: Duration,
) -> bool {
    let about = object
        .status
        .as_ref()
        .and_then(|status| status.observed_generation);
    let present = about.is_some() && about == object.metadata.generation;
    !outcome.is_observed() && present && observed_ago.is_some_and(|ago| ago < age_max)
}

/// Returns whether a status should be written now. Changes to the counts, to what blocks the queue
/// and to the observation time are frequent, and are written only periodically. Any other change is
/// written immediately, because a user may be waiting for it.
pub(super) fn is_due(
    before: Option<&SubscriptionStatus>,
    now: &SubscriptionStatus,
    written_ago: Option<Duration>,
) -> bool {
    let Some(before) = before else { return true };
    let counted = |status: &SubscriptionStatus| SubscriptionStatus {
        last_observed: None,
        ..status.clone()
    };
    let facts = |status: &SubscriptionStatus| SubscriptionStatus {
        unfinished: None,
        blocked: None,
        blocked_message: None,
        out: None,
        retries: None,
        waiting_workers: None,
        filtered: None,
        skipped_dead_letters: None,
        ..counted(status)
    };
    if facts(before) != facts(now) {
        return true;
    }
    let interval = if counted(before) == counted(now) {
        OBSERVATION_RENEWAL
    } else {
        COUNTS_INTERVAL
    };
    before != now && written_ago.is_none_or(|ago| ago >= interval)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fixtures::subscription;
    use serde_json::json;

    const SECOND: Duration = Duration::from_secs(1);

    fn progress() -> Progress {
        Progress {
            topic: "orders".to_owned(),
            unfinished: Some(7),
            out: 2,
            ..Progress::default()
        }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn ready(status: &SubscriptionStatus) -> (&str, &str, i64) {
        let ready = &status.conditions[0];
        (
            &ready.status,
            &ready.reason,
            ready.last_transition_time.0.as_second(),
        )
    }

    #[test]
    fn ready_is_true_only_as_observed_and_what_was_seen_last_stays_beside_unknown() {
        let mut object = subscription("mailers", 0, &json!({"topic": "orders"}));
        let seen = status(&object, &QueueState::Taking(progress()), at(10));
        assert_eq!(ready(&seen), ("True", "Ready", 10));
        assert_eq!(
            (seen.unfinished, seen.out, seen.retries),
            (Some(7), Some(2), Some(0))
        );
        object.status = Some(seen);
        let again = status(&object, &QueueState::Taking(progress()), at(20));
        assert_eq!(
            ready(&again),
            ("True", "Ready", 10),
            "it has been so since then"
        );
        let blind = status(
            &object,
            &QueueState::Unknown("BrokersUnreachable", "look".to_owned()),
            at(90),
        );
        assert_eq!(ready(&blind), ("Unknown", "BrokersUnreachable", 90));
        assert_eq!(
            (blind.unfinished, blind.last_observed),
            (Some(7), Some(Time(at(10))))
        );
        let missing = status(
            &object,
            &QueueState::Refused("TopicMissing", "make it".to_owned()),
            at(90),
        );
        assert_eq!(ready(&missing), ("False", "TopicMissing", 90));
        assert_eq!(
            (missing.unfinished, missing.topic_name),
            (None, None),
            "there is nothing to count"
        );
        assert_eq!(
            ready(&status(&object, &QueueState::Polled(progress()), at(90))).1,
            "GroupPolls"
        );
    }

    #[test]
    fn a_blocked_queue_shows_why_and_stays_ready() {
        let object = subscription("mailers", 0, &json!({"topic": "orders"}));
        let blocked = json!({"cause": "open_jobs", "partition": 0, "message": "it is full"});
        let outcome = QueueState::Taking(Progress {
            blocked: Some(serde_json::from_value(blocked).unwrap()),
            ..progress()
        });

        let seen = status(&object, &outcome, at(10));
        assert_eq!(ready(&seen), ("True", "Ready", 10));
        assert_eq!(
            (seen.blocked.as_deref(), seen.blocked_message.as_deref()),
            (Some("open_jobs"), Some("it is full"))
        );
    }

    #[test]
    fn a_status_holds_for_a_while_without_brokers_but_not_for_a_new_spec() {
        let mut object = subscription("mailers", 0, &json!({"topic": "orders"}));
        let away = QueueState::Unknown("BrokersUnreachable", String::new());
        let holds = |object: &Subscription, outcome: &QueueState, ago: Option<u32>| {
            still_holds(object, outcome, ago.map(|ago| ago * SECOND), 60 * SECOND)
        };
        assert!(!holds(&object, &away, Some(1)), "nothing was said yet");
        object.status = Some(status(&object, &QueueState::Taking(progress()), at(10)));
        assert!(holds(&object, &away, Some(59)) && !holds(&object, &away, Some(60)));
        assert!(
            !holds(&object, &away, None),
            "this operator has seen nothing"
        );
        assert!(
            !holds(&object, &QueueState::Taking(progress()), Some(1)),
            "there is something new"
        );
        object.metadata.generation = Some(2);
        assert!(!holds(&object, &away, Some(1)));
    }

    #[test]
    fn news_is_written_at_once_and_counts_now_and_then() {
        let object = subscription("mailers", 0, &json!({"topic": "orders"}));
        let said = |outcome: &QueueState, second| status(&object, outcome, at(second));
        let before = said(&QueueState::Taking(progress()), 10);
        let due =
            |now: &SubscriptionStatus, ago: u32| is_due(Some(&before), now, Some(ago * SECOND));
        let mut later = SubscriptionStatus {
            last_observed: Some(Time(at(20))),
            ..before.clone()
        };
        assert!(!due(&before, 1_000), "it says the same");
        assert!(!due(&later, 239) && due(&later, 240));
        later.out = Some(3);
        assert!(!due(&later, 14) && due(&later, 15));
        assert!(due(&said(&QueueState::Polled(progress()), 10), 0));
        assert!(is_due(None, &before, None));
    }
}
