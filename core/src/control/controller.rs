//! The controller's main step, which turns heartbeat responses and requests into the next proposal.

use super::draft::Draft;
use super::handover::replaced_leader;
use super::image::{BrokerState, Op};
use super::machine::Control;
use super::machine::too_new;
use super::state::{Role, Session};
use super::{
    Action, Command, Event, Ticket, drain, elect, forget, moves, policy, rebalance, successors,
    voters,
};
use crate::Mono;
use crate::ids::{At, BrokerId, RunId, TopicId};
use crate::rules::Weakening;
use crate::peer::messages::Message;
use std::collections::BTreeSet;

/// The maximum number of versions by which a broker's metadata may lag if leadership is to be
/// returned to that broker. A healthy broker lags only by the few commits that are in flight.
const VERSIONS_BEHIND_MAX: u64 = 8;

impl Control {
    /// Makes the controller's next proposal, if there is anything to propose. Returns whether it
    /// was committed immediately.
    pub(super) fn pump(&mut self, now: Mono) -> bool {
        let due = match &self.election.role {
            Role::Leading(leading) => {
                let wanted =
                    leading.review || !leading.alters.is_empty() || !leading.commands.is_empty();
                leading.ready && leading.inflight.is_none() && wanted
            }
            Role::Follower | Role::Probing(_) | Role::Yielding { .. } | Role::Claiming(_) => false,
        };
        if !due {
            return false;
        }
        let Role::Leading(leading) = &mut self.election.role else {
            return false;
        };
        leading.review = false;
        let at = At {
            epoch: leading.epoch,
            version: leading.current.at.version + 1,
        };
        let mut draft = Draft::new(leading.current.clone(), at);
        let mut events = Vec::new();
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

    /// Fences brokers that have timed out or are stopping, unfences brokers that have returned, and
    /// moves leaderships away from failed storage.
    fn review_sessions(&mut self, now: Mono, draft: &mut Draft, events: &mut Vec<Event>) {
        let (mut silent, mut leaving, mut back, mut broken) = (
            BTreeSet::new(),
            BTreeSet::new(),
            BTreeSet::new(),
            BTreeSet::new(),
        );
        let (level, mut outdated) = (draft.image().feature_level, Vec::new());
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        for (id, entry) in &draft.image().brokers {
            let own = *id == self.me;
            let reads = (entry.versions.0..=entry.versions.1).contains(&level)
                || self.config.rules.without(Weakening::AnyFeatureLevel);
            let session = leading
                .sessions
                .entry(*id)
                .or_insert_with(|| Session::new(now, false));
            if own {
                session.last_ack = now;
                session.gone = false;
                session.applied = self
                    .applied
                    .as_ref()
                    .map_or_else(At::default, |image| image.at);
                session.stopping = self.stop.is_some();
                session.storage_ok = self.healthy;
            }
            let fenced = entry.state == BrokerState::Fenced;
            let answers =
                own || (session.alive(now, &self.timing) && session.applied > At::default());
            let caught_up = session.applied >= session.must_apply.max(leading.barrier)
                && session.applied.version >= entry.broker_epoch.0
                && (!own || entry.run_id == self.config.run_id);
            if !fenced && !session.alive(now, &self.timing) {
                silent.insert(*id);
            } else if !fenced && session.stopping {
                leaving.insert(*id);
            } else if fenced && answers && !reads {
                // The broker does not support the current feature level. The controller raised the
                // level while this broker was down.
                outdated.push((*id, entry.run_id, too_new(level, entry.versions)));
            } else if fenced && answers && caught_up && !session.stopping {
                back.insert(*id);
            }
            if !session.storage_ok {
                broken.insert(*id);
            }
            let is_weak = !session.storage_ok || self.health.is_handicapped(*id);
            if fenced || session.stopping || is_weak || !session.alive(now, &self.timing) {
                session.unfit_at = now;
            }
        }
        self.refuse(outdated);
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        for id in silent.iter().chain(&leaving) {
            if let Some(session) = leading.sessions.get_mut(id) {
                session.must_apply = draft.at();
                session.since = now;
            }
        }
        self.counters.failures_detected +=
            u64::try_from(silent.len()).expect("a cluster has few brokers");
        events.extend(
            silent
                .iter()
                .map(|broker| Event::BrokerSilent { broker: *broker }),
        );
        silent.extend(leaving);
        self.fence_all(draft, &silent);
        for id in back {
            let op = policy::unfence(draft.image(), id);
            draft.extend(op.into_iter().collect());
        }
        let Role::Leading(leading) = &self.election.role else {
            return;
        };
        let mut moves = policy::evacuate(draft.image(), &broken, self.config.rules);
        moves.retain(|op| !leading.handovers.is_postponed(now, draft.image(), op));
        draft.extend(moves);
    }

    pub(super) fn fence_all(&self, draft: &mut Draft, gone: &BTreeSet<BrokerId>) {
        if !gone.is_empty() {
            let ops = policy::fence(draft.image(), gone, self.config.rules);
            draft.extend(ops);
        }
    }

    fn admit_processes(&mut self, now: Mono, draft: &mut Draft) {
        let own = self.registration();
        let (me, timing, rules) = (self.me, self.timing, self.config.rules);
        let mut refused = Vec::new();
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        leading.registrations.insert(me, own);
        for (id, wish) in std::mem::take(&mut leading.registrations) {
            let image = draft.image();
            if image.registered(id, wish.run_id).is_some() {
                continue;
            }
            let session = leading
                .sessions
                .entry(id)
                .or_insert_with(|| Session::new(now, false));
            let newcomer = session
                .newcomer
                .filter(|(run, _, last)| *run == wish.run_id && now < *last + timing.session);
            let Some(since) = newcomer
                .map(|(_, since, _)| since)
                .or((id == me).then_some(now))
            else {
                continue;
            };
            let (oldest, newest) = wish.versions;
            if !(oldest..=newest).contains(&image.feature_level)
                && !rules.without(Weakening::AnyFeatureLevel)
            {
                refused.push((id, wish.run_id, too_new(image.feature_level, wish.versions)));
                continue;
            }
            let known = image.brokers.get(&id);
            let successor = known
                .is_none_or(|known| known.storage_id == wish.storage_id && wish.boot > known.boot);
            let taken = known.is_some_and(|known| known.state != BrokerState::Fenced)
                && session.alive(now, &timing);
            if !successor && taken && id != me {
                // Two running processes have the same broker id. The registered one stays, and the
                // other is rejected.
                if now >= since + 2 * timing.session {
                    let reason = format!(
                        "another running process is broker {id}; give this broker its own id"
                    );
                    refused.push((id, wish.run_id, reason));
                } else {
                    leading.registrations.insert(id, wish);
                }
                continue;
            }
            session.admit(now, draft.at());
            let ops = policy::register(draft.image(), &wish, draft.at().version, rules);
            draft.extend(ops);
        }
        self.refuse(refused);
    }

    fn refuse(&mut self, processes: Vec<(BrokerId, RunId, String)>) {
        for (to, run_id, reason) in processes {
            self.send(to, Message::RegisterRefused { run_id, reason });
        }
    }

    fn change_isrs(&mut self, draft: &mut Draft) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        for request in std::mem::take(&mut leading.alters).into_values() {
            let op = policy::alter_isr(draft.image(), &request, self.config.rules);
            draft.extend(op.into_iter().collect());
        }
    }

    fn run_commands(&mut self, now: Mono, draft: &mut Draft) -> Vec<(Ticket, TopicId, bool)> {
        let Role::Leading(leading) = &mut self.election.role else {
            return Vec::new();
        };
        let (mut replies, mut refusals, mut load) = (Vec::new(), Vec::new(), None);
        while let Some((ticket, command)) = leading.commands.pop_front() {
            let decided = if let Command::ForgetBroker { broker } = command {
                let founders = self.genesis.as_deref().unwrap_or_default();
                forget::forget(draft.image(), broker, founders, self.config.rules)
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
            let count = change.ops.len();
            let ops = leading
                .handovers
                .due(now, &self.timing, draft.image(), change.ops);
            if ops.len() < count {
                // Requests are committed atomically and in order. So this request waits until all
                // the leaders that it replaces have paused their partitions, and later requests
                // wait behind it.
                leading.commands.push_front((ticket, command));
                break;
            }
            for (partition, _, _) in ops
                .iter()
                .filter_map(|op| replaced_leader(draft.image(), op))
            {
                leading.balance.hold(now, &self.timing, partition);
            }
            // Even a request that changes nothing waits for a commit, because an undetected newer
            // controller may have changed the state.
            replies.push((ticket, change.topic, count > 0));
            draft.extend(ops);
        }
        refusals.into_iter().for_each(|refusal| self.act(refusal));
        replies
    }

    /// Makes automatic repairs: elects leaders for leaderless partitions, maintains the internal
    /// topic, and restores lost votes.
    fn reconcile(&mut self, now: Mono, draft: &mut Draft) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        let timing = &self.timing;
        let weak = leading
            .sessions
            .iter()
            .filter(|(_, session)| session.stopping || !session.storage_ok);
        let avoid: BTreeSet<_> = weak.map(|(id, _)| *id).collect();
        let image = draft.image();
        let settled = now >= leading.since + timing.settle
            || image.voters.keys().all(|id| image.is_alive(*id));
        let lost = leading
            .sessions
            .iter()
            .filter(|(_, session)| now >= session.last_ack + timing.abandon);
        let inputs = (
            leading.current.at,
            avoid,
            lost.map(|(id, _)| *id).collect(),
            settled,
        );
        // Skip the scan if nothing has changed. This function runs after every heartbeat, and the
        // rules below visit every partition.
        if !draft.is_empty() || leading.scanned.as_ref() != Some(&inputs) {
            let (_, avoid, lost, _) = &inputs;
            leading.awaiting.retain(|at, alive| {
                successors::too_few_to_compare(draft.image(), *at).as_ref() == Some(alive)
            });
            let awaiting = leading.awaiting.keys().copied().collect();
            draft.extend(policy::reconcile(
                draft.image(),
                avoid,
                &awaiting,
                settled,
                self.config.rules,
            ));
            draft.extend(elect::by_setting(draft.image(), lost));
            let finished = moves::finish(draft.image(), avoid, self.config.rules);
            let mut is_quiet = finished.is_empty();
            draft.extend(leading.handovers.due(now, timing, draft.image(), finished));
            let drained = drain::step(draft.image(), self.config.rules);
            is_quiet &= drained.is_empty();
            draft.extend(leading.handovers.due(now, timing, draft.image(), drained));
            if !self.config.rules.without(Weakening::HandicappedLeads) {
                let relieved = successors::relieve(draft.image(), &self.health, avoid);
                is_quiet &= relieved.is_empty();
                draft.extend(leading.handovers.due(now, timing, draft.image(), relieved));
            }
            leading.scanned = (is_quiet && draft.is_empty()).then_some(inputs);
        }

        let newest = leading.current.at;
        let since = |wait: Mono| {
            let stable = move |(id, session): (&BrokerId, &Session)| {
                (session.alive(now, timing)
                    && session.applied == newest
                    && now >= session.since + wait)
                    .then_some(*id)
            };
            leading
                .sessions
                .iter()
                .filter_map(stable)
                .collect::<BTreeSet<_>>()
        };
        let founders = self.genesis.as_deref().unwrap_or_default();
        let op = voters::restore(draft.image(), self.me, &since(timing.replace), founders);
        draft.extend(op.into_iter().collect());
        let needed = leading
            .sessions
            .values()
            .map(|session| session.needs_level)
            .max()
            .unwrap_or_default();
        let levels = (self.config.versions.1, needed.max(self.needs_level));
        let op = voters::raise_level(draft.image(), &since(timing.raise), &since(0), levels);
        draft.extend(op.into_iter().collect());
    }

    /// Starts a rebalance when the set of brokers changes, and starts its next moves once all
    /// brokers have been healthy for a while.
    fn rebalance(&mut self, now: Mono, draft: &mut Draft) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        draft.extend(rebalance::follow_members(draft.image(), self.balance_mode));
        let image = draft.image();
        let is_steady = |id| {
            leading
                .sessions
                .get(id)
                .is_some_and(|session| now >= session.unfit_at + self.timing.steady)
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
        let stable = leading
            .sessions
            .iter()
            .filter(|(_, session)| now >= session.unfit_at + wait);
        // Do not return leadership to a broker whose metadata lags, because it would be slow to
        // learn that it is the leader.
        let current =
            |session: &Session| session.applied.version + VERSIONS_BEHIND_MAX >= draft.at().version;
        let stable = stable
            .filter(|(_, session)| current(session))
            .map(|(id, _)| *id)
            .collect();
        draft.extend(leading.balance.step(
            now,
            timing,
            draft.image(),
            &stable,
            &mut leading.handovers,
        ));
    }
}
