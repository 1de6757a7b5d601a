//! The state of rebalancing that is stored in the metadata image. The planned moves are stored in
//! the partitions' entries, so a new controller continues the same plan.

use super::Image;
use crate::feature::Feature;
use crate::ids::BrokerId;
use serde::{Deserialize, Serialize};

/// The brokers across which a rebalance distributes partitions, each with its zone, sorted by id.
pub type Members = Vec<(BrokerId, Option<String>)>;

/// The cluster's current or last rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancing {
    /// Whether the cluster was created with `PUBSUB_BALANCE=auto`. In such a cluster, a controller
    /// that runs with this setting starts rebalances automatically.
    pub automatic: bool,
    /// Whether the rebalance is running, or how it ended.
    pub state: RebalanceState,
    /// The number of times that this rebalance has computed and adopted a plan of partition moves.
    pub round: u32,
    /// The brokers across which the rebalance distributes partitions.
    pub members: Members,
}

impl Balancing {
    /// Returns whether the cluster was created with automatic balancing, or has ever started a
    /// rebalance.
    pub fn is_used(&self) -> bool {
        self.automatic || !self.members.is_empty()
    }

    /// Returns whether a rebalance is running.
    pub fn is_running(&self) -> bool {
        self.state == RebalanceState::Running
    }

    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The state of a rebalance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RebalanceState {
    /// The last rebalance has finished, or there was none.
    #[default]
    Finished,
    /// A rebalance is in progress.
    Running,
    /// The last rebalance was stopped by request.
    Cancelled,
}

impl Image {
    /// Enables automatic balancing in a new cluster. Brokers of older versions would drop this
    /// setting from the image. This function therefore also raises the feature level, so that such
    /// brokers cannot join the cluster.
    #[must_use]
    pub fn with_balancing(self) -> Self {
        let balancing = Balancing {
            automatic: true,
            ..Balancing::default()
        };
        Self {
            balancing,
            feature_level: self.feature_level.max(Feature::Rebalancing.level()),
            ..self
        }
    }

    /// Returns whether the cluster's feature level can be raised to that of `feature`
    /// immediately. All brokers must be alive and support that level. No broker may ever have been
    /// upgraded, because raising the level would prevent a rollback of that upgrade.
    pub fn can_reach_at_once(&self, feature: Feature) -> bool {
        self.brokers.iter().all(|(id, entry)| {
            self.is_alive(*id) && entry.was_never_upgraded() && entry.supports(feature)
        })
    }
}
