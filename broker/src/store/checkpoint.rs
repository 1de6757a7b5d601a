//! Checkpointing a write-ahead log, and keeping it short.
//!
//! SQLite can checkpoint automatically after a commit, but it ignores errors and retries later.
//! That is unsafe, because a successful sync proves nothing about the data of an earlier failed
//! sync. The writer of a file therefore runs its checkpoints itself, and must exit the process
//! after any error from this module.

use super::error::is_full;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode};
use std::time::{Duration, Instant};

/// How long a checkpoint waits for readers. Readers in this process finish a page in milliseconds.
/// Another program may hold its snapshot for minutes, and publishers must not wait for it.
const READERS_WAIT: Duration = Duration::from_millis(100);
/// How long all other operations wait for other programs' locks.
const BUSY_WAIT: Duration = Duration::from_secs(5);

/// Bytes of new records that trigger an early checkpoint, before the log reaches `move_at` pages.
/// This keeps each checkpoint short. All publishers wait while a checkpoint writes, so one busy
/// topic would otherwise raise the tail latency of the other topics.
const EARLY_BYTES: u64 = 256 << 10;
/// Minimum time between a checkpoint and the next early one. It bounds the cost of their syncs.
const EARLY_PAUSE: Duration = Duration::from_millis(200);

/// Keeps the write-ahead log of one file short.
#[derive(Debug)]
pub(super) struct LogKeeper {
    /// Once the log has this many pages, each commit is followed by a checkpoint that does not wait
    /// for readers.
    move_at: i64,
    /// Once the log has this many pages, a checkpoint waits for readers. SQLite restarts a log only
    /// when no reader is using it, which may never happen if readers overlap.
    reset_at: i64,
    /// A higher threshold that replaces `reset_at` while a long-running reader blocks the restart.
    waits_until: i64,
    /// Bytes of records that were added since the last checkpoint.
    added: u64,
    checkpointed: Option<Instant>,
}

impl LogKeeper {
    /// The thresholds for `pubsub.sqlite`: 8 and 16 MiB. The log may exceed them by one
    /// transaction.
    pub(super) const fn of_records() -> Self {
        Self {
            move_at: 1_000,
            reset_at: 2_000,
            waits_until: 0,
            added: 0,
            checkpointed: None,
        }
    }

    /// The thresholds for `meta.sqlite`. They are low, so that the file grows early, while there is
    /// still disk space. Its log can then be restarted even on a full disk.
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
        self.added >= EARLY_BYTES
            && self
                .checkpointed
                .is_none_or(|then| now >= then + EARLY_PAUSE)
    }

    /// Must be called after every commit.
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

/// Sets whether SQLite leaves the log untouched when the connection is closed. Otherwise SQLite
/// checkpoints and deletes the log on close, even after a failed sync.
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
        // Not fatal: a lack of space is detected before anything is synced, and the log keeps its
        // contents.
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
}
