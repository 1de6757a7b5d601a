//! The consumer protocol (KIP-848).

use super::super::codec::{Malformed, Reader, Writer};
use super::super::{Code, repeats};
use crate::group::kafka::Partitions;
use crate::ids::TopicId;

/// A `ConsumerGroupHeartbeat` request. A field that is `None` is unchanged since the previous
/// heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The group id.
    pub group: String,
    /// The member id. In version 0, it is empty when the member joins.
    pub member: String,
    /// The member epoch.
    pub epoch: i32,
    /// The instance id of a static member.
    pub instance: Option<String>,
    /// The rebalance timeout, in milliseconds.
    pub rebalance_ms: Option<u64>,
    /// The subscribed topics, without duplicates.
    pub names: Option<Vec<String>>,
    /// The subscribed regular expression.
    pub pattern: Option<String>,
    /// The preferred assignor.
    pub assignor: Option<String>,
    /// The partitions that the member reads.
    pub owned: Option<Partitions>,
}

impl Heartbeat {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'_>, v: i16) -> Result<Self, Malformed> {
        let text = |from: &mut Reader<'_>| Ok(from.nullable_string()?.map(str::to_owned));
        let group = from.string()?.to_owned();
        let member = from.string()?.to_owned();
        let epoch = from.i32()?;
        let instance = text(from)?;
        let _rack = text(from)?;
        let rebalance_ms = u64::try_from(from.i32()?).ok();
        let names = from
            .list(|from| from.string().map(str::to_owned))?
            .map(repeats::unique);
        let pattern = if v >= 1 { text(from)? } else { None };
        let assignor = text(from)?;
        let topics = from.list(|from| {
            let topic = TopicId(from.uuid()?);
            let indices = from.list(Reader::i32)?.unwrap_or_default();
            from.tags()?;
            Ok(indices
                .into_iter()
                .map(move |index| (topic, index.cast_unsigned())))
        });
        let owned = topics?.map(|topics| topics.into_iter().flatten().collect());
        Ok(Self {
            group,
            member,
            epoch,
            instance,
            rebalance_ms,
            names,
            pattern,
            assignor,
            owned,
        })
    }

    /// Checks the fields that depend on each other.
    ///
    /// # Errors
    /// Returns the message for an `INVALID_REQUEST` error.
    pub fn check(&self, v: i16) -> Result<(), &'static str> {
        let joins = self.epoch == 0;
        let faults = [
            (self.group.is_empty(), "the group id is empty"),
            (
                self.member.is_empty() && (v >= 1 || !joins),
                "the member id is empty",
            ),
            (
                self.instance.as_deref() == Some(""),
                "the instance id is empty",
            ),
            (self.epoch < -2, "the member epoch is below -2"),
            (
                self.epoch == -2 && self.instance.is_none(),
                "only a static member can leave with epoch -2",
            ),
            (
                joins && self.rebalance_ms.is_none(),
                "a joining member must send its rebalance timeout",
            ),
            (
                joins && self.owned.as_ref().is_none_or(|owned| !owned.is_empty()),
                "a joining member must send an empty list of partitions",
            ),
            (
                joins && self.names.is_none() && self.pattern.is_none(),
                "a joining member must send topic names or a regular expression",
            ),
        ];
        faults
            .into_iter()
            .find(|(is_fault, _)| *is_fault)
            .map_or(Ok(()), |(_, reason)| Err(reason))
    }
}

/// A successful response to a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assigned {
    /// The member id.
    pub member: Option<String>,
    /// The member epoch.
    pub epoch: i32,
    /// The time until the next heartbeat, in milliseconds.
    pub interval_ms: i32,
    /// The partitions that the member may read; `None` once it has left.
    pub partitions: Option<Partitions>,
}

/// Writes the response to a heartbeat.
pub fn assigned(to: &mut Writer, result: Result<Assigned, (Code, String)>) {
    let (assigned, code, message) = match result {
        Ok(assigned) => (assigned, Code::None, None),
        Err((code, message)) => (Assigned::default(), code, Some(message)),
    };
    to.i32(0)
        .i16(code as i16)
        .nullable_string(message.as_deref());
    to.nullable_string(assigned.member.as_deref())
        .i32(assigned.epoch)
        .i32(assigned.interval_ms);
    match assigned.partitions {
        None => to.i8(-1),
        Some(partitions) => write_partitions(to.i8(1), &partitions, |_, _| {}),
    };
    to.tags();
}

/// Writes an assignment as a list of topics with their partitions. After each topic id, `name` is
/// called to write any additional fields, such as the topic's name.
pub(super) fn write_partitions<'a>(
    to: &'a mut Writer,
    partitions: &Partitions,
    name: impl Fn(&mut Writer, TopicId),
) -> &'a mut Writer {
    let partitions: Vec<_> = partitions.iter().collect();
    let topics: Vec<_> = partitions.chunk_by(|one, next| one.0 == next.0).collect();
    to.list(&topics, |to, of_topic| {
        let topic = of_topic[0].0;
        name(to.uuid(topic.0), topic);
        to.list(of_topic, |to, (_, partition)| {
            _ = to.i32(partition.cast_signed())
        })
        .tags();
    })
    .tags()
}
