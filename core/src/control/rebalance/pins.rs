//! Manual placement. A partition is pinned if a request specified its replicas or its leader, and
//! rebalances do not move it.

use super::placed;
use crate::control::change::{Change, changed};
use crate::control::image::{Image, Op, PartitionEntry, Placement};
use crate::control::{Command, Refusal};
use crate::feature::Feature;
use crate::ids::{TopicName, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Adds operations to `change` that pin the partitions whose replicas or leader `command`
/// specifies.
pub(in crate::control) fn record(image: &Image, command: &Command, change: &mut Change) {
    if !image.has(Feature::Rebalancing) {
        return;
    }
    match command {
        Command::ForOwner { wanted, .. } => record(image, wanted, change),
        Command::WithExtras { extras, wanted } => {
            if !extras.replicas.is_empty() {
                pin_new(change, usize::MAX);
            }
            record(image, wanted, change);
        }
        Command::CreateTopic {
            leader: Some(_), ..
        } => pin_new(change, 1),
        Command::Reassign { moves, .. } => {
            let named: BTreeSet<_> = moves.iter().map(|(partition, _)| *partition).collect();
            replace(image, change, |index, _| {
                named.contains(&index).then_some(Placement::Pinned)
            });
        }
        Command::AddReplica { .. } | Command::RemoveReplica { .. } => {
            replace(image, change, |_, entry| {
                (!entry.placement.is_pinned()).then_some(Placement::Pinned)
            });
        }
        Command::Elect {
            partition,
            broker,
            unclean: false,
            ..
        } => replace(image, change, |index, entry| {
            let placement = match broker {
                Some(broker) if image.balancing.is_used() => Some(Placement::Elected(*broker)),
                Some(_) => Some(Placement::Pinned),
                None => entry.placement.is_pinned().then_some(Placement::Pinned),
            };
            placement.filter(|_| partition.is_none_or(|only| only == index))
        }),
        _ => {}
    }
}

/// Pins the first `count` partitions that a change creates.
fn pin_new(change: &mut Change, count: usize) {
    for op in &mut change.ops {
        let partitions = match op {
            Op::AddTopic { entry, .. } => &mut Arc::make_mut(entry).partitions,
            Op::AddPartitions { partitions, .. } => partitions,
            _ => continue,
        };
        partitions
            .iter_mut()
            .take(count)
            .for_each(|entry| entry.placement = Placement::Pinned);
    }
}

/// Adds operations to `change` that set the placement (such as pinned or free) of each partition of
/// the topic. The closure `placement` returns a partition's new placement, or `None` to keep the
/// current one.
fn replace(
    image: &Image,
    change: &mut Change,
    placement: impl Fn(u32, &PartitionEntry) -> Option<Placement>,
) {
    let Some(topic) = image.topics.get(&change.topic) else {
        return;
    };
    let mut others = Vec::new();
    let mut entries = BTreeMap::new();
    for op in std::mem::take(&mut change.ops) {
        match op {
            Op::SetPartition { partition, entry } => {
                drop(entries.insert(partition.partition, entry))
            }
            other => others.push(other),
        }
    }
    let ops = (0..).zip(&topic.partitions).filter_map(|(index, entry)| {
        let mut next = entries.remove(&index).unwrap_or_else(|| entry.clone());
        next.placement = placement(index, entry).unwrap_or(next.placement);
        changed(
            TopicPartition {
                topic: change.topic,
                partition: index,
            },
            entry,
            next,
        )
    });
    others.extend(ops);
    change.ops = others;
}

/// Returns the operations that unpin a topic's partitions, so that rebalances may move them again.
/// `name` may be an internal topic, because a manual leader election can pin the partitions of
/// those topics too.
pub(in crate::control) fn release(image: &Image, name: &TopicName) -> Result<Change, Refusal> {
    let (topic, of) = image
        .topic_by_name(name)
        .ok_or_else(|| Refusal::TopicNotFound { name: name.clone() })?;
    let pinned = (0..)
        .zip(&of.partitions)
        .filter(|(_, entry)| entry.placement.is_pinned());
    let ops = pinned.filter_map(|(partition, entry)| {
        placed(TopicPartition { topic, partition }, entry, Placement::Free)
    });
    Ok(Change {
        topic,
        ops: ops.collect(),
    })
}
