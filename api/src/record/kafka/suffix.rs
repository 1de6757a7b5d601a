//! Trims the first records from a batch, for a log whose start offset lies inside the batch.

use super::{put_varint, sign, take_bytes, take_varint};
use crate::ids::Offset;
use crate::record::sparse::SPARSE;
use crate::record::{Batch, BatchError, frame_end, u32_at};
use bytes::BytesMut;
use std::ops::Range;

/// The byte range of the `lastOffsetDelta` field in a Kafka batch header.
const LAST_OFFSET_DELTA: Range<usize> = 23..27;

impl Batch {
    /// Returns a batch in the same format that begins at `start`, or `None` if there is no record
    /// at or after `start`. Records keep their offsets and timestamps. A batch that is trimmed
    /// loses its producer id, epoch and sequence.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn suffix(&self, start: Offset) -> Result<Option<Self>, BatchError> {
        if start >= self.end_offset() || self.is_gap() {
            return Ok(None);
        }
        let skipped = self.delta_of(start);
        if skipped == 0 {
            return Ok(Some(self.clone()));
        }
        let count = self.count() - skipped;
        let cut = if self.is_kafka() {
            let (records, body) = kafka_records_from(&self.kafka_body()?, skipped)?;
            let mut inner = self.kafka_with(records, &body);
            inner[LAST_OFFSET_DELTA].copy_from_slice(&(count - 1).to_be_bytes());
            sign(&mut inner);
            (records > 0).then(|| self.spanning(start, count, self.flags(), &inner))
        } else {
            let frames = frames_from(&self.frames()?, skipped)?;
            let plain = (!frames.is_empty())
                .then(|| self.spanning(start, count, self.flags() & SPARSE, &frames));
            plain.map(|plain| {
                self.compression()
                    .and_then(|how| plain.compressed(how))
                    .unwrap_or(plain)
            })
        };
        Ok(cut.map(|cut| cut.without_producer()))
    }

    /// Returns a batch with this batch's header, but with the given offsets, flags and body.
    fn spanning(&self, start: Offset, count: u32, flags: u16, body: &[u8]) -> Self {
        let mut header = BytesMut::from(&self.bytes[..crate::record::HEADER_BYTES]);
        header[8..16].copy_from_slice(&start.to_le_bytes());
        header[44..48].copy_from_slice(&count.to_le_bytes());
        Self::of_bytes(header.freeze()).with_frames(flags, &[body])
    }
}

/// Returns the frames (encoded records in Pubsub's own batch format) whose offset delta is at least
/// `skipped`. Subtracts `skipped` from their deltas.
fn frames_from(mut rest: &[u8], skipped: u32) -> Result<Vec<u8>, BatchError> {
    let mut kept = Vec::new();
    let mut frame = 0;
    while !rest.is_empty() {
        let (bytes, others) = rest.split_at(frame_end(rest, 0).ok_or(BatchError::Frame { frame })?);
        if let Some(delta) = u32_at(bytes, 4).checked_sub(skipped) {
            kept.extend_from_slice(&bytes[..4]);
            kept.extend_from_slice(&delta.to_le_bytes());
            kept.extend_from_slice(&bytes[8..]);
        }
        rest = others;
        frame += 1;
    }
    Ok(kept)
}

/// Returns the number and the bytes of the Kafka records in `rest` whose offset delta is at least
/// `skipped`. Subtracts `skipped` from their deltas. [`frames_from`] does the same for Pubsub's own
/// batch format.
fn kafka_records_from(mut rest: &[u8], skipped: u32) -> Result<(u32, Vec<u8>), BatchError> {
    let mut kept = Vec::new();
    let mut count = 0;
    let mut frame = 0;
    let mut record = Vec::new();
    while !rest.is_empty() {
        let (before, delta, after) = around_delta(&mut rest).ok_or(BatchError::Frame { frame })?;
        if delta >= i64::from(skipped) {
            record.clear();
            record.extend_from_slice(before);
            put_varint(&mut record, delta - i64::from(skipped));
            record.extend_from_slice(after);
            put_varint(
                &mut kept,
                i64::try_from(record.len()).expect("bounded by limits"),
            );
            kept.extend_from_slice(&record);
            count += 1;
        }
        frame += 1;
    }
    Ok((count, kept))
}

/// Removes one Kafka record from the front of `rest`, and splits it at its offset delta. Returns
/// the bytes before the delta (without the length prefix), the delta, and the bytes after it.
fn around_delta<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], i64, &'a [u8])> {
    let record = take_bytes(rest)??;
    let mut after = record.get(1..)?;
    let _timestamp_delta = take_varint(&mut after)?;
    let before = &record[..record.len() - after.len()];
    Some((before, take_varint(&mut after)?, after))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::ids::{LeaderEpoch, Offset};
    use crate::record::{Batch, BatchBuilder, Compression, Thinned, ValueKind};

    /// Returns batches with the offsets 100 to 299 in plain, compressed and Kafka format. Each is
    /// returned both whole and with most records removed by compaction.
    fn forms() -> Vec<Batch> {
        let mut builder = BatchBuilder::new();
        for index in 0..200 {
            builder.push(
                Some(b"key"),
                br#"{"h":"1"}"#,
                ValueKind::Json,
                index.to_string().as_bytes(),
            );
        }
        let plain = builder.build(100, LeaderEpoch(2), 1_000).unwrap();
        let kafka = Batch::of_kafka(&plain.to_kafka().unwrap())
            .unwrap()
            .0
            .placed(100, LeaderEpoch(2), 1_000);
        let whole = [plain.compressed(Compression::Zstd).unwrap(), plain, kafka];
        let thin = |batch: &Batch| match batch.thinned(|record| record.offset % 7 == 0).unwrap().0 {
            Thinned::Some(thin) => thin,
            other => panic!("{other:?}"),
        };
        whole.iter().map(thin).chain(whole.clone()).collect()
    }

    fn records_from(batch: &Batch, start: Offset) -> Vec<String> {
        let dense = batch.dense().unwrap();
        let records = dense
            .iter()
            .flat_map(Batch::records)
            .filter(|record| record.offset >= start);
        records.map(|record| format!("{record:?}")).collect()
    }

    #[test]
    fn a_suffix_is_a_valid_batch_with_the_same_records_from_its_start_on() {
        for (batch, start) in forms()
            .iter()
            .flat_map(|batch| (0..=301).map(move |start| (batch, start)))
        {
            let expected = records_from(batch, start);
            let Some(suffix) = batch.suffix(start).unwrap() else {
                assert!(expected.is_empty(), "{batch:?} from {start}");
                continue;
            };
            let suffix = Batch::decode(suffix.bytes().clone()).unwrap();
            suffix.check_stored().unwrap();
            assert_eq!(
                (suffix.base_offset(), suffix.end_offset()),
                (start.max(100), 300)
            );
            assert_eq!(
                (suffix.is_kafka(), suffix.is_sparse()),
                (batch.is_kafka(), batch.is_sparse())
            );
            assert_eq!(records_from(&suffix, 0), expected, "{batch:?} from {start}");
        }
    }
}
