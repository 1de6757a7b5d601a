//! The faults that the fault matrix test injects, and how the cluster's health endpoint must report
//! each of them.

use super::{Role, Roles};
use crate::chaos::world::{FREE_BYTES_MIN, World};
use serde_json::Value;
use std::convert::Infallible;
use std::time::Duration;

const SLOW_SYNC: Duration = Duration::from_millis(500);
/// The latency that the `NetworkSlow` fault adds to a link, in each direction.
const SLOW_LINK: Duration = Duration::from_millis(500);
/// How long the CPU throttling fault stops a broker's process in each cycle. This is shorter than a
/// broker's session timeout, so the broker misses some heartbeats but keeps its session.
const STOPPED: Duration = Duration::from_millis(900);
const RUNNING: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    DiskSlow,
    DiskHung,
    DiskFull,
    /// The faulty broker is cut off from all other brokers.
    CutOff,
    /// The faulty broker is cut off from all other brokers and from discovery.
    Isolated,
    /// Other brokers cannot connect to the faulty broker.
    NoInbound,
    /// The faulty broker cannot connect to other brokers.
    NoOutbound,
    /// The faulty broker is cut off from all brokers except the controller. If the faulty broker is
    /// itself the controller, it keeps its link to one follower instead.
    ReplicasCut,
    OneLink,
    NetworkSlow,
    Frozen,
    Throttled,
}

impl Fault {
    pub(super) const ALL: [Self; 12] = [
        Self::DiskSlow,
        Self::DiskHung,
        Self::DiskFull,
        Self::CutOff,
        Self::Isolated,
        Self::NoInbound,
        Self::NoOutbound,
        Self::ReplicasCut,
        Self::OneLink,
        Self::NetworkSlow,
        Self::Frozen,
        Self::Throttled,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::DiskSlow => "disk-slow",
            Self::DiskHung => "disk-hung",
            Self::DiskFull => "disk-full",
            Self::CutOff => "net-cut-off",
            Self::Isolated => "net-isolated",
            Self::NoInbound => "net-no-inbound",
            Self::NoOutbound => "net-no-outbound",
            Self::ReplicasCut => "net-replicas-cut",
            Self::OneLink => "net-one-link",
            Self::NetworkSlow => "net-slow",
            Self::Frozen => "cpu-frozen",
            Self::Throttled => "cpu-throttled",
        }
    }

    /// Returns the causes that the cluster may correctly report for this fault.
    fn causes(self) -> &'static [&'static str] {
        match self {
            Self::DiskSlow => &["disk_slow"],
            Self::DiskHung => &["disk_stalled"],
            Self::DiskFull => &["disk_full"],
            Self::CutOff | Self::Isolated | Self::Frozen => &["unreachable"],
            Self::ReplicasCut | Self::OneLink => &["link_down"],
            Self::NoInbound | Self::NoOutbound => &["unreachable", "link_down"],
            Self::NetworkSlow => &["network_slow"],
            Self::Throttled => &["cpu_starved"],
        }
    }
}

/// A fault with the brokers that it affects.
#[derive(Debug)]
pub(super) struct Injection {
    fault: Fault,
    pub(super) victim: u32,
    /// The brokers whose links to `victim` are affected by the fault.
    peers: Vec<u32>,
}

impl Injection {
    pub(super) fn plan(world: &World, fault: Fault, role: Role, roles: &Roles) -> Self {
        let victim = roles.broker(role);
        let mut peers = world.cluster.others(victim);
        let other = |choice: u32| {
            [choice, roles.follower, roles.leader]
                .into_iter()
                .find(|id| *id != victim)
        };

        if fault == Fault::ReplicasCut {
            peers.retain(|id| Some(*id) != other(roles.controller));
        } else if fault == Fault::OneLink {
            // If the faulty broker is a follower, cut its link to the controller. Its link to the
            // leader is already covered by the test case with a faulty leader. Otherwise, cut the
            // link to the leader, or to the follower if the faulty broker is the leader.
            let end = other(if role == Role::Follower {
                roles.controller
            } else {
                roles.leader
            });
            peers.retain(|id| Some(*id) == end);
        }

        Self {
            fault,
            victim,
            peers,
        }
    }

    /// Injects the fault and maintains it. To end the fault, drop the future and heal the cluster.
    pub(super) async fn hold(&self, world: &World) -> anyhow::Result<Infallible> {
        let cluster = &world.cluster;
        let victim = self.victim;
        let inbound = self.peers.iter().map(|peer| (*peer, victim));
        let outbound = self.peers.iter().map(|peer| (victim, *peer));

        match self.fault {
            Fault::DiskSlow => cluster.slow_syncs(victim, SLOW_SYNC),
            Fault::DiskHung => cluster.hang_syncs(victim),
            Fault::DiskFull => cluster.volume(victim, |volume| volume.fill(FREE_BYTES_MIN / 2))?,
            Fault::CutOff | Fault::ReplicasCut | Fault::OneLink => {
                cluster.proxies().cut(inbound.chain(outbound))
            }
            Fault::Isolated => {
                cluster.kill_discovery();
                cluster.proxies().cut(inbound.chain(outbound));
            }
            Fault::NoInbound => cluster.proxies().cut(inbound),
            Fault::NoOutbound => cluster.proxies().cut(outbound),
            Fault::NetworkSlow => cluster.proxies().delay(inbound.chain(outbound), SLOW_LINK),
            Fault::Frozen => cluster.sigstop(victim),
            Fault::Throttled => loop {
                cluster.sigstop(victim);
                world.lasts(STOPPED).await;
                cluster.sigcont(victim);
                world.lasts(RUNNING).await;
            },
        }

        std::future::pending().await
    }

    /// Returns a healthy broker through which to observe the cluster. If the fault cuts a single
    /// link, neither end of that link is chosen, because the cluster may treat either end as the
    /// faulty broker.
    pub(super) fn witness(&self, world: &World, leader: u32) -> u32 {
        let others = world.cluster.others(self.victim).into_iter();
        others
            .min_by_key(|id| (self.peers.contains(id), *id != leader))
            .expect("there are several brokers")
    }

    /// Returns whether an entry of `faults` in the health endpoint's response describes this fault.
    pub(super) fn is_described_by(&self, entry: &Value) -> bool {
        let is_link = |from: &Value, to: &Value| {
            *from == self.victim && self.peers.iter().any(|peer| to == peer)
        };
        let broker = &entry["broker"];
        let peer = &entry["peer"];
        let names_it = if peer.is_null() {
            *broker == self.victim
        } else {
            is_link(broker, peer) || is_link(peer, broker)
        };

        names_it
            && self
                .fault
                .causes()
                .iter()
                .any(|cause| entry["cause"] == *cause)
    }

    /// Returns the PromQL matchers of the alerts that describe this fault.
    pub(super) fn right_labels(&self) -> Vec<String> {
        let victim = self.victim;
        let causes = self.fault.causes();
        let links = self.peers.iter().filter(|_| causes.contains(&"link_down"));
        let links = links.map(|peer| {
            format!(
                r#"broker="{}",peer="{}""#,
                victim.min(*peer),
                victim.max(*peer)
            )
        });
        links
            .chain([format!(
                r#"broker="{victim}",cause=~"{}""#,
                causes.join("|")
            )])
            .collect()
    }

    /// Returns the PromQL matchers of the alerts that blame only brokers other than the faulty one.
    pub(super) fn wrong_labels(&self) -> String {
        format!(r#"broker!="",broker!="{0}",peer!="{0}""#, self.victim)
    }

    /// Returns whether broker `id` may report itself as not ready during this fault. The faulty
    /// broker always may. If the fault cuts a single link, so may the broker at the other end.
    pub(super) fn may_be_unready(&self, id: u32) -> bool {
        id == self.victim || self.peers == [id]
    }

    /// Returns whether broker `id` has a way to learn that the cluster is serving clients without
    /// it. This is false only for a faulty broker that is cut off from all other brokers and from
    /// discovery.
    pub(super) fn has_evidence(&self, id: u32) -> bool {
        id != self.victim || self.fault != Fault::Isolated
    }

    /// Returns whether an entry of `faults` in the health endpoint's response blames only brokers
    /// that are not at fault.
    pub(super) fn is_contradicted_by(&self, entry: &Value) -> bool {
        let is_other_end = matches!(self.peers[..], [only] if entry["broker"] == only);
        entry["broker"] != self.victim && entry["peer"] != self.victim && !is_other_end
    }
}
