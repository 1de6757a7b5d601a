//! Moves replicas to other brokers, and changes the number of replicas.
//!
//! A move is stored in the partition's entry in the image, and needs no other state. It has three
//! steps:
//!
//! 1. The target is committed. `replicas` then lists all old and new replicas, with the target
//!    replicas first. `adding` lists the replicas that have to catch up, and `removing` lists the
//!    replicas that will be removed.
//! 2. The added replicas catch up and join the ISR like any follower, at their leader's request.
//! 3. One commit drops the removed replicas.
//!
//! A move never adds an unverified replica to the ISR, and never shrinks the ISR below its minimum
//! size.

use super::Refusal;
use super::change::{Change, candidate, changed, conflict, invalid, lead, ours, size, takes_none};
use super::image::{Image, Op, PartitionEntry, StoredConfig, TopicEntry};
use super::placement::Load;
use crate::ids::{BrokerId, TopicId, TopicName, TopicPartition};
use crate::limits::REPLICATION_FACTOR_MAX;
use crate::rules::{Rules, Weakening};
use std::collections::BTreeSet;

/// Returns a partition's replicas after its current move, if any, has finished.
pub(super) fn target(entry: &PartitionEntry) -> Vec<BrokerId> {
    entry
        .replicas
        .iter()
        .copied()
        .filter(|id| !entry.removing.contains(id))
        .collect()
}

/// Returns the replicas that a partition would keep if its move were cancelled.
pub fn replicas_after_cancel(config: &StoredConfig, entry: &PartitionEntry) -> Vec<BrokerId> {
    target(&cancelled(config, entry))
}

/// Returns a copy of the partition entry that moves the partition to the `wanted` replicas.
///
/// Any move in progress is abandoned. If that move was adding a replica that is neither wanted nor
/// in sync yet, the replica is dropped immediately, because nothing depends on it.
pub(super) fn retarget(entry: &PartitionEntry, wanted: &[BrokerId]) -> PartitionEntry {
    let held = |id: &BrokerId| entry.replicas.contains(id) && !entry.adding.contains(id);
    let adding: Vec<_> = wanted
        .iter()
        .copied()
        .filter(|id| !held(id) && !entry.isr.contains(id))
        .collect();
    let removing: Vec<_> = entry
        .replicas
        .iter()
        .copied()
        .filter(|id| !wanted.contains(id) && (held(id) || entry.isr.contains(id)))
        .collect();
    let replicas = wanted.iter().chain(&removing).copied().collect();
    PartitionEntry {
        replicas,
        adding,
        removing,
        ..entry.clone()
    }
}

/// Returns the operations that finish each move whose added replicas are in sync. A move finishes
/// only if enough of the remaining ISR members are alive, so that a working partition stays
/// available.
///
/// One metadata change drops the removed replicas. If the leader is among them, the same change
/// elects a new leader in the next leader epoch.
///
/// This is safe even if the old leader has not learned of the change. It commits a record only
/// after its whole ISR has it, including replicas that it has requested to add. So the remaining
/// ISR members hold every record that the old leader can still commit.
pub(crate) fn finish(image: &Image, avoid: &BTreeSet<BrokerId>, rules: Rules) -> Vec<Op> {
    let moving = image
        .partitions()
        .filter(|(_, _, entry)| !entry.adding.is_empty() || !entry.removing.is_empty());
    moving
        .filter_map(|(partition, topic, entry)| {
            let next = finished(image, &topic.config, entry, avoid, rules)?;
            changed(partition, entry, next)
        })
        .collect()
}

fn finished(
    image: &Image,
    config: &StoredConfig,
    entry: &PartitionEntry,
    avoid: &BTreeSet<BrokerId>,
    rules: Rules,
) -> Option<PartitionEntry> {
    let replicas = target(entry);
    let mut isr = entry.isr.clone();
    if rules.without(Weakening::MoveWithoutSync) {
        isr.clone_from(&replicas);
    }
    if !entry.adding.iter().all(|id| isr.contains(id)) {
        return None;
    }
    isr.retain(|id| replicas.contains(id));
    let floor = size(entry.floor(config)).min(replicas.len());
    // Count ISR members on draining brokers as alive. Otherwise this move could wait for the drain,
    // while the drain waits for this move.
    let alive = image.count_alive(&isr);
    if !entry.removing.is_empty() && alive < floor {
        return None;
    }
    let mut next = PartitionEntry {
        replicas,
        isr,
        adding: Vec::new(),
        removing: Vec::new(),
        ..entry.clone()
    };
    if entry
        .leader
        .is_some_and(|leader| entry.removing.contains(&leader))
    {
        let none = BTreeSet::new();
        let successor = candidate(image, &next, avoid, rules)
            .or_else(|| candidate(image, &next, &none, rules))
            .or_else(|| {
                next.replicas
                    .iter()
                    .copied()
                    .find(|id| image.is_alive(*id) && next.isr.contains(id))
            })?;
        lead(&mut next, Some(successor));
    } else if image.balancing.is_used() && !entry.removing.is_empty() && entry.leader.is_some() {
        // Removed replicas delete their records only after the leader epoch has advanced. So start
        // a new epoch, although the leader is not being removed. Unless the partition is pinned,
        // also elect its first available in-sync replica, which is normally the preferred one.
        let first = candidate(image, &next, avoid, rules).filter(|_| !entry.placement.is_pinned());
        lead(&mut next, first.or(entry.leader));
    }
    Some(next)
}

/// Returns the operations that start the requested moves of a topic's partitions.
pub(super) fn reassign(
    image: &Image,
    name: &TopicName,
    moves: &[(u32, Vec<BrokerId>)],
) -> Result<Change, Refusal> {
    let (topic, entry) = ours(image, name)?;
    let mut ops = Vec::new();
    let mut seen = BTreeSet::new();
    for (partition, wanted) in moves {
        let present = entry.partitions.get(size(*partition)).ok_or_else(|| {
            invalid(format!(
                "{name} has no partition {partition}; its last partition is {}",
                entry.partitions.len() - 1
            ))
        })?;
        if !seen.insert(*partition) {
            return Err(invalid(format!("partition {partition} is listed twice")));
        }
        check_target(image, &entry.config, present, *partition, wanted)?;
        let next = retarget(present, wanted);
        ops.extend(changed(
            TopicPartition {
                topic,
                partition: *partition,
            },
            present,
            next,
        ));
    }
    Ok(Change { topic, ops })
}

fn check_target(
    image: &Image,
    config: &StoredConfig,
    entry: &PartitionEntry,
    partition: u32,
    wanted: &[BrokerId],
) -> Result<(), Refusal> {
    let distinct: BTreeSet<_> = wanted.iter().collect();
    if distinct.len() < wanted.len() {
        return Err(invalid(format!(
            "a broker is listed twice for partition {partition}"
        )));
    }
    if wanted.len() < size(config.min_isr).max(1) || wanted.len() > size(REPLICATION_FACTOR_MAX) {
        return Err(invalid(format!(
            "partition {partition} would get {} replicas, but the allowed range is {} (min_isr) to {REPLICATION_FACTOR_MAX}",
            wanted.len(),
            config.min_isr
        )));
    }
    for id in wanted {
        if !image.brokers.contains_key(id) {
            return Err(Refusal::BrokerNotFound { broker: *id });
        }
        if !entry.replicas.contains(id) && !image.is_active(*id) {
            return Err(takes_none(image, *id));
        }
    }
    Ok(())
}

/// Returns the operations that cancel every move of a topic.
pub(super) fn cancel_moves(image: &Image, name: &TopicName) -> Result<Change, Refusal> {
    let (topic, of) = ours(image, name)?;
    let ops = (0..).zip(&of.partitions).filter_map(|(partition, entry)| {
        changed(
            TopicPartition { topic, partition },
            entry,
            cancelled(&of.config, entry),
        )
    });
    Ok(Change {
        topic,
        ops: ops.collect(),
    })
}

/// Returns a copy of the partition entry with its move cancelled. The original replicas become the
/// target again, with the current leader first.
///
/// An added replica that is already in sync is removed as in any move, once enough other replicas
/// are in sync. However, added replicas stay if the original ones are fewer than the replication
/// factor. In that case they were added because the factor was raised.
pub(super) fn cancelled(config: &StoredConfig, entry: &PartitionEntry) -> PartitionEntry {
    if entry.adding.is_empty() && entry.removing.is_empty() {
        return entry.clone();
    }
    let mut before: Vec<_> = entry
        .replicas
        .iter()
        .copied()
        .filter(|id| !entry.adding.contains(id))
        .collect();
    if before.is_empty() {
        // An administrator has removed all of the original replicas during the move, so there is
        // nothing to revert to.
        return entry.clone();
    }
    if let Some(at) = before.iter().position(|id| entry.leader == Some(*id)) {
        before[..=at].rotate_right(1);
    }
    let mut added = entry.adding.clone();
    added.sort_by_key(|id| !entry.isr.contains(id));
    let missing = size(config.replication_factor).saturating_sub(before.len());
    before.extend(added.into_iter().take(missing));
    retarget(entry, &before)
}

/// Returns the operations that adjust every partition to a new replication factor or `min_isr`.
///
/// A partition may have too few in-sync replicas for a raised `min_isr`. It then keeps the previous
/// `min_isr` until enough replicas are in sync, so that it continues to accept writes.
pub(super) fn resize(
    image: &Image,
    id: TopicId,
    topic: &TopicEntry,
    wanted: &StoredConfig,
) -> Result<Vec<Op>, Refusal> {
    let mut load = Load::of(image);
    let resized = wanted.replication_factor != topic.config.replication_factor;
    let least = if resized {
        wanted.replication_factor
    } else {
        wanted.min_isr
    };
    let mut ops = Vec::new();
    for (partition, entry) in (0..).zip(&topic.partitions) {
        let mut replicas = target(entry);
        // If the replication factor is unchanged, keep the partition's current number of replicas,
        // but raise it to `min_isr` if necessary. The current number may differ from the factor
        // because replicas were added or removed manually.
        let count = if resized {
            size(least)
        } else {
            replicas.len().max(size(least))
        };
        if replicas.len() < count {
            load.enough(least)?;
            // To add replicas, first reuse those that a move in progress was going to remove,
            // because they already have the records.
            let mut leaving = entry
                .removing
                .iter()
                .copied()
                .filter(|id| image.is_active(*id));
            while let (true, Some(broker)) = (
                replicas.len() < count,
                leaving.next().or_else(|| load.next(partition, &replicas)),
            ) {
                replicas.push(broker);
                load.carry(broker, false);
            }
        }
        while let (true, Some(spare)) = (
            replicas.len() > count,
            spare_replica(image, &load, entry, &replicas),
        ) {
            replicas.retain(|broker| *broker != spare);
        }
        let next = if replicas == target(entry) {
            entry.clone()
        } else {
            retarget(entry, &replicas)
        };
        let floor = entry.floor(&topic.config);
        let too_few = floor < wanted.min_isr && entry.isr.len() < size(wanted.min_isr);
        let next = PartitionEntry {
            former_min_isr: too_few.then_some(floor),
            ..next
        };
        ops.extend(changed(
            TopicPartition {
                topic: id,
                partition,
            },
            entry,
            next,
        ));
    }
    Ok(ops)
}

/// Chooses which follower in `replicas` to remove. Prefers a dead follower, then one outside the
/// ISR, then one that shares a zone with another replica, and finally the last in the list.
fn spare_replica(
    image: &Image,
    load: &Load,
    entry: &PartitionEntry,
    replicas: &[BrokerId],
) -> Option<BrokerId> {
    let followers = replicas
        .iter()
        .copied()
        .filter(|id| entry.leader != Some(*id));
    followers.max_by_key(|id| {
        (
            !image.is_alive(*id),
            !entry.isr.contains(id),
            load.neighbours(*id, replicas),
        )
    })
}

/// Returns the operations that add a replica on `broker` to every partition of a topic.
pub(super) fn add_replica(
    image: &Image,
    name: &TopicName,
    broker: BrokerId,
) -> Result<Change, Refusal> {
    let (topic, entry) = ours(image, name)?;
    if !image.brokers.contains_key(&broker) {
        return Err(Refusal::BrokerNotFound { broker });
    }
    if !image.is_active(broker) {
        return Err(takes_none(image, broker));
    }
    let ops = (0..)
        .zip(&entry.partitions)
        .filter_map(|(partition, entry)| {
            let mut replicas = target(entry);
            if replicas.contains(&broker) {
                return None;
            }
            replicas.push(broker);
            changed(
                TopicPartition { topic, partition },
                entry,
                retarget(entry, &replicas),
            )
        });
    Ok(Change {
        topic,
        ops: ops.collect(),
    })
}

/// Returns the operations that immediately remove the replica on `broker` from every partition of a
/// topic.
pub(super) fn remove_replica(
    image: &Image,
    name: &TopicName,
    broker: BrokerId,
) -> Result<Change, Refusal> {
    let (topic, topic_entry) = ours(image, name)?;
    let mut ops = Vec::new();
    for (partition, entry) in (0..).zip(&topic_entry.partitions) {
        if !entry.replicas.contains(&broker) {
            continue;
        }
        if target(entry) == [broker] {
            return Err(conflict(format!(
                "broker {broker} holds the only replica of partition {partition} of {name}; add another \
                 replica first"
            )));
        }
        if entry.leader == Some(broker) {
            return Err(conflict(format!(
                "broker {broker} leads partition {partition} of {name}; elect another leader first"
            )));
        }
        let floor = size(topic_entry.config.min_isr);
        let left = target(entry).into_iter().filter(|id| *id != broker).count();
        if left < floor && !entry.removing.contains(&broker) {
            return Err(conflict(format!(
                "without broker {broker}, partition {partition} of {name} would have {left} replica(s), \
                 fewer than min_isr {floor}, and would refuse writes"
            )));
        }
        let mut next = entry.clone();
        for list in [
            &mut next.replicas,
            &mut next.isr,
            &mut next.adding,
            &mut next.removing,
        ] {
            list.retain(|id| *id != broker);
        }
        if next.isr.len() < entry.isr.len() && next.isr.len() < floor {
            return Err(conflict(format!(
                "without broker {broker}, partition {partition} of {name} would have fewer than min_isr \
                 in-sync replicas"
            )));
        }
        ops.extend(changed(TopicPartition { topic, partition }, entry, next));
    }
    Ok(Change { topic, ops })
}

#[cfg(test)]
mod tests;
