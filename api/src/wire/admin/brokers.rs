//! Response bodies that describe brokers.

use crate::ids::BrokerId;
use serde::{Deserialize, Serialize};

/// Response to `GET /admin/brokers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BrokerList {
    /// The controller.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub leader_id: Option<BrokerId>,
    /// The brokers, sorted by id.
    pub brokers: Vec<BrokerDescription>,
}

/// A broker's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum BrokerStanding {
    /// Alive and up to date.
    Active,
    /// Silent, or not up to date yet.
    Fenced,
    /// Being emptied: leads nothing new, nothing is placed on it.
    Draining,
    /// Emptied: it holds no replica, and may be taken away unless it votes.
    Drained,
}

/// One broker of a [`BrokerList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BrokerDescription {
    /// The broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub broker_id: BrokerId,
    /// Base URL of its client listener.
    pub api_base: String,
    /// Its state according to the metadata.
    pub state: BrokerStanding,
    /// Whether its replicas are being moved to other brokers. Remains true while the broker is fenced (unavailable).
    #[serde(default)]
    pub draining: bool,
    /// Whether the broker votes in controller elections and on metadata changes.
    pub voter: bool,
    /// Whether it is the controller.
    pub controller: bool,
    /// The broker's failure domain, such as its availability zone.
    pub zone: Option<String>,
    /// Whether it encrypts records at rest; `null` if it does not report this.
    #[serde(default)]
    pub sealed: Option<bool>,
    /// Number of partitions that the broker leads.
    pub leads: usize,
    /// Number of partitions of which the broker holds a replica.
    pub holds: usize,
}
