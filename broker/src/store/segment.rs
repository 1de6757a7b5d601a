//! Segment files, and the connections to them.
//!
//! A segment uses SQLite's rollback journal mode, because that mode writes appended pages only
//! once. In that mode, a file cannot be read and written at the same time. The readers and the
//! writer in this process therefore share one connection per segment, and lock the connection only
//! while they copy rows.

use super::catalog::Extent;
use super::error::{StoreError, io_error, is_passing};
use super::row::{HEADER_COLUMNS, Row};
use super::schema;
use super::volume::{Paths, sync_directory};
use pubsub_core::ids::{Offset, StorageId, TopicPartition};
use rusqlite::Connection;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Maximum number of unused segments that stay open.
const IDLE_MAX: usize = 64;
/// To split an extent, `split` adds up the sizes of the batches on one side of the split point.
/// Once the sum reaches this many bytes, it stops reading and estimates the size of that side
/// instead.
const MEASURED_BYTES_MAX: u64 = 32 << 20;

/// One segment, which is opened at its first use.
#[derive(Debug, Default)]
pub(super) struct SegmentFile(Mutex<Option<Connection>>);

impl SegmentFile {
    pub(super) fn lock(&self) -> MutexGuard<'_, Option<Connection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Which columns of each batch to read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Columns {
    Header,
    All,
}

/// The segments of a volume.
#[derive(Debug)]
pub(super) struct Segments {
    pub(super) paths: Paths,
    pub(super) storage_id: StorageId,
    open: Mutex<HashMap<i64, (Arc<SegmentFile>, Instant)>>,
}

impl Segments {
    pub(super) fn new(paths: Paths, storage_id: StorageId) -> Self {
        Self {
            paths,
            storage_id,
            open: Mutex::default(),
        }
    }

    pub(super) fn file(&self, id: i64) -> Arc<SegmentFile> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let (file, used) = open
            .entry(id)
            .or_insert_with(|| (Arc::default(), Instant::now()));
        *used = Instant::now();
        let file = Arc::clone(file);
        if open.len() > IDLE_MAX {
            let idle = open
                .iter()
                .filter(|(_, (file, _))| Arc::strong_count(file) == 1);
            if let Some((&oldest, _)) = idle.min_by_key(|(_, (_, used))| *used) {
                open.remove(&oldest);
            }
        }
        file
    }

    /// Runs `work` with the connection to a segment, and opens the segment first if necessary. When
    /// a segment is opened, SQLite rolls back any append that a crash interrupted.
    pub(super) fn with<T>(
        &self,
        id: i64,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        let file = self.file(id);
        let mut slot = file.lock();
        let connection = match &mut *slot {
            Some(connection) => connection,
            None => slot.insert(schema::open_segment(
                &self.paths.segment(id),
                id,
                self.storage_id,
            )?),
        };
        work(connection)
    }

    pub(super) fn is_missing(&self, id: i64) -> bool {
        self.paths
            .segment(id)
            .try_exists()
            .is_ok_and(|exists| !exists)
    }

    /// Drops a segment's page cache, so that the next read goes to its file.
    pub(super) fn drop_cache(&self, id: i64) {
        let file = self.file(id);
        let mut slot = file.lock();
        // Two references mean that only `self.open` and this function use the file, so the
        // connection can be closed. With more references, the segment may be open for appends. In
        // that case keep the connection and only release its memory.
        if Arc::strong_count(&file) == 2 {
            *slot = None;
        } else if let Some(sql) = &*slot {
            // A failure only means that the cache is kept.
            let _ = sql.execute_batch("PRAGMA shrink_memory");
        }
    }

    /// Creates a segment's empty journal file, and syncs the directory. SQLite would do both
    /// itself, but it ignores a failure of that sync.
    pub(super) fn create_journal(&self, id: i64) -> rusqlite::Result<()> {
        let created = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.paths.segment_journal(id));
        created
            .and_then(|_| sync_directory(&self.paths.segments))
            .map_err(|error| io_error(&error))
    }

    /// Deletes a segment that has no extents. Its space is free once the readers that have it open
    /// are done.
    pub(super) fn delete(&self, id: i64) -> std::io::Result<()> {
        // Delete the segment before its journal. In the opposite order, a crash could leave a
        // partly written segment that can no longer be rolled back.
        for path in [self.paths.segment(id), self.paths.segment_journal(id)] {
            match std::fs::remove_file(path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        let closed = self
            .open
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&id);
        drop(closed);
        Ok(())
    }

    /// Returns the batches of `extent` that have offsets in `wanted`. Stops once their total size
    /// reaches `bytes_max`, or before an unreadable batch.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the first batch is missing or unreadable.
    pub(super) fn rows(
        &self,
        partition: TopicPartition,
        extent: &Extent,
        wanted: Range<Offset>,
        (columns, bytes_max): (Columns, u64),
    ) -> Result<Vec<Row>, StoreError> {
        let wanted = wanted.start.max(extent.start)..wanted.end.min(extent.end);
        let mut rows = Vec::new();
        let read = self.with(extent.segment, |sql| {
            select(sql, extent, &wanted, (columns, bytes_max), &mut rows)
        });
        if !rows.is_empty() || wanted.is_empty() {
            return Ok(rows);
        }
        let path = self.paths.segment(extent.segment);
        let detail = match read {
            Ok(()) => format!("it is missing from {}", path.display()),
            Err(error) if is_passing(&error) && path.exists() => return Err(error.into()),
            Err(error) => format!("it can't be read from {}: {error}", path.display()),
        };
        // The error must name the unreadable batch, but SQLite does not report which row failed.
        // Read only that batch's header to find its base offset.
        let holder = || {
            self.rows(partition, extent, wanted.clone(), (Columns::Header, 1))
                .ok()?
                .pop()
        };
        let holder = (columns == Columns::All).then(holder).flatten();
        Err(StoreError::Corrupt {
            partition,
            base_offset: holder.map_or(wanted.start, |row| row.header.base),
            detail,
        })
    }

    /// Calls `visit` with each batch of `extent` that has offsets in `wanted`. Stops when `visit`
    /// returns false.
    pub(super) fn walk(
        &self,
        partition: TopicPartition,
        extent: &Extent,
        (wanted, columns): (Range<Offset>, Columns),
        mut visit: impl FnMut(Row) -> bool,
    ) -> Result<(), StoreError> {
        let mut at = wanted.start.max(extent.start);
        let end = wanted.end.min(extent.end);
        while at < end {
            for row in self.rows(partition, extent, at..end, (columns, 1 << 20))? {
                at = row.header.end();
                if !visit(row) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Splits an extent (a range of consecutive batches in one segment) into the part before offset
    /// `at` and the part from `at` on. Returns `None` if no batch starts exactly at `at`.
    pub(super) fn split(
        &self,
        partition: TopicPartition,
        extent: &Extent,
        at: Offset,
    ) -> Result<Option<[Extent; 2]>, StoreError> {
        let holder = self.rows(partition, extent, at..extent.end, (Columns::Header, 1))?;
        if holder.first().is_none_or(|row| row.header.base != at) {
            return Ok(None);
        }
        // Reading all batch sizes could be slow, because an extent that was migrated from a release
        // without segments may hold gigabytes. Measure only the side of `at` that has fewer
        // offsets. If that side exceeds `MEASURED_BYTES_MAX`, estimate its size.
        let reads_left = at - extent.start <= extent.end - at;
        let side = if reads_left {
            extent.start..at
        } else {
            at..extent.end
        };
        let mut bytes = 0;
        let mut end = side.start;
        self.walk(partition, extent, (side.clone(), Columns::Header), |row| {
            bytes += row.bytes;
            end = row.header.end();
            bytes < MEASURED_BYTES_MAX
        })?;
        if end < side.end {
            bytes = bytes.max(extent.estimated(side).bytes);
        }
        // Give the other side at least one byte, because an extent of zero bytes would make its
        // segment appear empty.
        let rest = extent.bytes.saturating_sub(bytes).max(1);
        let (left, right) = if reads_left {
            (bytes, rest)
        } else {
            (rest, bytes)
        };
        Ok(Some([
            extent.narrowed(extent.start..at, left),
            extent.narrowed(at..extent.end, right),
        ]))
    }
}

fn select(
    sql: &Connection,
    extent: &Extent,
    wanted: &Range<Offset>,
    (columns, bytes_max): (Columns, u64),
    rows: &mut Vec<Row>,
) -> rusqlite::Result<()> {
    let data = if columns == Columns::All {
        "data"
    } else {
        "NULL"
    };
    let part = if extent.segment == schema::MIGRATED {
        "id >> 40"
    } else {
        "part"
    };
    let mut statement = sql.prepare_cached(&format!(
        "SELECT id, {HEADER_COLUMNS}, {data}, {part} FROM batch
         WHERE id >= (SELECT max(id) FROM batch WHERE id >= ?1 AND id <= ?2) AND id < ?3 ORDER BY id"
    ))?;
    let mut found = statement.query([
        extent.first_row,
        extent.row_of(wanted.start),
        extent.row_of(wanted.end),
    ])?;
    let mut at = wanted.start;
    let mut bytes = 0;
    while let Some(stored) = found.next()? {
        let id: i64 = stored.get(0)?;
        if id < extent.first_row || stored.get::<_, i64>(10)? != extent.part {
            break;
        }
        let base = extent.start + id.abs_diff(extent.first_row);
        let row = Row::read(base, extent.producer_ts, stored)?;
        if base > at
            || !(at + 1..=extent.end).contains(&row.header.end())
            || (base < at && !rows.is_empty())
        {
            break;
        }
        at = row.header.end();
        bytes += row.bytes;
        rows.push(row);
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(())
}
