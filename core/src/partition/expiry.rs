//! Enforces the limit on idempotent producers across all replicas of a broker. The producers that
//! have been idle longest are evicted first.
//!
//! Idle time is measured by counting this broker's writes, so no decision depends on a clock.
//! Replicas of a partition may therefore evict a producer at different times. This matters only for
//! a retried batch that is older than all batches that the broker still tracks.

use super::Replicas;
use super::producers::LastUse;
use super::replica::Replica;
use crate::ids::TopicPartition;
use crate::limits::BROKER_PRODUCERS_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of producers that one write evicts, so that a broker that starts far above
/// the limit does not stall.
const EXPIRED_PER_WRITE_MAX: usize = 1_000;

/// An index of the producers of all replicas. It is updated with every write, because each change
/// of a log is written.
#[derive(Debug)]
pub(super) struct Expiry {
    pub(super) bound: usize,
    pub(super) total: usize,
    /// For each replica that has producers, their number and the replica's entry in `idlest`.
    counted: BTreeMap<TopicPartition, (usize, Option<LastUse>)>,
    /// The next producer that each replica can evict.
    idlest: BTreeSet<(LastUse, TopicPartition)>,
}

impl Default for Expiry {
    fn default() -> Self {
        Self {
            bound: BROKER_PRODUCERS_MAX,
            total: 0,
            counted: BTreeMap::new(),
            idlest: BTreeSet::new(),
        }
    }
}

impl Expiry {
    /// Indexes the replicas that were found on disk.
    pub(super) fn load(&mut self, replicas: &mut BTreeMap<TopicPartition, Replica>) {
        for (partition, replica) in replicas.iter() {
            self.update(*partition, Some(replica));
        }

        // The disk does not record which replicas have evicted a producer. Near the limit, any
        // replica with records may have done so.
        if self.total >= self.bound - self.bound / 10 {
            for replica in replicas.values_mut().filter(|replica| replica.log.end > 0) {
                replica.log.producers.mark_incomplete();
            }
        }
    }

    fn update(&mut self, partition: TopicPartition, replica: Option<&Replica>) {
        if let Some((count, idlest)) = self.counted.remove(&partition) {
            self.total -= count;
            if let Some(last_use) = idlest {
                self.idlest.remove(&(last_use, partition));
            }
        }

        let Some(log) = replica
            .map(|replica| &replica.log)
            .filter(|log| log.producers.count() > 0)
        else {
            return;
        };

        let count = log.producers.count();
        let idlest = log.producers.idlest(log.high_watermark);
        self.total += count;
        self.counted.insert(partition, (count, idlest));
        if let Some(last_use) = idlest {
            self.idlest.insert((last_use, partition));
        }
    }
}

impl Replicas {
    /// Counts the producers of the staged write, and adds evictions to that write while the total
    /// exceeds the limit.
    pub(super) fn expire_producers(&mut self) {
        for partition in self.writes.staged_partitions() {
            self.expiry.update(partition, self.replicas.get(&partition));
        }

        let excess = self.expiry.total.saturating_sub(self.expiry.bound);
        for _ in 0..excess.min(EXPIRED_PER_WRITE_MAX) {
            let Some((_, partition)) = self.expiry.idlest.first().copied() else {
                return;
            };
            if let Some(replica) = self.replicas.get_mut(&partition) {
                let log = &mut replica.log;
                let forgotten = log.producers.forget_idlest(log.high_watermark);
                let write = self.writes.stage(partition, log);
                write.forgotten.extend(forgotten);
            }
            self.expiry.update(partition, self.replicas.get(&partition));
        }
    }
}
