//! A group's work queue settings for one topic, and changes to them.

use super::Condition;
use super::backoff::{Backoff, Multiplier};
use super::dead_letters::DeadLetterMode;
use super::lookback::Lookback;
use crate::access::Identity;
use crate::ids::{Offset, TopicName};
use crate::limits::{WORK_ACK_WAIT_MS_DEFAULT, WORK_ATTEMPTS_DEFAULT, WORK_RATE_PERIOD_MS_DEFAULT};
use crate::wire::work::{BeginAt, WorkSettings, WorkStatus};
use serde::{Deserialize, Serialize};

/// A group's work queue settings for one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The number of failed attempts after which a job is dead-lettered. 0 means no limit.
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
    /// Whether keys take turns.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fair: bool,
    /// The maximum number of jobs in flight for one key in one partition. 0 means no limit.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_in_flight_per_key: u32,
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
    /// Whether the delivery of jobs is paused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The maximum number of jobs in flight across all partitions. 0 means no limit.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_in_flight: u32,
    /// How long a failed job waits before it is retried.
    #[serde(skip_serializing_if = "Backoff::is_default")]
    pub backoff: Backoff,
    /// The largest part by which a backoff delay is shortened, in percent.
    #[serde(skip_serializing_if = "is_zero")]
    pub jitter_percent: u32,
    #[serde(skip_serializing_if = "RateLimit::is_default")]
    pub rate: RateLimit,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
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
            fair: false,
            max_in_flight_per_key: 0,
            from_end: false,
            filter: vec![],
            dead_letters: DeadLetterMode::Own,
            topic_name: None,
            paused: false,
            max_in_flight: 0,
            backoff: Backoff::default(),
            jitter_percent: 0,
            rate: RateLimit::default(),
        }
    }
}

/// A change to [`Settings`]. A field that is `None` leaves its setting unchanged. The plain settings
/// mean the same as in [`WorkSettings`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsChange {
    pub max_attempts: Option<u32>,
    pub ack_wait_ms: Option<u64>,
    pub dead_letter_topic: Option<DeadLetters>,
    /// The principal that requested the change of `dead_letter_topic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_principal: Option<Identity>,
    pub ordered: Option<bool>,
    /// Where the group starts if it has no committed offset in the topic.
    pub begin: Option<Begin>,
    pub filter: Option<Vec<Condition>>,
    pub dead_letters: Option<DeadLetterMode>,
    pub paused: Option<bool>,
    pub max_in_flight: Option<u32>,
    pub backoff_initial_ms: Option<u64>,
    pub backoff_multiplier: Option<Multiplier>,
    pub backoff_max_ms: Option<u64>,
    pub backoff_jitter_percent: Option<u32>,
    pub rate_limit: Option<u32>,
    pub rate_period_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fair: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_in_flight_per_key: Option<u32>,
}

/// Copies each plain setting between a request, a change, its field of [`Settings`] and a status.
macro_rules! plain_settings {
    ($($name:ident => $($stored:ident).+;)*) => {
        impl SettingsChange {
            /// Returns the change of a request's plain settings.
            pub fn plain_of(request: &WorkSettings) -> Self {
                // Without `..`, a field that the table lacks does not compile.
                Self {
                    dead_letter_topic: None,
                    dead_letter_principal: None,
                    begin: None,
                    filter: None,
                    $($name: request.$name,)*
                }
            }

            fn request_plain(&self, request: &mut WorkSettings) {
                $(request.$name = self.$name;)*
            }

            fn inherit_plain(&mut self, earlier: &Self) {
                $(self.$name = self.$name.or(earlier.$name);)*
            }
        }

        impl Settings {
            fn change_plain(&mut self, change: &SettingsChange) {
                $(self.$($stored).+ = change.$name.unwrap_or(self.$($stored).+);)*
            }

            pub(crate) fn show_plain(&self, status: &mut WorkStatus) {
                $(status.$name = self.$($stored).+;)*
            }
        }
    };
}

plain_settings! {
    max_attempts => max_attempts;
    ack_wait_ms => ack_wait_ms;
    ordered => ordered;
    dead_letters => dead_letters;
    paused => paused;
    max_in_flight => max_in_flight;
    backoff_initial_ms => backoff.initial_ms;
    backoff_multiplier => backoff.multiplier;
    backoff_max_ms => backoff.max_ms;
    backoff_jitter_percent => jitter_percent;
    rate_limit => rate.jobs;
    rate_period_ms => rate.period_ms;
    fair => fair;
    max_in_flight_per_key => max_in_flight_per_key;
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
    pub fn then(self, mut later: Self) -> Self {
        later.inherit_plain(&self);
        if later.dead_letter_topic.is_none() {
            later.dead_letter_topic = self.dead_letter_topic;
            later.dead_letter_principal = self.dead_letter_principal;
        }
        later.begin = later.begin.or(self.begin);
        later.filter = later.filter.or(self.filter);
        later
    }

    /// Returns the request that makes this change for `topic`.
    pub fn into_request(self, topic: String) -> WorkSettings {
        let mut request = WorkSettings::new(topic);
        self.request_plain(&mut request);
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
        request.filter = self.filter;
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
    /// Returns whether a job is dead-lettered if this attempt fails.
    pub(crate) fn is_last_attempt(&self, attempt: u32) -> bool {
        self.max_attempts > 0 && attempt >= self.max_attempts
    }

    /// Returns the settings with `change` applied.
    #[must_use]
    pub fn changed(mut self, change: SettingsChange) -> Self {
        self.change_plain(&change);
        if let Some(to) = change.dead_letter_topic {
            self.dead_letter_principal = change.dead_letter_principal;
            self.dead_letter_topic = match to {
                DeadLetters::Usual => None,
                DeadLetters::Named(name) => Some(name),
            };
        }
        if let Some(begin) = change.begin {
            self.from_end = begin != Begin::Earliest;
        }
        self.filter = change.filter.unwrap_or(self.filter);
        self
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::{from_value, json, to_value};

    #[test]
    fn the_contract_and_the_coordinator_have_the_same_defaults() {
        let mut shown = WorkStatus::idle(String::new());
        Settings::default().show_plain(&mut shown);
        assert_eq!(shown, WorkStatus::idle(String::new()));
    }

    #[test]
    fn every_plain_setting_is_stored_in_its_released_field_and_shown_again() {
        let request = json!({
            "topic": "t", "dead_letter_topic": "t.dead", "filter": [], "from": "earliest",
            "max_attempts": 2, "ack_wait_ms": 3000, "ordered": false, "dead_letters": "all",
            "paused": true, "max_in_flight": 4, "backoff_initial_ms": 5, "backoff_multiplier": 6,
            "backoff_max_ms": 7, "backoff_jitter_percent": 8, "rate_limit": 9, "rate_period_ms": 10,
            "fair": true, "max_in_flight_per_key": 11,
        });
        let stored = json!({
            "max_attempts": 2, "ack_wait_ms": 3000, "ordered": false, "from_end": false,
            "dead_letters": "all", "paused": true, "max_in_flight": 4, "jitter_percent": 8,
            "backoff": {"initial_ms": 5, "multiplier": 6, "max_ms": 7},
            "rate": {"jobs": 9, "period_ms": 10}, "fair": true, "max_in_flight_per_key": 11,
        });
        let request: WorkSettings = from_value(request).unwrap();
        let change = SettingsChange::plain_of(&request).then(SettingsChange::default());
        let settings = Settings::default().changed(change);
        assert_eq!(to_value(&settings).unwrap(), stored);

        let mut shown = WorkStatus::idle("t".to_owned());
        settings.show_plain(&mut shown);
        assert_eq!(WorkSettings::from(shown), request);
    }
}
