//! What a coordinator knows about Kafka's group members, and the requests that only they send.
//!
//! | Members | Assigned by | Rules |
//! |---|---|---|
//! | Classic protocol, standard assignor | the coordinator | [`super::classic`], at the member's broker |
//! | Classic protocol, any other assignor | one of the members | `kafka::rebalance` |
//! | Consumer protocol (KIP-848) | the coordinator | `membership::subscribers` |

pub(super) mod rebalance;

use crate::ids::{ConsumerId, TopicId};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;
use uuid::Uuid;

/// The feature level from which coordinators understand and store everything in this module.
pub const KAFKA_GROUPS_LEVEL: u16 = 8;
/// Longest metadata of a committed offset, in bytes, as in Kafka.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4_096;
/// The protocol type of consumers.
pub const CONSUMER: &str = "consumer";
/// The assignor that gives a member the same partition numbers in all its topics. All others balance across topics.
pub const RANGE: &str = "range";

/// The default assignor of the consumer protocol.
pub const UNIFORM: &str = "uniform";

/// Partitions of any topics.
pub type Partitions = BTreeSet<(TopicId, u32)>;

/// The topics that a consumer subscribes to, each with the partitions that it keeps reading while it joins.
pub type Subscriptions = Vec<(String, Vec<u32>)>;

/// Bytes that only clients understand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Opaque(pub Bytes);

impl Serialize for Opaque {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Opaque {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let decoded = STANDARD.decode(String::deserialize(deserializer)?);
        decoded
            .map(|bytes| Self(bytes.into()))
            .map_err(serde::de::Error::custom)
    }
}

/// Returns a new member id. That of a static member contains its instance id, so that any broker can [`split`] it.
pub fn new_member_id(client_id: &str, instance: Option<&str>, random: Uuid) -> Option<ConsumerId> {
    match instance {
        // An instance id that leaves no room is used as it is, and cannot fence.
        Some(instance) => ConsumerId::try_from(format!("{instance}-{}", random.simple()))
            .or(instance.try_into())
            .ok(),
        None => ConsumerId::try_from(format!("{}-{random}", printable(client_id))).ok(),
    }
}

/// Returns a member's name in its group, and for a static member what distinguishes its process from others of that name.
pub fn split(id: &ConsumerId) -> (ConsumerId, Option<String>) {
    let is_process =
        |text: &str| text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parts = id
        .as_str()
        .rsplit_once('-')
        .filter(|(_, process)| is_process(process));
    let split =
        parts.and_then(|(name, process)| Some((name.try_into().ok()?, Some(process.to_owned()))));
    split.unwrap_or_else(|| (id.clone(), None))
}

/// Returns the start of a client id, short enough to be part of a member id.
pub fn printable(client_id: &str) -> String {
    client_id[..client_id.floor_char_boundary(200)].replace(char::is_control, "")
}

/// Who a member is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// Its member id.
    pub id: ConsumerId,
    /// Its `client.id`.
    pub client_id: String,
    /// The address that it connected from.
    pub host: String,
    /// The assignor that it prefers.
    pub assignor: String,
}

/// What a Kafka client stores with a committed offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotation {
    /// Any text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    /// The leader epoch of the last processed record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_epoch: Option<i32>,
}

impl Annotation {
    /// Returns whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A member joins a group whose members assign the work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The member.
    pub profile: Profile,
    /// Whether its id has just been created. Any other member must still be in the group.
    pub is_new: bool,
    /// The protocol type, which all members share.
    pub kind: String,
    /// Its assignors, the preferred one first, each with its input.
    pub protocols: Vec<(String, Opaque)>,
    /// Its session timeout, ms.
    pub session_ms: u64,
    /// How long a rebalance waits for it, ms.
    pub rebalance_ms: u64,
}

/// What the leader of a group gives one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// As the leader wrote it.
    pub bytes: Opaque,
    /// The partitions in those bytes, if the members are consumers. They serve only to describe the group.
    pub partitions: Partitions,
}

/// A completed rebalance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// Its number.
    pub number: i32,
    /// The chosen assignor.
    pub protocol: String,
    /// The id of the member that assigns.
    pub leader: ConsumerId,
    /// Whether the assignment is already made, so that a leader has nothing to do.
    pub is_assigned: bool,
    /// For the leader, every member's id and input.
    pub members: Vec<(ConsumerId, Opaque)>,
}

/// What a member of the consumer protocol subscribes to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// Names, also of topics that do not exist.
    pub names: Vec<String>,
    /// A regular expression for more names, or nothing.
    pub pattern: String,
}

/// A heartbeat of the consumer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The member. An empty assignor means unchanged.
    pub profile: Profile,
    /// The instance id of a static member, when it joins.
    pub instance: Option<ConsumerId>,
    /// Its epoch: 0 joins, −1 leaves, and −2 keeps a static member's partitions for its next process.
    pub epoch: i32,
    /// How long it may take to give up a partition, ms; `None` means unchanged.
    pub rebalance_ms: Option<u64>,
    /// Its subscription.
    pub subscription: Subscription,
    /// The topics that the subscription now means, with their partition counts.
    pub topics: Vec<(TopicId, u32)>,
    /// The partitions that it reads; `None` means unchanged.
    pub owned: Option<Partitions>,
}

/// A request to a group's coordinator. Members are named by their ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Operation {
    /// Joins, and may start a rebalance.
    Join(Join),
    /// Asks again for the outcome of a join that was [`Outcome::Pending`].
    AwaitJoin(ConsumerId),
    /// Asks for the member's share in a generation. The leader brings all shares.
    Sync(ConsumerId, i32, Vec<(ConsumerId, Share)>),
    /// Renews the member's session in a generation.
    Heartbeat(ConsumerId, i32),
    /// Removes a member of any kind, by its id or its instance id.
    Leave(ConsumerId),
    /// Returns the stored subscription of a member of the consumer protocol.
    Subscription(ConsumerId),
    /// See [`Heartbeat`].
    ConsumerHeartbeat(Heartbeat),
    /// Deletes committed offsets, except in topics that the group is reading.
    DeleteOffsets(Partitions),
}

/// The result of an [`Operation`] that has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Outcome {
    /// Other members must act first: ask again. Waiting at the member's broker survives a change of coordinator.
    Pending,
    /// To `Join` and `AwaitJoin`.
    Joined(Generation),
    /// To `Sync`: the protocol type, the assignor and the share.
    Synced(String, String, Opaque),
    /// To `Subscription`.
    Subscription(Subscription),
    /// To `ConsumerHeartbeat`.
    Assigned {
        /// The member's epoch.
        epoch: i32,
        /// Its partitions, unless it has left.
        partitions: Option<Partitions>,
        /// Whether it waits for partitions that others have yet to give up.
        is_waiting: bool,
    },
    /// To `DeleteOffsets`: the topics whose offsets were kept.
    InUse(BTreeSet<TopicId>),
    /// To the others.
    Done,
}

/// Where a group that has members is in a rebalance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It waits for its members to join.
    #[default]
    Preparing,
    /// It waits for the assignment, or for partitions to move.
    Completing,
    /// Every member has its share.
    Stable,
}

/// A group that has members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The protocol type.
    pub kind: String,
    /// The assignor.
    pub protocol: String,
    /// Its state.
    pub state: State,
    /// Whether a member uses the consumer protocol.
    pub has_subscribers: bool,
    /// Whether one of the members assigns, instead of the coordinator.
    pub members_assign: bool,
}

/// What Kafka's tools show of a member besides its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberDetails {
    /// `None` for an HTTP consumer.
    pub profile: Option<Profile>,
    /// Its input and its share, if members assign.
    pub opaque: Option<(Opaque, Opaque)>,
    /// The topics that it has joined, if the coordinator assigns.
    pub topics: Vec<TopicId>,
    /// The partitions that it is to have.
    pub target: Partitions,
    /// Its epoch and its subscription, with the consumer protocol.
    pub subscriber: Option<(i32, Subscription)>,
}

#[cfg(test)]
mod tests;
