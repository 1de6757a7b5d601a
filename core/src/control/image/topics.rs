//! The topics of an image, indexed by id and by name.

use super::{PartitionEntry, StoredConfig};
use crate::ids::{TopicId, TopicName, TopicPartition};
use crate::mirror::Mirroring;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::ops::{Bound, Deref};
use std::sync::Arc;

/// One topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicEntry {
    /// The topic's name, which is unique among existing topics.
    pub name: TopicName,
    pub config: StoredConfig,
    /// The partitions, by index.
    pub partitions: Vec<PartitionEntry>,
    /// Whether partitions were added after the topic was created. A key may then have records in
    /// more than one partition.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grown: bool,
    /// Whether the topic is frozen or a mirror. Used from [`crate::feature::Feature::Snapshots`].
    #[serde(default, skip_serializing_if = "Mirroring::is_unused")]
    pub mirroring: Mirroring,
    /// The version of the metadata to which the topic was added. Set from
    /// [`crate::feature::Feature::TopicAges`]; topics without it count as the oldest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<u64>,
    /// Earlier settings may have removed the tombstones and markers that were appended until this
    /// time. Set from [`crate::feature::Feature::EarlierExpiry`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tombstones_expired_ms: Option<i64>,
    /// Whether dead letters were ever redriven from this topic, so that queues may still need its
    /// records. Set from [`crate::feature::Feature::Release0_6`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_redrives: bool,
    /// The id with which idempotency keys are hashed, if the topic is a copy of that one. Set from
    /// [`crate::feature::Feature::Release0_6`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_space: Option<crate::ids::TopicId>,
}

impl TopicEntry {
    /// Returns the topic's approximate size in an image's JSON, in bytes. It does not depend on the
    /// state of the partitions.
    pub fn bytes(&self) -> usize {
        let owner = self
            .config
            .owner
            .as_ref()
            .map_or(0, |owner| owner.to_string().len());
        let settings = self
            .config
            .kafka_settings
            .iter()
            .map(|(name, value)| name.len() + value.len() + 6);
        let schema = self.config.schema.as_ref();
        let sqs = self.config.sqs.as_ref();
        150 + self.name.as_str().len()
            + owner
            + schema.map_or(0, |schema| schema.as_str().len())
            + sqs.map_or(0, |queue| queue.to_json().len())
            + self.mirroring.bytes()
            + settings.sum::<usize>()
            + 110 * self.partitions.len()
    }
}

/// The existing topics by id, readable like a map.
#[derive(Clone, Debug, Default)]
pub struct Topics {
    by_id: BTreeMap<TopicId, Arc<TopicEntry>>,
    /// The topic ids by name. Consecutive images share this map as long as no topic is added or
    /// removed.
    by_name: Arc<BTreeMap<TopicName, TopicId>>,
    bytes: usize,
}

impl Topics {
    /// Adds a topic, or replaces it.
    pub fn insert(&mut self, id: TopicId, entry: Arc<TopicEntry>) {
        self.remove(id);
        self.bytes += entry.bytes();
        Arc::make_mut(&mut self.by_name).insert(entry.name.clone(), id);
        self.by_id.insert(id, entry);
    }

    /// Removes a topic and returns its entry.
    pub fn remove(&mut self, id: TopicId) -> Option<Arc<TopicEntry>> {
        let entry = self.by_id.remove(&id)?;
        self.bytes -= entry.bytes();
        Arc::make_mut(&mut self.by_name).remove(&entry.name);
        Some(entry)
    }

    /// Changes a topic's settings or its number of partitions. The name must not change. Returns
    /// `None` if there is no such topic.
    pub fn change(&mut self, id: TopicId, change: impl FnOnce(&mut TopicEntry)) -> Option<()> {
        let entry = Arc::make_mut(self.by_id.get_mut(&id)?);
        let before = entry.bytes();
        change(entry);
        self.bytes = self.bytes - before + entry.bytes();
        Some(())
    }

    /// Returns a mutable reference to one partition's entry.
    pub fn partition_mut(&mut self, partition: TopicPartition) -> Option<&mut PartitionEntry> {
        let index = usize::try_from(partition.partition).ok()?;
        Arc::make_mut(self.by_id.get_mut(&partition.topic)?)
            .partitions
            .get_mut(index)
    }

    /// Returns the topic of that name.
    pub fn named(&self, name: &TopicName) -> Option<(TopicId, &Arc<TopicEntry>)> {
        let id = *self.by_name.get(name)?;
        Some((id, self.by_id.get(&id)?))
    }

    /// Returns the topics whose names start with a prefix, sorted by name.
    pub fn with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (TopicId, &'a Arc<TopicEntry>)> {
        // Start the range at `prefix` if it is a valid topic name. Some prefixes, such as `.`, are
        // not valid names. For those, start at the first topic and skip the names that sort before
        // the prefix.
        let start = TopicName::try_from(prefix).map_or(Bound::Unbounded, Bound::Included);
        let from = self
            .by_name
            .range((start, Bound::Unbounded))
            .skip_while(move |(name, _)| name.as_str() < prefix);
        from.take_while(move |(name, _)| name.as_str().starts_with(prefix))
            .filter_map(|(_, id)| Some((*id, self.by_id.get(id)?)))
    }

    /// Returns the approximate size of all topics as JSON, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Deref for Topics {
    type Target = BTreeMap<TopicId, Arc<TopicEntry>>;
    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

impl<'a> IntoIterator for &'a Topics {
    type Item = (&'a TopicId, &'a Arc<TopicEntry>);
    type IntoIter = std::collections::btree_map::Iter<'a, TopicId, Arc<TopicEntry>>;
    fn into_iter(self) -> Self::IntoIter {
        self.by_id.iter()
    }
}

/// Compares only `by_id`, because the other fields are derived from it.
impl PartialEq for Topics {
    fn eq(&self, other: &Self) -> bool {
        self.by_id == other.by_id
    }
}

impl Eq for Topics {}

impl Serialize for Topics {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.by_id.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Topics {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(from).map(Self::from)
    }
}

impl From<BTreeMap<TopicId, Arc<TopicEntry>>> for Topics {
    fn from(by_id: BTreeMap<TopicId, Arc<TopicEntry>>) -> Self {
        let by_name = by_id
            .iter()
            .map(|(id, entry)| (entry.name.clone(), *id))
            .collect();
        let bytes = by_id.values().map(|entry| entry.bytes()).sum();
        Self {
            by_id,
            by_name: Arc::new(by_name),
            bytes,
        }
    }
}
