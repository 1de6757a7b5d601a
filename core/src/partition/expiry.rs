//! Enforces the limit on the number of idempotent producers that a broker tracks across all its
//! replicas. The producers that have been idle longest are evicted first. While the topics of a
//! tenant have more than its `pool_percent` of the limit, only that tenant's producers are evicted.
//!
//! Idle time is measured by counting this broker's writes, so that no decision depends on a clock.
//! The replicas of a partition may therefore evict a producer at different times. That matters only
//! for a retried batch that is older than all batches that the broker still tracks.

use super::Replicas;
use super::producers::LastUse;
use super::replica::Replica;
use crate::control::image::Image;
use crate::ids::TopicPartition;
use crate::limits::BROKER_PRODUCERS_MAX;
use crate::pool;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of producers that one disk write evicts. It prevents a stall if a broker
/// starts with far more producers than `BROKER_PRODUCERS_MAX`.
const EXPIRED_PER_WRITE_MAX: usize = 1_000;

/// An index of the idempotent producers of all replicas, used to choose which to evict. It is
/// updated on every disk write. That keeps it current, because every change to a log causes a
/// write.
#[derive(Debug)]
pub(super) struct Expiry {
    pub(super) bound: usize,
    pub(super) total: usize,
    /// The replicas that track producers.
    counted: BTreeMap<TopicPartition, Counted>,
    /// One entry per replica, ordered by the last use of the replica's longest-idle evictable
    /// producer. The next producer is evicted from the replica in the first entry.
    idlest: BTreeSet<(LastUse, TopicPartition)>,
    /// The parts of `total` and `idlest` that belong to tenants with a share.
    tenants: BTreeMap<String, Part>,
}

#[derive(Debug)]
struct Counted {
    producers: usize,
    /// The key of the replica's entry in `idlest`.
    idlest: Option<LastUse>,
    /// The topic's tenant and its `pool_percent`, as of the replica's last write.
    share: Option<(String, u64)>,
}

#[derive(Debug, Default)]
struct Part {
    percent: u64,
    total: usize,
    idlest: BTreeSet<(LastUse, TopicPartition)>,
}

impl Default for Expiry {
    fn default() -> Self {
        Self {
            bound: BROKER_PRODUCERS_MAX,
            total: 0,
            counted: BTreeMap::new(),
            idlest: BTreeSet::new(),
            tenants: BTreeMap::new(),
        }
    }
}

impl Expiry {
    /// Fills the eviction index with the idempotent producers of `replicas`, which were loaded from
    /// disk at startup.
    pub(super) fn load(&mut self, replicas: &mut BTreeMap<TopicPartition, Replica>) {
        for (partition, replica) in replicas.iter() {
            self.update(*partition, Some(replica), None);
        }

        // Evictions are not recorded on disk. If the number of producers is near the limit, assume
        // that every non-empty replica may have evicted producers before the restart.
        if self.total >= self.bound - self.bound / 10 {
            for replica in replicas.values_mut().filter(|replica| replica.log.end > 0) {
                replica.log.producers.mark_incomplete();
            }
        }
    }

    fn update(
        &mut self,
        partition: TopicPartition,
        replica: Option<&Replica>,
        image: Option<&Image>,
    ) {
        self.remove(partition);

        let Some(log) = replica
            .map(|replica| &replica.log)
            .filter(|log| log.producers.count() > 0)
        else {
            return;
        };
        let counted = Counted {
            producers: log.producers.count(),
            idlest: log.producers.idlest(log.high_watermark),
            share: image.and_then(|image| share_of(image, partition)),
        };
        self.insert(partition, counted);
    }

    fn insert(&mut self, partition: TopicPartition, counted: Counted) {
        let entry = counted.idlest.map(|last_use| (last_use, partition));
        self.total += counted.producers;
        self.idlest.extend(entry);

        if let Some((tenant, percent)) = &counted.share {
            let part = self.tenants.entry(tenant.clone()).or_default();
            part.percent = *percent;
            part.total += counted.producers;
            part.idlest.extend(entry);
        }
        self.counted.insert(partition, counted);
    }

    fn remove(&mut self, partition: TopicPartition) {
        let Some(counted) = self.counted.remove(&partition) else {
            return;
        };
        let entry = counted.idlest.map(|last_use| (last_use, partition));
        self.total -= counted.producers;
        if let Some(entry) = &entry {
            self.idlest.remove(entry);
        }

        if let Some((tenant, _)) = &counted.share
            && let Some(part) = self.tenants.get_mut(tenant)
        {
            part.total -= counted.producers;
            if let Some(entry) = &entry {
                part.idlest.remove(entry);
            }
            if part.total == 0 {
                self.tenants.remove(tenant);
            }
        }
    }

    /// Returns the replica that loses the next producer.
    fn next_to_evict(&self) -> Option<TopicPartition> {
        let over_share = self
            .tenants
            .values()
            .filter(|part| part.total > pool::share(self.bound, Some(part.percent)));
        let idlest = over_share.filter_map(|part| part.idlest.first()).min();
        let (_, partition) = idlest.or(self.idlest.first())?;
        Some(*partition)
    }
}

/// Returns the tenant of a partition's topic and its `pool_percent`, if it has that quota.
fn share_of(image: &Image, partition: TopicPartition) -> Option<(String, u64)> {
    let topic = image.topics.get(&partition.topic)?;
    let (name, tenant) = image.tenant_of(topic.name.as_str())?;
    let percent = tenant.quotas.pool_percent?;
    Some((name.to_owned(), percent))
}

impl Replicas {
    /// Returns how many idempotent producers this broker tracks, and the limit.
    pub fn producer_usage(&self) -> (usize, usize) {
        (self.expiry.total, self.expiry.bound)
    }

    /// Updates the producer counts of the partitions in the pending disk write. If the broker's
    /// total exceeds the limit, evicts the longest-idle producers as part of that write.
    pub(super) fn expire_producers(&mut self) {
        let image = self.image.as_deref();
        for partition in self.writes.staged_partitions() {
            let replica = self.replicas.get(&partition);
            self.expiry.update(partition, replica, image);
        }

        let excess = self.expiry.total.saturating_sub(self.expiry.bound);
        for _ in 0..excess.min(EXPIRED_PER_WRITE_MAX) {
            let Some(partition) = self.expiry.next_to_evict() else {
                return;
            };
            if let Some(replica) = self.replicas.get_mut(&partition) {
                let log = &mut replica.log;
                let forgotten = log.producers.forget_idlest(log.high_watermark);
                let write = self.writes.stage(partition, log);
                write.forgotten.extend(forgotten);
            }

            let replica = self.replicas.get(&partition);
            self.expiry.update(partition, replica, image);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::TopicId;

    #[test]
    fn a_tenant_over_its_share_loses_producers_before_an_idler_one_of_another() {
        let [neighbor, greedy] = [1, 2].map(|id| TopicPartition {
            topic: TopicId(uuid::Uuid::from_u128(id)),
            partition: 0,
        });
        let counted = |tenant: &str, producers: usize, timestamp_ms: i64| Counted {
            producers,
            idlest: Some((None, timestamp_ms)),
            share: Some((tenant.to_owned(), 80)),
        };
        let mut expiry = Expiry {
            bound: 100,
            ..Expiry::default()
        };
        expiry.insert(neighbor, counted("a", 20, 1));

        for (producers, evicted) in [(81, greedy), (80, neighbor)] {
            expiry.insert(greedy, counted("b", producers, 2));
            assert_eq!(expiry.next_to_evict(), Some(evicted));
            expiry.remove(greedy);
        }
        assert_eq!((expiry.total, expiry.tenants.len()), (20, 1));
    }
}
