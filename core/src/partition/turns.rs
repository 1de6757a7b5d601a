//! A set of partitions that are served round-robin.

use crate::ids::TopicPartition;
use std::collections::BTreeSet;

/// Serves partitions in key order, starting after the one that was served last. Adding a partition
/// again does not let it overtake the others.
#[derive(Debug, Default)]
pub(super) struct Turns {
    members: BTreeSet<TopicPartition>,
    /// The next turn goes to the first partition in `members` that sorts at or after this
    /// partition.
    cursor: Option<TopicPartition>,
}

impl Turns {
    pub(super) fn insert(&mut self, partition: TopicPartition) {
        self.members.insert(partition);
    }

    /// Adds a partition and gives it the next turn.
    pub(super) fn insert_first(&mut self, partition: TopicPartition) {
        self.members.insert(partition);
        self.cursor = Some(partition);
    }

    pub(super) fn remove(&mut self, partition: TopicPartition) {
        self.members.remove(&partition);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = TopicPartition> {
        self.members.iter().copied()
    }

    /// Returns the partition whose turn it is, and moves on to the next turn. The returned
    /// partition stays in the set.
    pub(super) fn advance(&mut self) -> Option<TopicPartition> {
        let ahead = self
            .cursor
            .and_then(|cursor| self.members.range(cursor..).next());
        let next = *ahead.or_else(|| self.members.first())?;
        self.cursor = Some(TopicPartition {
            partition: next.partition.saturating_add(1),
            ..next
        });
        Some(next)
    }
}
