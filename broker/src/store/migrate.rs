//! Migrates a volume from the older schemas, which have no segment files. The old `pubsub.sqlite`
//! becomes a segment, so no records are copied and almost no extra disk space is needed.
//!
//! A new `pubsub.sqlite` is first built under a temporary name. The old file is then renamed to
//! become a segment, and the new file is renamed to `pubsub.sqlite`. A crash before the first
//! rename leaves the old file unchanged. After a crash between the two renames, the next startup
//! performs the second rename.

use super::catalog::PLAINTEXT;
use super::error::OpenError;
use super::schema::MIGRATED;
use super::volume::{Paths, io, remove, suffixed, sync_directory};
use super::{checkpoint, schema};
use rusqlite::Connection;
use std::path::{Path, PathBuf};

/// The SQL that fills the new `pubsub.sqlite` from the old file.
///
/// In the old file, a batch's id is `(replica id << 40) + base offset`. The old table `part` may
/// not reflect a replica's newest batches, so log ends and sizes are also derived from the table
/// `batch`.
const COPY: &str = "
INSERT INTO volume(one, storage_id, boot) SELECT one, storage_id, boot FROM old.volume;
INSERT INTO epoch SELECT * FROM old.epoch;
INSERT INTO producer_batch SELECT * FROM old.producer_batch;
INSERT INTO compaction SELECT * FROM old.compaction;
INSERT INTO topic_name SELECT * FROM old.topic_name;
INSERT INTO key SELECT * FROM old.key;
INSERT INTO extent SELECT id, last & 1099511627775, first & 1099511627775, {segment}, first, max(bytes, 1),
        -9223372036854775807, 9223372036854775807, 9223372036854775807
    FROM (SELECT p.id,
        (SELECT min(id) FROM old.batch WHERE id >= p.id << 40 AND id < (p.id + 1) << 40) AS first,
        (SELECT id + count FROM old.batch WHERE id >= p.id << 40 AND id < (p.id + 1) << 40 ORDER BY id DESC LIMIT 1) AS last,
        p.bytes + (SELECT coalesce(sum(length(data)), 0) FROM old.batch
            WHERE id >= (p.id << 40 | p.log_end) AND id < (p.id + 1) << 40) AS bytes
        FROM old.part p)
    WHERE first IS NOT NULL;
INSERT INTO part SELECT p.id, topic_id, no, leader_epoch, log_start, max(log_end, coalesce(end_offset, 0)), hw, coalesce(e.bytes, 0)
    FROM old.part p LEFT JOIN extent e ON e.part = p.id;
INSERT INTO segment(id, file_bytes, bytes, live_bytes)
    VALUES ({segment}, {file_bytes}, {file_bytes}, (SELECT coalesce(sum(bytes), 0) FROM extent));
INSERT INTO segment_seal SELECT {segment}, seal FROM key UNION SELECT {segment}, {plaintext};
";

fn next_path(paths: &Paths) -> PathBuf {
    suffixed(&paths.records, ".next")
}

/// Finishes a migration that was interrupted between its renames.
pub(super) fn resume(paths: &Paths) -> Result<(), OpenError> {
    if !paths.records.exists() && next_path(paths).exists() && paths.segment(MIGRATED).exists() {
        rename(&next_path(paths), &paths.records, paths)?;
    }
    Ok(())
}

/// Migrates the file that `old` has open, and returns a connection to the new file.
///
/// # Errors
/// An SQLite or operating system error, including when another program has the file open. No record
/// is lost.
pub(super) fn to_segments(paths: &Paths, old: Connection) -> Result<Connection, OpenError> {
    let next = next_path(paths);
    let segment = paths.segment(MIGRATED);
    paths.require_empty(paths.segment_files()?)?;
    close_without_log(old).map_err(|source| match source.sqlite_error_code() {
        Some(rusqlite::ErrorCode::DatabaseBusy) => io("migrate", &paths.records)(
            std::io::Error::other("another program has the file open, or the disk is full"),
        ),
        _ => OpenError::sqlite(&paths.records, source),
    })?;
    // Remove temporary files left by an interrupted migration, or by a vacuum that an earlier
    // release ran.
    remove(
        &paths.records,
        &[
            ".next",
            ".next-wal",
            ".next-shm",
            ".next-journal",
            ".new",
            ".new-journal",
        ],
    )?;
    let file_bytes = std::fs::metadata(&paths.records)
        .map_err(io("look at", &paths.records))?
        .len();
    let new = schema::open_writer(&next, &schema::RECORDS_WITHOUT_CHECKSUMS)?;
    fill(&new, &paths.records, file_bytes)
        .and_then(|()| close_without_log(new))
        .map_err(|source| OpenError::sqlite(&next, source))?;
    sync_directory(&paths.dir).map_err(io("sync", &paths.dir))?;
    rename(&paths.records, &segment, paths)?;
    rename(&next, &paths.records, paths)?;
    tracing::info!(file = %segment.display(), "the records file became a segment, which is rewritten in the background");
    schema::open_writer(&paths.records, &schema::RECORDS)
}

fn fill(new: &Connection, old: &Path, file_bytes: u64) -> rusqlite::Result<()> {
    use std::os::unix::ffi::OsStrExt;
    new.execute(
        "ATTACH CAST(?1 AS TEXT) AS old",
        [old.as_os_str().as_bytes()],
    )?;
    let copy = COPY
        .replace("{segment}", &MIGRATED.to_string())
        .replace("{plaintext}", &PLAINTEXT.to_string())
        .replace("{file_bytes}", &file_bytes.to_string());
    new.execute_batch(&format!("BEGIN; {copy} COMMIT; DETACH old;"))
}

/// Checkpoints the write-ahead log, switches to a rollback journal and closes the connection, so
/// that the file can be renamed.
pub(super) fn close_without_log(connection: Connection) -> rusqlite::Result<()> {
    let busy = || {
        rusqlite::Error::SqliteFailure(rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_BUSY), None)
    };
    if !checkpoint::finish(&connection)? {
        return Err(busy());
    }
    connection.execute_batch("PRAGMA synchronous=EXTRA")?;
    let mode: String = connection.query_one("PRAGMA journal_mode=DELETE", [], |row| row.get(0))?;
    if mode != "delete" {
        return Err(busy());
    }
    connection.close().map_err(|(_, error)| error)
}

fn rename(from: &Path, to: &Path, paths: &Paths) -> Result<(), OpenError> {
    std::fs::rename(from, to).map_err(io("rename", from))?;
    [&paths.segments, &paths.dir]
        .into_iter()
        .try_for_each(|dir| sync_directory(dir).map_err(io("sync", dir)))
}
