//! Starts and ends rebalances, adopts plans, and starts a plan's moves a few at a time. A plan
//! lists the partition moves that would balance the cluster.
//!
//! Planning is expensive, because it visits every partition many times. It therefore runs outside
//! the state machine. Whenever [`wants_plan`] returns true, the task that runs the controller (its
//! shell) computes a plan on another thread and proposes it. All other rebalancing state is derived
//! from the image.
//!
//! A rebalance always ends, for three reasons:
//! - A plan moves each partition at most once.
//! - Only the first plan considers partition sizes.
//! - A rebalance has at most `ROUNDS_MAX` plans.
//!
//! A new rebalance starts only on request, or when the set of brokers changes.

mod even;
mod layout;
pub(super) mod pins;
mod plan;
mod report;
mod trades;

pub use plan::{Move, Plan, Sizes, plan};
pub use report::report;

use super::Refusal;
use super::change::{Change, changed};
use super::image::{Balancing, Image, Members, Op, PartitionEntry, Placement, RebalanceState};
use super::moves;
use crate::feature::Feature;
use crate::ids::{TopicId, TopicPartition};
use crate::rules::{Rules, Weakening};
use serde::{Deserialize, Serialize};

/// A rebalance starts copying a partition only while fewer than this many are being copied. Copies
/// that the rebalance did not start count too. Each copy transfers a whole log.
pub const MOVES_MAX: usize = 8;
/// The maximum number of partitions that a rebalance changes in one commit. This limit is higher
/// than `MOVES_MAX`, the limit for concurrent copies, because most changes only select a different
/// preferred leader and copy no data.
const CHANGES_MAX: usize = 100;
/// The maximum number of plans in one rebalance. Later plans compensate for topics that were
/// created or deleted meanwhile.
const ROUNDS_MAX: u32 = 3;

/// Whether a change in the set of brokers starts a rebalance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BalanceMode {
    /// Never start a rebalance automatically.
    #[default]
    Off,
    /// Start a rebalance whenever the set of brokers changes.
    On,
    /// Behave like `On` if this setting was already `Auto` when the cluster was created, and like
    /// `Off` otherwise.
    Auto,
}

impl BalanceMode {
    /// Returns whether a controller in this mode starts rebalances by itself.
    pub fn is_automatic(self, image: &Image) -> bool {
        self == Self::On || (self == Self::Auto && image.balancing.automatic)
    }
}

impl std::str::FromStr for BalanceMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "off" => Ok(Self::Off),
            "on" => Ok(Self::On),
            "auto" => Ok(Self::Auto),
            _ => Err("use off, on or auto"),
        }
    }
}

/// A request that controls rebalancing. All of these requests are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rebalance {
    /// Starts a rebalance, unless one is running.
    Start,
    /// Cancels the running rebalance, and discards its moves that have not started.
    Cancel,
    /// Adopts a computed plan of partition moves for the running rebalance, unless the plan is
    /// outdated.
    Adopt(Plan),
}

pub(super) fn command(image: &Image, request: &Rebalance) -> Result<Change, Refusal> {
    let balancing = &image.balancing;
    let ops = match request {
        Rebalance::Start if !balancing.is_running() => {
            require_level(image, "rebalancing")?;
            start(image)
        }
        Rebalance::Cancel if balancing.is_running() => without_plan(
            image,
            Balancing {
                state: RebalanceState::Cancelled,
                ..balancing.clone()
            },
        ),
        Rebalance::Start | Rebalance::Cancel => Vec::new(),
        Rebalance::Adopt(plan) => adopt(image, plan),
    };
    Ok(Change {
        topic: TopicId(uuid::Uuid::nil()),
        ops,
    })
}

pub(super) fn require_level(image: &Image, feature: &str) -> Result<(), Refusal> {
    if image.has(Feature::Rebalancing) {
        return Ok(());
    }
    let detail = format!(
        "{feature} is not available yet: before its first use, all brokers that hold replicas must be running, and ten \
         minutes must have passed since the last broker was upgraded"
    );
    Err(Refusal::NotYet { detail })
}

fn members(image: &Image) -> Members {
    let staying = image.brokers.iter().filter(|(_, entry)| !entry.draining);
    staying
        .map(|(id, entry)| (*id, entry.zone.clone()))
        .collect()
}

fn start(image: &Image) -> Vec<Op> {
    let state = RebalanceState::Running;
    let automatic = image.balancing.automatic;
    without_plan(
        image,
        Balancing {
            automatic,
            state,
            round: 0,
            members: members(image),
        },
    )
}

fn without_plan(image: &Image, balancing: Balancing) -> Vec<Op> {
    let planned = image
        .partitions()
        .filter(|(_, _, entry)| entry.placement.planned().is_some());
    let dropped =
        planned.filter_map(|(partition, _, entry)| placed(partition, entry, Placement::Free));
    dropped.chain([Op::SetBalancing { balancing }]).collect()
}

fn placed(partition: TopicPartition, entry: &PartitionEntry, placement: Placement) -> Option<Op> {
    changed(
        partition,
        entry,
        PartitionEntry {
            placement,
            ..entry.clone()
        },
    )
}

/// If the set of brokers has changed, returns the operations that start a rebalance or restart the
/// running rebalance.
pub(super) fn follow_members(image: &Image, mode: BalanceMode) -> Vec<Op> {
    let balancing = &image.balancing;
    let follows = balancing.is_running() || mode.is_automatic(image);
    if !follows || !image.has(Feature::Rebalancing) {
        return Vec::new();
    }
    let mut members = members(image);
    if members == balancing.members {
        return Vec::new();
    }
    // In a new cluster, there is nothing to rebalance yet. Only record the initial voters as the
    // current set of brokers, so that later changes to the set can be detected.
    if balancing.automatic && balancing.members.is_empty() {
        if image
            .voters
            .keys()
            .any(|id| !image.brokers.contains_key(id))
        {
            return Vec::new();
        }
        members.retain(|(id, _)| image.voters.contains_key(id));
        if !members.is_empty() {
            return vec![Op::SetBalancing {
                balancing: Balancing {
                    members,
                    ..balancing.clone()
                },
            }];
        }
    }
    start(image)
}

/// Returns the reason why a rebalance must not move partitions now, or `None` if the cluster is
/// healthy.
pub fn obstacle(image: &Image) -> Option<String> {
    for (id, entry) in &image.brokers {
        if !entry.draining && !image.is_active(*id) {
            return Some(format!("broker {id} is down"));
        }
        if entry.draining && !image.is_drained(*id) {
            return Some(format!("broker {id} is being drained"));
        }
    }
    let is_whole = |entry: &PartitionEntry| {
        let lags = |id| !entry.isr.contains(id) && !entry.adding.contains(id);
        entry.leader.is_some() && !entry.replicas.iter().any(lags)
    };
    let (at, topic, _) = image.partitions().find(|(_, _, entry)| !is_whole(entry))?;
    Some(format!(
        "partition {} of {} has a replica that is not in sync",
        at.partition, topic.name
    ))
}

/// Returns whether the controller should compute a [`plan`] and propose it.
pub fn wants_plan(image: &Image) -> bool {
    let is_busy = |entry: &PartitionEntry| entry.is_moving() || entry.placement.planned().is_some();
    image.balancing.is_running()
        && !image.partitions().any(|(_, _, entry)| is_busy(entry))
        && (image.balancing.round == 0 || leaders_away(image) == 0)
        && obstacle(image).is_none()
}

/// Counts the partitions that are not led by their preferred replica. Partitions that were placed
/// manually are not counted, because a rebalance does not move them.
fn leaders_away(image: &Image) -> usize {
    let is_away =
        |entry: &PartitionEntry| !entry.placement.is_pinned() && entry.leader != entry.preferred();
    image
        .partitions()
        .filter(|(_, _, entry)| is_away(entry))
        .count()
}

fn adopt(image: &Image, plan: &Plan) -> Vec<Op> {
    let balancing = &image.balancing;
    if !wants_plan(image) || (plan.round, &plan.members) != (balancing.round, &balancing.members) {
        return Vec::new();
    }
    let has_moves = !plan.moves.is_empty() && balancing.round < ROUNDS_MAX;
    if !has_moves && leaders_away(image) == 0 {
        return without_plan(
            image,
            Balancing {
                state: RebalanceState::Finished,
                ..balancing.clone()
            },
        );
    }
    let planned = plan.moves.iter().filter_map(
        |Move {
             partition,
             from,
             to,
         }| {
            let entry = image.partition(*partition)?;
            let is_current = entry.replicas == *from && !entry.placement.is_pinned();
            is_current.then(|| placed(*partition, entry, Placement::Planned(to.clone())))?
        },
    );
    let balancing = Balancing {
        round: balancing.round + 1,
        ..balancing.clone()
    };
    planned.chain([Op::SetBalancing { balancing }]).collect()
}

/// Returns the operations that start the next moves of the rebalance's plan. Moves start only while
/// all brokers are alive and all replicas are in sync (B1).
pub(super) fn step(image: &Image, rules: Rules) -> Vec<Op> {
    if obstacle(image).is_some() && !rules.without(Weakening::RebalanceWhileUnhealthy) {
        return Vec::new();
    }
    let mut copying = image
        .partitions()
        .filter(|(_, _, entry)| entry.is_moving())
        .count();
    let ops = image.partitions().filter_map(|(partition, _, entry)| {
        let wanted = entry.placement.planned().filter(|_| !entry.is_moving())?;
        if wanted.len() != entry.replicas.len() {
            // The plan has the wrong number of replicas, so the replication factor has changed
            // since the plan was made. Drop the planned move.
            return placed(partition, entry, Placement::Free);
        }
        if wanted.iter().any(|id| !entry.replicas.contains(id)) {
            if copying >= MOVES_MAX {
                return None;
            }
            copying += 1;
        }
        changed(
            partition,
            entry,
            PartitionEntry {
                placement: Placement::Free,
                ..moves::retarget(entry, wanted)
            },
        )
    });
    ops.take(CHANGES_MAX).collect()
}

#[cfg(test)]
mod tests;
