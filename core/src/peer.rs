//! Typed requests between brokers, carried by [`crate::peer::link::Kind::Rpc`] frames.
//!
//! A request consists of a JSON header and a body. The body is empty unless the documentation of
//! the request's variant describes it. A response has the same form. Its header is a `Result` that
//! holds either a [`Problem`] or the return value that the variant's documentation names.
//!
//! A new variant needs a new frame kind or a feature level, because an older broker closes the link
//! when it receives a request that it cannot parse.

pub mod link;
pub mod messages;
pub mod notice;
pub mod replicate;

use crate::access::{GrantSpec, Identity};
use crate::control::Extras;
use crate::dedup::KeyHash;
use crate::delay::listing::DelayedQuery;
use crate::ids::{At, BrokerId, LeaderEpoch, Offset, TopicId, TopicName, TopicPartition};
use crate::isolation::{Aborted, Isolation};
use crate::mirror::Inherited;
use crate::mirror::wire::{Extension, ModeChange};
use crate::partition::ReplicaView;
use crate::record::timestamps::TimeQuery;
use crate::wire::admin::{TopicCreation, TopicPatch};
use crate::wire::error::Problem;
use crate::wire::tenants::Tenant;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;

/// A request from one broker to another. For reads and imports, only the sending broker checks the
/// client's permissions. For `Propose`, the controller checks them again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Reads committed records from the receiver's replicas. Returns a list of
    /// [`FetchedPartition`]. The response body holds the batches of those partitions, in the same
    /// order.
    Fetch(Fetch),
    /// Resolves a start position to an [`Offset`] on the receiver's replica.
    ListOffset(TopicPartition, Start),
    /// Returns the receiver's [`crate::wire::admin::TopicDescription`] of a topic.
    Describe(TopicName),
    /// Returns the receiver's load statistics: its uptime, the numbers of records published and
    /// read, its disk usage, and the lag of groups that it coordinates.
    Load,
    /// Requests metadata changes from the controller. Returns one `Result` of [`Applied`] for each
    /// change, in the same order.
    Propose {
        /// The requested changes. The controller converts them to commands, because a command must
        /// be built from the controller's own image.
        changes: Vec<Change>,
        /// The principal that requested the changes. `None` for the brokers' own requests, and
        /// while grants are not enforced.
        principal: Option<Identity>,
        /// How long the controller may take to commit the changes, in milliseconds.
        timeout_ms: u64,
    },
    /// Reads stored batches starting at an offset. Returns an [`ExportHead`], with the batches as
    /// the body.
    ExportRecords(TopicPartition, Offset),
    /// Restores batches from a backup by appending them to a partition. The request body holds the
    /// batches. Returns the new log end.
    ImportRecords {
        /// A partition that the receiver leads.
        partition: TopicPartition,
        /// The offset at which the log must end before the import.
        from: Offset,
        /// The log end after the import, or `None` for the end of the last batch. Offsets between
        /// the last batch and this end are left without records.
        end: Option<Offset>,
    },
    /// Reads up to so many bytes of batches from the partitions' leader, for a mirror. The response
    /// body is a [`crate::mirror::wire::frame`].
    ExportMirror(Vec<(TopicPartition, Offset)>, usize),
    /// Extends a mirror's log with the batches in the body. Returns the committed end.
    ImportMirror(TopicPartition, Extension),
    /// Waits for an image, and for what the broker's coordinators and schedulers had accepted for
    /// the topics before. Returns the internal partitions that it leads, with their epochs, and
    /// the redrive steps that it could not complete.
    Settle(At, Vec<TopicId>),
    /// Exports the progress of groups and consumers for a backup. Returns the
    /// [`crate::backup::ProgressPage`] that starts at the given pagination cursor.
    ExportProgress(u64),
    /// Exports pending delayed records for a backup. Returns the [`crate::backup::DelayedPage`]
    /// that starts at the given pagination cursor.
    ExportDelayed(u64),
    /// Lists, reads or cancels a topic's delayed records. The receiver must lead the given
    /// partition of the internal topic that stores them, and must support
    /// `Feature::DelayCancellation`.
    Delayed(TopicPartition, TopicId, DelayedQuery),
    /// Deletes the oldest records of a partition, and returns the partition's low watermark (its
    /// first retained offset). Needs `Feature::Purge`.
    Purge {
        /// A partition that the receiver leads.
        partition: TopicPartition,
        /// The first offset to keep; `None` for the high watermark.
        before: Option<Offset>,
        /// How long the leader may wait for its followers to delete the records, in milliseconds.
        timeout_ms: u64,
    },
    /// Drops the receiver's cached records of a partition after a purge. Returns nothing, and needs
    /// the same feature level as `Purge`.
    DropCached(TopicPartition),
    /// Searches the given range of committed offsets in the receiver's replica for a record by
    /// timestamp. Returns an optional [`crate::record::timestamps::Timestamped`].
    SearchTime(TopicPartition, Range<Offset>, TimeQuery),
    /// Searches partitions for the newest record with the key that the request body holds. Returns
    /// the record's location as a [`crate::lookup::Located`], if there is such a record. Needs
    /// `Feature::KeyLookup`.
    LookUp {
        /// The topic to search, which is a compacted topic.
        topic: TopicId,
        /// The topic's partition count as known to the sender.
        partition_count: u32,
        /// The partitions to search, which the receiver leads.
        partitions: Vec<u32>,
    },
    /// Reads a record that [`Request::LookUp`] found. The response has no return value in its
    /// header. Its body is an uncompressed batch that contains the record.
    ReadRecord(TopicPartition, Offset),
    /// Returns the approximate total size in bytes of the given offset ranges in the receiver's
    /// replicas. The receiver may stop counting once the total reaches the second field.
    CountBytes(Vec<(TopicPartition, Range<Offset>)>, u64),
    /// Searches the receiver's in-sync replicas for an idempotency key. The receiver first waits
    /// until it has applied the given version of the cluster metadata. Returns an optional
    /// [`crate::dedup::KeyUse`], and the version of the receiver's metadata. Needs
    /// `Feature::Deduplication`.
    FindKey(KeyHash, At),
    /// Returns each [`LeaderEpoch`] of the receiver's replica with its first [`Offset`], in order.
    ListEpochs(TopicPartition),
    /// Returns the partition, producer and first offset of the oldest open transaction in each
    /// partition that the receiver leads. Needs `Feature::Transactions`.
    ListOpenTransactions,
    /// Returns the receiver's largest replicas, each as its partition and its size in bytes. The
    /// receiver must support `Feature::Rebalancing`.
    ReplicaSizes,
    /// Returns each [`crate::active_producers::ActiveProducer`] of the receiver's replica. Needs
    /// `Feature::Transactions`.
    ListProducers(TopicPartition),
    /// Returns the receiver's [`crate::quota::Report`]. Needs
    /// `Feature::Tenants`.
    TenantUsage,
    /// Returns the member count, lag and state of every group that the receiver coordinates, by
    /// partition of `__groups`. The receiver must support `Feature::GroupReports`.
    GroupReports,
}

impl Request {
    /// Returns whether the request changes state, in which case a lost response leaves its outcome
    /// unknown.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Propose { .. } | Self::ImportRecords { .. } | Self::Purge { .. }
        ) || matches!(
            self,
            Self::ImportMirror(..)
                | Self::Delayed(_, _, DelayedQuery::Cancel(_) | DelayedQuery::Discard(..))
        )
    }
}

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
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Offset(offset) => write!(f, "{offset}"),
            Self::Earliest => f.write_str("earliest"),
            Self::Latest => f.write_str("latest"),
            Self::Timestamp(ms) => write!(f, "timestamp:{ms}"),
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
