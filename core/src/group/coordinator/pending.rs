//! Offsets that were committed in a transaction. They stay pending until the transaction's marker
//! arrives.

use super::losses::LostEnds;
use crate::Mono;
use crate::group::records::{self, Finished, Pending, Position, Record};
use crate::group::transactions::{IDS_MAX, InTransaction, TIMEOUT_MS_MAX, TransactionError};
use crate::group::{GroupError, Reader};
use crate::ids::{GroupId, TopicId};
use crate::record::transaction::{Marker, TransactionNumber};
use std::collections::BTreeMap;

/// How long a group remembers that a transaction has ended, in milliseconds. During this time the
/// group rejects late offset commits of that transaction. No request between coordinators can be
/// delayed for nearly this long.
const ENDED_KEPT_MS: u64 = TIMEOUT_MS_MAX;
/// The maximum number of ended transactions that a coordinator remembers. Beyond it, the oldest are
/// forgotten early. One-time transactional ids would otherwise each leave an entry.
const ENDED_MAX: usize = IDS_MAX;
/// How many ended transactions are forgotten together, so that only few markers scan them all.
const FORGOTTEN_TOGETHER: usize = ENDED_MAX / 100;

#[derive(Debug, Default)]
pub(super) struct PendingOffsets {
    /// Keyed by `Position` and producer id. A `Position` is a group or consumer, a topic and a
    /// partition.
    offsets: BTreeMap<(Position, u64), Pending>,
    /// For each group and producer, the last transaction that ended, and when it ended.
    ended: BTreeMap<(GroupId, u64), (TransactionNumber, Mono)>,
}

/// A pending offset whose transaction has ended.
pub(super) struct EndedOffset {
    pub(super) position: Position,
    pub(super) finished: Finished,
    /// Whether the offset's transaction was committed.
    pub(super) is_committed: bool,
    /// The log record that deletes the pending offset.
    pub(super) tombstone: Record,
}

impl PendingOffsets {
    pub(super) fn replay(&mut self, key: (Position, u64), pending: Option<Pending>) {
        match pending {
            Some(pending) => self.offsets.insert(key, pending),
            None => self.offsets.remove(&key),
        };
    }

    pub(super) fn replay_ended(&mut self, key: (GroupId, u64), number: Option<TransactionNumber>) {
        match number {
            Some(number) => self.ended.insert(key, (number, 0)),
            None => self.ended.remove(&key),
        };
    }

    pub(super) fn begin(&mut self, now: Mono) {
        self.ended.values_mut().for_each(|(_, at)| *at = now);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Record> {
        let ended = self
            .ended
            .iter()
            .map(|(key, (number, _))| records::of_ended(key, Some(*number)));
        self.offsets
            .iter()
            .map(|(key, pending)| records::of_pending(key, Some(pending)))
            .chain(ended)
    }

    pub(super) fn expire(&mut self, now: Mono) -> impl Iterator<Item = Record> {
        let old = self
            .ended
            .extract_if(.., move |_, (_, at)| now >= *at + ENDED_KEPT_MS);
        old.map(|(key, _)| records::of_ended(&key, None))
    }

    /// Rejects an offset commit whose transaction has already ended in this group. Such a late
    /// commit would stay pending forever, because the transaction's marker has already been
    /// applied.
    pub(super) fn require_open(
        &self,
        group: &GroupId,
        transaction: InTransaction,
    ) -> Result<(), GroupError> {
        let last_ended = self.ended.get(&(group.clone(), transaction.producer_id));
        if last_ended.is_some_and(|(ended, _)| !transaction.number.is_after(*ended)) {
            return Err(GroupError::Transaction {
                cause: TransactionError::InvalidState,
            });
        }
        Ok(())
    }

    /// Stores a pending offset, and returns its log record.
    pub(super) fn set(
        &mut self,
        position: Position,
        finished: Finished,
        transaction: InTransaction,
    ) -> Record {
        let key = (position, transaction.producer_id);
        let pending = Pending {
            number: transaction.number,
            finished,
        };

        let record = records::of_pending(&key, Some(&pending));
        self.offsets.insert(key, pending);
        record
    }

    /// Removes and returns the pending offsets that a transaction marker resolves. These are the
    /// offsets of the marker's transaction and of the same producer's earlier transactions. A
    /// marker without a transaction number resolves all of the producer's pending offsets.
    pub(super) fn take_ended(&mut self, group: &GroupId, marker: Marker) -> Vec<EndedOffset> {
        let is_ended = |(_, producer_id): &(Position, u64), pending: &mut Pending| {
            *producer_id == marker.producer.id
                && marker
                    .number
                    .is_none_or(|number| !pending.number.is_after(number))
        };

        let ended = self.offsets.extract_if(range_of(group), is_ended);
        ended
            .map(|(key, pending)| EndedOffset {
                tombstone: records::of_pending(&key, None),
                is_committed: marker.commits && marker.number == Some(pending.number),
                position: key.0,
                finished: pending.finished,
            })
            .collect()
    }

    /// Remembers that the transaction of `marker` has ended in `group`, so that
    /// [`Self::require_open`] can reject its late offset commits. Returns the log records to
    /// append.
    ///
    /// Does nothing if the marker has no transaction number, or if the producer has already ended
    /// this transaction or a later one.
    pub(super) fn remember_end(
        &mut self,
        now: Mono,
        group: &GroupId,
        marker: Marker,
    ) -> Vec<Record> {
        let Some(number) = marker.number else {
            return Vec::new();
        };
        let key = (group.clone(), marker.producer.id);
        let last_ended = self.ended.get(&key);
        if last_ended.is_some_and(|(ended, _)| !number.is_after(*ended)) {
            return Vec::new();
        }

        let mut changes = Vec::new();
        if last_ended.is_none() && self.ended.len() >= ENDED_MAX {
            changes = self.forget_oldest();
        }
        changes.push(records::of_ended(&key, Some(number)));
        self.ended.insert(key, (number, now));
        changes
    }

    /// Makes room in a full `ended`, and returns the log records that delete the removed entries.
    fn forget_oldest(&mut self) -> Vec<Record> {
        let mut times: Vec<Mono> = self.ended.values().map(|(_, at)| *at).collect();
        let latest = *times.select_nth_unstable(FORGOTTEN_TOGETHER - 1).1;

        self.ended
            .extract_if(.., |_, (_, at)| *at <= latest)
            .take(FORGOTTEN_TOGETHER)
            .map(|(key, _)| records::of_ended(&key, None))
            .collect()
    }

    /// Discards the pending transactional offsets for one reader (a group or a consumer) and
    /// partition. Call it when that reader commits an offset outside a transaction, because the
    /// later commit takes precedence.
    pub(super) fn supersede(&mut self, at: &Position) -> Vec<Record> {
        if self.offsets.is_empty() {
            return Vec::new();
        }
        let dropped = self
            .offsets
            .extract_if((at.clone(), 0)..=(at.clone(), u64::MAX), |_, _| true);
        dropped
            .map(|(key, _)| records::of_pending(&key, None))
            .collect()
    }

    /// Moves the offsets back to where their logs have lost their ends, and returns their records.
    pub(super) fn rewind(&mut self, ends: &LostEnds) -> Vec<Record> {
        let mut changes = Vec::new();
        for (key, pending) in &mut self.offsets {
            if let Some(end) = ends.get(&key.0.place()) {
                pending.finished = pending.finished.rewound_to(*end);
                changes.push(records::of_pending(key, Some(pending)));
            }
        }
        changes
    }

    /// Returns whether any group has a pending offset in one of the topics.
    pub(super) fn has_any_of(&self, topics: &[TopicId]) -> bool {
        let mut keys = self.offsets.keys();
        keys.any(|(Position(_, topic, _), _)| topics.contains(topic))
    }

    /// Returns the partitions in which a group has pending offsets.
    pub(super) fn of(&self, group: &GroupId) -> Vec<(TopicId, u32)> {
        let keys = self
            .offsets
            .range(range_of(group))
            .map(|((Position(_, topic, partition), _), _)| (*topic, *partition));
        let mut partitions: Vec<_> = keys.collect();
        partitions.dedup();
        partitions
    }
}

fn range_of(group: &GroupId) -> std::ops::RangeInclusive<(Position, u64)> {
    let at = |topic, partition| Position(Reader::Group(group.clone()), TopicId(topic), partition);
    (at(uuid::Uuid::nil(), 0), 0)..=(at(uuid::Uuid::max(), u32::MAX), u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::transaction::ProducerEpoch;

    #[test]
    fn ended_transactions_are_bounded_and_the_oldest_are_forgotten_first() {
        let group = GroupId::try_from("group").unwrap();
        let number = TransactionNumber(1);
        let count = u64::try_from(ENDED_MAX).unwrap() + 1;
        let mut pending = PendingOffsets::default();

        // The ids descend, so that the order of the keys is not the order of age.
        let mut logged = 0;
        for now in 0..count {
            let id = count - now;
            let marker = Marker {
                producer: ProducerEpoch { id, epoch: 0 },
                commits: true,
                number: Some(number),
            };
            logged += pending.remember_end(now, &group, marker).len();
        }

        assert_eq!(pending.ended.len(), ENDED_MAX + 1 - FORGOTTEN_TOGETHER);
        assert_eq!(logged, ENDED_MAX + 1 + FORGOTTEN_TOGETHER);
        let is_remembered = |producer_id| {
            let transaction = InTransaction {
                producer_id,
                number,
            };
            pending.require_open(&group, transaction).is_err()
        };
        assert_eq!([1, 2, count].map(is_remembered), [true, true, false]);
    }
}
