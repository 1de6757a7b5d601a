//! Request and response bodies for consumer groups.

// This import exists only for rustdoc. The doc comments below link to this deprecated type by its
// short name. They are also the source of the OpenAPI document.
#[cfg(doc)]
#[allow(deprecated)]
use super::GroupDetail;
use crate::ids::Offset;
use crate::wire::work::{SelectorStatus, WorkStatus};
use serde::{Deserialize, Serialize};

/// Response to `GET /groups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupList {
    /// Sorted by name.
    pub groups: Vec<GroupSummary>,
}

/// One group of a [`GroupList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupSummary {
    /// Its name.
    pub group_id: String,
}

/// Response to `GET /groups/{id}`, with all settings and counts of its work queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = GroupDetail))]
#[non_exhaustive]
pub struct GroupStatus {
    /// Its name.
    pub group_id: String,
    /// Increases with each change of the group's membership; 0 without members.
    #[serde(default)]
    pub epoch: u64,
    /// Its current members.
    pub members: Vec<MemberDetail>,
    /// Its committed offsets and lag.
    pub partitions: Vec<GroupPartition>,
    /// Topics that the group uses as work queues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub work: Vec<WorkStatus>,
    /// The selectors that the group has stored. If several set the same default for a topic, the last one applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selectors: Vec<SelectorStatus>,
    /// How its partitions are assigned; absent without members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assignment: Option<GroupAssignment>,
}

impl GroupStatus {
    /// Creates a group's status from its members, partitions and work queues.
    pub fn new(
        group_id: String,
        epoch: u64,
        members: Vec<MemberDetail>,
        partitions: Vec<GroupPartition>,
        work: Vec<WorkStatus>,
    ) -> Self {
        Self {
            group_id,
            epoch,
            members,
            partitions,
            work,
            selectors: Vec::new(),
            assignment: None,
        }
    }
}

/// How a group's partitions are assigned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct GroupAssignment {
    /// `consumer`, or the type of a Kafka group that shares something other than partitions, such as `connect`.
    pub protocol_type: String,
    /// The assignor's name, such as `range` or `stream`.
    pub assignor: String,
    /// Whether one of the members assigns, instead of the broker.
    pub client_side: bool,
    /// Whether a member uses Kafka's consumer protocol (KIP-848).
    pub consumer_protocol: bool,
    /// Whether partitions are being reassigned, so that some may have no consumer for now.
    pub rebalancing: bool,
}

/// One member of a [`GroupDetail`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MemberDetail {
    /// Its name.
    pub consumer_id: String,
    /// Its assigned partitions.
    pub assigned: Vec<AssignedPartition>,
    /// Time in ms until the session expires, unless it is renewed.
    pub expires_in_ms: u64,
}

/// A partition that is assigned to a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AssignedPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
}

/// A group's progress in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset of the last processed record (−1: none).
    pub committed: i64,
    /// The next offset to read.
    pub next_offset: Offset,
    /// The offset below which records can be read; absent if no reachable broker reports it.
    pub high_watermark: Option<Offset>,
    /// `high_watermark − next_offset`, not counting records that retention has deleted or that workers have acknowledged.
    pub lag: Option<u64>,
    /// How many offsets after `committed` retention or a purge has deleted. Absent if none, and for a work queue, which counts them as `expired`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<u64>,
    /// The member that reads the partition.
    pub consumer_id: Option<String>,
    /// Whether the partition has unprocessed records but no consumer, and the group is not paused.
    pub stuck: bool,
    /// For how long records have waited while the group neither committed nor finished a job. Absent below 30 s, and while it is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_ms: Option<u64>,
}

/// Body of `POST /groups/{id}/reset`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResetGroupRequest {
    /// Reset only this topic. Default: all topics that the group has read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Reset only these partitions of the topic. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<Vec<u32>>,
    /// Where the group resumes reading.
    pub to: ResetTo,
    /// Return the new offsets without applying them.
    #[serde(default)]
    pub dry_run: bool,
}

/// Where a group resumes reading after a reset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "use earliest, latest, an offset, timestamp:<ms> or an RFC 3339 time such as \
    2026-05-01T09:00:00Z"
)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum ResetTo {
    /// Resume at this offset.
    Offset(Offset),
    /// `earliest`, `latest`, an offset, `timestamp:<ms since 1970>`, or a time as in RFC 3339.
    Text(String),
}

/// Response to `POST /groups/{id}/reset`. Except in a dry run, every in-sync replica has stored the new offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupReset {
    /// Its name.
    pub group_id: String,
    /// Whether this was a dry run.
    pub dry_run: bool,
    /// The new offsets.
    pub partitions: Vec<ResetPartition>,
}

/// A group's new offset in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResetPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The previous committed offset (−1: none).
    pub before: i64,
    /// The new committed offset (−1: none).
    pub committed: i64,
    /// The next offset to read.
    pub next_offset: Offset,
}

/// Response to `DELETE /groups/{id}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupDeleted {
    /// `ok`.
    pub status: String,
    /// Its name.
    pub group_id: String,
}
