//! Bodies for groups that lack the settings and counts of later releases.

use crate::wire::admin::{GroupPartition, MemberDetail};
use crate::wire::work::BeginAt;
use crate::work::Condition;
use serde::{Deserialize, Serialize};

/// Response to `GET /groups/{id}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[deprecated(since = "0.4.0", note = "use `GroupStatus`")]
pub struct GroupDetail {
    /// Its name.
    pub group_id: String,
    /// Increases with each change of the group's membership; 0 without members.
    #[serde(default)]
    pub epoch: u64,
    /// Its current members.
    pub members: Vec<MemberDetail>,
    /// Its progress in each partition.
    pub partitions: Vec<GroupPartition>,
    /// Topics that the group uses as work queues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub work: Vec<GroupWork>,
}

/// Body of `PATCH /groups/{group}`: work queue settings for one topic. Omitted settings are unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[deprecated(since = "0.4.0", note = "use `WorkSettings`")]
pub struct GroupSettingsRequest {
    /// The topic.
    pub topic: String,
    /// Failed attempts before a record is dead-lettered, 1 to 1000; default 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// Visibility timeout in ms, 1000 to 43200000; default 30000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_wait_ms: Option<u64>,
    /// The dead-letter topic. An empty string selects the default, `<topic>.dead`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<String>,
    /// Whether records with the same key are processed one at a time; default true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordered: Option<bool>,
    /// Only records that match all of these conditions are delivered. The others count as acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<Vec<Condition>>,
    /// Where a group without an offset in the topic starts: `earliest`, or `latest` for records published from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<BeginAt>,
}

/// A work queue's settings and progress in one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[deprecated(since = "0.4.0", note = "use `WorkStatus`")]
pub struct GroupWork {
    /// The topic.
    pub topic: String,
    /// See [`GroupSettingsRequest`] for this and the other settings.
    pub max_attempts: u32,
    /// ms.
    pub ack_wait_ms: u64,
    /// The dead-letter topic.
    pub dead_letter_topic: String,
    /// Whether records with the same key are processed one at a time.
    pub ordered: bool,
    /// The filter that records must match.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filter: Vec<Condition>,
    /// Where the group started.
    pub from: BeginAt,
    /// Number of workers that are waiting for a record.
    pub waiting_workers: u64,
    /// Number of records that workers have taken and not yet acknowledged.
    pub out: u64,
    /// Records that are waiting for a retry.
    pub retries: u64,
    /// Number of records that are being dead-lettered.
    pub dying: u64,
    /// Records that were deleted from the log before they were acknowledged, since the coordinator last changed.
    pub expired: u64,
}

impl From<GroupWork> for GroupSettingsRequest {
    /// Returns the request that gives a group these settings.
    fn from(work: GroupWork) -> Self {
        Self {
            topic: work.topic,
            max_attempts: Some(work.max_attempts),
            ack_wait_ms: Some(work.ack_wait_ms),
            dead_letter_topic: Some(work.dead_letter_topic),
            ordered: Some(work.ordered),
            filter: Some(work.filter),
            from: Some(work.from),
        }
    }
}
