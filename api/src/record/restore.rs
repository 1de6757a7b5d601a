//! Validates and adjusts stored batches so that a backup can copy them into another log.

use super::{Batch, BatchBuilder, BatchError, ValueKind};
use crate::ids::{LeaderEpoch, Offset};
use bytes::BytesMut;
use serde_json::value::RawValue;
use std::ops::Range;

/// The maximum number of offsets in one gap, which is a batch without records. The number is
/// limited because Kafka clients read a batch's offset count as a signed 32-bit integer.
const GAP_OFFSETS_MAX: u32 = i32::MAX.cast_unsigned();

impl Batch {
    /// Returns the batch without its producer's id, epoch and sequence. A client that learned these
    /// values could publish under the same id with a higher epoch, which would lock out the real
    /// producer.
    #[must_use]
    pub fn without_producer(&self) -> Self {
        if self.producer_id().is_nil() {
            return self.clone();
        }
        let mut bytes = BytesMut::from(&self.bytes[..]);
        bytes[42..44].fill(0);
        bytes[48..68].fill(0);
        Self::with_new_checksum(bytes)
    }

    /// Returns a copy of an idempotent producer's batch, with the producer id replaced by `id`.
    #[must_use]
    pub fn with_producer_id(&self, id: uuid::Uuid) -> Self {
        let mut bytes = BytesMut::from(&self.bytes[..]);
        bytes[48..64].copy_from_slice(id.as_bytes());
        Self::with_new_checksum(bytes)
    }

    /// Prepares a batch from a backup for appending. Unlike [`Batch::placed`], this method keeps
    /// the offsets and timestamps of the records. The batch's retention period starts at `now_ms`.
    #[must_use]
    pub fn restored(&self, epoch: LeaderEpoch, now_ms: i64) -> Self {
        let mut bytes = BytesMut::from(&self.bytes[..]);
        bytes[16..20].copy_from_slice(&epoch.0.to_le_bytes());
        bytes[28..36].copy_from_slice(&now_ms.to_le_bytes());
        Self::of_bytes(bytes.freeze())
    }

    /// Returns gaps, which are batches without records, that together cover a range of offsets.
    pub fn gaps(span: Range<Offset>) -> impl Iterator<Item = Self> {
        span.clone()
            .step_by(GAP_OFFSETS_MAX as usize)
            .map(move |base| {
                let count = u32::try_from(span.end - base)
                    .unwrap_or(u32::MAX)
                    .min(GAP_OFFSETS_MAX);
                let gap = BatchBuilder {
                    count,
                    flags: super::sparse::SPARSE,
                    ..BatchBuilder::new()
                };
                gap.build(base, LeaderEpoch(0), 0)
                    .expect("a gap has offsets and no bytes")
            })
    }

    /// Checks that the batch is valid as a stored batch, which means that both HTTP and Kafka
    /// clients can read it. The limits for publishing are not checked, because stored records such
    /// as dead letters may exceed them.
    ///
    /// # Errors
    /// Fails if the batch is malformed or has no records.
    pub fn check_stored(&self) -> Result<(), BatchError> {
        const MALFORMED: BatchError = BatchError::Frame { frame: 0 };
        // Limit the range of the timestamp, so that subtracting two timestamps cannot overflow.
        if !(0..i64::MAX / 2).contains(&self.base_timestamp_ms()) {
            return Err(MALFORMED);
        }
        let mut next = self.base_offset();
        let mut ordered = true;
        let (_, records) = self.thinned(|record| {
            ordered &= (next..self.end_offset()).contains(&record.offset);
            next = record.offset.saturating_add(1);
            true
        })?;
        if !ordered || records == 0 || (records != self.count() && !self.is_sparse()) {
            return Err(MALFORMED);
        }
        if self.is_kafka() {
            return self.check_kafka().map(drop).map_err(|_| MALFORMED);
        }
        let dense = self.dense()?;
        // Stored JSON is copied into responses verbatim. Without this check, crafted invalid JSON
        // could inject additional records into a response.
        let is_json = |text| serde_json::from_slice::<&RawValue>(text).is_ok();
        let invalid = dense.iter().flat_map(Self::records).find(|record| {
            let headers = record
                .headers
                .first()
                .is_none_or(|first| *first == b'{' && is_json(record.headers));
            !headers || (record.kind == ValueKind::Json && !is_json(record.value))
        });
        invalid.map_or(Ok(()), |record| {
            Err(BatchError::Frame {
                frame: u32::try_from(record.offset - self.base_offset()).unwrap_or(0),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::record::{Compression, Producer, Thinned};

    fn batch(headers: &[u8], value: &[u8]) -> Batch {
        let mut builder = BatchBuilder::new();
        builder.producer(Producer {
            id: uuid::Uuid::from_u128(7),
            epoch: 3,
            first_sequence: 9,
        });
        for _ in 0..40 {
            builder.push(Some(b"key"), headers, ValueKind::Json, value);
        }
        builder.build(100, LeaderEpoch(2), 1_000).unwrap()
    }

    fn forms(plain: &Batch) -> Vec<Batch> {
        let kafka = Batch::of_kafka(&plain.to_kafka().unwrap())
            .unwrap()
            .0
            .placed(100, LeaderEpoch(2), 1_000);
        let whole = [
            plain.clone(),
            plain.compressed(Compression::Zstd).unwrap(),
            kafka,
        ];
        let thin = |batch: &Batch| match batch.thinned(|record| record.offset % 3 == 0).unwrap().0 {
            Thinned::Some(thin) => thin,
            other => panic!("{other:?}"),
        };
        whole.iter().map(thin).chain(whole.clone()).collect()
    }

    #[test]
    fn a_restored_batch_of_any_form_reads_as_before_and_ages_from_the_restore() {
        for stored in forms(&batch(br#"{"h":"1"}"#, b"[1]")) {
            stored.check_stored().unwrap();
            let restored = stored.without_producer().restored(LeaderEpoch(2), 9_000);
            let restored = Batch::decode(restored.bytes().clone()).unwrap();
            assert_eq!(
                (restored.producer(), restored.max_timestamp_ms()),
                (None, 9_000)
            );
            assert_eq!(restored.to_kafka(), stored.to_kafka());
            let before = stored.dense().unwrap();
            let after = restored.dense().unwrap();
            assert!(
                before
                    .iter()
                    .flat_map(Batch::records)
                    .eq(after.iter().flat_map(Batch::records))
            );
        }
    }

    #[test]
    fn what_no_broker_stores_is_refused() {
        for (headers, value) in [
            (&b""[..], &b"1},{\"value\":2"[..]),
            (b"[]", b"1"),
            (b"{", b"1"),
        ] {
            let plain = batch(headers, value);
            assert!(plain.check_stored().is_err());
            assert!(
                plain
                    .compressed(Compression::Lz4)
                    .unwrap()
                    .check_stored()
                    .is_err()
            );
        }
        let kafka = forms(&batch(b"", b"1")).pop().unwrap();
        for at in [8, 16, 17, 22, 26, 60] {
            let mut inner = kafka.bytes()[crate::record::HEADER_BYTES..].to_vec();
            inner[at] ^= 0x10;
            assert!(
                kafka
                    .with_frames(kafka.flags(), &[&inner])
                    .check_stored()
                    .is_err(),
                "byte {at}"
            );
        }
        assert!(Batch::gaps(0..5).next().unwrap().check_stored().is_err());
    }

    #[test]
    fn gaps_cover_their_range_exactly() {
        let gaps: Vec<_> = Batch::gaps(7..5_000_000_000).collect();
        assert_eq!(
            (gaps.len(), gaps[0].base_offset(), gaps[2].end_offset()),
            (3, 7, 5_000_000_000)
        );
        assert!(
            gaps.windows(2)
                .all(|pair| pair[0].end_offset() == pair[1].base_offset())
        );
        assert_eq!(Batch::gaps(7..7).count(), 0);
    }
}
