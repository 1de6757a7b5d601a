//! Which replica a Kafka consumer should read from, given its zone (KIP-392).

use crate::control::image::{Image, PartitionEntry};
use crate::ids::{BrokerId, Offset};
use crate::partition::{ReplicaView, Role};

/// Returns whether a broker is in `zone`.
pub fn is_in_zone(image: &Image, broker: BrokerId, zone: &str) -> bool {
    let entry = image.brokers.get(&broker);
    entry.is_some_and(|entry| entry.zone.as_deref() == Some(zone))
}

/// Returns the follower that a consumer at `offset` should read from instead of the replica `view`.
/// `is_near` returns whether a broker is alive, serves Kafka clients and is in the consumer's zone.
///
/// Only a leader redirects, and only for an offset in its committed log. Followers send a consumer
/// with any other offset back, so it would never learn that its offset is out of range.
pub fn preferred_replica(
    entry: &PartitionEntry,
    view: &ReplicaView,
    offset: Offset,
    is_near: impl Fn(BrokerId) -> bool,
) -> Option<BrokerId> {
    let is_committed = (view.log_start..=view.high_watermark).contains(&offset);
    if view.role != Role::Leader || !is_committed || is_near(entry.leader?) {
        return None;
    }

    entry.isr.iter().copied().find(|id| is_near(*id))
}

/// Returns whether a consumer at `offset` may wait for records at the follower `me`. A follower that
/// is not in sync might keep it waiting for records that were committed long ago.
pub fn may_wait_at_follower(
    entry: &PartitionEntry,
    me: BrokerId,
    view: &ReplicaView,
    offset: Offset,
) -> bool {
    entry.isr.contains(&me) && (view.log_start..=view.log_end).contains(&offset)
}
