//! Kafka's share groups (KIP-932), which are work queues with registered members.
//!
//! Membership decides nothing about deliveries: every member is assigned every partition, and the
//! queue gives each job to one consumer. The coordinator keeps members only to remember their
//! subscriptions, to describe them, and to know whether the group is in use.

pub mod session;

use super::{Profile, State, Summary};
use crate::group::work::{Begin, DeadLetters, Settings, SettingsChange};
use crate::ids::{ConsumerId, Offset, TopicId};
use crate::selector::Selector;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The protocol type and the group type of a share group.
pub const SHARE: &str = "share";
/// The name of Kafka's only assignor for share groups.
pub const ASSIGNOR: &str = "simple";
/// Kafka's default for `share.session.timeout.ms`.
pub const SESSION_MS: u64 = 45_000;
/// Kafka's default for `share.heartbeat.interval.ms`.
pub const HEARTBEAT_MS: i32 = 5_000;
/// Kafka's default for `share.record.lock.duration.ms`.
pub const LOCK_MS_DEFAULT: u64 = 30_000;
/// Kafka's default for `share.delivery.count.limit`.
pub const ATTEMPTS_DEFAULT: u32 = 5;

/// A request about a share group. All of them are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Renews a member's session. With a subscription, also admits an unknown member.
    Heartbeat(Profile, Option<Subscription>),
    Leave(ConsumerId),
    /// Creates the queues that have no settings yet. Each topic may have the start offsets of its
    /// partitions, which are sent only after [`ShareReply::Unstarted`] has listed it.
    Start(Vec<(TopicId, Option<Vec<Offset>>)>),
    /// Changes the settings of all present and future queues of the group.
    Configure(Box<SettingsChange>),
    /// Deletes the queues of topics, with their offsets and settings.
    DeleteQueues(BTreeSet<TopicId>),
    Describe,
}

/// The result of an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShareReply {
    /// The response to `Heartbeat`.
    Member(Member),
    /// The response to `Start`: the topics whose queues could not be created yet, and how many
    /// milliseconds ago they start. Without that duration, they start at their end offsets.
    Unstarted(BTreeSet<TopicId>, Option<i64>),
    /// The response to `Describe`.
    Described(Description),
    Done,
}

/// The topics that a member subscribes to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    pub names: BTreeSet<String>,
    /// The names that had no topic when the member subscribed. Such a topic starts at its first
    /// record, so that none is skipped because the topic was discovered late.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missing: BTreeSet<String>,
}

/// A member, as the coordinator's log stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub profile: Profile,
    /// The group's epoch when the member last changed.
    pub epoch: i32,
    pub subscription: Subscription,
}

/// A share group's members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// Increases with each change of the members.
    pub epoch: i32,
    pub members: Vec<Member>,
}

impl Summary {
    /// Returns the entry of a share group in a list of groups. Unlike other groups, a share group
    /// has one even without members, and then `has_subscribers` is false.
    pub fn of_share_group(has_members: bool) -> Self {
        Self {
            kind: SHARE.to_owned(),
            protocol: ASSIGNOR.to_owned(),
            state: State::Stable,
            has_subscribers: has_members,
            members_assign: false,
        }
    }

    /// Returns whether this is the entry of a share group.
    pub fn is_share_group(&self) -> bool {
        self.kind == SHARE && !self.members_assign
    }
}

/// Returns the selector whose default settings are the group's Kafka configuration.
pub fn all_topics() -> Selector {
    "*".parse().expect("a valid pattern")
}

/// Returns whether Kafka's admin tools could store the same defaults for a selector.
pub fn is_configuration(selector: &Selector, defaults: &SettingsChange) -> bool {
    let known_to_kafka = SettingsChange {
        begin: defaults.begin.clone(),
        ack_wait_ms: defaults.ack_wait_ms,
        max_attempts: defaults.max_attempts,
        dead_letter_topic: defaults.dead_letter_topic.clone(),
        dead_letter_principal: defaults.dead_letter_principal.clone(),
        ..SettingsChange::default()
    };
    *selector == all_topics() && *defaults == known_to_kafka
}

/// Returns a group's Kafka configuration, given its stored selectors.
pub fn configuration(selectors: Vec<(Selector, SettingsChange)>) -> SettingsChange {
    let all = all_topics();
    let found = selectors.into_iter().find(|(selector, _)| *selector == all);
    found.map(|(_, defaults)| defaults).unwrap_or_default()
}

/// Returns the Kafka configuration to report for a group: what all its `queues` use, or else what
/// is `configured` for new queues. A configured start comes first, because it never changes a queue
/// that exists.
pub fn in_effect(configured: SettingsChange, queues: &[&Settings]) -> SettingsChange {
    let all_from_start = common(queues, |it| it.from_end) == Some(false);
    let begin = all_from_start.then_some(Begin::Earliest);
    let dead_letter_topic = common(queues, |it| it.dead_letter_topic.clone())
        .map(|name| name.map_or(DeadLetters::Usual, DeadLetters::Named));
    SettingsChange {
        begin: configured.begin.or(begin),
        dead_letter_topic: dead_letter_topic.or(configured.dead_letter_topic),
        ack_wait_ms: common(queues, |it| it.ack_wait_ms).or(configured.ack_wait_ms),
        max_attempts: common(queues, |it| it.max_attempts).or(configured.max_attempts),
        ..SettingsChange::default()
    }
}

/// Returns a setting's value, unless the queues differ in it or there are none.
fn common<T: PartialEq>(queues: &[&Settings], value: impl Fn(&Settings) -> T) -> Option<T> {
    let mut values = queues.iter().copied().map(value);
    let first = values.next()?;
    values.all(|other| other == first).then_some(first)
}

/// Returns the settings of a queue that a share consumer creates: Kafka's behavior, except where
/// the group's configuration differs.
pub fn queue_settings(configuration: &SettingsChange, begin: Begin) -> SettingsChange {
    SettingsChange {
        begin: Some(begin),
        ack_wait_ms: configuration.ack_wait_ms.or(Some(LOCK_MS_DEFAULT)),
        max_attempts: configuration.max_attempts.or(Some(ATTEMPTS_DEFAULT)),
        ordered: configuration.ordered.or(Some(false)),
        backoff_initial_ms: configuration.backoff_initial_ms.or(Some(0)),
        dead_letters: configuration.dead_letters,
        ..SettingsChange::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_queue_skips_the_dead_letters_of_other_groups() {
        let change = queue_settings(&SettingsChange::default(), Begin::Earliest);
        assert!(Settings::default().changed(change).dead_letters.is_own());
    }

    #[test]
    fn a_setting_is_reported_from_the_queues_unless_they_differ() {
        let configured = SettingsChange {
            max_attempts: Some(3),
            ack_wait_ms: Some(5_000),
            ..SettingsChange::default()
        };
        let queue = |max_attempts| Settings {
            max_attempts,
            ack_wait_ms: 20_000,
            ..Settings::default()
        };
        let report = |queues: &[&Settings]| {
            let reported = in_effect(configured.clone(), queues);
            (reported.max_attempts, reported.ack_wait_ms, reported.begin)
        };

        assert_eq!(report(&[]), (Some(3), Some(5_000), None));
        let of_one = (Some(7), Some(20_000), Some(Begin::Earliest));
        assert_eq!(report(&[&queue(7)]), of_one);
        let of_two = (Some(3), Some(20_000), Some(Begin::Earliest));
        assert_eq!(report(&[&queue(7), &queue(8)]), of_two);
    }
}
