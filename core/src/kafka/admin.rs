//! CreateTopics, DeleteTopics and DescribeLogDirs. `v` is the request's version.

pub mod configs;

use super::Code;
use super::codec::{Malformed, Reader, Writer};
use super::repeats;
use crate::control::Extras;
use crate::control::image::TopicEntry;
use crate::control::kafka_settings::Edit;
use crate::ids::{BrokerId, TopicId};
use crate::limits::{BATCH_PARTITIONS_MAX, PARTITIONS_MAX, REPLICATION_FACTOR_MAX};
use crate::wire::admin::TopicCreation;
use configs::{Config, Refused, check_count, write_error};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The error message for a topic that a request names more than once.
pub const REPEATED: &str = "the request names this topic more than once";

/// A topic of a CreateTopics request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic<'a> {
    pub name: &'a str,
    /// The partition count, or −1 for the default. Must be −1 if `assignments` is not empty.
    partitions: i32,
    /// The replication factor, or −1 for the default. Must be −1 if `assignments` is not empty.
    replication_factor: i16,
    /// Explicit replica assignments: each partition with its brokers.
    assignments: Vec<(i32, Vec<i32>)>,
    settings: Vec<(&'a str, Option<&'a str>)>,
    repeated: bool,
}

/// Reads a CreateTopics request. Returns the topics and the validate-only flag.
///
/// # Errors
/// [`Malformed`].
pub fn create_topics<'a>(from: &mut Reader<'a>) -> Result<(Vec<NewTopic<'a>>, bool), Malformed> {
    let topics = from.list(|from| {
        let name = from.string()?;
        let partitions = from.i32()?;
        let replication_factor = from.i16()?;
        let assignments = from.list(|from| {
            let assignment = (from.i32()?, from.list(Reader::i32)?.unwrap_or_default());
            from.tags()?;
            Ok(assignment)
        });
        let assignments = assignments?.unwrap_or_default();
        let settings = from.list(|from| {
            let setting = (from.string()?, from.nullable_string()?);
            from.tags()?;
            Ok(setting)
        });
        let settings = settings?.unwrap_or_default();
        from.tags()?;
        Ok((
            name,
            NewTopic {
                name,
                partitions,
                replication_factor,
                assignments,
                settings,
                repeated: false,
            },
        ))
    });
    let topics = repeats::merged(topics?.unwrap_or_default(), |first, _| {
        first.repeated = true
    });
    let topics = topics.into_iter().map(|(_, topic)| topic).collect();
    let _timeout_ms = from.i32()?;
    Ok((topics, from.bool()?))
}

/// Converts each topic into a request for the controller, or into the reason why it is invalid.
pub fn creations(
    topics: &[NewTopic<'_>],
    default_partitions: u32,
) -> Vec<Result<(TopicCreation, Extras), Refused>> {
    let mut all: Vec<_> = topics.iter().map(NewTopic::creation).collect();
    for (request, _) in all.iter_mut().flatten() {
        request.partitions = request.partitions.or(Some(default_partitions));
    }

    let partitions: u64 = all
        .iter()
        .flatten()
        .map(|(request, _)| u64::from(request.partitions.unwrap_or(1)))
        .sum();
    if partitions <= BATCH_PARTITIONS_MAX {
        return all;
    }
    let why = format!("one request can create at most {BATCH_PARTITIONS_MAX} partitions");
    vec![Err((Code::PolicyViolation, why)); all.len()]
}

impl NewTopic<'_> {
    fn creation(&self) -> Result<(TopicCreation, Extras), Refused> {
        if self.repeated {
            return Err((Code::InvalidRequest, REPEATED.to_owned()));
        }
        check_count(self.settings.len())?;
        let edits = self.settings.iter().map(|(name, value)| match value {
            Some(value) => Ok(((*name).to_owned(), Edit::Set((*value).to_owned()))),
            None => Err((Code::InvalidConfig, format!("{name} has no value"))),
        });
        let edits = edits.collect::<Result<_, _>>()?;
        let replicas = self.replicas()?;
        let length = |length: usize| i32::try_from(length).unwrap_or(i32::MAX);
        let (partitions, factor) = match replicas.first() {
            Some(first) => (length(replicas.len()), length(first.len())),
            None => (self.partitions, self.replication_factor.into()),
        };
        let count = |given: i32, max: u32, code, what: &str| match u32::try_from(given) {
            Ok(count) if (1..=max).contains(&count) => Ok(Some(count)),
            _ if given == -1 => Ok(None),
            _ => Err((
                code,
                format!("the {what} is {given}: use 1 to {max}, or -1 for the default"),
            )),
        };
        let request = TopicCreation::named(self.name.to_owned())
            .with_replication_factor(count(
                factor,
                REPLICATION_FACTOR_MAX,
                Code::InvalidReplicationFactor,
                "replication factor",
            )?)
            .with_partitions(count(
                partitions,
                PARTITIONS_MAX,
                Code::InvalidPartitions,
                "number of partitions",
            )?);
        Ok((
            request,
            Extras {
                edits,
                replicas,
                ..Extras::default()
            },
        ))
    }

    /// Validates the explicit replica assignments, and returns the brokers of each partition,
    /// ordered by partition index.
    fn replicas(&self) -> Result<Vec<Vec<BrokerId>>, Refused> {
        if !self.assignments.is_empty() && (self.partitions, self.replication_factor) != (-1, -1) {
            let why = "with replica assignments, the number of partitions and the replication factor must be -1";
            return Err((Code::InvalidRequest, why.to_owned()));
        }
        let invalid = |why: &str| (Code::InvalidReplicaAssignment, why.to_owned());
        let sorted: BTreeMap<_, _> = self
            .assignments
            .iter()
            .map(|(index, brokers)| (*index, brokers))
            .collect();
        if !sorted
            .keys()
            .copied()
            .eq((0..).take(self.assignments.len()))
        {
            return Err(invalid(
                "replica assignments must name each partition once, starting at 0",
            ));
        }
        let brokers = |ids: &Vec<i32>| {
            let ids: Option<Vec<_>> = ids
                .iter()
                .map(|id| u32::try_from(*id).ok().map(BrokerId))
                .collect();
            ids.filter(|ids| !ids.is_empty())
                .ok_or_else(|| invalid("each partition needs valid broker ids"))
        };
        sorted.into_values().map(brokers).collect()
    }
}

/// A topic's name, with the created topic or the error. A topic that was only validated has no id.
pub type Created = (String, Result<(Option<TopicId>, Arc<TopicEntry>), Refused>);

/// Writes a CreateTopics response.
pub fn created(to: &mut Writer, v: i16, all: &[Created]) {
    to.i32(0).list(all, |to, (name, result)| {
        to.string(name);
        if v >= 7 {
            to.uuid(
                result
                    .as_ref()
                    .ok()
                    .and_then(|(id, _)| *id)
                    .map(|id| id.0)
                    .unwrap_or_default(),
            );
        }
        write_error(to, result, true);
        match result {
            _ if v < 5 => to,
            Ok((_, topic)) => to
                .i32(i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX))
                .i16(i16::try_from(topic.config.replication_factor).unwrap_or(i16::MAX))
                .list(&Config::of_topic(&topic.config), |to, config| {
                    config.write(to).tags();
                }),
            Err(_) => to.i32(-1).i16(-1).list(&[], |_, (): &()| {}),
        }
        .tags();
    });
    to.tags();
}

/// A topic of a DeleteTopics request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicRef {
    /// The topic's name. From version 6 of the request on, the name is optional.
    pub name: Option<String>,
    /// The topic's id, from version 6 on.
    pub id: Option<TopicId>,
}

/// Reads the topics of a DeleteTopics request. Each topic is returned once, with a flag that is
/// true if the request names it more than once. Kafka rejects such duplicates.
///
/// # Errors
/// [`Malformed`].
pub fn delete_topics(from: &mut Reader<'_>, v: i16) -> Result<Vec<(TopicRef, bool)>, Malformed> {
    let topics = from.list(|from| {
        if v < 6 {
            return Ok(TopicRef {
                name: Some(from.string()?.to_owned()),
                id: None,
            });
        }
        let name = from.nullable_string()?.map(str::to_owned);
        let id = from.uuid()?;
        from.tags()?;
        Ok(TopicRef {
            name,
            id: (!id.is_nil()).then_some(TopicId(id)),
        })
    });
    Ok(repeats::flagged(topics?.unwrap_or_default()))
}

/// Writes a DeleteTopics response.
pub fn deleted(to: &mut Writer, v: i16, all: &[(TopicRef, Result<(), Refused>)]) {
    to.i32(0).list(all, |to, (topic, result)| {
        to.nullable_string(topic.name.as_deref());
        if v >= 6 {
            to.uuid(topic.id.map(|id| id.0).unwrap_or_default());
        }
        write_error(to, result, v >= 5).tags();
    });
    to.tags();
}

/// Topic names, each with a list of partition indices.
pub type Partitions<'a> = Vec<(&'a str, Vec<i32>)>;

/// Reads the partitions of a DescribeLogDirs request. `None` means all partitions.
///
/// # Errors
/// [`Malformed`].
pub fn describe_log_dirs<'a>(from: &mut Reader<'a>) -> Result<Option<Partitions<'a>>, Malformed> {
    let topics = from.list(|from| {
        let name = from.string()?;
        let mut indices = from.list(Reader::i32)?.unwrap_or_default();
        from.tags()?;
        // Drop partition indices that are too large to exist. This does not change the response,
        // which omits nonexistent partitions anyway.
        indices.retain(|index| index.cast_unsigned() < PARTITIONS_MAX);
        Ok((name, indices))
    });
    Ok(topics?.map(repeats::indices))
}

/// The disk usage of a broker's log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDir {
    /// The error code for the directory.
    pub code: Code,
    /// The size of each partition of each topic, in bytes.
    pub topics: super::groups::Places<u64>,
    /// The total size of the volume.
    pub total_bytes: u64,
    /// The free space on the volume.
    pub free_bytes: u64,
}

/// Writes a DescribeLogDirs response. A broker has only one log directory.
pub fn log_dirs(to: &mut Writer, v: i16, all: &LogDir) {
    to.i32(0);
    if v >= 3 {
        to.i16(all.code as i16);
    }
    to.list(&[all], |to, all| {
        to.i16(all.code as i16)
            .string("data")
            .list(&all.topics, |to, (name, partitions)| {
                to.string(name).list(partitions, |to, (index, bytes)| {
                    // The last two fields, `offset_lag` and `is_future`, describe a move between
                    // log directories. Replicas never move that way here, so both are 0.
                    to.i32(*index).offset(*bytes).i64(0).i8(0).tags();
                });
                to.tags();
            });
        if v >= 4 {
            to.offset(all.total_bytes).offset(all.free_bytes);
        }
        to.tags();
    });
    to.tags();
}
