//! The health measurements that a broker takes of itself and reports to all others.

use crate::ids::{BrokerId, RunId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of samples that a [`Delay`] is computed from. Samples are taken about once per
/// second. A slowdown is ignored unless it shows in all of these samples.
const SAMPLES: usize = 3;

/// One broker's view of itself and of its links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub(super) run_id: RunId,
    /// How long a small write takes to sync.
    pub(super) sync: Delay,
    /// How many milliseconds per second the broker's process was paused.
    pub(super) pause: Delay,
    /// The round-trip time to the broker's nearest peer.
    pub(super) round_trip: Delay,
    /// How long a pending disk write has made no progress, in milliseconds.
    pub(super) unfinished_ms: u64,
    pub(super) disk_full: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) cannot_write: bool,
    pub(super) corrupt: bool,
    #[serde(default)]
    pub(super) quarantined_bytes: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) full_pools: BTreeMap<String, u64>,
    pub(super) at_connection_limit: bool,
    /// The peers that the broker does not hear from, or cannot replicate to.
    pub(super) unreachable: BTreeSet<BrokerId>,
}

/// The lowest and highest of the latest samples of a delay. To decide whether a broker is slow, its
/// lowest sample is compared with its peers' highest samples. This way, if all brokers slow down
/// together, the first broker to report the slowdown is not treated as faulty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Delay {
    pub(super) best_ms: u64,
    pub(super) worst_ms: u64,
}

/// The latest samples of a delay.
#[derive(Debug, Default)]
pub(super) struct Samples(VecDeque<u64>);

impl Samples {
    pub(super) fn add(&mut self, ms: u64) {
        if self.0.len() == SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(ms);
    }

    pub(super) fn delay(&self) -> Delay {
        let best = self.0.iter().min().filter(|_| self.0.len() == SAMPLES);
        Delay {
            best_ms: best.copied().unwrap_or(0),
            worst_ms: self.0.iter().copied().max().unwrap_or(0),
        }
    }
}
