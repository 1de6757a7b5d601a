//! Bodies of the routes that preview and confirm an operation that can delete, skip or repeat records.

use crate::ids::TopicId;
use crate::wire::admin::{ResetGroupRequest, TopicPatch};
use crate::wire::purge::PurgeRequest;
use serde::{Deserialize, Serialize};

/// The body of `POST /admin/preview`: one operation, with the arguments of its own route.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Proposal {
    /// Delete records of a topic.
    Purge {
        /// The topic.
        topic: String,
        /// Which records; default: all.
        #[serde(default)]
        records: PurgeRequest,
    },
    /// Reset the offsets of a group.
    Reset {
        /// The group.
        group: String,
        /// Where it resumes.
        offsets: ResetGroupRequest,
    },
    /// Change the settings of a topic.
    AlterTopic {
        /// The topic.
        topic: String,
        /// The settings to change.
        settings: Box<TopicPatch>,
        /// Replace the current owner with the one in `settings`.
        #[serde(default)]
        take_ownership: bool,
    },
    /// Delete a topic.
    DeleteTopic {
        /// The topic.
        topic: String,
    },
}

/// What an operation would do. Send it unchanged to `POST /admin/confirm` to do that.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Preview {
    /// The operation.
    pub proposal: Proposal,
    /// When the effect was computed, in ms since 1970.
    pub at_ms: i64,
    /// The effect on each topic.
    pub topics: Vec<TopicEffect>,
    /// Whether unread records, unfinished jobs, pending dead letters or delayed records would be lost, or the keys of a compacted
    /// topic would move.
    #[serde(default)]
    pub loses_work: bool,
    /// The effect as sentences for people. Empty if nothing is deleted, skipped or repeated.
    #[serde(default)]
    pub summary: Vec<String>,
}

impl Preview {
    /// Creates a preview without a summary.
    pub fn new(proposal: Proposal, at_ms: i64, topics: Vec<TopicEffect>) -> Self {
        Self {
            proposal,
            at_ms,
            loses_work: topics.iter().any(TopicEffect::loses_work),
            topics,
            summary: Vec::new(),
        }
    }
}

/// The effect of an operation on one topic. Records and jobs are counted by their offsets, which includes transaction markers and
/// the gaps that compaction has left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TopicEffect {
    /// The topic's name.
    pub topic: String,
    /// The topic's id.
    #[cfg_attr(feature = "openapi", schema(value_type = uuid::Uuid))]
    pub topic_id: TopicId,
    /// The operation, resolved to offsets.
    pub partitions: Vec<OffsetMove>,
    /// The records that are deleted.
    #[serde(default)]
    pub deleted_records: u64,
    /// The delayed records that are deleted.
    #[serde(default)]
    pub delayed_records: u64,
    /// Whether the counts are estimates, because a size limit applies.
    #[serde(default)]
    pub is_estimate: bool,
    /// Whether compaction begins. The counts are then upper bounds.
    #[serde(default)]
    pub compacts: bool,
    /// Whether keys of a compacted topic move to other partitions, where a tombstone cannot delete their records.
    #[serde(default)]
    pub moves_keys: bool,
    /// The groups that lose or repeat something.
    #[serde(default)]
    pub groups: Vec<GroupEffect>,
    /// The dead-letter topics that outlive this topic.
    #[serde(default)]
    pub kept_topics: Vec<String>,
}

impl TopicEffect {
    /// Creates an effect without any counts.
    pub fn new(topic: String, topic_id: TopicId, partitions: Vec<OffsetMove>) -> Self {
        Self {
            topic,
            topic_id,
            partitions,
            deleted_records: 0,
            delayed_records: 0,
            is_estimate: false,
            compacts: false,
            moves_keys: false,
            groups: Vec::new(),
            kept_topics: Vec::new(),
        }
    }

    fn loses_work(&self) -> bool {
        self.delayed_records > 0
            || self.moves_keys
            || self.groups.iter().any(|it| it.lost + it.dead_letters > 0)
    }
}

/// How the log start moves in one partition, or in a reset the offset that the group reads next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct OffsetMove {
    /// The partition.
    pub partition: u32,
    /// The offset before the operation.
    pub from: u64,
    /// The offset after the operation.
    pub to: u64,
    /// In a reset, the jobs after `from` that are finished.
    #[serde(default)]
    pub finished_ahead: u64,
}

impl OffsetMove {
    /// Creates a move without finished jobs.
    pub fn new(partition: u32, from: u64, to: u64) -> Self {
        Self {
            partition,
            from,
            to,
            finished_ahead: 0,
        }
    }
}

/// What one group loses or repeats in a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct GroupEffect {
    /// The group's name, or `(hidden)` if the caller may not see it.
    pub group_id: String,
    /// Whether the group uses the topic as a work queue.
    pub is_queue: bool,
    /// The unread records or unfinished jobs that the group will not get.
    pub lost: u64,
    /// The processed records, or the finished or cancelled jobs, that the group gets again.
    pub repeated: u64,
    /// At most so many of the group's pending dead letters are among the deleted records.
    pub dead_letters: u64,
}
