//! Maps a topic's configuration to and from Kafka's topic settings.
//!
//! Seven Kafka settings, called *views*, correspond to fields of [`StoredConfig`]. For these
//! settings, the broker's behavior depends only on the field. All other Kafka settings are stored
//! only in the map [`StoredConfig::kafka_settings`].
//!
//! That map also stores a view's value if the fields alone could not reproduce it. Examples are
//! `retention.ms=-1`, and a retention limit that has no effect because of `cleanup.policy=compact`.

mod definitions;

pub use definitions::{DEFINITIONS, Definition, Kind};

use super::image::StoredConfig;
use crate::compaction::Timing;
use crate::limits::{
    KAFKA_MESSAGE_BYTES_MAX, LARGE_RECORD_BYTES_MAX, RECORD_BYTES_MAX, min_isr_default,
};
use crate::record::Compression;
use crate::wire::admin::Partitioner;
use definitions::items;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

const POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
pub(super) const MIN_ISR: &str = "min.insync.replicas";
const MESSAGE_BYTES: &str = "max.message.bytes";
const COMPRESSION: &str = "compression.type";
const UNCLEAN: &str = "unclean.leader.election.enable";

/// Kafka's default for [`MESSAGE_BYTES`].
const MESSAGE_BYTES_DEFAULT: u64 = (1 << 20) + 12;

/// The Kafka settings that correspond to fields of `StoredConfig`. `cleanup.policy` must come first,
/// because the meaning of the retention settings depends on it.
const VIEWS: [&str; 7] = [
    POLICY,
    RETENTION_MS,
    RETENTION_BYTES,
    MIN_ISR,
    MESSAGE_BYTES,
    COMPRESSION,
    UNCLEAN,
];

/// The settings that a mirror takes from a Kafka topic. The others have no effect here, or concern
/// replication. Unclean elections are included so that the mirror can refuse such a topic.
pub const MIRRORED: [&str; 12] = [
    POLICY,
    RETENTION_MS,
    RETENTION_BYTES,
    MESSAGE_BYTES,
    COMPRESSION,
    UNCLEAN,
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "min.compaction.lag.ms",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
];

/// A map from the names of Kafka settings to their validated values.
type Values = BTreeMap<String, String>;

/// A change of one setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// Sets the setting to this value.
    Set(String),
    /// Restores the setting's default.
    Delete,
    /// Adds items to a setting whose value is a list.
    Append(String),
    /// Removes items from a setting whose value is a list.
    Subtract(String),
}

/// A setting as clients see it.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The setting's name and type.
    pub definition: &'static Definition,
    /// The value, if the topic sets it.
    pub set: Option<String>,
    /// The value that applies if the topic does not set one.
    pub default: String,
}

/// Returns whether storing a setting needs [`crate::feature::Feature::NewerKafkaSettings`].
pub fn is_newer(name: &str) -> bool {
    name == "errors.deadletterqueue.group.enable"
}

/// Returns every setting of a topic.
pub fn describe(config: &StoredConfig) -> Vec<Setting> {
    let mut set = explicit(config);
    let settings = DEFINITIONS.iter().map(|definition| Setting {
        definition,
        set: set.remove(definition.name),
        default: match definition.name {
            MIN_ISR => min_isr_default(config.replication_factor).to_string(),
            _ => definition.default.to_owned(),
        },
    });
    settings.collect()
}

/// Validates a setting that has no field in [`StoredConfig`]. Returns its name, and its value in the
/// stored form.
///
/// # Errors
/// Returns a message if the setting is unknown or invalid, or has a field.
pub fn without_field(name: &str, value: &str) -> Result<(&'static str, String), String> {
    if VIEWS.contains(&name) {
        return Err(format!("{name} has its own field; set that instead"));
    }
    let definition = definition_of(name)?;
    Ok((definition.name, normalized(definition, value)?))
}

/// Returns the Kafka settings that a topic sets explicitly.
fn explicit(config: &StoredConfig) -> Values {
    let mut values = of_fields(config);
    values.extend(config.kafka_settings.clone());
    values
}

fn of_fields(config: &StoredConfig) -> Values {
    let number =
        |field: Option<u64>| field.map(|number| number.min(i64::MAX.cast_unsigned()).to_string());
    let policy = if has_retention(config) {
        "compact,delete"
    } else {
        "compact"
    };
    let codec = config.compression.map(|codec| match codec {
        Compression::Lz4 => "lz4",
        Compression::Zstd => "zstd",
    });
    let sets_min_isr = config.min_isr != min_isr_default(config.replication_factor);
    let views = [
        (POLICY, config.compact.then(|| policy.to_owned())),
        (RETENTION_MS, number(config.retention_ms)),
        (RETENTION_BYTES, number(config.retention_bytes)),
        (MIN_ISR, sets_min_isr.then(|| config.min_isr.to_string())),
        (MESSAGE_BYTES, number(config.max_record_bytes)),
        (COMPRESSION, codec.map(str::to_owned)),
        (UNCLEAN, config.unclean_election.then(|| true.to_string())),
    ];
    views
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect()
}

fn has_retention(config: &StoredConfig) -> bool {
    config.retention_ms.is_some() || config.retention_bytes.is_some()
}

fn has_policy(values: &Values, policy: &str) -> bool {
    items(values.get(POLICY).map_or("delete", String::as_str)).contains(&policy)
}

fn number(values: &Values, name: &str) -> Option<i64> {
    values.get(name)?.parse().ok()
}

/// Returns a copy of `config` whose explicitly set Kafka settings are replaced by `values`.
fn with_values(config: &StoredConfig, mut values: Values) -> StoredConfig {
    // Reads a Kafka setting as an optional limit. Kafka allows 0, but the fields of `StoredConfig`
    // require at least 1, so 0 becomes 1. A negative number means no limit.
    let limit = |name| {
        u64::try_from(number(&values, name)?)
            .ok()
            .map(|limit| limit.max(1))
    };
    let deletes = has_policy(&values, "delete");
    let factor = config.replication_factor;
    let min_isr = limit(MIN_ISR).and_then(|min_isr| u32::try_from(min_isr).ok());
    let mut next = StoredConfig {
        compact: has_policy(&values, "compact"),
        retention_ms: limit(RETENTION_MS).filter(|_| deletes),
        retention_bytes: limit(RETENTION_BYTES).filter(|_| deletes),
        // Cap `min_isr` at the replication factor, as Kafka does.
        min_isr: min_isr.map_or(min_isr_default(factor), |min_isr| min_isr.min(factor)),
        max_record_bytes: limit(MESSAGE_BYTES).map(|bytes| record_limit(config, bytes)),
        compression: match values.get(COMPRESSION).map(String::as_str) {
            Some("lz4") => Some(Compression::Lz4),
            Some("zstd") => Some(Compression::Zstd),
            _ => None,
        },
        unclean_election: values.get(UNCLEAN).is_some_and(|value| value == "true"),
        ..config.clone()
    };
    let implied = of_fields(&next);
    values.retain(|name, value| implied.get(name) != Some(value));
    next.kafka_settings = values;
    next
}

/// Converts a `max.message.bytes` value to `max_record_bytes`.
///
/// Kafka's default is slightly above `RECORD_BYTES_MAX`, Pubsub's default limit. Setting Kafka's
/// default explicitly must not raise the topic's limit, so values up to that default are capped at
/// `RECORD_BYTES_MAX`.
fn record_limit(config: &StoredConfig, message_bytes: u64) -> u64 {
    let is_raised =
        message_bytes > MESSAGE_BYTES_DEFAULT || config.max_record_bytes == Some(message_bytes);
    message_bytes.min(if is_raised {
        LARGE_RECORD_BYTES_MAX
    } else {
        RECORD_BYTES_MAX
    } as u64)
}

/// Returns a topic's settings after the edits. With `reset`, the edits start from the defaults.
///
/// # Errors
/// Returns a message that names the unknown or invalid setting.
pub(super) fn edited(
    config: &StoredConfig,
    reset: bool,
    edits: &BTreeMap<String, Edit>,
) -> Result<StoredConfig, String> {
    let mut values = if reset {
        Values::new()
    } else {
        explicit(config)
    };
    for (name, edit) in edits {
        if let Some(value) = apply(name, values.remove(name).as_deref(), edit)? {
            values.insert(name.clone(), value);
        }
    }

    // Programs ask for far more than they send, and MirrorMaker copies such values. Lower the value
    // instead of refusing the topic, so that the reported limit is the one that applies.
    if number(&values, MESSAGE_BYTES).is_some_and(|bytes| bytes > KAFKA_MESSAGE_BYTES_MAX) {
        values.insert(
            MESSAGE_BYTES.to_owned(),
            KAFKA_MESSAGE_BYTES_MAX.to_string(),
        );
    }

    check_supported(&values)?;
    Ok(with_values(config, values))
}

/// Returns the configuration for the mirror of a Kafka topic. `values` are the topic's effective
/// settings, including Kafka's defaults, which differ from Pubsub's.
///
/// # Errors
/// Returns a message that names the invalid setting.
pub fn mirrored(values: &BTreeMap<String, String>) -> Result<StoredConfig, String> {
    let mut edits = BTreeMap::new();
    for Definition { name, default, .. } in DEFINITIONS {
        if MIRRORED.contains(&name)
            && let Some(value) = values.get(name)
            && value != default
        {
            let value = match (name, value.as_str()) {
                // Redpanda reports this if it keeps tombstones forever.
                ("delete.retention.ms", "-1") => i64::MAX.to_string(),
                _ => value.clone(),
            };
            edits.insert(name.to_owned(), Edit::Set(value));
        }
    }

    let blank = StoredConfig {
        partitioner: Partitioner::Murmur2,
        ..StoredConfig::with_copies(1, 1)
    };
    edited(&blank, false, &edits)
}

/// Returns a setting's value after an edit.
fn apply(name: &str, before: Option<&str>, edit: &Edit) -> Result<Option<String>, String> {
    let definition = definition_of(name);
    let list = || match definition.clone()? {
        Definition {
            kind: Kind::Policies | Kind::Replicas,
            default,
            ..
        } => Ok(before.unwrap_or(default)),
        _ => Err(format!(
            "{name} is not a list, so nothing can be appended or subtracted"
        )),
    };
    let value = match edit {
        Edit::Delete => return Ok(None),
        Edit::Set(value) => value.clone(),
        Edit::Append(added) => items(&format!("{},{added}", list()?)).join(","),
        Edit::Subtract(removed) => {
            let mut left = items(list()?);
            let removed = BTreeSet::from_iter(items(removed));
            left.retain(|item| !removed.contains(item));
            left.join(",")
        }
    };
    normalized(definition?, &value).map(Some)
}

fn definition_of(name: &str) -> Result<&'static Definition, String> {
    let found = DEFINITIONS.iter().find(|it| it.name == name);
    found.ok_or_else(|| format!("{name} is not a Kafka topic setting"))
}

fn normalized(Definition { name, kind, .. }: &Definition, value: &str) -> Result<String, String> {
    kind.normalize(value)
        .map_err(|expected| format!("{name} must be {expected}, and is {value:?}"))
}

fn check_supported(values: &Values) -> Result<(), String> {
    let min = number(values, "min.compaction.lag.ms");
    let max = number(values, "max.compaction.lag.ms");
    if min.zip(max).is_some_and(|(min, max)| min > max) {
        return Err("min.compaction.lag.ms must not exceed max.compaction.lag.ms".to_owned());
    }
    if number(values, "compression.gzip.level") == Some(0) {
        return Err("compression.gzip.level must be -1, or from 1 to 9".to_owned());
    }
    if values
        .get("remote.storage.enable")
        .is_some_and(|value| value == "true")
    {
        return Err(
            "remote.storage.enable must be false: tiered storage is not supported".to_owned(),
        );
    }
    Ok(())
}

/// Returns the name of a Kafka setting that contradicts the corresponding `StoredConfig` field in
/// the same request. `asked` is the configuration that the request's fields describe. `edited` is
/// that configuration with the request's Kafka settings applied.
pub(super) fn overridden(edited: &StoredConfig, asked: &StoredConfig) -> Option<&'static str> {
    let found = of_fields(edited);
    let wanted = of_fields(asked);
    // `min.insync.replicas` may exceed the replication factor, but the field `min_isr` is capped at
    // that factor. The two values then differ, which does not count as a contradiction.
    let is_capped = |name: &str| name == MIN_ISR && edited.kafka_settings.contains_key(MIN_ISR);
    VIEWS
        .into_iter()
        .find(|name| found.get(*name) != wanted.get(*name) && !is_capped(name))
}

/// Removes each entry of `kafka_settings` that contradicts the corresponding field of
/// `StoredConfig`. Call this function after changing those fields directly.
pub(super) fn drop_outdated(config: &mut StoredConfig) {
    for name in VIEWS {
        if !config.kafka_settings.contains_key(name) {
            continue;
        }
        let values = explicit(config);
        let is_current = if name == POLICY {
            has_policy(&values, "compact") == config.compact
                && (has_policy(&values, "delete") || !has_retention(config))
        } else {
            of_fields(&with_values(config, values)).get(name) == of_fields(config).get(name)
        };
        if !is_current {
            config.kafka_settings.remove(name);
        }
    }
}

/// Removes the entries of `kafka_settings` that correspond to fields of `StoredConfig`. Returns
/// whether the resulting configuration can be stored without `Feature::TopicExtras`.
pub(super) fn reduce_to_fields(config: &mut StoredConfig) -> bool {
    config
        .kafka_settings
        .retain(|name, _| !VIEWS.contains(&name.as_str()));
    config.kafka_settings.is_empty()
        && config.partitioner.is_default()
        && config.dedup_window_ms.is_none()
}

/// Returns whether the cleanup policy is `compact` without `delete`.
pub fn is_only_compacted(config: &StoredConfig) -> bool {
    config.compact && !has_policy(&explicit(config), "delete")
}

/// Returns the range of timestamps that a Kafka producer's records may have, if the topic
/// limits it. `now_ms` is called only if there is a limit.
pub fn allowed_timestamps(
    config: &StoredConfig,
    now_ms: impl FnOnce() -> i64,
) -> Option<RangeInclusive<i64>> {
    let limit = |name| number(&config.kafka_settings, name).filter(|limit| *limit < i64::MAX);
    let before = limit("message.timestamp.before.max.ms");
    let after = limit("message.timestamp.after.max.ms");
    let now = before
        .or(after)
        .filter(|_| !config.uses_append_time())
        .map(|_| now_ms())?;
    Some(
        before.map_or(i64::MIN, |ms| now.saturating_sub(ms))
            ..=now.saturating_add(after.unwrap_or(i64::MAX)),
    )
}

/// Returns the topic's time limits for compaction: how long tombstones are kept, and the minimum
/// and maximum compaction lag.
pub fn compaction_timing(config: &StoredConfig) -> Timing {
    let get = |name| number(&config.kafka_settings, name);
    let default = Timing::default();
    Timing {
        tombstone_ms: get("delete.retention.ms").unwrap_or(default.tombstone_ms),
        lag_min_ms: get("min.compaction.lag.ms").filter(|lag| *lag > 0),
        lag_max_ms: get("max.compaction.lag.ms").filter(|lag| *lag < i64::MAX),
    }
}

#[cfg(test)]
mod tests;
