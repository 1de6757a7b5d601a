//! Queries that consult a log's catalog and head, so that they need not read all of the log's
//! batches.

use super::error::corrupt;
use super::shared::Shared;
use super::{Store, StoreError, catalog};
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::record::HEADER_BYTES;
use pubsub_core::record::timestamps::{TimeQuery, TimeSearch, Timestamped};
use rusqlite::Connection;
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::atomic::Ordering;

/// Maximum number of bytes that a search reads at a time.
const STEP_BYTES_MAX: usize = 1 << 20;
/// If an offset range spans at least this many extents (ranges of consecutive batches in a
/// segment), `count_bytes` does not measure its size. An exact size is not needed, because a reader
/// with that much left to read is far behind in any case.
const COUNTED_EXTENTS_MAX: usize = 32;

impl Store {
    /// Searches the records in `offsets` by timestamp, using the timestamps that Kafka clients see.
    /// Reads only the extents (ranges of consecutive batches in a segment) whose timestamp bounds
    /// allow a match.
    ///
    /// # Errors
    /// Fails if the store is closed or the data cannot be read, as [`Store::read`] does.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub(crate) async fn search_time(
        &self,
        partition: TopicPartition,
        offsets: Range<Offset>,
        query: TimeQuery,
    ) -> Result<Option<Timestamped>, StoreError> {
        let mut search = TimeSearch::new(query, offsets.clone());
        // The catalog stores only an upper bound of each extent's timestamps, and deleting records
        // does not lower that bound. The extent with the highest bound therefore need not hold the
        // greatest timestamp. First read that extent to get an actual timestamp. Then read every
        // extent whose bound is at least that timestamp.
        if query == TimeQuery::Greatest
            && let Some(span) = self.span(partition, offsets.clone(), query).await?
        {
            search = self.examine(partition, span, search).await?.restarted();
        }
        let mut from = offsets.start;
        while let Some(floor_ms) = search.floor_ms()
            && let Some(span) = self
                .span(partition, from..offsets.end, TimeQuery::AtOrAfter(floor_ms))
                .await?
        {
            from = span.end;
            search = self.examine(partition, span, search).await?;
        }
        Ok(search.found())
    }

    async fn span(
        &self,
        partition: TopicPartition,
        offsets: Range<Offset>,
        query: TimeQuery,
    ) -> Result<Option<Range<Offset>>, StoreError> {
        if offsets.is_empty() {
            return Ok(None);
        }
        let _turn = self.background_turn().await;
        self.readers
            .with(move |shared, sql| span(shared, sql, partition, &offsets, query))
            .await
    }

    /// Passes the batches in the offset range `span` to `search`. Stops early once the search has
    /// its final result.
    async fn examine(
        &self,
        partition: TopicPartition,
        mut span: Range<Offset>,
        mut search: TimeSearch,
    ) -> Result<TimeSearch, StoreError> {
        while !span.is_empty() && search.floor_ms().is_some() {
            // The permit limits the number of concurrent background reads, and thereby also the
            // memory that concurrent searches use.
            let _turn = self.background_turn().await;
            let batches = self
                .read(partition, span.start, span.end, STEP_BYTES_MAX)
                .await?;
            span.start = batches.last().map_or(span.end, |last| last.end_offset());
            // Examine the batches on a blocking thread, because decompressing them would block the
            // async runtime for too long.
            let examined = tokio::task::spawn_blocking(move || {
                for batch in &batches {
                    search.examine(batch).map_err(|error| StoreError::Corrupt {
                        partition,
                        base_offset: batch.base_offset(),
                        detail: error.to_string(),
                    })?;
                }
                Ok(search)
            });
            search = examined.await.unwrap_or(Err(StoreError::Closed))?;
        }
        Ok(search)
    }

    /// Returns the approximate size in bytes of the batches in `offsets`, excluding their headers.
    /// Counting may stop once the size reaches `enough`, so a result of `enough` or more is not
    /// exact.
    ///
    /// # Errors
    /// Fails if the store is closed or the data cannot be read, as [`Store::read`] does.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub(crate) async fn count_bytes(
        &self,
        partition: TopicPartition,
        offsets: Range<Offset>,
        enough: u64,
    ) -> Result<u64, StoreError> {
        let (part, older, mut bytes) = {
            let logs = self.shared.logs();
            let log = logs
                .get(&partition)
                .ok_or(StoreError::UnknownPartition { partition })?;
            let mut bytes = 0;
            for row in log.overlapping(offsets.clone()) {
                bytes += row.bytes.saturating_sub(HEADER_BYTES as u64);
                if bytes >= enough {
                    return Ok(bytes);
                }
            }
            (
                log.part.id,
                offsets.start..offsets.end.min(log.head_start()),
                bytes,
            )
        };
        if older.is_empty() {
            return Ok(bytes);
        }
        let wanted = older.clone();
        let extents = self
            .readers
            .with(move |_, sql| Ok(catalog::extents(sql, part, wanted, COUNTED_EXTENTS_MAX)?))
            .await?;
        for extent in &extents {
            let overlap = extent.end.min(older.end) - extent.start.max(older.start);
            let share = u128::from(extent.bytes) * u128::from(overlap)
                / u128::from(extent.end - extent.start);
            bytes += u64::try_from(share).unwrap_or(extent.bytes);
        }
        Ok(if extents.len() < COUNTED_EXTENTS_MAX {
            bytes
        } else {
            bytes.max(enough)
        })
    }
}

/// Returns the offsets that a timestamp search must read next, limited to `offsets`. They cover
/// either one batch in the head or one extent (consecutive batches in a segment).
///
/// Every batch and extent has an upper bound on its timestamps. `AtOrAfter` selects the first whose
/// bound is at least the given time. `Greatest` selects the one with the highest bound.
fn span(
    shared: &Shared,
    sql: &Connection,
    partition: TopicPartition,
    offsets: &Range<Offset>,
    query: TimeQuery,
) -> Result<Option<Range<Offset>>, StoreError> {
    let truncations = shared.truncations.load(Ordering::SeqCst);
    // Check the head before the catalog. A batch that is flushed from the head between the two
    // checks is then found in the catalog.
    let (part, head_start, in_head) = {
        let logs = shared.logs();
        let log = logs
            .get(&partition)
            .ok_or(StoreError::UnknownPartition { partition })?;
        let mut rows = log.overlapping(offsets.clone());
        let row = match query {
            TimeQuery::AtOrAfter(ms) => rows.find(|row| row.producer_ts >= ms),
            TimeQuery::Greatest => rows.min_by_key(|row| Reverse(row.producer_ts)),
        };
        (
            log.part.id,
            log.head_start(),
            row.map(|row| (row.producer_ts, row.header.base..row.header.end())),
        )
    };
    let mut floor_ms = match query {
        TimeQuery::AtOrAfter(ms) => ms,
        TimeQuery::Greatest => in_head.as_ref().map_or(0, |(ms, _)| *ms),
    };

    // Compare the timestamps here instead of in an SQL condition, so that every extent is verified.
    // An SQL condition would silently skip an extent whose row is corrupt or missing.
    let log_start = || {
        shared
            .part(partition)
            .filter(|now| now.id == part)
            .map_or(Offset::MAX, |now| now.log_start)
    };
    let mut in_catalog = None;
    let mut at = offsets.start;
    let mut is_final = false;
    catalog::walk(sql, part, offsets.clone(), |extent| {
        extent
            .verify_follows(at)
            .or_else(|_| extent.verify_follows(log_start()))?;
        at = extent.end;
        if extent.producer_ts > floor_ms || (extent.producer_ts == floor_ms && in_catalog.is_none())
        {
            in_catalog = Some(extent.start..extent.end);
            floor_ms = extent.producer_ts;
            is_final = query != TimeQuery::Greatest;
        }
        Ok(!is_final)
    })?;
    let is_truncated =
        !truncations.is_multiple_of(2) || truncations != shared.truncations.load(Ordering::SeqCst);
    if !is_final && !is_truncated && at.max(log_start()) < head_start.min(offsets.end) {
        return Err(corrupt(format!("the catalog lacks offset {at} of {partition}")).into());
    }

    let found = in_catalog.or(in_head.map(|(_, span)| span));
    Ok(found.map(|span| span.start.max(offsets.start)..span.end.min(offsets.end)))
}
