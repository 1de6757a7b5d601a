//! What `pubsub cluster recover` needs to predict which replicas a recovered cluster will trust.

use crate::ids::{BrokerId, Offset, Start, StorageId, TopicPartition};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A broker process on a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub storage_id: StorageId,
    pub start: Start,
}

/// A broker's volume, and what that broker's metadata says about all volumes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VolumeReport {
    pub process: Process,
    /// The end of each log on the volume, sorted by partition.
    pub log_ends: Vec<(TopicPartition, Offset)>,
    /// The process that each broker was last registered with.
    pub registered: BTreeMap<BrokerId, Process>,
    /// The id and the replicas of each partition, in the order of the metadata.
    pub assignments: Vec<(TopicPartition, Vec<BrokerId>)>,
}

impl VolumeReport {
    /// Returns whether a controller with this metadata leaves broker `id` in its ISRs when
    /// `process` registers. It does not if the volume is another one, or an old copy.
    pub fn trusts(&self, id: BrokerId, process: Process) -> bool {
        self.registered.get(&id).is_some_and(|known| {
            known.storage_id == process.storage_id && process.start.follows(known.start)
        })
    }

    /// Returns the end of a log, if the volume has it.
    pub fn log_end(&self, partition: TopicPartition) -> Option<Offset> {
        let index = self
            .log_ends
            .binary_search_by_key(&partition, |(at, _)| *at);
        index.ok().map(|index| self.log_ends[index].1)
    }
}
