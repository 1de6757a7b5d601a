//! Bodies of the routes that preview and confirm an operation that can delete, skip or repeat records.

use crate::ids::TopicId;
use crate::wire::admin::{ResetGroupRequest, TopicPatch};
use crate::wire::purge::PurgeRequest;
use crate::wire::work::WorkSettings;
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
    /// Run the finished jobs of a queue again. This operation has no route of its own.
    Replay {
        /// The group.
        group: String,
        /// The queue's topic.
        topic: String,
        /// The position of the first job: `earliest`, an age such as `2h`, a time with its zone, or `PARTITION:OFFSET`.
        from: String,
        /// The position after the last job; default: `latest`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to: Option<String>,
    },
    /// Change the settings of a queue.
    ConfigureQueue {
        /// The group.
        group: String,
        /// The settings to change.
        settings: Box<WorkSettings>,
    },
    /// Delete a group.
    DeleteGroup {
        /// The group.
        group: String,
    },
    /// Cancel delayed records.
    CancelDelayed {
        /// The topic.
        topic: String,
        /// The publish request whose records are cancelled; default: all.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<String>,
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
        // Whoever cancels one request has named its records.
        let is_named = matches!(proposal, Proposal::CancelDelayed { id: Some(_), .. });
        Self {
            proposal,
            at_ms,
            loses_work: !is_named && topics.iter().any(TopicEffect::loses_work),
            topics,
            summary: Vec::new(),
        }
    }

    /// Returns whether unfinished jobs or pending dead letters would be lost.
    pub fn loses_jobs(&self) -> bool {
        let mut groups = self.topics.iter().flat_map(|effect| &effect.groups);
        groups.any(|it| it.is_queue && it.lost + it.dead_letters > 0)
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
    /// If all delayed records are cancelled, the ends of the partitions of `__later`. Later publishes stay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delayed_before: Vec<u64>,
    /// The jobs that a replay runs again, as ranges: a partition, a first offset and an exclusive end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub replayed: Vec<(u32, u64, u64)>,
    /// The cancelled jobs that a replay leaves out.
    #[serde(default)]
    pub cancelled_jobs: u64,
    /// Whether the counts are upper bounds.
    #[serde(default)]
    pub is_upper_bound: bool,
    /// Whether the counts are estimates, because a size limit applies.
    #[serde(default)]
    pub is_estimate: bool,
    /// Whether compaction begins.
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
            delayed_before: Vec::new(),
            replayed: Vec::new(),
            cancelled_jobs: 0,
            is_upper_bound: false,
            is_estimate: false,
            compacts: false,
            moves_keys: false,
            groups: Vec::new(),
            kept_topics: Vec::new(),
        }
    }

    /// Creates the effect of an operation that concerns only one group.
    pub fn of_group(
        topic: String,
        topic_id: TopicId,
        partitions: Vec<OffsetMove>,
        group: GroupEffect,
    ) -> Self {
        let mut effect = Self::new(topic, topic_id, partitions);
        effect
            .groups
            .extend((group.lost + group.repeated > 0).then_some(group));
        effect
    }

    fn loses_work(&self) -> bool {
        self.delayed_records > 0
            || self.moves_keys
            || self.groups.iter().any(|it| it.lost + it.dead_letters > 0)
    }
}

/// The offsets that an operation covers in one partition. In a reset, `from` and `to` are what the group reads next, before and after.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct OffsetMove {
    /// The partition.
    pub partition: u32,
    /// The first offset.
    pub from: u64,
    /// The exclusive end.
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
    /// The processed records or finished jobs that the group gets again. A reset also repeats cancelled jobs.
    pub repeated: u64,
    /// At most so many of the group's pending dead letters are among the deleted records.
    pub dead_letters: u64,
}

/// The response to the confirmation of a replay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replayed {
    /// The group.
    pub group_id: String,
    /// The queue's topic.
    pub topic: String,
    /// The value of the jobs' header `replay-id`.
    pub replay_id: u64,
    /// The number of jobs that run again.
    pub jobs: u64,
}

impl Replayed {
    /// Creates the response.
    pub fn new(group_id: String, topic: String, replay_id: u64, jobs: u64) -> Self {
        Self {
            group_id,
            topic,
            replay_id,
            jobs,
        }
    }
}
