//! Response bodies for rebalancing replicas and leaders, and for removing brokers from the cluster.

use crate::ids::BrokerId;
use serde::{Deserialize, Serialize};

/// Response to `GET`, `POST` and `DELETE /admin/rebalance`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RebalancePlan {
    /// Whether a rebalance has started and has not finished or been cancelled. If not, the plan shows what one would do.
    pub running: bool,
    /// Whether the last rebalance was cancelled.
    pub cancelled: bool,
    /// Whether a rebalance starts by itself when brokers are added or drained.
    pub automatic: bool,
    /// Why no move can start now, if the cluster is not healthy.
    pub waiting_for: Option<String>,
    /// Partitions whose replicas or preferred leader are still to change, without those in flight.
    pub moves_left: usize,
    /// Partitions that are being moved, by a rebalance, a drain or a request.
    pub moves_in_flight: usize,
    /// Partitions that were placed manually, which a rebalance leaves alone.
    pub pinned: usize,
    /// The topics of the first of those partitions, at most 100.
    pub pinned_topics: Vec<String>,
    /// The brokers, sorted by id.
    pub brokers: Vec<BrokerShare>,
    /// The first of the moves that are left, at most 1,000.
    pub moves: Vec<PlannedMove>,
}

impl RebalancePlan {
    /// Returns whether no rebalance runs and no partition is being moved.
    pub fn is_idle(&self) -> bool {
        !self.running && self.moves_in_flight == 0
    }
}

/// What one broker of a [`RebalancePlan`] carries now, and after the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BrokerShare {
    /// The broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub broker_id: BrokerId,
    /// Its failure domain.
    pub zone: Option<String>,
    /// Partitions of which it holds a replica.
    pub replicas: usize,
    /// Partitions that it leads.
    pub leaders: usize,
    /// The approximate size of its replicas.
    pub bytes: u64,
    /// Its replicas after the plan.
    pub planned_replicas: usize,
    /// The partitions that it leads after the plan.
    pub planned_leaders: usize,
    /// The approximate size of its replicas after the plan.
    pub planned_bytes: u64,
}

impl BrokerShare {
    /// Returns the entry for a broker that has no replicas, either now or after the planned
    /// rebalance.
    pub fn empty(broker_id: BrokerId, zone: Option<String>) -> Self {
        Self {
            broker_id,
            zone,
            replicas: 0,
            leaders: 0,
            bytes: 0,
            planned_replicas: 0,
            planned_leaders: 0,
            planned_bytes: 0,
        }
    }
}

/// One move of a [`RebalancePlan`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PlannedMove {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Its replicas now, preferred leader first.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub from: Vec<BrokerId>,
    /// Its replicas afterwards, preferred leader first.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub to: Vec<BrokerId>,
    /// The approximate size of one replica.
    pub bytes: u64,
}

impl PlannedMove {
    /// Describes a move.
    pub fn new(
        topic: String,
        partition: u32,
        from: Vec<BrokerId>,
        to: Vec<BrokerId>,
        bytes: u64,
    ) -> Self {
        Self {
            topic,
            partition,
            from,
            to,
            bytes,
        }
    }
}

/// Response to `DELETE /admin/brokers/{broker}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BrokerForgotten {
    /// The broker, which the cluster does not know any more.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub broker_id: BrokerId,
}

impl BrokerForgotten {
    /// Creates the response which reports that the broker has been removed from the cluster.
    pub fn new(broker_id: BrokerId) -> Self {
        Self { broker_id }
    }
}
