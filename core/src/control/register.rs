//! Consensus on the metadata: a register that holds the newest image and has one proposer per
//! epoch.
//!
//! The winner of an election adopts the newest image that any voter in its majority had accepted.
//! It proposes a successor of that image in its own epoch. This first proposal of the epoch is
//! called the barrier. The winner becomes controller only once the barrier is committed. The winner
//! never treats the adopted image as committed under its old epoch and version.
//!
//! At most one proposal is in flight, and requests that arrive meanwhile are merged into the next
//! proposal. Sources: CASPaxos, Viewstamped Replication (view change with the newest state).

use super::draft::Draft;
use super::image::{Image, Op};
use super::machine::Control;
use super::rebalance::BalanceMode;
use super::state::{BrokerSession, ImageId, Leading, PastChange, Proposal, Role};
use super::{Action, CommittedChange, Event, Refusal, Ticket};
use crate::Mono;
use crate::ids::{At, BrokerId, ClusterId, ControllerEpoch, StorageId, TopicId, Voter};
use crate::limits::IMAGE_DELTAS_MAX;
use crate::peer::messages::{ImageBody, Message};
use crate::rules::Weakening;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Control {
    /// Creates a new cluster. Called once all initial voters have voted for this broker and
    /// reported empty volumes.
    pub(super) fn found(&mut self, now: Mono, voters: BTreeMap<BrokerId, StorageId>) {
        let cluster_id = ClusterId(self.unique());
        let image = Image::genesis(cluster_id, self.hard.epoch, voters.clone());
        let image = if self.config.identity {
            image.with_identity()
        } else {
            image
        };
        let image = Arc::new(if self.balance_mode == BalanceMode::Auto {
            image.with_balancing()
        } else {
            image
        });
        let adopted = Arc::new(Image {
            at: At::default(),
            ..Image::clone(&image)
        });
        let granted = voters.into_keys().map(|id| (id, At::default())).collect();
        self.enter_office(now, adopted, granted);
        self.hard.cluster_id = Some(cluster_id);
        self.send_proposal(now, image, Vec::new(), Vec::new(), Vec::new());
    }

    /// Starts this broker's term after it has won the election. The broker adopts `best`, the
    /// newest image among the voters that elected it, and proposes the first image of its own
    /// epoch. That proposal is called the barrier. The broker acts as controller only once the
    /// barrier is committed.
    pub(super) fn begin_leading(
        &mut self,
        now: Mono,
        best: Arc<Image>,
        granted: &BTreeMap<BrokerId, At>,
    ) {
        let predecessor = self
            .election
            .predecessor()
            .filter(|id| *id != self.me && !granted.contains_key(id));
        self.enter_office(now, best.clone(), granted.clone());
        if self.config.rules.without(Weakening::NoBarrier) {
            // Only tests reach this branch. They show why a new controller must first commit an
            // image of its own epoch (the barrier). This branch skips that step. It proposes the
            // adopted image `best` under its old epoch and version, and that image will count as
            // committed.
            return self.send_proposal(now, best, Vec::new(), Vec::new(), Vec::new());
        }
        let at = At {
            epoch: self.hard.epoch,
            version: best.at.version + 1,
        };
        let mut draft = Draft::new(best, at);
        if let Some(silent) = predecessor.filter(|id| draft.image().is_alive(*id)) {
            self.fence_all(&mut draft, &BTreeSet::from([silent]));
        }
        self.propose(now, draft, Vec::new(), Vec::new());
    }

    pub(super) fn enter_office(
        &mut self,
        now: Mono,
        adopted: Arc<Image>,
        granted: BTreeMap<BrokerId, At>,
    ) {
        let mut leading = Leading::new(now, self.hard.epoch, adopted, granted.clone());
        for id in self.everybody() {
            let voted = granted.contains_key(&id);
            leading.sessions.insert(id, BrokerSession::new(now, voted));
        }
        self.election.controller = Some(self.me);
        self.election.role = Role::Leading(Box::new(leading));
    }

    /// Proposes a new image to the voters. The new image is the current image with the operations
    /// of `draft` applied.
    pub(super) fn propose(
        &mut self,
        now: Mono,
        draft: Draft,
        replies: Vec<(Ticket, TopicId, bool)>,
        events: Vec<Event>,
    ) {
        let Role::Leading(leading) = &self.election.role else {
            return;
        };
        let at = draft.at();
        let ops = draft.into_ops();
        let image = leading
            .current
            .apply(&ops, at)
            .expect("drafted operations fit the image they were made from");
        self.send_proposal(now, Arc::new(image), ops, replies, events);
    }

    /// Accepts a proposal locally, and then sends it to the other voters.
    pub(super) fn send_proposal(
        &mut self,
        now: Mono,
        image: Arc<Image>,
        ops: Vec<Op>,
        replies: Vec<(Ticket, TopicId, bool)>,
        events: Vec<Event>,
    ) {
        let own = BTreeMap::from([(self.me, self.hard.storage_id)]);
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        // If the new image drops tombstones of deleted topics, send it in full instead of as a
        // delta. A delta is a list of operations, and no operation removes a tombstone.
        let forgets = image.tombstones.len() < leading.current.tombstones.len();
        let base = if forgets {
            At::default()
        } else {
            leading.current.at
        };
        let voters: Vec<_> = image.voters.keys().copied().collect();
        leading.inflight = Some(Proposal {
            proposed_at: now,
            image: image.clone(),
            base,
            ops,
            accepted_by: own,
            replies,
            events,
        });
        self.hard.accepted = Some(image.clone());
        self.persist();
        if self.config.rules.without(Weakening::ApplyUncommitted) {
            self.apply(image);
        }
        for voter in voters {
            self.send_accept(voter, false);
        }
        self.try_commit(now);
    }

    fn send_accept(&mut self, to: BrokerId, full: bool) {
        let Role::Leading(leading) = &self.election.role else {
            return;
        };
        let Some(proposal) = &leading.inflight else {
            return;
        };
        let Some(expect_storage) = proposal.image.voters.get(&to).copied() else {
            return;
        };
        if to == self.me || proposal.accepted_by.contains_key(&to) {
            return;
        }
        let holds_base = leading
            .accepted
            .get(&to)
            .is_none_or(|at| *at == proposal.base);
        let founding = proposal.base == At::default() || proposal.image.at == proposal.base;
        let body = if full || founding || !holds_base {
            ImageBody::Full(proposal.image.clone())
        } else {
            ImageBody::Delta {
                base: proposal.base,
                ops: proposal.ops.clone(),
            }
        };
        let at = proposal.image.at;
        let hash = proposal.image.hash;
        let expect_start = proposal.image.start_of(Voter {
            id: to,
            storage_id: expect_storage,
        });
        self.send(
            to,
            Message::Accept {
                epoch: self.hard.epoch,
                at,
                hash,
                body,
                expect_storage,
                expect_start,
            },
        );
    }

    /// Repeats the proposal to voters that have not accepted it yet.
    pub(super) fn resend_accepts(&mut self) {
        let Role::Leading(leading) = &self.election.role else {
            return;
        };
        let Some(proposal) = &leading.inflight else {
            return;
        };
        for voter in proposal.image.voters.keys().copied().collect::<Vec<_>>() {
            self.send_accept(voter, false);
        }
    }

    fn try_commit(&mut self, now: Mono) {
        let classic = self.config.rules.without(Weakening::NoMajority);
        let Role::Leading(leading) = &self.election.role else {
            return;
        };
        let Some(proposal) = &leading.inflight else {
            return;
        };
        let votes = |(id, storage): &(&BrokerId, &StorageId)| {
            self.votes_in(&proposal.image, **id, **storage)
        };
        let accepted = proposal.accepted_by.iter().filter(votes).count();
        if accepted * 2 > proposal.image.voters.len() || classic {
            self.commit(now);
        }
    }

    fn commit(&mut self, now: Mono) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        let Some(proposal) = leading.inflight.take() else {
            return;
        };
        let image = proposal.image.clone();
        leading.current = image.clone();
        leading.review = true;
        let first = !leading.ready;
        leading.ready = true;
        if proposal.base != At::default() && proposal.base != image.at {
            let link = PastChange {
                base: proposal.base,
                to: (image.at, image.hash),
                ops: proposal.ops,
            };
            leading.history.push_back(link);
        } else {
            leading.history.clear();
        }
        if leading.history.len() > IMAGE_DELTAS_MAX {
            leading.history.pop_front();
        }
        for (id, storage) in &proposal.accepted_by {
            if image.is_voter(*id, *storage) {
                leading.accepted.insert(*id, image.at);
            }
        }
        self.hard.committed = self.hard.committed.max(image.at);
        self.counters.images_committed += 1;
        self.apply(image.clone());
        if first {
            self.take_office(now, image.at);
        }
        for event in proposal.events {
            self.event(event);
        }
        for (ticket, topic, changed) in proposal.replies {
            let result = Ok(CommittedChange {
                at: image.at,
                topic,
                changed,
            });
            self.act(Action::Reply { ticket, result });
        }
        self.announce_commit(now, &proposal.accepted_by, proposal.base);
    }

    fn take_office(&mut self, now: Mono, at: At) {
        let epoch = self.hard.epoch;
        self.counters.elections_won += 1;
        if let Some(began) = self.election.began.take() {
            self.counters.last_election_ms = now.saturating_sub(began);
        }
        self.election.remember(self.me, epoch);
        self.event(Event::ControllerElected {
            broker: self.me,
            epoch,
        });
        for peer in self.everybody() {
            self.send(
                peer,
                Message::Coordinator {
                    epoch,
                    committed: at,
                },
            );
        }
    }

    /// Announces the newly committed image to all brokers. Also sends the change itself to the
    /// brokers that have not accepted the proposal, because they lack the image.
    fn announce_commit(
        &mut self,
        now: Mono,
        accepted_by: &BTreeMap<BrokerId, StorageId>,
        base: At,
    ) {
        let Role::Leading(leading) = &self.election.role else {
            return;
        };
        let others = leading
            .sessions
            .iter()
            .filter(|(id, _)| !accepted_by.contains_key(id));
        let follow: Vec<_> = others
            .filter(|(_, session)| session.applied == base)
            .map(|(id, _)| *id)
            .collect();
        for id in follow {
            self.send_committed(now, id);
        }
        self.send_heartbeats(now);
    }

    /// Updates a broker whose applied image is behind the committed one. Sends deltas if it lacks
    /// only a few changes, and otherwise the full image.
    pub(super) fn send_committed(&mut self, now: Mono, to: BrokerId) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        let Some(session) = leading.sessions.get_mut(&to) else {
            return;
        };
        let newest = leading.current.clone();
        let lately = session
            .sent
            .is_some_and(|(at, when)| at == newest.at && now < when + self.timing.heartbeat);
        if !leading.ready || session.applied >= newest.at || lately {
            return;
        }
        session.sent = Some((newest.at, now));
        let first = leading
            .history
            .iter()
            .position(|link| link.base == session.applied);
        let lacking: Vec<_> = first.map_or_else(Vec::new, |first| {
            leading.history.range(first..).cloned().collect()
        });
        let epoch = leading.epoch;
        if lacking.is_empty() {
            let at = newest.at;
            let hash = newest.hash;
            self.send(
                to,
                Message::Committed {
                    epoch,
                    at,
                    hash,
                    body: ImageBody::Full(newest),
                },
            );
        }
        for link in lacking {
            let (at, hash) = link.to;
            let body = ImageBody::Delta {
                base: link.base,
                ops: link.ops,
            };
            self.send(
                to,
                Message::Committed {
                    epoch,
                    at,
                    hash,
                    body,
                },
            );
        }
    }

    /// Steps down as controller. A successor may still commit the proposal that was in flight.
    pub(super) fn resign(&mut self, reason: &str) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        let epoch = leading.epoch;
        let inflight = leading
            .inflight
            .take()
            .map(|proposal| proposal.replies)
            .unwrap_or_default();
        let queued = std::mem::take(&mut leading.commands);
        self.election.role = Role::Follower;
        self.election.controller = None;
        for (ticket, _, _) in inflight {
            self.act(Action::Reply {
                ticket,
                result: Err(Refusal::Unknown),
            });
        }
        for (ticket, _) in queued {
            self.act(Action::Reply {
                ticket,
                result: Err(Refusal::NotController { controller: None }),
            });
        }
        self.event(Event::ControllerResigned {
            broker: self.me,
            epoch,
            reason: reason.to_owned(),
        });
    }

    pub(super) fn on_need_full(&mut self, from: BrokerId, epoch: ControllerEpoch, at: At) {
        let Role::Leading(leading) = &self.election.role else {
            return;
        };
        let proposed = leading
            .inflight
            .as_ref()
            .is_some_and(|proposal| proposal.image.at == at);
        if epoch == leading.epoch && proposed {
            self.send_accept(from, true);
        }
    }

    /// Handles a FENCED message, which reports that a voter has moved on to a higher epoch. If this
    /// broker is a candidate or the controller in a lower epoch, it steps down.
    pub(super) fn on_fenced(&mut self, now: Mono, epoch: ControllerEpoch) {
        self.see_epoch(epoch);
        if epoch > self.hard.epoch
            && matches!(self.election.role, Role::Claiming(_) | Role::Leading(_))
        {
            let wait = self.election_wait();
            self.withdraw(now, wait);
        }
    }

    /// Returns the image that a message describes. The message contains either the full image, or a
    /// delta from a base image. Returns `None` if this broker lacks the base image, or if the
    /// resulting image fails validation.
    fn build(&self, place: ImageId, body: ImageBody) -> Option<Arc<Image>> {
        let image = match body {
            ImageBody::Full(image) => image,
            ImageBody::Delta { base, ops } => {
                let held = [&self.hard.accepted, &self.applied];
                let base = held.into_iter().flatten().find(|image| image.at == base)?;
                Arc::new(base.apply(&ops, place.0).ok()?)
            }
        };
        let ours = self
            .hard
            .cluster_id
            .is_none_or(|mine| mine == image.cluster_id);
        (ours && image.at == place.0 && image.hash == place.1 && self.reads(&image))
            .then_some(image)
    }

    pub(super) fn on_accept(
        &mut self,
        now: Mono,
        proposer: Voter,
        epoch: ControllerEpoch,
        place: ImageId,
        body: ImageBody,
    ) {
        let at = place.0;
        let from = proposer.id;
        if epoch < self.hard.epoch && !self.config.rules.without(Weakening::NoEpochFence) {
            return self.send(
                from,
                Message::Fenced {
                    epoch: self.hard.epoch,
                },
            );
        }
        if at.epoch != epoch && !self.config.rules.without(Weakening::NoBarrier) {
            return;
        }
        // The sender is the controller of this epoch. End this broker's own candidacy in the epoch,
        // if any, and record the sender as the epoch's controller.
        let claiming = matches!(self.election.role, Role::Claiming(_)) && epoch == self.hard.epoch;
        let mut news = false;
        if !(claiming
            && self
                .config
                .rules
                .without(Weakening::CandidateSurvivesAccept))
        {
            news = self.adopt_epoch(proposer, epoch);
            self.follow(now, from, epoch);
        }
        let held = self.accepted_at();
        if at > held {
            let Some(image) = self.build(place, body) else {
                if news {
                    self.persist();
                }
                return self.send(from, Message::NeedFull { epoch, at });
            };
            // A controller has only one proposal in flight at a time. A new proposal in the same
            // epoch therefore proves that the previously accepted image was committed, so apply
            // that image.
            if held.epoch == epoch
                && let Some(before) = self.hard.accepted.clone()
            {
                self.apply(before);
            }
            self.accept(image);
        } else if news {
            self.persist();
        }
        let held = self.accepted_at();
        if at <= held && (held.epoch == epoch || self.config.rules.without(Weakening::NoBarrier)) {
            let storage_id = self.hard.storage_id;
            self.send(
                from,
                Message::Accepted {
                    epoch,
                    at,
                    storage_id,
                },
            );
        }
        if self.config.rules.without(Weakening::ApplyUncommitted)
            && let Some(image) = self.hard.accepted.clone()
        {
            self.apply(image);
        }
    }

    /// Accepts an image and persists it.
    fn accept(&mut self, image: Arc<Image>) {
        self.hard.cluster_id = Some(image.cluster_id);
        self.hard.accepted = Some(image);
        self.persist();
    }

    pub(super) fn on_accepted(
        &mut self,
        now: Mono,
        from: BrokerId,
        epoch: ControllerEpoch,
        at: At,
        storage: StorageId,
    ) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        if epoch != leading.epoch {
            return;
        }
        let newest = leading.accepted.entry(from).or_default();
        *newest = at.max(*newest);
        if let Some(proposal) = leading
            .inflight
            .as_mut()
            .filter(|proposal| proposal.image.at == at)
        {
            proposal.accepted_by.insert(from, storage);
            self.try_commit(now);
        }
    }

    pub(super) fn on_committed(
        &mut self,
        now: Mono,
        controller: Voter,
        epoch: ControllerEpoch,
        place: ImageId,
        body: ImageBody,
    ) {
        let from = controller.id;
        if epoch < self.hard.epoch {
            return self.send(
                from,
                Message::Fenced {
                    epoch: self.hard.epoch,
                },
            );
        }
        if place.0 <= self.applied_at() {
            return;
        }
        let Some(image) = self.build(place, body) else {
            return;
        };
        let mine = image
            .brokers
            .get(&self.me)
            .is_some_and(|entry| entry.storage_id == self.hard.storage_id)
            || image.is_voter(self.me, self.hard.storage_id);
        if self.hard.cluster_id.is_none() && !mine {
            return;
        }
        let news = self.adopt_epoch(controller, epoch);
        self.follow(now, from, epoch);
        if image.at > self.accepted_at() {
            self.hard.committed = self.hard.committed.max(image.at);
            self.accept(image.clone());
        } else if news {
            self.persist();
        }
        self.apply(image);
        self.acknowledge(now);
    }

    /// Applies the image that this broker has accepted, if that image is now known to be committed.
    /// `committed` is the epoch and version of the controller's newest committed image.
    pub(super) fn learn_committed(&mut self, committed: At) {
        let shown = |image: &&Arc<Image>| {
            image.at.epoch == committed.epoch && image.at.version <= committed.version
        };
        if let Some(image) = self.hard.accepted.as_ref().filter(shown).cloned() {
            self.apply(image);
        }
    }
}
