//! The event loop of a run: one event heap, one clock, one random number generator, and all
//! brokers.

use super::checks::logs::LogChecks;
use super::checks::metadata::MetadataChecks;
use super::checks::{Broken, Checked};
use super::clients::Clients;
use super::confirms::Confirms;
use super::coordinators::Coordinators;
use super::disk::Disk;
use super::happening::Due;
pub(crate) use super::happening::Happening;
use super::members::Members;
use super::network::Network;
use super::node::{Clock, Node, Process};
use super::polled::Responses;
use super::producers::Producers;
use super::rng::Rng;
use super::trace::Trace;
use super::transactors::Transactors;
use super::workers::Workers;
use pubsub_core::contact::Contact;
use pubsub_core::control::{self, Control, ControlConfig, VERSIONS};
use pubsub_core::health::Monitor;
use pubsub_core::ids::{At, BrokerEpoch, BrokerId, RunId, StorageId};
use pubsub_core::partition::{self, Replicas, ReplicasConfig};
use pubsub_core::rules::{Rules, Weakening};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// The error that ends a script early because an invariant broke. The `World` records which
/// invariant it was.
#[derive(Debug)]
pub struct Stop;

/// The outcome of a script's step.
pub type Flow<T = ()> = Result<T, Stop>;

/// The configuration of a run.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The seed for all randomness.
    pub seed: u64,
    /// The number of brokers. Their ids start at 1.
    pub brokers: u32,
    /// How many of the brokers, starting at id 1, are voters when the cluster is first created.
    pub voters: u32,
    /// The protocol rules that are deliberately disabled in this run.
    pub weakened: Vec<Weakening>,
    /// Whether to keep the trace as text, in addition to its hash.
    pub verbose: bool,
    /// How many lines of the trace to keep.
    pub trace_lines: usize,
    /// The sequence numbers of the random faults to inject. All other random faults are skipped.
    /// `None` injects every fault.
    pub faults: Option<BTreeSet<u64>>,
}

/// A cluster under simulation.
pub struct World {
    pub(crate) now: u64,
    pub(crate) setup: Setup,
    pub(crate) nodes: BTreeMap<BrokerId, Node>,
    /// The simulated network. Scenario scripts modify it directly to inject faults.
    pub network: Network,
    /// The run's random number generator, which scenario scripts use too.
    pub rng: Rng,
    /// The clients' requests and responses.
    pub clients: Clients,
    /// Idempotent producers.
    pub producers: Producers,
    /// The simulated requests with which brokers confirm that they still lead a partition.
    pub confirms: Confirms,
    /// Consumers that share partitions.
    pub members: Members,
    /// The work queue workers, which reserve individual records.
    pub workers: Workers,
    pub(crate) transactors: Transactors,
    pub(crate) coordinators: Coordinators,
    pub(super) responses: Responses,
    pub(crate) metadata: MetadataChecks,
    pub(crate) logs: LogChecks,
    pub(crate) trace: Trace,
    pub(crate) broken: Option<Broken>,
    /// The probability that a broker crashes between any two actions, in parts per 100,000.
    pub crash_rate: u64,
    /// Whether the controller hands over its role when a broker with a higher id has returned and
    /// stayed up for a while.
    pub preempt: bool,
    /// Whether brokers start without their own list of voters, so that a script must report one.
    pub discovers_voters: bool,
    /// The range of the pause between two client actions, in milliseconds. `None` while clients are
    /// stopped.
    pub workload_every: Option<(u64, u64)>,
    pub(crate) steps: u64,
    pub(crate) serial: u64,
    pub(crate) pushes: u64,
    /// How many random faults have been injected or skipped so far.
    pub(crate) faults: u64,
    pub(crate) volumes_lost: u32,
    /// The volumes that were lost, each with the broker that it belonged to.
    pub(crate) gone_volumes: Vec<(BrokerId, StorageId)>,
    heap: BinaryHeap<Due>,
    sequence: u64,
}

impl World {
    /// Creates a cluster with empty volumes and starts all its processes within the first 50 ms.
    pub fn new(setup: Setup) -> Self {
        let mut world = Self {
            now: 0,
            nodes: BTreeMap::new(),
            network: Network::default(),
            rng: Rng::new(setup.seed),
            clients: Clients::default(),
            producers: Producers::default(),
            confirms: Confirms::default(),
            members: Members::default(),
            workers: Workers::default(),
            transactors: Transactors::default(),
            coordinators: Coordinators::default(),
            responses: Responses::default(),
            metadata: MetadataChecks::default(),
            logs: LogChecks::default(),
            trace: Trace::new(setup.verbose, setup.trace_lines),
            broken: None,
            crash_rate: 0,
            preempt: setup.seed.is_multiple_of(4),
            discovers_voters: false,
            workload_every: None,
            steps: 0,
            serial: 0,
            pushes: 0,
            faults: 0,
            volumes_lost: 0,
            gone_volumes: Vec::new(),
            heap: BinaryHeap::new(),
            sequence: 0,
            setup,
        };
        for id in world.ids() {
            let storage = StorageId(world.rng.uuid());
            let node = Node {
                id,
                disk: Disk::new(id, storage),
                process: None,
                paused_until: 0,
                drift: 0,
                versions: VERSIONS,
                stopping: false,
                copy: None,
                old_copy: false,
                promises_full: false,
                sync_ms: 0,
                has_lost_writes: false,
            };
            world.nodes.insert(id, node);
            let known = world.ids().into_iter().collect();
            world.network.known.insert(id, known);
        }
        for id in world.ids() {
            world.start(id);
        }
        world
    }

    /// Returns the ids of all brokers.
    pub fn ids(&self) -> Vec<BrokerId> {
        (1..=self.setup.brokers).map(BrokerId).collect()
    }

    /// Injects the next random fault by calling `happen`, unless the run's setup skips this fault.
    /// Each fault has its own random number generator, so skipping a fault does not change the
    /// random numbers that the rest of the run draws.
    pub(crate) fn fault(&mut self, happen: impl FnOnce(&mut Self)) {
        let number = self.faults;
        self.faults += 1;
        if self
            .setup
            .faults
            .as_ref()
            .is_some_and(|only| !only.contains(&number))
        {
            return;
        }
        let dice = Rng::new(self.setup.seed ^ (number + 1).wrapping_mul(0xD1B5_4A32_D192_ED03));
        let others = std::mem::replace(&mut self.rng, dice);
        happen(self);
        self.rng = others;
    }

    pub(crate) fn rules(&self) -> Rules {
        Rules::all_but(&self.setup.weakened)
    }

    /// Returns the simulated time, in milliseconds.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Starts a broker's process on its volume; nothing happens if it is up.
    pub fn start(&mut self, id: BrokerId) {
        let run_id = RunId(self.rng.uuid());
        let base = self.rng.below(1_000_000);
        let seed = self.rng.bits();
        self.serial += 1;
        let serial = self.serial;
        let now = self.now;
        let rules = self.rules();
        let genesis = (1..=self.setup.voters).map(BrokerId).collect();
        let config = ControlConfig {
            run_id,
            api_base: format!("http://broker-{id}:8080"),
            peer_base: format!("http://broker-{id}:8081"),
            zone: None,
            versions: self.nodes[&id].versions,
            sealed: false,
            identity: false,
            kafka: None,
            genesis: (!self.discovers_voters).then_some(genesis),
            preempt: self.preempt,
            timeout_scale: 1,
            seed,
            rules,
        };
        let node = self
            .nodes
            .get_mut(&id)
            .expect("scripts name existing brokers");
        if node.process.is_some() {
            return;
        }
        node.paused_until = now;
        node.stopping = false;
        node.disk.hard.boot += 1;
        let clock = Clock::new(base, now, node.drift);
        let replicas = ReplicasConfig {
            me: id,
            run_id,
            timeout_scale: 1,
            rules,
        };
        node.process = Some(Process {
            serial,
            run_id,
            control: Control::new(base, node.disk.hard.clone(), config),
            replicas: Replicas::new(base, replicas, node.disk.stored()),
            monitor: Monitor::new(base, id, run_id, 1, rules),
            contact: Contact::new(id, rules),
            probe_at: now,
            at_connection_limit: false,
            backlog: None,
            clock,
            applied: At::default(),
            control_tick: None,
            replicas_tick: None,
            inner_at: now,
            outstanding: BTreeMap::new(),
            asked: BTreeMap::new(),
            views: BTreeMap::new(),
            groups: None,
            broker_epoch: BrokerEpoch(0),
        });
        self.note(id, "start", serial, String::new);
        self.schedule(now, id, Happening::HealthTick { process: serial });
        let peers = self.network.known[&id]
            .iter()
            .copied()
            .filter(|peer| *peer != id)
            .collect();
        self.schedule(
            now,
            id,
            Happening::Control {
                process: serial,
                input: Box::new(control::Input::Peers(peers)),
            },
        );
        self.schedule(
            now,
            id,
            Happening::Control {
                process: serial,
                input: Box::new(control::Input::Tick),
            },
        );
        self.schedule(
            now,
            id,
            Happening::Replicas {
                process: serial,
                input: Box::new(partition::Input::Tick),
            },
        );
    }

    /// Kills a broker's process as `kill -9` does. A random prefix of its queued writes survives.
    pub fn kill(&mut self, id: BrokerId) {
        let node = self
            .nodes
            .get_mut(&id)
            .expect("scripts name existing brokers");
        if node.process.take().is_none() {
            return;
        }
        let kept = self.rng.below(node.disk.queued() + 1);
        node.disk.crash(kept);
        self.logs.process_gone(id);
        self.note(id, "kill", kept, String::new);
        let refused: Vec<_> = self
            .nodes
            .values()
            .filter_map(|other| Some((other.id, other.process.as_ref()?.serial)))
            .collect();
        for (other, process) in refused {
            if other != id && self.network.open(id, other) {
                self.schedule(
                    self.now + 1,
                    other,
                    Happening::Refused { process, peer: id },
                );
            }
        }
    }

    /// Kills a broker and replaces its volume by an empty one.
    pub fn lose_volume(&mut self, id: BrokerId) {
        self.kill(id);
        let storage = StorageId(self.rng.uuid());
        let node = self
            .nodes
            .get_mut(&id)
            .expect("scripts name existing brokers");
        self.logs
            .volume_lost(id, &node.disk, self.metadata.newest().map(AsRef::as_ref));
        let gone = std::mem::replace(&mut node.disk, Disk::new(id, storage));
        self.metadata.volume_lost(id, gone.hard.storage_id);
        self.gone_volumes.push((id, gone.hard.storage_id));
        self.volumes_lost += 1;
        self.note(id, "volume-lost", 0, String::new);
    }

    /// Kills a broker's process, takes a snapshot of its volume, and restarts it.
    pub fn copy_volume(&mut self, id: BrokerId) {
        self.kill(id);
        let node = self
            .nodes
            .get_mut(&id)
            .expect("scripts name existing brokers");
        node.copy = Some(node.disk.clone());
        self.note(id, "volume-copied", 0, String::new);
        self.start(id);
    }

    /// Kills a broker and restores the snapshot that `copy_volume` took of its volume, if there is
    /// one. The invariant checks treat a restore as the loss of a volume.
    pub fn roll_volume_back(&mut self, id: BrokerId) {
        self.kill(id);
        let node = self
            .nodes
            .get_mut(&id)
            .expect("scripts name existing brokers");
        let Some(copy) = node.copy.take() else { return };
        self.logs
            .volume_lost(id, &node.disk, self.metadata.newest().map(AsRef::as_ref));
        node.disk = copy;
        node.old_copy = true;
        self.logs.rolled_back(id, node.disk.hard.storage_id);
        self.gone_volumes.push((id, node.disk.hard.storage_id));
        self.volumes_lost += 1;
        self.note(id, "volume-rolled-back", 0, String::new);
    }

    pub(crate) fn schedule(&mut self, at: u64, node: BrokerId, what: Happening) {
        self.sequence += 1;
        self.heap.push(Due {
            at: at.max(self.now),
            sequence: self.sequence,
            node,
            what,
        });
    }

    /// Schedules an event that one part of a broker process sends to another. The event happens
    /// after all earlier internal events of that process, because the inboxes of a real broker
    /// preserve order.
    pub(crate) fn schedule_inner(&mut self, id: BrokerId, what: Happening) {
        let lag = if self.rng.chance(100) {
            self.rng.below(15)
        } else {
            0
        };
        let earliest = self.now + lag;
        let Some(process) = self
            .nodes
            .get_mut(&id)
            .and_then(|node| node.process.as_mut())
        else {
            return;
        };
        process.inner_at = process.inner_at.max(earliest);
        let at = process.inner_at;
        self.schedule(at, id, what);
    }

    /// Schedules the next tick of each of a broker's state machines.
    pub(crate) fn reschedule(&mut self, id: BrokerId) {
        let now = self.now;
        let Some(process) = self
            .nodes
            .get_mut(&id)
            .and_then(|node| node.process.as_mut())
        else {
            return;
        };
        let serial = process.serial;
        let due = |deadline: u64| process.clock.global(deadline).clamp(now + 1, now + 60_000);
        let control = due(process.control.deadline());
        let replicas = due(process.replicas.deadline());
        let control = process
            .control_tick
            .is_none_or(|at| control < at)
            .then_some(control);
        let replicas = process
            .replicas_tick
            .is_none_or(|at| replicas < at)
            .then_some(replicas);
        process.control_tick = control.or(process.control_tick);
        process.replicas_tick = replicas.or(process.replicas_tick);
        if let Some(at) = control {
            self.schedule(at, id, Happening::ControlTick { process: serial });
        }
        if let Some(at) = replicas {
            self.schedule(at, id, Happening::ReplicasTick { process: serial });
        }
    }

    /// Runs the simulation for `ms` milliseconds of simulated time.
    ///
    /// # Errors
    /// [`Stop`] once an invariant is broken.
    pub fn run_for(&mut self, ms: u64) -> Flow {
        let end = self.now + ms;
        while self.broken.is_none() {
            match self.heap.peek() {
                Some(due) if due.at <= end => self.happen(),
                _ => {
                    self.now = end;
                    return Ok(());
                }
            }
        }
        Err(Stop)
    }

    /// Runs until `done` returns true or `ms` milliseconds have passed. `done` is called every 10
    /// ms. Returns whether `done` returned true.
    ///
    /// # Errors
    /// [`Stop`] once an invariant is broken.
    pub fn run_until(&mut self, ms: u64, mut done: impl FnMut(&mut Self) -> bool) -> Flow<bool> {
        let end = self.now + ms;
        loop {
            if done(self) {
                return Ok(true);
            }
            if self.now >= end {
                return Ok(false);
            }
            self.run_for(10)?;
        }
    }

    fn happen(&mut self) {
        let Some(due) = self.heap.pop() else { return };
        self.now = self.now.max(due.at);
        let Some(node) = self.nodes.get(&due.node) else {
            return;
        };
        let holds = !matches!(due.what, Happening::Synced { .. } | Happening::Workload);
        if holds && node.process.is_some() && node.paused_until > self.now {
            let until = node.paused_until;
            return self.schedule(until, due.node, due.what);
        }
        let checked = self.act(due.node, due.at, due.what);
        self.judge(checked);
    }

    pub(crate) fn judge(&mut self, checked: Checked) {
        if let (Err(broken), None) = (checked, &self.broken) {
            self.broken = Some(broken);
        }
    }

    pub(crate) fn note(
        &mut self,
        node: BrokerId,
        kind: &str,
        number: u64,
        text: impl FnOnce() -> String,
    ) {
        self.trace.note(self.now, node, kind, number, text);
    }

    fn act(&mut self, id: BrokerId, _at: u64, what: Happening) -> Checked {
        let runs = |serial| self.nodes.get(&id).is_some_and(|node| node.runs(serial));
        match what {
            Happening::Packet(packet) => self.arrive(id, packet),
            Happening::Transactions(message) => self.transactions_input(id, *message),
            Happening::Workload => self.workload(),
            Happening::Refused { process, peer } if runs(process) => {
                self.control_input(id, control::Input::Unreachable { peer })
            }
            Happening::PushEnds {
                process,
                from,
                push,
                reply,
            } if runs(process) => self.push_ends(id, from, push, reply),
            Happening::ControlTick { process } if runs(process) => {
                if self.tick_is_due(id, true) {
                    self.control_input(id, control::Input::Tick)
                } else {
                    Ok(())
                }
            }
            Happening::ReplicasTick { process } if runs(process) => {
                if self.tick_is_due(id, false) {
                    self.replicas_input(id, partition::Input::Tick)
                } else {
                    Ok(())
                }
            }
            Happening::HealthTick { process } if runs(process) => {
                self.health_tick(id);
                self.contact_tick(id);
                Ok(())
            }
            Happening::Persisted {
                process,
                took_ms,
                actions,
            } if runs(process) => self.persisted(id, process, took_ms, actions),
            Happening::Synced { process } if runs(process) => self.synced(id),
            Happening::Control { process, input } if runs(process) => {
                self.control_input(id, *input)
            }
            Happening::Replicas { process, input } if runs(process) => {
                self.replicas_input(id, *input)
            }
            Happening::Groups { process, input } if runs(process) => self.groups_input(id, *input),
            // The event is for a process that has since exited.
            Happening::Refused { .. }
            | Happening::PushEnds { .. }
            | Happening::ControlTick { .. }
            | Happening::ReplicasTick { .. }
            | Happening::Synced { .. }
            | Happening::HealthTick { .. }
            | Happening::Persisted { .. }
            | Happening::Control { .. }
            | Happening::Replicas { .. }
            | Happening::Groups { .. } => Ok(()),
        }
    }

    /// Returns whether a tick event should be passed to its state machine. Returns `false` for a
    /// stale event. An event becomes stale when its tick is rescheduled to an earlier time.
    fn tick_is_due(&mut self, id: BrokerId, control: bool) -> bool {
        let now = self.now;
        let Some(process) = self
            .nodes
            .get_mut(&id)
            .and_then(|node| node.process.as_mut())
        else {
            return false;
        };
        let slot = if control {
            &mut process.control_tick
        } else {
            &mut process.replicas_tick
        };
        let due = slot.is_some_and(|at| at <= now);
        if due {
            *slot = None;
        }
        due
    }
}
