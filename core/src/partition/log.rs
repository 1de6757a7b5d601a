//! A replica's in-memory metadata about its log.

use super::epochs::Epochs;
use super::producers::Producers;
use super::summary::Verified;
use super::{ReplicaWrite, StoredReplica, WriteId};
use crate::ids::{LeaderEpoch, Offset};
use crate::record::Batch;
use std::collections::VecDeque;

/// The in-memory state of a log. `start` and `end` include writes that are still in flight.
/// `synced_start` and `synced_end` describe what is already on disk.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// The highest leader epoch that the replica has adopted.
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) high_watermark: Offset,
    /// The high watermark that was included in the most recently issued disk write.
    pub(super) high_watermark_written: Offset,
    /// All records below this offset are synced to disk, and no pending write truncates them.
    pub(super) synced_end: Offset,
    /// The log start that is on disk, which applies after a restart.
    pub(super) synced_start: Offset,
    pub(super) epochs: Epochs,
    pub(super) producers: Producers,
    pub(super) verified: Verified,
    /// The id of the disk write that stores `verified`, or `None` if no such write is waiting to be
    /// synced. `verified` records which leader's log this log is known to match.
    pub(super) verifying: Option<WriteId>,
    /// The writes that change this log and are not synced yet, oldest first.
    unsynced: VecDeque<Unsynced>,
}

/// A disk write that is not synced yet, with the start and end offsets that the log will have on
/// disk once it is synced.
#[derive(Debug)]
struct Unsynced {
    write: WriteId,
    start: Offset,
    end: Offset,
}

impl Log {
    pub(super) fn stored(stored: StoredReplica) -> Self {
        let high_watermark = stored
            .high_watermark
            .clamp(stored.log_start, stored.log_end.max(stored.log_start));
        let mut epochs = Epochs::new(stored.epochs);
        epochs.forget_below(stored.log_start);

        let mut log = Self {
            leader_epoch: stored.leader_epoch,
            start: stored.log_start,
            end: stored.log_end,
            high_watermark,
            high_watermark_written: high_watermark,
            synced_end: stored.log_end,
            synced_start: stored.log_start,
            epochs,
            producers: Producers::stored(stored.producers, stored.transactions),
            verified: stored.verified,
            verifying: None,
            unsynced: VecDeque::new(),
        };
        log.advance_stable();
        log
    }

    /// Advances the last stable offset and the related transaction state. Call it after the high
    /// watermark or the log start has changed.
    pub(super) fn advance_stable(&mut self) {
        let committed = self.start..self.readable_end();
        self.producers.transactions.advance(committed);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Returns the epoch of the record before `from`. Returns 0 if there is no such record, or if
    /// it was deleted and its epoch is no longer known.
    pub(super) fn epoch_before(&self, from: Offset) -> LeaderEpoch {
        from.checked_sub(1)
            .and_then(|before| self.epochs.epoch_at(before))
            .unwrap_or_default()
    }

    /// Appends a batch as part of the disk write `id`, which may change several logs. `write` holds
    /// that disk write's changes to this log, and the batch is added to `write`.
    pub(super) fn append(&mut self, id: WriteId, write: &mut ReplicaWrite, batch: &Batch) {
        debug_assert_eq!(batch.base_offset(), self.end, "batches are contiguous");
        self.end = batch.end_offset();
        self.touch(id);

        let starts_epoch = self.epochs.enter(batch.leader_epoch(), batch.base_offset());
        if starts_epoch {
            write
                .epoch_starts
                .push((batch.leader_epoch(), batch.base_offset()));
        }

        let forgotten = self.producers.enter(batch, self.high_watermark, id);
        write.forgotten.extend(forgotten);
        write.batches.push(batch.clone());
    }

    /// Removes the records at and above offset `to`, as part of the disk write `id`.
    pub(super) fn truncate(&mut self, id: WriteId, to: Offset) {
        debug_assert!(
            to >= self.high_watermark,
            "R5: no log is truncated below its high watermark"
        );

        self.forget_above(to);
        self.end = to;
        self.epochs.truncate(to);
        self.producers.truncate(to);
        self.touch(id);
    }

    /// Deletes the whole log and restarts it at offset `at`, as part of the write `id`. The leader
    /// has deleted the records below `at`, and a leader deletes only committed records. The high
    /// watermark is therefore raised to `at`.
    pub(super) fn reset(&mut self, id: WriteId, at: Offset) {
        self.forget_above(at);
        self.start = at;
        self.end = at;
        self.high_watermark = self.high_watermark.max(at);
        self.epochs = Epochs::default();
        self.producers = Producers::default();
        self.touch(id);
    }

    /// Records that this log matches its leader's log below `end`. Returns the new value of
    /// `verified`, which the disk write `id` must store. Returns `None` if nothing needs to be
    /// stored.
    pub(super) fn verify(&mut self, id: WriteId, end: Offset) -> Option<Verified> {
        let epoch = self.leader_epoch;
        let is_known =
            self.verified.epoch == epoch && self.verified.end.is_none_or(|known| known >= end);

        // Nothing needs to be stored if the last record is from the current epoch. That record
        // already proves that this log matches the current leader's log.
        if is_known || self.end == 0 || self.epoch_before(self.end) == epoch {
            return None;
        }

        self.verified = Verified {
            epoch,
            end: (end < self.end).then_some(end),
        };
        self.verifying = Some(id);
        Some(self.verified)
    }

    /// Records that the write `id` changes this log.
    pub(super) fn touch(&mut self, id: WriteId) {
        debug_assert!(
            self.waits_for().is_none_or(|newest| newest <= id),
            "a log's writes are staged in order"
        );
        debug_assert!(
            self.synced_end <= self.end,
            "R1: removed records do not count as synced"
        );

        let bounds = Unsynced {
            write: id,
            start: self.start,
            end: self.end,
        };
        match self.unsynced.back_mut() {
            Some(last) if last.write == id => *last = bounds,
            Some(_) | None => self.unsynced.push_back(bounds),
        }
    }

    // Stops counting the records at or above `offset` as synced, because they are being removed.
    // Writes in flight stop counting them too. Otherwise new records at those offsets would count
    // as synced before they are on disk. That would be unsafe if this replica became the leader.
    fn forget_above(&mut self, offset: Offset) {
        self.synced_end = self.synced_end.min(offset);
        for unsynced in &mut self.unsynced {
            unsynced.end = unsynced.end.min(offset);
        }
    }

    /// Records that all writes to this log up to `id` are synced.
    pub(super) fn written(&mut self, id: WriteId) {
        self.verifying.take_if(|write| *write <= id);

        while let Some(synced) = self.unsynced.pop_front_if(|oldest| oldest.write <= id) {
            self.synced_start = synced.start;
            self.synced_end = synced.end;
            debug_assert!(
                self.synced_end <= self.end,
                "R1: a completed write syncs only records that the log still has"
            );
        }
    }

    /// Returns the newest write that is not synced yet.
    pub(super) fn waits_for(&self) -> Option<WriteId> {
        self.unsynced.back().map(|newest| newest.write)
    }

    /// Returns the offset below which records are committed and on disk, and therefore readable.
    pub(super) fn readable_end(&self) -> Offset {
        self.high_watermark.min(self.synced_end).max(self.start)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::{TopicId, TopicPartition};
    use crate::partition::writes::blank;
    use crate::record::{BatchBuilder, ValueKind};
    use uuid::Uuid;

    fn batch(base_offset: Offset, epoch: u32) -> Batch {
        let mut builder = BatchBuilder::new();
        builder.push(None, b"", ValueKind::None, b"");
        builder.build(base_offset, LeaderEpoch(epoch), 0).unwrap()
    }

    #[test]
    fn records_dropped_by_a_later_write_never_count_as_synced() {
        let mut log = Log::default();
        let mut write = blank(TopicPartition {
            topic: TopicId(Uuid::nil()),
            partition: 0,
        });
        for offset in 0..3 {
            log.append(WriteId(1), &mut write, &batch(offset, 1));
        }
        log.truncate(WriteId(2), 1);
        log.append(WriteId(2), &mut write, &batch(1, 2));
        log.written(WriteId(1));
        assert_eq!(log.synced_end, 1);
        log.written(WriteId(2));
        assert_eq!(log.synced_end, 2);
        assert_eq!(log.waits_for(), None);
    }

    #[test]
    fn readers_see_only_synced_records_below_the_high_watermark() {
        let mut log = Log::default();
        let mut write = blank(TopicPartition {
            topic: TopicId(Uuid::nil()),
            partition: 0,
        });
        log.append(WriteId(1), &mut write, &batch(0, 1));
        log.high_watermark = 1;
        assert_eq!(log.readable_end(), 0);
        log.written(WriteId(1));
        assert_eq!(log.readable_end(), 1);
    }
}
