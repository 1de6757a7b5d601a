//! The coordinator's side of Kafka producer transactions.
//!
//! A transactional id has the same coordinator as a group of that name. The coordinator gives each
//! transaction a number. A partition or group accepts a transaction's first write only if the write
//! carries that number.
//!
//! Each partition and group also remembers the number of the last transaction that ended. A delayed
//! write therefore cannot reopen that transaction, and a duplicate marker cannot end the next one.

pub(super) mod entry;
pub(super) mod eviction;

use crate::ids::{GroupId, TopicId, TopicPartition};
use crate::record::transaction::{Marker, ProducerEpoch, TransactionNumber};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The default of [`Durations::timeout_ms_max`]. Kafka has the same default.
pub const TIMEOUT_MS_MAX: u64 = 15 * 60_000;
/// The default of [`Durations::id_expiry_ms`]. Kafka has the same default.
pub const ID_EXPIRY_MS: u64 = 7 * 24 * 3_600_000;
/// How long a request waits for a transaction's commit or abort markers to be written, in
/// milliseconds.
pub const WAIT_MS: u64 = 2_000;
/// The maximum number of transactional ids in one partition of the internal topic `__groups`.
pub const IDS_MAX: usize = 20_000;
/// The maximum number of transactional ids that one tenant may have in one partition of `__groups`.
/// This prevents one tenant from using up all of `IDS_MAX`.
pub const TENANT_IDS_MAX: usize = IDS_MAX / 10;
/// The maximum number of partitions in one transaction.
pub const PARTITIONS_MAX: usize = 10_000;
/// The maximum number of groups in one transaction.
pub const GROUPS_MAX: usize = 100;

/// Identifies a producer across its restarts. A transactional id follows the same naming rules as a
/// group name.
pub type TransactionalId = GroupId;

/// A broker's time limits for the transactional ids that it coordinates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durations {
    /// The longest transaction timeout that a producer may request, in milliseconds.
    pub timeout_ms_max: u64,
    /// How long a transactional id may stay unused before it expires, in milliseconds. An id with
    /// an unfinished transaction does not expire.
    pub id_expiry_ms: u64,
}

impl Default for Durations {
    fn default() -> Self {
        Self {
            timeout_ms_max: TIMEOUT_MS_MAX,
            id_expiry_ms: ID_EXPIRY_MS,
        }
    }
}

/// The partitions and groups that a transaction writes to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participants {
    /// The numbers of the partitions that the transaction writes to, by topic.
    pub topics: BTreeMap<TopicId, BTreeSet<u32>>,
    /// The groups whose offsets the transaction commits.
    pub groups: BTreeSet<GroupId>,
}

impl Participants {
    /// Creates a set of participants from partitions.
    pub fn of_partitions(partitions: impl IntoIterator<Item = TopicPartition>) -> Self {
        let mut all = Self::default();
        for at in partitions {
            all.topics.entry(at.topic).or_default().insert(at.partition);
        }
        all
    }

    /// Creates a set of participants with one group.
    pub fn of_group(group: GroupId) -> Self {
        Self {
            groups: [group].into(),
            ..Self::default()
        }
    }

    /// Iterates over the partitions.
    pub fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(|partition| TopicPartition {
                topic: *topic,
                partition: *partition,
            })
        })
    }

    /// Returns whether the partition `at` is one of the partitions that the transaction writes to.
    pub fn has(&self, at: TopicPartition) -> bool {
        self.topics
            .get(&at.topic)
            .is_some_and(|partitions| partitions.contains(&at.partition))
    }

    fn has_all(&self, others: &Self) -> bool {
        others.groups.is_subset(&self.groups) && others.partitions().all(|at| self.has(at))
    }
}

/// A request to the coordinator of a transactional id. All operations are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Operation {
    /// Starts a producer. Aborts any open transaction of this transactional id, and fences the
    /// earlier producers that used the id. Returns [`TransactionReply::Producer`].
    Init {
        /// How long a transaction may stay open, in milliseconds, from 1 to
        /// [`Durations::timeout_ms_max`].
        timeout_ms: u64,
        /// The producer's current id and epoch, if it is already running and only requests a new
        /// epoch. `None` for a producer that has just started.
        current: Option<ProducerEpoch>,
        /// A random number below 2⁶³, which becomes the producer id of a new transactional id.
        random_id: u64,
    },
    /// Adds participants to the open transaction, and begins one if there is none. Returns
    /// [`TransactionReply::Member`].
    Add(ProducerEpoch, Participants),
    /// Checks that all these participants were added to the open transaction. Returns
    /// [`TransactionReply::Member`].
    Verify(ProducerEpoch, Participants),
    /// Commits or aborts the transaction. Returns [`TransactionReply::Producer`] once the commit or abort
    /// markers are written. If writing the markers takes longer than [`WAIT_MS`], the response is
    /// sent as soon as the decision is durable.
    End {
        /// The requesting producer.
        producer: ProducerEpoch,
        /// `true` to commit the transaction, or `false` to abort it.
        commits: bool,
        /// Whether the next transaction gets a new epoch, as in version 2 of Kafka's transaction
        /// protocol.
        raises_epoch: bool,
    },
    /// Aborts the open transaction at an administrator's request, in the same way as a timeout. If
    /// a producer is given, the transaction must belong to that producer. Returns
    /// [`TransactionReply::Described`].
    Abort(Option<ProducerEpoch>),
    /// Requests the current state of the transactional id. Returns [`TransactionReply::Described`].
    Describe,
}

/// The result of an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TransactionReply {
    /// The producer id and epoch to use from now on.
    Producer(ProducerEpoch),
    /// The participants belong to the open transaction with this number.
    Member(TransactionNumber),
    /// The state of the transactional id.
    Described(Description),
}

/// Why an [`Operation`] was rejected. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransactionError {
    /// The transactional id was never used, or has expired.
    #[error("the transactional id does not exist")]
    UnknownId,
    /// The transactional id has a different producer id.
    #[error("the producer id does not belong to the transactional id")]
    UnknownProducer,
    /// The producer epoch is stale.
    #[error(
        "the transaction timed out or was aborted, or another producer has taken over its transactional id"
    )]
    Fenced,
    /// The previous transaction's markers are not written yet. The client should retry.
    #[error("the previous transaction is still being completed")]
    Concurrent,
    /// The request does not match the transaction's state, for one of these reasons:
    /// - No transaction is open.
    /// - A partition or group was not added to the transaction.
    /// - The request would commit an aborted transaction, or abort a committed one.
    #[error("the request does not belong to an open transaction")]
    InvalidState,
    /// The requested transaction timeout is 0, or is greater than [`Durations::timeout_ms_max`].
    #[error("the transaction timeout must be between 1 ms and the broker's maximum")]
    InvalidTimeout,
    /// The coordinator's partition already holds the maximum number of transactional ids, either in
    /// total ([`IDS_MAX`]) or for this tenant, and none of them can expire early.
    #[error(
        "the coordinator already has {IDS_MAX} transactional ids, or {TENANT_IDS_MAX} of this tenant, \
        and most of them have an open transaction"
    )]
    TooManyIds,
    /// The transaction would have more than [`PARTITIONS_MAX`] partitions or more than
    /// [`GROUPS_MAX`] groups.
    #[error(
        "a transaction can write to at most {PARTITIONS_MAX} partitions and {GROUPS_MAX} groups"
    )]
    TooLarge,
}

/// The state of a transactional id's latest transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The producer has not begun a transaction.
    Empty,
    /// The transaction is open.
    Ongoing,
    /// The transaction is committing, and its markers are being written.
    PrepareCommit,
    /// The transaction is aborting, and its markers are being written.
    PrepareAbort,
    /// The transaction is committed, and all markers are written.
    CompleteCommit,
    /// The transaction is aborted, and all markers are written.
    CompleteAbort,
}

/// The state of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The current producer id and epoch.
    pub producer: ProducerEpoch,
    /// The state of the latest transaction.
    pub state: State,
    /// How long a transaction may stay open, in milliseconds.
    pub timeout_ms: u64,
    /// The age in milliseconds of the transaction that is open, or whose markers are still being
    /// written. `None` if there is no such transaction.
    pub open_ms: Option<u64>,
    /// The partitions and groups of the transaction that is open, or whose markers are still being
    /// written.
    pub participants: Participants,
}

/// A transaction that the coordinator has decided to commit or abort, and whose markers must now be
/// written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    pub id: TransactionalId,
    pub marker: Marker,
    /// The partitions and groups that must receive the marker. Groups receive it as
    /// [`super::GroupRequest::EndOffsets`].
    pub participants: Participants,
}

/// Identifies the transaction that a group's offset commit is part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InTransaction {
    /// The id of the transaction's producer.
    pub producer_id: u64,
    /// The number that the coordinator gave the transaction, as returned in [`TransactionReply::Member`].
    pub number: TransactionNumber,
}
