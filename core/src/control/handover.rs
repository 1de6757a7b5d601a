//! Planned changes of a partition's leader. The leader first pauses: it stops accepting publishes
//! and commits those in flight.
//!
//! Without the pause, a replaced leader could not report to waiting publishers whether their
//! records were stored. After a pause, no publishers are waiting. Pauses are not persisted and no
//! safety rule depends on them, so a lost message only costs time.

use super::image::{Image, Op};
use super::timing::Timing;
use crate::Mono;
use crate::ids::{BrokerId, LeaderEpoch, TopicPartition};
use crate::peer::messages::Pause;
use std::collections::BTreeMap;

type ByLeader = BTreeMap<BrokerId, Vec<(TopicPartition, LeaderEpoch)>>;

/// The pauses that the controller has requested.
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
    /// When a change last depended on this pause.
    needed_at: Mono,
    /// The leader has reported that no publish is in flight.
    idle: bool,
}

/// Whether an operation may be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The operation interrupts no publish, or the interruption cannot be avoided.
    Ready,
    /// The leader has not responded yet.
    Waiting,
    /// The leader did not commit its publishes in time.
    TimedOut,
}

impl Handovers {
    /// Returns whether `op` may be proposed. If it replaces a live leader, the first call requests
    /// a pause.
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

    /// Keeps a partition's leader in place for a while, unless that leader fails.
    pub(super) fn postpone(&mut self, partition: TopicPartition, until: Mono) {
        self.postponed.insert(partition, until);
    }

    pub(super) fn is_postponed(&self, now: Mono, image: &Image, op: &Op) -> bool {
        let until =
            replaced_leader(image, op).and_then(|(partition, ..)| self.postponed.get(&partition));
        until.is_some_and(|until| now < *until)
    }

    /// Returns the operations in `ops` that are ready or have timed out. Use it for changes that an
    /// administrator requested, which a stuck leader must not block.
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

    /// Returns the new requests by leader, and forgets those whose pauses have expired.
    pub(super) fn take_unsent(&mut self, now: Mono, timing: &Timing) -> ByLeader {
        // Keep a request that is still needed, instead of letting it expire and sending it again.
        // Otherwise a change that involves several partitions might never find them all paused at
        // the same time.
        self.requested
            .retain(|_, requested| now < requested.at + timing.pause || requested.needed_at == now);
        self.postponed.retain(|_, until| now < *until);
        std::mem::take(&mut self.unsent)
    }

    /// Records a leader's response to a pause request.
    pub(super) fn paused(&mut self, pause: &Pause) {
        for (partition, leader_epoch) in &pause.partitions {
            if let Some(requested) = self.requested.get_mut(partition) {
                // Ignore responses to earlier requests, because those pauses may have ended.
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
