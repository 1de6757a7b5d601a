//! Consumer groups: who reads which partition, and how far each group has come.
//!
//! The state of a group is a compacted log: the partition that the group's name hashes to (one of eight) of the internal topic `__groups`, whose
//! leader coordinates the group. A reply leaves only after the record behind it is committed.

mod assignor;
pub mod classic;
pub mod coordinator;
pub mod kafka;
mod membership;
mod positions;
mod queue;
pub mod records;
pub mod redrive;
pub mod stream;
pub mod transactions;
pub mod work;

pub use crate::ids::Reader;
use crate::ids::{ConsumerId, GroupId, TopicId};
use crate::record::transaction::Marker;
use kafka::{Annotation, MemberDetails, Operation, Outcome, Profile, Summary};
use serde::{Deserialize, Serialize};
use transactions::{InTransaction, TransactionError, TransactionalId};
use work::jobs::{JobOperation, JobReport};
use work::{SettingsChange, WorkRequest, Worked, WorkingOn};

/// What a member knows of its membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The epoch that it was told last.
    pub member_epoch: u64,
    /// The partitions that it has not given up; without them this is a heartbeat, which leaves everything as it is.
    pub owned: Option<Vec<u32>>,
}

/// A request to the coordinator of a reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "snake_case")]
pub enum GroupRequest {
    /// Takes or renews a membership of a group and says which partitions the member may read.
    /// For readers that are no group it only returns positions.
    Join {
        /// Who reads.
        reader: Reader,
        /// The member; required for groups.
        consumer: Option<ConsumerId>,
        /// What it reads.
        topic: TopicId,
        /// How many partitions the topic has.
        partitions: u32,
        /// Whether to wait as a standby instead of being refused when no partition is free.
        standby: bool,
        /// What the member holds. Without it the member is let in anew if need be, and holds nothing between requests.
        #[serde(default)]
        held: Option<Held>,
        /// Whether the member begins anew under its name: whoever had the name before is fenced, and what it was assigned
        /// stays with the name. Said by who holds something, it is meant unless the name is another instance's by now.
        #[serde(default)]
        anew: bool,
        /// Which of the consumers that may use this name: drawn at random by each.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        instance: Option<String>,
        /// How long the member may be silent from now on, ms; as before, or as is usual, if it does not say.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        session_ms: Option<u64>,
        /// Who a Kafka member is. Only from [`kafka::KAFKA_GROUPS_LEVEL`] on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        profile: Option<Profile>,
    },
    /// Gives a membership up.
    Leave {
        /// The group.
        group: GroupId,
        /// The member.
        consumer: ConsumerId,
        /// Only the membership that reads this topic.
        #[serde(default)]
        topic: Option<TopicId>,
        /// The epoch that the member was told last: who joined again since then stays.
        #[serde(default)]
        member_epoch: Option<u64>,
    },
    /// Stores the offset of the last finished record (−1: none).
    Commit {
        /// Whose position.
        reader: Reader,
        /// The member; without one a commit to a group is taken only while the group has no members.
        consumer: Option<ConsumerId>,
        /// Of which topic.
        topic: TopicId,
        /// Of which partition.
        partition: u32,
        /// The offset.
        offset: i64,
        /// The epoch that the member was told last: what became its own later is not committed.
        #[serde(default)]
        member_epoch: Option<u64>,
        /// Whether this was tried before: a later commit of the same reader may be kept by now, and is not to be undone.
        #[serde(default)]
        again: bool,
        /// As in `Join`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        instance: Option<String>,
        /// Set by Kafka clients, from [`kafka::KAFKA_GROUPS_LEVEL`] on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        annotation: Option<Annotation>,
        /// The transaction whose marker decides about it. Only from [`transactions::TRANSACTIONS_LEVEL`] on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        transaction: Option<InTransaction>,
    },
    /// Returns everything about one group.
    Describe {
        /// Which.
        group: GroupId,
        /// Whether to include the members' [`MemberDetails`], which can be large.
        #[serde(default)]
        details: bool,
    },
    /// Returns the names of the groups that this coordinator has (one partition's share).
    List,
    /// Deletes a group without members, and its positions.
    Delete {
        /// Which.
        group: GroupId,
    },
    /// Sets positions of a group, all or none; refused while a member reads one of the topics.
    Reset {
        /// Which group.
        group: GroupId,
        /// Topic, partition, and offset of the last record that is to count as finished (−1: none).
        positions: Vec<(TopicId, u32, i64)>,
    },
    /// Takes single records, and says what became of others.
    Work(WorkRequest),
    /// Sets how a group works on a topic.
    Configure {
        /// Which group.
        group: GroupId,
        /// Which topic.
        topic: TopicId,
        /// What is to be another way from now on.
        change: SettingsChange,
    },
    /// Reads or changes which of a queue's dead letters are redriven. Only from [`redrive::REDRIVE_LEVEL`] on.
    Redrive {
        /// Whose dead letters.
        ledger: redrive::LedgerId,
        /// What to do.
        operation: redrive::Operation,
    },
    /// Informs every coordinator that records were deleted. Only from [`crate::partition::PURGE_LEVEL`] on.
    Purged {
        /// Of which topic.
        topic: TopicId,
        /// The partitions, with their new log starts.
        log_starts: Vec<(u32, crate::ids::Offset)>,
    },
    /// Lists or retries open jobs. Only from [`work::jobs::JOB_CONTROL_LEVEL`] on.
    Jobs {
        /// Of which group.
        group: GroupId,
        /// In which topic.
        topic: TopicId,
        /// What to do.
        operation: JobOperation,
    },
    /// Moves a reader forward to where a backup has it. Only from [`crate::backup::BACKUP_LEVEL`] on.
    Import {
        /// In which topic.
        topic: TopicId,
        /// Who, and how far.
        progress: crate::backup::Progress,
    },
    /// A request of a Kafka client. Only from [`kafka::KAFKA_GROUPS_LEVEL`] on.
    Kafka {
        /// The group.
        group: GroupId,
        /// What to do.
        operation: Operation,
    },
    /// A request about a transactional id. This and the following need [`transactions::TRANSACTIONS_LEVEL`].
    Transaction {
        /// Which.
        id: TransactionalId,
        /// What to do.
        operation: transactions::Operation,
    },
    /// Returns the transactional ids that this coordinator has.
    ListTransactions,
    /// Commits or drops the offsets that a transaction has left pending.
    EndOffsets {
        /// In which group.
        group: GroupId,
        /// The transaction's outcome.
        marker: Marker,
    },
}

impl GroupRequest {
    /// Returns whether a lost response leaves the outcome unknown. Any other request can be repeated without harm.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Commit { .. }
            | Self::Delete { .. }
            | Self::Leave { .. }
            | Self::Configure { .. }
            | Self::Import { .. }
            | Self::Reset { .. } => true,
            Self::Jobs { operation, .. } => matches!(operation, JobOperation::Retry(_)),
            Self::Kafka { operation, .. } => {
                matches!(operation, Operation::Leave(_) | Operation::DeleteOffsets(_))
            }
            Self::Join { .. }
            | Self::Describe { .. }
            | Self::List
            | Self::Work(_)
            | Self::Redrive { .. }
            | Self::Purged { .. }
            | Self::Transaction { .. }
            | Self::ListTransactions
            | Self::EndOffsets { .. } => false,
        }
    }

    /// Returns the group that this request uses. Looking at a group does not use it.
    fn used_group(&self) -> Option<&GroupId> {
        match self {
            Self::Join { reader, .. } | Self::Commit { reader, .. } => reader.group(),
            Self::Import { progress, .. } => progress.group_id.as_ref(),
            Self::Work(request) => Some(&request.group),
            Self::Redrive { .. } | Self::Purged { .. } => None,
            Self::Jobs {
                group, operation, ..
            } => matches!(operation, JobOperation::Retry(_)).then_some(group),
            Self::Leave { group, .. }
            | Self::Delete { group }
            | Self::Reset { group, .. }
            | Self::Kafka { group, .. }
            | Self::EndOffsets { group, .. }
            | Self::Configure { group, .. } => Some(group),
            Self::Describe { .. }
            | Self::List
            | Self::Transaction { .. }
            | Self::ListTransactions => None,
        }
    }

    /// Notes that it is sent after an earlier try.
    pub fn sent_again(&mut self) {
        if let Self::Commit { again, .. } = self {
            *again = true;
        }
    }
}

/// A coordinator's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum GroupReply {
    /// To `Join`.
    Joined {
        /// Increases with each change of the group's membership.
        member_epoch: u64,
        /// Partitions that the member may read, with the offset last finished in each (−1: none).
        partitions: Vec<(u32, i64)>,
        /// Those of them whose position somebody else than this consumer set.
        #[serde(default)]
        by_others: Vec<u32>,
        /// Those that have a position; it may be −1, of who began there and finished nothing.
        #[serde(default)]
        positioned: Vec<u32>,
        /// The membership ends unless renewed within this time.
        session_timeout_ms: u64,
    },
    /// To `Commit`: durable on all in-sync replicas.
    Committed {
        /// As stored.
        offset: i64,
    },
    /// To `Describe`.
    Described(GroupDescription),
    /// To `List`.
    Listed {
        /// Names.
        groups: Vec<GroupId>,
        /// Those that have members.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        active: Vec<(GroupId, Summary)>,
    },
    /// To `Kafka`.
    Kafka {
        /// The result.
        outcome: Outcome,
    },
    /// To `Redrive`, and to an `Import` of too many marks.
    Redrive {
        /// The result.
        outcome: redrive::Outcome,
    },
    /// To `Transaction`.
    Transaction {
        /// The result.
        outcome: transactions::Outcome,
    },
    /// To `ListTransactions`.
    Transactions {
        /// Each id with its state.
        all: Vec<(TransactionalId, transactions::Description)>,
    },
    /// To `Work`.
    Worked(Worked),
    /// To [`JobOperation::List`].
    Jobs {
        /// One page.
        jobs: Vec<JobReport>,
        /// Whether others follow.
        more: bool,
    },
    /// To [`JobOperation::Retry`].
    Retried {
        /// How many of the jobs were waiting.
        count: u64,
    },
    /// To `Leave`, `Delete`, `Reset`, `Configure` and `EndOffsets`.
    Done,
}

/// Everything about one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDescription {
    /// Increases with each change of the group's membership; 0 without members.
    #[serde(default)]
    pub epoch: u64,
    /// Members: consumer, ms since it was last heard, and what it reads.
    pub members: Vec<GroupMember>,
    /// Positions: topic, partition, offset of the last finished record.
    pub committed: Vec<(TopicId, u32, i64)>,
    /// Topics of which it takes single records.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub working_on: Vec<WorkingOn>,
    /// What Kafka clients stored with their offsets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub annotations: Vec<(TopicId, u32, Annotation)>,
    /// `None` without members, or from a coordinator of 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<Summary>,
    /// Partitions in which an incomplete transaction has committed an offset.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending: Vec<(TopicId, u32)>,
}

/// One member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    /// Its name.
    pub consumer: ConsumerId,
    /// Its assigned partitions.
    pub assigned: Vec<(TopicId, u32)>,
    /// Its session ends in this many ms.
    pub expires_in_ms: u64,
    /// If they were asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<MemberDetails>,
}

/// Why a coordinator did not do it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(tag = "error", rename_all = "snake_case")]
pub enum GroupError {
    /// Every partition has a consumer already.
    #[error("every partition of the topic already has a consumer in this group")]
    Busy,
    /// The group's record has no room for another member.
    #[error("the group has reached its member limit")]
    Full,
    /// The member does not own the partition (any more).
    #[error(
        "the partition is not assigned to this consumer; the group may have moved it to another consumer"
    )]
    Fenced,
    /// Another instance joined under the member's name.
    #[error("another consumer with the same name has replaced this consumer in the group")]
    TakenOver,
    /// The commit took so long that a later one, further on, was kept before it.
    #[error("a later offset has already been committed")]
    Overtaken,
    /// No such group.
    #[error("the group does not exist")]
    NotFound,
    /// The group still has members.
    #[error(
        "the group still has members, workers with records in flight, or producers with an open transaction"
    )]
    NotEmpty,
    /// A group needs a consumer id.
    #[error("a consumer id is required with a group id")]
    ConsumerRequired,
    /// Members read the topic in order.
    #[error(
        "the group already reads this topic as a consumer group, so it cannot also use the topic as a work \
         queue: use another group, or wait until the consumers have left"
    )]
    Polls,
    /// Workers take single records.
    #[error(
        "the group uses this topic as a work queue: read the topic with another group, or wait until the \
         workers have acknowledged every record that they took"
    )]
    Works,
    /// Consumers cannot be paused.
    #[error(
        "only a work queue can be paused or resumed, and this group reads the topic as a consumer group: stop or \
         start its consumers instead"
    )]
    NotPausable,
    /// Consumers would not obey the pause.
    #[error(
        "the group is paused as a work queue, so it does not accept consumers: resume it, or use another group"
    )]
    Paused,
    /// Kafka clients assign the group's work themselves.
    #[error(
        "the group's members are Kafka clients that assign partitions themselves, so other consumers \
         cannot join it: use another group"
    )]
    ClientAssigned,
    /// The Kafka member's session has ended, or it never joined.
    #[error("the member is not in the group")]
    UnknownMember,
    /// The Kafka member must join again.
    #[error("the group is rebalancing")]
    Rebalancing,
    /// The Kafka member has no assignor in common with the others.
    #[error("the member's protocol type or assignors do not match those of the group")]
    InconsistentProtocol,
    /// A member of the consumer protocol commits a partition that is not its own in that epoch.
    #[error("the partition is not assigned to the member in the given epoch")]
    StaleEpoch,
    /// A running member of the consumer protocol has this instance id.
    #[error("another member of the group has this instance id")]
    InstanceInUse,
    /// A request about a transaction was refused.
    #[error("{cause}")]
    Transaction {
        /// Why.
        cause: TransactionError,
    },
    /// Another broker coordinates (or none yet): try again.
    #[error("the group's coordinator is not available yet")]
    Unavailable,
    /// The commit may or may not be kept.
    #[error(
        "the coordinator changed before the commit was replicated; it may or may not be stored"
    )]
    Unknown,
}

impl Reader {
    /// Returns the group, if the reader is one.
    pub fn group(&self) -> Option<&GroupId> {
        match self {
            Self::Group(group) => Some(group),
            Self::Consumer(_) | Self::Anonymous => None,
        }
    }
}
