//! The write connection of `pubsub.sqlite`. A change to the stored records takes effect only when
//! it is committed on this connection. The writer, the segment writer and the rewriter take turns
//! using it.

use super::append::Appender;
use super::checkpoint::{self, LogKeeper};
use super::error::StoreError;
use super::head::{DeadRow, Head, HeadRow, table_of};
use super::parts::Log;
use super::recover::Found;
use super::shared::Shared;
use super::transaction::{Change, Transaction};
use super::tuning::SyncTime;
use super::volume::Space;
use pubsub_core::ids::TopicPartition;
use rusqlite::{Connection, TransactionBehavior};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The number of commits between two measurements of the free pages in `pubsub.sqlite`, which
/// SQLite can reuse without growing the file.
const REUSABLE_EVERY: u64 = 64;

pub(super) struct Committer {
    pub(super) connection: Connection,
    keeper: LogKeeper,
    shared: Arc<Shared>,
    space: Arc<Space>,
    pub(super) head: Head,
    /// The id to assign to the next new replica. It is higher than the replica id of every batch in
    /// the head and the catalog.
    next_part: i64,
    /// Rows in the head that no longer belong to any replica's log.
    pub(super) dead: Vec<DeadRow>,
    /// The replicas whose row in the table `part` may be out of date.
    pub(super) unsaved: BTreeSet<TopicPartition>,
    /// The replicas whose log start has advanced. The catalog may still have extents (entries that
    /// locate batches in a segment) for the deleted records of these replicas.
    pub(super) trimmed: BTreeSet<TopicPartition>,
    /// When the head was last flushed.
    pub(super) flushed: Option<Instant>,
    sync_time: SyncTime,
    commits: u64,
}

impl Committer {
    pub(super) fn new(
        connection: Connection,
        shared: Arc<Shared>,
        space: Arc<Space>,
        found: Found,
    ) -> Self {
        let Found {
            head,
            next_part,
            dead,
            unsaved,
            trimmed,
            ..
        } = found;
        Self {
            connection,
            keeper: LogKeeper::of_records(),
            shared,
            space,
            head,
            next_part,
            dead,
            unsaved,
            trimmed,
            flushed: None,
            sync_time: SyncTime::default(),
            commits: 0,
        }
    }

    /// Runs and syncs a transaction, and then makes its changes visible to readers. After an error,
    /// the in-memory state is unchanged.
    pub(super) fn transact<T>(
        &mut self,
        work: impl FnOnce(&mut Transaction<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let shared = Arc::clone(&self.shared);
        shared.corruption.check_catalog()?;

        let changes_before = self.connection.total_changes();
        let sql = self
            .connection
            .transaction_with_behavior(TransactionBehavior::Immediate)?;

        let logs = shared.logs();
        let mut transaction = Transaction::new(&sql, &shared, &logs, self.head, self.next_part);
        let result = work(&mut transaction)?;
        let has_written = sql.total_changes() != changes_before;
        let changes = transaction.finish(has_written)?;

        // Release the read lock on the logs, which `apply_changes` locks for writing.
        let Transaction {
            head,
            next_part,
            truncates,
            ..
        } = transaction;
        drop(transaction);
        drop(logs);

        let started = Instant::now();
        // SQLite skips the sync if the transaction changed nothing.
        let is_synced = sql.total_changes() != changes_before;

        // If this transaction truncates a log, increment `truncations` both before and after the
        // commit. The counter is therefore odd while the file and the in-memory logs may disagree.
        // Readers check the counter to detect a truncation that overlapped their read.
        let truncations = &shared.truncations;
        debug_assert!(
            truncations.load(Ordering::SeqCst).is_multiple_of(2),
            "the truncation counter is even between commits"
        );
        truncations.fetch_add(truncates.into(), Ordering::SeqCst);
        let committed = sql.commit();
        if committed.is_ok() {
            if is_synced {
                self.sync_time.record(started, started.elapsed());
            }
            self.replace_head(head);
            debug_assert!(
                next_part >= self.next_part,
                "the ids of logs are never reused"
            );
            self.next_part = next_part;
            self.apply_changes(changes);
        }
        truncations.fetch_add(truncates.into(), Ordering::SeqCst);

        committed?;
        Ok(result)
    }

    /// Runs a transaction and rolls it back. The ids that it gave to new logs stay reserved, so that
    /// it can be repeated with the same ids.
    pub(super) fn rehearse<T>(
        &mut self,
        work: impl FnOnce(&mut Transaction<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.shared.corruption.check_catalog()?;
        let sql = self
            .connection
            .transaction_with_behavior(TransactionBehavior::Immediate)?;

        let logs = self.shared.logs();
        let mut transaction =
            Transaction::new(&sql, &self.shared, &logs, self.head, self.next_part);
        let result = work(&mut transaction)?;
        self.next_part = transaction.next_part;

        drop(transaction);
        sql.rollback()?;
        Ok(result)
    }

    /// Replaces the in-memory state of the head with the state that was just committed.
    fn replace_head(&mut self, head: Head) {
        debug_assert!(
            head.next_id >= self.head.next_id,
            "the ids of head rows are never reused"
        );

        // If this commit emptied the head's inactive table after a flush, the obsolete rows in that
        // table are already deleted. Remove them from the list of rows to delete.
        if self.head.has_frozen() && !head.has_frozen() {
            self.dead.retain(|row| table_of(row.id) == head.active);
        }

        let added_bytes = head.total_bytes().saturating_sub(self.head.total_bytes());
        self.keeper.count(added_bytes);
        self.head = head;
    }

    /// Applies committed changes to the logs in memory, where readers see them. If a partition's
    /// change is `None`, its log is deleted.
    fn apply_changes(&mut self, changes: Vec<(TopicPartition, Option<Change>)>) {
        let mut logs = self.shared.logs_mut();

        for (partition, change) in changes {
            // If a log was deleted or reset, its old id is no longer in use. Add all head rows of
            // the old log to the list of rows to delete.
            let new_id = change.as_ref().map(|change| change.part.id);
            if let Some(old) = logs.get(&partition)
                && Some(old.part.id) != new_id
            {
                self.dead
                    .extend(old.rows.iter().map(|stored| stored.dead()));
                logs.remove(&partition);
            }
            let Some(Change { part, skip, added }) = change else {
                continue;
            };

            let log: &mut Log = logs.entry(partition).or_default();
            for removed in log.rows.drain(..skip) {
                log.head_bytes -= removed.row.bytes;
            }
            log.head_bytes += added.iter().map(|stored| stored.row.bytes).sum::<u64>();
            log.rows.extend(added);

            let is_trimmed = |first: &mut Arc<HeadRow>| first.row.header.end() <= part.log_start;
            while let Some(trimmed) = log.rows.pop_front_if(is_trimmed) {
                log.head_bytes -= trimmed.row.bytes;
                self.dead.push(trimmed.dead());
            }
            if log.rows.capacity() > 4 * log.rows.len() + 64 {
                log.rows.shrink_to(2 * log.rows.len());
            }

            // Note the replica if the catalog may now have extents (ranges of batches in a segment)
            // below the log start. That can happen when the log start advances. It can also happen
            // when the replica gets its first extents, because a flush may copy batches that were
            // already trimmed from the head.
            let has_start_moved = part.log_start > log.part.log_start;
            let had_no_extents = log.part.bytes == 0;
            if part.bytes > 0 && (has_start_moved || had_no_extents) {
                self.trimmed.insert(partition);
            }
            if part.is_unsaved {
                self.unsaved.insert(partition);
            }
            log.part = part;
            debug_assert!(
                !log.rows.is_empty() || log.head_bytes == 0,
                "a log's head size counts only its head rows"
            );
            debug_assert!(
                log.rows
                    .back()
                    .is_none_or(|last| last.row.header.end() <= part.log_end),
                "no head row lies beyond the log end"
            );
        }
    }

    /// Keeps the write-ahead log short. Must be called after each transaction, but only after the
    /// transaction's outcome has been reported to its callers.
    pub(super) fn after_commit(&mut self) -> Result<(), StoreError> {
        self.keeper.after_commit(&self.connection)?;
        if self.space.is_full() {
            checkpoint::grow_file(&self.connection, &self.shared.segments.paths.records)?;
        }

        self.commits += 1;
        if self.commits % REUSABLE_EVERY == 1 {
            self.measure_reusable()
        } else {
            Ok(())
        }
    }

    pub(super) fn measure_reusable(&self) -> Result<(), StoreError> {
        let sql = "SELECT freelist_count * page_size FROM pragma_freelist_count, pragma_page_size";
        let bytes: i64 = self
            .connection
            .prepare_cached(sql)?
            .query_row([], |row| row.get(0))?;
        self.space.set_reusable(u64::try_from(bytes).unwrap_or(0));
        Ok(())
    }

    /// Lets the write-ahead log reuse its disk space, or else gives it that of the ballast file.
    /// Returns whether either was possible.
    pub(super) fn free_log_space(&self) -> Result<bool, StoreError> {
        Ok(checkpoint::restart_log(&self.connection)?
            || super::volume::drop_ballast(&self.shared.segments.paths))
    }

    /// Runs a final checkpoint, so that the file is complete without its write-ahead log.
    pub(super) fn finish(self) -> Result<(), StoreError> {
        checkpoint::finish_with_reserve(&self.connection, &self.shared.segments.paths.records)?;
        Ok(())
    }
}

/// Shares the `Committer` between the store's threads, using a fair lock. Also holds the state
/// that they access without that lock.
pub(super) struct Turns {
    /// The committer. It is `None` after a fatal error or after `stop`, so that nothing more is
    /// committed.
    committer: Mutex<Option<Committer>>,
    /// The open segments for large writes, which bypass the head. A thread that needs both locks
    /// must take this one first.
    pub(super) direct: Mutex<Appender>,
    /// A copy of `Committer::sync_time`, in microseconds.
    sync_us: AtomicU64,
    /// The combined size in bytes of the head's two tables. One table receives new batches while
    /// the other is flushed to segments.
    pub(super) head_bytes: AtomicU64,
    /// Whether the head cannot be flushed now, in which case waiting for a flush is pointless.
    pub(super) is_flush_blocked: AtomicBool,
    pub(super) is_stopping: AtomicBool,
}

impl Turns {
    pub(super) fn new(committer: Committer) -> Self {
        let head_bytes = AtomicU64::new(committer.head.total_bytes());
        Self {
            committer: Mutex::new(Some(committer)),
            direct: Mutex::default(),
            sync_us: AtomicU64::new(0),
            head_bytes,
            is_flush_blocked: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// Runs `work` with the committer. Blocks the thread until the committer is available.
    ///
    /// # Errors
    /// Returns the error of `work`. Unless that error [is transient](StoreError::is_passing), all
    /// later calls fail with [`StoreError::Closed`].
    pub(super) fn with<T>(
        &self,
        work: impl FnOnce(&mut Committer) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut slot = self.committer.blocking_lock();

        // Take the committer out of the mutex, and put it back only if it is still usable. If
        // `work` panics, the mutex then stays empty, which prevents further commits.
        let mut committer = slot.take().ok_or(StoreError::Closed)?;
        let result = work(&mut committer);

        let is_usable = result.as_ref().err().is_none_or(StoreError::is_passing);
        if is_usable {
            self.head_bytes
                .store(committer.head.total_bytes(), Ordering::Relaxed);
            let sync_time = committer.sync_time.estimate();
            let sync_us = u64::try_from(sync_time.as_micros()).unwrap_or(u64::MAX);
            self.sync_us.store(sync_us, Ordering::Relaxed);
            *slot = Some(committer);
        }
        result
    }

    /// Returns an estimate of how long a disk sync takes.
    pub(super) fn sync_time(&self) -> Duration {
        Duration::from_micros(self.sync_us.load(Ordering::Relaxed))
    }

    /// Runs a transaction for background work.
    pub(super) fn transact<T>(
        &self,
        work: impl FnOnce(&mut Transaction<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.with(|committer| {
            let result = committer.transact(work)?;
            committer.after_commit()?;
            Ok(result)
        })
    }

    /// Prevents all further commits, and returns the committer.
    pub(super) fn stop(&self) -> Option<Committer> {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.committer.blocking_lock().take()
    }
}
