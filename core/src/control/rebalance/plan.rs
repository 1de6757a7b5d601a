//! The balancing policy, which decides which brokers should hold and lead each partition. Its goals
//! are, in order of importance:
//!
//! 1. Spread each partition's replicas across zones.
//! 2. Balance the number of replicas per broker.
//! 3. Balance the number of leaderships per broker.
//! 4. Spread each topic evenly over the brokers.
//! 5. Balance the number of bytes per broker.

use super::even::even;
use super::layout::{Holders, Layout, Part, Role};
use super::{members, trades};
use crate::control::image::{Image, Members, PartitionEntry};
use crate::control::moves::target;
use crate::ids::{BrokerId, TopicPartition};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of optimization passes when computing a plan. Each pass tries to improve
/// every balancing goal. The second pass usually finds no improvement.
const PASSES_MAX: usize = 10;

/// The size of one replica of each partition, in bytes. A missing partition counts as empty.
pub type Sizes = BTreeMap<TopicPartition, u64>;

/// The moves that balance a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The number of plans that the rebalance had adopted before this one.
    pub round: u32,
    /// The brokers across which the plan distributes partitions, each with its zone.
    pub members: Members,
    /// The moves, at most one per partition.
    pub moves: Vec<Move>,
}

/// A change of one partition's replicas, or of their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub partition: TopicPartition,
    /// The replicas before the move.
    pub from: Vec<BrokerId>,
    /// The replicas after the move, preferred leader first.
    pub to: Vec<BrokerId>,
}

/// Returns the next plan of the running rebalance, or the first of a new one.
pub fn plan(image: &Image, sizes: &Sizes) -> Plan {
    let round = if image.balancing.is_running() {
        image.balancing.round
    } else {
        0
    };
    let members = members(image);
    let before = layout(image, &members, sizes);
    let mut after = settled(before.clone());
    if round == 0 {
        trades::for_bytes(&mut after);
        after = settled(after);
    } else if after.skew().overall >= before.skew().overall {
        // This is not the first plan of the rebalance, so partitions may already have moved once.
        // Moving them again is worthwhile only if it improves `overall`. That score covers the
        // spread across zones, and the replicas and leaderships per broker. This plan does not
        // improve it, so discard the plan.
        after = before;
    }
    let moves = image
        .partitions()
        .zip(&after.parts)
        .filter(|(_, part)| !part.fixed)
        .filter_map(|((partition, _, entry), part)| {
            let from = target(entry);
            let to: Vec<_> = ordered(part)
                .into_iter()
                .map(|broker| members[broker].0)
                .collect();
            (to != from).then_some(Move {
                partition,
                from,
                to,
            })
        });
    Plan {
        round,
        moves: moves.collect(),
        members,
    }
}

fn layout(image: &Image, members: &Members, sizes: &Sizes) -> Layout {
    // Consider zones only if every broker has one. The placement of new partitions follows the same
    // rule.
    let has_zones = members.iter().all(|(_, zone)| zone.is_some());
    let first_in = |zone| {
        members
            .iter()
            .position(|(_, other)| has_zones && other == zone)
            .unwrap_or(0)
    };
    let zones = members.iter().map(|(_, zone)| first_in(zone)).collect();
    let index = |id: BrokerId| {
        members
            .binary_search_by_key(&id, |(member, _)| *member)
            .ok()
    };
    let part = |topic, partition, entry: &PartitionEntry| {
        let target = target(entry);
        let replicas: Vec<_> = target.iter().copied().filter_map(index).collect();
        // Do not move a partition that is pinned or that has a replica on a draining broker. The
        // drain moves such replicas itself.
        let fixed = entry.placement.is_pinned() || replicas.len() < target.len();
        let now = Holders {
            replicas,
            leader: entry.preferred().and_then(index),
        };
        Part {
            topic,
            bytes: sizes.get(&partition).copied().unwrap_or(0),
            fixed,
            before: now.clone(),
            now,
        }
    };
    let mut parts = Vec::new();
    for (number, (id, topic)) in image.topics.iter().enumerate() {
        for (partition, entry) in (0..).zip(&topic.partitions) {
            parts.push(part(
                number,
                TopicPartition {
                    topic: *id,
                    partition,
                },
                entry,
            ));
        }
    }
    Layout::new(zones, parts)
}

/// Runs optimization passes on a layout until a pass no longer improves its balance.
///
/// The loop cannot wait for a pass that changes nothing. The balancing goals can conflict, so
/// passes may make and undo the same move forever.
fn settled(mut layout: Layout) -> Layout {
    for _ in 0..PASSES_MAX {
        let mut next = layout.clone();
        improve(&mut next);
        if next.skew() >= layout.skew() {
            break;
        }
        layout = next;
    }
    layout
}

fn improve(layout: &mut Layout) {
    let all = 0..layout.parts.len();
    all.clone().for_each(|part| spread_over_zones(layout, part));
    for role in [Role::Replica, Role::Leader] {
        layout
            .topics
            .clone()
            .into_iter()
            .for_each(|topic| even(layout, role, topic));
        even(layout, role, all.clone());
    }
    while trades::for_leaders(layout) {
        even(layout, Role::Leader, all.clone());
    }
}

fn spread_over_zones(layout: &mut Layout, part: usize) {
    loop {
        let load = |broker| {
            (
                layout.share(Role::Replica, part, broker),
                layout.total(Role::Replica, broker),
            )
        };
        let crowded = layout.parts[part]
            .now
            .replicas
            .iter()
            .filter(|from| layout.in_zone(part, **from) >= 2);
        let pairs = crowded.flat_map(|from| (0..layout.brokers()).map(move |to| (*from, to)));
        let spreading = pairs.filter(|(from, to)| {
            layout.in_zone(part, *to) + 2 <= layout.in_zone(part, *from)
                && layout.allows(Role::Replica, part, (*from, *to))
        });
        let Some(pair) = spreading.min_by_key(|(from, to)| (Reverse(load(*from)), load(*to)))
        else {
            return;
        };
        layout.shift(Role::Replica, part, pair);
    }
}

/// Returns a partition's planned replicas, with the leader first. The other existing replicas
/// follow in their previous order, and the new replicas come last.
fn ordered(part: &Part) -> Vec<usize> {
    let mut replicas = part.now.replicas.clone();
    let position = |broker: &usize| part.before.replicas.iter().position(|id| id == broker);
    replicas.sort_by_key(|broker| {
        (
            part.now.leader != Some(*broker),
            position(broker).unwrap_or(usize::MAX),
        )
    });
    replicas
}
