//! The messages and requests between brokers, and the types that several requests share.

pub mod link;
pub mod messages;
pub mod notice;
pub mod replicate;
pub mod request;

use crate::access::GrantSpec;
use crate::control::Extras;
use crate::ids::{At, BrokerId, LeaderEpoch, Offset, TopicId, TopicName, TopicPartition};
use crate::isolation::{Aborted, Isolation};
use crate::mirror::Inherited;
use crate::mirror::wire::ModeChange;
use crate::partition::ReplicaView;
use crate::search::Keys;
use crate::wire::admin::{TopicCreation, TopicPatch};
use crate::wire::error::Problem;
use crate::wire::tenants::Tenant;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A read of partitions from one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fetch {
    /// The partitions to read, in order. Once `records_max` or `bytes_max` is reached, the
    /// remaining partitions are omitted from the response.
    pub partitions: Vec<FetchPartition>,
    /// Maximum number of records.
    pub records_max: u32,
    /// The approximate maximum size of the response in bytes. At least one batch is returned even
    /// if it is larger. A value of 0 requests only watermarks.
    pub bytes_max: usize,
    /// How long to wait, in milliseconds, until one of the partitions has a record to read or gets
    /// a new leader. Applies only if `bytes_max` is 0, which requests only watermarks.
    pub wait_ms: u64,
    /// Whether the read must include all writes that the leader has acknowledged. If it is set, a
    /// follower catches up with those writes before it serves a read that reaches the end of its
    /// replica.
    pub newest: bool,
    /// Whether the reader needs batches exactly as they are stored. Such a reader also handles
    /// out-of-range offsets itself. If this flag is set, a follower serves only offsets that it
    /// knows to be committed.
    pub exact: bool,
    /// The isolation level, which applies only if `exact` is set. Without `exact`, the reader never
    /// gets records of open or aborted transactions.
    #[serde(default)]
    pub isolation: Isolation,
    /// Whether an `exact` reader may also wait for records at an in-sync follower. This concerns only
    /// the broker that the reader is connected to, so it is not sent to others.
    #[serde(skip)]
    pub waits_at_follower: bool,
    /// If set, the replica may replace the records of other keys with a
    /// [placeholder](crate::search::placeholder). Brokers before 0.5.0 ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Keys>,
    /// Whether the reader understands the [marks](crate::record::Batch::marked_in) on strings.
    /// Brokers before 0.5.0 would copy them into redriven records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub marks: bool,
}

impl Fetch {
    /// Returns the offset up to which this fetch may read from a replica (exclusive).
    pub fn readable_end(&self, view: &ReplicaView) -> Offset {
        match self.exact {
            true => self.isolation.end(view.high_watermark, view.last_stable()),
            false => view.visible_end(),
        }
    }
}

/// One partition that a [`Fetch`] reads, with the start offset and a size limit.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FetchPartition {
    pub partition: TopicPartition,
    /// The first offset wanted.
    pub from: Offset,
    /// The approximate maximum number of bytes to read from this partition.
    pub bytes_max: usize,
}

/// An index into [`Fetch::partitions`], and the result for that partition.
pub type FetchedPartition = (usize, Result<PageHead, Box<Problem>>);

/// The state of the replica that served a partition of a [`Fetch`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PageHead {
    /// The offset at which the read started. This is the requested offset, or a later one if the
    /// offsets in between hold no records for this reader.
    pub from: Offset,
    /// The first retained offset.
    pub log_start: Offset,
    /// The offset below which records are committed.
    pub high_watermark: Offset,
    /// The next offset to be appended.
    pub log_end: Offset,
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// The length in bytes of this partition's batches in the response body.
    pub bytes: usize,
    /// The offset up to which this fetch may read; see [`Fetch::readable_end`]. `None` if that
    /// offset equals the high watermark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readable_end: Option<Offset>,
    /// The last stable offset, below which all transactions are committed or aborted. `None` if it
    /// equals the high watermark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_stable: Option<Offset>,
    /// The aborted transactions in the returned batches, for [`Isolation::ReadCommitted`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aborted: Vec<Aborted>,
    /// The bytes that were read but left out because of [`Fetch::keys`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted_bytes: Option<usize>,
}

/// The state of the replica that served an export.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ExportHead {
    /// The first retained offset.
    pub log_start: Offset,
    /// Where the next page starts.
    pub next: Offset,
    /// The offset below which records are committed.
    pub high_watermark: Offset,
    /// The next offset to be appended.
    pub log_end: Offset,
}

/// Where a consumer starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// At this offset.
    Offset(Offset),
    /// At the oldest retained record.
    Earliest,
    /// After the newest committed record.
    Latest,
    /// At the first record with this timestamp or a later one, in milliseconds since the Unix
    /// epoch.
    Timestamp(i64),
    /// Like `Timestamp`, but by the timestamps that Kafka's clients see, which can be a producer's.
    /// Requires `Feature::Release0_6`.
    Created(i64),
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Offset(offset) => write!(f, "{offset}"),
            Self::Earliest => f.write_str("earliest"),
            Self::Latest => f.write_str("latest"),
            Self::Timestamp(ms) => write!(f, "timestamp:{ms}"),
            Self::Created(ms) => write!(f, "created:timestamp:{ms}"),
        }
    }
}

/// A requested change to the cluster's metadata.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Changes a topic.
    Topic {
        name: TopicName,
        /// The UID of the owner that requests the change. If it is set, the change is applied only
        /// if the topic has this owner or no owner.
        owner_uid: Option<String>,
        change: Box<TopicChange>,
        /// Topic settings and options that `change` has no field for, such as the partitioner and
        /// Kafka settings. The controller applies them in the same commit.
        #[serde(default, skip_serializing_if = "Extras::is_empty")]
        extras: Extras,
    },
    /// Moves all replicas away from a broker.
    Drain(BrokerId),
    /// Stops a drain.
    CancelDrain(BrokerId),
    /// Removes a drained and stopped broker from the metadata.
    ForgetBroker(BrokerId),
    /// Starts a rebalance of replicas and leaders among the brokers.
    StartRebalance,
    /// Stops the rebalance of replicas and leaders among the brokers.
    CancelRebalance,
    /// Creates or replaces the grant of that name.
    SetGrant(String, GrantSpec),
    /// Revokes the grant of that name.
    DeleteGrant(String),
    /// Creates or replaces the tenant of that name.
    SetTenant(String, Box<Tenant>),
    /// Deletes the tenant of that name.
    DeleteTenant(String),
    /// See [`crate::control::Command::Mirror`].
    Mirror {
        change: Box<ModeChange>,
        new_id: TopicId,
        now_ms: i64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        inherited: Option<Inherited>,
    },
    /// Records that a scheduled backup succeeded at this time, in milliseconds since the Unix
    /// epoch.
    RecordBackup(i64),
    /// Records that dead letters are about to be redriven from this topic.
    NoteRedrives(TopicId),
    /// Replaces the keys that verify service account tokens.
    SetAccountKeys(serde_json::Value),
}

/// A requested change to one topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum TopicChange {
    /// Creates the topic, unless it exists with the same settings.
    Create {
        /// The topic's settings.
        request: TopicCreation,
        /// The new topic's id. It is chosen once for each client request, so that a retry of the
        /// proposal to the controller refers to the same topic.
        id: TopicId,
        /// Whether to replace the owner of an existing topic.
        take_ownership: bool,
    },
    /// Changes the topic's settings.
    Alter {
        /// The settings to change.
        settings: TopicPatch,
        /// Whether to replace the topic's current owner.
        take_ownership: bool,
    },
    /// Deletes the topic.
    Delete {
        /// Delete the topic only if it has no records.
        if_empty: bool,
    },
    /// Adds a replica on the given broker to every partition of the topic.
    AddReplica(BrokerId),
    /// Removes the replica on the given broker from every partition of the topic.
    RemoveReplica(BrokerId),
    /// Reassigns partitions. Each entry is a partition number and the brokers that are to hold its
    /// replicas.
    Reassign(Vec<(u32, Vec<BrokerId>)>),
    /// Cancels the topic's reassignments.
    CancelMoves,
    /// Unpins the topic's partitions, so that rebalances may move them again. A manual move or a
    /// manual leader election pins a partition.
    Unpin,
    /// Elects a leader for one or all of the topic's partitions.
    Elect {
        /// The partition for which to elect a leader, or `None` for all partitions.
        partition: Option<u32>,
        /// The new leader. `None` means the preferred replica.
        broker: Option<BrokerId>,
        /// Whether an out-of-sync replica may be elected.
        unclean: bool,
    },
}

/// A committed [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The first image that contains the change.
    pub at: At,
    /// The id of the changed topic, or the nil id if the change was not to a topic.
    pub topic: TopicId,
    /// Whether the change created the topic.
    pub created: bool,
}
