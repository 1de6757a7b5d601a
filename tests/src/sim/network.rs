//! The simulated network: loss, delay, duplicates, reordering, one-way cuts, and packets that a
//! script holds back.

use super::rng::Rng;
use pubsub_core::contact::Membership;
use pubsub_core::ids::{BrokerId, ClusterId, StorageId};
use pubsub_core::partition::{RequestId, Role};
use pubsub_core::peer::messages::{Message, ReplicateReply, ReplicateRequest};
use pubsub_core::peer::notice::Notice;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

/// The payload of a packet between brokers.
#[derive(Clone, Debug)]
pub enum Body {
    /// A control message.
    Control(Message),
    /// A one-way notice, such as a health report or a log comparison message.
    Notice(Notice),
    /// A request for the receiver's view of the live brokers.
    MembershipRequest,
    /// The response to a `MembershipRequest`.
    Membership(Option<Membership>),
    /// A replication request.
    Push {
        /// The id of this request. The response repeats the id, so that the sender can match the
        /// two.
        push: u64,
        /// The serial number of the sending process. A broker's process gets a new serial number on
        /// each start.
        process: u64,
        request: ReplicateRequest,
    },
    /// The response to a replication request.
    Answer {
        /// The id from the request.
        push: u64,
        /// The serial number of the process that sent the request.
        process: u64,
        /// The id that the responding process assigned to the request when it received it.
        request: RequestId,
        reply: ReplicateReply,
    },
}

/// A message in transit.
#[derive(Clone, Debug)]
pub struct Packet {
    /// The sender.
    pub from: BrokerId,
    /// The sender's volume.
    pub from_storage: StorageId,
    /// The sender's cluster, if it belongs to one.
    pub cluster: Option<ClusterId>,
    /// The receiver.
    pub to: BrokerId,
    pub body: Body,
}

/// The decision of a scenario's network rule about one packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The packet is delivered normally.
    Pass,
    /// The packet is lost.
    Drop,
    /// The packet is held until the script releases it.
    Hold,
    /// The packet is delivered, and a copy is held until the script releases it.
    Copy,
}

type Rule = Rc<dyn Fn(&Packet) -> Verdict>;

/// The network's present state.
pub struct Network {
    cuts: BTreeSet<(BrokerId, BrokerId)>,
    /// How many packets out of a thousand are lost.
    pub loss: u64,
    /// How many packets out of a thousand are delivered twice.
    pub duplicates: u64,
    /// The minimum and maximum latency, in milliseconds.
    pub delay: (u64, u64),
    rule: Option<Rule>,
    held: Vec<Packet>,
    /// For each broker, the peers whose addresses it knows.
    pub known: BTreeMap<BrokerId, BTreeSet<BrokerId>>,
    /// Addresses that have been reused by another broker. Packets for the broker in the key are
    /// delivered to the broker in the value.
    pub reused: BTreeMap<BrokerId, BrokerId>,
    /// The number of packets that reached the wrong broker.
    pub misdirected: u64,
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cuts {:?} loss {} delay {:?}",
            self.cuts, self.loss, self.delay
        )
    }
}

impl Default for Network {
    fn default() -> Self {
        Self {
            cuts: BTreeSet::new(),
            loss: 0,
            duplicates: 0,
            delay: (1, 5),
            rule: None,
            held: Vec::new(),
            known: BTreeMap::new(),
            reused: BTreeMap::new(),
            misdirected: 0,
        }
    }
}

impl Network {
    /// Cuts the link from one broker to another. The opposite direction is unaffected.
    pub fn cut(&mut self, from: BrokerId, to: BrokerId) {
        if from != to {
            self.cuts.insert((from, to));
        }
    }

    /// Restores the link from one broker to another.
    pub fn mend(&mut self, from: BrokerId, to: BrokerId) {
        self.cuts.remove(&(from, to));
    }

    /// Cuts both ways between `one` and each of `others`.
    pub fn isolate(&mut self, one: BrokerId, others: impl IntoIterator<Item = BrokerId>) {
        for other in others {
            self.cut(one, other);
            self.cut(other, one);
        }
    }

    /// Returns the broker that currently has the address of broker `of`.
    pub(crate) fn address(&self, of: BrokerId) -> BrokerId {
        self.reused.get(&of).copied().unwrap_or(of)
    }

    /// Ends all network faults. The packet rule that the scenario installed stays in effect, and
    /// packets that the rule is holding are not released.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.reused.clear();
        self.loss = 0;
        self.duplicates = 0;
        self.delay = (1, 5);
    }

    /// Returns whether the link from `from` to `to` is not cut.
    pub fn open(&self, from: BrokerId, to: BrokerId) -> bool {
        !self.cuts.contains(&(from, to))
    }

    /// Applies `rule` to every packet from now on.
    pub fn rule(&mut self, rule: impl Fn(&Packet) -> Verdict + 'static) {
        self.rule = Some(Rc::new(rule));
    }

    /// Removes the script's rule. Held packets stay held.
    pub fn no_rule(&mut self) {
        self.rule = None;
    }

    /// Removes and returns the packets that a rule held back, oldest first.
    pub fn take_held(&mut self) -> Vec<Packet> {
        std::mem::take(&mut self.held)
    }

    /// Returns the packets that a rule holds back.
    pub fn held(&self) -> &[Packet] {
        &self.held
    }

    /// Applies the scenario's packet rule to a packet. If the verdict is `Hold` or `Copy`, stores a
    /// copy of the packet for later release. Returns whether to deliver the packet now.
    pub(crate) fn judge(&mut self, packet: &Packet) -> bool {
        let verdict = self
            .rule
            .as_ref()
            .map_or(Verdict::Pass, |rule| rule(packet));
        if matches!(verdict, Verdict::Hold | Verdict::Copy) {
            self.held.push(packet.clone());
        }
        matches!(verdict, Verdict::Pass | Verdict::Copy)
    }

    /// Decides randomly how a packet is delivered. Returns the delay of each delivery in
    /// milliseconds: none if the packet is lost, two if it is duplicated, and otherwise one.
    pub(crate) fn ways(&self, rng: &mut Rng) -> Vec<u64> {
        if rng.chance(self.loss) {
            return Vec::new();
        }
        let mut ways = vec![rng.between(self.delay)];
        if rng.chance(self.duplicates) {
            ways.push(rng.between((self.delay.0, self.delay.1 * 4)));
        }
        ways
    }
}

/// Returns a short name of what a packet carries, for traces and rules.
pub fn kind(body: &Body) -> &'static str {
    match body {
        Body::Notice(_) => "notice",
        Body::MembershipRequest | Body::Membership(_) => "membership",
        Body::Push { .. } => "push",
        Body::Answer { .. } => "answer",
        Body::Control(message) => match message {
            Message::Election { .. } => "election",
            Message::Ok { .. } => "ok",
            Message::Claim { .. } => "claim",
            Message::Grant { .. } => "grant",
            Message::Coordinator { .. } => "coordinator",
            Message::Accept { .. } => "accept",
            Message::Accepted { .. } => "accepted",
            Message::NeedFull { .. } => "need-full",
            Message::Fenced { .. } => "fenced",
            Message::Heartbeat { .. } => "heartbeat",
            Message::HeartbeatAck { .. } => "heartbeat-ack",
            Message::Committed { .. } => "committed",
            Message::Handover { .. } => "handover",
            Message::Register(_) => "register",
            Message::AlterIsr(_) => "alter-isr",
            Message::RegisterRefused { .. } => "register-refused",
            Message::Pause(_) => "pause",
            Message::Paused(_) => "paused",
            Message::Gossip(_) => "gossip",
        },
    }
}

/// Returns a short name of a role.
pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Offline => "offline",
    }
}
