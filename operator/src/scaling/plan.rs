//! Plans the next step towards the wanted number of brokers.
//!
//! Each step depends only on observable state, so if the operator is killed at any point, the next
//! operator continues from there.
//!
//! To remove a broker, the operator drains it, stops it, deletes its persistent volume claim, and
//! finally makes the cluster forget it. The cluster's record that the broker is drained is the only
//! proof that its volume holds no data. The claim must therefore be deleted before the cluster
//! forgets the broker.

use pubsub_core::wire::admin::{BrokerDescription, BrokerStanding};
use std::collections::BTreeSet;

/// The replication factor of internal topics. If draining a broker leaves fewer live brokers than
/// this, the cluster lowers the replication factor and the `min_isr` of the internal topics.
const INTERNAL_REPLICAS: u32 = 3;

/// The reason that is reported when scaling is refused because brokers of a second Pubsub cluster
/// were detected.
pub(super) const OTHER_CLUSTER: &str = "OtherCluster";

/// The configuration from the chart.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    /// The wanted number of brokers. 0 stops all brokers without removing any from the cluster.
    pub(super) brokers: u32,
    /// The number of voters that the cluster was created with. Those voters have the ids 1 to
    /// `founders`. The operator always treats them as voters, even one that has temporarily lost
    /// its vote.
    pub(super) founders: u32,
}

/// The observed state of the StatefulSet and of the Pubsub cluster. The sets `pods` and `claims`
/// hold broker ids.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    /// The StatefulSet's replica count.
    pub(super) replicas: u32,
    /// How many of the StatefulSet's pods are ready.
    pub(super) ready: u32,
    /// The brokers that have a pod, including pods that are terminating.
    pub(super) pods: BTreeSet<u32>,
    /// The brokers that have a persistent volume claim, excluding claims that are being deleted.
    pub(super) claims: BTreeSet<u32>,
    /// The registered brokers; `None` if no broker responded.
    pub(super) brokers: Option<Vec<BrokerDescription>>,
    /// The topic with the highest replication factor, and that factor.
    pub(super) widest_topic: Option<(String, u32)>,
}

impl Seen {
    /// Returns whether more pods are ready than the cluster has brokers. A pod becomes ready only
    /// after its broker has registered with a cluster, so the extra pods must belong to another
    /// cluster.
    pub(super) fn has_unlisted_brokers(&self) -> bool {
        let ready = usize::try_from(self.ready).unwrap_or(usize::MAX);
        self.brokers
            .as_ref()
            .is_some_and(|brokers| brokers.len() < ready)
    }
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Set the StatefulSet's replica count.
    Scale(u32),
    Drain(u32),
    CancelDrain(u32),
    DeleteClaim(u32),
    Forget(u32),
    /// Wait for Kubernetes or the brokers. Holds a reason and a message.
    Wait(&'static str, String),
    /// Manual intervention is needed. Holds a reason and a message.
    Refuse(&'static str, String),
    Done,
}

/// Returns the replica count with which to start a StatefulSet that is new or stopped. The count
/// exceeds `wanted` if brokers with higher ids still have a pod or a volume claim. Those brokers
/// might hold records.
pub(super) fn starting_count(wanted: u32, pods: &BTreeSet<u32>, claims: &BTreeSet<u32>) -> u32 {
    if wanted == 0 {
        return 0;
    }
    let mut count = wanted.max(pods.last().copied().unwrap_or_default());
    while claims.contains(&(count + 1)) {
        count += 1;
    }
    count
}

/// Returns the next step towards the wanted number of brokers, given the observed state.
pub(super) fn plan(wanted: Wanted, seen: &Seen) -> Step {
    if wanted.brokers == 0 {
        return match (seen.replicas, seen.pods.len()) {
            (0, 0) => Step::Done,
            (0, left) => Step::Wait("Stopping", format!("{left} brokers are still running")),
            _ => Step::Scale(0),
        };
    }
    if seen.replicas == 0 {
        return Step::Scale(starting_count(wanted.brokers, &seen.pods, &seen.claims));
    }
    if seen.replicas < wanted.brokers {
        return Step::Scale(wanted.brokers);
    }
    let Some(brokers) = &seen.brokers else {
        return Step::Wait("BrokersUnreachable", "no broker responds".to_owned());
    };
    // Remove no broker if some ready pods belong to another cluster. The operator also detects a
    // second cluster by its id, but that works only after the right id has been recorded. This
    // check needs no recorded id.
    if seen.replicas > wanted.brokers && seen.has_unlisted_brokers() {
        let message = format!(
            "{} brokers are ready, but the cluster that responded has only {}, so no broker is removed",
            seen.ready,
            brokers.len()
        );
        return Step::Refuse(OTHER_CLUSTER, message);
    }
    // Restart stopped brokers that still hold replicas or a vote, because their volumes may have a
    // partition's only replica. Such a broker was either stopped without being drained, or joined
    // the cluster just before it was stopped.
    let is_missed = |broker: &&BrokerDescription| {
        id(broker) > seen.replicas
            && (broker.holds > 0 || broker.voter)
            && seen.claims.contains(&id(broker))
    };
    if let Some(highest) = brokers.iter().filter(is_missed).map(id).max() {
        return Step::Scale(highest);
    }
    let voters = brokers
        .iter()
        .filter(|broker| broker.voter)
        .map(id)
        .fold(wanted.founders, u32::max);
    let (staying, leaving): (Vec<_>, Vec<_>) = brokers
        .iter()
        .partition(|broker| id(broker) <= wanted.brokers);
    // If a broker that is to stay in the cluster is being drained, cancel the drain. Do not cancel
    // the drain of a voter. The operator never drains voters, so an administrator must have started
    // that drain.
    if let Some(broker) = staying
        .iter()
        .find(|broker| broker.draining && id(broker) > voters)
    {
        return Step::CancelDrain(id(broker));
    }
    if seen.replicas > wanted.brokers || !leaving.is_empty() {
        return refusal(wanted.brokers, voters, &leaving, seen)
            .or_else(|| too_few_stay(wanted.brokers, &staying, &leaving))
            .unwrap_or_else(|| remove(wanted.brokers, &leaving, seen));
    }
    let joined = staying
        .iter()
        .filter(|broker| broker.state != BrokerStanding::Fenced)
        .count();
    let ready = seen.ready.min(u32::try_from(joined).unwrap_or(u32::MAX));
    if ready < wanted.brokers {
        return Step::Wait(
            "Starting",
            format!("{ready} of {} brokers are ready", wanted.brokers),
        );
    }
    Step::Done
}

fn id(broker: &BrokerDescription) -> u32 {
    broker.broker_id.0
}

/// Returns a refusal if the cluster cannot shrink to `wanted` brokers. After a refusal, no broker
/// is removed, even if some of the leaving brokers could be.
fn refusal(wanted: u32, voters: u32, leaving: &[&BrokerDescription], seen: &Seen) -> Option<Step> {
    if wanted < voters {
        let message = format!(
            "broker {voters} is a voter (it elects the controller) and cannot be removed: set broker.replicaCount to {voters} or more"
        );
        return Some(Step::Refuse("VoterCannotLeave", message));
    }
    let (topic, factor) = seen.widest_topic.as_ref()?;
    (*factor > wanted && leaving.iter().any(|broker| broker.holds > 0)).then(|| {
        let message = format!(
            "topic {topic} has {factor} replicas, which do not fit on {wanted} brokers: lower its replication factor, or set \
             broker.replicaCount to {factor} or more"
        );
        Step::Refuse("ReplicasDoNotFit", message)
    })
}

/// Returns a refusal if a drain is about to start while too few of the remaining brokers are
/// active. The drain would then lower the replication factor of the internal topics, which hold
/// group offsets and delayed records.
fn too_few_stay(
    wanted: u32,
    staying: &[&BrokerDescription],
    leaving: &[&BrokerDescription],
) -> Option<Step> {
    let active = staying
        .iter()
        .filter(|broker| broker.state == BrokerStanding::Active)
        .count();
    let active = u32::try_from(active).unwrap_or(u32::MAX);
    let needed = wanted.min(INTERNAL_REPLICAS);
    let starts_drain = leaving.iter().any(|broker| !broker.draining);
    (active < needed && starts_drain && leaving.iter().any(|broker| broker.holds > 0)).then(|| {
        let message = format!(
            "only {active} of the brokers that stay are active, and the internal topics need {needed}"
        );
        Step::Refuse("DrainRefused", message)
    })
}

fn remove(wanted: u32, leaving: &[&BrokerDescription], seen: &Seen) -> Step {
    // Start all drains before waiting for any. Otherwise replicas could move to another broker that
    // is about to leave.
    if let Some(broker) = leaving.iter().rev().find(|broker| !broker.draining) {
        return Step::Drain(id(broker));
    }
    let holding = leaving
        .iter()
        .filter(|broker| broker.state != BrokerStanding::Drained);
    let holding: Vec<String> = holding
        .map(|broker| {
            let down = if broker.state == BrokerStanding::Fenced {
                " and is down"
            } else {
                ""
            };
            format!(
                "broker {} holds {} replicas{down}",
                id(broker),
                broker.holds
            )
        })
        .collect();
    if !holding.is_empty() {
        return Step::Wait("Draining", holding.join(", "));
    }
    if seen.replicas > wanted {
        return Step::Scale(wanted);
    }
    let mut stopped = leaving
        .iter()
        .map(|broker| id(broker))
        .filter(|id| !seen.pods.contains(id));
    match stopped.next_back() {
        Some(id) if seen.claims.contains(&id) => Step::DeleteClaim(id),
        Some(id) => Step::Forget(id),
        None => Step::Wait(
            "Stopping",
            format!("{} drained brokers are still running", leaving.len()),
        ),
    }
}

#[cfg(test)]
mod tests;
