//! The position of a reader of several topics, as text that the reader sends back to resume.
//!
//! The text is `VERSION_TOPIC-OFFSET.OFFSET_TOPIC-…`, which needs no escaping in a URL. `VERSION`
//! is the version of the metadata in which the topics were selected, and `TOPIC` is the low half of
//! a topic's id, in hexadecimal. Each partition has its next offset, or `x` if it has none.
//!
//! It ends in `~TIME`, in milliseconds since 1970, by which a broker detects overwritten offsets. A
//! partition that could not be verified keeps its earlier time, as `~TOPIC.PARTITION.TIME`.

use crate::ids::{Offset, TopicId, TopicPartition};
use crate::limits::{PARTITIONS_MAX, SELECTED_PARTITIONS_MAX};
use crate::mirror::Inherited;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A reader's next offset in each partition of its topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    version: u64,
    /// The next offset of each partition, by the topic's [`short_id`].
    topics: BTreeMap<u64, Vec<Option<Offset>>>,
    /// The reader has passed no record that is newer. Releases before 0.6.0 wrote no time.
    written_ms: Option<i64>,
    /// The partitions that have an earlier time than `written_ms`.
    unverified_ms: BTreeMap<(u64, u32), i64>,
}

/// Where a reader continues in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resume {
    /// At this offset.
    At(Offset),
    /// The reader knew the partition, but had not resolved its start yet.
    Unresolved,
    /// The partition appeared later, so the reader starts at its first record.
    New,
}

impl Position {
    /// Parses the text that [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        let offset = |text: &str| match text {
            "x" => Some(None),
            _ => Offset::try_from(text.parse::<i64>().ok()?).ok().map(Some),
        };
        let topic = |text: &str| {
            let (id, offsets) = text.split_once('-')?;
            let offsets: Option<Vec<_>> = offsets.split('.').map(offset).collect();
            Some((u64::from_str_radix(id, 16).ok()?, offsets?))
        };

        let unverified = |text: &str| {
            let (id, rest) = text.split_once('.')?;
            let (partition, ms) = rest.split_once('.')?;
            let id = u64::from_str_radix(id, 16).ok()?;
            Some(((id, partition.parse().ok()?), ms.parse().ok()?))
        };

        let mut suffixes = text.split('~');
        let mut parts = suffixes.next()?.split('_');
        let position = Self {
            version: parts.next()?.parse().ok()?,
            topics: parts.map(topic).collect::<Option<_>>()?,
            written_ms: suffixes.next().map(str::parse).transpose().ok()?,
            unverified_ms: suffixes.map(unverified).collect::<Option<_>>()?,
        };

        // A reader's last topic can cross the limit. A broker with older metadata keeps the topics
        // that it does not know, and adds its own.
        let selected_max = SELECTED_PARTITIONS_MAX + PARTITIONS_MAX as usize;
        let partitions: usize = position.topics.values().map(Vec::len).sum();
        (partitions <= 2 * selected_max).then_some(position)
    }

    /// Returns where the reader continues in a partition.
    pub fn start(&self, topic: TopicId, partition: u32) -> Resume {
        let offsets = self.topics.get(&short_id(topic));
        match offsets.and_then(|offsets| offsets.get(partition as usize)) {
            Some(Some(offset)) => Resume::At(*offset),
            Some(None) => Resume::Unresolved,
            None => Resume::New,
        }
    }

    /// Sets a partition's next offset, or marks it as unresolved. Lower partitions of the topic that
    /// have no entry yet become unresolved.
    pub fn set(&mut self, topic: TopicId, partition: u32, next: Option<Offset>) {
        let offsets = self.topics.entry(short_id(topic)).or_default();
        let index = partition as usize;
        if offsets.len() <= index {
            offsets.resize(index + 1, None);
        }
        offsets[index] = next;
    }

    /// Returns a time after which none of the records that the reader has passed was appended.
    pub fn written_ms(&self, at: TopicPartition) -> Option<i64> {
        let earlier = self.unverified_ms.get(&(short_id(at.topic), at.partition));
        earlier.copied().or(self.written_ms)
    }

    /// Sets the position's time, or removes it. The `unverified` partitions keep the time they have.
    pub fn stamp(&mut self, now_ms: Option<i64>, unverified: &[TopicPartition]) {
        let kept = unverified.iter().filter_map(|at| {
            let ms = now_ms.and(self.written_ms(*at))?;
            Some(((short_id(at.topic), at.partition), ms))
        });
        self.unverified_ms = kept.collect();
        self.written_ms = now_ms;
    }

    /// Returns whether the position was written at or before `ms`.
    pub fn predates(&self, ms: i64) -> bool {
        self.written_ms.is_some_and(|written_ms| written_ms <= ms)
    }

    /// Stops relying on the position's version, which may be one that a restore has undone.
    pub fn forget_version(&mut self) {
        self.version = 0;
    }

    /// Drops the partitions from `count` on, which a restore has undone. Returns whether the reader
    /// had passed records in them.
    pub fn drop_partitions(&mut self, topic: TopicId, count: u32) -> bool {
        let Some(offsets) = self.topics.get_mut(&short_id(topic)) else {
            return false;
        };
        let undone = offsets.split_off(offsets.len().min(count as usize));
        undone.iter().any(|next| *next > Some(0))
    }

    /// Returns whether the reader has passed records of a source that its promoted mirror lacks.
    pub fn is_ahead_of(&self, inherited: &Inherited) -> bool {
        let offsets = self
            .topics
            .get(&short_id(inherited.source))
            .into_iter()
            .flatten();
        let ends = inherited.ends.iter().copied().chain(std::iter::repeat(0));
        offsets.zip(ends).any(|(next, end)| *next > Some(end))
    }

    /// Returns whether the reader has had topics that are gone. Older metadata may only lack a new
    /// topic, but if it has none of them, it is that of a restored cluster.
    pub fn has_lost_topics(&self, version: u64, selected: &[TopicId]) -> bool {
        let is_known = |id: &&TopicId| self.topics.contains_key(&short_id(**id));
        let known = selected.iter().filter(is_known).count();
        known < self.topics.len() && (version >= self.version || known == 0)
    }

    /// Moves the offsets in the source of the promoted mirror `topic` to `topic`, unless the reader
    /// has begun to read that itself.
    pub fn inherit(&mut self, topic: TopicId, inherited: &Inherited) {
        let Some(offsets) = self.topics.remove(&short_id(inherited.source)) else {
            return;
        };

        let pairs = offsets.into_iter().zip(&inherited.ends);
        let offsets = pairs.map(|(next, end)| Some(next?.min(*end))).collect();
        self.topics.entry(short_id(topic)).or_insert(offsets);
        // The version was that of the other cluster's metadata.
        self.version = 0;
    }

    /// Drops the topics that are not among those `selected` in the metadata of this `version`.
    ///
    /// Drops nothing if that metadata is older than the position, because it may lack a topic that
    /// the reader has started to read on another broker.
    pub fn retain_selected(&mut self, version: u64, selected: &[TopicId]) {
        if version < self.version {
            return;
        }

        let selected: BTreeSet<u64> = selected.iter().copied().map(short_id).collect();
        self.topics.retain(|id, _| selected.contains(id));
        self.version = version;
    }
}

fn short_id(topic: TopicId) -> u64 {
    topic.0.as_u64_pair().1
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.version)?;

        for (id, offsets) in &self.topics {
            write!(f, "_{id:x}")?;
            for (index, offset) in offsets.iter().enumerate() {
                f.write_str(if index == 0 { "-" } else { "." })?;
                match offset {
                    Some(offset) => write!(f, "{offset}")?,
                    None => f.write_str("x")?,
                }
            }
        }

        if let Some(ms) = self.written_ms {
            write!(f, "~{ms}")?;
        }
        for ((id, partition), ms) in &self.unverified_ms {
            write!(f, "~{id:x}.{partition}.{ms}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    const A: TopicId = TopicId(Uuid::from_u128(0xa));
    const B: TopicId = TopicId(Uuid::from_u128(0xb));

    #[test]
    fn a_position_survives_as_text() {
        let mut position = Position::default();
        position.retain_selected(7, &[A]);
        position.set(A, 1, Some(42));

        assert_eq!(position.to_string(), "7_a-x.42");
        assert_eq!(Position::parse("7_a-x.42"), Some(position.clone()));
        assert_eq!(
            [(A, 0), (A, 1), (A, 2), (B, 0)].map(|(topic, number)| position.start(topic, number)),
            [Resume::Unresolved, Resume::At(42), Resume::New, Resume::New]
        );
    }

    #[test]
    fn an_unverified_partition_keeps_its_time() {
        let [first, second] = [0, 1].map(|partition| TopicPartition {
            topic: A,
            partition,
        });
        let mut position = Position::parse("7_a-1.2~50").unwrap();
        position.stamp(Some(60), &[second]);
        position.stamp(Some(70), &[second]);
        assert_eq!(position.to_string(), "7_a-1.2~70~a.1.50");

        let parsed = Position::parse("7_a-1.2~70~a.1.50").unwrap();
        assert_eq!(parsed.written_ms(first), Some(70));
        assert_eq!(parsed.written_ms(second), Some(50));
        assert_eq!(Position::parse("7_a-1.2~"), None);
    }

    #[test]
    fn only_metadata_that_is_recent_enough_drops_a_topic() {
        let mut position = Position::parse("7_a-1_b-2").unwrap();

        position.retain_selected(6, &[A]);
        assert_eq!(position.to_string(), "7_a-1_b-2");

        position.retain_selected(8, &[A]);
        assert_eq!(position.to_string(), "8_a-1");
    }

    #[test]
    fn other_texts_are_rejected() {
        let long = format!("1_a-{}", ["0"; 4_001].join("."));
        let overflow = "1_a-9223372036854775808";
        for text in ["", "0:5@abc.1", "1_a", "1_a--1", "1_z-1", overflow, &long] {
            assert_eq!(Position::parse(text), None, "{text}");
        }
    }
}
