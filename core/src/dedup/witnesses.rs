//! Chooses a set of brokers that together know every idempotency key of a topic.
//!
//! An acknowledged publish is stored on every in-sync replica of its partition, so one in-sync
//! replica per partition is enough.

use crate::control::image::{Image, PartitionEntry};
use crate::ids::BrokerId;

/// Adds brokers to `chosen` until it contains a live in-sync replica of each partition. Returns the
/// index of the first partition that has no such replica, if any.
pub fn add_witnesses(
    image: &Image,
    partitions: &[PartitionEntry],
    chosen: &mut Vec<BrokerId>,
) -> Option<usize> {
    let mut offline = None;
    for (index, entry) in partitions.iter().enumerate() {
        if entry.isr.iter().any(|id| chosen.contains(id)) {
            continue;
        }
        match entry
            .leader
            .iter()
            .chain(&entry.isr)
            .find(|id| image.is_alive(**id))
        {
            Some(id) => chosen.push(*id),
            None => offline = offline.or(Some(index)),
        }
    }
    offline
}
