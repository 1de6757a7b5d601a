//! A topic's settings as Rust clients get them.
//!
//! Released programs construct and destructure [`TopicConfig`], so it cannot gain a field. It keeps
//! newer settings in reserved entries of `kafka_settings`. Its JSON is that of [`StoredConfig`].

use super::{Compression, Partitioner, StoredConfig};
use crate::ids::GroupId;
use crate::wire::formats::{KeyFormat, Schema, Validation, ValueFormat};
use crate::wire::sqs::SqsQueue;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

/// The names of all reserved entries start with this text, and no Kafka setting does.
const RESERVED_PREFIX: &str = "pubsub.";
/// The reserved entry for `retention_groups`. Its value is a JSON array.
const GROUPS_ENTRY: &str = "pubsub.retention.groups";
// These reserved entries exist while their settings are on.
const KEEP_FINISHED_ENTRY: &str = "pubsub.retention.keep.finished";
const FOLLOW_SOURCE_ENTRY: &str = "pubsub.retention.follow.source";
const INDEX_ENTRY: &str = "pubsub.index.keys";

const VALUE_FORMAT_ENTRY: &str = "pubsub.value.format";
const KEY_FORMAT_ENTRY: &str = "pubsub.key.format";
const VALIDATION_ENTRY: &str = "pubsub.validation";
const SCHEMA_ENTRY: &str = "pubsub.schema";
const SQS_ENTRY: &str = "pubsub.sqs";

/// Settings of one topic. [`StoredConfig`] documents the fields and methods that both types have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredConfig", into = "StoredConfig")]
pub struct TopicConfig {
    pub replication_factor: u32,
    pub min_isr: u32,
    pub retention_ms: Option<u64>,
    pub retention_bytes: Option<u64>,
    pub compact: bool,
    pub max_record_bytes: Option<u64>,
    pub compression: Option<Compression>,
    pub unclean_election: bool,
    pub owner: Option<serde_json::Value>,
    pub partitioner: Partitioner,
    pub dedup_window_ms: Option<u64>,
    /// Reserved entries hold the settings that have only a method, such as [`Self::index_keys`].
    /// [`Self::kafka_entries`] omits them.
    pub kafka_settings: BTreeMap<String, String>,
}

impl TopicConfig {
    /// Returns the groups that must all finish a record before it is deleted. The set is empty if
    /// deletion does not depend on groups.
    pub fn retention_groups(&self) -> BTreeSet<GroupId> {
        let text = self.kafka_settings.get(GROUPS_ENTRY);
        text.and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    /// Replaces [`Self::retention_groups`].
    pub fn set_retention_groups(&mut self, groups: &BTreeSet<GroupId>) {
        if groups.is_empty() {
            self.kafka_settings.remove(GROUPS_ENTRY);
        } else {
            let value = serde_json::to_string(groups).expect("plain data");
            self.kafka_settings.insert(GROUPS_ENTRY.to_owned(), value);
        }
    }

    pub fn keep_finished(&self) -> bool {
        self.kafka_settings.contains_key(KEEP_FINISHED_ENTRY)
    }

    pub fn follow_source_retention(&self) -> bool {
        self.kafka_settings.contains_key(FOLLOW_SOURCE_ENTRY)
    }

    pub fn index_keys(&self) -> bool {
        self.kafka_settings.contains_key(INDEX_ENTRY)
    }

    pub fn value_format(&self) -> ValueFormat {
        self.reserved(VALUE_FORMAT_ENTRY).unwrap_or_default()
    }

    pub fn key_format(&self) -> KeyFormat {
        self.reserved(KEY_FORMAT_ENTRY).unwrap_or_default()
    }

    pub fn validation(&self) -> Validation {
        self.reserved(VALIDATION_ENTRY).unwrap_or_default()
    }

    pub fn schema(&self) -> Option<Schema> {
        self.reserved::<serde_json::Value>(SCHEMA_ENTRY)
            .map(Schema::from)
    }

    pub fn sqs(&self) -> Option<Box<SqsQueue>> {
        serde_json::from_str(self.kafka_settings.get(SQS_ENTRY)?).ok()
    }

    fn reserved<T: FromStr>(&self, entry: &str) -> Option<T> {
        self.kafka_settings.get(entry)?.parse().ok()
    }

    /// Returns the entries of `kafka_settings` that are Kafka settings.
    pub fn kafka_entries(&self) -> impl Iterator<Item = (&String, &String)> {
        self.kafka_settings
            .iter()
            .filter(|(name, _)| !name.starts_with(RESERVED_PREFIX))
    }

    pub fn with_copies(replication_factor: u32, min_isr: u32) -> Self {
        StoredConfig::with_copies(replication_factor, min_isr).into()
    }

    pub fn dedup_window(&self) -> u32 {
        StoredConfig::from(self.clone()).dedup_window()
    }

    pub fn uses_append_time(&self) -> bool {
        StoredConfig::from(self.clone()).uses_append_time()
    }

    pub fn record_bytes_max(&self) -> usize {
        StoredConfig::from(self.clone()).record_bytes_max()
    }

    pub fn allows_large_records(&self) -> bool {
        StoredConfig::from(self.clone()).allows_large_records()
    }

    pub fn batch_bytes_max(&self) -> usize {
        StoredConfig::from(self.clone()).batch_bytes_max()
    }

    pub fn kafka_record_bytes_max(&self, sent_bytes: usize, uncompressed_bytes: usize) -> usize {
        StoredConfig::from(self.clone()).kafka_record_bytes_max(sent_bytes, uncompressed_bytes)
    }
}

impl From<StoredConfig> for TopicConfig {
    fn from(config: StoredConfig) -> Self {
        let mut described = Self {
            replication_factor: config.replication_factor,
            min_isr: config.min_isr,
            retention_ms: config.retention_ms,
            retention_bytes: config.retention_bytes,
            compact: config.compact,
            max_record_bytes: config.max_record_bytes,
            compression: config.compression,
            unclean_election: config.unclean_election,
            owner: config.owner,
            partitioner: config.partitioner,
            dedup_window_ms: config.dedup_window_ms,
            kafka_settings: config.kafka_settings,
        };
        described.set_retention_groups(&config.retention_groups);

        let mut reserve = |entry: &str, is_default: bool, value: &str| {
            if !is_default {
                let entries = &mut described.kafka_settings;
                entries.insert(entry.to_owned(), value.to_owned());
            }
        };
        let (value, key, validation) = (config.value_format, config.key_format, config.validation);
        reserve(KEEP_FINISHED_ENTRY, !config.keep_finished, "true");
        reserve(FOLLOW_SOURCE_ENTRY, !config.follow_source_retention, "true");
        reserve(INDEX_ENTRY, !config.index_keys, "true");
        reserve(VALUE_FORMAT_ENTRY, value.is_default(), value.name());
        reserve(KEY_FORMAT_ENTRY, key.is_default(), key.name());
        reserve(VALIDATION_ENTRY, validation.is_default(), validation.name());
        if let Some(schema) = &config.schema {
            reserve(SCHEMA_ENTRY, false, schema.as_str());
        }
        if let Some(mut queue) = config.sqs.clone() {
            // Tasks belong to this cluster, and a copy of the settings must not bring them along.
            queue.move_tasks.clear();
            queue.deleted_before = None;
            reserve(SQS_ENTRY, false, &queue.to_json());
        }
        described
    }
}

impl From<TopicConfig> for StoredConfig {
    fn from(config: TopicConfig) -> Self {
        let kafka_entries = config.kafka_entries();
        Self {
            kafka_settings: kafka_entries
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            retention_groups: config.retention_groups(),
            keep_finished: config.keep_finished(),
            follow_source_retention: config.follow_source_retention(),
            index_keys: config.index_keys(),
            value_format: config.value_format(),
            key_format: config.key_format(),
            validation: config.validation(),
            schema: config.schema(),
            sqs: config.sqs(),
            replication_factor: config.replication_factor,
            min_isr: config.min_isr,
            retention_ms: config.retention_ms,
            retention_bytes: config.retention_bytes,
            compact: config.compact,
            max_record_bytes: config.max_record_bytes,
            compression: config.compression,
            unclean_election: config.unclean_election,
            owner: config.owner,
            partitioner: config.partitioner,
            dedup_window_ms: config.dedup_window_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn retention_groups_are_a_json_field_that_is_omitted_while_empty() {
        let released =
            r#"{"replication_factor":3,"min_isr":2,"compact":false,"kafka_settings":{"a":"b"}"#;
        let text = format!(r#"{released},"retention_groups":["a,b","c"]}}"#);

        let mut config: TopicConfig = serde_json::from_str(&text).unwrap();
        assert_eq!(config.retention_groups().len(), 2);
        assert_eq!(config.kafka_entries().count(), 1);
        assert_eq!(serde_json::to_string(&config).unwrap(), text);

        config.set_retention_groups(&BTreeSet::new());
        let text = serde_json::to_string(&config).unwrap();
        assert_eq!(text, format!("{released}}}"));
    }
}
