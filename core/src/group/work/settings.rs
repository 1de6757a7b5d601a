//! A group's work queue settings for one topic, and changes to them.

use super::Condition;
use super::backoff::{Backoff, Multiplier};
use super::dead_letters::DeadLetterMode;
use super::lookback::Lookback;
use crate::access::Identity;
use crate::ids::{Offset, TopicName};
use crate::limits::{WORK_ACK_WAIT_MS_DEFAULT, WORK_ATTEMPTS_DEFAULT, WORK_RATE_PERIOD_MS_DEFAULT};
use crate::wire::work::{BeginAt, WorkSettings};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

/// A group's work queue settings for one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The number of failed attempts after which a job is dead-lettered.
    pub max_attempts: u32,
    /// How long a worker has to report the outcome of a job, in milliseconds.
    pub ack_wait_ms: u64,
    /// The topic for permanently failed jobs. The default is `<topic>.dead`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<TopicName>,
    /// The principal that set the dead-letter topic. Writes to that topic are authorized with this
    /// principal's grants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_principal: Option<Identity>,
    /// Whether records with the same key are processed one at a time.
    pub ordered: bool,
    /// Whether the group was configured to start at the end of the topic, skipping the records that
    /// already existed.
    pub from_end: bool,
    /// Only records that match all of these conditions are delivered. The others count as
    /// acknowledged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filter: Vec<Condition>,
    /// When the topic holds dead letters, whether the group receives only those of its own failed
    /// jobs, or also those of other groups.
    #[serde(skip_serializing_if = "DeadLetterMode::is_own")]
    pub dead_letters: DeadLetterMode,
    /// The name of the topic that these settings apply to. If the topic is deleted and a new topic
    /// is created with this name, the new topic inherits the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_name: Option<TopicName>,
    /// Whether the delivery of jobs is paused. `paused`, `max_in_flight` and `backoff` require
    /// `Feature::JobControl`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The maximum number of jobs in flight across all partitions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<NonZeroU32>,
    /// How long a failed job waits before it is retried.
    #[serde(skip_serializing_if = "Backoff::is_default")]
    pub backoff: Backoff,
    /// The largest part by which a backoff delay is shortened, in percent. This setting and `rate`
    /// require `Feature::ExtendedJobControl`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jitter_percent: Option<NonZeroU32>,
    #[serde(skip_serializing_if = "RateLimit::is_default")]
    pub rate: RateLimit,
}

/// How many jobs a queue may deliver per period, across all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RateLimit {
    /// The number of jobs. 0 means no limit.
    pub jobs: u32,
    pub period_ms: u64,
}

impl Default for RateLimit {
    fn default() -> Self {
        Self {
            jobs: 0,
            period_ms: WORK_RATE_PERIOD_MS_DEFAULT,
        }
    }
}

impl RateLimit {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            max_attempts: WORK_ATTEMPTS_DEFAULT,
            ack_wait_ms: WORK_ACK_WAIT_MS_DEFAULT,
            dead_letter_topic: None,
            dead_letter_principal: None,
            ordered: true,
            from_end: false,
            filter: vec![],
            dead_letters: DeadLetterMode::Own,
            topic_name: None,
            paused: false,
            max_in_flight: None,
            backoff: Backoff::default(),
            jitter_percent: None,
            rate: RateLimit::default(),
        }
    }
}

/// A change to [`Settings`]. See that type for the meaning of the fields. A field that is `None`
/// leaves its setting unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsChange {
    pub max_attempts: Option<u32>,
    /// The acknowledgement timeout, in milliseconds.
    pub ack_wait_ms: Option<u64>,
    pub dead_letter_topic: Option<DeadLetters>,
    /// The principal that requested the change of `dead_letter_topic`. Writes to that topic are
    /// authorized with this principal's grants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_principal: Option<Identity>,
    /// Whether records with the same key are processed in order.
    pub ordered: Option<bool>,
    /// Where the group starts if it has no committed offset in the topic.
    pub begin: Option<Begin>,
    /// The conditions that a record must match to be delivered.
    pub filter: Option<Vec<Condition>>,
    /// When the topic holds dead letters, whether the group receives only those of its own failed
    /// jobs, or also those of other groups.
    pub dead_letters: Option<DeadLetterMode>,
    /// Whether the delivery of jobs is paused.
    pub paused: Option<bool>,
    /// The maximum number of jobs in flight. 0 removes the limit.
    pub max_in_flight: Option<u32>,
    /// The delay before a job is retried after its first failure, in milliseconds. See [`Backoff`].
    pub backoff_initial_ms: Option<u64>,
    /// The factor by which each further failure of a job lengthens the delay before its retry. See
    /// [`Backoff`].
    pub backoff_multiplier: Option<Multiplier>,
    /// The maximum delay before a failed job is retried, in milliseconds. See [`Backoff`].
    pub backoff_max_ms: Option<u64>,
    /// The largest part by which a backoff delay is shortened, in percent. 0 turns jitter off.
    pub backoff_jitter_percent: Option<u32>,
    /// The number of jobs per period. 0 removes the limit.
    pub rate_limit: Option<u32>,
    pub rate_period_ms: Option<u64>,
}

impl SettingsChange {
    /// Returns whether the change can make a queue finish records without delivering them.
    pub fn skips_records(&self) -> bool {
        self.begin.as_ref().is_some_and(|it| *it != Begin::Earliest)
            || self.filter.as_ref().is_some_and(|it| !it.is_empty())
            || self.dead_letters.is_some_and(|it| it.is_own())
    }

    /// Returns the change that has the effect of this one followed by `later`.
    #[must_use]
    pub fn then(self, later: Self) -> Self {
        Self {
            dead_letter_principal: match later.dead_letter_topic {
                None => self.dead_letter_principal,
                Some(_) => later.dead_letter_principal,
            },
            max_attempts: later.max_attempts.or(self.max_attempts),
            ack_wait_ms: later.ack_wait_ms.or(self.ack_wait_ms),
            dead_letter_topic: later.dead_letter_topic.or(self.dead_letter_topic),
            ordered: later.ordered.or(self.ordered),
            begin: later.begin.or(self.begin),
            filter: later.filter.or(self.filter),
            dead_letters: later.dead_letters.or(self.dead_letters),
            paused: later.paused.or(self.paused),
            max_in_flight: later.max_in_flight.or(self.max_in_flight),
            backoff_initial_ms: later.backoff_initial_ms.or(self.backoff_initial_ms),
            backoff_multiplier: later.backoff_multiplier.or(self.backoff_multiplier),
            backoff_max_ms: later.backoff_max_ms.or(self.backoff_max_ms),
            backoff_jitter_percent: later.backoff_jitter_percent.or(self.backoff_jitter_percent),
            rate_limit: later.rate_limit.or(self.rate_limit),
            rate_period_ms: later.rate_period_ms.or(self.rate_period_ms),
        }
    }

    /// Returns the request that makes this change for `topic`.
    pub fn into_request(self, topic: String) -> WorkSettings {
        let mut request = WorkSettings::new(topic);
        request.dead_letter_topic = self.dead_letter_topic.map(|to| match to {
            DeadLetters::Usual => String::new(),
            DeadLetters::Named(name) => name.to_string(),
        });
        match self.begin {
            None => {}
            Some(Begin::Earliest) => request.from = Some(BeginAt::Earliest),
            Some(Begin::Ends(_)) => request.from = Some(BeginAt::Latest),
            Some(Begin::Lookback(lookback)) => request.from_duration = Some(lookback.text),
        }
        request.dead_letter_principal = self.dead_letter_principal;
        request.max_attempts = self.max_attempts;
        request.ack_wait_ms = self.ack_wait_ms;
        request.ordered = self.ordered;
        request.filter = self.filter;
        request.dead_letters = self.dead_letters;
        request.paused = self.paused;
        request.max_in_flight = self.max_in_flight;
        request.backoff_initial_ms = self.backoff_initial_ms;
        request.backoff_multiplier = self.backoff_multiplier;
        request.backoff_max_ms = self.backoff_max_ms;
        request.backoff_jitter_percent = self.backoff_jitter_percent;
        request.rate_limit = self.rate_limit;
        request.rate_period_ms = self.rate_period_ms;
        request
    }
}

/// The destination of permanently failed jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetters {
    /// The default topic, `<topic>.dead`.
    Usual,
    /// The given topic.
    Named(TopicName),
}

/// Where a group starts reading.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Begin {
    /// At the oldest records.
    Earliest,
    /// At the current end offsets of the partitions, indexed by partition.
    Ends(Vec<Offset>),
    /// At the first record that is at most this old. Only a share group's configuration has this
    /// value, and each new queue gets the resulting offsets as `Ends`. Requires
    /// `Feature::ShareGroups`.
    Lookback(Box<Lookback>),
}

impl Settings {
    /// Returns the settings with `change` applied.
    #[must_use]
    pub fn changed(self, change: SettingsChange) -> Self {
        Self {
            max_attempts: change.max_attempts.unwrap_or(self.max_attempts),
            ack_wait_ms: change.ack_wait_ms.unwrap_or(self.ack_wait_ms),
            dead_letter_principal: match change.dead_letter_topic {
                None => self.dead_letter_principal,
                Some(_) => change.dead_letter_principal,
            },
            dead_letter_topic: match change.dead_letter_topic {
                None => self.dead_letter_topic,
                Some(DeadLetters::Usual) => None,
                Some(DeadLetters::Named(name)) => Some(name),
            },
            ordered: change.ordered.unwrap_or(self.ordered),
            from_end: change
                .begin
                .map_or(self.from_end, |begin| begin != Begin::Earliest),
            filter: change.filter.unwrap_or(self.filter),
            dead_letters: change.dead_letters.unwrap_or(self.dead_letters),
            topic_name: self.topic_name,
            paused: change.paused.unwrap_or(self.paused),
            max_in_flight: change
                .max_in_flight
                .map_or(self.max_in_flight, NonZeroU32::new),
            backoff: Backoff::new(
                change.backoff_initial_ms.unwrap_or(self.backoff.initial_ms),
                change.backoff_multiplier.unwrap_or(self.backoff.multiplier),
                change.backoff_max_ms.unwrap_or(self.backoff.max_ms),
            ),
            jitter_percent: change
                .backoff_jitter_percent
                .map_or(self.jitter_percent, NonZeroU32::new),
            rate: RateLimit {
                jobs: change.rate_limit.unwrap_or(self.rate.jobs),
                period_ms: change.rate_period_ms.unwrap_or(self.rate.period_ms),
            },
        }
    }
}
