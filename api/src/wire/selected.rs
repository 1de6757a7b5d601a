//! Bodies for reading the topics that a selector matches: `GET /poll?topics=`, and
//! `POST /subscribe`, `/unsubscribe` and `/commit` for such a reader.
//!
//! A consumer in a group uses them in this order:
//!
//! 1. [`SubscribeTopics`] without `member_epoch`, once, to take over its name.
//! 2. `GET /poll?topics=` with its `instance`, `from`, and the `position` of the previous response.
//!    Each poll joins new topics, and releases the partitions that are meant for other members.
//! 3. [`SubscribeTopics`] with `member_epoch`, three times per session, while it processes records.
//! 4. [`TopicCommit`] for each partition, before the next poll.
//! 5. [`UnsubscribeTopics`] when it stops.

use crate::ids::{BrokerId, ConsumerId, GroupId, Offset, TopicId};
use crate::wire::client::{CommitRequest, Encoding, Position, ReadRecord, flat_record};
use crate::wire::gap::Gap;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Response header of a read as JSON lines: the offset at which the next read continues. With a
/// filter, it can be far past the last returned record.
pub const NEXT_OFFSET_HEADER: &str = "x-pubsub-next-offset";

/// Response to `GET /poll?topics=`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PolledTopics {
    /// In order of offset within each partition.
    pub records: Vec<SelectedRecord>,
    /// Every topic that matches, except those in `warnings`. Empty if none does yet.
    pub topics: Vec<SelectedTopic>,
    /// Opaque. Send it as `position` with the next poll, to continue after these records.
    pub position: String,
    /// For a group member, the highest `member_epoch` in `topics`, for `/subscribe` and `/unsubscribe`. Otherwise 0.
    pub member_epoch: u64,
    /// A membership ends unless it is renewed within this time, in ms.
    pub session_timeout_ms: u64,
    /// Which matching topics are not read, because there are too many.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Where the reader may have missed records.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
}

/// A record and the name of its topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "FlatRecord")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SelectedRecord {
    /// The topic that holds it.
    pub topic: String,
    /// The record.
    #[serde(flatten)]
    pub record: ReadRecord,
}

flat_record!(SelectedRecord { topic: String });

/// A reader's progress in one topic of [`PolledTopics`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SelectedTopic {
    /// The topic.
    pub topic: String,
    /// The topic's unique id, which changes if the topic is deleted and recreated. Send it with commits.
    #[cfg_attr(feature = "openapi", schema(value_type = uuid::Uuid))]
    pub topic_id: TopicId,
    /// For a group member, the epoch to send with commits. Otherwise 0.
    pub member_epoch: u64,
    /// The partitions that were read. Empty if other members of the group own them all.
    pub partitions: Vec<Position>,
    /// Why the topic, or one of its partitions, could not be read. The next poll tries again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl SelectedTopic {
    /// Returns a topic in which nothing was read.
    pub fn new(topic: impl Into<String>, topic_id: TopicId) -> Self {
        Self {
            topic: topic.into(),
            topic_id,
            member_epoch: 0,
            partitions: Vec::new(),
            error: None,
        }
    }
}

/// Body of `POST /subscribe` for the topics that a selector matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SubscribeTopics {
    /// Comma-separated topic names and patterns, in which `*` matches any text.
    pub topics: String,
    /// The consumer group.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub group_id: GroupId,
    /// The member.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub consumer_id: ConsumerId,
    /// The `member_epoch` of the last poll. If set, the request only renews existing memberships, and no partition is gained or released.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_epoch: Option<u64>,
    /// Distinguishes processes that use the same consumer name. A process that subscribes without `member_epoch` takes over the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
}

impl SubscribeTopics {
    /// Returns a request that joins the group in every matching topic.
    pub fn new(topics: impl Into<String>, group_id: GroupId, consumer_id: ConsumerId) -> Self {
        Self {
            topics: topics.into(),
            group_id,
            consumer_id,
            member_epoch: None,
            instance: None,
        }
    }
}

/// Response to `POST /subscribe` with `topics`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SubscribedTopics {
    /// The matching topics in which the consumer is a member, each with its assigned partitions.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, Vec<u32>>))]
    pub topics: std::collections::BTreeMap<String, Vec<u32>>,
    /// Increases with each change of the group's membership. 0 if `topics` is empty.
    pub member_epoch: u64,
    /// A membership ends unless it is renewed within this time, in ms.
    pub session_timeout_ms: u64,
}

/// Body of `POST /unsubscribe` for the topics that a selector matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct UnsubscribeTopics {
    /// Comma-separated topic names and patterns, in which `*` matches any text.
    pub topics: String,
    /// The group.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub group_id: GroupId,
    /// The member.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub consumer_id: ConsumerId,
    /// The `member_epoch` of the last poll. A membership that began later under the same name is not removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_epoch: Option<u64>,
}

impl UnsubscribeTopics {
    /// Returns a request that leaves the group in every matching topic.
    pub fn new(topics: impl Into<String>, group_id: GroupId, consumer_id: ConsumerId) -> Self {
        Self {
            topics: topics.into(),
            group_id,
            consumer_id,
            member_epoch: None,
        }
    }
}

/// Response to `POST /unsubscribe` with `topics`: the member has left, or was not in the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct UnsubscribedTopics {
    /// The topics that matched.
    pub topics: Vec<String>,
    /// The group.
    pub group_id: String,
    /// The responding broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub replica_id: BrokerId,
}

impl UnsubscribedTopics {
    /// Returns the response of the broker `replica_id`.
    pub fn new(topics: Vec<String>, group_id: String, replica_id: BrokerId) -> Self {
        Self {
            topics,
            group_id,
            replica_id,
        }
    }
}

/// Body of `POST /commit` with the id of the topic. It has the fields of [`CommitRequest`], and
/// `topic_id`.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct TopicCommit {
    /// The commit fails with `TOPIC_NOT_FOUND` unless the topic has this id. That keeps a late
    /// commit out of a topic that was deleted and recreated.
    pub topic_id: TopicId,
    /// What to commit.
    #[serde(flatten)]
    pub commit: CommitRequest,
}

impl TopicCommit {
    /// Restricts a commit to the topic with this id.
    pub fn new(topic_id: TopicId, commit: CommitRequest) -> Self {
        Self { topic_id, commit }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_keeps_its_topic_and_the_text_of_its_value() {
        let text = r#"{"topic":"t","partition":1,"offset":2,"ts_ms":3,"key":null,"value":1.10,"headers":{}}"#;
        let read: SelectedRecord = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), text);
    }
}
