//! The controller's main step. It turns the brokers' heartbeat responses and the queued requests
//! into the next proposal, which is a new image for the voters to accept.

use super::draft::Draft;
use super::handover::replaced_leader;
use super::image::{BrokerState, Op};
use super::machine::{Control, too_new};
use super::state::{BrokerSession, Role};
use super::{
    Action, Command, Event, Ticket, drain, elect, forget, losses, moves, policy, rebalance,
    successors, voters,
};
use crate::Mono;
use crate::ids::{At, BrokerId, RunId, TopicId};
use crate::peer::messages::Message;
use crate::rules::Weakening;
use std::collections::BTreeSet;

/// A preferred replica gets its partition's leadership back only if its broker's metadata lags by
/// at most this many versions. A healthy broker lags only by the few commits that are in flight.
const VERSIONS_BEHIND_MAX: u64 = 8;

/// The brokers that need an action from the controller, grouped by the state of their sessions.
#[derive(Default)]
struct SessionReview {
    timed_out: BTreeSet<BrokerId>,
    stopping: BTreeSet<BrokerId>,
    /// Stopping brokers that give up their leaderships, but are not fenced yet.
    lingering: BTreeSet<BrokerId>,
    /// Fenced brokers that respond again and whose metadata is recent enough for them to be
    /// unfenced.
    returned: BTreeSet<BrokerId>,
    storage_failed: BTreeSet<BrokerId>,
    /// Processes that do not support the cluster's feature level.
    outdated: Vec<Rejection>,
}

/// A broker process that the controller does not allow to join the cluster, and the reason.
struct Rejection {
    broker: BrokerId,
    run_id: RunId,
    reason: String,
}

impl Control {
    /// Proposes the next image to the voters, if there is anything to propose. Returns whether the
    /// proposal was committed immediately.
    pub(super) fn pump(&mut self, now: Mono) -> bool {
        let Role::Leading(leading) = &mut self.election.role else {
            return false;
        };

        // Only one proposal is in flight at a time. Work that arrives meanwhile is included in the
        // next proposal.
        let has_work = leading.review || !leading.alters.is_empty() || !leading.commands.is_empty();
        if !leading.ready || leading.inflight.is_some() || !has_work {
            return false;
        }
        leading.review = false;

        let at = At {
            epoch: leading.epoch,
            version: leading.current.at.version + 1,
        };
        let mut draft = Draft::new(leading.current.clone(), at);
        let mut events = Vec::new();

        // Each step sees the image with the changes of the steps before it.
        self.review_sessions(now, &mut draft, &mut events);
        self.admit_processes(now, &mut draft);
        self.change_isrs(&mut draft);
        self.replace_declined(now, &mut draft);
        let replies = self.run_commands(now, &mut draft);
        self.reconcile(now, &mut draft);
        self.rebalance(now, &mut draft);
        self.return_leaders(now, &mut draft);
        self.request_pauses(now);

        if draft.is_empty() && replies.is_empty() {
            return self.forget_deleted(now);
        }
        self.propose(now, draft, replies, events);
        matches!(&self.election.role, Role::Leading(leading) if leading.inflight.is_none())
    }

    /// Fences (marks as unavailable) the brokers that have timed out or are stopping, and unfences
    /// the brokers that respond again. Also moves partition leaderships away from brokers whose
    /// storage has failed.
    fn review_sessions(&mut self, now: Mono, draft: &mut Draft, events: &mut Vec<Event>) {
        let review = self.classify_sessions(now, draft);
        self.reject_processes(review.outdated);

        // For each broker that is being fenced, remember which image fences it. The broker is
        // unfenced only after it has applied that image.
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        for id in review.timed_out.iter().chain(&review.stopping) {
            if let Some(session) = leading.sessions.get_mut(id) {
                session.must_apply = draft.at();
                session.since = now;
            }
        }

        self.counters.failures_detected +=
            u64::try_from(review.timed_out.len()).expect("a cluster has few brokers");
        for &broker in &review.timed_out {
            events.push(Event::BrokerSilent { broker });
        }

        let mut gone = review.timed_out;
        gone.extend(review.stopping);
        self.fence_all(draft, &gone);
        if !gone.is_empty() {
            // Partitions with one replica left commit nothing until its broker has responded.
            self.send_heartbeats(now);
        }
        for id in review.returned {
            let op = policy::unfence(draft.image(), id);
            draft.extend(op.into_iter().collect());
        }

        let Role::Leading(leading) = &self.election.role else {
            return;
        };
        let unfit = &review.storage_failed | &review.lingering;
        let mut moves = policy::evacuate(draft.image(), &unfit, self.config.rules);
        moves.retain(|op| !leading.handovers.is_postponed(now, draft.image(), op));
        draft.extend(moves);
    }

    /// Updates the brokers' sessions, and groups the brokers by the action that the controller must
    /// take, such as fencing or unfencing.
    fn classify_sessions(&mut self, now: Mono, draft: &Draft) -> SessionReview {
        let mut review = SessionReview::default();
        let level = draft.image().feature_level;
        let Role::Leading(leading) = &mut self.election.role else {
            return review;
        };
        let (mut has_lingered, mut has_staying) = (false, false);

        for (id, entry) in &draft.image().brokers {
            let is_me = *id == self.me;
            let session = leading
                .sessions
                .entry(*id)
                .or_insert_with(|| BrokerSession::new(now, false));
            // The controller sends itself no heartbeats, so it fills in its own session.
            if is_me {
                session.last_ack = now;
                session.answered = now;
                session.gone = false;
                session.applied = self
                    .applied
                    .as_ref()
                    .map_or_else(At::default, |image| image.at);
                session.stopping = self.stop.is_some();
                session.storage_ok = self.healthy;
            }

            let is_fenced = entry.state == BrokerState::Fenced;
            let is_alive = session.alive(now, &self.timing);
            let responds = is_me || (is_alive && session.applied > At::default());
            let supports_level = (entry.versions.0..=entry.versions.1).contains(&level)
                || self.config.rules.without(Weakening::AnyFeatureLevel);
            let has_caught_up = session.applied >= session.must_apply.max(leading.barrier)
                && session.applied.version >= entry.broker_epoch.0
                && (!is_me || entry.run_id == self.config.run_id);

            let since = session.stopping_since.unwrap_or(now);
            session.stopping_since = session.stopping.then_some(since);
            has_staying |= !is_fenced && is_alive && !session.stopping;

            if !is_fenced && !is_alive {
                review.timed_out.insert(*id);
            } else if !is_fenced && session.stopping {
                review.stopping.insert(*id);
                has_lingered |= now >= since + self.timing.linger;
            } else if is_fenced && responds && !supports_level {
                // The controller raised the cluster's feature level while this broker was down, and
                // the broker does not support the new level.
                review.outdated.push(Rejection {
                    broker: *id,
                    run_id: entry.run_id,
                    reason: too_new(level, entry.versions),
                });
            } else if is_fenced && responds && has_caught_up && !session.stopping {
                review.returned.insert(*id);
            }
            if !session.storage_ok {
                review.storage_failed.insert(*id);
            }

            let is_degraded = !session.storage_ok || self.health.is_handicapped(*id);
            if is_fenced || session.stopping || is_degraded || !is_alive {
                session.unfit_at = now;
            }
        }

        // Brokers that stop together must be fenced together, which keeps all of them in their ISRs.
        // Otherwise only those that stopped last could serve after a restart.
        if has_staying && !has_lingered && !self.config.rules.without(Weakening::FencedOneByOne) {
            review.lingering = std::mem::take(&mut review.stopping);
        }
        review
    }

    pub(super) fn fence_all(&self, draft: &mut Draft, gone: &BTreeSet<BrokerId>) {
        if !gone.is_empty() {
            let ops = policy::fence(draft.image(), gone, self.config.rules);
            draft.extend(ops);
        }
    }

    /// Registers the broker processes that have requested to join the cluster, or rejects them.
    fn admit_processes(&mut self, now: Mono, draft: &mut Draft) {
        let own = self.registration();
        let me = self.me;
        let timing = self.timing;
        let rules = self.config.rules;
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        leading.registrations.insert(me, own);

        let mut rejections = Vec::new();
        for (id, request) in std::mem::take(&mut leading.registrations) {
            let image = draft.image();
            if image.registered(id, request.run_id).is_some() {
                continue;
            }

            // Register the new process of another broker only while that process responds to
            // heartbeats. The controller's own process is exempt from this check.
            let session = leading
                .sessions
                .entry(id)
                .or_insert_with(|| BrokerSession::new(now, false));
            let responding_since = match session.newcomer {
                Some((run_id, since, last))
                    if run_id == request.run_id && now < last + timing.session =>
                {
                    since
                }
                _ if id == me => now,
                _ => continue,
            };

            let (oldest, newest) = request.versions;
            if !(oldest..=newest).contains(&image.feature_level)
                && !rules.without(Weakening::AnyFeatureLevel)
            {
                rejections.push(Rejection {
                    broker: id,
                    run_id: request.run_id,
                    reason: too_new(image.feature_level, request.versions),
                });
                continue;
            }

            let known = image.brokers.get(&id);
            let is_successor = known.is_none_or(|known| {
                known.storage_id == request.storage_id && request.boot > known.boot
            });
            let is_id_in_use = known.is_some_and(|known| known.state != BrokerState::Fenced)
                && session.alive(now, &timing);
            if !is_successor && is_id_in_use && id != me {
                // Two processes have the same broker id. Keep the registered process and reject the
                // new one. Wait for two session timeouts first, because the registered process may
                // have died and its session may not have expired yet. A suspension of the
                // controller extends that session, so only an answer proves that both run.
                let both_run = session.answered >= responding_since + timing.session;
                if both_run && now >= responding_since + 2 * timing.session {
                    let reason = format!(
                        "another running process is broker {id}; give this broker its own id"
                    );
                    rejections.push(Rejection {
                        broker: id,
                        run_id: request.run_id,
                        reason,
                    });
                } else {
                    leading.registrations.insert(id, request);
                }
                continue;
            }

            session.admit(now, draft.at());
            let ops = policy::register(draft.image(), &request, draft.at().version, rules);
            draft.extend(ops);
        }

        self.reject_processes(rejections);
    }

    fn reject_processes(&mut self, rejections: Vec<Rejection>) {
        for rejection in rejections {
            let message = Message::RegisterRefused {
                run_id: rejection.run_id,
                reason: rejection.reason,
            };
            self.send(rejection.broker, message);
        }
    }

    fn change_isrs(&mut self, draft: &mut Draft) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        for request in std::mem::take(&mut leading.alters).into_values() {
            let op = policy::alter_isr(draft.image(), &request, self.config.rules);
            let op = op.map(|op| losses::record(op, &request, draft.at().version));
            draft.extend(op.into_iter().collect());
        }
    }

    /// Adds the queued admin requests to the draft (the next image), and rejects the invalid ones
    /// at once. Returns the replies to send once the draft is committed. Each has the request's
    /// ticket, its topic, and whether it changed anything.
    fn run_commands(&mut self, now: Mono, draft: &mut Draft) -> Vec<(Ticket, TopicId, bool)> {
        let Role::Leading(leading) = &mut self.election.role else {
            return Vec::new();
        };

        let mut replies = Vec::new();
        let mut refusals = Vec::new();
        let mut load = None;
        while let Some((ticket, command)) = leading.commands.pop_front() {
            let decided = if let Command::ForgetBroker { broker } = command {
                let founders = self.genesis.as_deref().unwrap_or_default();
                let may_vote = [founders, self.listed_voters.as_slice()].concat();
                forget::forget(draft.image(), broker, &may_vote, self.config.rules)
            } else {
                policy::command_after(draft.image(), &command, &mut load)
            };
            let mut change = match decided {
                Ok(change) => change,
                Err(refusal) => {
                    refusals.push(Action::Reply {
                        ticket,
                        result: Err(refusal),
                    });
                    continue;
                }
            };

            rebalance::pins::record(draft.image(), &command, &mut change);
            if self.config.rules.without(Weakening::EarlierExpiryForgotten) {
                let is_kept = |op: &Op| !matches!(op, Op::SetTombstonesExpired { .. });
                change.ops.retain(is_kept);
            }

            let op_count = change.ops.len();
            let ops = leading
                .handovers
                .due(now, &self.timing, draft.image(), change.ops);
            if ops.len() < op_count {
                // This request changes leaders, and some of the current leaders have not paused
                // their partitions yet. A request is committed as a whole, so put it back in the
                // queue. Requests are also committed in order, so later requests wait behind it.
                leading.commands.push_front((ticket, command));
                break;
            }

            // Keep the balancer from undoing a requested leader change right away.
            for op in &ops {
                if let Some((partition, _, _)) = replaced_leader(draft.image(), op) {
                    leading.balance.hold(now, &self.timing, partition);
                }
            }

            // Even a request that changes nothing gets its reply only after a commit. The commit
            // proves that no newer controller has been elected and changed the metadata in the
            // meantime.
            replies.push((ticket, change.topic, op_count > 0));
            draft.extend(ops);
        }

        for refusal in refusals {
            self.act(refusal);
        }
        replies
    }

    /// Makes automatic repairs: elects leaders for leaderless partitions, maintains the internal
    /// topics, and makes brokers voters again after their volumes were replaced.
    fn reconcile(&mut self, now: Mono, draft: &mut Draft) {
        self.reconcile_partitions(now, draft);
        self.reconcile_voters_and_level(now, draft);
    }

    fn reconcile_partitions(&mut self, now: Mono, draft: &mut Draft) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        let timing = &self.timing;
        let rules = self.config.rules;

        let mut avoid = BTreeSet::new();
        let mut lost = BTreeSet::new();
        for (id, session) in &leading.sessions {
            if session.stopping || !session.storage_ok {
                avoid.insert(*id);
            }
            if now >= session.last_ack + timing.abandon {
                lost.insert(*id);
            }
        }
        let image = draft.image();
        let settled = now >= leading.since + timing.settle
            || image.voters.keys().all(|id| image.is_alive(*id));

        // Skip the scan of the partitions if its inputs are the same as last time. The scan is
        // expensive because it visits every partition, and this function runs after every
        // heartbeat.
        let inputs = (
            leading.current.at,
            avoid,
            lost,
            settled,
            leading.outlived(image),
        );
        if draft.is_empty() && leading.scanned.as_ref() == Some(&inputs) {
            return;
        }
        let (_, avoid, lost, _, outlived) = &inputs;
        draft.extend(policy::drop_outlived(draft.image(), outlived));

        leading.awaiting.retain(|at, alive| {
            successors::too_few_to_compare(draft.image(), *at).as_ref() == Some(alive)
        });
        let awaiting = leading.awaiting.keys().copied().collect();
        let repairs = policy::reconcile(draft.image(), avoid, &awaiting, settled, rules);
        draft.extend(repairs);
        draft.extend(elect::by_setting(draft.image(), lost));

        // The following changes may replace a running leader. Such a change is postponed until that
        // leader has paused publishes to the partition. `is_quiet` stays false while any change is
        // pending, so that the partition scan runs again.
        let finished = moves::finish(draft.image(), avoid, rules);
        let mut is_quiet = finished.is_empty();
        draft.extend(leading.handovers.due(now, timing, draft.image(), finished));

        let drained = drain::step(draft.image(), rules);
        is_quiet &= drained.is_empty();
        draft.extend(leading.handovers.due(now, timing, draft.image(), drained));

        if !rules.without(Weakening::HandicappedLeads) {
            let relieved = successors::relieve(draft.image(), &self.health, avoid);
            is_quiet &= relieved.is_empty();
            draft.extend(leading.handovers.due(now, timing, draft.image(), relieved));
        }

        leading.scanned = (is_quiet && draft.is_empty()).then_some(inputs);
    }

    /// Gives a vote to the intended voters that are new or whose volumes were replaced. Also raises
    /// the cluster's feature level if a broker has requested a higher level.
    fn reconcile_voters_and_level(&self, now: Mono, draft: &mut Draft) {
        let Role::Leading(leading) = &self.election.role else {
            return;
        };
        let timing = &self.timing;

        // The brokers that have the newest image, and have been running for at least `wait`.
        let stable_for = |wait: Mono| -> BTreeSet<BrokerId> {
            let stable = leading.sessions.iter().filter(|(_, session)| {
                session.alive(now, timing)
                    && session.applied == leading.current.at
                    && now >= session.since + wait
            });
            stable.map(|(id, _)| *id).collect()
        };

        let founders = self.genesis.as_deref().unwrap_or_default();
        let ready = stable_for(self.vote_wait_ms.unwrap_or(timing.replace));
        let is_ready = |id: BrokerId| ready.contains(&id);
        let intended = voters::intended(draft.image(), founders, &self.listed_voters, is_ready);
        let op = voters::restore(draft.image(), self.me, &ready, &intended);
        draft.extend(op.into_iter().collect());

        let requested = leading.sessions.values().map(|session| session.needs_level);
        let needed = requested.max().unwrap_or_default().max(self.needs_level);
        let levels = (self.config.versions.1, needed);
        let has_waited = self.releases_are_stable(now, draft.image(), timing.raise);
        let op = voters::raise_level(
            draft.image(),
            &stable_for(if has_waited { 0 } else { timing.raise }),
            &stable_for(0),
            levels,
        );
        draft.extend(op.into_iter().collect());
    }

    /// Starts a rebalance when the set of brokers changes. Starts the next partition moves of a
    /// running rebalance once all brokers have been healthy for a while.
    fn rebalance(&mut self, now: Mono, draft: &mut Draft) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        draft.extend(rebalance::follow_members(draft.image(), self.balance_mode));

        let image = draft.image();
        let is_steady = |id| {
            let session = leading.sessions.get(id);
            session.is_some_and(|session| now >= session.unfit_at + self.timing.steady)
        };
        // Ignore brokers that are down here, because `rebalance::step` checks for them itself.
        let steady = image
            .balancing
            .members
            .iter()
            .all(|(id, _)| is_steady(id) || !image.is_alive(*id));

        // Skip `rebalance::step` if nothing has changed. This function runs after every heartbeat,
        // and each step visits every partition.
        if !image.balancing.is_running() || !steady || leading.balance.rebalanced == Some(image.at)
        {
            return;
        }

        let ops = rebalance::step(image, self.config.rules);
        leading.balance.rebalanced = (ops.is_empty() && draft.is_empty()).then_some(image.at);
        for op in &ops {
            if let Op::SetPartition { partition, .. } = op {
                leading.balance.release(*partition);
            }
        }
        draft.extend(ops);
    }

    /// Moves the leadership of partitions back to their preferred replicas, once the brokers of
    /// those replicas have been healthy for a while.
    fn return_leaders(&mut self, now: Mono, draft: &mut Draft) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        let timing = &self.timing;
        let wait = if draft.image().balancing.is_running() {
            timing.steady
        } else {
            timing.stable
        };

        // Do not return leadership to a broker whose metadata lags, because it would be slow to
        // learn that it is the leader.
        let is_current = |session: &BrokerSession| {
            session.applied.version + VERSIONS_BEHIND_MAX >= draft.at().version
        };
        let stable = leading
            .sessions
            .iter()
            .filter(|(_, session)| now >= session.unfit_at + wait && is_current(session))
            .map(|(id, _)| *id)
            .collect();

        let ops = leading
            .balance
            .step(now, timing, draft.image(), &stable, &mut leading.handovers);
        draft.extend(ops);
    }
}
