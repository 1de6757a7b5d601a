//! The image's entries for brokers.

use crate::feature::Feature;
use crate::ids::{BrokerEpoch, RunId, Start, StorageId};
use serde::{Deserialize, Serialize};

/// One registered broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerEntry {
    /// The id of the broker's volume.
    pub storage_id: StorageId,
    /// The number of times that a broker process has started on the broker's volume. The count is
    /// stored on disk.
    pub boot: u64,
    /// The id of the broker's process.
    pub run_id: RunId,
    /// The version of the image in which this broker process was registered.
    pub broker_epoch: BrokerEpoch,
    /// The base URL of the broker's client listener.
    pub api_base: String,
    /// The base URL of the broker's peer listener.
    pub peer_base: String,
    /// Failure domain, if configured.
    pub zone: Option<String>,
    /// The oldest and newest feature levels that the broker supports.
    pub versions: (u16, u16),
    /// Whether the broker encrypts the records that it stores. `None` if it did not report this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed: Option<bool>,
    /// Whether the broker may be given leaderships and replicas.
    pub state: BrokerState,
    /// Whether the broker is being drained. While this is true, the broker's state is either fenced
    /// or [`BrokerState::Draining`], even after a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// Whether the broker's volume was found to be restored from an older copy. Such a volume may
    /// no longer record how the broker voted in controller elections, so the broker never votes
    /// with that volume again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rolled_back: bool,
    /// Whether the broker has been restarted, and every process that registered with its volume has
    /// supported the same feature levels. Such a broker has no upgrade to roll back, so the cluster
    /// may raise its feature level sooner. Controllers of older releases drop this field, which only
    /// delays raising the level.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub same_versions: bool,
}

impl BrokerEntry {
    /// Returns whether the broker's release supports a feature, even if the cluster does not use it
    /// yet.
    pub fn supports(&self, feature: Feature) -> bool {
        self.versions.1 >= feature.level()
    }

    /// Returns whether the broker is known to have never been upgraded on this volume. Such a
    /// broker has no upgrade that might be rolled back.
    pub fn was_never_upgraded(&self) -> bool {
        self.boot <= 1 || self.same_versions
    }

    /// Returns the boot count and run id of the broker's process.
    pub fn start(&self) -> Start {
        Start {
            boot: self.boot,
            run_id: self.run_id,
        }
    }
}

/// A broker's state, which determines whether it may be given leaderships and replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BrokerState {
    /// The broker has timed out, or has just registered and its metadata is not up to date yet. It
    /// leads no partition and joins no ISR.
    Fenced,
    /// The broker is alive, and its copy of the cluster metadata is up to date.
    Active,
    /// Alive, but being drained. The broker gets no new leaderships or replicas.
    Draining,
}
