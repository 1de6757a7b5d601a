//! Prevents the creation of a second cluster. Before founders (the initial voters) with empty
//! volumes create a cluster, they query every other known broker to find out whether a cluster
//! already exists.
//!
//! The list of founders comes from the configuration, and may be outdated. For example, it may name
//! only one broker although the cluster has grown since. Without this check, that broker would
//! create a second cluster if it lost its volume.

use super::machine::Control;
use super::state::{Bootstrap, Membership, Role};
use crate::Mono;
use crate::ids::BrokerId;
use crate::peer::messages::Message;
use crate::rules::Weakening;

/// The reason why a founder (an initial voter) with an empty volume does not create a new cluster
/// yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapObstacle {
    /// Discovery may not have reported all brokers yet.
    #[error(
        "waiting for other brokers to register with the discovery service (PUBSUB_BOOTSTRAP_DELAY)"
    )]
    Discovery,
    /// A known broker has not responded.
    #[error(
        "broker {0} does not respond, and may belong to an existing cluster. Start it. If it is permanently gone, remove it from \
         BROKER_PEERS or restart the discovery service, and then restart this broker"
    )]
    NoResponse(BrokerId),
    /// A known broker belongs to a cluster.
    #[error(
        "broker {0} belongs to an existing cluster, which this broker joins once that has a controller. If most voters have lost \
         their volumes, run `pubsub cluster recover`"
    )]
    ClusterExists(BrokerId),
}

impl Control {
    /// Postpones the creation of a cluster until [`super::Input::Discovery`] arrives. If discovery
    /// responds and this broker is the only founder (initial voter), the broker waits another
    /// `delay_ms` so that other brokers can register with discovery.
    pub fn await_discovery(&mut self, delay_ms: Mono) {
        self.bootstrap.awaits_discovery = true;
        self.bootstrap.delay = delay_ms;
    }

    /// Returns the obstacle that prevents this broker from creating a cluster, if any. Waiting for
    /// the other founders does not count as an obstacle here.
    pub fn bootstrap_obstacle(&self, now: Mono) -> Option<BootstrapObstacle> {
        if !self.may_found() || self.config.rules.without(Weakening::OnlyFoundersAsked) {
            return None;
        }

        let is_sole_founder = self.rivals().is_empty();
        let mut silent = None;
        for id in self.non_founders() {
            match self.bootstrap.responses.get(&id) {
                Some(Membership::InCluster) => return Some(BootstrapObstacle::ClusterExists(id)),
                Some(Membership::Empty) => {}
                // If there are several founders (initial voters), stop waiting for an unresponsive
                // broker after a while. When several founders all have empty volumes, the cluster
                // is probably new. The unresponsive broker may be one that was removed but that
                // discovery still lists.
                Some(Membership::Pending { since })
                    if !is_sole_founder && now >= since + self.timing.settle => {}
                Some(Membership::Pending { .. }) | None => silent = silent.or(Some(id)),
            }
        }
        if let Some(id) = silent {
            return Some(BootstrapObstacle::NoResponse(id));
        }

        let Bootstrap {
            awaits_discovery,
            discovered_at,
            delay,
            ..
        } = self.bootstrap;
        let is_delayed =
            is_sole_founder && discovered_at.is_some_and(|at| now < at.saturating_add(delay));
        (awaits_discovery || is_delayed).then_some(BootstrapObstacle::Discovery)
    }

    pub(super) fn on_discovery(&mut self, now: Mono, responded: bool) {
        if responded {
            self.bootstrap.discovered_at.get_or_insert(now);
        }

        let was_waiting = std::mem::take(&mut self.bootstrap.awaits_discovery);
        if was_waiting && self.may_found() && matches!(self.election.role, Role::Follower) {
            self.first_wait(now);
        }
    }

    /// Sends the ELECTION message also to the known brokers that are not founders (initial voters),
    /// to find out whether a cluster already exists. Brokers of every release respond with their
    /// cluster id. Does nothing unless this broker is a founder with an empty volume.
    pub(super) fn ask_non_founders(&mut self, now: Mono, election: &Message) {
        if !self.may_found() {
            return;
        }
        for id in self.non_founders() {
            self.bootstrap
                .responses
                .entry(id)
                .or_insert(Membership::Pending { since: now });
            self.send(id, election.clone());
        }
    }

    /// Records whether the broker that responded to an ELECTION message belongs to a cluster. The
    /// result is kept after the election round ends, so a cluster member that stops responding
    /// still counts as a member.
    pub(super) fn note_membership(&mut self, from: BrokerId, in_cluster: bool) {
        if let Some(response) = self.bootstrap.responses.get_mut(&from) {
            *response = if in_cluster {
                Membership::InCluster
            } else {
                Membership::Empty
            };
        }
    }

    fn non_founders(&self) -> Vec<BrokerId> {
        let founders = self.genesis.as_deref().unwrap_or_default();
        self.everybody()
            .into_iter()
            .filter(|id| !founders.contains(id))
            .collect()
    }
}
