//! A group's settings for one topic, and changes to them.

use super::Condition;
use super::backoff::{Backoff, Multiplier};
use super::dead_letters::DeadLetterMode;
use crate::access::Identity;
use crate::ids::{Offset, TopicName};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

/// How a group works on a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// After so many failed tries a record is set aside.
    pub max_attempts: u32,
    /// How long a worker may take to say what became of a record, ms.
    pub ack_wait_ms: u64,
    /// Where hopeless records go; `<topic>.dead` if nothing is said.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<TopicName>,
    /// Who set that topic, and on whose grants dead letters are written to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_principal: Option<Identity>,
    /// Whether records with the same key are processed one at a time.
    pub ordered: bool,
    /// Whether the group was told to begin with new records.
    pub from_end: bool,
    /// Only records that match all of these conditions are delivered. The others count as acknowledged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filter: Vec<Condition>,
    /// Whose dead letters the group receives.
    #[serde(skip_serializing_if = "DeadLetterMode::is_own")]
    pub dead_letters: DeadLetterMode,
    /// The topic's name, by which the settings pass to a topic that is recreated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_name: Option<TopicName>,
    /// Whether no jobs are handed out. This setting and the next two need [`super::jobs::JOB_CONTROL_LEVEL`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The most jobs that workers may have in all partitions together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<NonZeroU32>,
    /// How long failed jobs wait.
    #[serde(skip_serializing_if = "Backoff::is_default")]
    pub backoff: Backoff,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            max_attempts: 10,
            ack_wait_ms: 30_000,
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
        }
    }
}

/// What is to change of [`Settings`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsChange {
    /// See [`Settings`], as all of them.
    pub max_attempts: Option<u32>,
    /// ms.
    pub ack_wait_ms: Option<u64>,
    /// The dead-letter topic.
    pub dead_letter_topic: Option<DeadLetters>,
    /// Who sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_principal: Option<Identity>,
    /// Whether keys are kept in order.
    pub ordered: Option<bool>,
    /// Where a group begins that has no position in the topic.
    pub begin: Option<Begin>,
    /// Which records are wanted.
    pub filter: Option<Vec<Condition>>,
    /// Whose dead letters the group receives.
    pub dead_letters: Option<DeadLetterMode>,
    /// Whether no jobs are handed out.
    pub paused: Option<bool>,
    /// 0 removes the limit.
    pub max_in_flight: Option<u32>,
    /// See [`Backoff`].
    pub backoff_initial_ms: Option<u64>,
    /// See [`Backoff`].
    pub backoff_multiplier: Option<Multiplier>,
    /// See [`Backoff`].
    pub backoff_max_ms: Option<u64>,
}

/// Where hopeless records are to go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetters {
    /// To `<topic>.dead`.
    Usual,
    /// To this topic.
    Named(TopicName),
}

/// Where a group is to begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Begin {
    /// With the oldest records.
    Earliest,
    /// Where the partitions end now, in their order.
    Ends(Vec<Offset>),
}

impl Settings {
    /// Returns them with a change made.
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
            backoff: Backoff {
                initial_ms: change.backoff_initial_ms.unwrap_or(self.backoff.initial_ms),
                multiplier: change.backoff_multiplier.unwrap_or(self.backoff.multiplier),
                max_ms: change.backoff_max_ms.unwrap_or(self.backoff.max_ms),
            },
        }
    }
}
