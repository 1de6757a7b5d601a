//! On-disk storage of records and election state. Each broker has one volume of SQLite files, three
//! threads that write them, and a few readers. `docs/internals/storage.md` explains the
//! head, the segments and the catalog.
//!
//! [`open`] locks and opens the volume. Records are read and written through [`Store`], which any
//! task may hold. Election state is read and written through [`MetaStore`], which the control task
//! owns.
//!
//! If writing records or [`MetaStore::persist`] fails, the process exits. A failed sync is never
//! retried, because the state of the disk is unknown afterwards.

mod append;
mod catalog;
mod checkpoint;
mod committer;
mod compaction;
mod corruption;
mod digest;
mod direct;
mod downgrade;
mod error;
mod events;
mod head;
mod identity;
mod inspect;
mod job;
mod key_id;
mod key_index;
mod keys;
mod log;
mod lookup;
mod meta;
mod metadata;
mod migrate;
mod numbers;
mod opening;
mod parts;
mod producers;
mod quarantine;
mod queries;
mod queue;
mod reader;
mod receipts;
mod recover;
mod repair;
mod retention;
mod rewriter;
mod row;
#[cfg(test)]
pub(crate) mod samples;
mod scan;
mod schedule;
mod schema;
mod scrub;
mod seal;
mod search;
mod segment;
mod shared;
mod startup;
mod transaction;
mod transactions;
mod tuning;
mod volume;
mod writer;

pub(crate) use compaction::{Change, Clean, LogVersion, Settling};
pub use downgrade::{Release, downgrade};
pub(crate) use error::confirmed;
pub use error::{OpenError, StoreError};
pub use events::{EventLog, EventPage, StoredEvent};
pub use inspect::{Cell, Inspector, Verified};
pub use key_id::{KeyId, KeyIds};
pub(crate) use key_index::Kind as IndexKind;
pub(crate) use lookup::IndexError;
pub use meta::MetaStore;
pub(crate) use meta::peek_election_state;
pub use opening::open;
pub(crate) use quarantine::CorruptVolume;
pub(crate) use reader::Form;
pub(crate) use repair::{Copies, CorruptBatch};
pub(crate) use retention::{Expired, Kept, SLACK_FRACTION};
pub use seal::{InvalidKey, StorageKey};
pub(crate) use search::{SEARCH_TIME_MAX, Search};

use crate::setbacks::{self, Task};
use job::Job;
use key_index::KeyIndex;
use log::SealedWrite;
use pubsub_core::control::Hard;
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicId, TopicName, TopicPartition};
use pubsub_core::partition::{ReplicaView, ReplicaWrite, StoredReplica, WriteId};
use pubsub_core::record::Batch;
use reader::Readers;
use rewriter::{Replace, Request};
use row::{Header, Row};
use shared::Shared;
use startup::Threads;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use volume::Space;

/// The settings for opening a volume.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The data directory. It is created if it is missing.
    pub dir: PathBuf,
    /// The broker that the volume must belong to.
    pub broker_id: BrokerId,
    /// The key that encrypts new batches. If `None`, they are stored unencrypted.
    pub key: Option<StorageKey>,
    /// Previous keys, with which older batches may be encrypted.
    pub keys_old: Vec<StorageKey>,
    /// The number of free bytes below which [`Store::storage_full`] is true. If `None`, the
    /// threshold is 5 % of the file system or 256 MiB, whichever is larger.
    pub free_bytes_min: Option<u64>,
    /// Whether to shrink `pubsub.sqlite` and to rewrite every segment that holds deleted records.
    /// Segments are rewritten in the background.
    pub vacuum: bool,
}

/// An opened volume.
#[derive(Debug)]
pub struct Opened {
    /// The store of election state and cluster metadata.
    pub meta: MetaStore,
    /// The store of records.
    pub store: Store,
    /// The reader for this broker's stored events.
    pub events: EventLog,
    /// The stored election state. Its boot counter `boot` has already been incremented and synced
    /// for this startup. On a new volume, the state has a new storage id and is otherwise empty.
    pub hard: Hard,
    /// The replicas found on the volume.
    pub replicas: Vec<StoredReplica>,
}

/// Statistics of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct StoreStats {
    /// Bytes of `pubsub.sqlite` and the segments.
    pub file_bytes: u64,
    /// Bytes of the write-ahead log.
    pub wal_bytes: u64,
    /// Bytes available on the file system.
    pub free_bytes: u64,
    /// Free bytes below which new records are rejected.
    pub free_bytes_min: u64,
    /// Transactions committed since startup.
    pub commits: u64,
    /// Batches written since startup.
    pub batches: u64,
    /// Records written since startup.
    pub records: u64,
    /// Duration of the last transaction including its sync, in microseconds.
    pub last_commit_us: u64,
    /// The number of writes that are queued for the writer thread.
    pub waiting: u64,
}

/// The records of one volume. Cloning is cheap. The writer thread exits when the last clone is
/// dropped, or after [`Store::close`].
#[derive(Clone)]
pub struct Store {
    threads: Threads,
    readers: Readers,
    /// Limits concurrent background reads, so that at least one read connection always stays
    /// available for clients' reads.
    background: Arc<Semaphore>,
    shared: Arc<Shared>,
    space: Arc<Space>,
    key_index: Arc<KeyIndex>,
    key_history: Arc<KeyIndex>,
    searches: Arc<search::Searches>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("dir", &self.shared.segments.paths.dir)
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Encrypts a write's batches on the caller's thread, and queues the write. Waits only while
    /// the queue is full.
    ///
    /// The whole write is applied in one transaction and synced. Writes that are queued together
    /// share one sync. `done` is then called on a thread of the store, and must not block. Writes
    /// complete in order, except that a small write overtakes large ones that do not
    /// [block](pubsub_core::partition::Unfinished::blocks) it.
    ///
    /// If the write fails, `done` is dropped without being called, and [`Store::failed`] returns
    /// the cause.
    ///
    /// # Errors
    /// [`StoreError::Closed`]; nothing will be written.
    ///
    /// # Cancel safety
    /// If the future is dropped before it is ready, nothing was queued, and the write must not be
    /// acknowledged.
    pub async fn write(
        &self,
        id: WriteId,
        writes: Vec<ReplicaWrite>,
        done: impl FnOnce(WriteId) + Send + 'static,
    ) -> Result<(), StoreError> {
        self.key_history.note_writes(&writes);
        let writes = writes
            .into_iter()
            .map(|write| SealedWrite::new(write, &self.shared.sealer))
            .collect();
        let job = Job::Write {
            id,
            writes,
            done: Box::new(done),
        };
        self.threads
            .jobs
            .send(job)
            .await
            .map_err(|_| StoreError::Closed)
    }

    /// Updates the table `part`, which has one row per replica, to include each replica's newest
    /// batches. Code that reads that table from the database file then sees current values.
    pub(crate) async fn save_parts(&self) {
        // An error means that the store is closed. It can be ignored, because the store saves these
        // rows when it closes.
        let (done, saved) = oneshot::channel();
        let _ = self.threads.jobs.send(Job::Save(done)).await;
        let _ = saved.await;
    }

    /// Stores topic names, which the human-readable SQL views display. The update is queued like a
    /// write, and this method returns without waiting for it to be applied. Names that are already
    /// stored are not written again.
    ///
    /// # Errors
    /// Returns [`StoreError::Closed`] if the store has been closed.
    pub async fn name_topics(&self, names: Vec<(TopicId, TopicName)>) -> Result<(), StoreError> {
        self.threads
            .jobs
            .send(Job::NameTopics(names))
            .await
            .map_err(|_| StoreError::Closed)
    }

    /// Returns the whole batches that contain records of `[from, end)`, oldest first. The first
    /// batch may begin before `from` and the last may end after `end`, so the caller must trim
    /// them.
    ///
    /// The total size of the batches is at most `bytes_max`, except that the first batch is always
    /// returned. The result includes every write whose `done` callback has been called. It excludes
    /// records below the log start. If the read reaches a corrupt batch, it returns the batches
    /// before it, or an error if there are none.
    ///
    /// # Errors
    /// [`StoreError::UnknownPartition`], [`StoreError::Corrupt`], [`StoreError::Closed`], or an
    /// SQLite error. A failed read does not stop the store.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn read(
        &self,
        partition: TopicPartition,
        from: Offset,
        end: Offset,
        bytes_max: usize,
    ) -> Result<Vec<Batch>, StoreError> {
        self.read_as(partition, from, end, (bytes_max, Form::Stored))
            .await
    }

    /// Returns the size in bytes at which a segment is full.
    pub(crate) fn segment_bytes(&self) -> usize {
        usize::try_from(self.shared.tuning.segment_bytes).unwrap_or(usize::MAX)
    }

    /// Like [`Store::read`], but can uncompress the batches. `limits` holds an approximate size
    /// limit in bytes, and the `Form` in which to return the batches. The limit applies after
    /// conversion to that form.
    pub(crate) async fn read_as(
        &self,
        partition: TopicPartition,
        from: Offset,
        end: Offset,
        limits: (usize, Form),
    ) -> Result<Vec<Batch>, StoreError> {
        self.readers.read(partition, from..end, limits, None).await
    }

    /// Like [`Store::read_as`] with `Form::Plain`, but omits transaction markers and aborted
    /// records. The range `wanted` must end at or before the last stable offset of `view`.
    pub(crate) async fn read_visible(
        &self,
        partition: TopicPartition,
        view: &ReplicaView,
        wanted: Range<Offset>,
        bytes_max: usize,
    ) -> Result<Vec<Batch>, StoreError> {
        debug_assert!(
            wanted.end <= view.last_stable(),
            "transactions beyond it are undecided"
        );
        self.readers
            .read(
                partition,
                wanted,
                (bytes_max, Form::Plain),
                Some(view.clone()),
            )
            .await
    }

    /// Returns the set of batches that are known to be corrupt and have not been repaired yet. The
    /// set is held in memory, so querying it causes no disk access.
    pub(crate) fn corruption(&self) -> &corruption::Corruption {
        &self.shared.corruption
    }

    /// Waits for a permit for one background read. Background work is limited because it may issue
    /// far more reads than consumers do.
    pub(crate) async fn background_turn(&self) -> SemaphorePermit<'_> {
        self.background
            .acquire()
            .await
            .expect("the semaphore is never closed")
    }

    /// Returns the start offset of each leader epoch in a log, in ascending order.
    ///
    /// # Errors
    /// Fails if the store is closed or the data cannot be read, as [`Store::read`] does.
    pub(crate) async fn epochs(
        &self,
        partition: TopicPartition,
    ) -> Result<Vec<(LeaderEpoch, Offset)>, StoreError> {
        let part = self
            .shared
            .part(partition)
            .ok_or(StoreError::UnknownPartition { partition })?;
        self.read_tracked(move |sql| parts::epochs(sql, part.id))
            .await
    }

    /// Runs a read on the writer's database connection, between two commits. The read connections
    /// cannot be used, because only the writer's connection tracks the digests that are needed to
    /// verify each replica's rows.
    async fn read_tracked<T: Send + 'static>(
        &self,
        read: impl FnOnce(&rusqlite::Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        // The permit limits how many threads can block while waiting for the writer's connection.
        // An error from the closure would count as a failure of the writer, so wrap the result of
        // `read` in `Ok`.
        let _turn = self.background_turn().await;
        let turns = Arc::clone(&self.threads.turns);
        self.readers
            .with(move |_, _| Ok(turns.with(|committer| Ok(read(&committer.connection)))??))
            .await
    }

    /// Returns a log's compaction progress. Also returns the base offsets of the batches that the
    /// log remembers for deduplicating idempotent producers' retries.
    ///
    /// # Errors
    /// Fails if the store is closed or the data cannot be read, as [`Store::read`] does.
    pub(crate) async fn clean(
        &self,
        partition: TopicPartition,
    ) -> Result<(Clean, BTreeSet<Offset>), StoreError> {
        let Some(part) = self.shared.part(partition) else {
            return Ok(Default::default());
        };
        if part.is_unsaved {
            self.save_parts().await;
        }
        self.read_tracked(move |sql| compaction::clean(sql, part.id))
            .await
    }

    /// Returns the offset below which a log is compacted. Unlike [`Store::compacted_ends`], it does
    /// not wait for the writer, which verifies the row. So it must not decide what is deleted.
    ///
    /// # Errors
    /// Fails like [`Store::clean`].
    pub(crate) async fn compacted_end(
        &self,
        partition: TopicPartition,
    ) -> Result<Offset, StoreError> {
        let read = self
            .readers
            .with(move |shared, sql| match shared.part(partition) {
                Some(part) => Ok(compaction::unverified_end(sql, part.id)?),
                None => Ok(0),
            });
        read.await
    }

    /// Returns the offset below which each of these logs is compacted or deleted.
    ///
    /// # Errors
    /// Fails like [`Store::clean`].
    pub(crate) async fn compacted_ends(
        &self,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<(TopicPartition, Offset)>, StoreError> {
        let shared = Arc::clone(&self.shared);
        self.read_tracked(move |sql| {
            let mut ends = Vec::new();
            for partition in partitions {
                if let Some(part) = shared.part(partition) {
                    let clean = compaction::saved(sql, part.id)?.unwrap_or_default();
                    ends.push((partition, clean.end.max(part.log_start)));
                }
            }
            Ok(ends)
        })
        .await
    }

    /// Returns the first offset that a read can return, or 0 if there is no such log.
    pub(crate) fn log_start(&self, partition: TopicPartition) -> Offset {
        self.shared.part(partition).map_or(0, |part| part.log_start)
    }

    pub(crate) fn version(&self, partition: TopicPartition) -> LogVersion {
        self.shared.version(partition)
    }

    /// Replaces batches below the high watermark with their compacted versions. Returns false if
    /// the log has another version, or any of the old batches has been deleted or changed.
    ///
    /// # Errors
    /// Returns [`StoreError::Closed`] if the store has been closed.
    pub(crate) async fn compact(
        &self,
        log: LogVersion,
        high_watermark: Offset,
        changes: Vec<Change>,
        clean: Option<Clean>,
    ) -> Result<bool, StoreError> {
        let row = |batch| Row::new(log.partition, &batch, &self.shared.sealer);
        let changes = changes
            .into_iter()
            .map(|Change { old, new }| (Header::of(&old), new.map(row)))
            .collect();
        let (done, applied) = oneshot::channel();
        let request = Request::Replace(Replace {
            log,
            high_watermark,
            changes,
            clean,
            passed: None,
            done,
        });
        let write = async {
            self.request(request).await?;
            applied.await.map_err(|_| StoreError::Closed)
        };
        setbacks::step(Task::Rewrites, write, || Ok(false)).await
    }

    /// Stops tracking the transactions below `end`. A round of compaction that was based on `view`
    /// must have rewritten all their records. Returns false if nothing could be written.
    ///
    /// # Errors
    /// Returns [`StoreError::Closed`] if the store has been closed.
    pub(crate) async fn forget_transactions(
        &self,
        log: LogVersion,
        view: &ReplicaView,
        end: Offset,
    ) -> Result<bool, StoreError> {
        let passed = transactions::Passed {
            end,
            records_end: view.visible_end(),
        };
        let (done, applied) = oneshot::channel();
        self.request(Request::Replace(Replace {
            log,
            high_watermark: view.high_watermark,
            changes: Vec::new(),
            clean: None,
            passed: Some(passed),
            done,
        }))
        .await?;
        applied.await.map_err(|_| StoreError::Closed)
    }

    async fn request(&self, request: Request) -> Result<(), StoreError> {
        self.threads
            .requests
            .send(request)
            .await
            .map_err(|_| StoreError::Closed)?;
        self.threads.rewriter.unpark();
        Ok(())
    }

    /// Scans a log from its start for records that exceed the size or age limit in `kept`.
    ///
    /// # Errors
    /// Fails if the store is closed or the data cannot be read, as [`Store::read`] does.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub(crate) async fn expired(
        &self,
        partition: TopicPartition,
        kept: Kept,
    ) -> Result<Expired, StoreError> {
        match retention::expired_in_head(&self.shared, partition, kept) {
            Some(found) => Ok(found),
            None => {
                self.readers
                    .with(move |shared, sql| retention::expired(shared, sql, partition, kept))
                    .await
            }
        }
    }

    /// Returns the size of each replica, in bytes.
    pub(crate) fn sizes(&self) -> BTreeMap<TopicPartition, u64> {
        self.shared
            .logs()
            .iter()
            .map(|(partition, log)| (*partition, log.bytes()))
            .collect()
    }

    /// Returns the number of stored bytes that are encrypted with each storage key, by key id. The
    /// result is empty if no key is configured.
    ///
    /// # Errors
    /// Fails if the store is closed or the data cannot be read, as [`Store::read`] does.
    pub(crate) async fn bytes_by_key(&self) -> Result<BTreeMap<String, u64>, StoreError> {
        match self.shared.sealer.has_keys() {
            true => self.readers.with(keys::bytes_by_key).await,
            false => Ok(BTreeMap::new()),
        }
    }

    /// Returns whether new batches are encrypted.
    pub fn is_sealing(&self) -> bool {
        self.shared.sealer.is_sealing()
    }

    /// Returns the bytes available on the volume's file system. The value is at most 250 ms old.
    pub fn free_bytes(&self) -> u64 {
        self.space.free_bytes()
    }

    /// Returns the size of the volume's file system.
    pub(crate) fn volume_bytes(&self) -> u64 {
        self.space.total_bytes()
    }

    /// Returns whether publishes must be rejected because the disk is almost full. The store itself
    /// still applies writes as long as any space remains, because deleting records also requires
    /// writing to disk.
    pub fn storage_full(&self) -> bool {
        self.space.is_full()
    }

    /// Returns whether the head (the staging area for recently written batches) is full and cannot
    /// be flushed to segments. This can happen, for example, if the process has run out of file
    /// descriptors.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.space.is_backlogged.load(Ordering::Relaxed)
    }

    /// Returns whether there is enough disk space left to write group state, which is allowed even
    /// while [`Store::storage_full`] is true.
    pub(crate) fn has_reserve(&self) -> bool {
        self.space.has_reserve()
    }

    /// Returns the size of the stored batches that were read since startup, from segments or the
    /// head.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.shared.counts.read_bytes.load(Ordering::Relaxed)
    }

    /// Returns the store's statistics: file sizes, free disk space and write counters.
    pub fn stats(&self) -> StoreStats {
        let length = |path: &PathBuf| std::fs::metadata(path).map_or(0, |found| found.len());
        let paths = &self.shared.segments.paths;
        let counts = &self.shared.counts;
        StoreStats {
            file_bytes: length(&paths.records) + counts.segment_bytes.load(Ordering::Relaxed),
            wal_bytes: length(&paths.records_wal),
            free_bytes: self.free_bytes(),
            free_bytes_min: self.space.free_bytes_min(),
            commits: counts.commits.load(Ordering::Relaxed),
            batches: counts.batches.load(Ordering::Relaxed),
            records: counts.records.load(Ordering::Relaxed),
            last_commit_us: counts.last_commit_us.load(Ordering::Relaxed),
            waiting: u64::try_from(self.threads.jobs.max_capacity() - self.threads.jobs.capacity())
                .unwrap_or(u64::MAX),
        }
    }

    /// Waits until the writer thread has exited, and returns the cause. After [`Store::close`], the
    /// cause is [`StoreError::Closed`]. Any other cause means that the process must stop
    /// immediately, without acknowledging any more writes.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn failed(&self) -> Arc<StoreError> {
        let mut ended = self.threads.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(error) => error
                .clone()
                .unwrap_or_else(|| Arc::new(StoreError::Closed)),
            Err(_) => Arc::new(StoreError::Panicked),
        }
    }

    /// Completes the queued writes, then closes the files. Later calls on any clone return
    /// [`StoreError::Closed`].
    ///
    /// # Errors
    /// Returns the writer thread's error if the thread exited because of a failure. Returns a
    /// timeout error if it has not exited within `timeout`.
    pub async fn close(&self, timeout: Duration) -> Result<(), Arc<StoreError>> {
        self.readers.close();
        // An error means that the writer has already exited.
        let _ = self.threads.jobs.send(Job::Close).await;
        match tokio::time::timeout(timeout, self.failed()).await {
            Ok(error) if matches!(*error, StoreError::Closed) => Ok(()),
            Ok(error) => Err(error),
            Err(_) => Err(Arc::new(StoreError::Timeout)),
        }
    }
}

#[cfg(test)]
mod tests;
