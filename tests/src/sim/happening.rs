//! The events of a run, and their order.

use super::coordinators::GroupInput;
use super::network::Packet;
use super::transactors;
use pubsub_core::ids::BrokerId;
use pubsub_core::wire::internal::ReplicateReply;
use pubsub_core::{control, partition};
use std::cmp::Ordering;

/// Something that is due.
#[derive(Debug)]
pub(crate) enum Happening {
    /// A packet arrives.
    Packet(Packet),
    /// A connection was refused.
    Refused { process: u64, peer: BrokerId },
    /// A push ends; `None` is its timeout.
    PushEnds {
        process: u64,
        from: BrokerId,
        push: u64,
        reply: Option<ReplicateReply>,
    },
    /// A tick of the control plane is due.
    ControlTick { process: u64 },
    /// A tick of the replicas is due.
    ReplicasTick { process: u64 },
    /// A tick of the health monitor and of the contact rules is due.
    HealthTick { process: u64 },
    /// A slow write of election state completes. It is the first of these actions.
    Persisted {
        process: u64,
        took_ms: u64,
        actions: Vec<control::Action>,
    },
    /// The oldest queued write is on the disk.
    Synced { process: u64 },
    /// From the shell to the control plane.
    Control {
        process: u64,
        input: Box<control::Input>,
    },
    /// From the shell to the replicas.
    Replicas {
        process: u64,
        input: Box<partition::Input>,
    },
    /// From the shell to the groups.
    Groups {
        process: u64,
        input: Box<GroupInput>,
    },
    /// A request of a transaction arrives, at whichever process runs.
    Transactions(Box<transactors::Message>),
    /// Clients do something.
    Workload,
}

pub(super) struct Due {
    pub(super) at: u64,
    pub(super) sequence: u64,
    pub(super) node: BrokerId,
    pub(super) what: Happening,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}
impl Eq for Due {}
impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Due {
    // The heap gives the greatest first; the earliest has to come first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}
