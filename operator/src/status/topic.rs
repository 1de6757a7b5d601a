//! Converts the brokers' description of a topic to status fields.

use crate::crd::{PartitionStatus, STATUS_PARTITIONS_MAX, TopicStatus};
use pubsub_core::ids::BrokerId;
use pubsub_core::wire::admin::{PartitionDescription, TopicDescription};
use std::collections::BTreeSet;

/// Converts the brokers' description of a topic to the status of its `Topic` resource. Status
/// fields that do not come from the description keep their defaults.
pub(super) fn described(topic: &TopicDescription) -> TopicStatus {
    let leaders: BTreeSet<u32> = topic
        .partitions
        .iter()
        .filter_map(|partition| partition.leader)
        .map(|leader| leader.0)
        .collect();
    let leaders: Vec<String> = leaders.iter().map(u32::to_string).collect();

    TopicStatus {
        topic_id: Some(topic.id.to_string()),
        partition_count: u32::try_from(topic.partition_count).ok(),
        replication_factor: Some(topic.replication_factor),
        isr: worst(topic).map(|(isr, replicas)| format!("{isr}/{replicas}")),
        leaders: (!leaders.is_empty()).then(|| leaders.join(",")),
        max_leader_epoch: topic
            .partitions
            .iter()
            .map(|partition| partition.leader_epoch.0)
            .max(),
        partitions: topic
            .partitions
            .iter()
            .take(STATUS_PARTITIONS_MAX)
            .map(partition)
            .collect(),
        truncated: topic.partitions.len() > STATUS_PARTITIONS_MAX,
        ..TopicStatus::default()
    }
}

/// Returns the number of in-sync replicas and the total number of replicas of the partition that
/// has the fewest in-sync replicas.
pub(super) fn worst(topic: &TopicDescription) -> Option<(usize, usize)> {
    let wanted = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
    let sizes = topic.partitions.iter().map(|partition| {
        let in_sync = in_sync(topic, partition).count();
        // Use at least the replication factor as the total, so that a replica that is missing
        // entirely is reported like a replica that is out of sync.
        (in_sync, partition.replicas.len().max(wanted))
    });
    sizes.min_by_key(|(isr, replicas)| (*isr, std::cmp::Reverse(*replicas)))
}

/// Returns the in-sync replicas of a partition that are on a running broker.
///
/// The ISR never shrinks below its minimum size, so it can include a broker that is down. Writes
/// then wait for that broker.
pub(super) fn in_sync<'a>(
    topic: &'a TopicDescription,
    partition: &'a PartitionDescription,
) -> impl Iterator<Item = &'a BrokerId> {
    let counts = |id: &&BrokerId| partition.isr.contains(id) && topic.alive_brokers.contains(id);
    partition.replicas.iter().filter(counts)
}

fn partition(partition: &PartitionDescription) -> PartitionStatus {
    PartitionStatus {
        id: partition.id,
        leader: partition.leader.map(|leader| leader.0),
        leader_epoch: partition.leader_epoch.0,
        replicas: partition.replicas.iter().map(|id| id.0).collect(),
        isr: partition.isr.iter().map(|id| id.0).collect(),
        high_watermark: partition
            .high_watermark
            .and_then(|offset| i64::try_from(offset).ok()),
    }
}
