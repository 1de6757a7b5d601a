//! Decides whether Kubernetes may restart the brokers for a new pod template.
//!
//! A rolling update replaces the outdated pod with the highest id as soon as all pods above it are
//! ready, whatever state the other brokers are in. The operator *holds* the rollout whenever that
//! would be unsafe, by setting the update strategy to `OnDelete`. It replaces only failing pods.
//! See `docs/internals/adr`, "The operator holds unsafe rollouts".

use super::health::Health;
use super::pods::BrokerPod;
use super::report::{Finding, Phase};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A broker that has not joined the cluster after this long counts as failing, even if Kubernetes
/// reports no fault. A Secret that cannot be mounted, for example, shows only in events.
const JOIN_WITHIN: Duration = Duration::from_secs(300);

/// The observed state of a rollout.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rollout<'a> {
    /// The StatefulSet's name.
    pub(super) name: &'a str,
    pub(super) replicas: u32,
    /// The existing pods by broker id.
    pub(super) pods: &'a BTreeMap<u32, BrokerPod>,
    /// The StatefulSet revision that all pods should have. `None` if the template is about to
    /// change, which makes every pod outdated.
    pub(super) target: Option<&'a str>,
    /// `None` if no broker reported it.
    pub(super) health: Option<&'a Health>,
    /// Whether the pods' readiness is enough to proceed without `health`.
    pub(super) trusts_readiness: bool,
}

/// What to do about a rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    /// Whether Kubernetes must leave all pods as they are.
    pub(super) hold: bool,
    /// The broker whose pod the operator should delete.
    pub(super) replace: Option<u32>,
    pub(super) finding: Finding,
}

impl Rollout<'_> {
    pub(super) fn decide(&self) -> Decision {
        let Some(next) = self.outdated().next_back() else {
            return Decision {
                hold: false,
                replace: None,
                finding: self.failure().unwrap_or_else(|| self.progress()),
            };
        };

        // Kubernetes usually replaces a failing `next` by itself, but 1.35.0 to 1.35.3 replace no
        // pod while any is unavailable. That replacement needs no hold if nothing else is wrong.
        let obstacle = self.obstacle(next);
        let replace = self.outdated().rev().find(|id| self.may_replace(*id));
        let is_other_unready = self.unready().any(|id| id != next);
        Decision {
            hold: obstacle.is_some() || (replace.is_some() && is_other_unready),
            replace: replace.filter(|_| self.target.is_some()),
            finding: self
                .failure()
                .or(obstacle)
                .unwrap_or_else(|| self.progress()),
        }
    }

    /// Returns the brokers whose pod is missing or not ready.
    pub(super) fn unready(&self) -> impl Iterator<Item = u32> {
        (1..=self.replicas).filter(|id| !self.pods.get(id).is_some_and(BrokerPod::is_ready))
    }

    pub(super) fn outdated(&self) -> impl DoubleEndedIterator<Item = u32> {
        (1..=self.replicas).filter(|id| self.is_outdated(*id))
    }

    fn is_outdated(&self, id: u32) -> bool {
        self.revision(id)
            .is_some_and(|revision| Some(revision) != self.target)
    }

    fn revision(&self, id: u32) -> Option<&str> {
        self.pods.get(&id)?.revision.as_deref()
    }

    /// Returns why broker `id` is not expected to start without help.
    fn fault(&self, id: u32) -> Option<&str> {
        let pod = self.pods.get(&id)?;
        // A broker that copies its data is live but not ready, possibly for hours. One failed
        // request for the cluster's health must not make it count as failing.
        let is_down = self
            .health
            .map_or(self.trusts_readiness, |health| !health.live.contains(&id));
        let is_overdue = is_down && pod.unready_for >= Some(JOIN_WITHIN);
        pod.fault
            .as_deref()
            .or(is_overdue.then_some("has not joined the cluster for five minutes"))
    }

    /// Returns whether an outdated pod is failing, and the new template is its better chance. A
    /// revision that another broker runs successfully is given up for one pod at a time, because
    /// the fault may be temporary and the new template wrong.
    fn may_replace(&self, id: u32) -> bool {
        let is_proven = self
            .pods
            .values()
            .any(|pod| pod.is_ready() && pod.revision.as_deref() == self.revision(id));
        let is_on_trial = self.unready().any(|other| !self.is_outdated(other));

        // A broker can run in a failing pod, for example beside a sidecar that crashes. The health
        // does not show yet that another broker is about to stop, so wait for that one too.
        let must_keep_running = self.is_running(id) && (is_on_trial || self.may_be_needed(id));
        self.fault(id).is_some() && !(must_keep_running || (is_proven && is_on_trial))
    }

    /// Without the cluster's health, this relies on the pod. The health is always unknown while a
    /// sidecar fails in every pod, because the brokers' Service then has no endpoints.
    fn is_running(&self, id: u32) -> bool {
        let looks_running = |pod: &BrokerPod| pod.is_ready() || pod.is_only_sidecar_failing;
        match self.health {
            Some(health) => health.live.contains(&id),
            None => self.pods.get(&id).is_some_and(looks_running),
        }
    }

    fn may_be_needed(&self, id: u32) -> bool {
        match self.health {
            Some(health) => health.needs(id, &BTreeSet::new()).is_some(),
            None => !self.trusts_readiness || self.unready().any(|other| !self.is_running(other)),
        }
    }

    /// Returns why Kubernetes must not continue with the outdated pod `next` and those below it.
    fn obstacle(&self, next: u32) -> Option<Finding> {
        if let Some(id) = self.unready().find(|id| *id < next) {
            let phase = if self.is_outdated(id) {
                Phase::Blocked
            } else {
                Phase::Progressing
            };
            let message = format!(
                "{} is not ready, so no other broker is restarted",
                self.pod_name(id)
            );
            return Some(Finding::new(phase, "BrokerNotReady", message));
        }

        let Some(health) = self.health else {
            let is_any_running = self
                .outdated()
                .any(|id| self.fault(id).is_none() || self.is_running(id));
            let message = "no broker reports a controller, so none is restarted yet";
            return (is_any_running && !self.trusts_readiness)
                .then(|| Finding::new(Phase::Progressing, "BrokersUnreachable", message));
        };

        // Kubernetes waits for the pods that are not ready before it touches a lower one. Check
        // all lower ones now, because it may get there before the next pass.
        let returning: BTreeSet<u32> = self.unready().collect();
        let need = self
            .outdated()
            .find_map(|id| health.needs(id, &returning))?;
        Some(Finding::new(Phase::Blocked, "BrokerNeeded", need))
    }

    /// Reports a failing pod that no newer template could repair.
    fn failure(&self) -> Option<Finding> {
        self.unready()
            .filter(|id| !self.is_outdated(*id))
            .find_map(|id| {
                let message = format!("{} {}", self.pod_name(id), self.fault(id)?);
                Some(Finding::new(Phase::Blocked, "PodFailing", message))
            })
    }

    fn progress(&self) -> Finding {
        let pending: BTreeSet<u32> = self.outdated().chain(self.unready()).collect();
        let done = (1..=self.replicas).filter(|id| !pending.contains(id));
        let message = format!(
            "{} of {} brokers are updated and ready",
            done.count(),
            self.replicas
        );
        let Some(first) = pending.first() else {
            return Finding::new(Phase::Ready, "Ready", message);
        };
        if self.outdated().next().is_some() {
            return Finding::new(Phase::Progressing, "Updating", message);
        }

        // The last pod of a rollout looks like one whose node is lost.
        let message = format!("{message}; {} is not ready", self.pod_name(*first));
        Finding::new(Phase::Progressing, "BrokerNotReady", message)
    }

    pub(super) fn pod_name(&self, id: u32) -> String {
        format!("{}-{}", self.name, id - 1)
    }
}

#[cfg(test)]
mod tests;
