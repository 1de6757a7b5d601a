//! Kafka's two timestamp types: the producer's create time, and the log append time.

use super::{CRC_FROM, HEAD, LOG_APPEND_TIME, MAX_TIMESTAMP_AT, be, records, sign};
use crate::record::{self, Batch, BatchError, HEADER_BYTES, crc};
use bytes::BytesMut;
use std::ops::RangeInclusive;

/// The byte position of Kafka's attributes field in a stored batch. Kafka's checksum covers the
/// bytes from this field onward.
const ATTRIBUTES_AT: usize = HEADER_BYTES + CRC_FROM;
const FIRST_TIMESTAMP_AT: usize = HEADER_BYTES + 27;
/// The value with which Kafka indicates that a record has no timestamp.
const NO_TIMESTAMP: i64 = -1;

impl Batch {
    /// Returns whether this is a Kafka batch whose records are all stamped with the log append
    /// time.
    pub fn uses_append_time(&self) -> bool {
        self.has_kafka_header()
            && u16::from_be_bytes(be(&self.bytes, ATTRIBUTES_AT)) & LOG_APPEND_TIME != 0
    }

    /// Marks a Kafka batch so that its records get the log append time instead of the producer's
    /// timestamps. [`Batch::placed`] later fills in that time. Batches in other formats are
    /// unchanged, because they only have the leader's timestamp.
    #[must_use]
    pub fn with_append_time(self) -> Self {
        if !self.has_kafka_header() {
            return self;
        }
        let mut bytes = BytesMut::from(&self.bytes[..]);
        set_append_time(&mut bytes, self.base_timestamp_ms());
        Self::of_bytes(bytes.freeze())
    }

    /// Corrects the timestamp fields in a producer's Kafka header, as Kafka does. Some clients omit
    /// the batch's greatest timestamp, but searches by timestamp rely on it. `delta_max` is the
    /// greatest timestamp minus the batch's first timestamp.
    pub(super) fn with_create_time(self, delta_max: i64) -> Self {
        let greatest =
            i64::from_be_bytes(be(&self.bytes, FIRST_TIMESTAMP_AT)).wrapping_add(delta_max);
        if greatest == self.max_producer_timestamp_ms() && !self.uses_append_time() {
            return self;
        }
        let mut bytes = BytesMut::from(&self.bytes[..]);
        set_timestamp(&mut bytes, 0, greatest);
        Self::of_bytes(bytes.freeze())
    }

    /// Returns the first record timestamp in a Kafka batch that is outside `allowed`.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn timestamp_outside(
        &self,
        allowed: &RangeInclusive<i64>,
    ) -> Result<Option<i64>, BatchError> {
        for record in records(&self.kafka_body()?, 0) {
            let timestamp_ms = self.kafka_timestamp_ms(&record?);
            if timestamp_ms != NO_TIMESTAMP && !allowed.contains(&timestamp_ms) {
                return Ok(Some(timestamp_ms));
            }
        }
        Ok(None)
    }

    fn has_kafka_header(&self) -> bool {
        self.is_kafka() && self.bytes.len() >= HEADER_BYTES + HEAD
    }
}

/// Writes the log append time into the Kafka header of a stored batch, and updates both checksums.
pub(in crate::record) fn set_append_time(batch: &mut [u8], timestamp_ms: i64) {
    set_timestamp(batch, LOG_APPEND_TIME, timestamp_ms);
}

fn set_timestamp(batch: &mut [u8], kind: u16, timestamp_ms: i64) {
    let attributes = u16::from_be_bytes(be(batch, ATTRIBUTES_AT)) & !LOG_APPEND_TIME | kind;
    batch[ATTRIBUTES_AT..][..2].copy_from_slice(&attributes.to_be_bytes());
    batch[HEADER_BYTES + MAX_TIMESTAMP_AT..][..8].copy_from_slice(&timestamp_ms.to_be_bytes());
    sign(&mut batch[HEADER_BYTES..]);
    let sum = crc(&batch[record::CRC_FROM..]);
    batch[36..40].copy_from_slice(&sum.to_le_bytes());
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::{BatchBuilder, ValueKind};

    #[test]
    fn only_a_marked_batch_gets_the_time_of_its_append_and_its_checksums_stay_valid() {
        let mut builder = BatchBuilder::new();
        builder.push(None, b"", ValueKind::Json, b"1");
        let sent = builder
            .build(0, LeaderEpoch(0), 50)
            .unwrap()
            .to_kafka()
            .unwrap();
        let batch = Batch::of_kafka(&sent).unwrap().0;
        for kind in [0, LOG_APPEND_TIME] {
            let mut wrong = batch.bytes().to_vec();
            set_timestamp(&mut wrong, kind, -1);
            assert_eq!(
                Batch::of_kafka(&wrong[HEADER_BYTES..]).unwrap().0,
                batch,
                "the header is corrected"
            );
        }
        assert_eq!(
            [50..=60, 51..=60].map(|range| batch.timestamp_outside(&range).unwrap()),
            [None, Some(50)]
        );
        for (batch, expected) in [(batch.clone(), 50), (batch.with_append_time(), 900)] {
            let stored =
                Batch::decode(batch.placed(7, LeaderEpoch(1), 900).bytes().clone()).unwrap();
            stored.check_kafka().unwrap();
            assert_eq!(
                stored.kafka_forms(7..8).unwrap()[0].1.timestamp_ms,
                expected
            );
            assert_eq!(stored.max_producer_timestamp_ms(), expected);
        }
    }
}
