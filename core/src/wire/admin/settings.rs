//! Request bodies that set a topic's settings.

use crate::control::image::TopicConfig;
use crate::ids::BrokerId;
use crate::limits::min_isr_default;
use crate::record::Compression;
use serde::{Deserialize, Serialize};

/// Body of `PATCH /admin/topics/{name}`. An omitted setting keeps its value. In a new topic, it gets its default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = AlterTopicRequest))]
pub struct TopicSettings {
    /// New number of partitions. It cannot be lower than the current number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// New number of replicas per partition. Added replicas catch up; surplus ones are dropped once enough others are in sync.
    #[serde(default, alias = "rf", skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// Minimum number of in-sync replicas for a publish. While it has its default value, it changes with the replication factor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_isr: Option<u32>,
    /// Delete records older than this; `null` for no limit.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub retention_ms: Option<Option<u64>>,
    /// Delete the oldest records when a partition exceeds this size; `null` for no limit.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub retention_bytes: Option<Option<u64>>,
    /// Keep only the newest record of each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact: Option<bool>,
    /// Reject records larger than this; `null` for the global limit.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub max_record_bytes: Option<Option<u64>>,
    /// Compression that the leader applies to uncompressed batches: `lz4` or `zstd`; `null` for none.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub compression: Option<Option<Compression>>,
    /// Allow an out-of-sync replica to become leader when no in-sync replica is alive. Acknowledged records that it lacks are LOST.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean_election: Option<bool>,
    /// Opaque JSON that identifies the program that manages the topic; `null` removes it.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub owner: Option<Option<serde_json::Value>>,
}

/// An older name for [`TopicSettings`].
pub type AlterTopicRequest = TopicSettings;

impl TopicSettings {
    /// Returns the topic's configuration after these settings are applied. A `min_isr` that has its
    /// default value follows the replication factor. Otherwise a topic reduced from three replicas
    /// to two would keep a `min_isr` of 2, and reject writes during every restart.
    pub(crate) fn settled(&self, before: Option<&TopicConfig>, usual_copies: u32) -> TopicConfig {
        let copies = self
            .replication_factor
            .or(before.map(|before| before.replication_factor));
        let copies = copies.unwrap_or(usual_copies);
        let chosen =
            before.filter(|before| before.min_isr != min_isr_default(before.replication_factor));
        let min_isr = self
            .min_isr
            .or(chosen.map(|before| before.min_isr))
            .unwrap_or(min_isr_default(copies));
        let before = before
            .cloned()
            .unwrap_or_else(|| TopicConfig::with_copies(copies, min_isr));
        TopicConfig {
            replication_factor: copies,
            min_isr,
            retention_ms: self.retention_ms.unwrap_or(before.retention_ms),
            retention_bytes: self.retention_bytes.unwrap_or(before.retention_bytes),
            compact: self.compact.unwrap_or(before.compact),
            max_record_bytes: self.max_record_bytes.unwrap_or(before.max_record_bytes),
            compression: self.compression.unwrap_or(before.compression),
            unclean_election: self.unclean_election.unwrap_or(before.unclean_election),
            owner: self.owner.clone().unwrap_or(before.owner),
            partitioner: before.partitioner,
            dedup_window_ms: before.dedup_window_ms,
            kafka_settings: before.kafka_settings,
        }
    }

    /// Returns the settings that give a new topic the same configuration as `config`, except for
    /// the owner.
    pub fn like(config: &TopicConfig) -> Self {
        Self {
            partitions: None,
            replication_factor: Some(config.replication_factor),
            min_isr: Some(config.min_isr),
            retention_ms: config.retention_ms.map(Some),
            retention_bytes: config.retention_bytes.map(Some),
            compact: config.compact.then_some(true),
            max_record_bytes: config.max_record_bytes.map(Some),
            compression: config.compression.map(Some),
            unclean_election: config.unclean_election.then_some(true),
            owner: None,
        }
    }
}

/// Body of `POST /admin/topics`. You can also send each field as a query parameter instead.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CreateTopicRequest {
    /// Its name.
    pub name: String,
    /// Number of partitions; default 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// Replicas per partition, at most one per broker; default 3, or the number of brokers if lower.
    #[serde(default, alias = "rf", skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// Preferred leader of partition 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub owner_id: Option<BrokerId>,
    /// Minimum number of in-sync replicas for a publish; default 2 with three or more replicas, otherwise 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_isr: Option<u32>,
    /// Delete records older than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_ms: Option<u64>,
    /// Delete the oldest records when a partition exceeds this size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_bytes: Option<u64>,
    /// Keep only the newest record of each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact: Option<bool>,
    /// Reject records larger than this. The default and maximum is the global limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_record_bytes: Option<u64>,
    /// Compression that the leader applies to uncompressed batches; default none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub compression: Option<Compression>,
    /// Allow an out-of-sync replica to become leader when no in-sync replica is alive. Acknowledged records that it lacks are LOST.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean_election: Option<bool>,
    /// Opaque JSON that identifies the program that manages the topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<serde_json::Value>,
}

impl CreateTopicRequest {
    /// Creates a request for a topic with this name and these settings.
    pub fn new(name: impl Into<String>, settings: TopicSettings) -> Self {
        Self {
            name: name.into(),
            partitions: settings.partitions,
            replication_factor: settings.replication_factor,
            owner_id: None,
            min_isr: settings.min_isr,
            retention_ms: settings.retention_ms.flatten(),
            retention_bytes: settings.retention_bytes.flatten(),
            compact: settings.compact,
            max_record_bytes: settings.max_record_bytes.flatten(),
            compression: settings.compression.flatten(),
            unclean_election: settings.unclean_election,
            owner: settings.owner.flatten(),
        }
    }

    /// Returns the requested settings.
    pub fn settings(&self) -> TopicSettings {
        TopicSettings {
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            min_isr: self.min_isr,
            retention_ms: self.retention_ms.map(Some),
            retention_bytes: self.retention_bytes.map(Some),
            compact: self.compact,
            max_record_bytes: self.max_record_bytes.map(Some),
            compression: self.compression.map(Some),
            unclean_election: self.unclean_election,
            owner: self.owner.clone().map(Some),
        }
    }
}

/// Distinguishes a field that is `null` from one that is missing.
mod present {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<T: Serialize, S: Serializer>(
        value: &Option<Option<T>>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        value.as_ref().and_then(Option::as_ref).serialize(to)
    }

    pub(super) fn deserialize<'de, T, D>(from: D) -> Result<Option<Option<T>>, D::Error>
    where
        T: Deserialize<'de>,
        D: Deserializer<'de>,
    {
        Option::deserialize(from).map(Some)
    }
}
