//! Tracks which batches of each idempotent producer the log holds, so that a retried batch is
//! acknowledged without being appended again (P1).
//!
//! The state is derived from the log alone. Every replica tracks a batch as it appends it, so a new
//! leader knows as much about committed batches as the old one did. This follows KIP-98, but
//! producers are evicted by count instead of by time, so no decision depends on a clock.

use super::transactions::{TransactionBatch, Transactions};
use super::{AppendError, WriteId};
use crate::ids::Offset;
use crate::limits::{PRODUCER_BATCHES_MAX, PRODUCERS_MAX};
use crate::record::{Batch, Producer};
use std::collections::{BTreeMap, VecDeque};
use uuid::Uuid;

/// The metadata that a replica keeps, besides its log, for one batch of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerBatch {
    /// The producer id, its epoch, and the sequence of the first record.
    pub producer: Producer,
    /// The number of records. Their sequences are consecutive.
    pub count: u32,
    /// Offset of the first record.
    pub base_offset: Offset,
    /// The highest timestamp of the batch's records, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
}

impl ProducerBatch {
    /// Returns the metadata of a batch, or `None` if it is not from an idempotent producer.
    pub fn of(batch: &Batch) -> Option<Self> {
        batch.producer().map(|producer| Self {
            producer,
            count: batch.count(),
            base_offset: batch.base_offset(),
            timestamp_ms: batch.max_timestamp_ms(),
        })
    }

    /// Returns the sequence number that follows the batch's last record. If the epoch has used all
    /// sequence numbers, this is one more than the largest valid number.
    fn next_sequence(&self) -> u64 {
        u64::from(self.producer.first_sequence) + u64::from(self.count)
    }
}

/// What a leader should do with a producer's batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Append the batch.
    New,
    /// The log already holds these records.
    Duplicate(Original),
    /// Reject the batch.
    Refused(AppendError),
}

/// Where and when the records of a duplicate were first appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Original {
    pub(super) base_offset: Offset,
    pub(super) timestamp_ms: i64,
}

/// A producer that can be evicted.
struct IdleProducer {
    id: Uuid,
    /// The base offset of the producer's last batch.
    last_offset: Offset,
    last_use: LastUse,
}

/// A sort key that orders producers by how recently they appended, across all partitions. It holds
/// the disk write of the producer's last batch, and that batch's timestamp. The write is `None` if
/// the batch was loaded from disk.
pub(super) type LastUse = (Option<WriteId>, i64);

/// All idempotent producers of one log.
#[derive(Debug, Default)]
pub(super) struct Producers {
    /// The tracked batches of each producer, in log order. No list is empty.
    held: BTreeMap<Uuid, VecDeque<ProducerBatch>>,
    /// The producers by the offset of their last batch, so the one that has been idle longest comes
    /// first.
    by_last: BTreeMap<Offset, (Uuid, LastUse)>,
    /// Whether any producer may have been evicted from this log's state. This can be true with
    /// fewer than [`PRODUCERS_MAX`] producers, because the broker-wide limit also evicts producers.
    incomplete: bool,
    /// The producers' transactions.
    pub(super) transactions: Transactions,
}

impl Producers {
    /// Restores the state from the stored batches, which must be in log order.
    pub(super) fn stored(batches: Vec<ProducerBatch>, transactions: Vec<TransactionBatch>) -> Self {
        let mut producers = Self {
            transactions: Transactions::stored(transactions),
            ..Self::default()
        };
        for batch in batches {
            producers.push(batch, None);
        }
        producers
    }

    fn push(&mut self, batch: ProducerBatch, write: Option<WriteId>) {
        let id = batch.producer.id;
        let held = self.held.entry(id).or_default();
        if let Some(last) = held.back() {
            self.by_last.remove(&last.base_offset);
        }

        held.push_back(batch);
        self.by_last
            .insert(batch.base_offset, (id, (write, batch.timestamp_ms)));
        debug_assert!(
            self.by_last.len() <= self.held.len(),
            "the eviction order lists a producer at most once"
        );
    }

    /// Tracks an appended batch, and forgets old batches that exceed the limits. Returns each
    /// producer whose batches were forgotten, with the offset below which they are no longer
    /// tracked.
    ///
    /// A producer's uncommitted batches are always kept, together with its last
    /// [`PRODUCER_BATCHES_MAX`] committed batches. If the uncommitted batches are truncated, the
    /// producer's earlier state is therefore still available.
    pub(super) fn enter(
        &mut self,
        batch: &Batch,
        high_watermark: Offset,
        write: WriteId,
    ) -> Vec<(Uuid, Offset)> {
        if let Some(batch) = TransactionBatch::of(batch) {
            self.transactions.enter(batch);
        }

        let Some(batch) = ProducerBatch::of(batch) else {
            return Vec::new();
        };
        self.push(batch, Some(write));

        let dropped = self.forget_old(batch.producer.id, high_watermark);
        let mut forgotten: Vec<_> = dropped.into_iter().collect();
        while self.held.len() > PRODUCERS_MAX
            && let Some(idlest) = self.forget_idlest(high_watermark)
        {
            forgotten.push(idlest);
        }
        forgotten
    }

    pub(super) fn count(&self) -> usize {
        self.held.len()
    }

    pub(super) fn mark_incomplete(&mut self) {
        self.incomplete = true;
    }

    pub(super) fn last(&self, id: Uuid) -> Option<&ProducerBatch> {
        self.held.get(&id)?.back()
    }

    /// Iterates over the last batch of each producer.
    pub(super) fn newest(&self) -> impl Iterator<Item = ProducerBatch> {
        self.held.values().filter_map(VecDeque::back).copied()
    }

    /// Finds the producer that has been idle longest, among those whose batches are all committed.
    /// A producer with an open transaction is not idle.
    fn find_idlest(&self, high_watermark: Offset) -> Option<IdleProducer> {
        let has_open_transaction = |id| {
            let number = self
                .last(id)
                .and_then(|batch| batch.producer.kafka_number());
            number.is_some_and(|number| self.transactions.open(number).is_some())
        };

        let committed = self.by_last.range(..high_watermark);
        committed
            .map(|(&last_offset, &(id, last_use))| IdleProducer {
                id,
                last_offset,
                last_use,
            })
            .find(|producer| !has_open_transaction(producer.id))
    }

    /// Returns the `LastUse` of the producer that has been idle longest. The caller can use it to
    /// compare idle producers across partitions.
    pub(super) fn idlest(&self, high_watermark: Offset) -> Option<LastUse> {
        self.find_idlest(high_watermark)
            .map(|idlest| idlest.last_use)
    }

    /// Evicts the producer that has been idle longest. Returns the producer's id and an offset. The
    /// caller must delete the stored metadata of that producer's batches below this offset.
    pub(super) fn forget_idlest(&mut self, high_watermark: Offset) -> Option<(Uuid, Offset)> {
        let idlest = self.find_idlest(high_watermark)?;
        debug_assert_eq!(
            self.last(idlest.id).map(|last| last.base_offset),
            Some(idlest.last_offset),
            "P1: a producer is evicted only by the offset of its newest batch"
        );
        self.by_last.remove(&idlest.last_offset);
        self.held.remove(&idlest.id);
        self.incomplete = true;

        // Delete the stored metadata only up to the producer's last known batch. The evicted
        // producer may append a new batch in the same disk write, and that batch's metadata must be
        // kept.
        Some((idlest.id, idlest.last_offset + 1))
    }

    /// Stops tracking a producer's committed batches, except for the newest `PRODUCER_BATCHES_MAX`.
    /// If any batch was dropped, returns the producer and the offset of the first batch that
    /// remains.
    fn forget_old(&mut self, id: Uuid, high_watermark: Offset) -> Option<(Uuid, Offset)> {
        let held = self.held.get_mut(&id)?;
        let committed = held.partition_point(|batch| batch.base_offset < high_watermark);
        let excess = committed.saturating_sub(PRODUCER_BATCHES_MAX);
        if excess == 0 {
            return None;
        }

        held.drain(..excess);
        debug_assert!(
            held.len() >= PRODUCER_BATCHES_MAX,
            "P1: a producer's newest batches stay known"
        );
        Some((id, held.front()?.base_offset))
    }

    /// Drops the tracked batches at and above the log's new end.
    pub(super) fn truncate(&mut self, to: Offset) {
        self.transactions.truncate(to);

        for (_, (id, last_use)) in self.by_last.split_off(&to) {
            let Some(held) = self.held.get_mut(&id) else {
                continue;
            };
            while held.pop_back_if(|batch| batch.base_offset >= to).is_some() {}

            match held.back() {
                Some(last) => {
                    self.by_last.insert(last.base_offset, (id, last_use));
                }
                None => {
                    self.held.remove(&id);
                }
            }
        }
    }

    /// Checks a batch's epoch and sequence numbers against the tracked batches of its producer.
    /// `may_be_deleted` returns whether the producer's earlier records may have been deleted.
    ///
    /// A higher epoch starts a new sequence and fences the lower epochs. An HTTP producer may start
    /// with any sequence number.
    ///
    /// A Kafka producer must start with 0. It has several batches in flight, and if the first is
    /// rejected, the second must not start the sequence. The exception is a producer that this
    /// replica may have forgotten, which may start with any number.
    pub(super) fn check(
        &self,
        producer: Producer,
        count: u32,
        may_be_deleted: impl FnOnce() -> bool,
    ) -> Verdict {
        let start_sequence = || {
            if producer.is_kafka() && producer.first_sequence != 0 {
                Verdict::Refused(AppendError::OutOfOrder { expected: 0 })
            } else {
                Verdict::New
            }
        };

        let Some(last) = self.last(producer.id) else {
            // The producer is unknown, but it may have written to this partition before. It may
            // have been evicted, or its records may have been deleted before this replica was
            // created. In both cases its next sequence number is unknown, so accept any number.
            let may_have_forgotten =
                self.incomplete || self.held.len() >= PRODUCERS_MAX || may_be_deleted();
            return if may_have_forgotten {
                Verdict::New
            } else {
                start_sequence()
            };
        };

        let epoch = last.producer.epoch;
        if producer.epoch > epoch {
            return start_sequence();
        }
        if producer.epoch < epoch {
            return Verdict::Refused(AppendError::ProducerFenced { epoch });
        }

        // `distance` is how far the batch's first sequence number is ahead of the expected one. It
        // is negative if the batch starts with a sequence number that was already used.
        let expected = last.next_sequence();
        let distance = producer.ahead(producer.first_sequence, expected);
        if distance == 0 {
            return Verdict::New;
        }
        let has_unused_sequences = distance + i64::from(count) > 0;
        if has_unused_sequences {
            return Verdict::Refused(AppendError::OutOfOrder { expected });
        }

        match self.find_original(producer, count, expected) {
            Some(original) => Verdict::Duplicate(original),
            // The original batch is no longer tracked, so it is unknown whether these records were
            // stored. A Kafka producer must not get `AppendError::Duplicate`. An older broker that
            // relays the response would convert it to Kafka's duplicate sequence error, which
            // clients treat as success.
            None if producer.is_kafka() => Verdict::Refused(AppendError::OutOfOrder { expected }),
            None => Verdict::Refused(AppendError::Duplicate),
        }
    }

    /// Finds where a retried batch of `count` records was originally stored. Returns `None` unless
    /// one tracked batch of the same producer epoch contains all of them.
    ///
    /// `expected` is the producer's next sequence number. Sequence numbers can wrap around, so they
    /// are compared by their distance from `expected`.
    fn find_original(&self, producer: Producer, count: u32, expected: u64) -> Option<Original> {
        let start = producer.ahead(producer.first_sequence, expected);
        let end = start + i64::from(count);

        let newest_first = self.held.get(&producer.id)?.iter().rev();
        for batch in newest_first.take_while(|batch| batch.producer.epoch == producer.epoch) {
            let batch_start = producer.ahead(batch.producer.first_sequence, expected);
            let batch_end = batch_start + i64::from(batch.count);
            let Ok(skipped) = u64::try_from(start - batch_start) else {
                continue;
            };

            // Kafka producers always retry whole batches. If a Kafka batch matches only part of a
            // stored batch, it holds different records and is not a retry.
            let is_repeat = !producer.is_kafka() || count == batch.count;
            if is_repeat && end <= batch_end {
                debug_assert!(
                    skipped + u64::from(count) <= u64::from(batch.count),
                    "P1: a duplicate lies within its original batch"
                );
                return Some(Original {
                    base_offset: batch.base_offset + skipped,
                    timestamp_ms: batch.timestamp_ms,
                });
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::{BatchBuilder, ValueKind};

    const ID: Uuid = Uuid::from_u128(7);

    fn producer(epoch: u16, first_sequence: u32) -> Producer {
        Producer {
            id: ID,
            epoch,
            first_sequence,
        }
    }

    fn batch(producer: Producer, count: u32, base_offset: Offset) -> Batch {
        let mut builder = BatchBuilder::new();
        builder.producer(producer);
        for _ in 0..count {
            builder.push(None, b"", ValueKind::Bytes, b"x");
        }
        builder.build(base_offset, LeaderEpoch(1), 1_000).unwrap()
    }

    fn held(base_offset: Offset) -> Verdict {
        Verdict::Duplicate(Original {
            base_offset,
            timestamp_ms: 1_000,
        })
    }

    #[test]
    fn the_next_sequence_is_appended_and_a_repeated_one_is_found() {
        let mut producers = Producers::default();
        assert_eq!(
            producers.check(producer(0, 40), 2, || false),
            Verdict::New,
            "an unknown producer begins anywhere"
        );
        producers.enter(&batch(producer(0, 40), 2, 100), 0, WriteId(0));
        producers.enter(&batch(producer(0, 42), 3, 107), 0, WriteId(0));
        assert_eq!(producers.check(producer(0, 45), 1, || false), Verdict::New);
        assert_eq!(producers.check(producer(0, 40), 2, || false), held(100));
        assert_eq!(
            producers.check(producer(0, 43), 2, || false),
            held(108),
            "a part of a batch"
        );
    }

    #[test]
    fn sequences_of_kafkas_producers_begin_anew_where_theirs_end() {
        let of_kafka = |first_sequence| Producer {
            id: Producer::kafka_id(7),
            epoch: 0,
            first_sequence,
        };
        let last = (1 << 31) - 1;
        let mut producers = Producers::default();
        producers.enter(&batch(of_kafka(last - 1), 3, 100), 0, WriteId(0));
        assert_eq!(producers.check(of_kafka(1), 1, || false), Verdict::New);
        assert_eq!(producers.check(of_kafka(last - 1), 3, || false), held(100));
        assert_eq!(
            producers.check(of_kafka(2), 1, || false),
            Verdict::Refused(AppendError::OutOfOrder {
                expected: 1 << 31 | 1
            })
        );
        producers.enter(&batch(of_kafka(1), 1, 103), 0, WriteId(0));
        assert_eq!(producers.check(of_kafka(last - 1), 3, || false), held(100));
        assert_eq!(producers.check(of_kafka(1), 1, || false), held(103));
    }

    #[test]
    fn a_kafka_producer_begins_with_sequence_zero_unless_it_may_have_been_forgotten() {
        let of_kafka = |id, epoch, first_sequence| Producer {
            id: Producer::kafka_id(id),
            epoch,
            first_sequence,
        };
        let refused = Verdict::Refused(AppendError::OutOfOrder { expected: 0 });
        let mut producers = Producers::default();
        assert_eq!(producers.check(of_kafka(0, 0, 1), 1, || false), refused);
        assert_eq!(
            producers.check(of_kafka(0, 0, 0), 1, || false),
            Verdict::New
        );
        assert_eq!(
            producers.check(of_kafka(0, 0, 1), 1, || true),
            Verdict::New,
            "records were deleted"
        );
        let many = u64::try_from(PRODUCERS_MAX).unwrap();
        for id in 0..=many {
            producers.enter(&batch(of_kafka(id, 0, 0), 1, id), id, WriteId(0));
        }
        assert_eq!(
            producers.check(of_kafka(0, 0, 7), 1, || false),
            Verdict::New,
            "it was forgotten"
        );
        assert_eq!(
            producers.check(of_kafka(many, 1, 1), 1, || true),
            refused,
            "a new epoch"
        );
        assert_eq!(
            producers.check(of_kafka(many, 1, 0), 1, || true),
            Verdict::New
        );
    }

    #[test]
    fn a_kafka_batch_that_is_not_known_to_be_stored_is_out_of_order_and_never_a_duplicate() {
        let of_kafka = |first_sequence| Producer {
            id: Producer::kafka_id(7),
            epoch: 0,
            first_sequence,
        };
        let mut producers = Producers::default();
        producers.enter(&batch(of_kafka(5), 3, 100), 0, WriteId(0));
        let refused = Verdict::Refused(AppendError::OutOfOrder { expected: 8 });
        assert_eq!(
            producers.check(of_kafka(0), 5, || true),
            refused,
            "it was overtaken"
        );
        assert_eq!(
            producers.check(of_kafka(5), 2, || true),
            refused,
            "a part of a batch"
        );
        assert_eq!(producers.check(of_kafka(5), 3, || true), held(100));
    }

    #[test]
    fn a_gap_and_a_batch_that_is_only_partly_there_are_refused() {
        let mut producers = Producers::default();
        producers.enter(&batch(producer(0, 0), 2, 0), 0, WriteId(0));
        let refused = Verdict::Refused(AppendError::OutOfOrder { expected: 2 });
        assert_eq!(producers.check(producer(0, 3), 1, || false), refused);
        assert_eq!(producers.check(producer(0, 1), 2, || false), refused);
    }

    #[test]
    fn a_higher_epoch_begins_anew_and_fences_the_lower_one() {
        let mut producers = Producers::default();
        producers.enter(&batch(producer(3, 9), 1, 0), 0, WriteId(0));
        assert_eq!(producers.check(producer(4, 0), 1, || false), Verdict::New);
        producers.enter(&batch(producer(4, 0), 1, 1), 0, WriteId(0));
        let fenced = Verdict::Refused(AppendError::ProducerFenced { epoch: 4 });
        assert_eq!(producers.check(producer(3, 9), 1, || false), fenced);
        assert_eq!(producers.check(producer(3, 10), 1, || false), fenced);
        assert_eq!(producers.check(producer(4, 0), 1, || false), held(1));
    }

    #[test]
    fn all_sequences_of_an_epoch_can_be_used() {
        let mut producers = Producers::default();
        producers.enter(&batch(producer(0, u32::MAX - 1), 2, 0), 0, WriteId(0));
        assert_eq!(producers.check(producer(0, u32::MAX), 1, || false), held(1));
        let refused = Verdict::Refused(AppendError::Duplicate);
        assert_eq!(
            producers.check(producer(0, 0), 1, || false),
            refused,
            "an epoch does not begin again"
        );
    }

    #[test]
    fn a_cut_uncovers_what_was_known_before() {
        let mut producers = Producers::default();
        for sequence in 0..20 {
            // The high watermark stays at 3, so the later batches are uncommitted and none may be
            // forgotten.
            assert_eq!(
                producers.enter(
                    &batch(producer(0, sequence), 1, sequence.into()),
                    3,
                    WriteId(0)
                ),
                []
            );
        }
        producers.truncate(3);
        assert_eq!(producers.check(producer(0, 3), 1, || false), Verdict::New);
        assert_eq!(producers.check(producer(0, 2), 1, || false), held(2));
        producers.truncate(0);
        assert_eq!(
            producers.check(producer(0, 77), 1, || false),
            Verdict::New,
            "nothing is left of it"
        );
    }

    #[test]
    fn committed_batches_are_forgotten_but_for_the_last_ones() {
        let mut producers = Producers::default();
        let mut forgotten = Vec::new();
        for sequence in 0..20 {
            let offset = Offset::from(sequence);
            forgotten.extend(producers.enter(
                &batch(producer(0, sequence), 1, offset),
                offset,
                WriteId(0),
            ));
        }
        assert_eq!(
            forgotten.last(),
            Some(&(ID, 14)),
            "five committed ones and the new one are kept"
        );
        assert_eq!(producers.check(producer(0, 14), 1, || false), held(14));
        assert_eq!(
            producers.check(producer(0, 13), 1, || false),
            Verdict::Refused(AppendError::Duplicate)
        );
    }

    #[test]
    fn who_was_silent_longest_is_forgotten_first_but_never_before_the_commit() {
        let mut producers = Producers::default();
        let enter = |producers: &mut Producers, id: u64, high_watermark| {
            let producer = Producer {
                id: Uuid::from_u128(u128::from(id) + 1),
                epoch: 0,
                first_sequence: 0,
            };
            producers.enter(&batch(producer, 1, id), high_watermark, WriteId(0))
        };
        let many = u64::try_from(PRODUCERS_MAX).unwrap();
        for id in 0..many {
            assert_eq!(enter(&mut producers, id, id), []);
        }
        assert_eq!(enter(&mut producers, many, 0), [], "nothing is committed");
        // Producers 1 and 2 are evicted. Each is returned with the offset just after its last known
        // batch, and only metadata below that offset is deleted. A new batch that the producer
        // appends in the same disk write therefore stays tracked.
        let both = [(Uuid::from_u128(1), 1), (Uuid::from_u128(2), 2)];
        assert_eq!(enter(&mut producers, many + 1, 2), both);
    }

    #[test]
    fn what_is_stored_is_read_back() {
        let batches: Vec<_> = (0..3)
            .map(|at| batch(producer(0, at), 1, at.into()))
            .collect();
        let producers = Producers::stored(
            batches.iter().filter_map(ProducerBatch::of).collect(),
            Vec::new(),
        );
        assert_eq!(producers.check(producer(0, 3), 1, || false), Verdict::New);
        assert_eq!(producers.check(producer(0, 1), 1, || false), held(1));
    }
}
