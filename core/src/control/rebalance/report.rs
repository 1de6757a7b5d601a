//! The state and the plan of a rebalance, as the API shows them.

use super::plan::{Sizes, plan};
use super::{leaders_away, obstacle};
use crate::control::Risks;
use crate::control::image::{Image, RebalanceState};
use crate::control::moves::target;
use crate::ids::{BrokerId, TopicPartition};
use crate::wire::rebalance::{BrokerShare, PlannedMove, RebalancePlan};
use std::collections::BTreeMap;

/// The maximum number of moves that one response lists.
const MOVES_SHOWN_MAX: usize = 1_000;
/// The maximum number of topics with pinned partitions that one response lists.
const TOPICS_SHOWN_MAX: usize = 100;

/// Describes the running rebalance, or what a new one would do. This may compute a plan, which is
/// slow in a large cluster.
pub fn report(image: &Image, sizes: &Sizes, risks: &Risks, automatic: bool) -> RebalancePlan {
    let running = image.balancing.is_running();
    let mut planned = planned(image, sizes);
    let mut report = RebalancePlan::default();
    report.running = running;
    report.automatic = automatic;
    report.moves_left = planned.len();
    report.cancelled = image.balancing.state == RebalanceState::Cancelled;
    let mut shares = empty_shares(image);
    for (at, topic, entry) in image.partitions() {
        let bytes = sizes.get(&at).copied().unwrap_or(0);
        let from = target(entry);
        let to = planned.remove(&at);
        let leader = to
            .as_ref()
            .map_or(entry.preferred(), |to| to.first().copied());
        for id in &entry.replicas {
            shares.entry(*id).and_modify(|share| {
                share.replicas += 1;
                share.leaders += usize::from(entry.leader == Some(*id));
                share.bytes += bytes;
            });
        }
        for id in to.as_ref().unwrap_or(&from) {
            shares.entry(*id).and_modify(|share| {
                share.planned_replicas += 1;
                share.planned_leaders += usize::from(leader == Some(*id));
                share.planned_bytes += bytes;
            });
        }
        report.moves_in_flight += usize::from(entry.is_moving());
        if entry.placement.is_pinned() {
            report.pinned += 1;
            let is_listed = report
                .pinned_topics
                .last()
                .is_some_and(|last| last == topic.name.as_str());
            if !is_listed && report.pinned_topics.len() < TOPICS_SHOWN_MAX {
                report.pinned_topics.push(topic.name.to_string());
            }
        }
        if let Some(to) = to.filter(|_| report.moves.len() < MOVES_SHOWN_MAX) {
            report.moves.push(PlannedMove::new(
                topic.name.to_string(),
                at.partition,
                from,
                to,
                bytes,
            ));
        }
    }
    let is_last_step =
        running && report.moves_left + report.moves_in_flight == 0 && leaders_away(image) > 0;
    report.waiting_for = obstacle(image)
        .or_else(|| {
            risks
                .disk_full
                .first()
                .map(|id| format!("the disk of broker {id} is full"))
        })
        .or_else(|| {
            is_last_step.then(|| "leadership is returning to the preferred replicas".to_owned())
        });
    report.brokers = shares.into_values().collect();
    report
}

fn planned(image: &Image, sizes: &Sizes) -> BTreeMap<TopicPartition, Vec<BrokerId>> {
    if image.balancing.is_running() && image.balancing.round > 0 {
        let stored = image
            .partitions()
            .filter_map(|(at, _, entry)| Some((at, entry.placement.planned()?.to_vec())));
        return stored.collect();
    }
    plan(image, sizes)
        .moves
        .into_iter()
        .map(|planned| (planned.partition, planned.to))
        .collect()
}

fn empty_shares(image: &Image) -> BTreeMap<BrokerId, BrokerShare> {
    let brokers = image.brokers.iter();
    brokers
        .map(|(id, entry)| (*id, BrokerShare::empty(*id, entry.zone.clone())))
        .collect()
}
