//! Searches records by the timestamps that Kafka clients see. Producers choose these timestamps, so
//! a record at a higher offset can have an earlier timestamp.

use super::{Batch, BatchError, kafka};
use crate::ids::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Which record a search is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeQuery {
    /// The first record with this timestamp or a later one, in milliseconds since the Unix epoch.
    AtOrAfter(i64),
    /// The first record with the greatest timestamp.
    Greatest,
}

/// The record that a search found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timestamped {
    pub offset: Offset,
    /// The record's timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The epoch of the leader that appended the record.
    pub leader_epoch: LeaderEpoch,
}

/// An incremental search to which the caller passes batches in log order. Batches whose timestamps
/// are all below [`TimeSearch::floor_ms`] may be skipped.
#[derive(Clone, Debug)]
pub struct TimeSearch {
    offsets: Range<Offset>,
    stops_at_first: bool,
    floor_ms: Option<i64>,
    found: Option<Timestamped>,
}

impl TimeSearch {
    /// Begins a search among these offsets. A negative timestamp means that the record has no
    /// timestamp, so a search for the greatest timestamp ignores that record.
    pub fn new(query: TimeQuery, offsets: Range<Offset>) -> Self {
        let (stops_at_first, floor_ms) = match query {
            TimeQuery::AtOrAfter(ms) => (true, ms),
            TimeQuery::Greatest => (false, 0),
        };
        Self {
            offsets,
            stops_at_first,
            floor_ms: Some(floor_ms),
            found: None,
        }
    }

    /// Returns a new search over the same offsets that has no result yet. If this search has found
    /// a record, the new search ignores timestamps below that record's timestamp.
    #[must_use]
    pub fn restarted(self) -> Self {
        Self {
            floor_ms: self.found.map(|found| found.timestamp_ms).or(self.floor_ms),
            found: None,
            ..self
        }
    }

    /// Returns the lowest timestamp that could still change the result, or `None` if the result is
    /// final.
    pub fn floor_ms(&self) -> Option<i64> {
        self.floor_ms
    }

    /// Returns the result so far.
    pub fn found(&self) -> Option<Timestamped> {
        self.found
    }

    /// Examines the next stored batch, and updates the search's result.
    ///
    /// # Errors
    /// Fails if the batch cannot be decompressed or is malformed, as [`Batch::plain`] does.
    pub fn examine(&mut self, batch: &Batch) -> Result<(), BatchError> {
        if batch.is_gap()
            || self
                .floor_ms
                .is_none_or(|floor| batch.max_producer_timestamp_ms() < floor)
        {
            return Ok(());
        }
        let leader_epoch = batch.leader_epoch();
        let mut note = |offset, timestamp_ms| {
            self.note(Timestamped {
                offset,
                timestamp_ms,
                leader_epoch,
            })
        };
        if batch.is_kafka() {
            for record in kafka::records(&batch.kafka_body()?, 0) {
                let record = record?;
                note(
                    batch.base_offset() + u64::from(record.delta),
                    batch.kafka_timestamp_ms(&record),
                );
            }
        } else {
            let plain = if batch.is_sparse() {
                batch.listed()?
            } else {
                batch.plain()?
            };
            plain
                .records()
                .for_each(|record| note(record.offset, record.timestamp_ms));
        }
        Ok(())
    }

    fn note(&mut self, record: Timestamped) {
        let is_match = self
            .floor_ms
            .is_some_and(|floor| record.timestamp_ms >= floor);
        if is_match && self.offsets.contains(&record.offset) {
            self.found = Some(record);
            self.floor_ms = record
                .timestamp_ms
                .checked_add(1)
                .filter(|_| !self.stops_at_first);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::record::{BatchBuilder, Compression, Thinned, ValueKind};

    /// Returns a plain batch of three records.
    fn batch(base: Offset, timestamp_ms: i64) -> Batch {
        let mut builder = BatchBuilder::new();
        for _ in 0..3 {
            builder.push(None, b"", ValueKind::Bytes, &[0; 1_000]);
        }
        builder.build(base, LeaderEpoch(1), timestamp_ms).unwrap()
    }

    fn search(
        query: TimeQuery,
        offsets: Range<Offset>,
        batches: &[Batch],
    ) -> Option<(Offset, i64)> {
        let mut search = TimeSearch::new(query, offsets);
        batches
            .iter()
            .for_each(|batch| search.examine(batch).unwrap());
        search
            .found()
            .map(|found| (found.offset, found.timestamp_ms))
    }

    #[test]
    fn only_remaining_records_within_the_offsets_are_found_in_any_form_of_batch() {
        let compressed = batch(0, 10).compressed(Compression::Lz4).unwrap();
        let (Thinned::Some(sparse), _) = batch(6, 20).thinned(|record| record.offset == 8).unwrap()
        else {
            panic!("one record is kept")
        };
        let batches = [compressed, batch(3, 99).emptied(), sparse, batch(9, 20)];
        assert_eq!(
            search(TimeQuery::AtOrAfter(0), 1..12, &batches),
            Some((1, 10))
        );
        assert_eq!(
            search(TimeQuery::AtOrAfter(11), 0..12, &batches),
            Some((8, 20))
        );
        assert_eq!(search(TimeQuery::AtOrAfter(11), 0..8, &batches), None);
        assert_eq!(search(TimeQuery::Greatest, 0..12, &batches), Some((8, 20)));
    }

    #[test]
    fn the_greatest_timestamp_may_be_the_last_number_but_not_a_missing_one() {
        assert_eq!(search(TimeQuery::Greatest, 0..3, &[batch(0, -1)]), None);
        let batches = [batch(0, 5), batch(3, i64::MAX), batch(6, i64::MAX)];
        assert_eq!(
            search(TimeQuery::Greatest, 0..9, &batches),
            Some((3, i64::MAX))
        );
    }
}
