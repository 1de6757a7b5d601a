//! The control plane state machine of one broker. It dispatches inputs to its parts: the controller
//! election, the replication of cluster metadata among the voters, broker sessions, and gossip.

use super::gossip::{Gossip, GossipEntry};
use super::image::Image;
use super::rebalance::BalanceMode;
use super::state::{Bootstrap, Election, Role};
use super::timing::Timing;
use super::{Action, ControlConfig, Counters, Event, Hard, Input, Status, event, voters};
use crate::Mono;
use crate::feature::Feature;
use crate::health::assessment::Assessment;
use crate::ids::{At, BrokerEpoch, BrokerId, ControllerEpoch, StorageId, Voter};
use crate::peer::messages::{Message, Registration};
use crate::rules::Weakening;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of consecutive metadata commits in one call of `step`. The limit is needed if
/// the controller is the only voter. It then commits without waiting for other brokers, and each
/// commit may trigger another.
const COMMITS_PER_STEP_MAX: usize = 16;
/// The number of peers to which a broker announces itself at a time, while it is not registered and
/// receives no heartbeats from a controller.
const ANNOUNCE_PEERS: usize = 5;
const GOSSIP_PEERS: usize = 2;

/// The state of this process's graceful shutdown, during which it hands over its leaderships.
#[derive(Debug)]
pub(super) struct Stop {
    pub(super) until: Mono,
    pub(super) done: bool,
}

/// The control plane of one broker.
pub struct Control {
    pub(super) me: BrokerId,
    pub(super) config: ControlConfig,
    pub(super) timing: Timing,
    pub(super) hard: Hard,
    pub(super) applied: Option<Arc<Image>>,
    pub(super) genesis: Option<Vec<BrokerId>>,
    /// The voters that discovery listed last. It stays empty if this broker has its own list.
    pub(super) listed_voters: Vec<BrokerId>,
    pub(super) bootstrap: Bootstrap,
    pub(super) election: Election,
    pub(super) gossip: Gossip,
    pub(super) counters: Counters,
    pub(super) healthy: bool,
    pub(super) health: Assessment,
    /// The longest recent delay that this broker has observed, such as a slow disk write, and the
    /// time when it occurred. The broker extends its timeouts to allow for such delays.
    pub(super) slowest: (Mono, Mono),
    pub(super) balance_mode: BalanceMode,
    /// A test's replacement for `Timing::replace`.
    pub(super) vote_wait_ms: Option<Mono>,
    /// The lowest cluster feature level that provides the features that this broker needs. The
    /// broker reports it to the controller, which raises the cluster's level once all brokers
    /// support that level.
    pub(super) needs_level: u16,
    /// The newest feature level of each registered broker, and since when this process has seen the
    /// same. Unlike a session, that outlasts an election.
    pub(super) releases: (Vec<(BrokerId, u16)>, Mono),
    pub(super) stop: Option<Stop>,
    /// The highest controller epoch that this broker has seen in any message. Unlike `hard.epoch`,
    /// it does not restrict which candidates or controllers the broker accepts.
    pub(super) seen_epoch: ControllerEpoch,
    /// The sequence number of the last heartbeat that this broker received from the controller. The
    /// broker echoes this number in its heartbeat acknowledgements.
    pub(super) last_sequence: u64,
    /// This process's broker epoch, once an applied image has shown the process as registered.
    pub(super) registered_as: Option<BrokerEpoch>,
    /// Whether a voter has shown that this volume is an old copy. Once this process is registered,
    /// the image says so instead.
    pub(super) is_known_old_copy: bool,
    /// The voters that an election has shown to run on an old copy of their volumes. It is only reported.
    pub(super) old_copies: BTreeSet<BrokerId>,
    /// The last time at which `step` ran while `registered_as` was still `None`.
    pub(super) unregistered_at: Mono,
    pub(super) next_announce: Mono,
    /// The other brokers that this broker has learned of from its configuration, from the discovery
    /// service, or by receiving a message from them.
    pub(super) known: BTreeSet<BrokerId>,
    started: bool,
    halted: bool,
    due: Mono,
    rng: StdRng,
    out: Vec<Action>,
}

fn releases_in(image: &Image) -> impl Iterator<Item = (BrokerId, u16)> + Clone {
    let brokers = image.brokers.iter();
    brokers.map(|(id, entry)| (*id, entry.versions.1))
}

impl Control {
    /// Creates the machine for a process that has just started. `hard` is the state read from disk,
    /// with `boot` already incremented and synced.
    pub fn new(now: Mono, hard: Hard, config: ControlConfig) -> Self {
        let timing = Timing::scaled(config.timeout_scale);
        let own = GossipEntry {
            id: hard.broker_id,
            storage_id: hard.storage_id,
            boot: hard.boot,
            run_id: config.run_id,
            counter: 0,
            api_base: config.api_base.clone(),
            peer_base: config.peer_base.clone(),
            kafka: config.kafka.clone(),
            applied: At::default(),
            node: None,
            disk_full: false,
            founders: Some(config.genesis.clone().unwrap_or_default()),
        };
        let committed = |image: &&Arc<Image>| {
            image.at.epoch == hard.committed.epoch && image.at.version <= hard.committed.version
        };
        let mut machine = Self {
            me: hard.broker_id,
            timing,
            applied: hard.accepted.as_ref().filter(committed).cloned(),
            genesis: config.genesis.clone().map(founders),
            listed_voters: Vec::new(),
            bootstrap: Bootstrap::default(),
            election: Election::new(now),
            gossip: Gossip::new(own, now),
            counters: Counters::default(),
            healthy: true,
            health: Assessment::default(),
            slowest: (0, now),
            balance_mode: BalanceMode::Off,
            vote_wait_ms: None,
            needs_level: 0,
            releases: (Vec::new(), now),
            stop: None,
            seen_epoch: hard.epoch,
            last_sequence: 0,
            registered_as: None,
            is_known_old_copy: false,
            old_copies: BTreeSet::new(),
            unregistered_at: now,
            next_announce: now,
            known: BTreeSet::new(),
            started: false,
            halted: false,
            due: now,
            rng: StdRng::seed_from_u64(config.seed),
            out: Vec::new(),
            hard,
            config,
        };
        machine.first_wait(now);
        machine.due = machine.deadline();
        machine
    }

    /// Sets the name of the machine that this process runs on, so that brokers can detect when
    /// several voters run on the same machine.
    pub fn run_on(&mut self, node: Option<String>) {
        self.gossip.own.node = node;
    }

    /// Changes how long a new volume waits for its vote, so that tests need not wait as long.
    #[cfg(feature = "weakened")]
    pub fn set_vote_wait(&mut self, ms: Option<Mono>) {
        self.vote_wait_ms = ms;
    }

    /// Sets the mode that determines whether this broker, as controller, starts rebalances
    /// automatically.
    pub fn set_balance_mode(&mut self, mode: BalanceMode) {
        self.balance_mode = mode;
        if mode == BalanceMode::On {
            self.need_level(Feature::Rebalancing.level());
        }
    }

    /// Returns the mode that determines whether this broker, as controller, starts rebalances
    /// automatically.
    pub fn balance_mode(&self) -> BalanceMode {
        self.balance_mode
    }

    /// Processes one input and returns the actions to perform, in order.
    pub fn step(&mut self, now: Mono, input: Input) -> Vec<Action> {
        if self.halted {
            return Vec::new();
        }
        if !self.started {
            self.started = true;
            if let Some(level) = self.unreadable() {
                self.halt(too_new(level, self.config.versions));
                return std::mem::take(&mut self.out);
            }
            if let Some(image) = self.applied.take() {
                self.apply(image);
            }
        }
        if self.registered_as.is_none() {
            self.unregistered_at = now;
        }
        // If this process was paused, extend the timers before handling the input. Other brokers
        // could not renew their sessions during the pause, so those sessions would otherwise appear
        // to have expired.
        if now > self.due + self.timing.late {
            self.resumed_late(now);
        }
        match input {
            Input::Tick => self.tick(now),
            Input::Message {
                from,
                from_storage,
                message,
            } => self.receive(now, from, from_storage, message),
            Input::Unreachable { peer } => self.unreachable(now, peer),
            Input::Genesis(list) => self.learn_founders(now, list),
            Input::Peers(peers) => self.known.extend(peers),
            Input::Discovery { responded } => self.on_discovery(now, responded),
            Input::Propose { ticket, command } => self.propose_command(ticket, command),
            Input::ProposeAll(all) => {
                for (ticket, command) in all {
                    self.propose_command(ticket, command);
                }
            }
            Input::FoundAnew { ticket, lost } => self.found_anew(now, ticket, &lost),
            Input::AlterIsr(request) => self.route_alter_isr(now, request),
            Input::Need { level } => self.need_level(level),
            Input::Storage { healthy } => self.storage_changed(now, healthy),
            Input::Declined(declines) => self.queue_declines(declines),
            Input::Health(health) => self.assessed(now, health),
            Input::Persisted { took_ms } => self.persisted(now, took_ms),
            Input::Paused(pause) => self.paused(pause),
            Input::Stop => self.stop_requested(now),
        }
        let mut commits = 0;
        while !self.halted && commits < COMMITS_PER_STEP_MAX && self.pump(now) {
            commits += 1;
        }
        self.note_releases(now);
        self.progress_stop(now);
        self.due = self.deadline();
        std::mem::take(&mut self.out)
    }

    fn note_releases(&mut self, now: Mono) {
        let releases = self.applied.iter().flat_map(|image| releases_in(image));
        if !releases.clone().eq(self.releases.0.iter().copied()) {
            self.releases = (releases.collect(), now);
        }
    }

    /// Returns whether every broker of `image` has run the same release for at least `wait`.
    pub(super) fn releases_are_stable(&self, now: Mono, image: &Image, wait: Mono) -> bool {
        let (seen, since) = &self.releases;
        now >= since + wait && releases_in(image).eq(seen.iter().copied())
    }

    /// Returns when the next [`Input::Tick`] is due.
    pub fn deadline(&self) -> Mono {
        let mut due = self.election_deadline().min(self.gossip.next_round);
        if !self.is_registered() {
            due = due.min(self.next_announce);
        }
        if let Some(stop) = self.stop.as_ref().filter(|stop| !stop.done) {
            due = due.min(stop.until);
        }
        due
    }

    /// Returns this broker's control plane status, such as the current controller and its epoch.
    /// The admin API and the readiness check report this status.
    pub fn status(&self, now: Mono) -> Status {
        let leading = matches!(&self.election.role, Role::Leading(leading) if leading.ready);
        let heard = self
            .election
            .controller
            .filter(|_| self.hears_controller(now));
        let risks = self.risks();
        Status {
            controller: if leading {
                Some(self.me)
            } else {
                heard.filter(|id| *id != self.me)
            },
            // A controller reports its own epoch, not the highest epoch that it has seen. It can
            // learn of a successor's higher epoch before it steps down.
            epoch: if leading {
                self.hard.epoch
            } else {
                self.hard.epoch.max(self.seen_epoch)
            },
            leading,
            electing: !leading && !matches!(self.election.role, Role::Follower),
            registered: self.applied.as_ref().is_some_and(|image| {
                image.registered(self.me, self.config.run_id).is_some() && image.is_alive(self.me)
            }),
            applied: self.applied_at(),
            awaits_vote: self.awaits_vote(now, &risks),
            risks,
            counters: self.counters,
        }
    }

    /// Returns the applied image.
    pub fn image(&self) -> Option<&Arc<Image>> {
        self.applied.as_ref()
    }

    /// Returns the gossip entries of all brokers, including this one. They are only hints.
    pub fn gossip(&self) -> Vec<GossipEntry> {
        self.gossip.entries().cloned().collect()
    }

    /// Returns the base URLs `(client, peer)` of other brokers, as learned by gossip. Prefer the
    /// URLs in the image.
    pub fn peers(&self) -> BTreeMap<BrokerId, (String, String)> {
        let bases =
            |entry: &GossipEntry| (entry.id, (entry.api_base.clone(), entry.peer_base.clone()));
        self.gossip.others().map(bases).collect()
    }

    /// Returns the founders (initial voters) that this broker has not yet heard of through gossip.
    /// The list is empty unless this broker is waiting to create a new cluster.
    pub fn awaited_founders(&self) -> Vec<BrokerId> {
        if self.applied.is_some() || !self.may_found() {
            return Vec::new();
        }
        let heard: BTreeSet<_> = self.gossip.entries().map(|entry| entry.id).collect();
        self.genesis
            .iter()
            .flatten()
            .filter(|id| !heard.contains(id))
            .copied()
            .collect()
    }

    /// Returns the brokers that this broker, as the controller, makes voters once they have been
    /// running for a while.
    pub(super) fn intended_voters(&self, image: &Image) -> Vec<BrokerId> {
        let founders = self.genesis.as_deref().unwrap_or_default();
        voters::intended(image, founders, &self.listed_voters, |_| true)
    }

    /// Returns the state that must survive a restart, such as this broker's vote and accepted
    /// image. The value is the in-memory copy, so it may be newer than the state in the last
    /// [`Action::Persist`].
    pub fn hard(&self) -> &Hard {
        &self.hard
    }

    /// Returns whether this program supports the image's feature level. An image with an
    /// unsupported level must not be used, because this program would drop the fields that it does
    /// not know.
    pub(super) fn reads(&self, image: &Image) -> bool {
        let (oldest, newest) = self.config.versions;
        (oldest..=newest).contains(&image.feature_level)
            || self.config.rules.without(Weakening::AnyFeatureLevel)
    }

    /// Returns the feature level of the last accepted image, if this program does not support that
    /// level.
    fn unreadable(&self) -> Option<u16> {
        let image = self.hard.accepted.as_ref()?;
        (!self.reads(image)).then_some(image.feature_level)
    }

    pub(super) fn send(&mut self, to: BrokerId, message: Message) {
        self.counters.election_messages_sent += u64::from(is_election(&message));
        self.counters.heartbeats_sent += u64::from(matches!(message, Message::Heartbeat { .. }));
        self.out.push(Action::Send { to, message });
    }

    pub(super) fn act(&mut self, action: Action) {
        self.out.push(action);
    }

    pub(super) fn event(&mut self, event: Event) {
        self.out.push(Action::Event(event));
    }

    pub(super) fn persist(&mut self) {
        self.out.push(Action::Persist(Box::new(self.hard.clone())));
    }

    /// Returns a random wait in `[least, least + spread)`.
    pub(super) fn jitter(&mut self, least: Mono, spread: Mono) -> Mono {
        least + self.rng.random_range(0..spread.max(1))
    }

    /// Returns a random UUID.
    pub(super) fn unique(&mut self) -> uuid::Uuid {
        uuid::Builder::from_random_bytes(self.rng.random()).into_uuid()
    }

    pub(super) fn applied_at(&self) -> At {
        self.applied
            .as_ref()
            .map_or_else(At::default, |image| image.at)
    }

    /// Applies a committed image, if it is newer than the current one.
    pub(super) fn apply(&mut self, image: Arc<Image>) {
        if self
            .applied
            .as_ref()
            .is_some_and(|present| present.at >= image.at)
        {
            return;
        }
        self.hard.committed = self.hard.committed.max(image.at);
        let before = self.applied.replace(image.clone());
        let mine = image.brokers.get(&self.me);
        if let Some(entry) = mine {
            if entry.run_id == self.config.run_id {
                self.registered_as = Some(entry.broker_epoch);
            } else if self
                .registered_as
                .is_some_and(|before| entry.broker_epoch > before)
            {
                // A newer process has registered with this broker's id. Only a running process can
                // register, so this process has definitely been replaced.
                self.halt(format!(
                    "another process was registered as broker {}",
                    self.me
                ));
                return;
            }
        }
        if let Some(before) = &before {
            self.drop_forgotten(before, &image);
        }
        let told = before
            .map(|before| event::differences(&before, &image))
            .unwrap_or_default();
        self.out.push(Action::Apply(image));
        self.out.extend(told.into_iter().map(Action::Event));
    }

    pub(super) fn halt(&mut self, reason: String) {
        self.halted = true;
        self.out.push(Action::Halt { reason });
    }

    /// Returns whether this process is registered in the applied image.
    pub(super) fn is_registered(&self) -> bool {
        self.applied
            .as_ref()
            .is_some_and(|image| image.registered(self.me, self.config.run_id).is_some())
    }

    pub(super) fn registration(&self) -> Registration {
        Registration {
            id: self.me,
            storage_id: self.hard.storage_id,
            boot: self.hard.boot,
            run_id: self.config.run_id,
            api_base: self.config.api_base.clone(),
            peer_base: self.config.peer_base.clone(),
            zone: self.config.zone.clone(),
            versions: self.config.versions,
            sealed: Some(self.config.sealed),
        }
    }

    /// Returns every other broker that this broker knows of from any source: configuration,
    /// discovery, messages, gossip or images.
    pub(super) fn everybody(&self) -> BTreeSet<BrokerId> {
        let mut all = self.known.clone();
        all.extend(self.gossip.others().map(|entry| entry.id));
        all.extend(self.genesis.iter().flatten());
        for image in self.applied.iter().chain(&self.hard.accepted) {
            all.extend(image.brokers.keys().chain(image.voters.keys()));
        }
        all.remove(&self.me);
        all
    }

    fn some_peers(&mut self, count: usize) -> Vec<BrokerId> {
        let mut peers: Vec<_> = self.everybody().into_iter().collect();
        let count = count.min(peers.len());
        for at in 0..count {
            let other = self.rng.random_range(at..peers.len());
            peers.swap(at, other);
        }
        peers.truncate(count);
        peers
    }

    fn tick(&mut self, now: Mono) {
        self.allow_for(now, 0);
        if now >= self.gossip.next_round {
            self.gossip.next_round =
                now + self.jitter(self.timing.gossip * 4 / 5, self.timing.gossip * 2 / 5);
            self.gossip.own.founders = Some(match &self.applied {
                Some(image) => self.intended_voters(image),
                None => self.genesis.clone().unwrap_or_default(),
            });
            let message = self.gossip.open(now, self.applied_at(), &self.timing);
            for peer in self.some_peers(GOSSIP_PEERS) {
                self.send(peer, Message::Gossip(message.clone()));
            }
        }
        if now >= self.next_announce {
            self.next_announce = now + self.jitter(self.timing.announce, self.timing.announce);
            // The controller sends heartbeats only to brokers that it knows. An unregistered broker
            // that receives no heartbeats must therefore announce itself to its peers.
            if !self.is_registered() && !self.hears_controller(now) && !self.may_found() {
                for peer in self.some_peers(ANNOUNCE_PEERS) {
                    self.send(peer, Message::Register(self.registration()));
                }
            }
        }
        self.tick_role(now);
    }

    fn receive(&mut self, now: Mono, from: BrokerId, from_storage: StorageId, message: Message) {
        if from == self.me {
            return;
        }
        let sender = Voter {
            id: from,
            storage_id: from_storage,
        };
        self.known.insert(from);
        self.gossip.heard_from(from);
        self.counters.election_messages_received += u64::from(is_election(&message));
        if self.screen_release(now, from, &message).is_break() {
            return;
        }
        match message {
            Message::Election { round, epoch, .. } => self.on_election(now, from, round, epoch),
            Message::Ok { .. } => self.on_ok(now, from, message),
            Message::Claim { .. } => self.on_claim(now, sender, message),
            Message::Grant { .. } => self.on_grant(now, from, from_storage, message),
            Message::Coordinator { epoch, .. } => self.on_coordinator(now, from, epoch),
            Message::Handover { epoch } => self.on_handover(now, from, epoch),
            Message::Accept {
                epoch,
                at,
                hash,
                body,
                expect_storage,
                expect_start,
            } => {
                let volume = expect_storage == self.hard.storage_id
                    || self.config.rules.without(Weakening::AmnesiacVoter);
                if volume && self.is_whole(expect_start) {
                    self.on_accept(now, sender, epoch, (at, hash), body);
                }
            }
            Message::Accepted {
                epoch,
                at,
                storage_id,
            } => self.on_accepted(now, from, epoch, at, storage_id),
            Message::NeedFull { epoch, at } => self.on_need_full(from, epoch, at),
            Message::Fenced { epoch } => self.on_fenced(now, epoch),
            Message::Committed {
                epoch,
                at,
                hash,
                body,
            } => {
                self.on_committed(now, sender, epoch, (at, hash), body);
            }
            Message::Heartbeat {
                epoch,
                sequence,
                committed,
            } => {
                self.on_heartbeat(now, sender, epoch, sequence, committed);
            }
            Message::HeartbeatAck { .. } => self.on_ack(now, from, from_storage, &message),
            Message::Register(registration) => self.on_register(now, from, registration),
            Message::RegisterRefused { run_id, reason } => self.on_register_refused(run_id, reason),
            Message::AlterIsr(request) => {
                if request.leader == from {
                    self.queue_alter_isr(request);
                }
            }
            Message::Pause(pause) => self.on_pause(pause),
            Message::Paused(pause) => self.on_paused(&pause),
            Message::Gossip(message) => {
                if let Some(answer) = self.gossip.receive(now, message) {
                    self.send(from, Message::Gossip(answer));
                }
            }
        }
    }
}

/// Returns the error message for a program that does not support a cluster's feature level.
pub(super) fn too_new(level: u16, versions: (u16, u16)) -> String {
    let (oldest, newest) = versions;
    format!(
        "the cluster's metadata has feature level {level}, but this version supports only levels {oldest} \
         to {newest}: run the same Pubsub version on this broker as on the other brokers"
    )
}

fn is_election(message: &Message) -> bool {
    matches!(
        message,
        Message::Election { .. }
            | Message::Ok { .. }
            | Message::Claim { .. }
            | Message::Grant { .. }
            | Message::Coordinator { .. }
    )
}

/// Sorts and deduplicates a list of founders (the initial voters of a new cluster), so that brokers
/// can compare their lists.
pub(super) fn founders(mut list: Vec<BrokerId>) -> Vec<BrokerId> {
    list.sort_unstable();
    list.dedup();
    list
}
