//! Returns leadership to preferred replicas, so that restarts do not leave one broker leading
//! everything.
//!
//! Partitions are handed back in groups, one group at a time. These leader changes are optional, so
//! a change is postponed if it could make a publish fail.

use super::change::{changed, lead, size};
use super::handover::{Handovers, Readiness};
use super::image::{Image, Op};
use super::timing::Timing;
use crate::Mono;
use crate::ids::{At, BrokerId, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of partitions that are handed back to their preferred leaders at the same
/// time. It limits the size of a metadata change, and the number of partitions that are paused at
/// once.
pub(super) const GROUP_MAX: usize = 100;

/// The controller's progress in returning the leadership of partitions to their preferred replicas.
#[derive(Debug, Default)]
pub(super) struct Balance {
    /// The partitions that are currently being handed back to their preferred leaders. Each is
    /// still waiting for its current leader to pause publishes.
    group: Vec<TopicPartition>,
    next_group: Mono,
    /// Partitions that are exempt from balancing, and until when.
    held: BTreeMap<TopicPartition, Mono>,
    /// The epoch and version of the latest image in which the running rebalance found no replica
    /// move to start.
    pub(super) rebalanced: Option<At>,
}

impl Balance {
    /// Returns the leader changes that are due. `stable` is the set of brokers that have been
    /// healthy for long enough to become leaders again.
    pub(super) fn step(
        &mut self,
        now: Mono,
        timing: &Timing,
        image: &Image,
        stable: &BTreeSet<BrokerId>,
        handovers: &mut Handovers,
    ) -> Vec<Op> {
        if self.group.is_empty() {
            if now < self.next_group {
                return Vec::new();
            }
            self.begin_group(now, timing, image, stable);
        }
        self.next_group = now + timing.balance;
        let mut ops = Vec::new();
        for partition in std::mem::take(&mut self.group) {
            let Some(op) = to_preferred(image, partition, stable) else {
                continue;
            };
            match handovers.prepare(now, timing, image, &op) {
                Readiness::Ready => ops.push(op),
                Readiness::Waiting => self.group.push(partition),
                Readiness::TimedOut => {}
            }
        }
        ops
    }

    /// Keeps a partition's current leader for a while, because an administrator chose that leader.
    pub(super) fn hold(&mut self, now: Mono, timing: &Timing, partition: TopicPartition) {
        self.held.insert(partition, now + timing.hold);
        self.group.retain(|other| *other != partition);
    }

    /// Ends a partition's exemption from leader balancing. Called when a rebalance changes the
    /// partition, because its preferred leader may then be different.
    pub(super) fn release(&mut self, partition: TopicPartition) {
        self.held.remove(&partition);
    }

    fn begin_group(
        &mut self,
        now: Mono,
        timing: &Timing,
        image: &Image,
        stable: &BTreeSet<BrokerId>,
    ) {
        self.held.retain(|_, until| now < *until);
        let away = image
            .partitions()
            .filter(|(_, _, entry)| entry.leader != entry.preferred());
        let due = away.map(|(partition, _, _)| partition).filter(|partition| {
            !self.held.contains_key(partition) && to_preferred(image, *partition, stable).is_some()
        });
        self.group = due.take(GROUP_MAX).collect();
        // Exclude the selected partitions from later selections for a while. Otherwise a partition
        // whose handover keeps failing would be selected and paused again and again, at the expense
        // of other partitions.
        self.held.extend(
            self.group
                .iter()
                .map(|partition| (*partition, now + timing.hold)),
        );
    }
}

/// Returns the operation that makes the partition's preferred replica its leader. Returns `None` if
/// that replica is already the leader, or if leadership cannot safely move to it now.
fn to_preferred(
    image: &Image,
    partition: TopicPartition,
    stable: &BTreeSet<BrokerId>,
) -> Option<Op> {
    let entry = image.partition(partition)?;
    let topic = image.topics.get(&partition.topic)?;
    let preferred = entry.preferred()?;
    let fit =
        stable.contains(&preferred) && image.is_active(preferred) && entry.isr.contains(&preferred);
    // Leadership is handed over only after the publishes in flight are committed. They cannot be
    // committed if too few ISR members are alive, so keep the leader in that case.
    let commits = image.count_alive(&entry.isr) >= size(entry.floor(&topic.config));
    if !fit || !commits || entry.leader? == preferred {
        return None;
    }
    let mut next = entry.clone();
    lead(&mut next, Some(preferred));
    changed(partition, entry, next)
}
