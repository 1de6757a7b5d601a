//! Elects the controller with the Bully algorithm (Garcia-Molina 1982). In addition to Bully's
//! rules, a candidate needs the votes of a majority, and voters persist their votes.
//!
//! The ELECTION message also serves as a pre-vote: no broker becomes a candidate for a new epoch
//! while a majority is still in contact with a controller.
//!
//! Each broker keeps two timestamps. `lease` is when it last received a HEARTBEAT or ACCEPT
//! message, and shows whether a controller is alive. `timer` determines when the next election
//! starts, and is reset whenever that election is postponed. With a single timestamp, voters could
//! keep reporting to each other that a dead controller is alive (KAFKA-17641).

use super::Event;
use super::image::Image;
use super::machine::{Control, founders};
use super::state::Role;
use crate::Mono;
use crate::ids::{At, BrokerId, ControllerEpoch, Start, StorageId, Voter};
use crate::rules::Weakening;

impl Control {
    /// Returns whether this broker may create a new cluster. That requires that its volume is
    /// empty, and that its configured list of founders (initial voters) includes this broker.
    pub(super) fn may_found(&self) -> bool {
        let empty = self.hard.accepted.is_none() && self.hard.cluster_id.is_none();
        empty
            && self
                .genesis
                .as_ref()
                .is_some_and(|list| list.contains(&self.me))
    }

    /// Returns whether this broker is eligible to be a candidate for controller.
    pub(super) fn may_stand(&self) -> bool {
        if self.is_known_old_copy && self.registered_as.is_none() {
            return false;
        }
        self.stop.is_none() && (self.is_voter() || self.may_found())
    }

    fn is_voter(&self) -> bool {
        self.hard
            .accepted
            .as_ref()
            .is_some_and(|image| self.votes_in(image, self.me, self.hard.storage_id))
    }

    /// Returns whether the broker `id`, running on the volume `storage_id`, is a voter according to
    /// `image`.
    pub(super) fn votes_in(&self, image: &Image, id: BrokerId, storage_id: StorageId) -> bool {
        image.is_voter(id, storage_id)
            || (self.config.rules.without(Weakening::AmnesiacVoter)
                && image.voters.contains_key(&id))
    }

    pub(super) fn can_lead(&self, now: Mono) -> bool {
        let heard = |(at, heard): (Mono, bool)| heard || now > at + 2 * self.timing.elect;
        self.may_stand() && self.is_fit() && self.election.last_probe.is_none_or(heard)
    }

    /// Returns the ids of the other voters. If this broker has no image yet, returns the other
    /// founders (the initial voters from the configuration) instead.
    pub(super) fn rivals(&self) -> Vec<BrokerId> {
        let ids: Vec<_> = match &self.hard.accepted {
            Some(image) => image.voters.keys().copied().collect(),
            None => self.genesis.clone().unwrap_or_default(),
        };
        ids.into_iter().filter(|id| *id != self.me).collect()
    }

    fn higher(&self) -> Mono {
        self.rivals()
            .iter()
            .filter(|id| **id > self.me)
            .map(|_| 1)
            .sum()
    }

    /// Returns how long this broker waits before it starts an election. A voter with failed or slow
    /// storage waits longer, so that a healthy voter starts the election first.
    pub(super) fn election_wait(&self) -> Mono {
        let weak = if self.is_fit() { 0 } else { self.timing.elect };
        self.timing.elect + self.timing.rank * self.higher() + weak
    }

    /// Sets how long a newly started broker waits before its first election. The wait is zero if
    /// the broker may create a new cluster or is the only voter. Otherwise the wait is short.
    pub(super) fn first_wait(&mut self, now: Mono) {
        self.election.timer = now;
        let alone = self.rivals().is_empty();
        self.election.wait = if alone || self.may_found() {
            0
        } else {
            self.timing.rank * (1 + self.higher())
        };
    }

    /// Returns whether this broker has recently heard from a controller. Only direct contact
    /// counts, not reports from other brokers.
    pub(super) fn hears_controller(&self, now: Mono) -> bool {
        let heard = self.election.controller.is_some() && !self.election.refused;
        matches!(self.election.role, Role::Leading(_))
            || (heard && now < self.election.lease + self.timing.elect)
    }

    pub(super) fn see_epoch(&mut self, epoch: ControllerEpoch) {
        self.seen_epoch = self.seen_epoch.max(epoch);
    }

    pub(super) fn election_deadline(&self) -> Mono {
        match &self.election.role {
            Role::Follower => {
                let poke = if self.election.poked {
                    Mono::MAX
                } else {
                    self.election.lease + self.timing.poke
                };
                let stand = if self.may_stand() {
                    self.election.timer + self.election.wait
                } else {
                    Mono::MAX
                };
                poke.min(stand)
            }
            Role::Probing(probe) => probe.until,
            Role::Yielding { until, .. } => *until,
            Role::Claiming(claim) => claim.until.min(claim.resend),
            Role::Leading(leading) => self.leading_deadline(leading),
        }
    }

    pub(super) fn tick_role(&mut self, now: Mono) {
        match &mut self.election.role {
            Role::Follower => {
                if !self.election.poked && now >= self.election.lease + self.timing.poke {
                    self.election.poked = true;
                    self.acknowledge(now);
                }
                if self.may_stand() && now >= self.election.timer + self.election.wait {
                    self.probe(now);
                }
            }
            Role::Probing(_) => self.end_probe(now),
            Role::Yielding { to, until } if now >= *until => {
                // This broker yielded to a broker with a higher id, which has not won in time. Skip
                // that broker for a while, so that it cannot block the election.
                let to = *to;
                self.election.skip.insert(to, now + self.timing.skip);
                self.probe(now);
            }
            Role::Yielding { .. } => {}
            Role::Claiming(claim) if now >= claim.until => {
                self.back_off(now);
                let wait = self.jitter(self.timing.rank, 2 * self.timing.rank);
                self.withdraw(now, wait);
            }
            Role::Claiming(claim) if now >= claim.resend => {
                claim.resend = Mono::MAX;
                claim.awaited = At::default();
                self.send_claims();
                self.try_win(now);
            }
            Role::Claiming(_) => {}
            Role::Leading(_) => self.tick_leading(now),
        }
    }

    /// Extends the timers after this process was paused, so that it does not mistake its own pause
    /// for a controller failure.
    pub(super) fn resumed_late(&mut self, now: Mono) {
        match &mut self.election.role {
            Role::Follower => {
                self.election.timer = self
                    .election
                    .timer
                    .max(now.saturating_sub(self.timing.grace));
                self.election.wait = self.election_wait();
            }
            Role::Leading(leading) => leading.bear_with_all(now, &self.timing),
            Role::Probing(probe) => probe.until = now + self.timing.grace,
            Role::Yielding { until, .. } => *until = now + self.timing.grace,
            Role::Claiming(claim) => claim.until = claim.until.max(now + self.timing.grace),
        }
    }

    /// Makes this broker a follower, and postpones its next election by at least `wait`. Does not
    /// change `lease`, the time at which it last heard from a controller.
    pub(super) fn withdraw(&mut self, now: Mono, wait: Mono) {
        if matches!(self.election.role, Role::Leading(_)) {
            self.resign("another epoch began");
        }
        self.election.role = Role::Follower;
        self.election.timer = now;
        self.election.wait = wait;
    }

    /// Follows the controller that sent a HEARTBEAT or an image. The caller has checked its epoch.
    pub(super) fn follow(&mut self, now: Mono, from: BrokerId, epoch: ControllerEpoch) {
        let wait = self.election_wait();
        self.withdraw(now, wait);
        self.election.controller = Some(from);
        self.election.refused = false;
        self.election.lease = now;
        self.election.poked = false;
        self.election.began = None;
        self.election.skip.remove(&from);
        if self.election.followed != Some((from, epoch)) {
            let other = self.election.followed.is_none_or(|(id, _)| id != from);
            self.counters.controller_changes += u64::from(other);
            self.election.followed = Some((from, epoch));
            self.event(Event::ControllerElected {
                broker: from,
                epoch,
            });
        }
    }

    /// Returns this broker's identity as a voter: its id and current volume.
    pub(super) fn voter(&self) -> Voter {
        Voter {
            id: self.me,
            storage_id: self.hard.storage_id,
        }
    }

    /// Returns whether this broker may vote for `candidate` in the current epoch. It may if it has
    /// not voted yet, or has voted for this same candidate.
    pub(super) fn promised_to(&self, candidate: Voter) -> bool {
        let any_volume = self.config.rules.without(Weakening::PromiseNamesBroker);
        self.hard
            .voted_for
            .is_none_or(|to| to == candidate || (any_volume && to.id == candidate.id))
    }

    /// Returns this process's boot count and run id.
    pub(super) fn start(&self) -> Start {
        Start {
            boot: self.hard.boot,
            run_id: self.config.run_id,
        }
    }

    /// Returns `false` if this broker's volume was restored from an older copy. `known` is the
    /// latest start on this volume that another broker has recorded. The volume is an older copy if
    /// this process's start is neither `known` nor a later start.
    pub(super) fn is_whole(&self, known: Option<Start>) -> bool {
        known.is_none_or(|known| self.start().follows(known))
            || self.config.rules.without(Weakening::OldCopyTrusted)
    }

    /// Returns whether the broker `of` runs on a volume that was restored from an older copy. It
    /// does if `start` is neither the start that this broker's image records for it, nor a later
    /// one.
    pub(super) fn is_old_copy(&self, of: Voter, start: Start) -> bool {
        let known = self
            .hard
            .accepted
            .as_ref()
            .and_then(|image| image.start_of(of));
        known.is_some_and(|known| !start.follows(known))
            && !self.config.rules.without(Weakening::OldCopyTrusted)
    }

    /// Returns the voters that are known to run on old copies of their volumes, if this broker has had
    /// no controller since its start.
    pub fn old_copies_without_controller(&self) -> Vec<BrokerId> {
        let old_copies = self.old_copies.iter().copied();
        old_copies
            .filter(|_| self.registered_as.is_none())
            .collect()
    }

    /// Accepts `from` as the controller of `epoch`. Returns whether the durable state changed and
    /// must be persisted.
    ///
    /// `epoch` must not be lower than this broker's epoch. If the two are equal, the caller must
    /// have checked that `from` is that epoch's legitimate controller.
    pub(super) fn adopt_epoch(&mut self, from: Voter, epoch: ControllerEpoch) -> bool {
        self.see_epoch(epoch);
        let news = epoch > self.hard.epoch
            || (epoch == self.hard.epoch && self.hard.voted_for != Some(from));
        if news {
            self.hard.epoch = epoch;
            self.hard.voted_for = Some(from);
        }
        news
    }

    pub(super) fn unreachable(&mut self, now: Mono, peer: BrokerId) {
        if peer == self.me {
            return;
        }
        if self.election.controller == Some(peer) && !self.election.refused {
            self.election.refused = true;
            if matches!(self.election.role, Role::Follower) {
                self.election.timer = now;
                self.election.wait = self.timing.rank / 3 * self.higher();
            }
        }
        match &mut self.election.role {
            Role::Probing(probe) => {
                probe.refused.insert(peer);
                self.end_probe(now);
            }
            Role::Yielding { to, .. } if *to == peer => {
                self.election.skip.insert(peer, now + self.timing.skip);
                self.probe(now);
            }
            Role::Leading(leading) => leading.refused(now, peer, &self.timing),
            Role::Follower | Role::Yielding { .. } | Role::Claiming(_) => {}
        }
    }

    pub(super) fn learn_founders(&mut self, now: Mono, list: Vec<BrokerId>) {
        if self.config.genesis.is_none() {
            self.listed_voters.clone_from(&list);
        }

        if self.genesis.is_none() && !list.is_empty() {
            self.genesis = Some(founders(list));
            if matches!(self.election.role, Role::Follower) {
                self.first_wait(now);
            }
        }
    }
}
