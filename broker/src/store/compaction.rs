//! How far logs are compacted.

use super::digest::rows_of;
use super::numbers::{integer, unsigned};
use pubsub_core::ids::Offset;
use pubsub_core::record::Batch;
use rusqlite::{Connection, params};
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

/// Reads how far a log is, and where its batches begin that are remembered for idempotent producers.
pub(super) fn clean(
    connection: &Connection,
    part: i64,
) -> rusqlite::Result<(Clean, BTreeSet<Offset>)> {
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
    let remembered = rows_of(connection, "producer_batch", part, |row| unsigned(row, 2))?;
    Ok((
        clean.pop().unwrap_or_default(),
        remembered.into_iter().collect(),
    ))
}
