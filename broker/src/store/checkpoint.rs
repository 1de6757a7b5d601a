//! Bringing a write-ahead log into its file, and keeping it short.
//!
//! SQLite would do the first by itself after a commit, but it drops the error and tries again: a sync that passes after one that
//! failed says nothing of what the first was to sync. So whoever writes a file also brings its log in, and must end the
//! process after any error from here.

use super::error::is_full;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode};
use std::time::{Duration, Instant};

/// How long readers are waited for. Those of this process are done with a page in milliseconds; another program's may hold
/// its view for minutes, and publishers must not wait for it.
const READERS_WAIT: Duration = Duration::from_millis(100);
/// How long other programs' locks are waited for else.
const BUSY_WAIT: Duration = Duration::from_secs(5);

/// New records from which on a checkpoint starts before the log is long. All publishers wait while it writes them, so one busy
/// topic would otherwise raise the tail latency of the others.
const EARLY_BYTES: u64 = 256 << 10;
/// Shortest time from one checkpoint to an early one, which bounds the cost of their syncs.
const EARLY_PAUSE: Duration = Duration::from_millis(200);

/// Keeps the log of one file short.
#[derive(Debug)]
pub(super) struct LogKeeper {
    /// Pages from which on the log is brought into the file after each commit, as far as readers allow.
    move_at: i64,
    /// Pages from which on readers are waited for. SQLite begins a log anew only when nobody reads what is in it, which with
    /// readers that overlap may never be.
    reset_at: i64,
    /// The same, while somebody reads for long.
    waits_until: i64,
    /// Bytes of records that were added since the last checkpoint.
    added: u64,
    checkpointed: Option<Instant>,
}

impl LogKeeper {
    /// Of `pubsub.sqlite`: 8 and 16 MiB, to which one transaction may come.
    pub(super) const fn of_records() -> Self {
        Self {
            move_at: 1_000,
            reset_at: 2_000,
            waits_until: 0,
            added: 0,
            checkpointed: None,
        }
    }

    /// Of `meta.sqlite`. It grows early, while there is room: on a full disk its log can then be begun anew.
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

    /// To be called after every commit.
    ///
    /// # Errors
    /// SQLite's own; the process must end. A full disk and busy readers are none: the log keeps everything until later.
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
        (self.added, self.checkpointed) = (0, Some(Instant::now()));
        Ok(())
    }
}

/// Brings the whole log into the file, so that the next commit writes it from its start again. Returns whether that was possible.
///
/// # Errors
/// As [`LogKeeper::after_commit`].
pub(super) fn restart_log(connection: &Connection) -> rusqlite::Result<bool> {
    whole(connection, "RESTART")
}

/// Brings the whole log into the file and lets the log go when the connection is closed. Returns whether that was possible; if
/// not, the next start finds everything in the log.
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

/// Says whether SQLite leaves the log alone when the connection is closed. Otherwise it brings it in then, also after a failed
/// sync, and deletes it.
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
    /// Nothing stood in the way.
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
        // Room is looked for before anything is synced, and what the log holds is not given up.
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
