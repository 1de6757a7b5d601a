//! Sessions, which track the processes that belong to the cluster and which of them are alive.
//!
//! A HEARTBEAT renews the controller's lease, the period in which the receiving broker supports no
//! other candidate. The broker's acknowledgment renews its session at the controller.
//!
//! A heartbeat's sequence number is its send time on the controller's clock, and the acknowledgment
//! echoes that number. The session is renewed from that time, because a late acknowledgment does
//! not prove that the broker is still alive.

use super::change::Outlived;
use super::image::{BrokerState, Image};
use super::machine::{Control, Stop};
use super::state::{BrokerSession, Leading, Role};
use super::timing::Timing;
use super::{Action, Command, Refusal, Ticket};
use crate::Mono;
use crate::ids::{At, BrokerId, ControllerEpoch, RunId, StorageId, Voter};
use crate::limits::INBOX_MAX;
use crate::peer::messages::{AlterIsr, Message, Registration};
use crate::rules::Weakening;

impl Leading {
    /// Extends the sessions of all brokers after the controller's process was suspended. The
    /// controller could not receive heartbeat acknowledgments meanwhile, so the brokers need extra
    /// time to respond.
    pub(super) fn bear_with_all(&mut self, now: Mono, timing: &Timing) {
        let earliest = (now + timing.grace).saturating_sub(timing.lease);
        for session in self.sessions.values_mut() {
            session.last_ack = session.last_ack.max(earliest);
            session.heard = session.heard.map(|heard| heard.max(earliest));
        }
    }

    /// Returns which live brokers have answered a heartbeat since which others were fenced.
    pub(super) fn outlived(&self, image: &Image) -> Outlived {
        let mut outlived = Outlived::new();
        for (fenced_id, fenced) in self.sessions.iter().filter(|(id, _)| !image.is_alive(**id)) {
            for (live_id, live) in self.sessions.iter().filter(|(id, _)| image.is_alive(**id)) {
                // After a restart of either, they may have to compare their logs (R7).
                let has_restarted = live.admitted.max(fenced.admitted) >= fenced.since;
                if live.answered >= fenced.since && !has_restarted {
                    outlived.insert((*live_id, *fenced_id));
                }
            }
        }
        outlived
    }

    /// Returns whether a proposal is overdue, although another voter responds and could lead.
    fn is_stuck(&self, now: Mono, timing: &Timing) -> bool {
        let proposal = self.inflight.as_ref();
        let is_overdue = proposal.is_some_and(|it| now >= it.proposed_at + timing.session);
        let could_lead =
            |it: &BrokerSession| it.can_lead && it.heard.is_some() && it.alive(now, timing);
        is_overdue && self.sessions.values().any(could_lead)
    }

    pub(super) fn refused(&mut self, now: Mono, peer: BrokerId, timing: &Timing) {
        let Some(session) = self.sessions.get_mut(&peer) else {
            return;
        };
        match session.first_refusal {
            None => session.first_refusal = Some(now),
            Some(first) => session.gone |= now >= first + timing.refusals,
        }
        self.review |= session.gone;
    }
}

impl Control {
    pub(super) fn leading_deadline(&self, leading: &Leading) -> Mono {
        let alive = |(id, session): &(&BrokerId, &super::session::BrokerSession)| {
            leading.current.is_alive(**id) && !session.gone
        };
        let sessions = leading.sessions.iter().filter(alive);
        let expiry = sessions
            .map(|(_, session)| session.last_ack + self.timing.session)
            .min();
        leading.next_heartbeat.min(expiry.unwrap_or(Mono::MAX))
    }

    pub(super) fn tick_leading(&mut self, now: Mono) {
        let classic = self.config.rules.without(Weakening::NoMajority);
        let is_fit = self.is_fit() || self.config.rules.without(Weakening::StuckControllerStays);
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        leading.review = true;
        let image = match &leading.inflight {
            Some(proposal) => proposal.image.clone(),
            None => leading.current.clone(),
        };
        let lease = self.timing.lease;
        let heard = |id: &BrokerId| {
            let session = leading.sessions.get(id);
            *id == self.me
                || session
                    .and_then(|session| session.heard)
                    .is_some_and(|at| now < at + lease)
        };
        let hearing = image.voters.keys().filter(|id| heard(id)).count();
        if hearing * 2 <= image.voters.len() && !classic {
            self.resign("no majority of the voters responds");
            self.back_off(now);
            let wait = self.election_wait();
            return self.withdraw(now, wait);
        }

        // A handover needs a commit first. If heartbeats arrive and images do not, the heartbeats
        // would keep the others from ever electing a successor.
        if !is_fit && leading.is_stuck(now, &self.timing) {
            self.resign("its proposal is not committed in time");
            let wait = self.election_wait();
            return self.withdraw(now, wait);
        }

        if now >= leading.next_heartbeat {
            leading.next_heartbeat = now + self.timing.heartbeat;
            self.resend_accepts();
            self.send_heartbeats(now);
            self.hand_over(now);
        }
    }

    pub(super) fn send_heartbeats(&mut self, now: Mono) {
        for peer in self.everybody() {
            if let Role::Leading(leading) = &mut self.election.role {
                leading
                    .sessions
                    .entry(peer)
                    .or_insert_with(|| BrokerSession::new(now, false));
            }
            self.send_heartbeat(now, peer);
        }
    }

    fn send_heartbeat(&mut self, now: Mono, to: BrokerId) {
        let epoch = self.hard.epoch;
        let committed = self.hard.committed;
        self.send(
            to,
            Message::Heartbeat {
                epoch,
                sequence: now,
                committed,
            },
        );
    }

    /// Hands over the controller role if this process is stopping or unhealthy. The successor is
    /// the eligible voter with the highest id. With `preempt`, a healthy controller also hands over
    /// to any voter that has a higher id and has been running for a while.
    fn hand_over(&mut self, now: Mono) {
        let is_fit = self.is_fit();
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        let cleared = leading
            .current
            .brokers
            .get(&self.me)
            .is_none_or(|own| own.state == BrokerState::Fenced);
        let leaving = self.stop.is_some() && cleared;
        let wanted = leaving || !is_fit;
        if !(wanted || self.config.preempt)
            || !leading.ready
            || leading.inflight.is_some()
            || now < leading.next_handover
        {
            return;
        }
        let eligible = leading.current.voters.keys().rev().find(|id| {
            let session = leading.sessions.get(id);
            session.is_some_and(|session| {
                session.can_lead
                    && session.heard.is_some()
                    && !session.gone
                    && session.applied == leading.current.at
                    && (wanted || (**id > self.me && now >= session.since + self.timing.preempt))
            })
        });
        if let Some(to) = eligible.copied().filter(|id| *id != self.me) {
            leading.next_handover = now
                + if wanted {
                    self.timing.heartbeat
                } else {
                    self.timing.preempt
                };
            self.send(
                to,
                Message::Handover {
                    epoch: self.hard.epoch,
                },
            );
        }
    }

    /// Acknowledges the last HEARTBEAT message from the controller. The same heartbeat may be
    /// acknowledged more than once.
    pub(super) fn acknowledge(&mut self, now: Mono) {
        let Some(to) = self.election.controller.filter(|id| *id != self.me) else {
            return;
        };
        let ack = Message::HeartbeatAck {
            epoch: self.hard.epoch,
            sequence: self.last_sequence,
            broker_epoch: self.registered_as.unwrap_or_default(),
            run_id: self.config.run_id,
            applied: self.applied_at(),
            can_lead: self.can_lead(now),
            stopping: self.stop.is_some(),
            storage_ok: self.healthy,
            needs_level: self.needs_level,
        };
        self.send(to, ack);
    }

    pub(super) fn on_heartbeat(
        &mut self,
        now: Mono,
        controller: Voter,
        epoch: ControllerEpoch,
        sequence: u64,
        committed: At,
    ) {
        let from = controller.id;
        if epoch < self.hard.epoch && !self.config.rules.without(Weakening::ObeyStaleCoordinator) {
            return self.send(
                from,
                Message::Fenced {
                    epoch: self.hard.epoch,
                },
            );
        }
        self.counters.heartbeats_received += 1;
        if self.adopt_epoch(controller, epoch) {
            self.persist();
        }
        self.follow(now, from, epoch);
        self.last_sequence = sequence;
        self.learn_committed(committed);
        self.acknowledge(now);
        if !self.is_registered() {
            self.send(from, Message::Register(self.registration()));
        }
    }

    pub(super) fn on_register_refused(&mut self, run_id: RunId, reason: String) {
        if run_id == self.config.run_id {
            self.halt(reason);
        }
    }

    /// Returns whether a process could vote for the newest proposal. A voter on an old copy of its
    /// volume answers heartbeats too, but must not keep a controller in office that cannot commit.
    fn could_accept(&self, leading: &Leading, voter: Voter, run_id: RunId) -> bool {
        let pending = leading.registrations.get(&voter.id);
        let proposal = leading.inflight.as_ref();
        let is_old_copy = pending
            .is_some_and(|it| it.run_id == run_id && self.is_old_copy(voter, it.start()))
            || proposal.is_some_and(|it| it.image.is_rolled_back(voter.id, voter.storage_id));

        self.votes_in(&leading.current, voter.id, voter.storage_id)
            && (!is_old_copy
                || self
                    .config
                    .rules
                    .without(Weakening::OldCopiesKeepController))
    }

    pub(super) fn on_ack(
        &mut self,
        now: Mono,
        from: BrokerId,
        storage: StorageId,
        message: &Message,
    ) {
        let Message::HeartbeatAck {
            epoch,
            sequence,
            run_id,
            applied,
            can_lead,
            stopping,
            storage_ok,
            needs_level,
            ..
        } = message
        else {
            return;
        };
        let votes = match &self.election.role {
            Role::Leading(leading) if leading.epoch == *epoch => {
                let voter = Voter {
                    id: from,
                    storage_id: storage,
                };
                self.could_accept(leading, voter, *run_id)
            }
            _ => return,
        };
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        let session = leading
            .sessions
            .entry(from)
            .or_insert_with(|| BrokerSession::new(now, false));
        let asked = (*sequence).min(now);
        if votes {
            session.heard = Some(session.heard.map_or(asked, |heard| heard.max(asked)));
        }
        if leading.current.registered(from, *run_id).is_some() {
            session.answered = session.answered.max(asked);
            if asked >= session.last_ack {
                session.last_ack = asked;
                // `first_refusal` records when the broker refused a connection, which suggests that
                // its process has exited. Clear it only if the acknowledged heartbeat was sent
                // after that refusal. A response to an earlier heartbeat does not prove that the
                // process is still running.
                if session.first_refusal.is_none_or(|at| asked >= at) {
                    session.first_refusal = None;
                    session.gone = false;
                }
                session.stopping = *stopping;
                session.storage_ok = *storage_ok;
                session.needs_level = *needs_level;
                session.can_lead = *can_lead;
            }
        } else if asked > session.admitted {
            // The response is from an unregistered process. Record it as a possible successor only
            // if the heartbeat was sent after the current process registered. A response to an
            // earlier heartbeat comes from a previous process, which must not replace the current
            // one.
            let since = session
                .newcomer
                .filter(|(run, _, _)| run == run_id)
                .map_or(asked, |(_, since, _)| since);
            session.newcomer = Some((*run_id, since, asked));
        }
        session.applied = session.applied.max(*applied);
        let lags = session.applied < leading.current.at;
        leading.review = true;
        if lags {
            self.send_committed(now, from);
        }
    }

    pub(super) fn on_register(&mut self, now: Mono, from: BrokerId, registration: Registration) {
        let id = registration.id;
        match &mut self.election.role {
            Role::Leading(leading) => {
                // The controller registers a process only after that process has acknowledged a
                // heartbeat. The registration request may have been delayed, so it does not prove
                // that the process is alive.
                let session = leading
                    .sessions
                    .entry(id)
                    .or_insert_with(|| BrokerSession::new(now, false));
                let fresh = session
                    .newcomer
                    .is_none_or(|(run, _, _)| run != registration.run_id);
                if leading
                    .current
                    .registered(id, registration.run_id)
                    .is_none()
                {
                    leading.registrations.insert(id, registration);
                    leading.review = true;
                    if fresh {
                        self.send_heartbeat(now, id);
                    }
                }
            }
            Role::Follower | Role::Probing(_) | Role::Yielding { .. } | Role::Claiming(_) => {
                let heard = self
                    .election
                    .controller
                    .filter(|_| self.hears_controller(now));
                if let Some(controller) = heard.filter(|to| from == id && *to != id) {
                    self.send(controller, Message::Register(registration));
                }
            }
        }
    }

    pub(super) fn route_alter_isr(&mut self, now: Mono, request: AlterIsr) {
        if matches!(self.election.role, Role::Leading(_)) {
            self.queue_alter_isr(request);
        } else if let Some(to) = self
            .election
            .controller
            .filter(|_| self.hears_controller(now))
        {
            self.send(to, Message::AlterIsr(request));
        }
    }

    pub(super) fn queue_alter_isr(&mut self, request: AlterIsr) {
        if let Role::Leading(leading) = &mut self.election.role
            && leading.current.partition(request.partition).is_some()
        {
            leading.alters.insert(request.partition, request);
        }
    }

    pub(super) fn propose_command(&mut self, ticket: Ticket, command: Command) {
        let refusal = match &mut self.election.role {
            Role::Leading(leading) if leading.commands.len() < INBOX_MAX => {
                leading.commands.push_back((ticket, command));
                return;
            }
            Role::Leading(_) => Refusal::Overloaded,
            Role::Follower | Role::Probing(_) | Role::Yielding { .. } | Role::Claiming(_) => {
                Refusal::NotController {
                    controller: self.election.controller,
                }
            }
        };
        self.act(Action::Reply {
            ticket,
            result: Err(refusal),
        });
    }

    pub(super) fn need_level(&mut self, level: u16) {
        if level <= self.needs_level {
            return;
        }
        self.needs_level = level;
        if let Role::Leading(leading) = &mut self.election.role {
            leading.review = true;
        }
    }

    pub(super) fn storage_changed(&mut self, now: Mono, healthy: bool) {
        if self.healthy != healthy {
            self.healthy = healthy;
            self.gossip.own.disk_full = !healthy;
            self.acknowledge(now);
            if let Role::Leading(leading) = &mut self.election.role {
                leading.review = true;
            }
        }
    }

    pub(super) fn stop_requested(&mut self, now: Mono) {
        if self.stop.is_none() {
            self.stop = Some(Stop {
                until: now + self.timing.stop,
                done: false,
            });
            self.acknowledge(now);
            if let Role::Leading(leading) = &mut self.election.role {
                leading.review = true;
            }
        }
    }

    /// Advances a requested shutdown. Emits `Action::Stopped` once this broker is fenced, and so
    /// leads no partition, and is no longer needed as the controller. Also emits it when the
    /// shutdown's deadline passes.
    pub(super) fn progress_stop(&mut self, now: Mono) {
        let Some(stop) = self.stop.as_ref().filter(|stop| !stop.done) else {
            return;
        };
        let cleared = self.applied.as_ref().is_none_or(|image| {
            let own = image.registered(self.me, self.config.run_id);
            own.is_none_or(|own| own.state == BrokerState::Fenced)
        });
        let passed = match &self.election.role {
            Role::Leading(leading) => {
                let alone = leading.ready && leading.current.voters.keys().all(|id| *id == self.me);
                alone && leading.inflight.is_none()
            }
            Role::Follower | Role::Probing(_) | Role::Yielding { .. } | Role::Claiming(_) => {
                self.hears_controller(now) || self.hard.accepted.is_none()
            }
        };
        let over = now >= stop.until;
        if over || (cleared && passed) {
            self.stop = Some(Stop {
                until: now,
                done: true,
            });
            self.act(Action::Stopped);
        } else if cleared && !passed {
            self.hand_over(now);
        }
    }
}
