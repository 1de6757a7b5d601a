//! Consumer groups: partition assignments and committed offsets.
//!
//! A group's state is stored in a compacted log: one of the eight partitions of the internal topic
//! `__groups`, chosen by a hash of the group's name. The leader of that partition is the group's
//! coordinator. A response is sent only after the record that it depends on is committed.

mod assignor;
pub mod classic;
pub mod coordinator;
pub mod kafka;
mod membership;
pub mod mirrored;
mod positions;
mod queue;
pub mod records;
pub mod redrive;
pub mod requests;
pub mod selectors;
mod session;
pub mod stream;
pub mod transactions;
pub mod work;

pub use crate::ids::Reader;
use crate::ids::{ConsumerId, GroupId, TopicId, TopicPartition};
use crate::record::transaction::Marker;
use crate::selector::Selector;
use kafka::{Annotation, MemberDetails, MemberReply, Operation, Profile, Summary};
use serde::{Deserialize, Serialize};
use transactions::{InTransaction, TransactionError, TransactionalId};
use work::jobs::{Cancellation, JobOperation, JobReport, JobStanding};
use work::{SettingsChange, WorkRequest, Worked, WorkingOn};

/// A member's own view of its membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The last `member_epoch` that the member received in a response to `Join`.
    pub member_epoch: u64,
    /// The partitions that the member still owns. With `None`, the request is only a heartbeat and
    /// does not change the assignment.
    pub owned: Option<Vec<u32>>,
}

/// The fields of [`GroupRequest::Join`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTopic {
    /// The group or standalone consumer that reads.
    pub reader: Reader,
    /// The name of the joining consumer. Required if `reader` is a group.
    pub consumer: Option<ConsumerId>,
    /// The topic to read.
    pub topic: TopicId,
    /// How many partitions the topic has.
    pub partitions: u32,
    /// Whether to wait as a standby instead of being rejected when no partition is free.
    pub standby: bool,
    /// The member's current epoch and partitions. A member that holds no partitions between
    /// requests sends `None`. If such a member's session has ended, the request admits it again.
    #[serde(default)]
    pub held: Option<Held>,
    /// Whether to start a new membership under this consumer name. The previous member with the
    /// name is fenced, and the new member inherits its partitions. However, if `held` is set and
    /// the name now belongs to a different `instance`, the request fails.
    #[serde(default)]
    pub anew: bool,
    /// A random id that distinguishes consumers that use the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The member's new session timeout, in milliseconds. `None` keeps the previous timeout, or
    /// uses the default for a new member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_ms: Option<u64>,
    /// The client details of a Kafka member. Requires `Feature::KafkaGroups`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<Profile>,
    /// Whether to balance the member's partitions across its topics, instead of giving it the same
    /// partition numbers in each. Requires `Feature::Selectors`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spread: bool,
}

/// The fields of [`GroupRequest::Commit`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitOffset {
    /// The group or standalone consumer whose offset is committed.
    pub reader: Reader,
    /// The committing member. Without one, a commit to a group is accepted only while the group
    /// has no members.
    pub consumer: Option<ConsumerId>,
    pub topic: TopicId,
    pub partition: u32,
    pub offset: i64,
    /// The last `member_epoch` that the member received in a response to `Join`. The commit is
    /// rejected if the partition was assigned to the member after that epoch.
    #[serde(default)]
    pub member_epoch: Option<u64>,
    /// Whether this commit is a retry. A retry must not undo a later commit that the same group or
    /// standalone consumer has made in the meantime.
    #[serde(default)]
    pub again: bool,
    /// Whether the consumer must have joined the topic, because it named none by id, and an earlier
    /// topic had the same name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_join: bool,
    /// A random id that distinguishes consumers that use the same name. It is the id that the
    /// consumer sent in [`JoinTopic`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// Extra data that Kafka clients store with the offset. Requires
    /// `Feature::KafkaGroups`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotation: Option<Annotation>,
    /// The transaction that this commit belongs to. The offset takes effect only if that
    /// transaction commits. Requires `Feature::Transactions`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transaction: Option<InTransaction>,
    /// The time of the commit, in milliseconds since 1970. Requires `Feature::Release0_6`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<i64>,
}

/// A request to a group coordinator, in the form in which it is sent. Callers build requests with
/// the functions in [`requests`] instead of using this type directly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "snake_case")]
pub enum GroupRequest {
    /// Creates or renews a group membership, and returns the partitions that the member may read. A
    /// consumer without a group has no membership, so it gets all partitions and their committed
    /// offsets.
    Join(JoinTopic),
    /// Ends a membership.
    Leave {
        group: GroupId,
        consumer: ConsumerId,
        /// If set, ends only the membership for this topic.
        #[serde(default)]
        topic: Option<TopicId>,
        /// The last epoch that the member received. A member that has rejoined since that epoch is
        /// not removed.
        #[serde(default)]
        member_epoch: Option<u64>,
    },
    /// Commits the offset of the last processed record (−1 for none).
    Commit(CommitOffset),
    /// Returns the full state of one group.
    Describe {
        group: GroupId,
        /// Whether to include the members' [`MemberDetails`], which can be large.
        #[serde(default)]
        details: bool,
    },
    /// Returns the names of the groups in this coordinator's partition of `__groups`.
    List,
    /// Deletes a group that has no members, including its committed offsets.
    Delete { group: GroupId },
    /// Sets a group's committed offsets, all or none. Rejected while a member reads one of the
    /// topics.
    Reset {
        group: GroupId,
        /// The topic, the partition, and the offset of the last record to treat as processed (−1
        /// for none).
        positions: Vec<(TopicId, u32, i64)>,
    },
    /// A work queue request: takes jobs, and reports the outcome of jobs that were taken earlier.
    Work(WorkRequest),
    /// Changes a group's work queue settings for a topic.
    Configure {
        group: GroupId,
        topic: TopicId,
        /// The settings to change.
        change: SettingsChange,
    },
    /// Reads or changes the ledger that tracks which of a queue's dead letters have been redriven.
    /// Requires `Feature::Redrive`.
    Redrive {
        /// Identifies the queue and its dead-letter topic.
        ledger: redrive::LedgerId,
        operation: redrive::Operation,
    },
    /// Asks every coordinator which records of a dead-letter topic its queues still need as
    /// redriven jobs. Requires `Feature::Release0_6`.
    Holds { topic: TopicId },
    /// Informs every coordinator that a topic's oldest records were deleted on request (purged).
    /// Unfinished jobs below the new log starts then count as expired. Requires `Feature::Purge`.
    Purged {
        topic: TopicId,
        /// Each purged partition and its new log start.
        log_starts: Vec<(u32, crate::ids::Offset)>,
    },
    /// Lists, looks up, retries or cancels a work queue's jobs. Requires `Feature::JobControl`.
    Jobs {
        group: GroupId,
        topic: TopicId,
        operation: JobOperation,
    },
    /// Changes a reader's state in a mirror, for the worker with the given generation.
    Mirror {
        reader: Reader,
        topic: TopicId,
        generation: u64,
        edit: Box<mirrored::MirrorEdit>,
    },
    /// Asks every coordinator to commit what it has accepted. Fails with [`GroupError::NotEmpty`]
    /// while a transaction has pending offsets in one of the topics.
    Settle { topics: Vec<TopicId> },
    /// Advances a group or standalone consumer to the progress that a backup recorded for it.
    /// Requires `Feature::Snapshots`.
    Import {
        topic: TopicId,
        /// The group or standalone consumer, and its progress as saved in the backup.
        progress: crate::backup::Progress,
    },
    /// A request about a list of topic names and patterns. Requires `Feature::Selectors`.
    Selector {
        reader: Reader,
        selector: Selector,
        operation: selectors::Operation,
    },
    /// A request from a Kafka client. Requires `Feature::KafkaGroups`.
    Kafka {
        group: GroupId,
        operation: Operation,
    },
    /// A request about a transactional id. This variant and the following ones require
    /// `Feature::Transactions`.
    Transaction {
        id: TransactionalId,
        operation: transactions::Operation,
    },
    /// Returns the transactional ids that this coordinator manages.
    ListTransactions,
    /// Commits or drops the offsets that a transaction has left pending.
    EndOffsets {
        group: GroupId,
        /// The transaction's outcome.
        marker: Marker,
    },
}

impl GroupRequest {
    /// Returns whether the request is unsafe to repeat. If the response to such a request is lost,
    /// its outcome must be treated as unknown.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Commit(_)
            | Self::Delete { .. }
            | Self::Leave { .. }
            | Self::Configure { .. }
            | Self::Import { .. }
            | Self::Reset { .. } => true,
            Self::Jobs { operation, .. } => operation.is_write(),
            Self::Selector { operation, .. } => {
                matches!(operation, selectors::Operation::Configure(_))
            }
            Self::Kafka { operation, .. } => {
                matches!(operation, Operation::Leave(_) | Operation::DeleteOffsets(_))
            }
            Self::Join(_)
            | Self::Describe { .. }
            | Self::List
            | Self::Work(_)
            | Self::Mirror { .. }
            | Self::Settle { .. }
            | Self::Redrive { .. }
            | Self::Holds { .. }
            | Self::Purged { .. }
            | Self::Transaction { .. }
            | Self::ListTransactions
            | Self::EndOffsets { .. } => false,
        }
    }

    /// Returns the group that this request uses, if any. Using a group resets its idle time.
    /// Read-only requests do not count as use.
    fn used_group(&self) -> Option<&GroupId> {
        match self {
            Self::Join(join) => join.reader.group(),
            Self::Commit(commit) => commit.reader.group(),
            Self::Import { progress, .. } => progress.group_id.as_ref(),
            Self::Work(request) => Some(&request.group),
            Self::Mirror { reader, .. } => reader.group(),
            Self::Settle { .. } => None,
            Self::Selector { reader, .. } => reader.group(),
            Self::Redrive { .. } | Self::Holds { .. } | Self::Purged { .. } => None,
            Self::Kafka {
                operation: Operation::ShareGroup(kafka::share::Operation::Describe),
                ..
            } => None,
            Self::Jobs {
                group, operation, ..
            } => operation.is_write().then_some(group),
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

    /// Returns whether the request only takes jobs or reports on them.
    fn is_from_worker(&self) -> bool {
        match self {
            Self::Selector { operation, .. } => matches!(operation, selectors::Operation::Take(_)),
            other => matches!(other, Self::Work(_)),
        }
    }

    /// Marks the request as a retry.
    pub fn sent_again(&mut self) {
        if let Self::Commit(commit) = self {
            commit.again = true;
        }
    }
}

/// A group coordinator's response, in the form in which it is sent. Callers decode responses
/// through [`requests`] instead of using this type directly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum GroupReply {
    /// The response to `Join`.
    Joined(Joined),
    /// The response to `Commit`. The offset is durable on all in-sync replicas.
    Committed {
        /// The stored offset.
        offset: i64,
    },
    /// The response to `Describe`.
    Described(GroupDescription),
    /// The response to `List`.
    Listed(Listed),
    /// The response to `Kafka`.
    Kafka { outcome: MemberReply },
    /// The response to `Redrive`. A rejected `Import` also gets this response, if the backup lists
    /// more offset ranges of redriven dead letters than the coordinator can track.
    Redrive { outcome: redrive::RedriveReply },
    /// The response to `Holds`.
    Holds {
        /// For each queue and partition, the partition and the offset of the first unfinished job.
        offsets: Vec<(u32, crate::ids::Offset)>,
    },
    /// The response to `Selector`.
    Selector { outcome: selectors::SelectorReply },
    /// The response to `Transaction`.
    Transaction {
        outcome: transactions::TransactionReply,
    },
    /// The response to `ListTransactions`.
    Transactions {
        /// Each transactional id with its state.
        all: Vec<(TransactionalId, transactions::Description)>,
    },
    /// The response to `Work`.
    Worked(Worked),
    /// The response to [`JobOperation::List`].
    Jobs(JobPage),
    /// The response to [`JobOperation::Retry`].
    Retried {
        /// The number of selected jobs that were waiting for a retry.
        count: u64,
    },
    /// The response to [`JobOperation::Find`].
    Job { standing: JobStanding },
    /// The response to [`JobOperation::Cancel`].
    Cancelled {
        /// `None` if nothing was cancelled, because the queue cannot remember that many jobs.
        outcome: Option<Cancellation>,
    },
    /// The response to [`JobOperation::Replay`].
    Replayed {
        /// `None` if nothing was replayed, because the queue has too many unfinished replays.
        jobs: Option<u64>,
    },
    /// The response to `Leave`, `Delete`, `Reset`, `Configure`, `Purged`, `EndOffsets` and a
    /// successful `Import`.
    Done,
}

/// The partitions that a reader may read, with their committed offsets. All lists are sorted by
/// partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// Increases with each change of the group's membership.
    pub member_epoch: u64,
    /// The partitions that the member may read, each with its committed offset (−1 for none).
    pub partitions: Vec<(u32, i64)>,
    /// The partitions in `partitions` whose committed offset was not set by this consumer.
    #[serde(default)]
    pub by_others: Vec<u32>,
    /// The partitions in `partitions` that have a committed offset. That offset can be −1, if a
    /// consumer committed its start position before the first record.
    #[serde(default)]
    pub positioned: Vec<u32>,
    /// When the reader began to read each partition, if the topic was ever compacted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub begun_ms: Vec<(u32, i64)>,
    /// The membership ends unless it is renewed within this many milliseconds.
    pub session_timeout_ms: u64,
    /// Whether a joining Kafka member's assignment still depends on another Kafka member, which
    /// must release partitions, send a heartbeat or time out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_waiting: bool,
}

impl Joined {
    /// Returns whether any partition in `partitions` has no committed offset.
    pub fn lacks_offsets(&self) -> bool {
        self.positioned.len() < self.partitions.len()
    }

    /// For each partition that has no committed offset in this response, copies the committed
    /// offset from `earlier`. `earlier` must list the same partitions.
    pub fn inherit_offsets(&mut self, earlier: &Self) {
        let pairs = self.partitions.iter_mut().zip(&earlier.partitions);
        for ((partition, committed), (_, earlier_offset)) in pairs {
            if let Err(index) = self.positioned.binary_search(partition)
                && earlier.positioned.binary_search(partition).is_ok()
            {
                *committed = *earlier_offset;
                self.positioned.insert(index, *partition);
                if earlier.by_others.binary_search(partition).is_ok() {
                    self.by_others.push(*partition);
                }
            }
        }
        self.by_others.sort_unstable();
    }
}

/// A list of groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// The names of all groups.
    pub groups: Vec<GroupId>,
    /// The groups that have members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub active: Vec<(GroupId, Summary)>,
}

/// One page of a work queue's open jobs, which are the jobs that have been delivered but are not
/// finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPage {
    pub jobs: Vec<JobReport>,
    /// Whether more pages follow.
    pub more: bool,
}

/// The full state of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDescription {
    /// Increases with each change of the group's membership; 0 without members.
    #[serde(default)]
    pub epoch: u64,
    /// The members, with their assignments and remaining session times.
    pub members: Vec<GroupMember>,
    /// The committed offsets: topic, partition, and offset of the last processed record.
    pub committed: Vec<(TopicId, u32, i64)>,
    /// The topics that the group uses as work queues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub working_on: Vec<WorkingOn>,
    /// The extra data that Kafka clients stored with their offsets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub annotations: Vec<(TopicId, u32, Annotation)>,
    /// The group's protocol type, assignor and rebalance state. `None` if the group has no members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<Summary>,
    /// The partitions for which the group has a pending offset: an offset that was committed in a
    /// transaction that has not completed yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending: Vec<(TopicId, u32)>,
    /// The stored selectors with their default settings, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selectors: Vec<(Selector, SettingsChange)>,
    /// The offsets have followed the [losses](crate::loss) up to this version of the image.
    #[serde(default)]
    pub followed_loss: u64,
    /// Sorted by partition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stalls: Vec<Stall>,
}

/// A partition in which work has waited for `ms`, while a group's progress stayed the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    pub at: TopicPartition,
    pub progress: u64,
    pub ms: u64,
}

/// One member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    /// The member's name.
    pub consumer: ConsumerId,
    /// The partitions assigned to the member.
    pub assigned: Vec<(TopicId, u32)>,
    /// The time until the member's session expires, in milliseconds.
    pub expires_in_ms: u64,
    /// Present only if the request asked for details.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<MemberDetails>,
}

/// Why a request to a coordinator failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(tag = "error", rename_all = "snake_case")]
pub enum GroupError {
    /// Every partition has a consumer already.
    #[error("every partition of the topic already has a consumer in this group")]
    Busy,
    /// The group's membership data would exceed its size limit, for example if another member
    /// joined.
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
    /// A retried commit arrived after a higher offset had been committed.
    #[error("a later offset has already been committed")]
    Overtaken,
    /// The commit may be from before the log lost its end. Only clusters with `Feature::Release0_6`
    /// return this.
    #[error(
        "the partition has lost records, and other records now have their offsets, so nothing was committed"
    )]
    Truncated,
    /// A commit may be meant for a deleted topic. See [`CommitOffset::needs_join`].
    #[error("the topic was deleted and recreated, and this consumer has not read the new one")]
    Recreated,
    /// No such group.
    #[error("the group does not exist")]
    NotFound,
    /// The group is still in use: it has members, jobs in flight, or offsets of an open
    /// transaction.
    #[error(
        "the group still has members, workers with records in flight, or producers with an open transaction"
    )]
    NotEmpty,
    /// The request names a group but lacks the consumer id, which identifies the member.
    #[error("a consumer id is required with a group id")]
    ConsumerRequired,
    /// The group reads the topic as a consumer group, so it cannot use the topic as a work queue.
    #[error(
        "the group already reads this topic as a consumer group, so it cannot also use the topic as a work \
         queue: use another group, or wait until the consumers have left"
    )]
    Polls,
    /// The group uses the topic as a work queue, so consumers cannot read it.
    #[error(
        "the group uses this topic as a work queue: read the topic with another group, or wait until the \
         workers have acknowledged every record that they took"
    )]
    Works,
    /// A share consumer would take records that the group's consumers then miss.
    #[error(
        "the group is a consumer group with members or committed offsets, not a share group: use another \
         group, or delete this one first"
    )]
    ConsumerGroup,
    /// A consumer would take records that the group's share consumers then miss. This error and
    /// `ConsumerGroup` occur only with `Feature::ShareGroups`.
    #[error(
        "the group is a Kafka share group, so consumers cannot join it or commit offsets in it: use another \
         group, or delete this one first"
    )]
    ShareGroup,
    /// Only a work queue can be paused.
    #[error(
        "only a work queue can be paused or resumed, and this group reads the topic as a consumer group: stop or \
         start its consumers instead"
    )]
    NotPausable,
    /// The group is a paused work queue. Consumers are rejected because they would ignore the
    /// pause.
    #[error(
        "the group is paused as a work queue, so it does not accept consumers: resume it, or use another group"
    )]
    Paused,
    /// The group's members are Kafka clients that assign the partitions themselves, so other
    /// consumers cannot join the group.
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
    /// The Kafka member has no assignor in common with the other members.
    #[error("the member's protocol type or assignors do not match those of the group")]
    InconsistentProtocol,
    /// A member that uses Kafka's consumer protocol committed an offset for a partition that it
    /// does not own in the given epoch.
    #[error("the partition is not assigned to the member in the given epoch")]
    StaleEpoch,
    /// The topic's mode does not allow the request.
    #[error(
        "the topic is read-only, because it is a mirror or is frozen for a promotion: groups cannot \
         consume it, and its offsets and queues cannot change"
    )]
    ReadOnly,
    /// An active member that uses Kafka's consumer protocol already has this instance id.
    #[error("another member of the group has this instance id")]
    InstanceInUse,
    /// The request would create a group, but the group's tenant has reached its quota on groups.
    /// Only clusters with `Feature::ExtendedQuotas` return this.
    #[error(
        "tenant {tenant} has reached its quota groups of {limit}, so the group was not created: \
         delete unused groups, or ask an administrator to raise the quota"
    )]
    QuotaExceeded { tenant: String, limit: u64 },
    /// A transaction request was rejected.
    #[error("{cause}")]
    Transaction { cause: TransactionError },
    /// Another broker is the coordinator, or there is no coordinator yet. The caller should retry.
    #[error("the group's coordinator is not available yet")]
    Unavailable,
    /// The request may or may not have been applied, for example because the coordinator changed
    /// before the request's log records were committed.
    #[error(
        "the coordinator changed before the commit was replicated; it may or may not be stored"
    )]
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(offsets: [Option<i64>; 3], by_others: &[u32]) -> Joined {
        Joined {
            member_epoch: 0,
            partitions: (0..)
                .zip(offsets.map(|offset| offset.unwrap_or(-1)))
                .collect(),
            by_others: by_others.to_vec(),
            positioned: (0..)
                .zip(offsets)
                .filter_map(|(partition, offset)| offset.map(|_| partition))
                .collect(),
            begun_ms: Vec::new(),
            session_timeout_ms: 0,
            is_waiting: false,
        }
    }

    #[test]
    fn earlier_offsets_apply_only_where_the_reader_has_not_committed() {
        let mut own = joined([None, Some(-1), None], &[]);
        own.inherit_offsets(&joined([Some(4), Some(9), None], &[0, 1]));
        assert_eq!(own, joined([Some(4), Some(-1), None], &[0]));
        assert!(own.lacks_offsets() && !joined([Some(-1); 3], &[]).lacks_offsets());
    }
}
