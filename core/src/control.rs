//! The control plane of one broker. This one state machine handles controller elections, the
//! replication of cluster metadata, broker registration, sessions and gossip.

mod allowance;
mod backups;
mod balance;
mod bootstrap;
mod candidacy;
mod catch_up;
mod change;
mod controller;
mod draft;
mod drain;
mod elect;
mod election;
mod event;
mod extras;
#[cfg(test)]
pub(crate) mod fixture;
mod forget;
mod found_anew;
pub mod gossip;
mod grants;
mod handover;
pub mod image;
pub mod kafka_settings;
pub mod leave;
mod losses;
mod machine;
mod mirroring;
mod moves;
mod pause;
mod placement;
mod policy;
pub mod rebalance;
mod register;
mod risks;
mod session;
mod settings;
mod state;
mod status;
mod successors;
mod tenants;
#[cfg(test)]
mod tests;
mod timing;
mod tombstones;
mod topics;
mod upgrade;
mod voters;

pub use bootstrap::BootstrapObstacle;
pub use catch_up::CatchUp;
pub use event::{Event, IsrCause, unclean_elections};
pub use extras::Extras;
pub use machine::Control;
pub use mirroring::mirrored_config;
pub use moves::replicas_after_cancel;
pub use policy::check;
pub use status::{Counters, Risks, Status};
pub use tenants::{
    bounded_replication_factor, check_partition_quota, check_replication_factor, tenant_feature,
};
pub use topics::{check_owner, check_owner_size, check_schema_size, default_replication_factor};
pub use upgrade::{may_have_outdated_brokers, outdated_broker_message};

use crate::access::GrantSpec;
use crate::health::assessment::Assessment;
use crate::ids::{
    At, BrokerId, ClusterId, ControllerEpoch, LeaderEpoch, RunId, StorageId, TopicId, TopicName,
    Voter,
};
use crate::mirror::Inherited;
use crate::mirror::wire::ModeChange;
use crate::peer::messages::{AlterIsr, Message, Pause};
use crate::peer::notice::Decline;
use crate::rules::Rules;
use crate::wire::admin::TopicPatch;
use crate::wire::tenants::Tenant;
use image::Image;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The oldest and newest feature levels that this program can read and write.
pub const VERSIONS: (u16, u16) = (1, 11);

/// Matches an admin request with its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A broker's durable state, which includes its election promises. The state is written as a whole
/// and synced before any later action runs, so a promise is on disk before it is sent (E2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hard {
    /// The cluster that this volume belongs to, if it has joined one.
    pub cluster_id: Option<ClusterId>,
    /// The broker this volume belongs to.
    pub broker_id: BrokerId,
    /// The id of this volume.
    pub storage_id: StorageId,
    /// The number of processes that were started on this volume, including this one.
    pub boot: u64,
    /// The highest controller epoch in which this broker has voted or accepted a controller.
    pub epoch: ControllerEpoch,
    /// The candidate that this broker voted for in `epoch`. A candidate that restarts with a
    /// different volume counts as a different candidate.
    pub voted_for: Option<Voter>,
    /// The newest image that this broker has accepted from a controller. It may not be committed
    /// yet.
    pub accepted: Option<Arc<Image>>,
    /// The epoch and version of the newest image that is known to be committed.
    pub committed: At,
}

/// The configuration of the control state machine. See [`Control::new`].
#[derive(Clone, Debug)]
pub struct ControlConfig {
    /// The id of this run of the broker process. It changes with every restart.
    pub run_id: RunId,
    /// The advertised base URL of the client listener.
    pub api_base: String,
    /// Base URL of the peer listener.
    pub peer_base: String,
    /// The advertised address of the Kafka listener, as `host:port`.
    pub kafka: Option<String>,
    /// The failure domain that this broker runs in, such as an availability zone.
    pub zone: Option<String>,
    /// Oldest and newest feature level that this program reads and writes; [`VERSIONS`] in
    /// production.
    pub versions: (u16, u16),
    /// Whether this broker encrypts the records that it stores.
    pub sealed: bool,
    /// Whether a newly created cluster requires clients to authenticate.
    pub identity: bool,
    /// The founders (initial voters) of a new cluster. With `None`, this broker does not create a
    /// cluster. The list may become known later ([`Input::Genesis`]).
    pub genesis: Option<Vec<BrokerId>>,
    /// Whether the controller hands over its role to a restarted voter with a higher id, once that
    /// voter has been running for a while. This is like preemption in the Bully algorithm, except
    /// that the controller steps down voluntarily.
    pub preempt: bool,
    /// A factor that multiplies every timeout. It is 1 on a LAN, and higher on overloaded machines
    /// or a WAN.
    pub timeout_scale: u32,
    /// The seed for all randomness in the state machine.
    pub seed: u64,
    /// The protocol rules that are enabled. Tests can disable individual rules, but all rules are
    /// enabled in production.
    pub rules: Rules,
}

/// An input to the control state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed. A tick is due at [`Control::deadline`], and extra ticks are harmless.
    Tick,
    /// A message from another broker has arrived. The caller has already authenticated the sender,
    /// `from`.
    Message {
        /// The sender.
        from: BrokerId,
        /// The sender's volume.
        from_storage: StorageId,
        message: Message,
    },
    /// A connection to a broker's peer listener was refused, so its process is not running.
    Unreachable {
        /// The broker that refused the connection.
        peer: BrokerId,
    },
    /// Discovery has reported its list of voters. The first list names the founders of a new
    /// cluster, and a later one can add voters. This input is ignored if this broker is configured
    /// with its own list.
    Genesis(Vec<BrokerId>),
    /// The brokers whose addresses this broker has learned from its configuration or from
    /// discovery. They are added to the known brokers, but only as a hint. This broker announces
    /// itself to them until it is registered.
    Peers(Vec<BrokerId>),
    /// A request to the discovery service has completed. The results of one request arrive in this
    /// order: [`Input::Peers`], this input, and then [`Input::Genesis`].
    Discovery {
        /// Whether the request succeeded.
        responded: bool,
    },
    /// An admin request that reached this broker. The response is an [`Action::Reply`] with the
    /// same ticket.
    Propose {
        /// Identifies this request in the `Action::Reply` that responds to it.
        ticket: Ticket,
        /// The requested change.
        command: Command,
    },
    /// Several admin requests. They are processed in order, but committed in a single image.
    ProposeAll(Vec<(Ticket, Command)>),
    /// A request to recover the cluster with this broker as its only voter. It is used when a
    /// majority of the voters have permanently lost their volumes. The response is an
    /// [`Action::Reply`].
    FoundAnew {
        /// Identifies this request in the `Action::Reply` that responds to it.
        ticket: Ticket,
        /// The brokers whose volumes are lost.
        lost: BTreeSet<BrokerId>,
    },
    /// A partition leader on this broker requests an ISR change. The request is forwarded to the
    /// controller. There is no reply, because the leader sees the result in a later image.
    AlterIsr(AlterIsr),
    /// This broker received a request that requires a higher feature level than the cluster has.
    /// The controller raises the cluster's level once all brokers support the required level.
    Need {
        /// The required feature level.
        level: u16,
    },
    /// Reports the health of this broker's storage.
    Storage {
        /// Whether the storage accepts writes.
        healthy: bool,
    },
    /// Replicas on this broker were elected as partition leaders, but decline the leadership.
    Declined(Vec<Decline>),
    /// The health monitor's conclusions changed.
    Health(Assessment),
    /// The last [`Action::Persist`] has completed.
    Persisted {
        /// How long the write took.
        took_ms: u64,
    },
    /// The response to [`Action::Pause`]. It repeats the pause request, but lists only the
    /// partitions that no longer have a publish in flight.
    Paused(Pause),
    /// The process is about to stop and must hand over its leaderships. [`Action::Stopped`] reports
    /// when the handover has finished or timed out.
    Stop,
}

/// An action that the shell (the task that runs this state machine) must perform. Actions must be
/// performed in order. If an [`Action::Persist`] fails, the process must exit without performing
/// any later action.
#[derive(Clone, Debug)]
pub enum Action {
    /// Write and sync the durable state.
    Persist(Box<Hard>),
    /// Send a message. It may be lost.
    Send {
        /// The recipient.
        to: BrokerId,
        message: Message,
    },
    /// Apply this image. It is committed, and newer than any image that was applied before.
    Apply(Arc<Image>),
    /// The outcome of [`Input::Propose`].
    Reply {
        /// The ticket of the request.
        ticket: Ticket,
        /// The committed result, or the reason for the rejection.
        result: Result<CommittedChange, Refusal>,
    },
    /// Refuse new publishes to partitions whose leadership is about to move, and respond with
    /// [`Input::Paused`].
    Pause {
        /// The controller's pause request, which lists the partitions.
        pause: Pause,
        /// How long to wait for the publishes in flight to finish, in milliseconds.
        wait_ms: u64,
        /// How long the pause lasts, in milliseconds. If leadership has not moved by then, the
        /// partitions accept publishes again.
        lasts_ms: u64,
    },
    /// An event to log, count and display.
    Event(Event),
    /// The response to `Input::Stop`. This broker has handed over its partition leaderships and its
    /// role as controller, or the handover has timed out.
    Stopped,
    /// This process must exit, for example because a newer process has its broker id.
    Halt {
        /// The reason, for the exit message.
        reason: String,
    },
}

/// An admin request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Command {
    /// Creates a topic. If the topic already exists with the same settings, the command succeeds,
    /// and the HTTP API reports `created: false`.
    CreateTopic {
        name: TopicName,
        /// The id for the new topic. The caller generates it, because the state machine generates
        /// no random ids.
        id: TopicId,
        /// The requested settings. Omitted settings get their defaults, or keep the values of an
        /// existing topic.
        settings: TopicPatch,
        /// The preferred leader of partition 0 (`owner_id` in the API).
        leader: Option<BrokerId>,
        /// Replace the current owner if the topic already exists.
        #[serde(default)]
        take_ownership: bool,
    },
    /// Deletes a topic.
    DeleteTopic {
        name: TopicName,
        /// Delete the topic only if its owner has this `uid`, or if it has no owner.
        #[serde(default)]
        owner_uid: Option<String>,
        /// Set if the deletion requires the topic to be empty. For each partition, it has the
        /// leader that reported the partition as empty, and that leader's epoch. The topic is
        /// deleted only if none of these has changed.
        #[serde(default)]
        empty: Option<Vec<(BrokerId, LeaderEpoch)>>,
    },
    /// Changes a topic's settings, and adds partitions if requested.
    AlterTopic {
        name: TopicName,
        /// The changes. They are applied to the topic's current settings when the command is
        /// committed.
        change: TopicPatch,
        /// Change the topic only if its owner has this `uid`, or if it has no owner.
        owner_uid: Option<String>,
        /// Whether to replace the topic's current owner.
        take_ownership: bool,
        /// The time of the request, in milliseconds since 1970.
        now_ms: i64,
    },
    /// Adds a replica on one broker to every partition of a topic. Each new replica joins the ISR
    /// once it has caught up.
    AddReplica {
        /// The topic's name.
        name: TopicName,
        /// The broker that gets the new replicas.
        broker: BrokerId,
    },
    /// Removes a broker's replica from every partition of a topic. Rejected if any of these
    /// replicas is a leader, or if an ISR would fall below its minimum size.
    RemoveReplica {
        /// The topic's name.
        name: TopicName,
        /// The broker whose replicas are removed.
        broker: BrokerId,
    },
    /// Moves partitions of a topic to other brokers. The new replicas catch up and join the ISR,
    /// and then the old replicas are removed in one commit. Partitions that are already on the
    /// target brokers, or moving there, are unchanged.
    Reassign {
        /// The topic's name.
        name: TopicName,
        /// Each partition with its target brokers, preferred leader first.
        moves: Vec<(u32, Vec<BrokerId>)>,
    },
    /// Cancels all partition moves in progress for a topic. The added replicas are removed, and the
    /// original replicas stay.
    CancelMoves {
        /// The topic's name.
        name: TopicName,
    },
    /// Creates, replaces or deletes a grant.
    SetGrant {
        /// The grant's name.
        name: String,
        /// The new grant. `None` deletes it.
        grant: Option<GrantSpec>,
    },
    /// Replaces the keys that verify service account tokens.
    SetAccountKeys {
        /// The keys, as Kubernetes publishes them.
        keys: serde_json::Value,
    },
    /// Changes the mode of a topic, or creates or updates a mirror.
    Mirror {
        change: Box<ModeChange>,
        /// The id of the topic, if one is created.
        new_id: TopicId,
        /// The time of the request, in milliseconds since 1970.
        now_ms: i64,
        /// What the mirror has of its source, if the change promotes it.
        inherited: Option<Inherited>,
    },
    /// Records that dead letters are about to be redriven from a topic.
    NoteRedrives {
        /// The dead-letter topic.
        topic: TopicId,
    },
    /// Records that a scheduled backup has succeeded.
    RecordBackup {
        /// The time of the backup, in milliseconds since 1970.
        at_ms: i64,
    },
    /// Creates, replaces or deletes a tenant.
    SetTenant {
        /// The tenant's name.
        name: String,
        /// The new tenant. `None` deletes it.
        tenant: Option<Box<Tenant>>,
    },
    /// Drains a broker. Its leaderships and then its replicas move to other brokers, and no new
    /// replicas are placed on it. A voter remains a voter.
    Drain { broker: BrokerId },
    /// Cancels a drain and returns the broker to service.
    CancelDrain { broker: BrokerId },
    /// Removes a drained and stopped broker from the image.
    ForgetBroker { broker: BrokerId },
    /// Starts, continues or cancels a rebalance.
    Rebalance { request: rebalance::Rebalance },
    /// Lets rebalances move a topic's manually placed partitions.
    Unpin {
        /// The topic's name.
        name: TopicName,
    },
    /// Elects new leaders for partitions of a topic.
    Elect {
        /// The topic's name.
        name: TopicName,
        /// The partition. `None` means all partitions.
        partition: Option<u32>,
        /// The new leader. The default is the preferred replica. If only an unclean election is
        /// possible, the default is any live replica.
        broker: Option<BrokerId>,
        /// Whether to allow an unclean election, in which an out-of-sync replica becomes the leader
        /// of a partition that has none. Acknowledged records that this replica lacks are lost.
        unclean: bool,
    },
    /// Runs a command only if the topic's owner has this `uid`, or if the topic has no owner.
    ForOwner {
        /// The topic's name.
        name: TopicName,
        /// The expected `uid` of the owner.
        owner_uid: String,
        /// The command to run.
        wanted: Box<Command>,
    },
    /// Creates, alters or deletes a topic with additional options, such as its partitioner.
    WithExtras {
        /// The additional options.
        extras: Extras,
        /// The command to run.
        wanted: Box<Command>,
    },
}

/// The result of an admin request. It is returned only after it is committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedChange {
    /// The epoch and version of the image that contains the result.
    pub at: At,
    /// The affected topic, or the nil UUID if the command affects no topic.
    pub topic: TopicId,
    /// Whether anything was changed.
    pub changed: bool,
}

/// Why an admin request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(tag = "refusal", rename_all = "snake_case")]
pub enum Refusal {
    /// Another broker is the controller, or no controller is known. Nothing was changed.
    #[error("this broker is not the controller")]
    NotController {
        /// The broker that is believed to be the controller.
        controller: Option<BrokerId>,
    },
    /// The controller lost its role while the change was being proposed. The change may still be
    /// committed.
    #[error(
        "the controller changed before the request was committed; it may or may not take effect"
    )]
    Unknown,
    /// The topic already exists with different settings.
    #[error("topic {name} exists with different settings: {}", differs.join(", "))]
    TopicExists {
        /// The topic's name.
        name: TopicName,
        /// The API names of the settings that differ.
        differs: Vec<String>,
    },
    /// The topic has a different owner.
    #[error("topic {name} has another owner")]
    TopicOwned {
        /// The topic's name.
        name: TopicName,
        /// The current owner.
        owner: serde_json::Value,
    },
    /// Too many changes are pending. Nothing was changed.
    #[error("too many changes are pending, and nothing was changed; retry in a second")]
    Overloaded,
    /// A request to delete an empty topic failed, because partition leaders changed after the topic
    /// was found to be empty. Nothing was changed.
    #[error(
        "the leaders of topic {name} changed while the topic was being checked for records; nothing was \
        deleted, try again"
    )]
    LeadersMoved {
        /// The topic's name.
        name: TopicName,
    },
    /// The cluster is not ready for the request yet. Nothing was changed.
    #[error("{detail}")]
    NotYet {
        /// A message that explains what is missing.
        detail: String,
    },
    /// There is no such topic.
    #[error("topic {name} does not exist")]
    TopicNotFound {
        /// The requested topic name.
        name: TopicName,
    },
    /// There is no such broker.
    #[error("broker {broker} is not registered")]
    BrokerNotFound {
        /// The requested broker id.
        broker: BrokerId,
    },
    /// There are fewer live brokers than requested replicas.
    #[error("{wanted} live brokers are needed, but the cluster has {alive}")]
    TooFewBrokers {
        /// The number of brokers that are needed.
        wanted: u32,
        /// The number of live brokers.
        alive: u32,
    },
    /// The request conflicts with the current state.
    #[error("{detail}")]
    Conflict {
        /// A message that explains the conflict and how to resolve it.
        detail: String,
    },
    /// The change would exceed a tenant's quota. Nothing was changed.
    #[error("{detail}")]
    QuotaExceeded {
        /// A message that names the tenant, the quota and its limit.
        detail: String,
    },
    /// The request is invalid.
    #[error("{detail}")]
    Invalid {
        /// A message that names the invalid field and its allowed values.
        detail: String,
    },
}
