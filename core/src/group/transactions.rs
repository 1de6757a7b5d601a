//! Transactions of Kafka producers, as their coordinator sees them.
//!
//! A transactional id is coordinated like a group of that name. Its transactions are numbered. A partition or a group accepts a
//! transaction's first write only with the number that the coordinator gave for it, and remembers the number of the last one
//! that ended. So a delayed write cannot reopen a transaction, and a repeated marker cannot end the next one.

pub(super) mod entry;

use crate::ids::{GroupId, TopicId, TopicPartition};
use crate::record::transaction::{Marker, ProducerEpoch, TransactionNumber};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The feature level from which brokers store transactions.
pub const TRANSACTIONS_LEVEL: u16 = 8;
/// Longest timeout of a transaction, ms, as in Kafka.
pub const TIMEOUT_MS_MAX: u64 = 15 * 60_000;
/// A transactional id without a transaction is forgotten after this long, ms, as in Kafka.
pub const ID_EXPIRY_MS: u64 = 7 * 24 * 3_600_000;
/// How long a request waits for the markers of a decided transaction, ms.
pub const WAIT_MS: u64 = 2_000;
/// Most transactional ids in one partition of the internal topic.
pub const IDS_MAX: usize = 20_000;
/// Those of them that one tenant may have, so that it cannot use them up for all.
pub const TENANT_IDS_MAX: usize = IDS_MAX / 10;
/// Most partitions of one transaction.
pub const PARTITIONS_MAX: usize = 10_000;
/// Most groups of one transaction.
pub const GROUPS_MAX: usize = 100;

/// Names a producer across its restarts. It follows the rules for group names.
pub type TransactionalId = GroupId;

/// What a transaction writes to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participants {
    /// Partitions by topic.
    pub topics: BTreeMap<TopicId, BTreeSet<u32>>,
    /// Groups whose offsets it commits.
    pub groups: BTreeSet<GroupId>,
}

impl Participants {
    /// Returns these partitions.
    pub fn of_partitions(partitions: impl IntoIterator<Item = TopicPartition>) -> Self {
        let mut all = Self::default();
        for at in partitions {
            all.topics.entry(at.topic).or_default().insert(at.partition);
        }
        all
    }

    /// Returns one group.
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

    /// Returns whether a partition is among them.
    pub fn has(&self, at: TopicPartition) -> bool {
        self.topics
            .get(&at.topic)
            .is_some_and(|partitions| partitions.contains(&at.partition))
    }

    fn has_all(&self, others: &Self) -> bool {
        others.groups.is_subset(&self.groups) && others.partitions().all(|at| self.has(at))
    }
}

/// A request to the coordinator of a transactional id. Each can be repeated without harm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Operation {
    /// Fences earlier producers, after aborting their transaction. Returns [`Outcome::Producer`].
    Init {
        /// How long a transaction may stay open, ms: from 1 to [`TIMEOUT_MS_MAX`].
        timeout_ms: u64,
        /// Given by a running producer that wants a new epoch.
        current: Option<ProducerEpoch>,
        /// A random number below 2⁶³, which becomes the producer id of a new transactional id.
        random_id: u64,
    },
    /// Adds to the open transaction, and begins one if there is none. Returns [`Outcome::Member`].
    Add(ProducerEpoch, Participants),
    /// Checks that all of these were added to the open transaction. Returns [`Outcome::Member`].
    Verify(ProducerEpoch, Participants),
    /// Commits or aborts. Returns [`Outcome::Producer`] once the markers are written, or after [`WAIT_MS`] if the
    /// decision is durable.
    End {
        /// Who asks.
        producer: ProducerEpoch,
        /// Whether to commit.
        commits: bool,
        /// Whether the next transaction gets a new epoch, as in version 2 of Kafka's protocol.
        raises_epoch: bool,
    },
    /// Aborts the open transaction for an operator, as a timeout does, if it is this producer's. Returns [`Outcome::Described`].
    Abort(Option<ProducerEpoch>),
    /// Returns [`Outcome::Described`].
    Describe,
}

/// The result of an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Outcome {
    /// The id and epoch to go on with.
    Producer(ProducerEpoch),
    /// They belong to the open transaction with this number.
    Member(TransactionNumber),
    /// The state of the transactional id.
    Described(Description),
}

/// Why an [`Operation`] was refused. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransactionError {
    /// It was never used, or has expired.
    #[error("the transactional id does not exist")]
    UnknownId,
    /// It has another producer id.
    #[error("the producer id does not belong to the transactional id")]
    UnknownProducer,
    /// The epoch is old.
    #[error(
        "the transaction timed out or was aborted, or another producer has taken over its transactional id"
    )]
    Fenced,
    /// The previous transaction's markers are not written yet. The client should retry.
    #[error("the previous transaction is still being completed")]
    Concurrent,
    /// No transaction is open, or it lacks a participant, or it ended the other way.
    #[error("the request does not belong to an open transaction")]
    InvalidState,
    /// See [`TIMEOUT_MS_MAX`].
    #[error("the transaction timeout must be between 1 and {TIMEOUT_MS_MAX} ms")]
    InvalidTimeout,
    /// See [`IDS_MAX`].
    #[error(
        "the coordinator already has {IDS_MAX} transactional ids, or {TENANT_IDS_MAX} of this tenant: reuse ids, \
        which expire after seven days"
    )]
    TooManyIds,
    /// See [`PARTITIONS_MAX`] and [`GROUPS_MAX`].
    #[error(
        "a transaction can write to at most {PARTITIONS_MAX} partitions and {GROUPS_MAX} groups"
    )]
    TooLarge,
}

/// Where a transactional id's newest transaction is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The producer has not begun one.
    Empty,
    /// It is open.
    Ongoing,
    /// It is decided, and its markers are being written.
    PrepareCommit,
    /// As [`State::PrepareCommit`].
    PrepareAbort,
    /// All markers are written.
    CompleteCommit,
    /// As [`State::CompleteCommit`].
    CompleteAbort,
}

/// The state of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// Its current producer.
    pub producer: ProducerEpoch,
    /// Its newest transaction.
    pub state: State,
    /// How long a transaction may stay open, ms.
    pub timeout_ms: u64,
    /// How long ago an incomplete transaction began, ms.
    pub open_ms: Option<u64>,
    /// What an incomplete transaction writes to.
    pub participants: Participants,
}

/// A decided transaction whose markers must be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Whose.
    pub id: TransactionalId,
    /// The marker.
    pub marker: Marker,
    /// Where to. Groups get it as [`super::GroupRequest::EndOffsets`].
    pub participants: Participants,
}

/// The transaction that an offset is committed in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InTransaction {
    /// Its producer's id.
    pub producer_id: u64,
    /// From [`Outcome::Member`].
    pub number: TransactionNumber,
}
