//! The catalog in `pubsub.sqlite`. The table `segment` lists the segment files, and the table
//! `extent` maps each replica's offsets to rows in those files.
//!
//! A row is added to `segment` before the file is created, and is removed after the file is
//! deleted. A crash therefore never leaves an unlisted segment file. If one is found,
//! `pubsub.sqlite` must have been replaced with an outdated copy.

use super::digest::verify_row;
use super::error::corrupt;
use super::numbers::{integer, unsigned};
use super::parts;
use pubsub_core::ids::{Offset, TopicPartition};
use rusqlite::{Connection, OptionalExtension, params};
use std::collections::BTreeSet;
use std::ops::Range;

/// Stands for "not encrypted" in the table `segment_seal`.
pub(super) const PLAINTEXT: i64 = 0;

/// A range of consecutive batches of one replica in one segment. The row id of a batch in the
/// segment is `first_row + (base offset - start)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) part: i64,
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) segment: i64,
    pub(super) first_row: i64,
    pub(super) bytes: u64,
    /// Lower and upper bounds of the timestamps that brokers assigned to the batches.
    pub(super) min_ts: i64,
    pub(super) max_ts: i64,
    /// An upper bound of the timestamps that producers assigned to the extent's records.
    pub(super) producer_ts: i64,
}

impl Extent {
    fn read(row: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        verify_row("extent", row)?;
        Ok(Self {
            part: row.get(0)?,
            end: unsigned(row, 1)?,
            start: unsigned(row, 2)?,
            segment: row.get(3)?,
            first_row: row.get(4)?,
            bytes: unsigned(row, 5)?,
            min_ts: row.get(6)?,
            max_ts: row.get(7)?,
            producer_ts: row.get(8)?,
        })
    }

    /// Checks that the catalog has no gap between `offset` and the start of this extent.
    pub(super) fn verify_follows(&self, offset: Offset) -> rusqlite::Result<()> {
        if self.start > offset {
            return Err(corrupt(format!(
                "the catalog lacks the offsets {offset} to {} of a log",
                self.start - 1
            )));
        }
        Ok(())
    }

    pub(super) fn row_of(&self, offset: Offset) -> i64 {
        self.first_row + integer(offset.clamp(self.start, self.end) - self.start)
    }

    /// Like [`Extent::narrowed`], but estimates the size in bytes from the share of the extent's
    /// offsets that `to` covers. Use this when the actual size of the batches cannot be determined.
    pub(super) fn estimated(&self, to: Range<Offset>) -> Self {
        let share = u128::from(self.bytes) * u128::from(to.end - to.start)
            / u128::from(self.end - self.start);
        // Report at least one byte, because an extent of zero bytes could make its segment appear
        // empty.
        self.narrowed(to, u64::try_from(share).unwrap_or(self.bytes).max(1))
    }

    /// Returns the part of the extent that covers `to`. The bounds of `to` must be batch
    /// boundaries.
    pub(super) fn narrowed(&self, to: Range<Offset>, bytes: u64) -> Self {
        Self {
            start: to.start,
            end: to.end,
            first_row: self.row_of(to.start),
            bytes,
            ..*self
        }
    }
}

/// A segment's sizes and storage keys after an append.
#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    pub(super) segment: i64,
    pub(super) file_bytes: u64,
    pub(super) bytes: u64,
    pub(super) seals: BTreeSet<i64>,
}

/// Returns up to `limit` extents of a replica that overlap `wanted`, in the order of the log.
pub(super) fn extents(
    sql: &Connection,
    part: i64,
    wanted: Range<Offset>,
    limit: usize,
) -> rusqlite::Result<Vec<Extent>> {
    let mut found = Vec::new();
    walk(sql, part, wanted, |extent| {
        found.push(extent);
        Ok(found.len() < limit)
    })?;
    Ok(found)
}

/// Calls `visit` with each extent of a replica that overlaps `wanted`, until it returns false.
pub(super) fn walk(
    sql: &Connection,
    part: i64,
    wanted: Range<Offset>,
    mut visit: impl FnMut(Extent) -> rusqlite::Result<bool>,
) -> rusqlite::Result<()> {
    let mut statement = sql.prepare_cached(
        "SELECT * FROM extent WHERE part = ?1 AND end_offset > ?2 ORDER BY end_offset",
    )?;
    let mut end = wanted.start;
    for extent in
        statement.query_map([part, i64::try_from(end).unwrap_or(i64::MAX)], Extent::read)?
    {
        let extent = extent?;
        // Verify that the row matches the query. SQLite assumes that its pages are in the right
        // order. If a page is misplaced on disk, SQLite can return rows that have valid checksums
        // but belong to another replica or offset range.
        if extent.part != part || extent.end <= end {
            return Err(corrupt("the rows of the table extent are out of order"));
        }
        end = extent.end;
        if extent.start >= wanted.end || !visit(extent)? {
            break;
        }
    }
    Ok(())
}

/// Returns the first extent of a replica that ends after `offset`.
pub(super) fn extent_at(
    sql: &Connection,
    part: i64,
    offset: Offset,
) -> rusqlite::Result<Option<Extent>> {
    Ok(extents(sql, part, offset..Offset::MAX, 1)?.pop())
}

/// Returns where a replica's last extent ends.
pub(super) fn end_of(sql: &Connection, part: i64) -> rusqlite::Result<Option<Offset>> {
    sql.prepare_cached("SELECT * FROM extent WHERE part = ?1 ORDER BY end_offset DESC LIMIT 1")?
        .query_row([part], |row| Ok(Extent::read(row)?.end))
        .optional()
}

/// Returns up to `limit` extents in a segment, without those of deleted replicas, sorted by replica
/// and offset.
pub(super) fn extents_in(
    sql: &Connection,
    segment: i64,
    limit: usize,
) -> rusqlite::Result<Vec<(TopicPartition, Extent)>> {
    let mut statement =
        sql.prepare_cached("SELECT * FROM extent WHERE segment = ?1 ORDER BY part, end_offset")?;
    let with_partition = |row: &rusqlite::Row<'_>| {
        let extent = Extent::read(row)?;
        Ok(parts::saved(sql, extent.part)?.map(|(partition, _)| (partition, extent)))
    };
    statement
        .query_map([segment], with_partition)?
        .filter_map(Result::transpose)
        .take(limit)
        .collect()
}

pub(super) fn insert(sql: &Connection, extent: &Extent) -> rusqlite::Result<()> {
    let insert = "INSERT INTO extent VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9,
        checksum(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9))";
    sql.prepare_cached(insert)?.execute(params![
        extent.part,
        integer(extent.end),
        integer(extent.start),
        extent.segment,
        extent.first_row,
        integer(extent.bytes),
        extent.min_ts,
        extent.max_ts,
        extent.producer_ts,
    ])?;
    sql.prepare_cached("UPDATE segment SET live_bytes = live_bytes + ?2 WHERE id = ?1")?
        .execute([extent.segment, integer(extent.bytes)])?;
    Ok(())
}

pub(super) fn remove(sql: &Connection, extent: &Extent) -> rusqlite::Result<()> {
    sql.prepare_cached("DELETE FROM extent WHERE part = ?1 AND end_offset = ?2")?
        .execute([extent.part, integer(extent.end)])?;
    sql.prepare_cached(
        "UPDATE segment SET live_bytes = live_bytes - ?2, dead_since = coalesce(dead_since, unixepoch()) WHERE id = ?1",
    )?
    .execute([extent.segment, integer(extent.bytes)])?;
    Ok(())
}

/// Registers a new segment, and returns its number. Numbers are never reused.
pub(super) fn register(sql: &Connection) -> rusqlite::Result<i64> {
    sql.execute("INSERT INTO segment DEFAULT VALUES", [])?;
    Ok(sql.last_insert_rowid())
}

/// Updates a segment's sizes and storage keys in the catalog after batches were appended to the
/// segment. Call this after inserting the extents of those batches.
pub(super) fn record(sql: &Connection, usage: &Usage) -> rusqlite::Result<()> {
    sql.prepare_cached(
        "UPDATE segment SET file_bytes = ?2, bytes = ?3,
             dead_since = coalesce(dead_since, iif(live_bytes < ?3, unixepoch(), NULL)) WHERE id = ?1",
    )?
    .execute([usage.segment, integer(usage.file_bytes), integer(usage.bytes)])?;
    for seal in &usage.seals {
        sql.prepare_cached("INSERT OR IGNORE INTO segment_seal VALUES (?1, ?2)")?
            .execute([usage.segment, *seal])?;
    }
    Ok(())
}

pub(super) fn is_used(sql: &Connection, segment: i64) -> rusqlite::Result<bool> {
    sql.prepare_cached("SELECT EXISTS(SELECT 1 FROM extent WHERE segment = ?1)")?
        .query_row([segment], |row| row.get(0))
}

/// Checks that a segment's extents add up to its recorded `live_bytes`, and that each belongs to a
/// known replica.
pub(super) fn verify_live_bytes(sql: &Connection, segment: i64) -> rusqlite::Result<()> {
    let mut statement = sql.prepare_cached(
        "SELECT live_bytes = (SELECT total(bytes) FROM extent WHERE segment = ?1
             AND (part IN (SELECT id FROM part) OR part IN (SELECT part FROM dropped))) FROM segment WHERE id = ?1",
    )?;
    if !statement.query_row([segment], |row| row.get(0))? {
        return Err(corrupt(format!(
            "the extents of segment {segment} do not add up to its size"
        )));
    }
    Ok(())
}

pub(super) fn unregister(sql: &Connection, segment: i64) -> rusqlite::Result<()> {
    sql.prepare_cached("DELETE FROM segment WHERE id = ?1")?
        .execute([segment])?;
    sql.prepare_cached("DELETE FROM segment_seal WHERE segment = ?1")?
        .execute([segment])
        .map(drop)
}

/// A row of the table `segment`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) id: i64,
    pub(super) file_bytes: u64,
    /// The bytes of all batches in the file.
    pub(super) bytes: u64,
    /// The total size of the batches in the file that are still part of a replica's log. A batch is
    /// part of a log while an extent (a catalog entry for a range of batches) refers to it.
    pub(super) live_bytes: u64,
    /// For how many seconds the segment has held deleted batches.
    pub(super) dead_seconds: Option<i64>,
    /// Whether the segment has batches that are not encrypted with the current key.
    pub(super) has_stale_key: bool,
}

/// Lists the segments. `key` is the id of the current storage key.
pub(super) fn segments(sql: &Connection, key: Option<&str>) -> rusqlite::Result<Vec<Entry>> {
    let mut statement = sql.prepare_cached(
        "SELECT id, file_bytes, bytes, live_bytes, unixepoch() - dead_since, CASE WHEN ?1 IS NULL THEN 0 ELSE EXISTS(
             SELECT 1 FROM segment_seal s LEFT JOIN key k USING (seal) WHERE s.segment = segment.id AND k.key_id IS NOT ?1) END
         FROM segment",
    )?;
    let rows = statement.query_map([key], |row| {
        Ok(Entry {
            id: row.get(0)?,
            file_bytes: unsigned(row, 1)?,
            bytes: unsigned(row, 2)?,
            live_bytes: unsigned(row, 3)?,
            dead_seconds: row.get(4)?,
            has_stale_key: row.get(5)?,
        })
    })?;
    rows.collect()
}
