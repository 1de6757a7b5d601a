//! The state of each partition of a topic.

use crate::ids::{BrokerId, LeaderEpoch, PartEpoch};
use crate::loss::Losses;
use pubsub_api::topic::StoredConfig;
use serde::{Deserialize, Serialize};

/// One partition's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionEntry {
    /// The brokers that hold the partition, preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Replicas being added by a reassignment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adding: Vec<BrokerId>,
    /// Replicas to be dropped once the added ones are in sync.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removing: Vec<BrokerId>,
    /// Replicas that hold every committed record.
    pub isr: Vec<BrokerId>,
    /// The broker that accepts writes. `None` while no in-sync replica is alive, or if all in-sync
    /// replicas have lost their data.
    pub leader: Option<BrokerId>,
    /// Grows with every change of leader, and whenever the leader's process restarts (R4).
    pub leader_epoch: LeaderEpoch,
    /// The version of this partition entry. It increases with every change to the entry.
    pub part_epoch: PartEpoch,
    /// The previous `min_isr`, if the topic's `min_isr` was raised while too few replicas were in
    /// sync. It applies to this partition until enough replicas are in sync, and is then cleared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_min_isr: Option<u32>,
    /// What a rebalance may do with the partition.
    #[serde(default, skip_serializing_if = "Placement::is_free")]
    pub placement: Placement,
    /// Where the log has lost its end.
    #[serde(default, skip_serializing_if = "Losses::is_empty")]
    pub losses: Losses,
}

impl PartitionEntry {
    /// Returns the minimum number of in-sync replicas with which the partition accepts writes.
    pub fn floor(&self, config: &StoredConfig) -> u32 {
        self.former_min_isr
            .map_or(config.min_isr, |former| former.min(config.min_isr))
            .max(1)
    }

    /// Returns how many in-sync replicas must compare their logs before a restarted replica may
    /// become leader (R7). A restarted replica may have lost the end of its log. Every ISR member
    /// has stored all committed records, so the comparison finds them if at least one compared log
    /// is intact.
    pub fn logs_to_compare(&self, config: &StoredConfig) -> usize {
        usize::try_from(self.floor(config))
            .unwrap_or(usize::MAX)
            .min(self.isr.len())
    }
}

/// What a rebalance may do with a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Placement {
    /// The partition may be moved.
    #[default]
    Free,
    /// The running rebalance will move the partition to these replicas, preferred leader first.
    Planned(Vec<BrokerId>),
    /// The partition's replicas were chosen manually.
    Pinned,
    /// The partition is pinned as with `Pinned`. In addition, this broker is the preferred leader,
    /// instead of the first replica.
    Elected(BrokerId),
}

impl Placement {
    /// Returns whether rebalances leave the partition alone.
    pub fn is_pinned(&self) -> bool {
        matches!(self, Self::Pinned | Self::Elected(_))
    }

    /// Returns the replicas that the running rebalance will move the partition to.
    pub fn planned(&self) -> Option<&[BrokerId]> {
        match self {
            Self::Planned(replicas) => Some(replicas),
            Self::Free | Self::Pinned | Self::Elected(_) => None,
        }
    }

    pub(super) fn is_free(&self) -> bool {
        *self == Self::Free
    }
}

impl PartitionEntry {
    /// Returns whether replicas are being added or removed.
    pub fn is_moving(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Returns the preferred leader, which is the replica to which the controller moves leadership
    /// back after a failover.
    pub fn preferred(&self) -> Option<BrokerId> {
        match self.placement {
            Placement::Elected(id)
                if self.replicas.contains(&id) && !self.removing.contains(&id) =>
            {
                Some(id)
            }
            _ => self.replicas.first().copied(),
        }
    }
}
