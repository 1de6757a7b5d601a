//! The events of a run, and their order.

use super::coordinators::GroupInput;
use super::network::Packet;
use super::transactors;
use pubsub_core::ids::BrokerId;
use pubsub_core::peer::messages::ReplicateReply;
use pubsub_core::{control, partition};
use std::cmp::Ordering;

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Happening {
    /// A packet arrives.
    Packet(Packet),
    /// A broker's connection to `peer` was refused.
    Refused { process: u64, peer: BrokerId },
    /// A replication request (a push) completes. `reply` is `None` if the request timed out.
    PushEnds {
        process: u64,
        from: BrokerId,
        push: u64,
        reply: Option<ReplicateReply>,
    },
    /// The timer of the control state machine expires.
    ControlTick { process: u64 },
    /// The timer of the replica state machine expires.
    ReplicasTick { process: u64 },
    /// A tick is due for the health monitor and for `Contact`, which detects whether the broker is
    /// cut off.
    HealthTick { process: u64 },
    /// A slow write of election state completes. `actions` begins with that write, followed by the
    /// actions that were waiting for it.
    Persisted {
        process: u64,
        took_ms: u64,
        actions: Vec<control::Action>,
    },
    /// A sync of the oldest queued writes completes.
    Synced { process: u64 },
    /// The shell passes an input to the control plane.
    Control {
        process: u64,
        input: Box<control::Input>,
    },
    /// The shell passes an input to the replicas.
    Replicas {
        process: u64,
        input: Box<partition::Input>,
    },
    /// The shell passes an input to the group coordinator.
    Groups {
        process: u64,
        input: Box<GroupInput>,
    },
    /// A transaction request arrives at a broker. It is delivered to whichever process the broker
    /// is running at that time, even after a restart.
    Transactions(Box<transactors::Message>),
    /// The clients perform an operation.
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
    // The heap is a max-heap, so the order is reversed to pop the earliest event first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}
