//! Turns what a fetch returned for one partition into a page of committed records.

use crate::mirror::content::Page;
use bytes::Bytes;
use pubsub_core::ids::Offset;
use pubsub_core::limits::{
    KEY_AND_HEADERS_BYTES_MAX, LARGE_BATCH_BYTES_MAX, LARGE_RECORD_BYTES_MAX,
};
use pubsub_core::mirror::wire::ItemResult;
use pubsub_core::record::{Batch, KafkaBatchError, LoggedBatch};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The part of a Fetch response for one partition.
pub(super) struct Fetched {
    /// Consecutive batches. The last one may be truncated.
    pub(super) records: Bytes,
    /// The aborted transactions among them, each as a producer id and a first offset.
    pub(super) aborted: Vec<(i64, Offset)>,
    pub(super) log_start: Offset,
    pub(super) high_watermark: Offset,
    /// No transaction is open below this offset. It is 0 if a quota may have held records back.
    pub(super) last_stable: Offset,
}

impl Fetched {
    /// Returns the page that starts at `from`. It ends before a batch that cannot be copied, and is
    /// an error if that batch comes first.
    pub(super) fn page(self, from: Offset, now_ms: i64) -> ItemResult<Page> {
        let mut aborts = Aborts::new(self.aborted);
        let mut batches = Vec::new();
        let mut next = from;
        for logged in LoggedBatch::all(&self.records) {
            let step = logged.map_err(explain).and_then(|logged| {
                let is_kept = !aborts.covers(&logged) && logged.has_records();
                let batch = if is_kept {
                    copy(&logged, next, now_ms)?
                } else {
                    None
                };
                Ok((batch, logged.offsets().end))
            });
            match step {
                Ok((batch, end)) => {
                    batches.extend(batch);
                    next = next.max(end);
                }
                Err(why) if next == from => {
                    return Err(format!(
                        "can't copy Kafka's next batch from offset {from}: {why}"
                    ));
                }
                Err(_) => break,
            }
        }

        let next = next.max(self.log_start);
        Ok(Page {
            batches,
            next,
            log_start: self.log_start,
            // A new leader's high watermark can lag behind offsets that it serves without an error.
            end: self.high_watermark.max(next),
            ..Page::default()
        })
    }
}

/// Returns the batch's records from offset `from` on, if there are any.
fn copy(logged: &LoggedBatch<'_>, from: Offset, now_ms: i64) -> ItemResult<Option<Batch>> {
    let (batch, sizes) = logged.copy(now_ms).map_err(explain)?;
    let batch = batch.suffix(from).map_err(|error| error.to_string())?;

    if batch.is_some()
        && (sizes.record_bytes_max > LARGE_RECORD_BYTES_MAX
            || sizes.key_and_headers_bytes_max > KEY_AND_HEADERS_BYTES_MAX)
    {
        return Err(explain(KafkaBatchError::TooLarge));
    }
    Ok(batch)
}

fn explain(error: KafkaBatchError) -> String {
    const REMEDY: &str = "The copy continues once Kafka no longer has that batch";

    match error {
        KafkaBatchError::TooLarge => format!(
            "it is too large. Pubsub stores at most {LARGE_RECORD_BYTES_MAX} bytes in a record, \
             {KEY_AND_HEADERS_BYTES_MAX} in its key and headers, and {LARGE_BATCH_BYTES_MAX} in a \
             decompressed batch. {REMEDY}"
        ),
        KafkaBatchError::OldFormat(format) => {
            format!("it has message format {format}, from before Kafka 0.11. {REMEDY}")
        }
        other => other.to_string(),
    }
}

/// Follows the aborted transactions through a partition's batches.
struct Aborts {
    /// The transactions that have not begun yet, the earliest last.
    ahead: Vec<(i64, Offset)>,
    /// The producers whose current transaction is aborted.
    open: BTreeSet<i64>,
}

impl Aborts {
    fn new(mut ahead: Vec<(i64, Offset)>) -> Self {
        ahead.sort_unstable_by_key(|(_, first)| Reverse(*first));
        Self {
            ahead,
            open: BTreeSet::new(),
        }
    }

    /// Returns whether the batch holds aborted records. Call it for every batch, in order.
    fn covers(&mut self, logged: &LoggedBatch<'_>) -> bool {
        let end = logged.offsets().end;
        while let Some((producer, _)) = self.ahead.pop_if(|(_, first)| *first < end) {
            self.open.insert(producer);
        }

        let Some(producer) = logged.transactional_producer() else {
            return false;
        };
        if logged.is_marker() {
            self.open.remove(&producer);
        }
        self.open.contains(&producer)
    }
}

#[cfg(test)]
mod tests;
