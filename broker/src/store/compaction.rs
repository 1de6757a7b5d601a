//! The compaction progress of logs.

use super::digest::rows_of;
use super::numbers::{integer, unsigned};
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::record::Batch;
use rusqlite::{Connection, params};
use std::collections::BTreeSet;

/// Identifies a log until it starts over or a repair copies it. Both can bring back records that
/// compaction has passed, so a compaction that began before must not continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogVersion {
    pub(crate) partition: TopicPartition,
    pub(super) part: Option<i64>,
    pub(super) copied_pieces: u64,
}

/// The compaction progress of one log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clean {
    /// Below this offset, each key occurs at most once.
    pub(crate) end: Offset,
    /// The number of records that remain below `end`.
    pub(crate) records: u64,
    /// Tombstones that are retained so that all readers can see them; `None` if there are none.
    pub(crate) settling: Option<Settling>,
}

/// The tombstones that compaction retains for a while, so that readers can see them. The older
/// records with the same keys are already removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Settling {
    /// The tombstones are below this offset.
    pub(crate) end: Offset,
    /// When compaction finished removing the older records with these tombstones' keys, in
    /// milliseconds since the Unix epoch.
    pub(crate) since_ms: i64,
}

/// A batch to remove, and its replacement, if any.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) old: Batch,
    pub(crate) new: Option<Batch>,
}

pub(super) fn save(connection: &Connection, part: i64, clean: &Clean) -> rusqlite::Result<()> {
    connection
        .prepare_cached("INSERT OR REPLACE INTO compaction VALUES (?1, ?2, ?3, ?4, ?5)")?
        .execute(params![
            part,
            integer(clean.end),
            integer(clean.records),
            clean.settling.map(|settling| integer(settling.end)),
            clean.settling.map(|settling| settling.since_ms),
        ])?;
    Ok(())
}

pub(super) fn delete(connection: &Connection, part: i64) -> rusqlite::Result<()> {
    connection
        .prepare_cached("DELETE FROM compaction WHERE part = ?1")?
        .execute([part])
        .map(drop)
}

/// Reads a log's compaction progress. Also returns the base offsets of the batches that the log
/// tracks in order to detect retries by idempotent producers.
pub(super) fn clean(
    connection: &Connection,
    part: i64,
) -> rusqlite::Result<(Clean, BTreeSet<Offset>)> {
    let clean = saved(connection, part)?.unwrap_or_default();
    let remembered = rows_of(connection, "producer_batch", part, |row| unsigned(row, 2))?;
    Ok((clean, remembered.into_iter().collect()))
}

pub(super) fn unverified_end(connection: &Connection, part: i64) -> rusqlite::Result<Offset> {
    let mut select = connection.prepare_cached("SELECT * FROM compaction WHERE part = ?1")?;
    let mut rows = select.query([part])?;
    rows.next()?.map_or(Ok(0), |row| unsigned(row, 1))
}

/// Reads a log's compaction progress, if any is stored.
pub(super) fn saved(connection: &Connection, part: i64) -> rusqlite::Result<Option<Clean>> {
    let mut clean = rows_of(connection, "compaction", part, |row| {
        let settling = match row.get(4)? {
            Some(since_ms) => Some(Settling {
                end: unsigned(row, 3)?,
                since_ms,
            }),
            None => None,
        };
        Ok(Clean {
            end: unsigned(row, 1)?,
            records: unsigned(row, 2)?,
            settling,
        })
    })?;
    Ok(clean.pop())
}
