//! The configuration of a topic, as brokers store and describe it.

mod described;
mod sizes;

pub use described::TopicConfig;

use crate::ids::GroupId;
use crate::limits::DEDUP_WINDOW_MS_DEFAULT;
use crate::partitioner::Partitioner;
use crate::record::Compression;
use crate::wire::formats::{Formats, KeyFormat, Schema, Validation, ValueFormat};
use crate::wire::sqs::SqsQueue;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A topic's settings in the brokers. The client does not export this type, so it can gain fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredConfig {
    /// The requested number of replicas per partition. A partition's actual number of replicas may
    /// differ while brokers are missing.
    pub replication_factor: u32,
    /// The minimum number of in-sync replicas that a partition needs to accept a publish with
    /// `acks=all`. The ISR also never shrinks below this size.
    pub min_isr: u32,
    /// Delete records older than this, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_ms: Option<u64>,
    /// Delete the oldest records when a partition exceeds this size, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_bytes: Option<u64>,
    /// Keep only the newest record of each key.
    #[serde(default)]
    pub compact: bool,
    /// Reject records larger than this, in bytes. `None` means [`crate::limits::RECORD_BYTES_MAX`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_record_bytes: Option<u64>,
    /// How the leader compresses batches that arrive uncompressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<Compression>,
    /// Whether to elect a live replica outside the ISR once no ISR member is alive. This can lose
    /// acknowledged records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unclean_election: bool,
    /// Opaque JSON that is stored for the program that manages the topic, such as the operator's
    /// owner reference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<serde_json::Value>,
    /// How a key selects its partition.
    #[serde(default, skip_serializing_if = "Partitioner::is_default")]
    pub partitioner: Partitioner,
    /// How long idempotency keys are remembered. `None` means [`DEDUP_WINDOW_MS_DEFAULT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dedup_window_ms: Option<u64>,
    /// The topic's Kafka configuration entries that have no corresponding field in this struct.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kafka_settings: BTreeMap<String, String>,
    /// The groups that must all finish a record before it is deleted, if there are any.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retention_groups: BTreeSet<GroupId>,
    /// Whether the records that `retention_groups` have finished stay until `retention_ms` has passed.
    /// It is never set without such groups, or in topics from before release 0.6.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_finished: bool,
    /// Whether dead letters that are no longer needed get the age limit of the topic in which they
    /// failed, unless this topic has its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow_source_retention: bool,
    /// Whether replicas index the records of each key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub index_keys: bool,
    /// How values are returned over HTTP, and what validation requires of them.
    #[serde(default, skip_serializing_if = "ValueFormat::is_default")]
    pub value_format: ValueFormat,
    /// How keys are returned over HTTP.
    #[serde(default, skip_serializing_if = "KeyFormat::is_default")]
    pub key_format: KeyFormat,
    /// What happens to a value that does not match `value_format` or `schema`.
    #[serde(default, skip_serializing_if = "Validation::is_default")]
    pub validation: Validation,
    /// The JSON Schema of the values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<Schema>,
    /// Set if the topic is an SQS queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sqs: Option<Box<SqsQueue>>,
}

impl StoredConfig {
    /// Returns the settings that state only a replication factor and `min_isr`.
    pub fn with_copies(replication_factor: u32, min_isr: u32) -> Self {
        Self {
            replication_factor,
            min_isr,
            retention_ms: None,
            retention_bytes: None,
            compact: false,
            max_record_bytes: None,
            compression: None,
            unclean_election: false,
            owner: None,
            partitioner: Partitioner::default(),
            dedup_window_ms: None,
            kafka_settings: BTreeMap::new(),
            retention_groups: BTreeSet::new(),
            keep_finished: false,
            follow_source_retention: false,
            index_keys: false,
            value_format: ValueFormat::Legacy,
            key_format: KeyFormat::Auto,
            validation: Validation::Off,
            schema: None,
            sqs: None,
        }
    }

    /// Returns the formats of readers that request none.
    pub fn formats(&self) -> Formats {
        Formats::new(Some(self.value_format), Some(self.key_format))
    }

    /// Returns whether the topic has a format, validation or a schema.
    pub fn describes_values(&self) -> bool {
        !(self.value_format.is_default()
            && self.key_format.is_default()
            && self.validation.is_default()
            && self.schema.is_none())
    }

    /// Returns how long idempotency keys are remembered, in milliseconds.
    pub fn dedup_window(&self) -> u32 {
        self.dedup_window_ms.map_or(DEDUP_WINDOW_MS_DEFAULT, |ms| {
            u32::try_from(ms).unwrap_or(u32::MAX)
        })
    }

    /// Returns whether Kafka consumers see the leader's timestamps instead of the producers'.
    pub fn uses_append_time(&self) -> bool {
        self.kafka_settings
            .get("message.timestamp.type")
            .is_some_and(|kind| kind == "LogAppendTime")
    }
}
