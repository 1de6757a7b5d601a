//! Finds the part of a log that exceeds its topic's size or age limit.
//!
//! The catalog describes a log as a list of extents, which are ranges of consecutive batches in one
//! segment. For most extents, the catalog alone shows whether to delete or retain the whole extent.
//! A scan reads only one extent from its segment: the extent in which the deleted batches end. In
//! that extent, it reads the record data of only the batches to delete.

use super::catalog::{self, Extent};
use super::error::StoreError;
use super::parts::{self, Log};
use super::row::Row;
use super::segment::Columns;
use super::shared::Shared;
use pubsub_core::ids::{Offset, TopicPartition};
use rusqlite::Connection;

/// Maximum number of extents and batches that one scan evaluates. The next scan continues after
/// them.
const STEPS_MAX: usize = 100_000;
/// Retention deletes a small extent (range of batches) only as a whole, so the extent's oldest
/// batches are deleted slightly late. An extent is small if its size or time span is at most
/// `1 / SLACK_FRACTION` of the retention limit.
pub(crate) const SLACK_FRACTION: i64 = 100;

/// A topic's retention limits for each partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Kept {
    /// The limit on stored bytes. The newest batch is retained regardless of its size.
    pub(crate) bytes: Option<u64>,
    /// Batches are retained if their newest record is not older than this time, in milliseconds
    /// since 1970.
    pub(crate) since_ms: Option<i64>,
    /// How much longer a batch may be retained, in milliseconds, so that its extent (range of
    /// batches) can be deleted as a whole.
    pub(crate) slack_ms: i64,
}

/// The result of a retention scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Expired {
    /// The new log start, if it is later than the current one.
    pub(crate) to: Option<Offset>,
    /// The timestamp from which the next deletion by age is calculated, in milliseconds since the
    /// Unix epoch. It comes from the first retained batch or extent (range of batches). `None` if
    /// no record is retained, or if the scan stopped after `STEPS_MAX` steps.
    pub(crate) oldest_ms: Option<i64>,
}

/// A scan from the log start for the first batch to retain.
struct Scan {
    kept: Kept,
    log_start: Offset,
    log_end: Offset,
    /// The total size in bytes of the batches that the scan has not passed yet, up to the end of
    /// the log.
    bytes: u64,
    steps: usize,
    found: Expired,
}

impl Scan {
    fn new(log: &Log, kept: Kept) -> Self {
        let log_start = log.part.log_start;
        let log_end = log.part.log_end;
        Self {
            kept,
            log_start,
            log_end,
            bytes: log.bytes(),
            steps: 0,
            found: Expired::default(),
        }
    }

    fn is_over(&self) -> bool {
        self.found.oldest_ms.is_some() || self.steps >= STEPS_MAX
    }

    fn is_too_large(&self, bytes: u64) -> bool {
        self.kept.bytes.is_some_and(|bytes_max| bytes > bytes_max)
    }

    fn is_too_old(&self, timestamp_ms: i64) -> bool {
        self.kept
            .since_ms
            .is_some_and(|since_ms| timestamp_ms < since_ms)
    }

    fn pass(&mut self, end: Offset, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.steps += 1;
        self.found.to = Some(end).filter(|end| *end > self.log_start);
    }

    /// Evaluates a batch, and returns whether the scan continues.
    fn batch(&mut self, row: &Row) -> bool {
        let end = row.header.end();
        let is_surplus = self.is_too_large(self.bytes) && end < self.log_end;
        if end <= self.log_start || is_surplus || self.is_too_old(row.header.max_ts) {
            self.pass(end, row.bytes);
        } else {
            self.found.oldest_ms = Some(row.header.max_ts);
        }
        !self.is_over()
    }

    /// Tries to decide whether a whole extent is deleted or retained. Returns false if its batches
    /// must be evaluated one by one.
    fn extent(&mut self, extent: &Extent) -> bool {
        let is_surplus = self.is_too_large(self.bytes.saturating_sub(extent.bytes));
        if extent.end <= self.log_start || is_surplus || self.is_too_old(extent.max_ts) {
            self.pass(extent.end, extent.bytes);
            return true;
        }
        let is_small = self
            .kept
            .bytes
            .is_some_and(|bytes| extent.bytes <= bytes / SLACK_FRACTION.unsigned_abs());
        let is_brief = extent.max_ts.saturating_sub(extent.min_ts) <= self.kept.slack_ms;
        let stays = (is_small || !self.is_too_large(self.bytes))
            && (is_brief || !self.is_too_old(extent.min_ts));
        if stays {
            self.found.oldest_ms = Some(if is_brief {
                extent.max_ts
            } else {
                extent.min_ts
            });
        }
        stays
    }
}

/// Finds the expired batches of a log that is stored entirely in the head. Returns `None` if the
/// log also has batches in segments.
pub(super) fn expired_in_head(
    shared: &Shared,
    partition: TopicPartition,
    kept: Kept,
) -> Option<Expired> {
    let logs = shared.logs();
    let Some(log) = logs.get(&partition) else {
        return Some(Expired::default());
    };
    (log.part.bytes == 0).then(|| {
        let mut scan = Scan::new(log, kept);
        log.rows.iter().all(|stored| scan.batch(&stored.row));
        debug_assert!(
            scan.found
                .to
                .is_none_or(|to| scan.log_start < to && to <= scan.log_end),
            "T1: retention advances the log start only within the log"
        );
        scan.found
    })
}

pub(super) fn expired(
    shared: &Shared,
    sql: &Connection,
    partition: TopicPartition,
    kept: Kept,
) -> Result<Expired, StoreError> {
    let Some(part) = shared.part(partition) else {
        return Ok(Expired::default());
    };
    // Read one snapshot of the catalog, because extents are removed concurrently and removed ones
    // must not be counted.
    let sql = sql.unchecked_transaction()?;
    let extent_bytes = parts::saved(&sql, part.id)?.map(|(_, saved)| saved.bytes);
    let extents_end = catalog::end_of(&sql, part.id)?.unwrap_or(0);
    let head_first = |log: &Log| {
        log.rows
            .partition_point(|stored| stored.row.header.base < extents_end)
    };
    // Whether the head still begins where the catalog snapshot ends. If it does not, batches were
    // flushed from the head after the snapshot was taken. The scan does not count those batches, so
    // it may retain too many records but never too few.
    let continues = |log: &&Log| {
        log.part.id == part.id && log.head_start() <= extents_end.max(log.part.log_start)
    };
    let mut scan = {
        let logs = shared.logs();
        let (Some(log), Some(extent_bytes)) = (
            logs.get(&partition).filter(|log| log.part.id == part.id),
            extent_bytes,
        ) else {
            return Ok(Expired::default());
        };
        let moved: u64 = log
            .rows
            .range(..head_first(log))
            .map(|stored| stored.row.bytes)
            .sum();
        // `extent_bytes` comes from the replica's database row. Corruption could have reverted that
        // row to an older version with a larger size, and the row's checksum would not reveal this.
        // So use at most the size that is known in memory.
        Scan {
            bytes: extent_bytes.min(log.part.bytes + moved) + log.head_bytes - moved,
            ..Scan::new(log, kept)
        }
    };
    let mut at = 0;
    while !scan.is_over()
        && let Some(extent) = catalog::extent_at(&sql, part.id, at)?
    {
        extent.verify_follows(at.max(scan.log_start))?;
        if !scan.extent(&extent) {
            shared.segments.walk(
                partition,
                &extent,
                (0..extent.end, Columns::Header),
                |row| scan.batch(&row),
            )?;
            // The scan used only the header columns of the rows, which have no checksum of their
            // own. Before the expired batches are deleted, read them in full to verify those
            // columns.
            shared.verify_batches(
                partition,
                &extent,
                scan.log_start..scan.found.to.unwrap_or(0),
            )?;
        }
        at = extent.end;
    }
    match shared.logs().get(&partition) {
        Some(log) if log.part.id != part.id => return Ok(Expired::default()),
        Some(log) if !continues(&log) => scan.found.oldest_ms = None,
        Some(log) if !scan.is_over() => {
            log.rows
                .range(head_first(log)..)
                .all(|stored| scan.batch(&stored.row));
        }
        _ => {}
    }
    Ok(scan.found)
}
