//! The conclusions of the health monitor.

use crate::ids::BrokerId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The faults that one broker sees in the cluster, and their consequences. No safety rule depends
/// on this assessment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// The current faults.
    pub faults: BTreeSet<Fault>,
    /// The brokers that still have the files of a corrupt volume, with the size of those files.
    pub quarantined_bytes: BTreeMap<BrokerId, u64>,
    /// The pools that are nearly full on any broker, with their highest usage in percent.
    pub full_pools: BTreeMap<String, u64>,
    /// Brokers that cannot write or are far slower than their peers, now or recently. Such a broker remains a
    /// partition's leader or ISR member only if the partition cannot do without it.
    pub impaired: BTreeSet<BrokerId>,
    /// For each broker, the number of its links to live brokers that are down or recently were.
    pub links_down: BTreeMap<BrokerId, usize>,
    /// Brokers that reject new client connections, or recently did. These brokers replicate as
    /// usual. They are avoided as leaders, because Kafka clients must connect to a partition's
    /// leader.
    pub at_connection_limit: BTreeSet<BrokerId>,
    /// The delay that timeouts must allow for while brokers are slow, in milliseconds. It is the
    /// measured duration of a disk sync or of a process pause, whichever is longer. It is 0 if both
    /// are too short to matter.
    pub allowance_ms: u64,
}

/// A sort key for a broker's fitness as a leader. Lower is better.
///
/// Current faults come first, because every other broker may have had a fault recently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Handicap {
    is_slow_now: bool,
    links_down_now: usize,
    is_impaired: bool,
    links_down: usize,
    /// Has no current form: clients follow the leaders, so they would move back and forth.
    is_at_connection_limit: bool,
}

impl Assessment {
    pub(crate) fn handicap(&self, id: BrokerId) -> Handicap {
        let is_impaired = self.impaired.contains(&id);
        let slows = |fault: &Fault| fault.broker == id && fault.cause.is_slowness();

        // A link counts against the end with more recent failures, or against both. Otherwise
        // one broker's flapping links would move partitions between the others.
        let links_down = self.links_down.get(&id).copied().unwrap_or(0);
        let has_no_more = |peer: &BrokerId| {
            let count = self.links_down.get(peer);
            count.is_some_and(|count| *count <= links_down)
        };

        Handicap {
            is_slow_now: is_impaired && self.faults.iter().any(slows),
            links_down_now: self.cut_from(id).filter(has_no_more).count(),
            is_impaired,
            links_down,
            is_at_connection_limit: self.at_connection_limit.contains(&id),
        }
    }

    /// Returns whether a broker is impaired, has a link that is down, or rejects new clients.
    pub fn is_handicapped(&self, id: BrokerId) -> bool {
        self.handicap(id) != Handicap::default()
    }

    /// Returns the impaired brokers, starting with the one that has the greatest handicap.
    pub(crate) fn impaired_worst_first(&self) -> Vec<BrokerId> {
        let mut impaired: Vec<_> = self.impaired.iter().copied().collect();
        impaired.sort_by_key(|id| Reverse(self.handicap(*id)));
        impaired
    }

    /// Returns whether more links of a broker are down than of any other, so that it is the likely
    /// cause.
    pub fn has_most_links_down(&self, id: BrokerId) -> bool {
        let links = |id| {
            let handicap = self.handicap(id);
            (handicap.links_down_now, handicap.links_down)
        };
        let mut others = self.links_down.keys().filter(|other| **other != id);
        self.links_down.contains_key(&id) && others.all(|other| links(*other) < links(id))
    }

    /// Returns the brokers whose link with broker `id` is down.
    pub fn cut_from(&self, id: BrokerId) -> impl Iterator<Item = BrokerId> {
        self.faults
            .iter()
            .filter_map(move |fault| match fault.cause.peer()? {
                peer if peer == id => Some(fault.broker),
                peer => (fault.broker == id).then_some(peer),
            })
    }

    /// Returns whether a broker's writes have stopped completing.
    pub fn is_stalled(&self, broker: BrokerId) -> bool {
        self.faults.contains(&Fault {
            broker,
            cause: Cause::DiskStalled,
        })
    }
}

/// One fault of one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fault {
    /// The affected broker. For a link, this is the end with the lower id.
    pub broker: BrokerId,
    pub cause: Cause,
}

/// What is wrong with a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// A write has not completed for seconds.
    DiskStalled,
    /// The broker's syncs take far longer than those of its peers, or it has none and they are slow.
    DiskSlow,
    /// The broker's writes fail, for any reason but a lack of space.
    DiskFailing,
    /// The broker's volume is below its free-space threshold.
    DiskFull,
    /// The broker holds corrupt data that is not repaired yet.
    CorruptData,
    /// The broker's process is paused for far longer than those of its peers.
    CpuStarved,
    /// The broker's round trips take far longer than those of its peers.
    NetworkSlow,
    /// The broker has as many client connections as its limit on open files allows.
    ConnectionLimit,
    /// The broker is down, or cut off from all others.
    Unreachable,
    /// The broker and the given peer cannot reach each other, in one direction or both.
    LinkDown(BrokerId),
}

impl Cause {
    /// Returns the name of the cause in the API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::DiskStalled => "disk_stalled",
            Self::DiskSlow => "disk_slow",
            Self::DiskFailing => "disk_failing",
            Self::DiskFull => "disk_full",
            Self::CorruptData => "corrupt_data",
            Self::CpuStarved => "cpu_starved",
            Self::NetworkSlow => "network_slow",
            Self::ConnectionLimit => "connection_limit",
            Self::Unreachable => "unreachable",
            Self::LinkDown(_) => "link_down",
        }
    }

    fn is_slowness(self) -> bool {
        matches!(
            self,
            Self::DiskStalled
                | Self::DiskSlow
                | Self::DiskFailing
                | Self::CpuStarved
                | Self::NetworkSlow
        )
    }

    /// Returns the other end of the link, if this is a link fault.
    pub fn peer(self) -> Option<BrokerId> {
        if let Self::LinkDown(peer) = self {
            Some(peer)
        } else {
            None
        }
    }
}

impl Fault {
    /// Returns whether this fault needs its own warning. A broker that is down or has a full disk
    /// is already reported elsewhere.
    pub fn needs_warning(&self) -> bool {
        !matches!(self.cause, Cause::Unreachable | Cause::DiskFull)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.broker;
        match self.cause {
            Cause::DiskStalled => write!(f, "the disk of broker {id} does not complete writes"),
            Cause::DiskSlow => {
                write!(f, "the disk of broker {id} is far slower than it should be")
            }
            Cause::DiskFailing => write!(
                f,
                "broker {id} cannot write to its disk, so it accepts no records; its log has the error"
            ),
            Cause::DiskFull => write!(f, "the disk of broker {id} is full"),
            Cause::CorruptData => {
                write!(
                    f,
                    "broker {id} holds corrupt data that is not repaired yet; if groups or delayed \
                     records stay blocked, see `pubsub cluster discard {id}`"
                )
            }
            Cause::CpuStarved => write!(
                f,
                "broker {id} gets far less CPU time than the other brokers"
            ),
            Cause::NetworkSlow => {
                write!(
                    f,
                    "the network of broker {id} is far slower than that of the other brokers"
                )
            }
            Cause::ConnectionLimit => {
                write!(
                    f,
                    "broker {id} is at its connection limit, and refuses new clients"
                )
            }
            Cause::Unreachable => write!(f, "broker {id} is unreachable"),
            Cause::LinkDown(peer) => write!(f, "the link between brokers {id} and {peer} is down"),
        }
    }
}
