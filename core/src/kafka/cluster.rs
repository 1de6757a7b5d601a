//! Requests that administer partitions and the cluster.

pub mod acls;
pub mod users;

use super::answers::{Node, OfTopic};
use super::codec::{Malformed, Reader, Writer};
use super::{Code, repeats};
use crate::control::image::PartitionEntry;
use crate::ids::{BrokerId, Offset};
use std::sync::Arc;

/// The maximum number of error messages in one response. Without the limit, a small request could
/// cause a huge response: naming a partition takes four bytes, but its error message is much
/// longer.
const MESSAGES_MAX: usize = 1_000;
/// The endpoint type of brokers, as opposed to that of KRaft controllers.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// Success, or an error code with its message.
pub type CodedResult = Result<(), (Code, Arc<str>)>;

/// Reads a list of topics, each with a list of partitions. If a partition is listed more than once,
/// only its last value is kept.
pub(super) fn topics<'a, T>(
    from: &mut Reader<'a>,
    mut partition: impl FnMut(&mut Reader<'a>) -> Result<(i32, T), Malformed>,
) -> Result<Option<Vec<OfTopic<T>>>, Malformed> {
    let topics = from.list(|from| {
        let topic = (
            from.string()?.to_owned(),
            from.list(&mut partition)?.unwrap_or_default(),
        );
        from.tags().map(|()| topic)
    })?;
    Ok(topics.map(|topics| repeats::partitions(topics, repeats::keep_last)))
}

pub(super) fn index(from: &mut Reader<'_>) -> Result<(i32, ()), Malformed> {
    Ok((from.i32()?, ()))
}

pub(super) fn write_topics<T>(
    to: &mut Writer,
    all: &[OfTopic<T>],
    mut partition: impl FnMut(&mut Writer, &T),
) {
    to.list(all, |to, (name, partitions)| {
        to.string(name).list(partitions, |to, (index, value)| {
            partition(to.i32(*index), value);
            to.tags();
        });
        to.tags();
    });
    to.tags();
}

/// Returns a function that writes the code and message of each outcome in a response.
fn outcomes() -> impl FnMut(&mut Writer, &CodedResult) {
    let mut messages = 0;
    move |to, outcome| {
        let (code, message) = outcome
            .as_ref()
            .err()
            .map(|(code, message)| (*code, &**message))
            .unzip();
        messages += usize::from(message.is_some());
        to.i16(code.unwrap_or_default() as i16)
            .nullable_string(message.filter(|_| messages <= MESSAGES_MAX));
    }
}

/// A CreatePartitions request.
#[derive(Debug)]
pub struct CreatePartitions {
    /// The topics, without duplicates. The value is `None` for a topic that the request named more
    /// than once.
    pub topics: Vec<(String, Option<NewPartitions>)>,
    /// How long the client waits for the operation to complete, in milliseconds.
    pub timeout_ms: i32,
    /// Whether to only validate the request, without changing anything.
    pub validate_only: bool,
}

/// The partitions that a topic should have.
#[derive(Debug)]
pub struct NewPartitions {
    /// The total number of partitions, including the existing ones.
    pub count: i32,
    /// The replicas of each added partition, if the client chooses them.
    pub assignments: Option<Vec<Vec<i32>>>,
}

impl CreatePartitions {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let topics = from.list(|from| {
            let name = from.string()?.to_owned();
            let count = from.i32()?;
            let assignments = from.list(|from| {
                let brokers = from.list(Reader::i32)?.unwrap_or_default();
                from.tags().map(|()| brokers)
            })?;
            from.tags()
                .map(|()| (name, Some(NewPartitions { count, assignments })))
        })?;
        let topics = repeats::merged(topics.unwrap_or_default(), |repeated, _| *repeated = None);
        Ok(Self {
            topics,
            timeout_ms: from.i32()?,
            validate_only: from.bool()?,
        })
    }

    /// Writes the response.
    pub fn respond(to: &mut Writer, all: &[(String, CodedResult)]) {
        let mut write = outcomes();
        to.i32(0).list(all, |to, (name, outcome)| {
            write(to.string(name), outcome);
            to.tags();
        });
        to.tags();
    }
}

/// A DeleteRecords request.
#[derive(Debug)]
pub struct DeleteRecords {
    /// The first offset to keep in each partition. `None` deletes all records below the high
    /// watermark. An invalid negative offset is converted to `Offset::MAX`, which is out of range
    /// for any log.
    pub topics: Vec<OfTopic<Option<Offset>>>,
    /// How long to wait for the followers to delete the records, in milliseconds.
    pub timeout_ms: i32,
}

impl DeleteRecords {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let topics = topics(from, |from| {
            let index = from.i32()?;
            let offset = from.i64()?;
            let before = (offset != -1).then(|| Offset::try_from(offset).unwrap_or(Offset::MAX));
            from.tags().map(|()| (index, before))
        })?;
        Ok(Self {
            topics: topics.unwrap_or_default(),
            timeout_ms: from.i32()?,
        })
    }

    /// Writes the response, with each partition's low watermark.
    pub fn respond(to: &mut Writer, all: &[OfTopic<Result<Offset, Code>>]) {
        write_topics(to.i32(0), all, |to, result| {
            match result {
                Ok(low_watermark) => to.offset(*low_watermark).i16(0),
                Err(code) => to.i64(-1).i16(*code as i16),
            };
        });
    }
}

/// The type of a leader election, which determines which replica may become leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// The preferred replica (the first in the partition's replica list) may become leader, if it
    /// is in sync.
    Preferred,
    /// If the partition has no leader, any live replica may become leader, even one that is out of
    /// sync.
    Unclean,
}

impl Election {
    /// Returns whether a partition needs this kind of election.
    pub fn is_needed(self, partition: &PartitionEntry) -> bool {
        match self {
            Self::Preferred => partition.leader != partition.replicas.first().copied(),
            Self::Unclean => partition.leader.is_none(),
        }
    }
}

/// An ElectLeaders request.
#[derive(Debug)]
pub struct ElectLeaders {
    /// The type of election, or `None` if the request has an unknown type.
    pub election: Option<Election>,
    /// The partitions for which to elect leaders, or `None` for all partitions.
    pub topics: Option<Vec<OfTopic<()>>>,
    /// How long the client waits for the elections to complete, in milliseconds.
    pub timeout_ms: i32,
}

impl ElectLeaders {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'_>, v: i16) -> Result<Self, Malformed> {
        let election = match if v >= 1 { from.i8()? } else { 0 } {
            0 => Some(Election::Preferred),
            1 => Some(Election::Unclean),
            _ => None,
        };
        Ok(Self {
            election,
            topics: topics(from, index)?,
            timeout_ms: from.i32()?,
        })
    }

    /// Writes the response.
    pub fn respond(to: &mut Writer, v: i16, code: Code, all: &[OfTopic<CodedResult>]) {
        to.i32(0);
        if v >= 1 {
            to.i16(code as i16);
        }
        write_topics(to, all, outcomes());
    }
}

/// An AlterPartitionReassignments request.
#[derive(Debug)]
pub struct AlterReassignments {
    /// The new replicas of each partition; `None` cancels its reassignment.
    pub topics: Vec<OfTopic<Option<Vec<i32>>>>,
    /// How long the client waits for the response, in milliseconds.
    pub timeout_ms: i32,
}

impl AlterReassignments {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let timeout_ms = from.i32()?;
        let topics = topics(from, |from| {
            let partition = (from.i32()?, from.list(Reader::i32)?);
            from.tags().map(|()| partition)
        })?;
        Ok(Self {
            topics: topics.unwrap_or_default(),
            timeout_ms,
        })
    }

    /// Writes the response.
    pub fn respond(to: &mut Writer, all: &[OfTopic<CodedResult>]) {
        write_topics(to.i32(0).i16(0).nullable_string(None), all, outcomes());
    }
}

/// Reads a ListPartitionReassignments request: its partitions, or `None` for all.
///
/// # Errors
/// [`Malformed`].
pub fn list_reassignments(from: &mut Reader<'_>) -> Result<Option<Vec<OfTopic<()>>>, Malformed> {
    let _timeout_ms = from.i32()?;
    topics(from, index)
}

/// Writes a ListPartitionReassignments response.
pub fn reassignments(to: &mut Writer, outcome: &CodedResult, all: &[OfTopic<PartitionEntry>]) {
    outcomes()(to.i32(0), outcome);
    write_topics(to, all, |to, partition| {
        for brokers in [&partition.replicas, &partition.adding, &partition.removing] {
            to.list(brokers, |to, BrokerId(id)| {
                _ = to.i32(i32::try_from(*id).unwrap_or(i32::MAX))
            });
        }
    });
}

/// A DescribeCluster request.
#[derive(Debug)]
pub struct DescribeCluster {
    /// Whether to include the caller's permissions on the cluster.
    pub include_operations: bool,
    /// Whether to include brokers that are down.
    pub include_fenced: bool,
    endpoint_type: i8,
}

/// The contents of a DescribeCluster response.
#[derive(Debug)]
pub struct Cluster {
    /// The cluster's id.
    pub id: String,
    /// The broker that admin clients should send changes to.
    pub controller: i32,
    /// Each broker, and whether it is fenced.
    pub brokers: Vec<(Node, bool)>,
    /// The caller's permissions, one bit for each operation.
    pub operations: Option<i32>,
}

impl DescribeCluster {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'_>, v: i16) -> Result<Self, Malformed> {
        let include_operations = from.bool()?;
        let endpoint_type = if v >= 1 { from.i8()? } else { BROKERS };
        Ok(Self {
            include_operations,
            endpoint_type,
            include_fenced: v >= 2 && from.bool()?,
        })
    }

    /// Writes the response.
    pub fn respond(&self, to: &mut Writer, v: i16, cluster: &Cluster) {
        let outcome: CodedResult = match self.endpoint_type {
            BROKERS => Ok(()),
            CONTROLLERS => Err((
                Code::MismatchedEndpointType,
                "this is a broker: use bootstrap.servers".into(),
            )),
            other => Err((
                Code::UnsupportedEndpointType,
                format!("unknown endpoint type {other}").into(),
            )),
        };
        let nothing = Cluster {
            id: String::new(),
            controller: -1,
            brokers: Vec::new(),
            operations: None,
        };
        let cluster = if outcome.is_ok() { cluster } else { &nothing };
        outcomes()(to.i32(0), &outcome);
        if v >= 1 {
            to.i8(BROKERS);
        }
        to.string(&cluster.id).i32(cluster.controller).list(
            &cluster.brokers,
            |to, (node, is_fenced)| {
                to.i32(node.id)
                    .string(&node.host)
                    .i32(node.port.into())
                    .nullable_string(node.rack.as_deref());
                if v >= 2 {
                    to.i8((*is_fenced).into());
                }
                to.tags();
            },
        );
        to.i32(cluster.operations.unwrap_or(i32::MIN)).tags();
    }
}
