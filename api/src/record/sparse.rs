//! Sparse batches, from which compaction has removed records. Offsets are preserved, so a sparse
//! batch spans more offsets than it has records. A batch with no records left is a gap. Adjacent
//! gaps are merged.

use super::kafka::{self, Piece};
use super::{Batch, BatchBuilder, BatchError, HEADER_BYTES, Producer, u32_at};
use crate::ids::{LeaderEpoch, Offset};
use bytes::{BufMut, Bytes, BytesMut};

/// The flag that marks a sparse batch. It is combined with the flags for the records' encoding.
pub(super) const SPARSE: u16 = 0x200;
/// The maximum number of offsets in one gap, which is a batch without records. The number is
/// limited because Kafka clients read a batch's offset count as a signed 32-bit integer.
const GAP_MAX: u32 = i32::MAX as u32;

/// The parts of a record that compaction examines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keyed<'a> {
    /// The record's offset in the partition.
    pub offset: Offset,
    /// The key, if it has one.
    pub key: Option<&'a [u8]>,
    /// Whether the record is a tombstone, which has no value and deletes its key.
    pub deletes: bool,
}

/// What remains of a batch after records were removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Thinned {
    /// All records were kept.
    Whole,
    /// Some records were kept.
    Some(Batch),
    /// No record was kept.
    Nothing,
}

impl Batch {
    /// Creates a gap, which is a batch that spans `count` offsets but has no records. A client that
    /// copies a compacted topic publishes gaps, so that the copy skips the same offsets as the
    /// original.
    ///
    /// # Errors
    /// [`BatchError::Limits`] if `count` is 0.
    pub fn gap(count: u32, producer: Producer) -> Result<Self, BatchError> {
        let builder = BatchBuilder {
            count,
            producer: Some(producer),
            flags: SPARSE,
            ..BatchBuilder::new()
        };
        builder.build(0, LeaderEpoch(0), 0)
    }

    /// Returns whether records were removed from the batch.
    pub fn is_sparse(&self) -> bool {
        self.flags() & SPARSE != 0
    }

    /// Returns whether the batch is a gap, which spans offsets but has no records.
    pub fn is_gap(&self) -> bool {
        self.is_sparse() && self.bytes.len() == HEADER_BYTES
    }

    /// Removes the records for which `keep` returns false. Returns the result and the number of
    /// remaining records.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn thinned(
        &self,
        mut keep: impl FnMut(Keyed<'_>) -> bool,
    ) -> Result<(Thinned, u32), BatchError> {
        let body = self.body()?;
        let mut kept = Vec::with_capacity(body.len());
        let mut all = 0;
        let mut left = 0;
        for piece in self.pieces(&body) {
            let Piece {
                delta,
                key,
                deletes,
                bytes,
            } = piece?;
            all += 1;
            if keep(Keyed {
                offset: self.base_offset() + u64::from(delta),
                key,
                deletes,
            }) {
                left += 1;
                kept.extend_from_slice(bytes);
            }
        }
        let thinned = match left {
            _ if left == all => Thinned::Whole,
            0 => Thinned::Nothing,
            _ => Thinned::Some(self.with_pieces(left, &kept)),
        };
        Ok((thinned, left))
    }

    /// Returns the records' bytes without compression.
    fn body(&self) -> Result<Bytes, BatchError> {
        if self.is_gap() {
            return Ok(Bytes::new());
        }
        if self.is_kafka() {
            self.kafka_body()
        } else {
            self.frames()
        }
    }

    fn pieces<'a>(&self, body: &'a [u8]) -> impl Iterator<Item = Result<Piece<'a>, BatchError>> {
        let is_kafka = self.is_kafka();
        let mut rest = body;
        let mut index = 0;
        std::iter::from_fn(move || {
            let frame = index;
            index += 1;
            let take = if is_kafka {
                kafka::take_piece
            } else {
                take_frame
            };
            (!rest.is_empty()).then(|| take(&mut rest).ok_or(BatchError::Frame { frame }))
        })
    }

    fn with_pieces(&self, records: u32, pieces: &[u8]) -> Self {
        if self.is_kafka() {
            return self.with_frames(self.flags() | SPARSE, &[&self.kafka_with(records, pieces)]);
        }
        let plain = self.with_frames(SPARSE, &[pieces]);
        self.compression()
            .and_then(|how| plain.compressed(how))
            .unwrap_or(plain)
    }

    /// Returns a batch that spans the same offsets as this batch, but has no records. The result
    /// keeps the producer's id, epoch and sequence, so that brokers can still detect duplicates.
    #[must_use]
    pub fn emptied(&self) -> Self {
        self.with_frames(SPARSE, &[])
    }

    /// Returns a gap, which is a batch without records, to replace this batch. If `before` is the
    /// preceding gap and the two can be merged, the result covers the offsets of both.
    pub fn gap_after(&self, before: Option<&Self>) -> Self {
        let joins = |gap: &&Self| {
            gap.is_gap()
                && gap.producer_id().is_nil()
                && gap.end_offset() == self.base_offset()
                && gap.leader_epoch() == self.leader_epoch()
                && gap.count() <= GAP_MAX - self.count()
        };
        let first = before.filter(joins).unwrap_or(self);
        let newest = first.max_timestamp_ms().max(self.max_timestamp_ms());

        // A mirror relies on a gap not beginning after any of its records, even if a clock went back.
        let oldest = std::cmp::min_by_key(first, self, |batch| batch.base_timestamp_ms());
        oldest.as_gap(first.base_offset()..self.end_offset(), newest)
    }

    /// Returns the part of this gap from `offset` to the end. This batch must be a gap, that is, a
    /// batch without records, and it must contain `offset`.
    #[must_use]
    pub fn gap_from(&self, offset: Offset) -> Self {
        self.gap_within(offset..self.end_offset())
    }

    /// Like [`Batch::gap_from`], for any of the gap's offsets. The result keeps both of its times.
    #[must_use]
    pub fn gap_within(&self, span: std::ops::Range<Offset>) -> Self {
        debug_assert!(self.is_gap() && !span.is_empty());
        debug_assert!(self.base_offset() <= span.start && span.end <= self.end_offset());
        self.as_gap(span, self.max_timestamp_ms())
    }

    fn as_gap(&self, span: std::ops::Range<Offset>, newest_ms: i64) -> Self {
        let mut bytes = BytesMut::from(&self.bytes[..HEADER_BYTES]);
        let count = u32::try_from(span.end - span.start).expect("the span of a gap is bounded");
        bytes[4..8].copy_from_slice(&(HEADER_BYTES as u32).to_le_bytes());
        bytes[8..16].copy_from_slice(&span.start.to_le_bytes());
        bytes[28..36].copy_from_slice(&newest_ms.to_le_bytes());
        bytes[40..].fill(0);
        bytes[40..42].copy_from_slice(&SPARSE.to_le_bytes());
        bytes[44..48].copy_from_slice(&count.to_le_bytes());
        Self::with_new_checksum(bytes)
    }

    /// Returns a decompressed copy of the batch. The copy's record count excludes the records that
    /// compaction has removed. Use the copy only to iterate over the records.
    pub(super) fn listed(&self) -> Result<Self, BatchError> {
        let frames = self.body()?;
        let records = self.pieces(&frames).count();
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + frames.len());
        bytes.put_slice(&self.bytes[..HEADER_BYTES]);
        bytes.put_slice(&frames);
        bytes[40..42].fill(0);
        bytes[44..48].copy_from_slice(&u32::try_from(records).unwrap_or(u32::MAX).to_le_bytes());
        Ok(Self::of_bytes(bytes.freeze()))
    }
}

/// Removes one frame (an encoded record) from the front of `rest`, and returns it.
fn take_frame<'a>(rest: &mut &'a [u8]) -> Option<Piece<'a>> {
    let end = super::frame_end(rest, 0)?;
    let (bytes, others) = rest.split_at(end);
    *rest = others;
    let key = &bytes[super::FRAME_BYTES..super::FRAME_BYTES + u32_at(bytes, 13) as usize];
    let kind = bytes[12];
    let key = (kind & super::KIND_HAS_KEY != 0).then_some(key);
    Some(Piece {
        delta: u32_at(bytes, 4),
        key,
        deletes: kind & 3 == 0,
        bytes,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::record::{Compression, ValueKind};
    use proptest::prelude::*;

    const PRODUCER: Producer = Producer {
        id: uuid::Uuid::from_u128(7),
        epoch: 3,
        first_sequence: 9,
    };

    fn batch(records: u32) -> Batch {
        let mut builder = BatchBuilder::new();
        builder.producer(PRODUCER);
        for number in 0..records {
            let value = format!("{{\"order\":{number},\"status\":\"created\"}}");
            let (kind, value) = if number % 5 == 4 {
                (ValueKind::None, "")
            } else {
                (ValueKind::Json, &*value)
            };
            let key = (number % 3 != 2).then_some(b"key".as_slice());
            builder.push(key, b"{\"a\":\"1\"}", kind, value.as_bytes());
        }
        builder.build(40, LeaderEpoch(2), 1_000).unwrap()
    }

    /// Returns the same records in every batch format that a log can hold.
    fn forms(records: u32) -> Vec<Batch> {
        let plain = batch(records);
        let sent = plain.to_kafka().unwrap();
        let of_kafka = (0..=4_u8).map(|codec| {
            let mut head = sent.to_vec();
            let body = &sent[61..];
            head[22] = codec;
            let packed = plain.with_frames(0x100, &[&head]).kafka_with(records, body);
            Batch::of_kafka(&packed)
                .unwrap()
                .0
                .placed(40, LeaderEpoch(2), 1_000)
        });
        let compressed = [Compression::Lz4, Compression::Zstd]
            .into_iter()
            .filter_map(|how| plain.compressed(how));
        of_kafka.chain(compressed).chain([plain.clone()]).collect()
    }

    fn content(batches: &[Batch]) -> Vec<String> {
        batches
            .iter()
            .flat_map(Batch::records)
            .map(|record| format!("{record:?}"))
            .collect()
    }

    proptest! {
        #[test]
        fn whatever_is_taken_out_the_rest_is_as_it_was_and_where_it_was(
            records in 1_u32..40, dropped in any::<u64>(), again in any::<u64>(),
        ) {
            let kept = |offset: Offset, dropped: u64| dropped >> (offset - 40) & 1 == 0;
            let whole = batch(records);
            let expected = |dropped| -> Vec<String> {
                let of = whole.records().filter(|record| kept(record.offset, dropped));
                of.map(|record| format!("{record:?}")).collect()
            };
            for form in forms(records) {
                let (thinned, left) = form.thinned(|record| kept(record.offset, dropped)).unwrap();
                prop_assert_eq!(left as usize, expected(dropped).len());
                let thin = match thinned {
                    Thinned::Whole => form.clone(),
                    Thinned::Nothing => form.emptied(),
                    Thinned::Some(thin) => thin,
                };
                let read = Batch::decode(thin.bytes().clone()).unwrap();
                prop_assert_eq!((read.end_offset(), read.producer()), (whole.end_offset(), form.producer()));
                prop_assert_eq!(content(&read.dense().unwrap()), expected(dropped));
                // The Kafka header counts only the remaining records. It keeps the original last
                // offset, so that clients continue after the removed records.
                let for_kafka = read.to_kafka().unwrap();
                prop_assert_eq!(&for_kafka[57..61], &left.to_be_bytes());
                prop_assert_eq!(&for_kafka[23..27], &(records - 1).to_be_bytes());
                // Compact the batch a second time.
                let (thinner, _) = read.thinned(|record| kept(record.offset, again)).unwrap();
                let both = expected(dropped | again);
                match thinner {
                    Thinned::Whole => prop_assert_eq!(both, expected(dropped)),
                    Thinned::Nothing => prop_assert!(both.is_empty()),
                    Thinned::Some(thinner) => prop_assert_eq!(content(&thinner.dense().unwrap()), both),
                }
            }
        }
    }

    #[test]
    fn gaps_that_follow_each_other_become_one_unless_another_leader_began() {
        let place = |base, epoch| batch(10).placed(base, LeaderEpoch(epoch), 5);
        let first = place(0, 1).gap_after(None);
        let both = place(10, 1).gap_after(Some(&first));
        assert_eq!(
            (both.base_offset(), both.end_offset(), both.producer()),
            (0, 20, None)
        );
        assert_eq!(Batch::decode(both.bytes().clone()).unwrap(), both);
        assert!(both.is_gap() && both.dense().unwrap().is_empty());
        let earlier = batch(10).placed(10, LeaderEpoch(1), 3);
        assert_eq!(earlier.gap_after(Some(&first)).base_timestamp_ms(), 3);
        let rest = both.gap_from(7);
        assert_eq!((rest.base_offset(), rest.end_offset()), (7, 20));
        for other in [place(10, 2), place(11, 1)] {
            assert_eq!(
                other.gap_after(Some(&first)).base_offset(),
                other.base_offset()
            );
        }
        // An emptied batch that still has its producer fields is not merged with the next gap,
        // because brokers need those fields to detect duplicates.
        assert_eq!(
            place(10, 1)
                .gap_after(Some(&place(0, 1).emptied()))
                .base_offset(),
            10
        );
        assert_eq!(place(0, 1).emptied().producer(), Some(PRODUCER));
    }
}
