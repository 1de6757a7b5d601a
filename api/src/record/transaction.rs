//! Transactional batches, and the markers that end transactions. Both are Kafka batches, identified
//! by the attributes in their Kafka header.

use super::kafka::{self, CONTROL, KafkaRecord, TRANSACTIONAL, Writer};
use super::{Batch, BatchBuilder, HEADER_BYTES, Producer};
use crate::ids::LeaderEpoch;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The position of the low byte of the attributes field in a Kafka batch.
const ATTRIBUTES_AT: usize = 22;
const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
/// The prefix of synthetic producer ids. A log tracks each Kafka producer's latest transaction
/// markers under such an id, separately from the producer's records.
const MARKERS: u128 = 0x6b61_666b_6100_0001 << 64;

/// A Kafka producer's id and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProducerEpoch {
    /// The producer id, which is below 2⁶³.
    pub id: u64,
    /// The producer epoch, which is below 2¹⁵.
    pub epoch: u16,
}

/// The sequence number of a transaction among the transactions of one transactional id. The number
/// wraps around on overflow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TransactionNumber(pub u32);

impl TransactionNumber {
    /// Returns whether this transaction began after `other`. Both transactions must belong to the
    /// same producer.
    pub fn is_after(self, other: Self) -> bool {
        self.0.wrapping_sub(other.0).cast_signed() > 0
    }
}

/// The role of a batch in its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Some of the transaction's records.
    Records,
    /// A commit marker.
    Commit,
    /// An abort marker.
    Abort,
}

/// Ends a transaction in one partition or group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The transaction's producer. The marker fences all lower epochs of this producer.
    pub producer: ProducerEpoch,
    /// Whether the transaction is committed rather than aborted.
    pub commits: bool,
    /// The number of the transaction to end. With `None`, the marker ends the producer's open
    /// transaction, whatever its number. `None` is used to end a hanging transaction, which no
    /// coordinator knows about.
    pub number: Option<TransactionNumber>,
}

impl Marker {
    /// Returns the marker as a batch to append. If the marker has a transaction number, that number
    /// becomes the batch's sequence number. The log then tracks the batch like that of an
    /// idempotent producer.
    pub fn batch(&self, timestamp_ms: i64) -> Batch {
        // In Kafka's marker format, the key and the value both begin with a version number, which
        // is 0. The value also has a coordinator epoch. It stays 0, because Pubsub uses transaction
        // numbers instead.
        let key = [0, 0, 0, u8::from(self.commits)];
        let value = [0; 6];
        let mut writer = Writer::new(32);
        writer.push(&KafkaRecord::without_headers(&key, &value));
        let mut inner = writer.finish(1, timestamp_ms, timestamp_ms);
        inner[ATTRIBUTES_AT] = TRANSACTIONAL | CONTROL;
        inner[PRODUCER_ID_AT..][..8].copy_from_slice(&self.producer.id.to_be_bytes());
        inner[PRODUCER_EPOCH_AT..][..2].copy_from_slice(&self.producer.epoch.to_be_bytes());
        kafka::sign(&mut inner);
        let ProducerEpoch { id, epoch } = self.producer;
        let producer = self.number.map(|number| Producer {
            id: Producer::markers_id(id),
            epoch,
            first_sequence: number.0,
        });
        let builder = BatchBuilder {
            frames: inner,
            count: 1,
            producer,
            flags: kafka::FLAGS,
        };
        builder
            .build(0, LeaderEpoch::default(), 0)
            .expect("a marker is small")
    }
}

impl Producer {
    /// Returns the producer id under which a log tracks the markers of a Kafka producer.
    pub fn markers_id(id: u64) -> Uuid {
        Uuid::from_u128(MARKERS | u128::from(id))
    }

    /// Returns whether the id is one that `markers_id` returns.
    pub fn is_of_markers(&self) -> bool {
        self.id.as_u128() >> 64 == MARKERS >> 64
    }

    /// Returns the numeric Kafka producer id. Returns `None` unless `self.id` is the id of a Kafka
    /// producer, or the synthetic id under which that producer's transaction markers are tracked.
    pub fn kafka_number(&self) -> Option<u64> {
        (self.is_kafka() || self.is_of_markers()).then(|| self.id.as_u64_pair().1)
    }
}

impl Batch {
    /// Returns the producer of the batch's transaction and the batch's role in it, or `None` if the
    /// batch is not transactional.
    pub fn transaction(&self) -> Option<(ProducerEpoch, Part)> {
        let inner = self.bytes[HEADER_BYTES..]
            .get(..kafka::HEAD)
            .filter(|_| self.is_kafka())?;
        if inner[ATTRIBUTES_AT] & TRANSACTIONAL == 0 {
            return None;
        }
        let id = u64::from_be_bytes(*inner[PRODUCER_ID_AT..].first_chunk()?);
        let producer = ProducerEpoch {
            id,
            epoch: u16::from_be_bytes(*inner[PRODUCER_EPOCH_AT..].first_chunk()?),
        };
        if inner[ATTRIBUTES_AT] & CONTROL == 0 {
            return Some((producer, Part::Records));
        }
        let record = kafka::records(&self.bytes[HEADER_BYTES + kafka::HEAD..], 0)
            .next()?
            .ok()?;
        Some((
            producer,
            if record.key?.last() == Some(&1) {
                Part::Commit
            } else {
                Part::Abort
            },
        ))
    }

    /// Returns whether the batch is a transaction marker, which holds no records for consumers.
    pub fn is_marker(&self) -> bool {
        self.transaction()
            .is_some_and(|(_, part)| part != Part::Records)
    }

    /// Converts a batch of a committed transaction to a non-transactional batch, which needs no
    /// marker. Markers and non-transactional batches are returned unchanged.
    #[must_use]
    pub fn without_transaction(&self) -> Self {
        if !matches!(self.transaction(), Some((_, Part::Records))) {
            return self.clone();
        }
        let mut inner = self.bytes[HEADER_BYTES..].to_vec();
        inner[ATTRIBUTES_AT] &= !TRANSACTIONAL;
        kafka::sign(&mut inner);
        self.with_frames(self.flags(), &[&inner])
    }

    /// Tags the batch with the number of its transaction, which the coordinator has verified. The
    /// tag is sent to the leader in the base offset field, which is unused until the leader assigns
    /// offsets.
    #[must_use]
    pub fn verified(&self, number: TransactionNumber) -> Self {
        let mut bytes = bytes::BytesMut::from(&self.bytes[..]);
        bytes[8..16].copy_from_slice(&(u64::from(number.0) + 1).to_le_bytes());
        Self::of_bytes(bytes.freeze())
    }

    /// Returns the transaction number that [`Batch::verified`] stored in the base offset field.
    /// Valid only before the leader assigns the batch's offsets.
    pub fn verified_for(&self) -> Option<TransactionNumber> {
        u32::try_from(self.base_offset().checked_sub(1)?)
            .ok()
            .map(TransactionNumber)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::record::KafkaBatchError;

    const PRODUCER: ProducerEpoch = ProducerEpoch { id: 7, epoch: 3 };

    /// Returns a transactional batch with one record.
    fn sample(producer: ProducerEpoch, sequence: u32) -> Batch {
        let mut sent = Marker {
            producer,
            commits: true,
            number: None,
        }
        .batch(0)
        .to_kafka()
        .unwrap()
        .to_vec();
        sent[ATTRIBUTES_AT] = TRANSACTIONAL;
        sent[PRODUCER_EPOCH_AT + 2..][..4].copy_from_slice(&sequence.to_be_bytes());
        kafka::sign(&mut sent);
        Batch::of_kafka_in_transaction(&sent).unwrap().0
    }

    #[test]
    fn batches_say_what_they_are_to_their_transaction() {
        for (commits, part) in [(true, Part::Commit), (false, Part::Abort)] {
            let marker = Marker {
                producer: PRODUCER,
                commits,
                number: Some(TransactionNumber(9)),
            }
            .batch(5);
            let stored = Batch::decode(
                marker
                    .with_append_time()
                    .placed(4, LeaderEpoch(1), 6)
                    .bytes()
                    .clone(),
            );
            assert_eq!(stored.unwrap().transaction(), Some((PRODUCER, part)));
        }
        let records = sample(PRODUCER, 0).verified(TransactionNumber(u32::MAX));
        assert_eq!(records.verified_for(), Some(TransactionNumber(u32::MAX)));
        assert_eq!(records.transaction(), Some((PRODUCER, Part::Records)));
        assert_eq!(records.emptied().transaction(), None);
        let ordinary = records.without_transaction();
        assert_eq!(
            (ordinary.transaction(), ordinary.check_kafka().is_ok()),
            (None, true)
        );
    }

    #[test]
    fn clients_and_imports_bring_no_markers_and_no_unexpected_transactions() {
        let marker = Marker {
            producer: PRODUCER,
            commits: true,
            number: None,
        }
        .batch(0);
        let records = sample(PRODUCER, 0);
        let refused = Some(KafkaBatchError::Transactional);
        for batch in [&marker, &records] {
            assert_eq!(Batch::of_kafka(&batch.to_kafka().unwrap()).err(), refused);
            assert_eq!(batch.check_kafka().err(), refused);
        }
        for batch in [marker, records.without_transaction()] {
            assert_eq!(
                Batch::of_kafka_in_transaction(&batch.to_kafka().unwrap()).err(),
                refused
            );
        }
    }

    #[test]
    fn numbers_keep_their_order_when_they_wrap_around() {
        assert!(TransactionNumber(0).is_after(TransactionNumber(u32::MAX)));
        assert!(!TransactionNumber(u32::MAX).is_after(TransactionNumber(0)));
        assert!(!TransactionNumber(5).is_after(TransactionNumber(5)));
    }
}
