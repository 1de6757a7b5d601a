//! The settings of a group resource, which are those of a share group's work queues.

use super::{Config, Refused};
use crate::control::Extras;
use crate::control::kafka_settings::{Edit, Kind};
use crate::group::kafka::share::{ATTEMPTS_DEFAULT, HEARTBEAT_MS, LOCK_MS_DEFAULT, SESSION_MS};
use crate::group::work::{Begin, DeadLetters, Lookback, SettingsChange};
use crate::ids::TopicName;
use crate::kafka::Code;
use crate::limits::{WORK_ACK_WAIT_MS, WORK_ATTEMPTS_MAX};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
const COPIES_RECORDS: &str = "errors.deadletterqueue.copy.record.enable";
const START: &str = "share.auto.offset.reset";
const ATTEMPTS: &str = "share.delivery.count.limit";
const LOCK: &str = "share.record.lock.duration.ms";

/// The prefix of a value of [`START`] that has a duration.
const BY_DURATION: &str = "by_duration:";

/// Returns whether a group can have its own value for a setting.
pub(super) fn is_changeable(name: &str) -> bool {
    [DEAD_LETTER_TOPIC, START, ATTEMPTS, LOCK].contains(&name)
}

/// Returns all settings of a group that has stored `stored`.
pub fn describe(stored: &SettingsChange) -> Vec<Config> {
    const INT: Kind = Kind::Int(0, i32::MAX);
    const WORD: Kind = Kind::Word(&[]);
    let config = |name, kind, default: &dyn Display, set: Option<String>| Config {
        name,
        kind,
        read_only: !is_changeable(name),
        set: set.filter(|set| *set != default.to_string()),
        default: default.to_string(),
        default_name: "",
    };

    let start = match &stored.begin {
        Some(Begin::Earliest) => Some("earliest".to_owned()),
        Some(Begin::Lookback(lookback)) => Some(format!("{BY_DURATION}{}", lookback.text)),
        Some(Begin::Ends(_)) | None => None,
    };
    let attempts = stored.max_attempts.map(|count| count.to_string());
    let lock = stored.ack_wait_ms.map(|ms| ms.to_string());
    let dead_letter_topic = match &stored.dead_letter_topic {
        Some(DeadLetters::Named(name)) => Some(name.to_string()),
        Some(DeadLetters::Usual) | None => None,
    };
    vec![
        config(COPIES_RECORDS, Kind::Boolean, &true, None),
        config(DEAD_LETTER_TOPIC, WORD, &"", dead_letter_topic),
        config(START, WORD, &"latest", start),
        config(ATTEMPTS, INT, &ATTEMPTS_DEFAULT, attempts),
        config("share.heartbeat.interval.ms", INT, &HEARTBEAT_MS, None),
        config("share.isolation.level", WORD, &"read_committed", None),
        config(LOCK, INT, &LOCK_MS_DEFAULT, lock),
        config("share.session.timeout.ms", INT, &SESSION_MS, None),
    ]
}

/// Converts the edits of a request to a change of queue settings. A deleted setting gets Kafka's
/// default.
///
/// # Errors
/// A setting is unknown, or cannot have the requested value.
pub fn change(extras: &Extras) -> Result<SettingsChange, Refused> {
    let known = describe(&SettingsChange::default());
    let mut change = SettingsChange::default();
    for config in known.iter().filter(|_| extras.reset) {
        set(&mut change, config, &config.default)?;
    }

    for (name, edit) in &extras.edits {
        let Some(config) = known.iter().find(|config| config.name == name.as_str()) else {
            return Err(invalid(name, "is not a supported setting of a group"));
        };
        match edit {
            Edit::Set(value) => set(&mut change, config, value.trim())?,
            Edit::Delete => set(&mut change, config, &config.default)?,
            Edit::Append(_) | Edit::Subtract(_) => return Err(invalid(name, "is not a list")),
        }
    }
    Ok(change)
}

fn set(change: &mut SettingsChange, config: &Config, value: &str) -> Result<(), Refused> {
    let (lock_min, lock_max) = WORK_ACK_WAIT_MS;
    match (config.name, value) {
        (DEAD_LETTER_TOPIC, _) => change.dead_letter_topic = Some(destination(value)?),
        (START, "earliest") => change.begin = Some(Begin::Earliest),
        (START, "latest") => change.begin = Some(Begin::Ends(Vec::new())),
        (START, _) => change.begin = Some(by_duration(value)?),
        (ATTEMPTS, _) => {
            change.max_attempts = Some(number(ATTEMPTS, value, 1..=WORK_ATTEMPTS_MAX)?);
        }
        (LOCK, _) => change.ack_wait_ms = Some(number(LOCK, value, lock_min..=lock_max)?),
        _ if value.eq_ignore_ascii_case(&config.default) => {}
        (name, _) => return Err(invalid(name, &format!("is always {}", config.default))),
    }
    Ok(())
}

fn destination(value: &str) -> Result<DeadLetters, Refused> {
    if value.is_empty() {
        return Ok(DeadLetters::Usual);
    }
    if value.starts_with("__") {
        return Err(invalid(DEAD_LETTER_TOPIC, "must not start with __"));
    }
    let name = TopicName::try_from(value);
    let name = name.map_err(|error| invalid(DEAD_LETTER_TOPIC, &format!("is invalid: {error}")))?;
    Ok(DeadLetters::Named(name))
}

fn by_duration(value: &str) -> Result<Begin, Refused> {
    let Some(lookback) = value.strip_prefix(BY_DURATION).and_then(Lookback::parse) else {
        let why = "must be earliest, latest or by_duration:PnDTnHnMn.nS, and not negative";
        return Err(invalid(START, why));
    };
    Ok(Begin::Lookback(Box::new(lookback)))
}

fn number<T>(name: &str, value: &str, allowed: RangeInclusive<T>) -> Result<T, Refused>
where
    T: FromStr + PartialOrd + Display,
{
    let parsed = value.parse::<T>().ok().filter(|it| allowed.contains(it));
    parsed.ok_or_else(|| {
        let (min, max) = (allowed.start(), allowed.end());
        invalid(name, &format!("must be a number from {min} to {max}"))
    })
}

fn invalid(name: &str, why: &str) -> Refused {
    (Code::InvalidConfig, format!("{name} {why}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn edit(name: &str, edit: Edit) -> Result<SettingsChange, Refused> {
        change(&Extras {
            edits: [(name.to_owned(), edit)].into(),
            ..Extras::default()
        })
    }

    #[test]
    fn a_setting_is_described_until_it_is_deleted() {
        for (name, value) in [
            (START, "earliest"),
            (START, "by_duration:pt90m"),
            (ATTEMPTS, "2"),
            (LOCK, "15000"),
        ] {
            let values = |stored: &SettingsChange| -> Vec<String> {
                let all = describe(stored).into_iter();
                all.filter_map(|config| config.set).collect()
            };
            let stored = edit(name, Edit::Set(value.to_owned())).unwrap();
            assert_eq!(values(&stored), [value]);
            assert!(values(&stored.then(edit(name, Edit::Delete).unwrap())).is_empty());
        }
    }

    #[test]
    fn a_value_that_would_have_no_effect_is_rejected() {
        for (name, value) in [
            (START, "none"),
            (START, "by_duration"),
            (START, "by_duration:-PT1H"),
            (START, "BY_DURATION:PT1H"),
            (ATTEMPTS, "0"),
            (LOCK, "999"),
            ("share.isolation.level", "read_uncommitted"),
            ("consumer.session.timeout.ms", "50000"),
        ] {
            let (code, _) = edit(name, Edit::Set(value.to_owned())).unwrap_err();
            assert_eq!(code, Code::InvalidConfig, "{name}");
        }
    }
}
