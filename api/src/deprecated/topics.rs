//! Bodies for topics that lack the settings of later releases.

use crate::ids::BrokerId;
use crate::record::Compression;
use crate::topic::TopicConfig;
use crate::wire::admin::present;
use serde::{Deserialize, Serialize};

/// Body of `PATCH /admin/topics/{name}`. An omitted setting keeps its value. In a new topic, it gets its default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[deprecated(since = "0.4.0", note = "use `TopicPatch`")]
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
    pub retention_ms: Option<Option<u64>>,
    /// Delete the oldest records when a partition exceeds this size; `null` for no limit.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    pub retention_bytes: Option<Option<u64>>,
    /// Keep only the newest record of each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact: Option<bool>,
    /// Reject records larger than this; `null` for the global limit.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    pub max_record_bytes: Option<Option<u64>>,
    /// Compression that the leader applies to uncompressed batches: `lz4` or `zstd`; `null` for none.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    pub compression: Option<Option<Compression>>,
    /// Allow an out-of-sync replica to become leader when no in-sync replica is alive. Acknowledged records that it lacks are LOST.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean_election: Option<bool>,
    /// Opaque JSON that identifies the program that manages the topic; `null` removes it.
    #[serde(default, with = "present", skip_serializing_if = "Option::is_none")]
    pub owner: Option<Option<serde_json::Value>>,
}

/// An older name for [`TopicSettings`].
#[deprecated(since = "0.4.0", note = "use `TopicPatch`")]
pub type AlterTopicRequest = TopicSettings;

impl TopicSettings {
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
#[deprecated(since = "0.4.0", note = "use `TopicCreation`")]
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

/// Body of `POST /admin/topics:batch`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[deprecated(since = "0.4.0", note = "use `TopicCreations`")]
pub struct CreateTopicsRequest {
    /// The topics to create, at most 1,000. Each succeeds or fails independently.
    pub topics: Vec<CreateTopicRequest>,
}
