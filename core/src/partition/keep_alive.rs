//! Keep-alives. There is one for each link, however many partitions share the link.
//!
//! A follower never depends on a keep-alive for updates. A partition sends an item immediately when
//! it has new records, a new high watermark, a new log start, a new registration or a leadership
//! confirmation. A keep-alive only detects two things: that the connection is broken, or that this
//! leader was replaced while it was cut off from the controller. It is an ordinary item without
//! batches, for a different partition each time.

use super::Replicas;
use super::replica::Replica;
use super::timers::Timer;
use crate::ids::{BrokerId, LeaderEpoch, TopicPartition};

/// The interval between requests on an idle link.
const KEEP_ALIVE_MS: u64 = 500;
/// How long this broker's image may lack a leader epoch that a follower reported, in milliseconds.
/// After that, the followers of all led partitions are probed. It equals one heartbeat interval.
const IMAGE_GRACE_MS: u64 = 250;

/// The state of the `KeepAlive` and `Replaced` timers. At most one of each is pending at a time.
#[derive(Debug, Default)]
pub(super) struct KeepAlive {
    pub(super) armed: bool,
    /// A newer leader epoch that a follower reported, and that should appear in the image within
    /// the grace period.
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

    /// Sends one item over every idle link.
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

    /// Probes the followers of every led partition if the image still lacks the newer epoch. All
    /// partitions are probed because a broker that receives no images gets fenced, and then loses
    /// the leadership of all its partitions at once.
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

    /// Sends a follower an item even if nothing has changed.
    fn probe(&mut self, partition: TopicPartition, id: BrokerId) {
        let led = self.replicas.get_mut(&partition).and_then(Replica::led);
        if let Some(progress) = led.and_then(|(_, leading)| leading.followers.get_mut(&id)) {
            progress.bounds = None;
            self.wake(partition, id);
        }
    }
}
