//! The settings of a topic, and the state of each of its partitions.

use crate::ids::{BrokerId, LeaderEpoch, PartEpoch};
use crate::limits::DEDUP_WINDOW_MS_DEFAULT;
use crate::record::Compression;
use crate::wire::admin::partitioner::Partitioner;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Settings of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicConfig {
    /// The requested number of replicas. `partitions[].replicas` may differ while brokers are
    /// missing.
    pub replication_factor: u32,
    /// The minimum number of in-sync replicas for accepting a publish with `acks=all`. It is also
    /// the size below which the ISR does not shrink.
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
    /// The Kafka settings that the other fields do not represent. See
    /// [`crate::control::kafka_settings`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kafka_settings: BTreeMap<String, String>,
}

impl TopicConfig {
    /// Returns the default settings with the given replication factor and `min_isr`.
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
        }
    }

    /// Returns how long idempotency keys are remembered, in milliseconds.
    pub fn dedup_window(&self) -> u32 {
        self.dedup_window_ms.map_or(DEDUP_WINDOW_MS_DEFAULT, |ms| {
            u32::try_from(ms).unwrap_or(u32::MAX)
        })
    }
}

/// One partition's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionEntry {
    /// The brokers that hold the partition, preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Replicas being added by a reassignment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adding: Vec<BrokerId>,
    /// Replicas to be dropped once the added ones are in sync.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removing: Vec<BrokerId>,
    /// Replicas that hold every committed record.
    pub isr: Vec<BrokerId>,
    /// The broker that accepts writes. `None` while no in-sync replica is alive, or if all of them
    /// were lost.
    pub leader: Option<BrokerId>,
    /// Grows with every change of leader, and whenever the leader's process restarts (R4).
    pub leader_epoch: LeaderEpoch,
    /// Grows with every change of this entry.
    pub part_epoch: PartEpoch,
    /// The previous `min_isr`, if the topic's `min_isr` was raised while too few replicas were in
    /// sync. It applies to this partition until enough replicas are in sync, and is then cleared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_min_isr: Option<u32>,
    /// What a rebalance may do with the partition.
    #[serde(default, skip_serializing_if = "Placement::is_free")]
    pub placement: Placement,
}

impl PartitionEntry {
    /// Returns the minimum number of in-sync replicas with which the partition accepts writes.
    pub fn floor(&self, config: &TopicConfig) -> u32 {
        self.former_min_isr
            .map_or(config.min_isr, |former| former.min(config.min_isr))
            .max(1)
    }

    /// Returns how many in-sync replicas must compare their logs after a restart to ensure that at
    /// least one of the compared logs is intact (R7).
    pub fn logs_to_compare(&self, config: &TopicConfig) -> usize {
        usize::try_from(self.floor(config))
            .unwrap_or(usize::MAX)
            .min(self.isr.len())
    }
}

/// What a rebalance may do with a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Placement {
    /// The partition may be moved.
    #[default]
    Free,
    /// The running rebalance will move the partition to these replicas, preferred leader first.
    Planned(Vec<BrokerId>),
    /// The partition's replicas were chosen manually.
    Pinned,
    /// Like `Pinned`, but leadership returns to this broker instead of the first replica.
    Elected(BrokerId),
}

impl Placement {
    /// Returns whether rebalances leave the partition alone.
    pub fn is_pinned(&self) -> bool {
        matches!(self, Self::Pinned | Self::Elected(_))
    }

    /// Returns the replicas that the running rebalance will move the partition to.
    pub fn planned(&self) -> Option<&[BrokerId]> {
        match self {
            Self::Planned(replicas) => Some(replicas),
            Self::Free | Self::Pinned | Self::Elected(_) => None,
        }
    }

    pub(super) fn is_free(&self) -> bool {
        *self == Self::Free
    }
}

impl PartitionEntry {
    /// Returns whether replicas are being added or removed.
    pub fn is_moving(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Returns the replica that leadership returns to.
    pub fn preferred(&self) -> Option<BrokerId> {
        match self.placement {
            Placement::Elected(id)
                if self.replicas.contains(&id) && !self.removing.contains(&id) =>
            {
                Some(id)
            }
            _ => self.replicas.first().copied(),
        }
    }
}
