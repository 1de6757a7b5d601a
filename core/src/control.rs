//! The control plane of one broker: election, register, registration, sessions, gossip, composed into one machine.

mod allowance;
mod backups;
mod balance;
mod bootstrap;
mod candidacy;
mod catch_up;
mod change;
#[cfg(test)]
mod cluster;
mod controller;
mod draft;
mod drain;
mod elect;
mod election;
mod event;
mod extras;
#[cfg(test)]
mod fixture;
mod forget;
mod found_anew;
pub mod gossip;
mod grants;
mod handover;
pub mod image;
pub mod kafka_settings;
pub mod leave;
mod machine;
mod moves;
mod pause;
mod placement;
mod policy;
pub mod rebalance;
mod register;
mod risks;
mod session;
#[cfg(test)]
mod single_rules;
mod state;
mod status;
mod successors;
mod tenants;
mod timing;
mod tombstones;
mod topics;
mod voters;

pub use bootstrap::BootstrapObstacle;
pub use catch_up::CatchUp;
pub use event::{Event, IsrCause};
pub use extras::Extras;
pub use machine::Control;
pub use moves::replicas_after_cancel;
pub use policy::check;
pub use status::{Counters, Risks, Status};
pub use tenants::check_partition_quota;
pub use topics::{check_owner, default_replication_factor};

use crate::access::GrantSpec;
use crate::health::assessment::Assessment;
use crate::ids::{
    At, BrokerId, ClusterId, ControllerEpoch, LeaderEpoch, RunId, StorageId, TopicId, TopicName,
    Voter,
};
use crate::peer::notice::Decline;
use crate::rules::Rules;
use crate::wire::admin::TopicSettings;
use crate::wire::internal::{AlterIsr, Message, Pause};
use crate::wire::tenants::Tenant;
use image::Image;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Feature levels that this program reads and writes, oldest and newest.
pub const VERSIONS: (u16, u16) = (1, 9);
/// The feature level from which the image holds partitioners and Kafka settings.
pub const EXTRAS_LEVEL: u16 = 8;
/// The feature level from which on brokers keep the state of work queues, and delayed records.
pub const QUEUES_LEVEL: u16 = 7;

/// Names one admin request until its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// What a broker may never forget (E2): written whole, synced, before any later action runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hard {
    /// The cluster this volume belongs to, once it does.
    pub cluster_id: Option<ClusterId>,
    /// The broker this volume belongs to.
    pub broker_id: BrokerId,
    /// This volume.
    pub storage_id: StorageId,
    /// How many processes were started on it, this one included.
    pub boot: u64,
    /// Highest controller epoch promised or seen.
    pub epoch: ControllerEpoch,
    /// To whom `epoch` was promised; a broker that comes back on another volume is somebody else.
    pub voted_for: Option<Voter>,
    /// The newest accepted image.
    pub accepted: Option<Arc<Image>>,
    /// Newest place known to be committed.
    pub committed: At,
}

/// What makes up one control machine; see [`Control::new`].
#[derive(Clone, Debug)]
pub struct ControlConfig {
    /// This process.
    pub run_id: RunId,
    /// Base URL of the client listener, to be told to others.
    pub api_base: String,
    /// Base URL of the peer listener.
    pub peer_base: String,
    /// Where this process speaks Kafka's protocol, `host:port`, to be told to others.
    pub kafka: Option<String>,
    /// Failure domain.
    pub zone: Option<String>,
    /// Oldest and newest feature level that this program reads and writes; [`VERSIONS`] in production.
    pub versions: (u16, u16),
    /// Whether the shell seals the records that it stores.
    pub sealed: bool,
    /// Whether clients of a cluster that is founded must say who they are.
    pub identity: bool,
    /// Founders of a new cluster; `None`: never founds one. May become known later ([`Input::Genesis`]).
    pub genesis: Option<Vec<BrokerId>>,
    /// As controller, hand the role to a higher voter that has been back for a while (Bully's preemption, never by force).
    pub preempt: bool,
    /// Multiplies every timeout: 1 on a LAN, more on starved machines or a WAN.
    pub timeout_scale: u32,
    /// Seed of all randomness in the machine.
    pub seed: u64,
    /// The rules that hold; all of them in production.
    pub rules: Rules,
}

/// What happens to a control machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time passed. Due at [`Control::deadline`], and harmless more often.
    Tick,
    /// A message arrived. `from` is authenticated by the shell.
    Message {
        /// The sender.
        from: BrokerId,
        /// The sender's volume.
        from_storage: StorageId,
        /// The message.
        message: Message,
    },
    /// A connection to the peer listener was refused: its process is gone.
    Unreachable {
        /// Whose.
        peer: BrokerId,
    },
    /// Founders became known from discovery. Ignored once they are known, or the volume belongs to a cluster.
    Genesis(Vec<BrokerId>),
    /// Brokers that the shell has addresses of, from configuration or discovery. Hints: an unregistered process
    /// announces itself to them. Added to those known already.
    Peers(Vec<BrokerId>),
    /// A request to discovery has ended. Follows its [`Input::Peers`], and precedes its [`Input::Genesis`].
    Discovery {
        /// Whether it succeeded.
        responded: bool,
    },
    /// An admin request that reached this broker. Answered by [`Action::Reply`] with the same ticket.
    Propose {
        /// For the reply.
        ticket: Ticket,
        /// What to do.
        command: Command,
    },
    /// Several admin requests, as if one after the other, but for the one image that they are committed in.
    ProposeAll(Vec<(Ticket, Command)>),
    /// Go on as the only voter: most of the others lost their volumes for good. Answered by [`Action::Reply`].
    FoundAnew {
        /// For the reply.
        ticket: Ticket,
        /// Whose volumes are gone.
        lost: BTreeSet<BrokerId>,
    },
    /// A leader on this broker wants its ISR changed; sent on to the controller. Never answered: the image tells.
    AlterIsr(AlterIsr),
    /// This broker was asked for something that needs a feature level. The controller raises it once all brokers can follow.
    Need {
        /// The level.
        level: u16,
    },
    /// Whether this broker's storage takes writes.
    Storage {
        /// It does.
        healthy: bool,
    },
    /// Elected replicas refuse to lead.
    Declined(Vec<Decline>),
    /// The health monitor's conclusions changed.
    Health(Assessment),
    /// The last [`Action::Persist`] took this long.
    Persisted {
        /// Its duration.
        took_ms: u64,
    },
    /// The response to [`Action::Pause`]: the same request, with only the partitions that have no publish in flight.
    Paused(Pause),
    /// The process is about to stop: hand over what it leads. [`Action::Stopped`] says when that is done or given up.
    Stop,
}

/// What the shell must do, in order. A failed [`Action::Persist`] ends the process: nothing after it may happen.
#[derive(Clone, Debug)]
pub enum Action {
    /// Write and sync.
    Persist(Box<Hard>),
    /// Send; loss is fine.
    Send {
        /// To whom.
        to: BrokerId,
        /// What.
        message: Message,
    },
    /// This image is committed, newer than any applied before, and to be obeyed.
    Apply(Arc<Image>),
    /// The outcome of [`Input::Propose`].
    Reply {
        /// As given.
        ticket: Ticket,
        /// What was committed, or why not.
        result: Result<Outcome, Refusal>,
    },
    /// Refuse new publishes to partitions whose leadership is about to move, and respond with [`Input::Paused`].
    Pause {
        /// The controller's request.
        pause: Pause,
        /// How long to wait for the publishes in flight.
        wait_ms: u64,
        /// When to accept publishes again if leadership has not moved.
        lasts_ms: u64,
    },
    /// Something to log, count and show.
    Event(Event),
    /// Leaderships and the controller's role are handed over, or that took too long.
    Stopped,
    /// This process may not go on, e.g. because a newer one has its id.
    Halt {
        /// For the exit message.
        reason: String,
    },
}

/// An admin request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Command {
    /// Creates a topic. The same name with the same settings succeeds with `created: false`.
    CreateTopic {
        /// Name.
        name: TopicName,
        /// Identity to be given to it; made by the shell.
        id: TopicId,
        /// What it is to be; the rest gets its default, or is as the topic has it.
        settings: TopicSettings,
        /// Preferred leader of partition 0 (the seed's `owner_id`).
        leader: Option<BrokerId>,
        /// Replace the owner of a topic that is there already, whoever that is.
        #[serde(default)]
        take_ownership: bool,
    },
    /// Deletes a topic.
    DeleteTopic {
        /// Name.
        name: TopicName,
        /// Only if this is the owner's `uid`, or there is none.
        #[serde(default)]
        owner_uid: Option<String>,
        /// Only if these lead its partitions still: each said in its epoch that it holds no record.
        #[serde(default)]
        empty: Option<Vec<(BrokerId, LeaderEpoch)>>,
    },
    /// Changes a topic's settings, and grows its partitions if asked for.
    AlterTopic {
        /// Name.
        name: TopicName,
        /// What to change of what the image has when it is committed.
        change: TopicSettings,
        /// Only if this is the owner's `uid`, or there is none.
        owner_uid: Option<String>,
        /// Replace the owner, whoever that is.
        take_ownership: bool,
    },
    /// Adds a replica to every partition of a topic; it joins the ISR once it has caught up.
    AddReplica {
        /// Topic.
        name: TopicName,
        /// Where.
        broker: BrokerId,
    },
    /// Drops a replica from every partition of a topic; refused for the leader or below the ISR floor.
    RemoveReplica {
        /// Topic.
        name: TopicName,
        /// Where.
        broker: BrokerId,
    },
    /// Moves partitions of a topic to other brokers: the new replicas catch up and join the ISR, then the others are
    /// dropped in one commit. Partitions that are there, or on their way there, already stay as they are.
    Reassign {
        /// Topic.
        name: TopicName,
        /// Partitions, and which brokers shall hold each, preferred leader first.
        moves: Vec<(u32, Vec<BrokerId>)>,
    },
    /// Takes back all moves of a topic that are under way: the added replicas are dropped, the others stay.
    CancelMoves {
        /// Topic.
        name: TopicName,
    },
    /// Replaces a grant, or takes it away. The outcome names no topic.
    SetGrant {
        /// Its name.
        name: String,
        /// The new one.
        grant: Option<GrantSpec>,
    },
    /// Replaces the keys of service accounts' tokens. The outcome names no topic.
    SetAccountKeys {
        /// As Kubernetes publishes them.
        keys: serde_json::Value,
    },
    /// Records that a scheduled backup has succeeded. The outcome names no topic.
    RecordBackup {
        /// When, ms since 1970.
        at_ms: i64,
    },
    /// Replaces a tenant, or deletes it. The outcome names no topic.
    SetTenant {
        /// Its name.
        name: String,
        /// The new one.
        tenant: Option<Box<Tenant>>,
    },
    /// Empties a broker: its leaderships and then its replicas go to others, and nothing is placed on it any more. It
    /// keeps its vote, if it has one. The outcome names no topic.
    Drain {
        /// Which.
        broker: BrokerId,
    },
    /// Lets a broker that was being emptied take part again. The outcome names no topic.
    CancelDrain {
        /// Which.
        broker: BrokerId,
    },
    /// Removes a drained and stopped broker from the image. The outcome names no topic.
    ForgetBroker {
        /// Which.
        broker: BrokerId,
    },
    /// Starts, continues or cancels a rebalance. The outcome names no topic.
    Rebalance {
        /// What to do.
        request: rebalance::Rebalance,
    },
    /// Lets rebalances move a topic's manually placed partitions.
    Unpin {
        /// Topic.
        name: TopicName,
    },
    /// Gives partitions of a topic another leader.
    Elect {
        /// Topic.
        name: TopicName,
        /// One partition; all if not given.
        partition: Option<u32>,
        /// Who shall lead; the preferred replica, or without a clean choice any live one, if not given.
        broker: Option<BrokerId>,
        /// Give partitions without a leader to a replica that is not in sync: acknowledged records are lost.
        unclean: bool,
    },
    /// Does what is wanted of a topic only if this is its owner's `uid`, or there is none.
    ForOwner {
        /// Topic.
        name: TopicName,
        /// Expected.
        owner_uid: String,
        /// What is wanted.
        wanted: Box<Command>,
    },
    /// Creates, alters or deletes a topic with extras.
    WithExtras {
        /// The extras.
        extras: Extras,
        /// What is wanted.
        wanted: Box<Command>,
    },
}

/// What an admin request led to; committed when seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The image that holds the result.
    pub at: At,
    /// The topic concerned.
    pub topic: TopicId,
    /// Whether anything was changed.
    pub changed: bool,
}

/// Why an admin request was not done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(tag = "refusal", rename_all = "snake_case")]
pub enum Refusal {
    /// Another broker is controller (or none is known). Definite: nothing was changed.
    #[error("this broker is not the controller")]
    NotController {
        /// Who may be.
        controller: Option<BrokerId>,
    },
    /// Leadership was lost while it was proposed. Ambiguous: it may yet be committed.
    #[error(
        "the controller changed before the request was committed; it may or may not take effect"
    )]
    Unknown,
    /// A topic of that name is not as it was to be.
    #[error("topic {name} exists with different settings: {}", differs.join(", "))]
    TopicExists {
        /// Its name.
        name: TopicName,
        /// The settings that differ, as they are called in the API.
        differs: Vec<String>,
    },
    /// The topic belongs to somebody else.
    #[error("topic {name} has another owner")]
    TopicOwned {
        /// Its name.
        name: TopicName,
        /// Whose it is.
        owner: serde_json::Value,
    },
    /// Too many changes are waiting. Definite: nothing was changed.
    #[error("too many changes are pending, and nothing was changed; retry in a second")]
    Overloaded,
    /// The topic's leaders are not those any more that were asked whether it is empty. Definite: nothing was changed.
    #[error(
        "the leaders of topic {name} changed while the topic was being checked for records; nothing was \
        deleted, try again"
    )]
    LeadersMoved {
        /// Its name.
        name: TopicName,
    },
    /// The cluster is not far enough yet; the text says with what. Definite: nothing was changed.
    #[error("{detail}")]
    NotYet {
        /// What is missing.
        detail: String,
    },
    /// There is no such topic.
    #[error("topic {name} does not exist")]
    TopicNotFound {
        /// As asked for.
        name: TopicName,
    },
    /// There is no such broker.
    #[error("broker {broker} is not registered")]
    BrokerNotFound {
        /// As asked for.
        broker: BrokerId,
    },
    /// Fewer brokers are alive than the replicas that were asked for need.
    #[error("{wanted} live brokers are needed, but the cluster has {alive}")]
    TooFewBrokers {
        /// As many are needed.
        wanted: u32,
        /// Live brokers.
        alive: u32,
    },
    /// The request can't be done in the present state; the text says why and what to do.
    #[error("{detail}")]
    Conflict {
        /// Why, and what to do.
        detail: String,
    },
    /// The change would take a tenant over a quota. Definite: nothing was changed.
    #[error("{detail}")]
    QuotaExceeded {
        /// The tenant, the quota and its limit.
        detail: String,
    },
    /// The request itself is wrong.
    #[error("{detail}")]
    Invalid {
        /// Which field, and what it may be.
        detail: String,
    },
}
