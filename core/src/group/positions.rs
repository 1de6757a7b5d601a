//! The committed offsets of readers. A *reader* is a group, a consumer without a group, or an
//! anonymous client. Each committed offset is stored under a *position*, which consists of the
//! reader, the topic and the partition.

use super::Reader;
use super::records::{Finished, Position, Record, of_position};
use crate::ids::{GroupId, TopicId};
use std::collections::{BTreeMap, BTreeSet};

/// All committed offsets of one coordinator.
#[derive(Debug, Default)]
pub(super) struct Positions {
    finished: BTreeMap<Position, Finished>,
    /// The readers in `finished`. Quotas count them every second, which must not take a pass over
    /// all offsets.
    readers: BTreeSet<Reader>,
}

impl Positions {
    /// Returns the committed offset of a reader in a partition, if one was set. The stored offset
    /// may be −1, which means that no record has been processed.
    pub(super) fn find(
        &self,
        reader: &Reader,
        topic: TopicId,
        partition: u32,
    ) -> Option<&Finished> {
        self.finished
            .get(&Position(reader.clone(), topic, partition))
    }

    /// Returns the offset of the last processed record (−1 for none).
    pub(super) fn get(&self, reader: &Reader, topic: TopicId, partition: u32) -> i64 {
        self.find(reader, topic, partition)
            .map_or(-1, |finished| finished.offset)
    }

    /// Sets a committed offset and returns its log record.
    pub(super) fn set(&mut self, position: Position, finished: Finished) -> Record {
        let record = of_position(&position, Some(&finished));
        self.insert(position, finished);
        record
    }

    /// Deletes a committed offset, and returns its tombstone if it existed.
    pub(super) fn remove(&mut self, position: &Position) -> Option<Record> {
        self.delete(position).then(|| of_position(position, None))
    }

    /// Applies a committed offset or a tombstone from the log.
    pub(super) fn replay(&mut self, position: Position, finished: Option<Finished>) {
        match finished {
            Some(finished) => self.insert(position, finished),
            None => _ = self.delete(&position),
        }
    }

    fn insert(&mut self, position: Position, finished: Finished) {
        if !self.has_reader(&position.0) {
            self.readers.insert(position.0.clone());
        }
        self.finished.insert(position, finished);
    }

    /// Deletes a committed offset, and returns whether it existed.
    fn delete(&mut self, position: &Position) -> bool {
        let existed = self.finished.remove(position).is_some();

        let reader = &position.0;
        let first = Position(reader.clone(), TopicId(uuid::Uuid::nil()), 0);
        let next = self.finished.range(first..).next();
        if next.is_none_or(|(next, _)| next.0 != *reader) {
            self.readers.remove(reader);
        }
        existed
    }

    /// Iterates over all committed offsets.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Position, &Finished)> {
        self.finished.iter()
    }

    /// Returns the log records of all committed offsets.
    pub(super) fn all(&self) -> impl Iterator<Item = Record> {
        self.finished
            .iter()
            .map(|(position, finished)| of_position(position, Some(finished)))
    }

    /// Returns a group's committed offsets as `(topic, partition, offset)` tuples.
    pub(super) fn of(&self, group: &GroupId) -> Vec<(TopicId, u32, i64)> {
        self.of_group(group)
            .map(|(topic, partition, finished)| (topic, partition, finished.offset))
            .collect()
    }

    /// Like [`Self::of`], but returns the full stored values.
    pub(super) fn of_group(
        &self,
        group: &GroupId,
    ) -> impl Iterator<Item = (TopicId, u32, &Finished)> {
        let reader = Reader::Group(group.clone());
        let from = Position(reader.clone(), TopicId(uuid::Uuid::nil()), 0);
        let own = self
            .finished
            .range(from..)
            .take_while(move |(position, _)| position.0 == reader);
        own.map(|(Position(_, topic, partition), finished)| (*topic, *partition, finished))
    }

    /// Returns whether a group has any committed offset.
    pub(super) fn has_group(&self, group: &GroupId) -> bool {
        self.of_group(group).next().is_some()
    }

    /// Returns whether a reader has any committed offset.
    pub(super) fn has_reader(&self, reader: &Reader) -> bool {
        self.readers.contains(reader)
    }

    /// Returns the readers that have committed offsets, in order.
    pub(super) fn readers(&self) -> impl Iterator<Item = &Reader> {
        self.readers.iter()
    }

    /// Returns the groups that have committed offsets.
    pub(super) fn groups(&self) -> BTreeSet<GroupId> {
        self.group_names().cloned().collect()
    }

    /// Like [`Self::groups`], but copies nothing.
    pub(super) fn group_names(&self) -> impl Iterator<Item = &GroupId> {
        self.readers().filter_map(Reader::group)
    }

    /// Deletes the committed offsets for which `gone(reader, topic)` returns true. Returns the
    /// tombstone records to append to the log.
    pub(super) fn forget(&mut self, gone: impl Fn(&Reader, TopicId) -> bool) -> Vec<Record> {
        let positions = self.finished.keys();
        let deleted: Vec<Position> = positions
            .filter(|position| gone(&position.0, position.1))
            .cloned()
            .collect();

        let mut records = Vec::new();
        for position in deleted {
            records.extend(self.remove(&position));
        }
        records
    }
}
