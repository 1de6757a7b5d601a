//! The bodies that `pubsub mirror` and brokers exchange.

use super::{Origin, Predecessor, Status};
use crate::backup::{DelayedBatch, Progress};
use crate::feature::Feature;
use crate::ids::{At, ClusterId, GroupId, Offset, Reader, TopicId, TopicName};
use crate::selector::Selector;
use crate::wire::work::WorkSettings;
use bytes::{Buf, Bytes};
use pubsub_api::topic::StoredConfig;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The media type of a body that [`frame`] builds.
pub const FRAMED_MEDIA_TYPE: &str = "application/octet-stream";

/// The request header with the oldest version of the metadata from which a broker may export
/// progress or delayed records.
pub const METADATA_VERSION_HEADER: &str = "x-pubsub-metadata-version";

/// The maximum number of partitions or changes in one request.
pub const ITEMS_MAX: usize = 1_000;

/// The longest time that an export waits for records, in milliseconds.
pub const WAIT_MS_MAX: u64 = 10_000;

/// The result for one item of a request. The other items do not depend on it.
pub type ItemResult<T> = Result<T, String>;

/// The settings that a mirror takes from its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSettings {
    pub partitions: u32,
    /// Whether partitions were added, so that one key may have records in several of them.
    pub grown: bool,
    /// The mirror keeps its own `replication_factor`, `min_isr`, `unclean_election` and `owner`.
    pub config: StoredConfig,
    /// See [`crate::control::image::TopicEntry::tombstones_expired_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tombstones_expired_ms: Option<i64>,
    /// The id with which the topic hashes idempotency keys. Versions before 0.6.0 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_space: Option<TopicId>,
}

impl TopicSettings {
    /// Returns `key_space`, if a cluster with this feature level can store it.
    pub fn key_space_at(&self, feature_level: u16) -> Option<TopicId> {
        let can_store = feature_level >= Feature::Release0_6.level();
        self.key_space.filter(|_| can_store)
    }
}

/// The response of `GET /admin/mirrors`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub cluster_id: ClusterId,
    /// The version of the metadata.
    pub at: At,
    pub feature_level: u16,
    /// Whether the broker encrypts what it stores. Brokers before 0.6.0 do not say.
    #[serde(default)]
    pub encrypts_at_rest: bool,
    /// Sorted by name.
    pub topics: Vec<ListedTopic>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedTopic {
    pub name: TopicName,
    pub id: TopicId,
    pub settings: TopicSettings,
    pub mirror: Status,
    /// See [`super::Mirroring::copied_ends`]. They would bloat the status, which every list of
    /// topics in the console repeats.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copied_ends: Vec<Offset>,
}

/// The body of `POST /admin/mirrors`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModeChanges {
    pub changes: Vec<ModeChange>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModeChange {
    pub topic: TopicName,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Makes the topic a mirror, creating it if necessary, and fences all earlier workers.
    Follow(Box<Follow>),
    /// Copies the source's settings and added partitions.
    Update {
        generation: u64,
        settings: Box<TopicSettings>,
    },
    Report {
        generation: u64,
        report: Report,
    },
    /// Enters [`super::Mode::Freezing`].
    StopConsumers,
    /// Enters [`super::Mode::Frozen`].
    Freeze,
    /// Makes a freezing or frozen topic writable.
    Unfreeze,
    /// Makes a reserved topic writable, and leaves any other unchanged.
    Release,
    /// Makes a mirror writable.
    Promote {
        /// The generation that copied everything. A forced promotion has none.
        generation: Option<u64>,
        /// The generation of the frozen source. See [`Predecessor`].
        source_generation: Option<u64>,
        /// See [`super::Mirroring::copied_ends`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        copied_ends: Vec<Offset>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow {
    pub source: Origin,
    /// The source's own predecessor.
    pub predecessor: Option<Predecessor>,
    /// The source's [`Status::may_differ`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub predecessor_may_differ: bool,
    /// The topic's current generation, or `None` if the topic must not exist. With 0, the topic
    /// is only reserved. For a reserved topic, the caller has checked that it never had a record.
    pub previous: Option<u64>,
    /// The [`super::promotion_stamp`] that the caller saw. A new mirror is refused if it is outdated.
    pub promotion_stamp: u64,
    /// Greater than `previous`, and than any generation of an earlier topic with this name.
    pub generation: u64,
    pub settings: TopicSettings,
    /// For a new topic. The default is the cluster's.
    pub replication_factor: Option<u32>,
}

/// What a worker has observed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// `None` if the source's log ends could not be read.
    pub lag_records: Option<u64>,
    /// The total since the topic became a mirror.
    pub expired_records: u64,
    /// The age of the last snapshot that this worker has applied.
    pub snapshot_age_ms: Option<u64>,
    pub problem: Option<String>,
}

/// The response of `POST /admin/mirrors`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ModesChanged {
    /// A version of the metadata that has the changes.
    pub at: At,
    pub results: Vec<ItemResult<()>>,
}

/// The body of `POST /mirror/settle`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settle {
    /// The version of the metadata that every broker must have applied.
    #[serde(default)]
    pub at: Option<At>,
    pub topics: Vec<TopicName>,
}

/// The response of `POST /mirror/settle`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Settled {
    /// Changes when a topic's generation or the leader of an internal partition does.
    pub stamp: u64,
}

/// The body of `POST /mirror/export`. The response is a [`frame`] with one `ItemResult<Exported>` and
/// its batches for each position.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Export {
    pub positions: Vec<Position>,
    /// Earlier positions are served first, and the last batch may exceed the limit. With 0, only
    /// the offsets are returned.
    #[serde(default)]
    pub bytes_max: usize,
    /// How long to wait if no partition has anything to copy.
    #[serde(default)]
    pub wait_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Position {
    pub topic: TopicName,
    /// If present, the position fails unless the topic has this id.
    #[serde(default)]
    pub topic_id: Option<String>,
    pub partition: u32,
    pub from: Offset,
}

impl Position {
    /// Returns a position at offset 0 for each of the partitions.
    pub fn starts(
        topic: &TopicName,
        topic_id: Option<&str>,
        partitions: impl Iterator<Item = u32>,
    ) -> Vec<Self> {
        let start = |partition| Self {
            topic: topic.clone(),
            topic_id: topic_id.map(str::to_owned),
            partition,
            from: 0,
        };
        partitions.map(start).collect()
    }
}

/// The offsets that accompany the exported batches of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exported {
    pub log_start: Offset,
    /// Where the next export starts. Offsets below it that no batch covers hold no record.
    pub next: Offset,
    /// Every acknowledged record is below this offset, including those of open transactions.
    pub end: Offset,
    /// Whether the topic is frozen and `end` can no longer change.
    pub is_final: bool,
    /// Identifies the leader's process and epoch. Unlike an epoch, it never repeats after a
    /// rollback, so pages with the same term are of the same log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// When the first stored batch that was read began, even if it has no visible records, in
    /// milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began_ms: Option<i64>,
}

/// One partition's part of `POST /mirror/import`, whose body is a [`frame`] of these and their
/// batches. The response is an [`Imported`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    pub topic: TopicName,
    pub partition: u32,
    pub extension: Extension,
}

/// Extends a log from `from` to `next`. It changes nothing unless the log ends at `from`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extension {
    pub generation: u64,
    pub from: Offset,
    pub next: Offset,
    /// The source's log start.
    pub log_start: Offset,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Imported {
    /// The committed end of each log.
    pub ends: Vec<ItemResult<Offset>>,
}

/// The body of `POST /mirror/state`. The changes are applied in no particular order.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StateChanges {
    pub changes: Vec<StateChange>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StateChange {
    pub topic: TopicName,
    pub generation: u64,
    pub edit: StateEdit,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StateEdit {
    /// Replaces a reader's progress in a partition, or adds to the redriven dead letters.
    SetProgress(Box<Progress>),
    /// Removes a reader's progress in a partition, or a queue's redriven dead letters in all.
    RemoveProgress(Box<Progress>),
    /// Replaces the settings of a queue, or removes them.
    SetQueue(GroupId, Option<Box<WorkSettings>>),
    /// Stores a group's selector, and adds to its defaults.
    SetSelector(GroupId, Box<WorkSettings>),
    RemoveSelector(GroupId, Selector),
    /// Stores delayed records of one partition, in order.
    AddDelayed(Vec<DelayedBatch>),
    /// Removes delayed records, by their ids in an export of this cluster.
    RemoveDelayed(Vec<u64>),
    /// Hands a reader's coordinator an edit that takes effect with a later `Commit`.
    Stage(Part, Box<StateEdit>),
    /// Applies a reader's staged edits in order, or none if some of `count` are missing.
    Commit {
        reader: Reader,
        transfer: u64,
        count: u32,
    },
}

/// The place of an edit among those that must take effect together. Requires feature level 11.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// A random number that all parts share.
    pub transfer: u64,
    pub index: u32,
}

/// Encodes items that each have bytes: a JSON list of the items and their lengths, preceded by its
/// own length, and then the bytes.
pub fn frame<T: Serialize>(items: &[(T, Bytes)]) -> Vec<u8> {
    let heads: Vec<_> = items
        .iter()
        .map(|(item, bytes)| (item, bytes.len()))
        .collect();
    let head = serde_json::to_vec(&heads).expect("plain data");
    let length = u32::try_from(head.len()).expect("the items are bounded");
    let length = length.to_le_bytes();

    let mut parts: Vec<&[u8]> = vec![&length[..], &head[..]];
    parts.extend(items.iter().map(|(_, bytes)| &bytes[..]));
    parts.concat()
}

/// Decodes what [`frame`] encoded, without copying the bytes. Returns `None` if it is malformed.
pub fn unframe<T: DeserializeOwned>(mut rest: Bytes) -> Option<Vec<(T, Bytes)>> {
    let length = usize::try_from(rest.try_get_u32_le().ok()?).ok()?;
    let heads: Vec<(T, usize)> = serde_json::from_slice(rest.get(..length)?).ok()?;
    rest.advance(length);

    let mut items = Vec::with_capacity(heads.len());
    for (item, length) in heads {
        if length > rest.len() {
            return None;
        }
        items.push((item, rest.split_to(length)));
    }
    rest.is_empty().then_some(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_decoded_only_if_it_is_whole() {
        let items = vec![
            (1_u32, Bytes::from("one")),
            (2, Bytes::new()),
            (3, Bytes::from("three")),
        ];
        let body = Bytes::from(frame(&items));

        assert_eq!(unframe(body.clone()), Some(items));
        for length in 0..body.len() {
            assert_eq!(unframe::<u32>(body.slice(..length)), None, "{length}");
        }
    }
}
