//! The internal topic that stores group state: its leaders, and the encoding of its batches.

use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::group::records::Record;
use pubsub_core::ids::{BrokerId, LeaderEpoch, TopicId, TopicName, TopicPartition};
use pubsub_core::limits::{GROUP_RECORD_BYTES_MAX, GROUPS_TOPIC};
use pubsub_core::record::{Batch, BatchBuilder, ValueKind};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

/// The maximum number of records in one batch of the internal topic. Even with the longest names,
/// this many records stay below the batch size limit.
const BATCH_RECORDS: usize = 1_000;
/// The maximum total size of the keys and values in one batch. A batch with a single record may
/// exceed it. The limit leaves space for record framing within the batch size limit.
const BATCH_BYTES: usize = 2 * GROUP_RECORD_BYTES_MAX;

pub(super) fn groups_topic(image: &Image) -> Option<(TopicId, &Arc<TopicEntry>)> {
    static NAME: LazyLock<TopicName> =
        LazyLock::new(|| TopicName::try_from(GROUPS_TOPIC).expect("a valid name"));
    image.topic_by_name(&NAME)
}

/// Returns the coordinator of the groups that are stored in `partition` of `__groups`. Returns
/// `None` if the partition has no leader, or if `__groups` does not exist yet. The controller
/// creates that topic soon after the cluster starts.
pub(crate) fn coordinator(image: &Image, partition: u32) -> Option<BrokerId> {
    groups_topic(image)?
        .1
        .partitions
        .get(partition as usize)?
        .leader
}

/// Returns the partitions of `__groups` that broker `me` leads, with their leader epochs.
pub(super) fn led_by(image: &Image, me: BrokerId) -> BTreeMap<u32, LeaderEpoch> {
    let Some((_, topic)) = groups_topic(image) else {
        return BTreeMap::new();
    };
    let led = (0..)
        .zip(&topic.partitions)
        .filter(|(_, entry)| entry.leader == Some(me));
    led.map(|(no, entry)| (no, entry.leader_epoch)).collect()
}

/// Returns the leader epoch of every partition of `__groups`.
pub(super) fn leader_epochs(image: &Image) -> BTreeMap<TopicPartition, LeaderEpoch> {
    let Some((topic, entry)) = groups_topic(image) else {
        return BTreeMap::new();
    };
    (0..)
        .zip(&entry.partitions)
        .map(|(partition, entry)| (TopicPartition { topic, partition }, entry.leader_epoch))
        .collect()
}

/// Puts records into as few batches as their number and size allow. Each is freed once it is
/// copied, because a snapshot can be large.
pub(super) fn batches_of(records: Vec<Record>) -> Vec<Batch> {
    let mut batches = Vec::new();
    let mut batch = BatchBuilder::new();
    let mut count = 0;
    let mut bytes = 0;
    let built = |batch: BatchBuilder| {
        batch
            .build(0, LeaderEpoch(0), 0)
            .expect("it stays below the limits")
    };

    for (key, value) in records {
        let kind = if value.is_some() {
            ValueKind::Bytes
        } else {
            ValueKind::None
        };
        let value = value.as_deref().unwrap_or_default();
        if count >= BATCH_RECORDS || (count > 0 && bytes + key.len() + value.len() > BATCH_BYTES) {
            batches.push(built(std::mem::take(&mut batch)));
            count = 0;
            bytes = 0;
        }
        batch.push(Some(&key), b"", kind, value);
        count += 1;
        bytes += key.len() + value.len();
    }
    if count > 0 {
        batches.push(built(batch));
    }
    batches
}
