//! What a coordinator knows about Kafka's group members, and the requests that only they send.
//!
//! | Members | Assigned by | Rules |
//! |---|---|---|
//! | Classic protocol | one of the members | `kafka::rebalance` |
//! | Classic protocol, beside other kinds of consumer | the coordinator | [`super::classic`], at the member's broker |
//! | Consumer protocol (KIP-848) | the coordinator | `membership::subscribers` |

pub(super) mod rebalance;
pub mod share;

pub use crate::limits::OFFSET_METADATA_BYTES_MAX;

use crate::ids::{ConsumerId, TopicId};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;
use uuid::Uuid;

/// The `protocol_type` that Kafka consumers send when they join a group.
pub const CONSUMER: &str = "consumer";
/// The assignor that gives a member the same partition numbers in all its topics. All other
/// assignors balance the total number of partitions across topics.
pub const RANGE: &str = "range";

/// The default assignor of Kafka's new consumer protocol (KIP-848).
pub const UNIFORM: &str = "uniform";

/// Returns whether the coordinator's assignment may stand in for this assignor's.
/// `RoundRobinAssigner` is the name that `KafkaJS` uses for round-robin.
pub fn is_standard_assignor(name: &str) -> bool {
    matches!(
        name,
        RANGE | "roundrobin" | "sticky" | "cooperative-sticky" | "RoundRobinAssigner"
    )
}

/// A set of partitions, possibly of different topics.
pub type Partitions = BTreeSet<(TopicId, u32)>;

/// The topics that a consumer subscribes to. Each topic name is paired with the partitions that the
/// consumer continues to read during the rebalance.
pub type Subscriptions = Vec<(String, Vec<u32>)>;

/// Bytes that Kafka clients exchange through the coordinator, which does not interpret them.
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

/// Returns a new member id. For a static member, the id consists of the instance id and a random
/// suffix, so that any broker can recover the instance id with [`split`].
pub fn new_member_id(client_id: &str, instance: Option<&str>, random: Uuid) -> Option<ConsumerId> {
    match instance {
        // If the instance id is too long to append a suffix, it becomes the member id unchanged.
        // Such a member cannot fence an earlier process with the same instance id.
        Some(instance) => ConsumerId::try_from(format!("{instance}-{}", random.simple()))
            .or(instance.try_into())
            .ok(),
        None => ConsumerId::try_from(format!("{}-{random}", printable(client_id))).ok(),
    }
}

/// Splits a member id into the member's name and an optional suffix. For a static member, the name
/// is the instance id, and the suffix distinguishes the processes that have used that instance id.
/// For any other member, the name is the whole id.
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

/// Returns a prefix of a client id, without control characters, that is short enough to be part of
/// a member id.
pub fn printable(client_id: &str) -> String {
    client_id[..client_id.floor_char_boundary(200)].replace(char::is_control, "")
}

/// The identity and client details of a Kafka member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The member id.
    pub id: ConsumerId,
    /// The client's `client.id` setting.
    pub client_id: String,
    /// The address that the client connected from.
    pub host: String,
    /// The member's preferred assignor.
    pub assignor: String,
}

/// What a Kafka client stores with a committed offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotation {
    /// Arbitrary text from the client.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    /// The leader epoch of the last processed record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_epoch: Option<i32>,
    /// The offset that the client committed, if it was negative. Kafka clients get it back, and
    /// apply their reset policy. For all others, no record is processed. Requires
    /// `Feature::NegativeOffsets`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub negative_offset: Option<i64>,
}

impl Annotation {
    /// Returns whether the annotation holds nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A request to join a group in which one of the members, rather than the coordinator, computes the
/// assignment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    pub profile: Profile,
    /// Whether the member id was created for this request. If false, the id must belong to a
    /// current member of the group, or to a consumer that owns no partitions.
    pub is_new: bool,
    /// The protocol type, which all members share.
    pub kind: String,
    /// The assignors that the member supports, in order of preference. Each name is paired with the
    /// metadata that the member provides to that assignor.
    pub protocols: Vec<(String, Opaque)>,
    /// The session timeout, in milliseconds.
    pub session_ms: u64,
    /// How long a rebalance waits for the member, in milliseconds.
    pub rebalance_ms: u64,
    /// How long a new group's first rebalance waits for further members, in milliseconds. Older
    /// coordinators ignore it.
    #[serde(default)]
    pub initial_delay_ms: u64,
    /// The subscription of a consumer that can also use the coordinator's assignment. Requires
    /// `Feature::MemberAssignment`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topics: Option<Subscriptions>,
}

impl Join {
    /// Returns the topics that the member must be able to consume. An assignor that is not a
    /// standard one may leave subscribed topics out, so its members need none.
    pub fn required_topics(&self) -> impl Iterator<Item = &str> {
        let is_standard = is_standard_assignor(&self.profile.assignor);
        let topics = self.topics.iter().filter(move |_| is_standard).flatten();
        topics.map(|(name, _)| name.as_str())
    }

    /// Returns whether the member keeps reading some partitions while it joins.
    pub fn owns_partitions(&self) -> bool {
        let mut topics = self.topics.iter().flatten();
        topics.any(|(_, owned)| !owned.is_empty())
    }
}

/// The assignment that a group's leader gives to one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// The assignment as the leader encoded it.
    pub bytes: Opaque,
    /// The partitions that `bytes` assigns, if the group's protocol type is `consumer`.
    pub partitions: Partitions,
}

/// The outcome of a rebalance's join phase, as returned to one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The generation id.
    pub number: i32,
    /// The chosen assignor.
    pub protocol: String,
    /// The id of the group leader, the member that computes the assignment.
    pub leader: ConsumerId,
    /// Whether this generation already has an assignment, so that the group leader need not compute
    /// one. This happens, for example, when a static member restarts and rejoins.
    pub is_assigned: bool,
    /// The id of every member, with the metadata that the member provided to the chosen assignor.
    /// Empty in the responses to all members except the group leader.
    pub members: Vec<(ConsumerId, Opaque)>,
}

/// A successful join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Joined {
    /// The coordinator assigns the partitions, so no member becomes the group leader. The fields
    /// are the generation id and the assignor's name.
    ByCoordinator(i32, String),
    /// A member computes the assignment.
    ByMember(Generation),
}

/// The topics that a member subscribes to, in Kafka's new consumer protocol (KIP-848).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// Topic names, including topics that do not exist.
    pub names: Vec<String>,
    /// A regular expression that matches further topic names, or empty.
    pub pattern: String,
}

/// A heartbeat of Kafka's new consumer protocol (KIP-848).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The member's identity and client details. An empty `profile.assignor` means that the
    /// assignor is unchanged.
    pub profile: Profile,
    /// The instance id of a static member. Set when the member joins.
    pub instance: Option<ConsumerId>,
    /// The member epoch, or a special value. 0 joins the group, and −1 leaves it. −2 means that a
    /// static member leaves temporarily, and keeps its partitions until it is restarted.
    pub epoch: i32,
    /// How long the member may take to release a partition, in milliseconds. `None` means
    /// unchanged.
    pub rebalance_ms: Option<u64>,
    pub subscription: Subscription,
    /// The topics that currently match the subscription, with their partition counts.
    pub topics: Vec<(TopicId, u32)>,
    /// The partitions that the member reads. `None` means unchanged.
    pub owned: Option<Partitions>,
}

/// The response to a [`Heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assigned {
    /// The member's epoch.
    pub epoch: i32,
    /// The member's partitions, or `None` if it has left.
    pub partitions: Option<Partitions>,
    /// Whether the member is waiting for partitions that other members have not released yet.
    pub is_waiting: bool,
}

/// A request to a group's coordinator. Members are identified by their member ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Operation {
    /// Joins the group, which may start a rebalance.
    Join(Join),
    /// Polls for the outcome of a join that returned [`MemberReply::Pending`].
    AwaitJoin(ConsumerId),
    /// Requests the member's assignment in the given generation. The group leader's request also
    /// supplies the assignments of all members.
    Sync(ConsumerId, i32, Vec<(ConsumerId, Share)>),
    /// Renews the member's session in a generation.
    Heartbeat(ConsumerId, i32),
    /// Removes a member, identified by its member id or its instance id. Works for members of any
    /// protocol.
    Leave(ConsumerId),
    /// Returns the stored subscription of a member that uses Kafka's new consumer protocol
    /// (KIP-848).
    Subscription(ConsumerId),
    /// A heartbeat of Kafka's new consumer protocol (KIP-848). The [`Heartbeat`] joins the group,
    /// renews the member's session, or leaves the group.
    ConsumerHeartbeat(Heartbeat),
    /// Deletes committed offsets, except in topics that the group is reading.
    DeleteOffsets(Partitions),
    /// A request about a share group. Requires `Feature::ShareGroups`.
    ShareGroup(share::Operation),
}

/// The result of a successful [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MemberReply {
    /// The operation cannot complete until other members have acted, so the caller must poll again.
    /// The caller is the broker that received the client's request. That request waits there, so it
    /// survives a change of coordinator.
    Pending,
    /// The response to `Join` and `AwaitJoin`.
    Joined(Generation),
    /// The response to `Sync`: the protocol type, the assignor and the member's assignment.
    Synced(String, String, Opaque),
    /// The response to `Join` from a member that must release its partitions, and join again: a
    /// generation in which it has none.
    Revoked(i32, String),
    /// The response to `Heartbeat` from a member that has [required topics](Join::required_topics).
    Requires(Vec<String>),
    /// The response to `Subscription`.
    Subscription(Subscription),
    /// The response to `ConsumerHeartbeat`.
    Assigned(Assigned),
    /// The response to `DeleteOffsets`: the topics whose offsets were not deleted because the group
    /// is reading them.
    InUse(BTreeSet<TopicId>),
    /// The response to `ShareGroup`.
    ShareGroup(share::ShareReply),
    /// The response to all other operations.
    Done,
}

/// The rebalance state of a group that has members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The group is waiting for its members to join.
    #[default]
    Preparing,
    /// The group is waiting for its leader to compute the assignment, or for members to hand over
    /// partitions.
    Completing,
    /// Every member has its assignment.
    Stable,
}

/// A summary of a group that has members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The protocol type.
    pub kind: String,
    /// The assignor.
    pub protocol: String,
    /// The rebalance state.
    pub state: State,
    /// Whether any member uses Kafka's new consumer protocol (KIP-848) instead of the classic
    /// protocol.
    pub has_subscribers: bool,
    /// Whether a member computes the assignment instead of the coordinator.
    pub members_assign: bool,
}

/// The member details that Kafka tools show besides the assigned partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberDetails {
    /// The member's Kafka client details, or `None` for an HTTP consumer.
    pub profile: Option<Profile>,
    /// The metadata that the member provided to the assignor, and the member's encoded assignment.
    /// Set only if the group's leader, rather than the coordinator, computes the assignment.
    pub opaque: Option<(Opaque, Opaque)>,
    /// The topics that the metadata in `opaque` names, as far as the coordinator knows.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub subscribed: BTreeSet<String>,
    /// The topics for which the member has joined the group. Set only if the coordinator, rather
    /// than the group leader, computes the assignment.
    pub topics: Vec<TopicId>,
    /// The member's target assignment.
    pub target: Partitions,
    /// The member's epoch and subscription, if it uses Kafka's new consumer protocol (KIP-848).
    pub subscriber: Option<(i32, Subscription)>,
}

#[cfg(test)]
mod tests;
