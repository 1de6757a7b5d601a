//! Offsets that were committed in a transaction. They stay pending until the transaction's marker
//! arrives.

use super::Groups;
use crate::Mono;
use crate::group::records::{self, Finished, Pending, Position, Record};
use crate::group::transactions::{InTransaction, TIMEOUT_MS_MAX, TransactionError};
use crate::group::{GroupError, GroupReply, Reader};
use crate::ids::{GroupId, TopicId};
use crate::record::transaction::{Marker, TransactionNumber};
use std::collections::BTreeMap;

/// How long a group remembers that a transaction has ended, in milliseconds. This is far longer
/// than a request between two coordinators takes.
const ENDED_KEPT_MS: u64 = TIMEOUT_MS_MAX;

#[derive(Debug, Default)]
pub(super) struct PendingOffsets {
    /// Keyed by position (reader, topic and partition) and producer id.
    offsets: BTreeMap<(Position, u64), Pending>,
    /// For each group and producer, the last transaction that ended, and when it ended.
    ended: BTreeMap<(GroupId, u64), (TransactionNumber, Mono)>,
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

    /// Drops the pending offsets for a position that is committed outside a transaction, because
    /// the later commit wins.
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

impl Groups {
    pub(super) fn commit_pending(
        &mut self,
        at: Position,
        finished: Finished,
        InTransaction {
            producer_id,
            number,
        }: InTransaction,
    ) -> Result<GroupReply, GroupError> {
        let group = at.0.group().ok_or(GroupError::NotFound)?;
        let ended = self.pending.ended.get(&(group.clone(), producer_id));
        if ended.is_some_and(|(ended, _)| !number.is_after(*ended)) {
            return Err(GroupError::Transaction {
                cause: TransactionError::InvalidState,
            });
        }
        self.work.admit_consumer(group, at.1)?;
        let (offset, key, pending) = (
            finished.offset,
            (at, producer_id),
            Pending { number, finished },
        );
        self.next
            .records
            .push(records::of_pending(&key, Some(&pending)));
        self.pending.offsets.insert(key, pending);
        Ok(GroupReply::Committed { offset })
    }

    /// Applies a transaction marker. If only some of the resulting log records are committed,
    /// applying the marker again completes the change.
    pub(super) fn end_offsets(&mut self, now: Mono, group: &GroupId, marker: Marker) -> GroupReply {
        let is_ended = |(_, producer_id): &(Position, u64), pending: &mut Pending| {
            *producer_id == marker.producer.id
                && marker
                    .number
                    .is_none_or(|number| !pending.number.is_after(number))
        };
        let ended: Vec<_> = self
            .pending
            .offsets
            .extract_if(range_of(group), is_ended)
            .collect();
        for (key, Pending { number, finished }) in ended {
            let Position(_, topic, partition) = key.0;
            let commits =
                marker.commits && marker.number == Some(number) && !self.deleted.contains(&topic);
            // If the group has started to use the topic as a work queue in the meantime, drop the
            // offset.
            if commits && self.leave_work(group, topic, partition).is_ok() {
                self.next
                    .records
                    .push(self.positions.set(key.0.clone(), finished));
            }
            self.next.records.push(records::of_pending(&key, None));
        }
        let key = (group.clone(), marker.producer.id);
        let last = self.pending.ended.get(&key).map(|(number, _)| *number);
        if let Some(number) = marker
            .number
            .filter(|number| last.is_none_or(|last| number.is_after(last)))
        {
            self.next
                .records
                .push(records::of_ended(&key, Some(number)));
            self.pending.ended.insert(key, (number, now));
        }
        GroupReply::Done
    }
}
