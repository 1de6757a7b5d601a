//! Bodies of the admin API: topics, brokers, groups.
//!
//! `owner`, `owner_id`, `leader_id` and `is_owner` are terms from the legacy API. The owner of a
//! topic is the leader of its partition 0, and `leader_id` is the controller.

mod altered;
mod batch;
mod brokers;
mod events;
mod groups;
pub(crate) mod present;
mod settings;

pub use crate::partitioner::Partitioner;
pub use altered::TopicAltered;
pub use batch::{TopicCreations, TopicResult, TopicsCreated};
pub use brokers::{BrokerDescription, BrokerList, BrokerStanding};
pub use events::{ClusterEvent, EventList};
pub use groups::{
    AssignedPartition, GroupAssignment, GroupDeleted, GroupList, GroupPartition, GroupReset,
    GroupStatus, GroupSummary, MemberDetail, ResetGroupRequest, ResetPartition, ResetTo,
};
pub use settings::{TopicCreation, TopicPatch};

#[allow(deprecated)]
pub use crate::deprecated::{
    groups::GroupDetail,
    topic_options::{TopicOptions, WithOptions},
    topics::{AlterTopicRequest, CreateTopicRequest, CreateTopicsRequest, TopicSettings},
};

use crate::ids::{At, BrokerId, ClusterId, ControllerEpoch, LeaderEpoch, Offset, TopicId};
use crate::topic::TopicConfig;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Response to `POST /admin/topics`. A majority of the voters has stored the topic, and the responding broker knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicCreated {
    /// `ok`.
    pub status: String,
    /// The topic's name.
    pub topic: String,
    /// Leader of partition 0.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub owner_id: Option<BrokerId>,
    /// The controller.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader_id: Option<BrokerId>,
    /// The topic's unique id.
    #[cfg_attr(feature = "openapi", schema(value_type = uuid::Uuid))]
    pub id: TopicId,
    /// False if the topic already existed with the requested settings.
    pub created: bool,
    /// Identifies the program that manages the topic, such as the Kubernetes operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<serde_json::Value>,
    /// Number of partitions.
    pub partitions: u32,
    /// Replicas per partition.
    pub replication_factor: u32,
    /// With `wait=ready`: whether every partition had a leader and all replicas in sync before the timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// The metadata version that contains the topic.
    #[cfg_attr(feature = "openapi", schema(value_type = ImagePlace))]
    pub at: At,
}

/// A version of the cluster's metadata.
#[cfg(feature = "openapi")]
#[derive(utoipa::ToSchema)]
#[allow(dead_code, reason = "describes ids::At")]
pub struct ImagePlace {
    /// Epoch of the controller.
    epoch: u64,
    /// Increases with each metadata change.
    version: u64,
}

/// Response to `GET /admin/brokers/{broker}/found-anew`: the metadata and replicas that a broker still has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Remains {
    /// The broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub broker_id: BrokerId,
    /// Together with `version`, identifies the newest metadata that the broker has.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub controller_epoch: ControllerEpoch,
    /// Increases with each metadata change.
    pub version: u64,
    /// The brokers that elect the controller. A majority of them must be running.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub voters: Vec<BrokerId>,
    /// The last known addresses of all brokers.
    pub addresses: Vec<String>,
    /// Every partition of the cluster.
    pub partitions: Vec<RemainsOfPartition>,
}

/// One partition in [`Remains`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RemainsOfPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition's index within the topic.
    pub partition: u32,
    /// The last known in-sync replicas.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub isr: Vec<BrokerId>,
    /// The log end of this broker's replica, if it has one.
    pub log_end: Option<Offset>,
}

/// Body of `POST /admin/brokers/{broker}/found-anew`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FoundAnewRequest {
    /// Ids of the voters whose volumes are permanently lost.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub lost: BTreeSet<BrokerId>,
}

/// Body of `POST /admin/topics/{name}/reassign`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReassignRequest {
    /// The partitions to move. Other partitions are unaffected.
    pub moves: Vec<PartitionMove>,
}

/// One partition of a [`ReassignRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionMove {
    /// The partition to move.
    pub partition: u32,
    /// The target replicas, preferred leader first.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub replicas: Vec<BrokerId>,
}

/// One topic: `GET /admin/topics/{name}`, and an element of [`TopicList`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicDescription {
    /// The topic's name.
    pub topic: String,
    /// The topic's name, the same as `topic`.
    pub name: String,
    /// Its unique id, which changes if the topic is deleted and recreated.
    #[cfg_attr(feature = "openapi", schema(value_type = uuid::Uuid))]
    pub id: TopicId,
    /// Leader of partition 0.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub owner: Option<BrokerId>,
    /// Leader of partition 0.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader: Option<BrokerId>,
    /// Other replicas of partition 0.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub followers: Vec<BrokerId>,
    /// Replicas of partition 0, preferred leader first.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub replicas: Vec<BrokerId>,
    /// In-sync replicas of partition 0.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub isr: Vec<BrokerId>,
    /// How many replicas partition 0 has.
    pub replica_count: usize,
    /// Brokers that are alive and up to date.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub alive_brokers: Vec<BrokerId>,
    /// Number of partitions.
    pub partition_count: usize,
    /// The configured number of replicas per partition.
    pub replication_factor: u32,
    /// Its settings.
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub config: TopicConfig,
    /// Every partition.
    pub partitions: Vec<PartitionDescription>,
}

/// One partition of a [`TopicDescription`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionDescription {
    /// Index within the topic.
    pub id: u32,
    /// The broker that accepts writes.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader: Option<BrokerId>,
    /// Increases with every leader change.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub leader_epoch: LeaderEpoch,
    /// Brokers that hold a replica of the partition, preferred leader first.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub replicas: Vec<BrokerId>,
    /// Replicas that hold every committed record.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub isr: Vec<BrokerId>,
    /// Replicas being added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub adding: Vec<BrokerId>,
    /// Replicas to be dropped once the added ones are in sync.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub removing: Vec<BrokerId>,
    /// The previous `min_isr`, which still applies because too few replicas were in sync when `min_isr` was raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_min_isr: Option<u32>,
    /// The responding broker's leader epoch, if it leads the partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leads_in: Option<LeaderEpoch>,
    /// The first retained offset, if the responding broker has a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_start: Option<Offset>,
    /// The offset below which records are committed, if the responding broker has a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub high_watermark: Option<Offset>,
    /// The next offset to be appended, if the responding broker has a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_end: Option<Offset>,
    /// The number of records that each follower has not confirmed, if the responding broker leads the partition.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u64>))]
    pub lag: BTreeMap<BrokerId, u64>,
}

/// Response to `GET /admin/topics`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicList {
    /// Sorted by name. Internal topics are omitted unless requested.
    pub topics: Vec<TopicDescription>,
}

/// Response to a change of a topic's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicasChanged {
    /// `ok`.
    pub status: String,
    /// The topic.
    pub topic: String,
    /// Leader of partition 0.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub owner: Option<BrokerId>,
    /// Other replicas of partition 0. An added replica is listed immediately, and joins the ISR once it has caught up.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub followers: Vec<BrokerId>,
    /// How many replicas partition 0 has.
    pub replica_count: usize,
}

/// Response to `DELETE /admin/topics/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicDeleted {
    /// `ok`.
    pub status: String,
    /// The topic's name.
    pub topic: String,
    /// The unique id of the deleted topic.
    #[cfg_attr(feature = "openapi", schema(value_type = uuid::Uuid))]
    pub id: TopicId,
}

/// Response to `GET /replicas/{topic}`. The top-level fields describe partition 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicReplicas {
    /// The topic.
    pub topic: String,
    /// Leader of partition 0.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub owner: Option<BrokerId>,
    /// In-sync replicas of partition 0, including the leader.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub isr: Vec<BrokerId>,
    /// Replicas of partition 0.
    pub replicas: Vec<ReplicaDescription>,
    /// Every partition.
    #[serde(default)]
    pub partitions: Vec<PartitionDescription>,
}

/// One replica of [`TopicReplicas`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaDescription {
    /// The broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub broker_id: BrokerId,
    /// Base URL of its client listener.
    pub api_base: String,
    /// Whether this replica is the partition's leader.
    pub is_owner: bool,
    /// Whether this replica is in sync, that is, holds every committed record.
    pub in_isr: bool,
}

/// Response to `GET /admin/leader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ControllerDescription {
    /// The responding broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub broker_id: BrokerId,
    /// Whether the responding broker is the controller.
    pub this_broker_is_leader: bool,
    /// The controller.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub controller_id: Option<BrokerId>,
    /// The controller, under the field's legacy name.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader_id: Option<BrokerId>,
    /// The controller's epoch.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub controller_epoch: ControllerEpoch,
}

/// Response to `GET /metadata`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Metadata {
    /// The controller.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader_id: Option<BrokerId>,
    /// The cluster's id, which changes if the brokers are restarted on empty volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<uuid::Uuid>))]
    pub cluster_id: Option<ClusterId>,
    /// Version of the cluster's metadata.
    pub version: u64,
    /// Epoch of the controller that proposed this version of the metadata.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub controller_epoch: ControllerEpoch,
    /// Replicas of each topic's partition 0, its leader first.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Vec<u32>>))]
    pub topics: BTreeMap<String, Vec<BrokerId>>,
    /// In-sync replicas of each topic's partition 0.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Vec<u32>>))]
    pub isr: BTreeMap<String, Vec<BrokerId>>,
}

/// Response to `GET /admin/isr`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct IsrOverview {
    /// The controller.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader_id: Option<BrokerId>,
    /// The topics, by name.
    pub topics: BTreeMap<String, TopicIsr>,
}

/// One topic of [`IsrOverview`]. Fields describe partition 0 unless noted otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicIsr {
    /// Leader of partition 0.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub owner: Option<BrokerId>,
    /// Other replicas of partition 0.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub followers: Vec<BrokerId>,
    /// In-sync replicas of partition 0, including the leader.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub isr: Vec<BrokerId>,
    /// Whether each replica's broker is alive.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, bool>))]
    pub alive: BTreeMap<BrokerId, bool>,
    /// Followers that must hold a record before it is acknowledged: `min_isr − 1`.
    pub min_sync_followers: u32,
    /// Minimum number of in-sync replicas for a publish.
    #[serde(default)]
    pub min_isr: u32,
    /// Every partition.
    #[serde(default)]
    pub partitions: Vec<PartitionDescription>,
}
