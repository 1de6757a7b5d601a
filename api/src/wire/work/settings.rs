//! A group's settings for a work queue, and the queue's record counts.

use super::{BeginAt, Blocked, DeadLetterMode};
use crate::access::{DEAD_LETTERS, Identity};
use crate::limits::{
    self, WORK_ACK_WAIT_MS_DEFAULT, WORK_ATTEMPTS_DEFAULT, WORK_RATE_PERIOD_MS_DEFAULT,
};
use crate::selector::Selector;
use crate::work::Condition;
use crate::work::backoff::{Backoff, Multiplier};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::ops::RangeInclusive;

/// Body of `PATCH /groups/{group}`: a group's settings for one topic. Omitted settings keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = GroupSettingsRequest))]
#[non_exhaustive]
pub struct WorkSettings {
    /// The topic, or names and patterns such as `orders.*`. Their settings apply to the topics that match now, and are stored for those that match later.
    pub topic: String,
    /// With names and patterns: only store the settings, for topics on which the group has none yet. Those topics start at their beginning.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub defaults_only: bool,
    /// A record is dead-lettered after this many failed attempts, at most 1000; 0 means no limit; default 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// A record is redelivered unless it is acknowledged or renewed within this time: 1000 to 43200000 ms; default 30000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_wait_ms: Option<u64>,
    /// The dead-letter topic. An empty string selects the default, `<topic>.dead`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<String>,
    /// Sets `retention_ms` of the dead-letter topic, and creates that topic if necessary; 0 means no limit. Requires `manage` on that topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_retention_ms: Option<u64>,
    /// With `dead_letter_topic`: whose grants authorize the dead letters; default the caller. Only an administrator may name another principal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub dead_letter_principal: Option<Identity>,
    /// Whether records with the same key are processed one at a time, in order; default true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordered: Option<bool>,
    /// Whether keys take turns, so that one key's backlog does not delay the others; default false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fair: Option<bool>,
    /// Without `ordered`: the most records of one key and partition that may be in flight; default 0, which means no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_in_flight_per_key: Option<u32>,
    /// Only records that match all conditions are delivered; the others count as acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<Vec<Condition>>,
    /// Where a group without committed offsets starts: `earliest`, or `latest` for what is published from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<BeginAt>,
    /// Instead of `from`: how far back the new queues of Kafka share consumers start, such as `PT1H`. Only for the topic `*` with `defaults_only`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_duration: Option<String>,
    /// When reading a dead-letter topic: receive only records that failed in this group (`own`, default), or those of `all` groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<DeadLetterMode>,
    /// While true, no records are delivered. Records in flight can still be acknowledged. Default false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// The most records that may be in flight, over all workers and partitions; default 0, which means 10000 per partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u32>,
    /// The delay after the first failed attempt, 0 to 86400000 ms; default 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_initial_ms: Option<u64>,
    /// Each further failure multiplies the delay by this number, 1 to 100; default 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<f64>))]
    pub backoff_multiplier: Option<Multiplier>,
    /// The longest delay, 0 to 86400000 ms; default 600000. It also limits the first delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_max_ms: Option<u64>,
    /// Each backoff delay is shortened by a random part of up to this percentage, 0 to 100; default 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_jitter_percent: Option<u32>,
    /// Deliveries per `rate_period_ms`, over all workers and partitions, at most 1000000; default 0, which means no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<u32>,
    /// The period of `rate_limit`, 1 to 86400000 ms; default 1000. Deliveries are spread evenly over it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_period_ms: Option<u64>,
}

/// The feature level of work queues. Every broker that has them knows the settings of this level.
const FIRST_LEVEL: u16 = 7;
/// Below this level, a broker may read a `max_attempts` of 0 as a single attempt.
const UNLIMITED_ATTEMPTS_LEVEL: u16 = 10;

/// Derives what is the same for all plain settings, which have one name and type in [`WorkSettings`]
/// and [`WorkStatus`]. Their defaults are those of [`WorkStatus::idle`].
macro_rules! plain_settings {
    ($($name:ident: level $level:literal $(, $range:expr)?;)*) => {
        impl WorkSettings {
            /// The highest feature level that a setting needs.
            #[doc(hidden)]
            pub fn newest_level() -> u16 {
                FIRST_LEVEL $(.max($level))*
            }

            /// Clears the settings that were added after version 0.2.0, if they have their default
            /// values. An older broker would reject a setting that it does not know.
            #[must_use]
            pub fn without_new_defaults(mut self) -> Self {
                let default = WorkStatus::idle(String::new());
                $(self.$name.take_if(|it| $level > FIRST_LEVEL && *it == default.$name);)*
                self
            }

            /// Adds the default of each omitted plain setting for which `found` has another value.
            #[doc(hidden)]
            pub fn reset_omitted(&mut self, found: &WorkStatus) {
                let default = WorkStatus::idle(String::new());
                $(if found.$name != default.$name {
                    self.$name.get_or_insert(default.$name);
                })*
            }

            /// Returns the name and feature level of each plain setting that is not its default.
            #[doc(hidden)]
            pub fn levels(&self) -> Vec<(&'static str, u16)> {
                let default = WorkStatus::idle(String::new());
                let mut levels = Vec::new();
                $(if self.$name.is_some_and(|it| it != default.$name) {
                    levels.push((stringify!($name), $level));
                })*
                if self.max_attempts == Some(0) {
                    levels.push(("max_attempts=0", UNLIMITED_ATTEMPTS_LEVEL));
                }
                levels
            }

            /// Returns the name, value and valid range of each bounded number.
            #[doc(hidden)]
            pub fn numbers(&self) -> Vec<(&'static str, Option<u64>, RangeInclusive<u64>)> {
                vec![$($((stringify!($name), self.$name.map(u64::from), $range),)?)*]
            }

            fn plain_of(work: &WorkStatus) -> Self {
                Self { $($name: Some(work.$name),)* ..Self::default() }
            }
        }
    };
}

plain_settings! {
    max_attempts: level 7, 0..=limits::WORK_ATTEMPTS_MAX.into();
    ack_wait_ms: level 7, limits::WORK_ACK_WAIT_MS.0..=limits::WORK_ACK_WAIT_MS.1;
    ordered: level 7;
    dead_letters: level 8;
    paused: level 8;
    max_in_flight: level 8;
    backoff_initial_ms: level 8, 0..=limits::WORK_BACKOFF_MS_MAX;
    backoff_multiplier: level 8;
    backoff_max_ms: level 8, 0..=limits::WORK_BACKOFF_MS_MAX;
    backoff_jitter_percent: level 9, 0..=100;
    rate_limit: level 9, 0..=limits::WORK_RATE_LIMIT_MAX.into();
    rate_period_ms: level 9, 1..=limits::WORK_RATE_PERIOD_MS_MAX;
    fair: level 10;
    max_in_flight_per_key: level 10;
}

impl WorkSettings {
    /// Returns whether the change names a setting that can skip jobs or delete dead letters, and so deserves a preview.
    pub fn may_lose_records(&self) -> bool {
        self.filter
            .as_ref()
            .is_some_and(|filter| !filter.is_empty())
            || self.dead_letters.is_some_and(|mode| mode.is_own())
            || self.dead_letter_retention_ms.is_some()
    }

    /// Returns a request that changes none of the work queue settings for `topic`.
    pub fn new(topic: impl Into<String>) -> Self {
        Self {
            topic: topic.into(),
            ..Self::default()
        }
    }
}

/// A selector that a group has stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SelectorStatus {
    /// The names and patterns, such as `urgent,orders.*`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub topics: Selector,
    /// The settings that were set for the selector. A matching topic gets them before its first job is delivered.
    /// The fields are those of `PATCH /groups/{group}`.
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    pub defaults: Map<String, Value>,
}

impl SelectorStatus {
    /// Describes a stored selector.
    pub fn new(topics: Selector, settings: &WorkSettings) -> Self {
        let mut defaults = match serde_json::to_value(settings) {
            Ok(Value::Object(fields)) => fields,
            _ => Map::new(),
        };
        defaults.remove("topic");
        Self { topics, defaults }
    }

    /// Returns the request that sets these defaults.
    ///
    /// # Errors
    /// Fails if the defaults include a setting of a later release.
    pub fn settings(&self) -> Result<WorkSettings, serde_json::Error> {
        let mut fields = self.defaults.clone();
        fields.insert("topic".to_owned(), self.topics.to_string().into());
        serde_json::from_value(fields.into())
    }
}

/// A group's settings for one topic, and the state of its records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = GroupWork))]
#[non_exhaustive]
pub struct WorkStatus {
    /// The topic.
    pub topic: String,
    /// A record is dead-lettered after this many failed attempts; 0 means no limit.
    pub max_attempts: u32,
    /// A record is redelivered unless it is acknowledged or renewed within this time, in ms.
    pub ack_wait_ms: u64,
    /// The dead-letter topic.
    pub dead_letter_topic: String,
    /// The dead-letter topic's current `retention_ms`; 0 means no limit. Omitted if the caller may not see that topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_retention_ms: Option<u64>,
    /// Who chose the dead-letter topic, and whose grants therefore authorize the dead letters. Only administrators are shown this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub dead_letter_principal: Option<Identity>,
    /// Why records cannot be written to the dead-letter topic now. They stay unacknowledged until the write succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_error: Option<String>,
    /// Whether records with the same key are processed one at a time, in order.
    pub ordered: bool,
    /// Whether keys take turns.
    #[serde(default)]
    pub fair: bool,
    /// The most records of one key and partition that may be in flight; 0 means no limit.
    #[serde(default)]
    pub max_in_flight_per_key: u32,
    /// Which records are delivered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filter: Vec<Condition>,
    /// Where the group started.
    pub from: BeginAt,
    /// When reading a dead-letter topic: whether the group receives only its `own` failed records, or those of `all` groups.
    #[serde(default)]
    pub dead_letters: DeadLetterMode,
    /// Whether delivery is paused.
    #[serde(default)]
    pub paused: bool,
    /// The most records that may be in flight; 0 means no limit.
    #[serde(default)]
    pub max_in_flight: u32,
    /// The delay after the first failed attempt, in ms.
    #[serde(default = "default_initial_ms")]
    pub backoff_initial_ms: u64,
    /// Each further failure multiplies the delay by this number.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = f64))]
    pub backoff_multiplier: Multiplier,
    /// The longest delay, in ms.
    #[serde(default = "default_max_ms")]
    pub backoff_max_ms: u64,
    /// Each backoff delay is shortened by a random part of up to this percentage.
    #[serde(default)]
    pub backoff_jitter_percent: u32,
    /// Deliveries per `rate_period_ms`; 0 means no limit.
    #[serde(default)]
    pub rate_limit: u32,
    /// The period of `rate_limit`, in ms.
    #[serde(default = "default_period_ms")]
    pub rate_period_ms: u64,
    /// Why the queue holds back jobs, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<Blocked>,
    /// Number of workers that are waiting for a record.
    pub waiting_workers: u64,
    /// Number of records that workers have taken and not yet acknowledged.
    pub out: u64,
    /// Number of records that are waiting for a retry.
    pub retries: u64,
    /// Number of records that are being dead-lettered.
    pub dying: u64,
    /// Number of dead letters that are not redriven, discarded or processed. New ones count within seconds. Omitted while unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_dead_letters: Option<u64>,
    /// Whether there may be more, because a part of the dead-letter topic has not been counted. Omitted if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pending_dead_letters_partial: bool,
    /// Number of unacknowledged records that retention or compaction has removed since the group's coordinator started.
    pub expired: u64,
    /// Number of records that the filter has skipped since the group was created or reset.
    #[serde(default)]
    pub filtered: u64,
    /// Number of dead letters skipped because they failed in other groups, since this group was created or reset.
    #[serde(default)]
    pub skipped_dead_letters: u64,
    /// Settings that do not have the effect that they suggest. The response to a change also warns of that change's effects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

fn default_initial_ms() -> u64 {
    Backoff::default().initial_ms
}

fn default_max_ms() -> u64 {
    Backoff::default().max_ms
}

fn default_period_ms() -> u64 {
    WORK_RATE_PERIOD_MS_DEFAULT
}

impl WorkStatus {
    /// Returns the status of a queue that has the default settings and no jobs.
    pub fn idle(topic: String) -> Self {
        let backoff = Backoff::default();
        Self {
            dead_letter_topic: format!("{topic}{DEAD_LETTERS}"),
            topic,
            dead_letter_retention_ms: None,
            dead_letter_principal: None,
            dead_letter_error: None,
            max_attempts: WORK_ATTEMPTS_DEFAULT,
            ack_wait_ms: WORK_ACK_WAIT_MS_DEFAULT,
            ordered: true,
            fair: false,
            max_in_flight_per_key: 0,
            filter: Vec::new(),
            from: BeginAt::Earliest,
            dead_letters: DeadLetterMode::Own,
            paused: false,
            max_in_flight: 0,
            backoff_initial_ms: backoff.initial_ms,
            backoff_multiplier: backoff.multiplier,
            backoff_max_ms: backoff.max_ms,
            backoff_jitter_percent: 0,
            rate_limit: 0,
            rate_period_ms: WORK_RATE_PERIOD_MS_DEFAULT,
            blocked: None,
            waiting_workers: 0,
            out: 0,
            retries: 0,
            dying: 0,
            pending_dead_letters: None,
            pending_dead_letters_partial: false,
            expired: 0,
            filtered: 0,
            skipped_dead_letters: 0,
            warnings: Vec::new(),
        }
    }
}

impl From<WorkStatus> for WorkSettings {
    /// Returns the request that gives a new group these settings. Settings that older brokers would
    /// reject are omitted if they have their default values. `dead_letter_principal` is omitted
    /// too, so the dead letters are written with the grants of whoever sends the request.
    /// So is `dead_letter_retention_ms`, which belongs to the dead-letter topic.
    fn from(work: WorkStatus) -> Self {
        let plain = Self::plain_of(&work);
        Self {
            topic: work.topic,
            dead_letter_topic: Some(work.dead_letter_topic),
            filter: Some(work.filter),
            from: Some(work.from),
            ..plain
        }
        .without_new_defaults()
    }
}
