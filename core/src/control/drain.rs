//! Drains a broker. First the leadership of its partitions moves to other brokers. Then its
//! replicas move, a few at a time, in the same way as in a manual reassignment.
//!
//! The draining flag is part of the broker's entry in the image, so it survives restarts. The
//! remaining work is derived from the image, so a new controller continues where the previous
//! controller stopped.

use super::Refusal;
use super::change::{Change, candidate, changed, conflict, lead, size};
use super::image::{BrokerEntry, BrokerState, Image, Op, PartitionEntry, TopicEntry};
use super::moves;
use super::placement::{Load, internal_settings};
use crate::ids::{BrokerId, TopicId, TopicPartition};
use crate::rules::{Rules, Weakening};
use std::collections::BTreeSet;

/// The maximum number of leaderships that are handed over in one commit. Each handover briefly
/// interrupts the partition's producers.
const LEADERS_MAX: usize = 10;
/// The maximum number of partitions that move off draining brokers concurrently. Each move copies a
/// whole log.
const MOVES_MAX: usize = 8;

/// Returns the operations that start draining a broker, or none if it is already draining.
pub(super) fn begin(image: &Image, broker: BrokerId) -> Result<Change, Refusal> {
    let entry = image
        .brokers
        .get(&broker)
        .ok_or(Refusal::BrokerNotFound { broker })?;
    let mut ops = Vec::new();
    if !entry.draining {
        let mut leaving = draining(image);
        leaving.insert(broker);
        let rest = image.live_brokers().filter(|id| *id != broker).count();
        for (id, topic) in &image.topics {
            ops.extend(make_room(&leaving, *id, topic, rest)?);
        }
        ops.push(set(broker, entry, true));
    }
    Ok(Change {
        topic: nothing(),
        ops,
    })
}

fn draining(image: &Image) -> BTreeSet<BrokerId> {
    image
        .brokers
        .iter()
        .filter(|(_, entry)| entry.draining)
        .map(|(id, _)| *id)
        .collect()
}

/// Checks that the `rest` live brokers that remain after draining `leaving` are enough for a
/// topic's replicas. If they are too few, the function fails for a user's topic. For an internal
/// topic, it instead returns the operation that lowers the replication factor.
fn make_room(
    leaving: &BTreeSet<BrokerId>,
    id: TopicId,
    topic: &TopicEntry,
    rest: usize,
) -> Result<Option<Op>, Refusal> {
    let targets = topic.partitions.iter().map(moves::target);
    let held = targets.filter(|target| target.iter().any(|id| leaving.contains(id)));
    let Some(most) = held.map(|target| target.len()).max() else {
        return Ok(None);
    };
    let factor = size(topic.config.replication_factor);
    let needed = most.max(factor);
    if needed <= rest {
        return Ok(None);
    }
    if topic.name.is_internal() && rest > 0 {
        return Ok(Some(Op::SetTopicConfig {
            id,
            config: internal_settings(rest),
        }));
    }
    let smaller = if most > factor {
        "remove one of the topic's replicas"
    } else {
        "lower its replication factor"
    };
    Err(conflict(format!(
        "topic {} has {needed} replicas, but only {rest} live brokers would remain to hold them; {smaller} first, or add a broker",
        topic.name
    )))
}

/// Returns the operations that cancel a drain. Replicas and leaderships that have already moved are
/// not moved back.
pub(super) fn cancel(image: &Image, broker: BrokerId) -> Result<Change, Refusal> {
    let entry = image
        .brokers
        .get(&broker)
        .ok_or(Refusal::BrokerNotFound { broker })?;
    let mut ops = Vec::new();
    if entry.draining {
        ops.push(set(broker, entry, false));
        // Cancel the moves in progress that would remove this broker's replicas.
        let leaving = image
            .partitions()
            .filter(|(_, _, entry)| entry.removing.contains(&broker));
        ops.extend(leaving.filter_map(|(partition, topic, entry)| {
            changed(partition, entry, moves::cancelled(&topic.config, entry))
        }));
    }
    Ok(Change {
        topic: nothing(),
        ops,
    })
}

/// Returns the nil topic id as a placeholder. The outcome of every metadata change includes a topic
/// id, but a change to a broker concerns no topic.
fn nothing() -> TopicId {
    TopicId(uuid::Uuid::nil())
}

fn set(id: BrokerId, entry: &BrokerEntry, draining: bool) -> Op {
    let state = match (entry.state, draining) {
        (BrokerState::Fenced, _) => BrokerState::Fenced,
        (_, true) => BrokerState::Draining,
        (_, false) => BrokerState::Active,
    };
    Op::SetBroker {
        id,
        entry: BrokerEntry {
            draining,
            state,
            ..entry.clone()
        },
    }
}

/// Returns the next operations that move leaderships or replicas off the draining brokers. The list
/// is empty if the maximum number of moves is already in progress, or if nothing is left to do.
pub(crate) fn step(image: &Image, rules: Rules) -> Vec<Op> {
    let leaving = draining(image);
    if leaving.is_empty() {
        return Vec::new();
    }
    let led = hand_over(image, &leaving, rules);
    if led.is_empty() {
        move_off(image, &leaving, rules)
    } else {
        led
    }
}

fn hand_over(image: &Image, leaving: &BTreeSet<BrokerId>, rules: Rules) -> Vec<Op> {
    let led = image
        .partitions()
        .filter(|(_, _, entry)| entry.leader.is_some_and(|id| leaving.contains(&id)));
    let ops = led.filter_map(|(partition, _, entry)| {
        let successor =
            candidate(image, entry, leaving, rules).filter(|id| image.is_active(*id))?;
        let mut next = entry.clone();
        lead(&mut next, Some(successor));
        changed(partition, entry, next)
    });
    ops.take(LEADERS_MAX).collect()
}

fn move_off(image: &Image, leaving: &BTreeSet<BrokerId>, rules: Rules) -> Vec<Op> {
    // At most `MOVES_MAX` partitions move concurrently. A move that is stalled because its source
    // or target is down does not count toward that limit.
    let copies = |entry: &PartitionEntry| {
        entry.leader.is_some()
            && entry.adding.iter().all(|id| image.is_alive(*id))
            && entry.removing.iter().any(|id| leaving.contains(id))
    };
    let under_way = image
        .partitions()
        .filter(|(_, _, entry)| copies(entry))
        .count();
    let mut load = Load::of(image);
    let mut ops = Vec::new();
    for (partition, topic, entry) in image.partitions() {
        if under_way + ops.len() >= MOVES_MAX {
            break;
        }
        let wanted = moves::target(entry);
        let holds = wanted.iter().any(|id| leaving.contains(id));
        // If the partition is already moving, let that move finish first, unless the move adds a
        // replica on a draining broker.
        let free = entry.adding.is_empty() && entry.removing.is_empty();
        let brings = entry.adding.iter().any(|id| leaving.contains(id));
        if holds && (free || brings) {
            ops.extend(move_one(
                &mut load,
                leaving,
                (partition, topic, entry),
                rules,
            ));
        }
    }
    ops
}

/// Returns the operation that moves one partition's replicas off the draining brokers. Each replica
/// goes to the most suitable other broker.
///
/// A replica that has no available destination is removed if enough other replicas remain. A user's
/// topic needs as many as its replication factor, and an internal topic needs one.
fn move_one(
    load: &mut Load,
    leaving: &BTreeSet<BrokerId>,
    (partition, topic, entry): (TopicPartition, &TopicEntry, &PartitionEntry),
    rules: Rules,
) -> Option<Op> {
    let mut wanted = moves::target(entry);
    let mut staying: Vec<_> = wanted
        .iter()
        .copied()
        .filter(|id| !leaving.contains(id))
        .collect();
    let mut placed = Vec::new();
    for place in &mut wanted {
        if leaving.contains(&*place)
            && let Some(other) = load.next(partition.partition, &staying)
        {
            *place = other;
            staying.push(other);
            placed.push(other);
        }
    }
    let least = if topic.name.is_internal() {
        1
    } else {
        size(topic.config.replication_factor)
    };
    if staying.len() >= least {
        wanted.retain(|id| !leaving.contains(id));
    }
    placed.iter().for_each(|id| load.carry(*id, false));
    let mut next = moves::retarget(entry, &wanted);
    if rules.without(Weakening::DrainWithoutSync) {
        next.isr.retain(|id| wanted.contains(id));
        next.isr
            .extend(placed.iter().filter(|id| !entry.isr.contains(id)));
        next.replicas = wanted;
        next.adding = Vec::new();
        next.removing = Vec::new();
        if next.leader.is_some_and(|id| leaving.contains(&id)) {
            let first = next.replicas.first().copied();
            lead(&mut next, first);
        }
    }
    changed(partition, entry, next)
}

#[cfg(test)]
mod tests;
