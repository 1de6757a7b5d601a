//! Planned changes of a partition's leader. Before the change, the current leader pauses the
//! partition: it stops accepting publishes and commits those in flight.
//!
//! Without the pause, the replaced leader could not report to waiting producers whether their
//! records were stored. After a pause, no producers are waiting. Pauses are not persisted and no
//! safety rule depends on them, so a lost message only costs time.

use super::image::{Image, Op};
use super::timing::Timing;
use crate::Mono;
use crate::ids::{BrokerId, LeaderEpoch, TopicPartition};
use crate::peer::messages::Pause;
use std::collections::BTreeMap;

type ByLeader = BTreeMap<BrokerId, Vec<(TopicPartition, LeaderEpoch)>>;

/// Tracks the controller's requests to partition leaders to pause publishes before a planned leader
/// change.
#[derive(Debug, Default)]
pub(super) struct Handovers {
    requested: BTreeMap<TopicPartition, Requested>,
    unsent: ByLeader,
    /// Partitions whose planned leader changes are postponed, and until when.
    postponed: BTreeMap<TopicPartition, Mono>,
}

#[derive(Debug)]
struct Requested {
    leader_epoch: LeaderEpoch,
    at: Mono,
    /// The last time at which a pending leader change needed this partition to be paused.
    needed_at: Mono,
    /// The leader has reported that no publish is in flight.
    idle: bool,
}

/// Whether the controller may propose a metadata operation now. An operation that replaces a
/// partition's leader normally waits until that leader has paused publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The metadata operation may be proposed now. Either it interrupts no publish in flight, or
    /// the interruption cannot be avoided because the partition's leader is down.
    Ready,
    /// The operation must wait, for example because the current leader has not yet confirmed that
    /// it has paused publishes.
    Waiting,
    /// The current leader did not finish committing its in-flight publishes in time.
    TimedOut,
}

impl Handovers {
    /// Returns whether `op` may be proposed now. If `op` replaces a live partition leader, the
    /// first call queues a request for that leader to pause publishes.
    pub(super) fn prepare(
        &mut self,
        now: Mono,
        timing: &Timing,
        image: &Image,
        op: &Op,
    ) -> Readiness {
        let Some((partition, leader, leader_epoch)) = replaced_leader(image, op) else {
            return Readiness::Ready;
        };
        if self.is_postponed(now, image, op) {
            return Readiness::Waiting;
        }
        if !image.is_alive(leader) {
            return Readiness::Ready;
        }
        let known = self
            .requested
            .get_mut(&partition)
            .filter(|known| known.leader_epoch == leader_epoch);
        let Some(requested) = known else {
            self.requested.insert(
                partition,
                Requested {
                    leader_epoch,
                    at: now,
                    needed_at: now,
                    idle: false,
                },
            );
            self.unsent
                .entry(leader)
                .or_default()
                .push((partition, leader_epoch));
            return Readiness::Waiting;
        };
        requested.needed_at = now;
        match requested.idle {
            _ if now >= requested.at + timing.pause_response => Readiness::TimedOut,
            true => Readiness::Ready,
            false => Readiness::Waiting,
        }
    }

    /// Postpones planned changes of the partition's leader until the time `until`. A leader that
    /// fails is still replaced.
    pub(super) fn postpone(&mut self, partition: TopicPartition, until: Mono) {
        self.postponed.insert(partition, until);
    }

    pub(super) fn is_postponed(&self, now: Mono, image: &Image, op: &Op) -> bool {
        let until =
            replaced_leader(image, op).and_then(|(partition, ..)| self.postponed.get(&partition));
        until.is_some_and(|until| now < *until)
    }

    /// Returns the operations in `ops` that may be proposed now. A leader change is included even
    /// if the current leader failed to pause publishes in time. Use this method for an
    /// administrator's changes, which a stuck leader must not block.
    pub(super) fn due(
        &mut self,
        now: Mono,
        timing: &Timing,
        image: &Image,
        mut ops: Vec<Op>,
    ) -> Vec<Op> {
        ops.retain(|op| self.prepare(now, timing, image, op) != Readiness::Waiting);
        ops
    }

    /// Returns the unsent pause requests, grouped by the partition leader that must receive them.
    /// Also discards expired pause requests that no pending leader change needs.
    pub(super) fn take_unsent(&mut self, now: Mono, timing: &Timing) -> ByLeader {
        // Keep an expired pause request while a pending change still needs it. If expired requests
        // were sent again instead, the partitions of one change might never all be ready at the
        // same time.
        self.requested
            .retain(|_, requested| now < requested.at + timing.pause || requested.needed_at == now);
        self.postponed.retain(|_, until| now < *until);
        std::mem::take(&mut self.unsent)
    }

    /// Records a leader's response to a pause request.
    pub(super) fn paused(&mut self, pause: &Pause) {
        for (partition, leader_epoch) in &pause.partitions {
            if let Some(requested) = self.requested.get_mut(partition) {
                // Accept only the response to the current pause request. A pause that the leader
                // began for an earlier request may already have ended.
                requested.idle |=
                    (requested.at, requested.leader_epoch) == (pause.sequence, *leader_epoch);
            }
        }
    }
}

/// If `op` ends a partition's current leader epoch, returns the partition, its current leader and
/// that epoch.
pub(super) fn replaced_leader(
    image: &Image,
    op: &Op,
) -> Option<(TopicPartition, BrokerId, LeaderEpoch)> {
    let Op::SetPartition {
        partition,
        entry: next,
    } = op
    else {
        return None;
    };
    let entry = image.partition(*partition)?;
    let leader = entry
        .leader
        .filter(|_| (next.leader, next.leader_epoch) != (entry.leader, entry.leader_epoch))?;
    Some((*partition, leader, entry.leader_epoch))
}
