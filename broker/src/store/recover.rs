//! Loading the on-disk state at startup, and checking that it is intact. Segments are not read;
//! their batches are checked when they are served.

use super::error::{OpenError, StoreError, corrupt, is_corruption};
use super::head::{DeadRow, Head};
use super::numbers::integer;
use super::parts::{self, Log, Logs, epochs};
use super::row::Row;
use super::schema::checksums::RECORDS_TABLES;
use super::seal::{Sealer, StorageKey};
use super::segment::Segments;
use super::shared::Shared;
use super::tuning::Tuning;
use super::volume::{Paths, io, sync_directory};
use super::{catalog, digest, schema};
use pubsub_core::ids::{Offset, StorageId, TopicPartition};
use pubsub_core::partition::StoredReplica;
use rusqlite::Connection;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use uuid::Uuid;

/// The state that startup reads from disk to initialize the `Committer`. Except for `digest`, each
/// field is documented at the `Committer` field of the same name.
#[derive(Default)]
pub(super) struct Found {
    pub(super) head: Head,
    /// The digest (XOR of all row hashes) that the last commit stored for the tables other than the
    /// head. Startup recomputes the digest and compares it with this value.
    pub(super) digest: i64,
    pub(super) next_part: i64,
    pub(super) dead: Vec<DeadRow>,
    pub(super) unsaved: BTreeSet<TopicPartition>,
    pub(super) trimmed: BTreeSet<TopicPartition>,
}

/// Reads the replicas and the head, and verifies everything in `pubsub.sqlite` except the data of
/// batches. `visit` is called with each batch in the head, and may drop its data.
///
/// # Errors
/// [`StoreError::Misfit`] if a replica's stored log is inconsistent, for example because it has a
/// gap. Other corruption and failed reads are returned as SQLite errors.
pub(super) fn load_verified(
    sql: &Connection,
    visit: impl FnMut(TopicPartition, &mut Row),
) -> Result<(Logs, Found), StoreError> {
    let sql = sql.unchecked_transaction()?;
    digest::verify_pages(&sql)?;
    // The table `volume` has a constraint that its key column `one` equals 1. Check that
    // explicitly, because SQLite's integrity check ignores the constraint on a read-only
    // connection.
    if sql.query_row(
        "SELECT EXISTS(SELECT 1 FROM volume WHERE one != 1)",
        [],
        |row| row.get(0),
    )? {
        return Err(corrupt("the table volume has a wrong key").into());
    }
    let (logs, found) = load(&sql, visit)?;

    // Check each log and segment before the digest, because a digest mismatch does not show where
    // the corruption is. These checks also find corruption from before the file had checksums.
    for (partition, log) in &logs {
        check_log(&sql, *partition, log)?;
    }
    for entry in catalog::segments(&sql, None)? {
        catalog::verify_live_bytes(&sql, entry.id)?;
    }

    if schema::has_checksums(&sql)? {
        digest::verify(digest::compute(&sql, RECORDS_TABLES)?, found.digest)?;
    }
    Ok((logs, found))
}

fn load(
    sql: &rusqlite::Transaction<'_>,
    mut visit: impl FnMut(TopicPartition, &mut Row),
) -> rusqlite::Result<(Logs, Found)> {
    let mut logs = parts::load(sql)?;
    let mut found = Found::default();
    let mut last_part: i64 = sql.query_row(
        "SELECT max(coalesce((SELECT max(id) FROM part), 0), coalesce((SELECT max(part) FROM dropped), 0))",
        [],
        |row| row.get(0),
    )?;
    let mut by_id: HashMap<_, _> = logs
        .iter_mut()
        .map(|(at, log)| (log.part.id, (*at, log)))
        .collect();
    (found.head, found.digest) = Head::load(sql, |part, mut stored| {
        last_part = last_part.max(part);
        match by_id
            .get_mut(&part)
            .filter(|(_, log)| stored.row.header.end() > log.part.log_start)
        {
            Some((partition, log)) => {
                visit(*partition, &mut stored.row);
                log.head_bytes += stored.row.bytes;
                log.part.log_end = log.part.log_end.max(stored.row.header.end());
                log.rows.push_back(Arc::new(stored));
            }
            None => found.dead.push(stored.dead()),
        }
    })?;
    found.next_part = last_part.saturating_add(1);
    for (partition, log) in &mut logs {
        log.rows
            .make_contiguous()
            .sort_unstable_by_key(|stored| stored.row.header.base);
        log.part.is_unsaved = log.part.log_end > log.part.saved_end;
        found
            .unsaved
            .extend(log.part.is_unsaved.then_some(*partition));
        found
            .trimmed
            .extend((log.part.bytes > 0 && log.part.log_start > 0).then_some(*partition));
    }
    Ok((logs, found))
}

/// Loads a volume's logs, segment locations and encryption keys without starting a broker. This is
/// enough to read the records, for example to inspect or downgrade the volume.
pub(super) fn for_reading(
    paths: Paths,
    sql: &Connection,
    keys: &[StorageKey],
) -> rusqlite::Result<Shared> {
    let storage_id = sql.query_row("SELECT storage_id FROM volume", [], |row| row.get(0))?;
    let segments = Segments::new(paths, StorageId(Uuid::from_bytes(storage_id)));
    let (logs, _) = load(&sql.unchecked_transaction()?, |_, _| {})?;
    let (sealer, _) = Sealer::load(sql, keys.iter())?;
    Ok(Shared::new(
        sealer,
        segments,
        Tuning::from_environment(),
        logs,
    ))
}

/// Returns the stored state of all replicas.
pub(super) fn replicas(shared: &Shared, sql: &Connection) -> rusqlite::Result<Vec<StoredReplica>> {
    let sql = sql.unchecked_transaction()?;
    let mut receipts = super::receipts::stored(&sql, &shared.sealer)?;
    let replica = |(&partition, log): (&TopicPartition, &Log)| {
        Ok(StoredReplica {
            verified: log.part.verified,
            partition,
            leader_epoch: log.part.leader_epoch,
            log_start: log.part.log_start,
            log_end: log.part.log_end,
            high_watermark: log.part.high_watermark,
            epochs: epochs(&sql, log.part.id)?,
            producers: log.unsaved_producers().stored(&sql, log.part.id)?,
            transactions: super::transactions::stored(&sql, log.part.id)?,
            receipts: receipts.remove(&partition).unwrap_or_default(),
        })
    };
    shared.logs().iter().map(replica).collect()
}

/// Checks that a log's extents and head batches cover all offsets from the log start to the log end
/// without a gap. An extent is a run of consecutive batches in one segment. Also checks that the
/// extents' sizes add up to the total that is stored for the replica.
fn check_log(sql: &Connection, partition: TopicPartition, log: &Log) -> Result<(), StoreError> {
    let misfit = |detail: String| Err(StoreError::Misfit { partition, detail });
    let log_start = log.part.log_start;
    let log_end = log.part.log_end;

    let extents = catalog::extents(sql, log.part.id, 0..Offset::MAX, usize::MAX)?;
    let bytes = extents
        .iter()
        .map(|extent| extent.bytes)
        .fold(0, u64::saturating_add);
    if bytes != log.part.bytes {
        return misfit(format!(
            "its extents have {bytes} bytes, but its row says {}",
            log.part.bytes
        ));
    }

    let in_segments = extents
        .iter()
        .map(|extent| extent.start..extent.end)
        .filter(|range| range.end > log_start);
    let in_head = log
        .rows
        .iter()
        .map(|stored| stored.row.header.base..stored.row.header.end());
    let mut end = log_start;
    for range in in_segments.chain(in_head) {
        if range.start.max(log_start) != end {
            return misfit(format!(
                "a batch begins at {}, but one should hold offset {end}",
                range.start
            ));
        }
        end = range.end;
    }
    if end != log_end {
        return misfit(format!(
            "its last batch ends at {end}, the log should end at {log_end}"
        ));
    }
    Ok(())
}

/// Checks that the segment files match the catalog, and rolls back interrupted appends. Deletes no
/// segment. A segment that is missing, too short or corrupt is marked as suspect, so that its
/// batches can be repaired later.
///
/// # Errors
/// [`OpenError::OtherTimes`] if there is a segment file that the catalog does not list.
pub(super) fn check_segments(
    shared: &Shared,
    sql: &Connection,
    head: &Head,
) -> Result<(), OpenError> {
    let segments = &shared.segments;
    let paths = &shared.segments.paths;
    let failed = |source| OpenError::sqlite(&paths.records, source);
    let mut files = paths.segment_files()?;
    for entry in catalog::segments(sql, None).map_err(failed)? {
        let path = paths.segment(entry.id);
        let is_listed = files.remove(&entry.id);
        if entry.live_bytes == 0 {
            continue;
        }

        let mut is_corrupt = false;
        if is_listed && paths.segment_journal(entry.id).exists() {
            match segments.with(entry.id, schema::finish_segment) {
                Err(error) if is_corruption(&error) => is_corrupt = true,
                other => other.map_err(|source| OpenError::sqlite(&path, source))?,
            }
            // Sync the directory to make the deletion of the rollback journal durable. Otherwise
            // the journal could reappear after a power loss. SQLite would then roll the segment
            // back, and the file size that is recorded below could be wrong.
            sync_directory(&paths.segments).map_err(io("sync", &paths.segments))?;
        }
        let length = std::fs::metadata(&path).map_or(0, |found| found.len());
        if is_corrupt || length < entry.file_bytes {
            tracing::error!(file = %path.display(), length, written = entry.file_bytes, "a segment is missing, too short or corrupt");
            shared.suspect_segment(sql, entry.id).map_err(failed)?;
        }
        if length > entry.file_bytes {
            // An append was synced to the segment but never committed to the catalog, so record the
            // actual file size. If the disk is full, the next startup records it instead.
            let note = "UPDATE segment SET file_bytes = ?2, dead_since = coalesce(dead_since, unixepoch()) WHERE id = ?1";
            match head.commit(sql, |sql| sql.execute(note, [entry.id, integer(length)])) {
                Err(error) if !super::error::is_full(&error) => return Err(failed(error)),
                _ => {}
            }
        }
    }
    paths.require_empty(files)
}
