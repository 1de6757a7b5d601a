//! Checkpoints an SQLite write-ahead log, so that the log stays short.
//!
//! SQLite can checkpoint automatically after a commit, but it then ignores errors and retries
//! later. That is unsafe, because data may have been lost in a failed sync even if a later sync
//! succeeds. The code that writes a file therefore runs its checkpoints explicitly, and must exit
//! the process after any error from this module.

use super::error::is_full;
use super::volume::suffixed;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, ffi};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a checkpoint waits for readers. The wait can be short, because readers in this process
/// finish a read within milliseconds. Another program may keep a read transaction open for minutes,
/// and publishers must not be blocked for that long.
const READERS_WAIT: Duration = Duration::from_millis(100);
/// How long SQLite operations other than checkpoints wait for a lock that another program holds.
const BUSY_WAIT: Duration = Duration::from_secs(5);

/// After this many bytes of new records, a checkpoint runs early, even though the write-ahead log
/// has not reached `LogKeeper::move_at` pages.
///
/// Early checkpoints keep each checkpoint short. All publishers wait while a checkpoint writes, so
/// long checkpoints caused by one busy topic would raise the tail latency of all topics.
const EARLY_BYTES: u64 = 256 << 10;
/// The minimum time between any checkpoint and the next early checkpoint (see `EARLY_BYTES`). Each
/// checkpoint syncs to disk, so this pause limits the time spent on those syncs.
const EARLY_PAUSE: Duration = Duration::from_millis(200);
/// After this many bytes of new records, an early checkpoint does not wait for `EARLY_PAUSE`. It would
/// otherwise have to write so much that it stalls publishers for tens of milliseconds.
const PACE_BYTES: u64 = 2 << 20;

/// The disk space that a closed file keeps for its write-ahead log, in bytes.
const RESERVED_BYTES: u64 = 512 << 10;

/// Keeps the write-ahead log of one file short.
#[derive(Debug)]
pub(super) struct LogKeeper {
    /// Once the log has this many pages, each commit is followed by a checkpoint that does not wait
    /// for readers.
    move_at: i64,
    /// Once the write-ahead log has this many pages, a checkpoint waits for readers to finish, so
    /// that the log can be restarted from its beginning. SQLite restarts the log only when no
    /// reader is using it. Without the wait, overlapping reads could prevent the restart
    /// indefinitely.
    reset_at: i64,
    /// The number of pages at which to retry restarting the write-ahead log, after a long-running
    /// reader has prevented a restart. It overrides `reset_at`, and is 0 if no retry is pending.
    waits_until: i64,
    /// Bytes of records that were added since the last checkpoint.
    added: u64,
    checkpointed: Option<Instant>,
}

impl LogKeeper {
    /// Creates the `LogKeeper` for `pubsub.sqlite`. With that file's pages of 8 KiB, `move_at` is
    /// about 8 MiB and `reset_at` is about 16 MiB. The write-ahead log may exceed these thresholds
    /// by the size of one transaction.
    pub(super) const fn of_records() -> Self {
        Self {
            move_at: 1_000,
            reset_at: 2_000,
            waits_until: 0,
            added: 0,
            checkpointed: None,
        }
    }

    /// The thresholds for `meta.sqlite`. They are low, so that checkpoints move new pages into the
    /// database file early, while there is still disk space. A later checkpoint then need not grow
    /// the file, so the write-ahead log can be restarted even on a full disk.
    pub(super) const fn of_promises() -> Self {
        Self {
            move_at: 100,
            reset_at: 400,
            waits_until: 0,
            added: 0,
            checkpointed: None,
        }
    }

    /// Counts bytes of records that a commit has added.
    pub(super) fn count(&mut self, bytes: u64) {
        self.added += bytes;
    }

    fn is_due_early(&self, now: Instant) -> bool {
        let has_paused = self
            .checkpointed
            .is_none_or(|then| now >= then + EARLY_PAUSE);
        self.added >= if has_paused { EARLY_BYTES } else { PACE_BYTES }
    }

    /// Checkpoints the write-ahead log if a checkpoint is due. Must be called after every commit.
    ///
    /// # Errors
    /// An SQLite error, after which the process must exit. A full disk and busy readers are not
    /// errors: the log keeps its contents until a later checkpoint.
    pub(super) fn after_commit(&mut self, connection: &Connection) -> rusqlite::Result<()> {
        let pages = checkpoint(connection, "NOOP")?.pages;
        if pages < self.move_at {
            self.waits_until = 0;
            if !self.is_due_early(Instant::now()) {
                return Ok(());
            }
        }
        if pages < self.reset_at.max(self.waits_until) {
            checkpoint(connection, "PASSIVE")?;
        } else if !restart_log(connection)? {
            self.waits_until = pages + self.reset_at;
            tracing::warn!(
                pages,
                "the write-ahead log is growing, because the disk is full or another program is reading the file"
            );
        }
        self.added = 0;
        self.checkpointed = Some(Instant::now());
        Ok(())
    }
}

/// Runs a checkpoint if that makes the database file at `path` grow. Once the disk is full, it
/// would fail, and the log could not be restarted.
///
/// # Errors
/// As [`LogKeeper::after_commit`].
pub(super) fn grow_file(connection: &Connection, path: &Path) -> rusqlite::Result<()> {
    let sql = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
    let bytes: i64 = connection
        .prepare_cached(sql)?
        .query_row([], |row| row.get(0))?;
    if path
        .metadata()
        .is_ok_and(|file| file.len() < bytes.unsigned_abs())
    {
        checkpoint(connection, "PASSIVE")?;
    }
    Ok(())
}

/// Checkpoints the whole log, so that the next commit writes from the start of the log again.
/// Returns whether that was possible.
///
/// # Errors
/// As [`LogKeeper::after_commit`].
pub(super) fn restart_log(connection: &Connection) -> rusqlite::Result<bool> {
    whole(connection, "RESTART")
}

/// Checkpoints the whole log, and lets SQLite delete it when the connection is closed. Returns
/// whether that was possible. If not, the next startup recovers everything from the log.
///
/// # Errors
/// As [`LogKeeper::after_commit`].
pub(super) fn finish(connection: &Connection) -> rusqlite::Result<bool> {
    let whole = whole(connection, "TRUNCATE")?;
    if whole {
        keep_log_on_close(connection, false)?;
    }
    Ok(whole)
}

/// Like [`finish`], but keeps the log's index and some disk space for the log, so that the next
/// startup needs no free space. `path` is the database file.
///
/// # Errors
/// As [`LogKeeper::after_commit`].
pub(super) fn finish_with_reserve(connection: &Connection, path: &Path) -> rusqlite::Result<()> {
    if !whole(connection, "TRUNCATE")? {
        return Ok(());
    }

    // Without the sync, a power loss could bring back only the log's first commits, and SQLite
    // would apply them to the newer file.
    let opened = File::options().write(true).open(suffixed(path, "-wal"));
    let log = opened
        .and_then(|log| log.sync_all().map(|()| log))
        .map_err(|error| {
            let code = ffi::Error::new(ffi::SQLITE_IOERR_FSYNC);
            rusqlite::Error::SqliteFailure(code, Some(format!("sync the write-ahead log: {error}")))
        })?;

    // SQLite takes a log without a valid header as empty, and overwrites it. Small writes keep as
    // much as fits on a full disk.
    let zeros = [0; 8 << 10];
    let mut starts = (0..RESERVED_BYTES).step_by(zeros.len());
    if let Err(error) = starts.try_for_each(|start| log.write_all_at(&zeros, start)) {
        tracing::warn!(%error, file = %path.display(), "too little disk space was reserved for the next start");
    }
    Ok(())
}

/// Sets whether SQLite leaves the write-ahead log untouched when the connection is closed. If
/// `keep` is false, SQLite checkpoints and deletes the log on close. It does so even after a failed
/// sync, when a checkpoint is unsafe.
pub(super) fn keep_log_on_close(connection: &Connection, keep: bool) -> rusqlite::Result<()> {
    connection
        .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, keep)
        .map(drop)
}

fn whole(connection: &Connection, mode: &str) -> rusqlite::Result<bool> {
    connection.busy_timeout(READERS_WAIT)?;
    let log = checkpoint(connection, mode)?;
    connection.busy_timeout(BUSY_WAIT)?;
    Ok(log.done)
}

struct Log {
    pages: i64,
    /// Whether the checkpoint ran without being blocked.
    done: bool,
}

fn checkpoint(connection: &Connection, mode: &str) -> rusqlite::Result<Log> {
    let mut statement = connection.prepare_cached(&format!("PRAGMA wal_checkpoint({mode})"))?;
    let found = statement.query_row([], |row| {
        Ok(Log {
            pages: row.get(1)?,
            done: row.get::<_, i64>(0)? == 0,
        })
    });
    match found {
        // These errors are not fatal. SQLite detects a full disk or a lock before it syncs
        // anything, and the write-ahead log keeps its contents for a later checkpoint.
        Err(error)
            if is_full(&error) || error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) =>
        {
            Ok(Log {
                pages: 0,
                done: false,
            })
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn enough_new_records_start_a_checkpoint_early_but_not_twice_in_a_row() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file.sqlite");
        let connection = Connection::open(&path).unwrap();
        connection
            .execute_batch("PRAGMA journal_mode=WAL; CREATE TABLE t (b)")
            .unwrap();
        let mut keeper = LogKeeper::of_records();
        for is_checkpointed in [false, true] {
            connection
                .execute(
                    &format!("INSERT INTO t VALUES (zeroblob({}))", EARLY_BYTES / 2),
                    [],
                )
                .unwrap();
            keeper.count(EARLY_BYTES / 2);
            keeper.after_commit(&connection).unwrap();
            assert_eq!(
                path.metadata().unwrap().len() > EARLY_BYTES / 2,
                is_checkpointed
            );
        }
        let then = keeper.checkpointed.unwrap();
        assert!(!keeper.is_due_early(then + EARLY_PAUSE));
        keeper.count(EARLY_BYTES);
        assert_eq!(
            [then, then + EARLY_PAUSE].map(|now| keeper.is_due_early(now)),
            [false, true]
        );
    }

    #[test]
    fn many_new_records_start_a_checkpoint_without_a_pause() {
        let now = Instant::now();
        let mut keeper = LogKeeper {
            checkpointed: Some(now),
            ..LogKeeper::of_records()
        };

        keeper.count(PACE_BYTES - 1);
        assert!(!keeper.is_due_early(now));
        keeper.count(1);
        assert!(keeper.is_due_early(now));
    }
}
