//! DescribeTopicPartitions (KIP-966), which returns the topics of a Metadata response in pages.

use super::Code;
use super::answers::{OPERATIONS_OMITTED, PartitionMetadata, TopicMetadata};
use super::codec::{Malformed, Reader, Writer};
use super::repeats;
use uuid::Uuid;

/// Kafka's default for `max.request.partition.size.limit`.
const PARTITIONS_MAX: i32 = 2_000;

/// A DescribeTopicPartitions request.
#[derive(Debug)]
pub struct DescribeTopicPartitions {
    /// The topics, without duplicates. An empty list asks for all.
    pub names: Vec<String>,
    partitions_max: usize,
    /// The topic and the partition at which the page starts.
    cursor: Option<(String, i32)>,
}

impl DescribeTopicPartitions {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let names = from.list(|from| {
            let name = from.string()?.to_owned();
            from.tags().map(|()| name)
        })?;
        let partitions_max = from.i32()?.clamp(1, PARTITIONS_MAX);
        let cursor = match from.i8()? {
            ..0 => None,
            _ => Some((from.string()?.to_owned(), from.i32()?)),
        };
        Ok(Self {
            names: repeats::unique(names.unwrap_or_default()),
            partitions_max: usize::try_from(partitions_max).map_err(|_| Malformed)?,
            cursor,
        })
    }

    /// Writes the response, given all requested topics.
    pub fn respond(&self, to: &mut Writer, mut topics: Vec<TopicMetadata>) {
        let mut start = self
            .cursor
            .as_ref()
            .map(|(name, index)| (name.as_str(), *index));
        if !self.has_valid_cursor() {
            let refused =
                |name| TopicMetadata::failed(Code::InvalidRequest, Some(name), Uuid::nil());
            topics = self.names.iter().cloned().map(refused).collect();
            start = None;
        }
        let start = start.unwrap_or_default();
        topics.sort_unstable_by(|one, other| one.name.cmp(&other.name));

        let mut page = Vec::new();
        let mut left = self.partitions_max;
        let mut next = None;
        for topic in &topics {
            let name = topic.name.as_deref().unwrap_or_default();
            if name < start.0 {
                continue;
            }

            let mut rest = (0..)
                .zip(&topic.partitions)
                .filter(|(index, _)| (name, *index) >= start);
            let listed: Vec<_> = rest.by_ref().take(left).collect();
            next = rest.next().map(|(index, _)| (name, index));
            left -= listed.len();
            if next.is_none() || !listed.is_empty() {
                page.push((topic, listed));
            }
            if next.is_some() {
                break;
            }
        }

        to.i32(0).list(&page, |to, (topic, partitions)| {
            write_topic(to, topic, partitions)
        });
        match next {
            Some((name, index)) => to.i8(1).string(name).i32(index).tags(),
            None => to.i8(-1),
        };
        to.tags();
    }

    fn has_valid_cursor(&self) -> bool {
        self.cursor.as_ref().is_none_or(|(name, index)| {
            *index >= 0 && (self.names.is_empty() || self.names.contains(name))
        })
    }
}

fn write_topic(to: &mut Writer, topic: &TopicMetadata, partitions: &[(i32, &PartitionMetadata)]) {
    let is_internal = false;
    to.i16(topic.code as i16)
        .nullable_string(topic.name.as_deref())
        .uuid(topic.id)
        .i8(is_internal.into());
    to.list(partitions, |to, (index, partition)| {
        // Unlike Metadata, this response reports a missing leader only by its id.
        to.i16(Code::None as i16)
            .i32(*index)
            .i32(partition.leader)
            .i32(partition.leader_epoch);

        // The ISR keeps the replicas that Kafka would move to its two lists of eligible leaders.
        let eligible = &Vec::new();
        for brokers in [
            &partition.replicas,
            &partition.isr,
            eligible,
            eligible,
            &partition.offline,
        ] {
            to.list(brokers, |to, id| _ = to.i32(*id));
        }
        to.tags();
    });
    to.i32(topic.operations.unwrap_or(OPERATIONS_OMITTED))
        .tags();
}
