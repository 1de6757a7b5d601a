//! Keep-alives from a leader to its followers. One keep-alive covers a link between two brokers,
//! regardless of how many partitions use the link.
//!
//! A keep-alive is an ordinary replication request without batches, and names a different partition
//! each time. It only detects a broken connection, or that this leader was replaced while cut off
//! from the controller.
//!
//! Updates do not wait for a keep-alive. A leader sends a request immediately when:
//! - a partition has new records, a new high watermark or a new log start
//! - a follower registers again
//! - leadership must be confirmed

use super::Replicas;
use super::replica::Replica;
use super::timers::Timer;
use crate::ids::{BrokerId, LeaderEpoch, TopicPartition};

/// The interval between keep-alive requests on an idle link, in milliseconds.
const KEEP_ALIVE_MS: u64 = 500;
/// How long to wait for a new image after a follower has reported a newer leader epoch, in
/// milliseconds. The value equals one heartbeat interval. If no image with that epoch arrives,
/// `replaced_due` checks whether this broker has also been replaced as the leader of other
/// partitions.
const IMAGE_GRACE_MS: u64 = 250;

/// The state of the `KeepAlive` and `Replaced` timers. At most one of each is pending at a time.
#[derive(Debug, Default)]
pub(super) struct KeepAlive {
    pub(super) armed: bool,
    /// A partition for which a follower has reported a newer leader epoch, and that epoch. The
    /// epoch is expected to appear in this broker's image within `IMAGE_GRACE_MS`.
    newer_epoch: Option<(TopicPartition, LeaderEpoch)>,
}

impl Replicas {
    pub(super) fn arm_keep_alive(&mut self) {
        if !self.keep_alive.armed && self.links.values().any(|link| !link.led.is_empty()) {
            self.keep_alive.armed = true;
            self.timers
                .set(self.now + self.ms(KEEP_ALIVE_MS), Timer::KeepAlive);
        }
    }

    /// Sends a keep-alive over every idle link. A keep-alive is a replication request for one
    /// partition, without batches.
    pub(super) fn keep_alive_due(&mut self) {
        let idle = self.links.iter_mut().filter(|(_, link)| link.is_idle());
        let probes: Vec<_> = idle
            .filter_map(|(id, link)| Some((link.led.advance()?, *id)))
            .collect();
        for (partition, id) in probes {
            self.probe(partition, id);
        }

        self.keep_alive.armed = false;
        self.arm_keep_alive();
    }

    /// Records that a follower knows a newer leader epoch of a partition.
    pub(super) fn note_replaced(&mut self, partition: TopicPartition, epoch: LeaderEpoch) {
        if self.keep_alive.newer_epoch.is_none() {
            self.keep_alive.newer_epoch = Some((partition, epoch));
            self.timers
                .set(self.now + self.ms(IMAGE_GRACE_MS), Timer::Replaced);
        }
    }

    /// Runs some time after a follower has reported a newer leader epoch. If the image still lacks
    /// that epoch, sends a request to the followers of every partition that this broker leads.
    ///
    /// All partitions are checked because this broker is probably cut off from the controller. The
    /// controller fences such a broker, and replaces it as the leader of all its partitions at
    /// once.
    pub(super) fn replaced_due(&mut self) {
        let Some((partition, epoch)) = self.keep_alive.newer_epoch.take() else {
            return;
        };
        let entry = self.entry(partition);
        if entry.is_none_or(|entry| entry.leader_epoch >= epoch) {
            return;
        }

        let links = self.links.iter();
        let probes: Vec<_> = links
            .flat_map(|(id, link)| link.led.iter().map(|led| (led, *id)))
            .collect();
        for (partition, id) in probes {
            self.probe(partition, id);
        }
    }

    /// Sends a follower a replication request for this partition, even if nothing has changed.
    fn probe(&mut self, partition: TopicPartition, id: BrokerId) {
        let led = self.replicas.get_mut(&partition).and_then(Replica::led);
        if let Some(progress) = led.and_then(|(_, leading)| leading.followers.get_mut(&id)) {
            progress.bounds = None;
            self.wake(partition, id);
        }
    }
}
