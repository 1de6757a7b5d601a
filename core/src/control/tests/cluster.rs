//! Runs whole clusters of control machines over a perfect network in virtual time.
#![allow(clippy::unwrap_used)]

mod balance;
mod bootstrap;
mod faults;
mod growth;
mod risks;
mod scenarios;

use crate::Mono;
use crate::control::fixture::b;
use crate::control::image::{BrokerState, Image, ImageHash, StoredConfig};
use crate::control::{
    Action, Command, CommittedChange, Control, ControlConfig, Event, Hard, Input, Refusal, Ticket,
    fixture,
};
use crate::ids::{
    At, BrokerId, ControllerEpoch, RunId, StorageId, TopicId, TopicName, TopicPartition,
};
use crate::peer::messages::Message;
use crate::rules::Rules;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use uuid::Uuid;

struct Node {
    machine: Control,
    disk: Hard,
    actions: Vec<Action>,
    persists: usize,
}

struct Cluster {
    now: Mono,
    founders: Option<Vec<BrokerId>>,
    preempt: bool,
    nodes: BTreeMap<BrokerId, Node>,
    disks: BTreeMap<BrokerId, Hard>,
    queue: BTreeMap<(Mono, u64), (BrokerId, Input)>,
    cut: BTreeSet<(BrokerId, BrokerId)>,
    /// A broker whose ACCEPT messages are lost, as on links that drop large packets.
    loses_proposals: Option<BrokerId>,
    sequence: u64,
    replies: BTreeMap<Ticket, Result<CommittedChange, Refusal>>,
    faults: Option<Faults>,
    /// The hash of the committed image of each version. It is used to check that committed images
    /// form a single chain (M1).
    chain: BTreeMap<u64, ImageHash>,
    /// For each controller epoch, the broker that proposed images in it. There must be only one
    /// such broker (E1).
    proposers: BTreeMap<ControllerEpoch, BrokerId>,
    newest: Option<Arc<Image>>,
    /// The brokers that have ever accepted each image.
    holders: BTreeMap<(ImageHash, At), BTreeSet<BrokerId>>,
    rules: Rules,
    /// The oldest and newest feature level that a broker supports. The values apply to the brokers
    /// that the test starts from now on.
    versions: (u16, u16),
    /// The partitions in which the test simulates a publish that stays in flight forever. A planned
    /// leader change first pauses a partition until its publishes have finished, and for these
    /// partitions that never happens.
    busy: BTreeSet<TopicPartition>,
}

/// The faults to inject.
struct Faults {
    rng: StdRng,
    loss_percent: u32,
    delay_ms_max: Mono,
    /// The probability, in thousandths, that the process crashes just before an action.
    crash_permille: u32,
}

impl Cluster {
    fn new(founders: &[u32]) -> Self {
        Self {
            now: 1_000,
            founders: Some(founders.iter().map(|id| b(*id)).collect()),
            preempt: false,
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            queue: BTreeMap::new(),
            cut: BTreeSet::new(),
            loses_proposals: None,
            sequence: 0,
            replies: BTreeMap::new(),
            faults: None,
            chain: BTreeMap::new(),
            proposers: BTreeMap::new(),
            newest: None,
            holders: BTreeMap::new(),
            rules: Rules::default(),
            versions: crate::control::VERSIONS,
            busy: BTreeSet::new(),
        }
    }

    fn started(founders: &[u32]) -> Self {
        let mut cluster = Self::new(founders);
        for id in founders {
            cluster.start(*id);
        }
        cluster
    }

    fn ready(founders: &[u32]) -> Self {
        let mut cluster = Self::started(founders);
        let all: Vec<_> = founders.to_vec();
        cluster.until(5_000, |cluster| cluster.all_registered(&all));
        cluster.run(500);
        cluster
    }

    fn start(&mut self, id: u32) {
        self.sequence += 1;
        let fresh = Hard {
            cluster_id: None,
            broker_id: b(id),
            storage_id: StorageId(Uuid::from_u128(
                u128::from(self.sequence) << 32 | u128::from(id),
            )),
            boot: 0,
            epoch: ControllerEpoch(0),
            voted_for: None,
            accepted: None,
            committed: At::default(),
        };
        let mut disk = self.disks.remove(&b(id)).unwrap_or(fresh);
        disk.boot += 1;
        let config = ControlConfig {
            versions: self.versions,
            run_id: RunId(Uuid::from_u128(u128::from(self.sequence))),
            api_base: format!("http://b{id}:8080"),
            peer_base: format!("http://b{id}:9090"),
            zone: None,
            sealed: false,
            identity: false,
            kafka: None,
            genesis: self.founders.clone(),
            preempt: self.preempt,
            timeout_scale: 1,
            seed: self.sequence,
            rules: self.rules,
        };
        let machine = Control::new(self.now, disk.clone(), config);
        self.nodes.insert(
            b(id),
            Node {
                machine,
                disk,
                actions: Vec::new(),
                persists: 0,
            },
        );
    }

    fn kill(&mut self, id: u32) {
        let node = self.nodes.remove(&b(id)).unwrap();
        self.disks.insert(b(id), node.disk);
        self.queue.retain(|_, (to, _)| *to != b(id));
    }

    fn give(&mut self, id: BrokerId, input: Input) {
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        let actions = node.machine.step(self.now, input);
        for action in actions {
            if self
                .faults
                .as_mut()
                .is_some_and(|faults| faults.rng.random_ratio(faults.crash_permille, 1_000))
            {
                return self.kill(id.0);
            }
            let node = self.nodes.get_mut(&id).unwrap();
            if self.faults.is_none() {
                node.actions.push(action.clone());
            }
            match action {
                Action::Persist(hard) => {
                    assert!(hard.epoch >= node.disk.epoch, "a promise regressed");
                    node.disk = *hard;
                    node.persists += 1;
                    let accepted = node.disk.accepted.clone();
                    self.check_accepted(id, accepted);
                }
                Action::Send { to, message } => self.carry(id, to, message),
                Action::Reply { ticket, result } => {
                    self.replies.insert(ticket, result);
                }
                Action::Apply(image) => self.check_applied(id, image),
                Action::Pause { mut pause, .. } => {
                    pause
                        .partitions
                        .retain(|(partition, _)| !self.busy.contains(partition));
                    self.sequence += 1;
                    self.queue
                        .insert((self.now + 1, self.sequence), (id, Input::Paused(pause)));
                }
                Action::Halt { .. } => return self.kill(id.0),
                Action::Event(_) | Action::Stopped => {}
            }
        }
    }

    /// Records that a broker has accepted an image. The test treats the image as committed as soon
    /// as a majority of the image's voters have accepted it. The voters need not hold the image at
    /// the same time, and no broker needs to know about the majority.
    fn check_accepted(&mut self, id: BrokerId, accepted: Option<Arc<Image>>) {
        let Some(image) = accepted else { return };
        let holders = self.holders.entry((image.hash, image.at)).or_default();
        holders.insert(id);
        if holders.len() * 2 > image.voters.len() {
            self.check_committed(id, &image);
        }
    }

    fn check_committed(&mut self, id: BrokerId, image: &Image) {
        let hash = *self.chain.entry(image.at.version).or_insert(image.hash);
        assert_eq!(
            hash, image.hash,
            "two committed images at version {} (M1), seen on {id}",
            image.at.version
        );
    }

    fn check_applied(&mut self, id: BrokerId, image: Arc<Image>) {
        let hash = *self.chain.entry(image.at.version).or_insert(image.hash);
        assert_eq!(
            hash, image.hash,
            "two committed images at version {} (M1), seen on {id}",
            image.at.version
        );
        if self
            .newest
            .as_ref()
            .is_none_or(|newest| newest.at < image.at)
        {
            self.newest = Some(image);
        }
    }

    fn carry(&mut self, from: BrokerId, to: BrokerId, message: Message) {
        if let Message::Accept { epoch, .. } = &message {
            assert_eq!(
                *self.proposers.entry(*epoch).or_insert(from),
                from,
                "two controllers in {epoch} (E1)"
            );
            if self.loses_proposals == Some(from) {
                return;
            }
        }
        if self.cut.contains(&(from, to)) {
            return;
        }
        self.sequence += 1;
        let mut when = (self.now + 1, self.sequence);
        if let Some(faults) = &mut self.faults {
            when.0 += faults.rng.random_range(0..faults.delay_ms_max);
            if faults.rng.random_ratio(faults.loss_percent, 100) {
                return;
            }
            if faults.rng.random_ratio(5, 100) && self.nodes.contains_key(&to) {
                self.sequence += 1;
                let again = (when.0 + faults.rng.random_range(0..2_000), self.sequence);
                let from_storage = self.nodes[&from].disk.storage_id;
                let message = message.clone();
                self.queue.insert(
                    again,
                    (
                        to,
                        Input::Message {
                            from,
                            from_storage,
                            message,
                        },
                    ),
                );
            }
        }
        if self.nodes.contains_key(&to) {
            let from_storage = self.nodes[&from].disk.storage_id;
            self.queue.insert(
                when,
                (
                    to,
                    Input::Message {
                        from,
                        from_storage,
                        message,
                    },
                ),
            );
        } else {
            self.queue
                .insert(when, (from, Input::Unreachable { peer: to }));
        }
    }

    fn run(&mut self, ms: Mono) {
        let end = self.now + ms;
        while self.now < end {
            self.now += 1;
            while let Some(entry) = self
                .queue
                .first_entry()
                .filter(|entry| entry.key().0 <= self.now)
            {
                let (to, input) = entry.remove();
                self.give(to, input);
            }
            let due = self
                .nodes
                .iter()
                .filter(|(_, node)| node.machine.deadline() <= self.now);
            for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.give(id, Input::Tick);
            }
        }
    }

    /// Runs the cluster until `done` returns true, and returns how long that took in virtual
    /// milliseconds. Panics if it takes longer than `most`.
    fn until(&mut self, most: Mono, done: impl Fn(&Self) -> bool) -> Mono {
        let begun = self.now;
        while !done(self) {
            assert!(self.now < begun + most, "not done within {most} ms");
            self.run(1);
        }
        self.now - begun
    }

    fn controller(&self) -> Option<BrokerId> {
        self.nodes
            .iter()
            .find(|(_, node)| node.machine.status(self.now).leading)
            .map(|(id, _)| *id)
    }

    fn image(&self, id: u32) -> &Arc<Image> {
        self.nodes[&b(id)].machine.image().unwrap()
    }

    fn all_registered(&self, ids: &[u32]) -> bool {
        ids.iter()
            .all(|id| self.nodes[&b(*id)].machine.status(self.now).registered)
    }

    fn propose(&mut self, to: u32, command: Command) -> Result<CommittedChange, Refusal> {
        self.sequence += 1;
        let ticket = Ticket(self.sequence);
        self.give(b(to), Input::Propose { ticket, command });
        self.until(3_000, |cluster| cluster.replies.contains_key(&ticket));
        self.replies.remove(&ticket).unwrap()
    }

    fn found_anew(&mut self, at: u32, lost: &[u32]) -> Result<CommittedChange, Refusal> {
        self.sequence += 1;
        let ticket = Ticket(self.sequence);
        self.give(
            b(at),
            Input::FoundAnew {
                ticket,
                lost: lost.iter().map(|id| b(*id)).collect(),
            },
        );
        self.replies.remove(&ticket).expect("it is decided at once")
    }

    fn create(
        &mut self,
        to: u32,
        name: &str,
        partitions: u32,
        config: StoredConfig,
    ) -> Result<CommittedChange, Refusal> {
        self.sequence += 1;
        let id = TopicId(Uuid::from_u128(u128::from(self.sequence)));
        let name = TopicName::try_from(name).unwrap();
        let settings = fixture::settings(partitions, &config);
        self.propose(
            to,
            Command::CreateTopic {
                name,
                id,
                settings,
                leader: None,
                take_ownership: false,
            },
        )
    }

    fn events(&self, id: u32) -> Vec<Event> {
        let events = self.nodes[&b(id)]
            .actions
            .iter()
            .filter_map(|action| match action {
                Action::Event(event) => Some(event.clone()),
                _ => None,
            });
        events.collect()
    }
}

fn leaders(image: &Image) -> BTreeSet<Option<BrokerId>> {
    image
        .partitions()
        .map(|(_, _, entry)| entry.leader)
        .collect()
}
