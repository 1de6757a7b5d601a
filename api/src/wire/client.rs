//! Bodies of the client API: publish, poll, subscribe, commit.

use crate::ids::{BrokerId, ConsumerId, GroupId, LeaderEpoch, Offset, TopicId};
pub use crate::partitioner::partition_of_key;
use crate::wire::gap::Gap;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;

/// Media type of a [`crate::record::Batch`].
pub const BATCH_MEDIA_TYPE: &str = "application/vnd.pubsub.batch";
/// The media type for batches that may be larger than [`crate::limits::BATCH_BYTES_MAX`] bytes. A
/// reader that can decode such batches lists it in the `Accept` header.
pub const LARGE_BATCH_MEDIA_TYPE: &str = "application/vnd.pubsub.batch;large=true";
/// Media type of newline-delimited JSON.
pub const NDJSON: &str = "application/x-ndjson";
/// Response header: the broker that responded.
pub const BROKER_HEADER: &str = "x-pubsub-broker";
/// In a response, this header holds the id of the broker's cluster. In a request, it means that
/// only a broker of that cluster may act on the request.
pub const CLUSTER_ID_HEADER: &str = "x-pubsub-cluster-id";
/// The prefix that escapes the names `.` and `..` in a URL path. Without it, URL libraries would
/// remove these names as relative path segments. The prefix is a control character, which no valid
/// name contains.
pub const DOT_NAME_PREFIX: &str = "%1B";
/// Response header: the epoch of the partition's leader.
pub const LEADER_EPOCH_HEADER: &str = "x-pubsub-leader-epoch";
/// Response header: the partition's high watermark, below which records are committed.
pub const HIGH_WATERMARK_HEADER: &str = "x-pubsub-high-watermark";
/// Request header: the broker that forwarded the request. A request is never forwarded twice.
pub const FORWARDED_HEADER: &str = "x-pubsub-forwarded";
/// Request header between brokers. It asks the receiver to serve the records that its replica has
/// now, without first catching up with the leader.
pub const AS_IT_IS_HEADER: &str = "x-pubsub-as-it-is";
/// Request header between brokers: the id of the intended topic. A topic that is deleted and
/// recreated with the same name gets a new id.
pub const TOPIC_ID_HEADER: &str = "x-pubsub-topic-id";
/// Request and response header: an id that identifies the request in all logs.
pub const REQUEST_ID_HEADER: &str = "x-request-id";
/// Request header: publish only if the log ends at this offset.
pub const EXPECTED_OFFSET_HEADER: &str = "pubsub-expected-offset";
/// Request header: the record's key, for a publish whose body is the raw value of a single record.
pub const KEY_HEADER: &str = "pubsub-key";
/// The prefix of request headers that are stored as record headers. It applies when the request
/// body is the raw value of a single record.
pub const RECORD_HEADER_PREFIX: &str = "pubsub-header-";

/// Response header: the partition's log end, which includes uncommitted records.
pub const LOG_END_HEADER: &str = "x-pubsub-log-end";
/// Response header of a poll: its time, in milliseconds since 1970. A consumer sends it back with
/// the offsets that it got then, which must not pass newer records.
pub const READ_MS_HEADER: &str = "x-pubsub-read-ms";
/// Response header for metadata changes: the version of the cluster metadata that contains the
/// change, as `epoch.version`.
pub const METADATA_HEADER: &str = "x-pubsub-metadata";

/// How binary data is encoded in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Encoding {
    /// Standard base64 with padding, as a JSON string.
    Base64,
}

/// One record to publish: body of `POST /topics/{topic}/publish`, an element of [`PublishMany`], or a line of NDJSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PublishRecord<'a> {
    /// Records with the same key go to the same partition, in order.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Cow<'a, str>>,
    /// With `base64`, `key` is base64-encoded binary data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_encoding: Option<Encoding>,
    /// Any JSON value, stored exactly as sent. `null` means no value, which is a tombstone in a compacted topic.
    #[serde(borrow)]
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub value: &'a RawValue,
    /// The record's headers, as a JSON object.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<std::collections::BTreeMap<String, serde_json::Value>>))]
    pub headers: Option<&'a RawValue>,
    /// With `base64`, `value` is a string, and its decoded bytes are stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_encoding: Option<Encoding>,
}

/// Several records to publish. The records for any one partition are stored either all or not at all.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PublishMany<'a> {
    /// The records, in the order in which to publish them.
    #[serde(borrow)]
    pub records: Vec<PublishRecord<'a>>,
}

/// Request header: the id of an idempotent producer, as a UUID.
pub const PRODUCER_ID_HEADER: &str = "producer-id";
/// Request header: the epoch of an idempotent producer, from 0 to 65535.
pub const PRODUCER_EPOCH_HEADER: &str = "producer-epoch";
/// Request header: the sequence number of the first record in an idempotent producer's request,
/// from 0 to 4294967295.
pub const PRODUCER_SEQ_HEADER: &str = "producer-seq";

/// Response to publishing one record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Published {
    /// The topic.
    pub topic: String,
    /// The partition that stored the record.
    pub partition: u32,
    /// Its offset.
    pub offset: Offset,
    /// Assigned by the leader, in ms since 1970.
    pub timestamp_ms: i64,
    /// The leader's epoch.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub leader_epoch: LeaderEpoch,
    /// In-sync replicas, including the leader.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub isr: Vec<BrokerId>,
    /// True if these records were already stored, under the same idempotency key or producer sequence. The offset is then the original one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// The partition and offset of one record of a [`PublishMany`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Placed {
    /// The partition that stored the record.
    pub partition: u32,
    /// Its offset.
    pub offset: Offset,
}

impl Placed {
    /// The position of a record that has none. No partition has this number, so a request that
    /// names it reaches no other record.
    pub const NONE: Self = Self {
        partition: u32::MAX,
        offset: Offset::MAX,
    };
}

/// Response to publishing several records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PublishedMany {
    /// The topic.
    pub topic: String,
    /// One entry per record, in request order.
    pub results: Vec<Placed>,
    /// True if these records were already stored, under the same idempotency key or producer sequence. The offset is then the original one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// Response to publishing a batch ([`BATCH_MEDIA_TYPE`]).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PublishedBatch {
    /// The topic.
    pub topic: String,
    /// The partition that stored the batch.
    pub partition: u32,
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Number of records.
    pub count: u32,
    /// Assigned by the leader, in ms since 1970.
    pub timestamp_ms: i64,
    /// The leader's epoch.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub leader_epoch: LeaderEpoch,
    /// In-sync replicas, including the leader.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub isr: Vec<BrokerId>,
    /// True if these records were already stored, under the same idempotency key or producer sequence. The offset is then the original one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// Response to a delayed publish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Delayed {
    /// The topic.
    pub topic: String,
    /// When the records become readable, in ms since 1970, according to the clock of the broker that stores them.
    pub due_ms: i64,
    /// Number of delayed records.
    pub count: usize,
}

/// One record as read.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReadRecord {
    /// The partition that holds it.
    pub partition: u32,
    /// Its offset in that partition.
    pub offset: Offset,
    /// Assigned by the leader, in ms since 1970; the same on every replica.
    pub ts_ms: i64,
    /// Its key.
    pub key: Option<String>,
    /// If `base64`, the key is binary data and `key` is base64-encoded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_encoding: Option<Encoding>,
    /// The JSON text as it was published.
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub value: Box<RawValue>,
    /// If `base64`, the value is binary data and `value` is base64-encoded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_encoding: Option<Encoding>,
    /// Present and true if the value is the JSON `null`, and not missing as in a tombstone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub json_null: bool,
    /// Only in a take, if the value's bytes are this JSON with white space around it, or this string with its quotes: the white space before and after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub value_padding: Option<Box<[String; 2]>>,
    /// The record's headers, as a JSON object.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, serde_json::Value>))]
    pub headers: Box<RawValue>,
}

impl ReadRecord {
    /// Returns whether the record has no value, which deletes its key in a compacted topic.
    pub fn is_tombstone(&self) -> bool {
        self.value.get() == "null" && !self.json_null
    }
}

/// A consumer's progress in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Position {
    /// The partition.
    pub partition: u32,
    /// The next offset to read.
    pub next_offset: Offset,
    /// The group's committed offset (−1: none).
    pub committed: i64,
    /// Records below this offset are committed and can be read. Null if the partition is unavailable.
    pub high_watermark: Option<Offset>,
    /// `high_watermark − next_offset`. Null if the partition is unavailable.
    pub lag: Option<u64>,
}

impl Position {
    /// Returns a consumer's progress, with the lag that follows from it.
    pub fn new(
        partition: u32,
        next_offset: Offset,
        committed: i64,
        high_watermark: Option<Offset>,
    ) -> Self {
        Self {
            partition,
            next_offset,
            committed,
            high_watermark,
            lag: high_watermark.map(|end| end.saturating_sub(next_offset)),
        }
    }
}

/// Response to `GET /poll` and `GET /topics/{topic}/records`.
///
/// The top-level numbers describe the partition that was read, or the lowest one if there are several.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Polled {
    /// The topic.
    pub topic: String,
    /// The topic's unique id, which changes if the topic is deleted and recreated. Send it with commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<uuid::Uuid>))]
    pub topic_id: Option<TopicId>,
    /// In order of offset within each partition.
    pub records: Vec<ReadRecord>,
    /// The next offset to read.
    pub next_offset: Offset,
    /// The group's committed offset (−1: none).
    pub committed: i64,
    /// Records below this offset are committed and can be read. Null if the partition is unavailable.
    pub high_watermark: Option<Offset>,
    /// `high_watermark − next_offset`. Null if the partition is unavailable.
    pub lag: Option<u64>,
    /// The responding broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub replica_id: BrokerId,
    /// Every partition that the request covers, including those that are unavailable.
    #[serde(default)]
    pub partitions: Vec<Position>,
    /// What a poll has skipped, because it was deleted before the consumer reached it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
}

/// `event: control` of a stream: how far its reader is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StreamStanding {
    /// The topic.
    pub topic: String,
    /// Of a group's member: as in [`Subscribed`]; else 0.
    pub member_epoch: u64,
    /// Records of all partitions that the reader was not sent yet. Null if a partition is unavailable.
    pub lag: Option<u64>,
    /// Every partition that it reads.
    pub partitions: Vec<Position>,
}

/// `event: rebalance` of a stream: which partitions a group's member reads from here on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StreamRebalance {
    /// The topic.
    pub topic: String,
    /// As in [`Subscribed`]: for `POST /commit`.
    pub member_epoch: u64,
    /// What it reads; empty for one that waits.
    pub partitions: Vec<StreamPartition>,
    /// Those of them that are new.
    pub gained: Vec<u32>,
    /// What it reads no more. It can be committed for about three seconds more.
    pub lost: Vec<u32>,
}

/// One partition of [`StreamRebalance`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StreamPartition {
    /// The partition.
    pub partition: u32,
    /// Sent next.
    pub next_offset: Offset,
    /// The group's committed offset (−1: none).
    pub committed: i64,
}

/// Body of `POST /subscribe`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SubscribeRequest {
    /// The topic.
    pub topic: String,
    /// The consumer group, whose members share the topic's partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub group_id: Option<GroupId>,
    /// The consumer's name; required with a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub consumer_id: Option<ConsumerId>,
    /// Start here instead of after the committed offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_offset: Option<Offset>,
    /// Wait as a standby instead of being refused when no partition is free.
    #[serde(default)]
    pub standby: bool,
    /// For an existing member, the last `member_epoch` that it received. The request is rejected if that membership has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_epoch: Option<u64>,
    /// Used with `member_epoch`: the partitions that the member is still reading. If omitted, the member keeps all its partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owned: Option<Vec<u32>>,
    /// Distinguishes processes that use the same consumer name: 1 to 64 random letters, digits, `.`, `_` or `-`. A process that
    /// joins without `member_epoch` takes over the name. The previous process gets an error with `taken_over` and must not rejoin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
}

/// Body of `POST /unsubscribe`: a member leaves its group, and its partitions are reassigned immediately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UnsubscribeRequest {
    /// The topic to stop reading.
    pub topic: String,
    /// The group.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub group_id: GroupId,
    /// The member.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub consumer_id: ConsumerId,
    /// The last `member_epoch` that the member received. If a newer member has joined under the same name, that one is not removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_epoch: Option<u64>,
}

/// Response to `POST /unsubscribe`: the member has left, or was not in the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Unsubscribed {
    /// The topic.
    pub topic: String,
    /// The group.
    pub group_id: String,
    /// The responding broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub replica_id: BrokerId,
}

/// Response to `POST /subscribe`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Subscribed {
    /// The topic.
    pub topic: String,
    /// The topic's unique id, which changes if the topic is deleted and recreated.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<uuid::Uuid>))]
    pub topic_id: Option<TopicId>,
    /// The start offset in the consumer's lowest partition.
    pub start_offset: Offset,
    /// The group's committed offset in that partition (−1: none).
    pub committed: i64,
    /// The responding broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub replica_id: BrokerId,
    /// The consumer's assigned partitions; empty for a standby, which waits for a free partition.
    #[serde(default)]
    pub partitions: Vec<SubscribedPartition>,
    /// Increases with each change of the group's membership.
    #[serde(default)]
    pub member_epoch: u64,
    /// The membership ends unless the consumer polls within this time, in ms.
    #[serde(default)]
    pub session_timeout_ms: u64,
    /// All brokers of the cluster, for failover.
    #[serde(default)]
    pub brokers: Vec<BrokerAddress>,
    /// Where the topic's partitions have lost their ends, as in an unclean election. A consumer that keeps its own positions moves them back when a new one appears.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub truncations: Vec<Truncation>,
}

/// A loss of a partition's newest records, whose offsets other records then get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Truncation {
    /// The partition.
    pub partition: u32,
    /// The first offset that was lost.
    pub offset: Offset,
    /// Higher for each later truncation, in any partition.
    pub version: u64,
}

impl Truncation {
    /// Creates a truncation.
    pub fn new(partition: u32, offset: Offset, version: u64) -> Self {
        Self {
            partition,
            offset,
            version,
        }
    }
}

/// One partition of [`Subscribed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SubscribedPartition {
    /// The partition.
    pub partition: u32,
    /// The offset at which reading starts.
    pub start_offset: Offset,
    /// The group's committed offset (−1: none).
    pub committed: i64,
    /// Whether there is a committed offset, which can be −1. If there is none, the consumer chooses where to start.
    #[serde(default)]
    pub has_position: bool,
    /// The partition's leader.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader: Option<BrokerId>,
}

/// A broker's address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BrokerAddress {
    /// The broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub broker_id: BrokerId,
    /// Base URL of its client listener.
    pub api_base: String,
}

/// Body of `POST /commit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CommitRequest {
    /// The topic.
    pub topic: String,
    /// The partition; optional if the topic has only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// Offset of the last processed record (−1: none).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<i64>,
    /// Alternative to `offset`: the offset of the first unprocessed record, as returned by a poll.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_offset: Option<Offset>,
    /// The group whose offset is committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub group_id: Option<GroupId>,
    /// The group member, or a consumer without a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub consumer_id: Option<ConsumerId>,
    /// The last `member_epoch` that the member received. The commit is rejected if the member got the partition in a later epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_epoch: Option<u64>,
    /// The `instance` that this process sent to `/subscribe`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
}

/// Response to `POST /commit`. Every in-sync replica has stored the committed offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Committed {
    /// The topic.
    pub topic: String,
    /// The partition.
    #[serde(default)]
    pub partition: u32,
    /// The stored committed offset (−1: none).
    pub committed: i64,
    /// The next offset to read.
    #[serde(default)]
    pub next_offset: Offset,
    /// The responding broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub replica_id: BrokerId,
}

/// Declares `FlatRecord`, through which a type with a flattened [`ReadRecord`] and the given fields
/// is deserialized. Serde cannot read raw JSON through a flattened field.
macro_rules! flat_record {
    ($outer:ident { $($field:ident: $type:ty),+ }) => {
        #[derive(Deserialize)]
        struct FlatRecord {
            $($field: $type,)+
            partition: u32,
            offset: Offset,
            ts_ms: i64,
            key: Option<String>,
            key_encoding: Option<Encoding>,
            value: Box<RawValue>,
            value_encoding: Option<Encoding>,
            #[serde(default)]
            json_null: bool,
            value_padding: Option<Box<[String; 2]>>,
            headers: Box<RawValue>,
        }

        impl From<FlatRecord> for $outer {
            fn from(flat: FlatRecord) -> Self {
                let record = ReadRecord {
                    partition: flat.partition,
                    offset: flat.offset,
                    ts_ms: flat.ts_ms,
                    key: flat.key,
                    key_encoding: flat.key_encoding,
                    value: flat.value,
                    value_encoding: flat.value_encoding,
                    json_null: flat.json_null,
                    value_padding: flat.value_padding,
                    headers: flat.headers,
                };
                Self { $($field: flat.$field,)+ record }
            }
        }
    };
}
pub(super) use flat_record;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn keys_keep_their_partition_from_release_to_release() {
        // The published CRC-32C check value for these nine digits is 0xe3069283. The MurmurHash3
        // finalizer turns it into 0xac7081cc.
        assert_eq!(partition_of_key(b"123456789", u32::MAX), 0xac70_81cc);
        assert_eq!(partition_of_key(b"123456789", 8), 4);
        assert_eq!(partition_of_key(b"anything", 1), 0);
    }

    #[test]
    fn short_keys_use_every_partition() {
        for partitions in [2, 3, 4, 8] {
            let used: std::collections::BTreeSet<_> = (b'a'..=b'z')
                .map(|key| partition_of_key(&[key], partitions))
                .collect();
            assert_eq!(used.len(), partitions as usize, "{partitions} partitions");
        }
    }

    #[test]
    fn a_value_is_written_and_read_as_the_text_that_it_is() {
        let text = r#"{"key":"k","value":9007199254740993,"headers":{"a":1e2}}"#;
        let record: PublishRecord<'_> = serde_json::from_str(text).unwrap();
        assert_eq!(record.value.get(), "9007199254740993");
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
    }
}
