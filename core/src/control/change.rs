//! Shared helpers for the functions that compute changes to the image.

use super::Refusal;
use super::image::{Image, Op, PartitionEntry, TopicEntry};
use crate::ids::{BrokerId, LeaderEpoch, PartEpoch, TopicId, TopicName, TopicPartition};
use crate::rules::{Rules, Weakening};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The operations that implement an admin request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Change {
    /// The affected topic.
    pub(crate) topic: TopicId,
    /// The operations. Empty if there is nothing to change.
    pub(crate) ops: Vec<Op>,
}

/// Looks up a topic that a user wants to change. Fails if the topic is internal or does not exist.
pub(super) fn ours<'a>(
    image: &'a Image,
    name: &TopicName,
) -> Result<(TopicId, &'a Arc<TopicEntry>), Refusal> {
    not_internal(name)?;
    image
        .topic_by_name(name)
        .ok_or_else(|| Refusal::TopicNotFound { name: name.clone() })
}

pub(super) fn not_internal(name: &TopicName) -> Result<(), Refusal> {
    if name.is_internal() {
        return Err(Refusal::Invalid {
            detail: format!("topic {name} is internal: Pubsub manages it itself"),
        });
    }
    Ok(())
}

pub(super) fn invalid(detail: String) -> Refusal {
    Refusal::Invalid { detail }
}

pub(super) fn conflict(detail: String) -> Refusal {
    Refusal::Conflict { detail }
}

/// Returns the refusal for a broker that cannot accept replicas.
pub(super) fn takes_none(image: &Image, broker: BrokerId) -> Refusal {
    let entry = image.brokers.get(&broker);
    let advice = if entry.is_some_and(|entry| entry.draining) {
        "cancel its drain or choose another broker"
    } else {
        "wait until it is active"
    };
    conflict(format!(
        "broker {broker} cannot accept replicas now; {advice}"
    ))
}

pub(super) fn size(count: u32) -> usize {
    usize::try_from(count).expect("a count of at most some thousands fits")
}

/// Returns the operation that changes `entry` to `next`, if they differ.
pub(super) fn changed(
    partition: TopicPartition,
    entry: &PartitionEntry,
    mut next: PartitionEntry,
) -> Option<Op> {
    if next == *entry {
        return None;
    }

    // Increment `part_epoch`, the version of the partition's entry. This invalidates requests to
    // change the ISR that were based on the old entry.
    next.part_epoch = PartEpoch(entry.part_epoch.0 + 1);
    Some(Op::SetPartition {
        partition,
        entry: next,
    })
}

/// Pairs of a live broker and a fenced one. The first has responded since the second was fenced.
pub(crate) type Outlived = BTreeSet<(BrokerId, BrokerId)>;

/// Returns the first in-sync replica that can become leader. Its broker must be alive, not
/// draining, and not in `without`.
pub(super) fn candidate(
    image: &Image,
    entry: &PartitionEntry,
    without: &BTreeSet<BrokerId>,
    rules: Rules,
) -> Option<BrokerId> {
    let is_available = |id: &BrokerId| image.is_active(*id) && !without.contains(id);
    let is_in_sync =
        |id: &BrokerId| rules.without(Weakening::UncleanElection) || entry.isr.contains(id);

    let mut replicas = entry.replicas.iter().copied();
    replicas.find(|id| is_available(id) && is_in_sync(id))
}

/// Gives a partition another leader, or none, and increments the leader epoch. The increment
/// ensures that each epoch has at most one leader (invariant R4).
pub(super) fn lead(entry: &mut PartitionEntry, leader: Option<BrokerId>) {
    entry.leader = leader;
    entry.leader_epoch = LeaderEpoch(entry.leader_epoch.0 + 1);

    // If the new leader is outside the ISR (an unclean election), it becomes the only ISR member.
    // No other replica is known to match its log.
    if let Some(outsider) = leader.filter(|id| !entry.isr.contains(id)) {
        entry.isr = vec![outsider];
    }
}
