//! Planned changes of a partition's leader: the leader stops accepting publishes and commits those in flight first.
//!
//! A leader that is replaced cannot tell its waiting publishers whether their records are stored. After a pause there are
//! none. Pauses are not persisted and no safety rule depends on them: a lost message costs only time.

use super::Action;
use super::image::{Image, Op};
use super::machine::Control;
use super::state::Role;
use super::timing::Timing;
use crate::Mono;
use crate::ids::{BrokerId, LeaderEpoch, TopicPartition};
use crate::wire::internal::{Message, Pause};
use std::collections::BTreeMap;

/// Brokers that support this feature level understand PAUSE. Older ones would drop the messages that are sent with it.
const PAUSE_LEVEL: u16 = 8;

/// The pauses that the controller has requested.
#[derive(Debug, Default)]
pub(super) struct Handovers {
    requested: BTreeMap<TopicPartition, Requested>,
    unsent: BTreeMap<BrokerId, Vec<(TopicPartition, LeaderEpoch)>>,
}

#[derive(Debug)]
struct Requested {
    leader_epoch: LeaderEpoch,
    at: Mono,
    /// When a change last depended on it.
    needed_at: Mono,
    /// The leader has reported that no publish is in flight.
    idle: bool,
}

/// Whether an operation may be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// It interrupts no publish, or nothing can be done to prevent that.
    Ready,
    /// The leader has not responded yet.
    Waiting,
    /// The leader did not commit its publishes in time.
    TimedOut,
}

impl Handovers {
    /// Returns whether `op` may be proposed. If it replaces a live leader, the first call requests a pause.
    pub(super) fn prepare(&mut self, now: Mono, timing: &Timing, image: &Image, op: &Op) -> Readiness {
        let Some((partition, leader, leader_epoch)) = replaced_leader(image, op) else {
            return Readiness::Ready;
        };
        let pauses = image.brokers.get(&leader).is_some_and(|broker| broker.versions.1 >= PAUSE_LEVEL);
        if !pauses || !image.is_alive(leader) {
            return Readiness::Ready;
        }
        let known = self.requested.get_mut(&partition).filter(|known| known.leader_epoch == leader_epoch);
        let Some(requested) = known else {
            self.requested
                .insert(partition, Requested { leader_epoch, at: now, needed_at: now, idle: false });
            self.unsent.entry(leader).or_default().push((partition, leader_epoch));
            return Readiness::Waiting;
        };
        requested.needed_at = now;
        match requested.idle {
            _ if now >= requested.at + timing.pause_response => Readiness::TimedOut,
            true => Readiness::Ready,
            false => Readiness::Waiting,
        }
    }

    /// Returns those of `ops` that need not wait. For changes that an administrator asked for, which a stuck leader must not block.
    pub(super) fn due(&mut self, now: Mono, timing: &Timing, image: &Image, mut ops: Vec<Op>) -> Vec<Op> {
        ops.retain(|op| self.prepare(now, timing, image, op) != Readiness::Waiting);
        ops
    }
}

/// Returns the partition whose leader `op` replaces, with that leader and its epoch.
pub(super) fn replaced_leader(image: &Image, op: &Op) -> Option<(TopicPartition, BrokerId, LeaderEpoch)> {
    let Op::SetPartition { partition, entry: next } = op else { return None };
    let entry = image.partition(*partition)?;
    let leader = entry.leader.filter(|leader| next.leader != Some(*leader))?;
    Some((*partition, leader, entry.leader_epoch))
}

impl Control {
    /// Sends the new requests, and forgets those whose pauses have expired.
    pub(super) fn request_pauses(&mut self, now: Mono) {
        let Role::Leading(leading) = &mut self.election.role else { return };
        // One that is still needed is not repeated, or a change of several partitions might always wait for one of them.
        let kept =
            |requested: &Requested| now < requested.at + self.timing.pause || requested.needed_at == now;
        leading.handovers.requested.retain(|_, requested| kept(requested));
        let epoch = leading.epoch;
        for (leader, partitions) in std::mem::take(&mut leading.handovers.unsent) {
            let pause = Pause { controller: self.me, epoch, sequence: now, partitions };
            if leader == self.me {
                self.on_pause(pause);
            } else {
                self.send(leader, Message::Pause(pause));
            }
        }
    }

    pub(super) fn on_pause(&mut self, pause: Pause) {
        if pause.epoch >= self.hard.epoch {
            self.act(Action::Pause { pause, wait_ms: self.timing.pause_idle, lasts_ms: self.timing.pause });
        }
    }

    /// Reports to the controller which of the paused partitions are idle.
    pub(super) fn paused(&mut self, pause: Pause) {
        if pause.controller == self.me {
            self.on_paused(&pause);
        } else {
            self.send(pause.controller, Message::Paused(pause));
        }
    }

    pub(super) fn on_paused(&mut self, pause: &Pause) {
        let Role::Leading(leading) = &mut self.election.role else { return };
        if pause.epoch != leading.epoch {
            return;
        }
        for (partition, leader_epoch) in &pause.partitions {
            if let Some(requested) = leading.handovers.requested.get_mut(partition) {
                // The response to an earlier request is about a pause that may have ended.
                requested.idle |= (requested.at, requested.leader_epoch) == (pause.sequence, *leader_epoch);
            }
        }
        leading.review = true;
    }
}
