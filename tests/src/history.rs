//! The history of operations on a cluster under test, and the cluster's final state. [`check`]
//! verifies the history against that state.
//!
//! Everything here is plain data. Times are milliseconds since the run began, on the clock of the
//! process that ran the workload. The order of two operations is known only if one ended before the
//! other began.

pub mod check;
pub mod pauses;

use crate::cluster::topic::Stored;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Milliseconds since the run began.
pub type Ms = u64;

/// When an operation was begun, and when its outcome was known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Span {
    /// When the request was first sent.
    pub began: Ms,
    /// When the response arrived, or the client gave up.
    pub ended: Ms,
}

impl Span {
    /// Returns whether this span ended before `other` began.
    pub fn before(&self, other: &Self) -> bool {
        self.ended < other.began
    }
}

/// The outcome of an operation as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Outcome<T> {
    /// The operation definitely took effect.
    Acked(T),
    /// The operation definitely had no effect. Holds the reason.
    Refused(String),
    /// The operation may have taken effect, or may still do so. Holds the reason.
    Unknown(String),
}

impl<T> Outcome<T> {
    /// Returns `acked`, `refused` or `unknown`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Acked(_) => "acked",
            Self::Refused(_) => "refused",
            Self::Unknown(_) => "unknown",
        }
    }

    /// Returns the operation's result if the operation was acknowledged.
    pub fn acked(&self) -> Option<&T> {
        match self {
            Self::Acked(value) => Some(value),
            Self::Refused(_) | Self::Unknown(_) => None,
        }
    }
}

/// A partition of a topic, by the topic's name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Place {
    /// The topic's name.
    pub topic: String,
    pub partition: u32,
}

impl Place {
    /// Creates a `Place` from a topic's name and a partition number.
    pub fn of(topic: &str, partition: u32) -> Self {
        Self {
            topic: topic.to_owned(),
            partition,
        }
    }
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}

/// One publish with `acks=all`. Its values are stored atomically at consecutive offsets.
#[derive(Clone, Debug, Serialize)]
pub struct Publish {
    /// The publisher's index. Each publisher waits for an outcome before it publishes again.
    pub publisher: usize,
    /// The destination partition.
    pub place: Place,
    /// The values of the published records. No value is used twice in a test run.
    pub values: Vec<String>,
    /// The broker that received the last attempt.
    pub via: u32,
    /// The time span of all attempts together.
    pub span: Span,
    /// The number of attempts. Only a publish with a producer sequence number is retried.
    pub tries: u32,
    /// Sequence number of the first value, if it was published under a producer id.
    pub sequence: Option<u64>,
    /// The outcome. If the publish was acknowledged, it holds the offset of the first value.
    pub outcome: Outcome<u64>,
}

/// One response with records, for a standalone reader or a group member.
#[derive(Clone, Debug, Serialize)]
pub struct Read {
    /// The reader's name. Within a partition, each request of a reader starts after the last record
    /// of that reader's previous response.
    pub reader: String,
    /// The reader's group, if any.
    pub group: Option<String>,
    /// The partition that was read.
    pub place: Place,
    /// The broker that received the request.
    pub via: u32,
    /// The requested offset, or `None` if the group's committed offset determined the start.
    pub from: Option<u64>,
    /// Offsets and values.
    pub records: Vec<(u64, String)>,
    pub span: Span,
}

/// One offset commit by a member of a consumer group.
#[derive(Clone, Debug, Serialize)]
pub struct Commit {
    pub group: String,
    pub member: String,
    /// The partition that the offset belongs to.
    pub place: Place,
    /// The offset of the last processed record.
    pub offset: i64,
    pub span: Span,
    pub outcome: Outcome<()>,
}

/// A group's committed offset as a broker reported it to a member.
#[derive(Clone, Debug, Serialize)]
pub struct Standing {
    pub group: String,
    /// The partition that the offset belongs to.
    pub place: Place,
    /// The offset of the last processed record, or −1 for none.
    pub committed: i64,
    pub span: Span,
}

/// The result that a worker reports for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Saying {
    /// The record was processed.
    Done,
    /// Processing failed, and the record should be redelivered.
    Retry,
    /// Processing failed permanently, and the record should be dead-lettered.
    Dead,
}

/// A worker's report about a record, and the outcome of that request.
#[derive(Clone, Debug, Serialize)]
pub struct Said {
    /// The reported result.
    pub what: Saying,
    pub span: Span,
    pub outcome: Outcome<()>,
}

/// One delivery of a record to a worker.
#[derive(Clone, Debug, Serialize)]
pub struct Handling {
    pub group: String,
    /// The record's partition.
    pub place: Place,
    pub offset: u64,
    pub value: String,
    /// When the worker's request for this record began and ended.
    pub taken: Span,
    /// The worker's report, or `None` if it sent none.
    pub said: Option<Said>,
}

/// A change of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Change {
    /// Creates the topic.
    Create,
    /// Deletes the topic.
    Delete,
    /// Stores a number in the topic's `owner` setting. The number only serves as a marker, from
    /// which the checker can tell at the end whether this change was applied.
    Mark(u64),
    /// Adds a replica on a broker.
    AddReplica(u32),
    /// Drops the replica on a broker.
    RemoveReplica(u32),
}

/// One admin request. Requests about one topic are made one after the other.
#[derive(Clone, Debug, Serialize)]
pub struct AdminChange {
    pub topic: String,
    pub change: Change,
    /// The broker that received the request.
    pub via: u32,
    pub span: Span,
    pub outcome: Outcome<()>,
}

/// A fault that was injected.
#[derive(Clone, Debug, Serialize)]
pub struct Fault {
    /// A description, such as `kill -9 broker 2 (leader)`.
    pub what: String,
    /// When it began.
    pub at: Ms,
    /// The kind of the fault, such as `kill -9 leader`. The report combines the publishing pauses
    /// of all faults of one kind. `None` if the pauses after this fault are not measured.
    pub kind: Option<String>,
}

/// Everything that the clients and observers of a test recorded during one run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct History {
    /// All publishes. Those of any one publisher are in chronological order.
    pub publishes: Vec<Publish>,
    /// All reads. Those of any one reader are in chronological order.
    pub reads: Vec<Read>,
    /// All offset commits. Those of any one group member are in chronological order.
    pub commits: Vec<Commit>,
    /// The committed offsets that brokers reported.
    pub standings: Vec<Standing>,
    /// The deliveries of records to workers.
    pub handled: Vec<Handling>,
    /// All administrative changes. Those of any one topic are in chronological order.
    pub changes: Vec<AdminChange>,
    /// Brokers that were permanently drained.
    pub drained: BTreeSet<u32>,
    /// Controller epochs, each paired with a broker that claimed to be the controller in that
    /// epoch.
    pub claims: BTreeSet<(u64, u32)>,
    /// The injected faults, in chronological order.
    pub faults: Vec<Fault>,
    /// The total number of records received by the readers that read all records repeatedly. A
    /// record counts each time that it is read.
    pub read_again: u64,
    /// The size in bytes of the largest write-ahead log of any broker.
    pub write_ahead_max: u64,
    /// Violations that an observer detected during the run.
    pub noticed: Vec<check::Violation>,
}

impl History {
    /// Merges the history that another task of the test recorded into this history.
    pub fn merge(&mut self, other: Self) {
        self.publishes.extend(other.publishes);
        self.reads.extend(other.reads);
        self.commits.extend(other.commits);
        self.standings.extend(other.standings);
        self.handled.extend(other.handled);
        self.changes.extend(other.changes);
        self.drained.extend(other.drained);
        self.claims.extend(other.claims);
        self.faults.extend(other.faults);
        self.read_again += other.read_again;
        self.write_ahead_max = self.write_ahead_max.max(other.write_ahead_max);
        self.noticed.extend(other.noticed);
    }

    /// Returns how many records were acknowledged.
    pub fn acked(&self) -> usize {
        let acked = self
            .publishes
            .iter()
            .filter(|publish| publish.outcome.acked().is_some());
        acked.map(|publish| publish.values.len()).sum()
    }

    /// Adds values that a test published outside the workload and verified itself. They are
    /// recorded as publishes with an unknown outcome, so the checker accepts them in the log
    /// without requiring them.
    pub fn adopt(&mut self, place: &Place, values: &[&str]) {
        for value in values {
            self.publishes.push(Publish {
                publisher: usize::MAX,
                place: place.clone(),
                values: vec![(*value).to_owned()],
                via: 0,
                span: Span { began: 0, ended: 0 },
                tries: 1,
                sequence: None,
                outcome: Outcome::Unknown("published by the test".to_owned()),
            });
        }
    }
}

/// The final state of one partition.
#[derive(Clone, Debug, Default)]
pub struct PartitionEnding {
    /// The committed log of each replica.
    pub logs: BTreeMap<u32, Vec<Stored>>,
}

impl PartitionEnding {
    /// Returns the log of one replica. Any replica will do, because [`check`] verifies separately
    /// that all replicas have the same log.
    pub fn log(&self) -> &[Stored] {
        self.logs
            .values()
            .next()
            .map(Vec::as_slice)
            .unwrap_or_default()
    }
}

/// The final state of one topic.
#[derive(Clone, Debug, Default)]
pub struct TopicEnding {
    /// The number that a [`Change::Mark`] stored in the topic's `owner` setting, if any.
    pub mark: Option<u64>,
    /// The brokers that hold a replica.
    pub replicas: BTreeSet<u32>,
    /// The final state of the topic's partitions, by partition number. Empty if the partitions were
    /// not read.
    pub partitions: BTreeMap<u32, PartitionEnding>,
}

/// The cluster's final state, after all faults have ended and it has settled.
#[derive(Clone, Debug, Default)]
pub struct Ending {
    /// All existing topics, by name.
    pub topics: BTreeMap<String, TopicEnding>,
    /// The committed offsets of groups that have consumed all records.
    pub positions: BTreeMap<(String, Place), i64>,
}

impl Ending {
    /// Returns a final state that has only one partition of one topic.
    pub fn of_log(place: &Place, log: &[Stored]) -> Self {
        let partition = PartitionEnding {
            logs: BTreeMap::from([(0, log.to_vec())]),
        };
        let topic = TopicEnding {
            partitions: BTreeMap::from([(place.partition, partition)]),
            ..TopicEnding::default()
        };
        Self {
            topics: BTreeMap::from([(place.topic.clone(), topic)]),
            ..Self::default()
        }
    }
}
