//! The types of the engine that released signatures mention, as plain data with the fields that they
//! had in 0.3.0. Programs cannot name them, but can deserialize them and read their fields.

use crate::access::{GrantSpec, GrantSpecs, Identity};
use crate::ids::{
    At, BrokerEpoch, BrokerId, ClusterId, GroupId, LeaderEpoch, Offset, PartEpoch, RunId,
    StorageId, TopicId, TopicName, TopicPartition,
};
use crate::record::transaction::ProducerEpoch;
use crate::topic::TopicConfig;
use crate::wire::tenants::Tenant;
use crate::work::backoff::Backoff;
use crate::work::{Condition, DeadLetterMode, JobId, JobState};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;

pub(super) use crate::image_hash::ImageHash;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    pub cluster_id: ClusterId,
    pub at: At,
    pub hash: ImageHash,
    pub feature_level: u16,
    #[serde(deserialize_with = "crate::by_broker::deserialize")]
    pub voters: BTreeMap<BrokerId, StorageId>,
    #[serde(deserialize_with = "crate::by_broker::deserialize")]
    pub brokers: BTreeMap<BrokerId, BrokerEntry>,
    pub topics: BTreeMap<TopicId, Arc<TopicEntry>>,
    pub tombstones: BTreeMap<TopicId, u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub grants: Arc<GrantSpecs>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account_keys: Option<Arc<serde_json::Value>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub identity: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub balancing: Balancing,
    #[serde(default, skip_serializing_if = "is_default")]
    pub tenants: Arc<BTreeMap<String, Tenant>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Op {
    SetBroker {
        id: BrokerId,
        entry: BrokerEntry,
    },
    RemoveBroker {
        id: BrokerId,
    },
    SetBalancing {
        balancing: Balancing,
    },
    SetPartition {
        partition: TopicPartition,
        entry: PartitionEntry,
    },
    AddTopic {
        id: TopicId,
        entry: Arc<TopicEntry>,
    },
    SetTopicConfig {
        id: TopicId,
        config: TopicConfig,
    },
    AddPartitions {
        id: TopicId,
        partitions: Vec<PartitionEntry>,
    },
    DeleteTopic {
        id: TopicId,
    },
    SetVoters {
        #[serde(deserialize_with = "crate::by_broker::deserialize")]
        voters: BTreeMap<BrokerId, StorageId>,
    },
    SetGrant {
        name: String,
        grant: Option<GrantSpec>,
    },
    SetAccountKeys {
        keys: serde_json::Value,
    },
    SetTenant {
        name: String,
        tenant: Option<Box<Tenant>>,
    },
    SetLastBackup {
        at_ms: i64,
    },
    SetFeatureLevel {
        level: u16,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerEntry {
    pub storage_id: StorageId,
    pub boot: u64,
    pub run_id: RunId,
    pub broker_epoch: BrokerEpoch,
    pub api_base: String,
    pub peer_base: String,
    pub zone: Option<String>,
    pub versions: (u16, u16),
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed: Option<bool>,
    pub state: BrokerState,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rolled_back: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub same_versions: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BrokerState {
    Fenced,
    Active,
    Draining,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicEntry {
    pub name: TopicName,
    pub config: TopicConfig,
    pub partitions: Vec<PartitionEntry>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grown: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionEntry {
    pub replicas: Vec<BrokerId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adding: Vec<BrokerId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removing: Vec<BrokerId>,
    pub isr: Vec<BrokerId>,
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub part_epoch: PartEpoch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_min_isr: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub placement: Placement,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Placement {
    #[default]
    Free,
    Planned(Vec<BrokerId>),
    Pinned,
    Elected(BrokerId),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancing {
    pub automatic: bool,
    pub state: RebalanceState,
    pub round: u32,
    pub members: Vec<(BrokerId, Option<String>)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RebalanceState {
    #[default]
    Finished,
    Running,
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipEntry {
    pub id: BrokerId,
    pub storage_id: StorageId,
    pub boot: u64,
    pub run_id: RunId,
    pub counter: u64,
    pub api_base: String,
    pub peer_base: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<String>,
    pub applied: At,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founders: Option<Vec<BrokerId>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipMessage {
    pub open: bool,
    pub digest: Vec<(BrokerId, RunId, u64)>,
    pub entries: Vec<GossipEntry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetched {
    pub code: Code,
    pub high_watermark: u64,
    pub log_start: u64,
    #[serde(skip)]
    pub last_stable: u64,
    #[serde(skip)]
    pub aborted: Option<Vec<Aborted>>,
    #[serde(skip)]
    pub batches: Vec<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchFrom {
    pub leader_epoch: i32,
    pub offset: i64,
    pub bytes_max: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aborted {
    pub producer_id: u64,
    pub first_offset: Offset,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobReport {
    pub id: JobId,
    pub state: JobState,
    pub attempts: u32,
    pub last_error: Option<String>,
    pub wait_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkingOn {
    pub topic: TopicId,
    pub settings: Settings,
    pub waiting_workers: u64,
    pub partitions: Vec<OpenRecords>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub max_attempts: u32,
    pub ack_wait_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<TopicName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_principal: Option<Identity>,
    pub ordered: bool,
    pub from_end: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filter: Vec<Condition>,
    #[serde(skip_serializing_if = "is_default")]
    pub dead_letters: DeadLetterMode,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_name: Option<TopicName>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<NonZeroU32>,
    #[serde(skip_serializing_if = "is_default")]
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
            filter: Vec::new(),
            dead_letters: DeadLetterMode::Own,
            topic_name: None,
            paused: false,
            max_in_flight: None,
            backoff: Backoff::default(),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRecords {
    pub partition: u32,
    pub out: u64,
    pub waiting: u64,
    pub dying: u64,
    pub expired: u64,
    pub failed: u64,
    pub silent: u64,
    pub dead: u64,
    #[serde(default)]
    pub filtered: u64,
    #[serde(default)]
    pub skipped_dead_letters: u64,
    #[serde(default)]
    pub finished: u64,
    #[serde(default)]
    pub finished_end: Offset,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub producer: ProducerEpoch,
    pub state: State,
    pub timeout_ms: u64,
    pub open_ms: Option<u64>,
    pub participants: Participants,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participants {
    pub topics: BTreeMap<TopicId, BTreeSet<u32>>,
    pub groups: BTreeSet<GroupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Empty,
    Ongoing,
    PrepareCommit,
    PrepareAbort,
    CompleteCommit,
    CompleteAbort,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionalId(pub(super) String);

/// The name of a Kafka error code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Code(String);

impl Default for Code {
    fn default() -> Self {
        Self("None".to_owned())
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
