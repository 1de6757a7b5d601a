//! Decides whether a topic's limits threaten unread records once its mirror is promoted.
//!
//! A mirror can hold more than its limits allow: Kafka deletes only whole segments, and a lost
//! source deletes nothing. The rules err towards keeping records.

use crate::backup::Progress;
use crate::ids::{GroupId, Offset};
use std::collections::BTreeMap;

/// More unread bytes than this in one partition are not measured, because clients wait meanwhile.
const MEASURED_BYTES_MAX: u64 = 64 << 20;

/// Returns each partition's first offset that some group has not finished, or nothing if the topic
/// has no groups. `queues` are the groups with a queue on it, which may have no progress yet.
pub fn first_offsets<'a>(
    partitions: u32,
    progress: impl Iterator<Item = &'a Progress>,
    queues: impl Iterator<Item = &'a GroupId>,
) -> Vec<Offset> {
    let mut groups: BTreeMap<_, _> = queues.map(|id| (id, BTreeMap::new())).collect();
    for entry in progress.filter(|entry| entry.redriven.is_none()) {
        if let Some(id) = &entry.group_id {
            let next = Offset::try_from(entry.committed.saturating_add(1)).unwrap_or(0);
            groups.entry(id).or_default().insert(entry.partition, next);
        }
    }

    let slowest = |partition| {
        let offsets = groups.values().map(|next| next.get(&partition));
        offsets.map(|next| next.copied().unwrap_or(0)).min()
    };
    (0..partitions).filter_map(slowest).collect()
}

/// Returns whether an unread batch is expired, or is about to be while its consumers restart.
pub fn is_too_old(appended_ms: i64, retention_ms: u64, now_ms: i64) -> bool {
    appended_ms < now_ms.saturating_sub_unsigned(retention_ms - retention_ms / 10)
}

/// Returns whether unread batches may not fit. Half of the limit is left for gaps and new records.
pub fn is_too_large(unread_bytes: u64, retention_bytes: u64) -> bool {
    unread_bytes > MEASURED_BYTES_MAX.min(retention_bytes / 2)
}
