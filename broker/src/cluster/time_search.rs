//! Finds an offset by timestamp.

use crate::store::{Form, Store, StoreError};
use pubsub_core::ids::{Offset, TopicPartition};
use std::ops::Range;

/// Returns the offset of the first record with a timestamp of at least `ms`. A binary search works
/// because the timestamps come from the leaders' clocks, and therefore increase with the offsets.
///
/// The result may be the offset of a transaction marker or an aborted record. A reader that starts
/// there continues with the next visible record.
///
/// # Errors
/// Fails if a batch can't be read.
pub(crate) async fn first_since(
    store: &Store,
    tp: TopicPartition,
    Range {
        start: mut low,
        end: mut high,
    }: Range<Offset>,
    ms: i64,
) -> Result<Offset, StoreError> {
    while low < high {
        let middle = low + (high - low) / 2;
        let batches = store.read_as(tp, middle, high, (1, Form::Plain)).await?;
        // If there is no batch, compaction has removed all records from `middle` to `high`.
        // Continue the search in the lower half.
        let Some(batch) = batches.first() else {
            high = middle;
            continue;
        };
        if batch.base_timestamp_ms() < ms {
            low = batch.end_offset().max(middle + 1);
            continue;
        }
        let first = batch
            .records()
            .find(|record| record.timestamp_ms >= ms)
            .map(|record| record.offset);
        match first {
            Some(offset) if batch.base_offset() < offset && batch.base_offset() >= low => {
                return Ok(offset);
            }
            Some(offset) if offset < high => high = offset.max(low),
            Some(_) | None => high = middle,
        }
    }
    Ok(low)
}
