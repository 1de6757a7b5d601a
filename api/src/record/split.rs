//! Converts a stored batch to plain batches for readers. A plain batch is uncompressed, is in
//! Pubsub's own format, and has contiguous offsets.
//!
//! One stored batch becomes several plain batches if records are missing from it, or if it is a
//! Kafka batch that exceeds the limits of a plain batch. A record that does not fit into an
//! ordinary batch gets a large batch of its own.

use super::marks::Conversion;
use super::{Batch, BatchBuilder, BatchError, FRAME_BYTES, ValueKind, kafka};
use crate::ids::Offset;
use crate::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};
use std::ops::Range;

/// Readers get a stored batch as plain (uncompressed, contiguous) batches, and a new one starts
/// every `WINDOW` offsets. A read from the middle of the stored batch therefore need not convert
/// all earlier records.
const WINDOW: u32 = BATCH_RECORDS_MAX as u32;

impl Batch {
    /// Returns the same records as plain batches with contiguous offsets, which is the form that
    /// readers get.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn dense(&self) -> Result<Vec<Self>, BatchError> {
        self.dense_in(0..Offset::MAX, usize::MAX)
    }

    /// Like [`Batch::dense`], but omits the batches that end before `wanted` starts. Stops once the
    /// returned batches reach the end of `wanted` or a total size of `bytes_max`.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn dense_in(
        &self,
        wanted: Range<Offset>,
        bytes_max: usize,
    ) -> Result<Vec<Self>, BatchError> {
        self.converted(wanted, bytes_max, Conversion::Strings)
    }

    /// Like [`Batch::dense_in`], but the records can be shown in any format, with
    /// [`Record::value_in`](super::Record::value_in). They must not be stored as they are.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn marked_in(
        &self,
        wanted: Range<Offset>,
        bytes_max: usize,
    ) -> Result<Vec<Self>, BatchError> {
        self.converted(wanted, bytes_max, Conversion::Marked)
    }

    fn converted(
        &self,
        wanted: Range<Offset>,
        bytes_max: usize,
        conversion: Conversion,
    ) -> Result<Vec<Self>, BatchError> {
        if self.end_offset() <= wanted.start {
            return Ok(Vec::new());
        }
        if !self.is_sparse() && !self.is_kafka() {
            return Ok(vec![self.plain()?]);
        }
        let from = self.delta_of(wanted.start) / WINDOW * WINDOW;
        let mut runs = self.runs(wanted, bytes_max);
        if self.is_kafka() {
            for record in kafka::records(&self.kafka_body()?, from) {
                let record = record?;
                let (headers, kind, value) = record.plain(conversion);
                if !runs.push(record.delta, record.key, &headers, kind, &value)? {
                    break;
                }
            }
        } else {
            for record in self.listed()?.records() {
                let delta = self.delta_of(record.offset);
                if !runs.push(delta, record.key, record.headers, record.kind, record.value)? {
                    break;
                }
            }
        }
        runs.finish()
    }

    pub(super) fn runs(&self, wanted: Range<Offset>, bytes_max: usize) -> Runs<'_> {
        Runs {
            of: self,
            wanted,
            bytes_left: bytes_max,
            begin: 0,
            open: BatchBuilder::new(),
            done: Vec::new(),
        }
    }

    /// Returns an offset relative to the batch's base offset, or 0 for an offset before the batch.
    pub(super) fn delta_of(&self, offset: Offset) -> u32 {
        u32::try_from(offset.saturating_sub(self.base_offset())).unwrap_or(u32::MAX)
    }
}

/// Collects runs of consecutive records into batches.
pub(super) struct Runs<'a> {
    of: &'a Batch,
    wanted: Range<Offset>,
    bytes_left: usize,
    begin: u32,
    open: BatchBuilder,
    done: Vec<Batch>,
}

impl Runs<'_> {
    /// Adds a record to the output, and returns `true`. Returns `false` instead if the record would
    /// start a new batch and the output is already complete. The output is complete once it reaches
    /// the end of `wanted` or the byte limit.
    pub(super) fn push(
        &mut self,
        delta: u32,
        key: Option<&[u8]>,
        headers: &[u8],
        kind: ValueKind,
        value: &[u8],
    ) -> Result<bool, BatchError> {
        let bytes = FRAME_BYTES + key.map_or(0, <[u8]>::len) + headers.len() + value.len();
        let follows = delta.checked_sub(self.begin) == Some(self.open.count());
        if !follows || delta.is_multiple_of(WINDOW) || self.open.len() + bytes > BATCH_BYTES_MAX {
            self.close()?;
            let is_past = self.of.base_offset() + u64::from(delta) >= self.wanted.end;
            if !self.done.is_empty() && (is_past || self.bytes_left == 0) {
                return Ok(false);
            }
            self.begin = delta;
        }
        self.open.push(key, headers, kind, value);
        Ok(true)
    }

    pub(super) fn finish(mut self) -> Result<Vec<Batch>, BatchError> {
        self.close()?;
        Ok(self.done)
    }

    fn close(&mut self) -> Result<(), BatchError> {
        let mut run = std::mem::take(&mut self.open);
        let base_offset = self.of.base_offset() + u64::from(self.begin);
        if run.is_empty() || base_offset + u64::from(run.count()) <= self.wanted.start {
            return Ok(());
        }
        // The producer's sequence number describes the whole original batch. Keep the producer
        // fields only if this run contains all records of that batch.
        run.producer = self
            .of
            .producer()
            .filter(|_| run.count() == self.of.count());
        self.bytes_left = self.bytes_left.saturating_sub(run.len());
        self.done.push(run.build(
            base_offset,
            self.of.leader_epoch(),
            self.of.base_timestamp_ms(),
        )?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::Thinned;
    use crate::record::kafka::{KafkaRecord, Writer};

    /// Builds a Kafka batch of `count` records as it would be stored at offset 100. Also returns
    /// whether the batch exceeds the limits of a batch in Pubsub's own format.
    fn stored(count: u32, value: &[u8]) -> (Batch, bool) {
        let mut out = Writer::new(0);
        for delta in 0..count {
            out.push(&KafkaRecord {
                delta,
                timestamp_delta: 0,
                key: None,
                value: Some(value),
                headers: kafka::headers::Headers::default(),
            });
        }
        let (batch, sizes) = Batch::of_kafka(&out.finish(count, 5, 5)).unwrap();
        let placed = batch.placed(100, LeaderEpoch(1), 7);
        (
            Batch::decode(placed.bytes().clone()).unwrap(),
            sizes.is_large,
        )
    }

    fn spans(batches: Result<Vec<Batch>, BatchError>) -> Vec<(Offset, Offset)> {
        let checked = batches
            .unwrap()
            .into_iter()
            .map(|batch| Batch::decode(batch.bytes().clone()).unwrap());
        checked
            .map(|batch| (batch.base_offset(), batch.end_offset()))
            .collect()
    }

    #[test]
    fn a_kafka_batch_with_many_records_is_split_and_only_the_wanted_parts_are_built() {
        assert!(!stored(10_000, b"1").1);
        let (batch, is_large) = stored(25_000, b"1");
        assert!(is_large);
        assert_eq!(
            spans(batch.dense()),
            [(100, 10_100), (10_100, 20_100), (20_100, 25_100)]
        );
        assert_eq!(
            spans(batch.dense_in(15_000..15_001, usize::MAX)),
            [(10_100, 20_100)]
        );
        assert_eq!(
            spans(batch.dense_in(10_099..10_101, usize::MAX)),
            [(100, 10_100), (10_100, 20_100)]
        );
        assert_eq!(spans(batch.dense_in(10_099..30_000, 1)), [(100, 10_100)]);
    }

    #[test]
    fn a_kafka_batch_that_escapes_make_too_large_is_split() {
        let (batch, is_large) = stored(5, &vec![0; 300_000]);
        assert!(!is_large, "older brokers accepted it");
        assert_eq!(spans(batch.dense()), [(100, 102), (102, 104), (104, 105)]);
        assert_eq!(spans(batch.dense_in(103..104, 1)), [(102, 104)]);
    }

    #[test]
    fn a_large_kafka_batch_can_be_compacted() {
        let (batch, _) = stored(25_000, b"1");
        let thinned = batch
            .thinned(|record| record.offset == 100 || record.offset >= 20_000)
            .unwrap();
        let (Thinned::Some(thin), 5_101) = thinned else {
            panic!("{thinned:?}")
        };
        let thin = Batch::decode(thin.bytes().clone()).unwrap();
        assert!(thin.check_kafka().unwrap().is_large);
        assert_eq!(
            spans(thin.dense()),
            [(100, 101), (20_000, 20_100), (20_100, 25_100)]
        );
        assert_eq!(
            spans(thin.dense_in(101..102, usize::MAX)),
            [(20_000, 20_100)],
            "the next record"
        );
        assert_eq!(
            spans(
                Batch::decode(thin.emptied().bytes().clone())
                    .unwrap()
                    .dense()
            ),
            []
        );
    }
}
