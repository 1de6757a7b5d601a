//! The write connection of `pubsub.sqlite`, which is the only commit point. The writer and the
//! rewriter take turns with it.

use super::append::Appender;
use super::checkpoint::{self, LogKeeper};
use super::error::StoreError;
use super::head::{DeadRow, Head, HeadRow, table_of};
use super::parts::Log;
use super::recover::Found;
use super::shared::Shared;
use super::transaction::{Change, Transaction};
use super::volume::Space;
use pubsub_core::ids::TopicPartition;
use rusqlite::{Connection, TransactionBehavior};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// Number of commits between two measurements of the reusable pages.
const REUSABLE_EVERY: u64 = 64;

pub(super) struct Committer {
    /// Segments for commits that bypass the head.
    pub(super) direct: Appender,
    pub(super) connection: Connection,
    keeper: LogKeeper,
    shared: Arc<Shared>,
    space: Arc<Space>,
    pub(super) head: Head,
    /// No batch in the head or the catalog belongs to a replica with this number or a higher one.
    next_part: i64,
    /// Rows in the head that no longer belong to any replica's log.
    pub(super) dead: Vec<DeadRow>,
    /// Replicas whose stored row may be out of date.
    pub(super) unsaved: BTreeSet<TopicPartition>,
    /// Replicas that may have extents below their log start.
    pub(super) trimmed: BTreeSet<TopicPartition>,
    /// When the head was last flushed.
    pub(super) flushed: Option<Instant>,
    /// The duration of the fastest recent commit, which is mostly its sync.
    pub(super) sync_time: Duration,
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
            direct: Appender::default(),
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
            sync_time: Duration::ZERO,
            commits: 0,
        }
    }

    /// Runs and syncs a transaction, and then makes its changes visible to readers. After an error,
    /// the in-memory state is unchanged.
    pub(super) fn transact<T>(
        &mut self,
        work: impl FnOnce(&mut Transaction<'_>, &mut Appender) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let shared = Arc::clone(&self.shared);
        shared.corruption.check_catalog()?;
        let changes_before = self.connection.total_changes();
        let sql = self
            .connection
            .transaction_with_behavior(TransactionBehavior::Immediate)?;
        let logs = shared.logs();
        let mut transaction = Transaction::new(&sql, &shared, &logs, self.head, self.next_part);
        let result = work(&mut transaction, &mut self.direct)?;
        let changes = transaction.finish(sql.total_changes() != changes_before)?;
        let Transaction {
            head,
            next_part,
            truncates,
            ..
        } = transaction;
        drop(transaction);
        drop(logs);
        let (began, is_synced) = (Instant::now(), sql.total_changes() != changes_before);
        shared
            .truncations
            .fetch_add(truncates.into(), Ordering::SeqCst);
        let committed = sql.commit();
        if committed.is_ok() {
            if is_synced {
                let slower = self.sync_time + self.sync_time / 64 + Duration::from_micros(1);
                self.sync_time = began.elapsed().min(slower);
            }
            if self.head.has_frozen() && !head.has_frozen() {
                self.dead.retain(|row| table_of(row.id) == head.active);
            }
            self.keeper.count(
                head.bytes
                    .iter()
                    .sum::<u64>()
                    .saturating_sub(self.head.bytes.iter().sum()),
            );
            (self.head, self.next_part) = (head, next_part);
            self.settle(changes);
        }
        shared
            .truncations
            .fetch_add(truncates.into(), Ordering::SeqCst);
        committed?;
        Ok(result)
    }

    fn settle(&mut self, changes: Vec<(TopicPartition, Option<Change>)>) {
        let mut logs = self.shared.logs_mut();
        let dead = |stored: &Arc<HeadRow>| stored.dead();
        for (partition, change) in changes {
            let id = change.as_ref().map(|change| change.part.id);
            if let Some(old) = logs.get(&partition).filter(|old| Some(old.part.id) != id) {
                self.dead.extend(old.rows.iter().map(dead));
                logs.remove(&partition);
            }
            let Some(Change { part, skip, added }) = change else {
                continue;
            };
            let log: &mut Log = logs.entry(partition).or_default();
            log.head_bytes -= log
                .rows
                .drain(..skip)
                .map(|stored| stored.row.bytes)
                .sum::<u64>();
            log.head_bytes += added.iter().map(|stored| stored.row.bytes).sum::<u64>();
            log.rows.extend(added);
            while let Some(first) = log
                .rows
                .pop_front_if(|first| first.row.header.end() <= part.log_start)
            {
                log.head_bytes -= first.row.bytes;
                self.dead.push(dead(&first));
            }
            if log.rows.capacity() > 4 * log.rows.len() + 64 {
                log.rows.shrink_to(2 * log.rows.len());
            }
            // New extents may begin with batches that were trimmed while they were in the head.
            if part.bytes > 0 && (part.log_start > log.part.log_start || log.part.bytes == 0) {
                self.trimmed.insert(partition);
            }
            if part.is_unsaved {
                self.unsaved.insert(partition);
            }
            log.part = part;
        }
    }

    /// Keeps the write-ahead log short. Must be called after each transaction, but only after the
    /// transaction's outcome has been reported to its callers.
    pub(super) fn after_commit(&mut self) -> Result<(), StoreError> {
        self.keeper.after_commit(&self.connection)?;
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

    /// Runs a final checkpoint, so that the file is complete without its write-ahead log.
    pub(super) fn finish(self) -> Result<(), StoreError> {
        checkpoint::finish(&self.connection)?;
        Ok(())
    }
}

/// The committer behind a fair lock, plus the state that the writer and the rewriter share without
/// the lock.
pub(super) struct Turns {
    /// `None` after a failure, so that nothing more is committed.
    committer: Mutex<Option<Committer>>,
    /// The combined size of both head tables.
    pub(super) head_bytes: AtomicU64,
    /// Whether the head cannot be flushed now, in which case waiting for a flush is pointless.
    pub(super) is_flush_blocked: AtomicBool,
    pub(super) is_stopping: AtomicBool,
}

impl Turns {
    pub(super) fn new(committer: Committer) -> Self {
        let head_bytes = AtomicU64::new(committer.head.bytes.iter().sum());
        let (is_flush_blocked, is_stopping) = Default::default();
        Self {
            committer: Mutex::new(Some(committer)),
            head_bytes,
            is_flush_blocked,
            is_stopping,
        }
    }

    /// Runs `work` with the committer. Blocks.
    ///
    /// # Errors
    /// Unless the error [is transient](StoreError::is_passing), all later calls fail with
    /// [`StoreError::Closed`].
    pub(super) fn with<T>(
        &self,
        work: impl FnOnce(&mut Committer) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut slot = self.committer.blocking_lock();
        // Take the committer out of the slot, so that a panic also prevents further commits.
        let mut committer = slot.take().ok_or(StoreError::Closed)?;
        let result = work(&mut committer);
        if result.as_ref().err().is_none_or(StoreError::is_passing) {
            self.head_bytes
                .store(committer.head.bytes.iter().sum(), Ordering::Relaxed);
            *slot = Some(committer);
        }
        result
    }

    /// Runs a transaction for background work.
    pub(super) fn transact<T>(
        &self,
        work: impl FnOnce(&mut Transaction<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.with(|committer| {
            let result = committer.transact(|transaction, _| work(transaction))?;
            committer.after_commit().map(|()| result)
        })
    }

    /// Prevents all further commits, and returns the committer.
    pub(super) fn stop(&self) -> Option<Committer> {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.committer.blocking_lock().take()
    }
}
