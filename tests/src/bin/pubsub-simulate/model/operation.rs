//! The operations that a plan consists of.
//!
//! Every operation is valid in every state, though it may do nothing. Any operations can therefore
//! be removed from a failing sequence to shorten it.

use super::faults::Fault;
use super::record::Sample;
use super::sqs;
use pubsub_tests::kafka::transactions::Version;
use pubsub_tests::simulation::Failure;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Protocol {
    Http,
    Kafka,
}

/// What a worker reports about a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    Done,
    Retry,
    Dead,
    Back,
    Snooze,
}

/// The protocol by which a Kafka consumer joins its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Membership {
    /// The classic protocol with a standard assignor. An HTTP consumer then makes the broker assign.
    BrokerAssigned,
    /// The classic protocol with a custom assignor.
    ClientAssigned,
    /// The consumer protocol (KIP-848).
    Subscriber,
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ending {
    Commit,
    Abort,
    /// Another producer takes over the transactional id of the transaction's producer.
    Replace,
    /// An administrator aborts the transaction.
    Evict,
}

/// The broker that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Victim {
    /// The operation's own broker.
    Via,
    /// The leader of the topic's first partition.
    Leader,
    /// A broker of the standby cluster, if there is one.
    Standby,
}

/// When a copy is interrupted: `ms` after its target has received this many parts of queues.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Moment {
    pub(super) parts: usize,
    pub(super) ms: u64,
}

/// An operation that has a preview.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Proposed {
    /// Deletes all records of one partition.
    Purge {
        pick: usize,
    },
    Reset {
        to_latest: bool,
    },
    Replay {
        pick: usize,
    },
    /// Gives the topic a retention that all of its records have exceeded.
    Trim,
    /// Gives the queue a filter that no record matches.
    Filter,
    /// Deletes the topic, which is then created again.
    DeleteTopic,
    /// Deletes the consumer group.
    DeleteGroup,
    /// Cancels all delayed records.
    CancelDelayed,
}

/// What happens between a preview and its confirmation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Meanwhile {
    /// The records that are published.
    pub(super) samples: Vec<Sample>,
    /// Whether the broker that has computed the preview is killed.
    pub(super) kills: bool,
}

/// An action on topic 0 or 1, sent to broker `via`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Operation {
    pub(super) topic: usize,
    pub(super) via: u32,
    pub(super) action: Action,
}

/// One step of a sequence.
///
/// A `queue` field selects one of the topic's two work queue groups. A `pick` field selects an
/// item, such as a record or a partition. It is used as an index into the items that exist when the
/// step runs, modulo their count.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Action {
    Publish {
        protocol: Protocol,
        samples: Vec<Sample>,
        pick: usize,
    },
    /// Publishes without a producer id, so that the request cannot be repeated.
    PublishOnce {
        sample: Sample,
        pick: usize,
    },
    /// Publishes a delayed record, and does not wait for its delivery. A later step can then
    /// restart a broker, restore a backup or recreate the topic before the record is due.
    Delay {
        sample: Sample,
        delay_ms: u64,
        pick: usize,
    },
    /// Publishes a record with a new idempotency key. If `is_delayed` is set, the delay is so long
    /// that the record stays pending for the rest of the run.
    PublishKeyed {
        sample: Sample,
        is_delayed: bool,
        pick: usize,
    },
    RepeatKeyed,
    /// Lets the topic reject invalid values, until an action that the model cannot predict then.
    Enforce(Protocol),
    /// Reads the topic and its dead letters over HTTP in the format `bytes`.
    ReadBytes,
    CancelDelayed,
    CancelAllDelayed,
    LookUp,
    Pause {
        queue: usize,
    },
    Redrive {
        queue: usize,
    },
    /// Writes records, and possibly a consumer offset, in the open transaction. If no transaction
    /// is open, begins one with `version` of Kafka's transaction protocol.
    Transact {
        version: Version,
        samples: Vec<Sample>,
        pick: usize,
    },
    EndTransaction(Ending),
    Read {
        protocol: Protocol,
        pick: usize,
    },
    Commit {
        protocol: Protocol,
        pick: usize,
    },
    Poll,
    /// Reads and streams the topic with filters, and with a token for an end user.
    ReadFiltered,
    /// Continues the polls and streams of a pattern that matches both topics, and the streams of each.
    FollowSelector,
    /// Publishes a record while streams are open, which must deliver it.
    StreamLive {
        sample: Sample,
        pick: usize,
    },
    /// Takes jobs from a selector that matches both topics.
    TakeSelected {
        queue: usize,
        priority: bool,
    },
    /// Joins the consumer group, commits and leaves.
    Join {
        membership: Membership,
        pick: usize,
    },
    DeleteOffset {
        pick: usize,
    },
    DeleteGroup,
    Take {
        queue: usize,
        max_records: u32,
    },
    Ack {
        queue: usize,
        verdict: Verdict,
        pick: usize,
    },
    /// Takes jobs of the first partition as a Kafka share consumer, and gives all the same verdict.
    Share {
        queue: usize,
        verdict: Verdict,
    },
    /// Uses one of the SQS queues, which have topics of their own.
    Sqs(sqs::Queue, sqs::Step),
    /// Replays a queue with the requests for share groups, by resetting or deleting its offsets.
    ReplayShare {
        queue: usize,
        deletes: bool,
    },
    /// Acknowledges jobs with expired receipts. A receipt expires when its job is redelivered, the
    /// queue is reset, or the topic is recreated or restored.
    AckExpired {
        queue: usize,
    },
    /// Looks up every record of the topic as a job of the queue.
    FindJobs {
        queue: usize,
    },
    /// Cancels one unfinished job.
    Cancel {
        queue: usize,
        pick: usize,
    },
    /// Discards all of the queue's dead letters.
    Discard {
        queue: usize,
    },
    /// Turns the setting `fair` on, or off again.
    ToggleFair {
        queue: usize,
    },
    /// Gives the queue jitter, and a rate limit that is too high to delay the run.
    Pace {
        queue: usize,
    },
    Reset {
        queue: usize,
        to_latest: bool,
    },
    Previewed {
        queue: usize,
        proposed: Proposed,
        meanwhile: Meanwhile,
    },
    /// Makes a queue new, and gives it the setting `from`.
    StartFrom {
        queue: usize,
        is_latest: bool,
    },
    /// Publishes a copy of the newest dead letter, including its headers, to topic `to`. If the
    /// dead letter originally came from topic `to`, only its own group takes the copy.
    Republish {
        protocol: Protocol,
        to: usize,
    },
    Lag,
    /// Sets or resets the topic's maximum record size and its `segment.ms` setting, with
    /// IncrementalAlterConfigs or AlterConfigs.
    Configure {
        incremental: bool,
        allows_huge: bool,
        pick: usize,
    },
    /// Enables compaction. If a transaction protocol version is given, the step also writes two
    /// newer records for an existing key. One is in a transaction that aborts, and the other is in
    /// a transaction that stays open.
    Compact(Option<Version>),
    Trim,
    /// Makes the queue the topic's only retention group, until its finished records are deleted.
    TrimFinished {
        queue: usize,
    },
    /// Deletes the oldest records of one partition with DeleteRecords, or over HTTP.
    Purge {
        protocol: Protocol,
        pick: usize,
    },
    AddPartition {
        protocol: Protocol,
    },
    Recreate {
        protocol: Protocol,
        partitions: usize,
        murmur2: bool,
    },
    /// Lowers the tenant's partition quota to its current usage, and tries to grow the topic or to
    /// create another one.
    ExceedQuota {
        protocol: Protocol,
        grows: bool,
    },
    Restart {
        kill: bool,
    },
    /// Stops all brokers cleanly, `apart_ms` after each other. Starts all but the operation's broker,
    /// which must serve without it.
    StopAll {
        apart_ms: u64,
    },
    /// Restarts the broker, and fails a file operation of its start.
    FailStart {
        failure: Failure,
        kill: bool,
    },
    BackUpAndRestore,
    /// Gives the queue several parts, kills its restore, and repeats the restore.
    InterruptRestore {
        queue: usize,
        moment: Moment,
    },
    /// Gives the queue several parts. While they are copied, kills the mirror's worker, or the
    /// queue's coordinator in the standby cluster.
    InterruptMirror {
        queue: usize,
        moment: Moment,
        kills_coordinator: bool,
    },
    /// Waits until the standby cluster has caught up, if the run has one.
    AwaitMirror,
    /// Kills `pubsub mirror run`.
    StopMirror,
    StartMirror,
    Wait {
        ms: u64,
    },
    /// Starts a fault in the background, so that it hits the operations that follow.
    Disturb {
        fault: Fault,
        victim: Victim,
        after_ms: u64,
        lasts_ms: u64,
    },
    /// Checks service and health under a fault that lasts. Clients use a partition of every broker,
    /// or only one of the faulty broker, so that no other traffic reveals the fault.
    Endure {
        fault: Fault,
        uses_all: bool,
    },
    SetReplicationFactor(u32),
    /// Adds the operation's broker to the topic's replicas, or removes it.
    ToggleReplica,
    /// Moves a partition to the operation's broker and the next ones.
    Move {
        protocol: Protocol,
        pick: usize,
    },
    CancelMoves,
    /// Reads every replica of the topic's first partition, once all are in sync.
    ReadReplicas,
    /// Lets another in-sync replica lead, or with Kafka the preferred one.
    Elect(Protocol),
    /// Elects a replica of the topic's first partition that lacks records which the groups have used.
    LoseEnd {
        queue: usize,
        pick: usize,
    },
    Drain(bool),
    Rebalance(bool),
    /// Restarts the broker with an empty volume.
    ReplaceVolume,
    /// Changes one bit in the broker's files. `pick` selects the file and the bit.
    FlipBit {
        pick: usize,
    },
    /// Stops the cluster, and copies all volumes.
    Snapshot,
    /// Stops the cluster, and puts those copies back.
    RollBack,
    /// Restarts the broker with a new storage key.
    RotateKey,
    /// Lets a service account read the topic, or revokes that.
    Grant(bool),
    /// Reads the status routes, and compares what they list with the model.
    Inspect,
}
