//! How far logs are compacted.

use super::numbers::{integer, unsigned};
use super::parts::part_id;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::record::Batch;
use rusqlite::{Connection, OptionalExtension, params};
use std::collections::BTreeSet;

/// How far a log is compacted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clean {
    /// Below it every key is there once.
    pub(crate) end: Offset,
    /// Records that are left there.
    pub(crate) records: u64,
    /// Deletions that stay until everybody has seen them; `None` if there are none.
    pub(crate) settling: Option<Settling>,
}

/// Deletions of keys that have no older record any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Settling {
    /// They lie below it.
    pub(crate) end: Offset,
    /// Since when that is so, ms since 1970.
    pub(crate) since_ms: i64,
}

/// A batch that goes, and what takes its place, if anything does.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) old: Batch,
    pub(crate) new: Option<Batch>,
}

pub(super) fn save(connection: &Connection, part: i64, clean: &Clean) -> rusqlite::Result<()> {
    connection.prepare_cached("INSERT OR REPLACE INTO compaction VALUES (?1, ?2, ?3, ?4, ?5)")?.execute(
        params![
            part,
            integer(clean.end),
            integer(clean.records),
            clean.settling.map(|settling| integer(settling.end)),
            clean.settling.map(|settling| settling.since_ms),
        ],
    )?;
    Ok(())
}

/// Reads how far a log is, and where its batches begin that are remembered for idempotent producers.
pub(super) fn clean(
    connection: &Connection,
    partition: TopicPartition,
) -> rusqlite::Result<(Clean, BTreeSet<Offset>)> {
    let Some(part) = part_id(connection, partition)? else { return Ok(Default::default()) };
    let number = |value: i64| u64::try_from(value).unwrap_or(0);
    let clean = connection
        .prepare_cached(
            "SELECT clean_end, records, settling_end, settling_since FROM compaction WHERE part = ?1",
        )?
        .query_row([part], |row| {
            let settling: (Option<i64>, Option<i64>) = (row.get(2)?, row.get(3)?);
            Ok(Clean {
                end: number(row.get(0)?),
                records: number(row.get(1)?),
                settling: (settling.0.zip(settling.1))
                    .map(|(end, since_ms)| Settling { end: number(end), since_ms }),
            })
        })
        .optional()?;
    let mut remembered =
        connection.prepare_cached("SELECT DISTINCT base_offset FROM producer_batch WHERE part = ?1")?;
    let remembered = remembered.query_map([part], |row| unsigned(row, 0))?;
    Ok((clean.unwrap_or_default(), remembered.collect::<rusqlite::Result<_>>()?))
}
