//! Records and promises on disk: one volume per broker, SQLite files, one writer thread, one rewriter thread, a few
//! readers. `docs/internals/storage.md` explains the head, the segments and the catalog.
//!
//! [`open`] takes the volume. Records go through [`Store`], which any task may hold; promises through [`MetaStore`], which
//! the control task owns. An error of a write or of [`MetaStore::persist`] ends the process: a failed sync is never retried,
//! because nobody knows afterwards what is on disk.

mod append;
mod catalog;
mod checkpoint;
mod committer;
mod compaction;
mod corruption;
mod digest;
mod downgrade;
mod error;
mod events;
mod head;
mod identity;
mod inspect;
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
mod reader;
mod receipts;
mod recover;
mod repair;
mod retention;
mod rewriter;
mod row;
mod scan;
mod schema;
mod scrub;
mod seal;
mod segment;
mod shared;
mod startup;
mod transaction;
mod transactions;
mod tuning;
mod volume;
mod writer;

pub(crate) use compaction::{Change, Clean, Settling};
pub use downgrade::{Release, downgrade};
pub use error::{OpenError, StoreError};
pub use events::{EventLog, EventPage, StoredEvent};
pub use inspect::{Cell, Inspector, Verified};
pub use key_id::{KeyId, KeyIds};
pub(crate) use lookup::IndexError;
pub use meta::MetaStore;
pub use opening::open;
pub(crate) use quarantine::CorruptVolume;
pub(crate) use reader::Form;
pub(crate) use repair::CorruptBatch;
pub(crate) use retention::{Expired, Kept, SLACK_FRACTION};
pub use seal::{InvalidKey, StorageKey};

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
use writer::Job;

/// What a volume is opened with.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The data directory; made if it is missing.
    pub dir: PathBuf,
    /// Whose volume it must be.
    pub broker_id: BrokerId,
    /// Seals every batch written from now on; `None`: they are stored as they are.
    pub key: Option<StorageKey>,
    /// Keys that older batches may be sealed with.
    pub keys_old: Vec<StorageKey>,
    /// [`Store::storage_full`] below this many free bytes; `None`: below 5 % of the file system or 256 MiB.
    pub free_bytes_min: Option<u64>,
    /// Shrinks `pubsub.sqlite`, and rewrites every segment that holds deleted records in the background.
    pub vacuum: bool,
}

/// An opened volume.
#[derive(Debug)]
pub struct Opened {
    /// Promises.
    pub meta: MetaStore,
    /// Records.
    pub store: Store,
    /// Recent events.
    pub events: EventLog,
    /// The promises as found, `boot` raised and synced. On a new volume: a new storage id, everything else empty.
    pub hard: Hard,
    /// The replicas as found.
    pub replicas: Vec<StoredReplica>,
}

/// What the store tells of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct StoreStats {
    /// Bytes of `pubsub.sqlite` and the segments.
    pub file_bytes: u64,
    /// Bytes of the write-ahead log.
    pub wal_bytes: u64,
    /// Bytes that other files may take on the file system.
    pub free_bytes: u64,
    /// Free bytes below which new records are refused.
    pub free_bytes_min: u64,
    /// Transactions committed since the start.
    pub commits: u64,
    /// Batches written since the start.
    pub batches: u64,
    /// Records written since the start.
    pub records: u64,
    /// How long the last transaction took, sync included, µs.
    pub last_commit_us: u64,
    /// Writes waiting for the writer.
    pub waiting: u64,
}

/// The records of one volume; cloning is cheap. The writer ends once the last clone is gone, or after [`Store::close`].
#[derive(Clone)]
pub struct Store {
    threads: Threads,
    readers: Readers,
    /// Keeps one reader free of background reads.
    background: Arc<Semaphore>,
    shared: Arc<Shared>,
    space: Arc<Space>,
    key_index: Arc<KeyIndex>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("dir", &self.shared.segments.paths.dir)
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Queues a write; seals its batches first, on the caller's thread. All of it is done in one transaction, synced, and
    /// then `done` is called on the writer's thread, in the order of the writes; it must not block. Waits only while
    /// the queue is full. Writes that wait together share one sync.
    ///
    /// If the write fails, `done` is dropped uncalled and [`Store::failed`] says why.
    ///
    /// # Errors
    /// [`StoreError::Closed`]; nothing will be written.
    ///
    /// # Cancel safety
    /// A future dropped before it is ready has queued nothing; then the write must not be answered for.
    pub async fn write(
        &self,
        id: WriteId,
        writes: Vec<ReplicaWrite>,
        done: impl FnOnce(WriteId) + Send + 'static,
    ) -> Result<(), StoreError> {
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

    /// Has the rows of replicas written that are behind their batches, for whoever reads the file.
    pub(crate) async fn save_parts(&self) {
        // A store that is closed has written them.
        let (done, saved) = oneshot::channel();
        let _ = self.threads.jobs.send(Job::Save(done)).await;
        let _ = saved.await;
    }

    /// Tells the views for people what topics are called. Queued like a write, answered by nothing; names already
    /// known cost nothing.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub async fn name_topics(&self, names: Vec<(TopicId, TopicName)>) -> Result<(), StoreError> {
        self.threads
            .jobs
            .send(Job::NameTopics(names))
            .await
            .map_err(|_| StoreError::Closed)
    }

    /// Returns whole batches that hold records of `[from, end)`, oldest first; the first may begin before `from` and the last
    /// may end after `end`: the caller trims. Stops before `bytes_max` is passed, but never before one batch. Sees every
    /// write whose `done` was called. Records below the log start are not found. A damaged batch ends the answer before
    /// it, and is an error if it is the first.
    ///
    /// # Errors
    /// [`StoreError::UnknownPartition`], [`StoreError::Corrupt`], [`StoreError::Closed`], or SQLite's own; the store goes on.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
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

    /// As [`Store::read`], of batches in the wanted form, and about so many bytes of that.
    pub(crate) async fn read_as(
        &self,
        partition: TopicPartition,
        from: Offset,
        end: Offset,
        limits: (usize, Form),
    ) -> Result<Vec<Batch>, StoreError> {
        self.readers.read(partition, from..end, limits, None).await
    }

    /// As [`Store::read_as`] of plain batches, without markers and aborted records. `wanted` must end at or before the view's
    /// last stable offset.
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

    /// Returns the corrupt batches that are known and not repaired yet. Asking it reads no file.
    pub(crate) fn corruption(&self) -> &corruption::Corruption {
        &self.shared.corruption
    }

    /// Counts the corrupt volumes whose files are still in the data directory. Blocks.
    pub(crate) fn quarantined_volumes(&self) -> usize {
        quarantine::count(&self.shared.segments.paths)
    }

    /// Waits for a turn to read on behalf of background work, of which there may be far more than of consumers' reads.
    pub(crate) async fn background_turn(&self) -> SemaphorePermit<'_> {
        self.background
            .acquire()
            .await
            .expect("the semaphore is never closed")
    }

    /// Returns where each leader's records begin in a log, in their order.
    ///
    /// # Errors
    /// As [`Store::read`].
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

    /// Reads between two commits with the write connection, which knows the digests of each replica's rows.
    async fn read_tracked<T: Send + 'static>(
        &self,
        read: impl FnOnce(&rusqlite::Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        // The turn bounds the threads that wait for the writer. A failed read leaves the committer usable.
        let (_turn, turns) = (
            self.background_turn().await,
            Arc::clone(&self.threads.turns),
        );
        self.readers
            .with(move |_, _| Ok(turns.with(|committer| Ok(read(&committer.connection)))??))
            .await
    }

    /// Returns how far a log is compacted, and where its batches begin that are remembered for idempotent producers.
    ///
    /// # Errors
    /// As [`Store::read`].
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

    /// Has batches below the high watermark take the places of others. Returns whether it did: not if any of
    /// those is gone or another one by now.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub(crate) async fn compact(
        &self,
        partition: TopicPartition,
        high_watermark: Offset,
        changes: Vec<Change>,
        clean: Option<Clean>,
    ) -> Result<bool, StoreError> {
        let row = |batch| Row::new(partition, &batch, &self.shared.sealer);
        let changes = changes
            .into_iter()
            .map(|Change { old, new }| (Header::of(&old), new.map(row)))
            .collect();
        let (done, applied) = oneshot::channel();
        self.request(Request::Replace(Replace {
            partition,
            high_watermark,
            changes,
            clean,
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

    /// Looks from a log's start on for what is more, or older, than is to be kept.
    ///
    /// # Errors
    /// As [`Store::read`].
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

    /// Returns the bytes that each replica takes.
    pub(crate) fn sizes(&self) -> BTreeMap<TopicPartition, u64> {
        self.shared
            .logs()
            .iter()
            .map(|(partition, log)| (*partition, log.bytes()))
            .collect()
    }

    /// Returns the stored bytes under each storage key, by its id; nothing if no key was given.
    ///
    /// # Errors
    /// As [`Store::read`].
    pub(crate) async fn bytes_by_key(&self) -> Result<BTreeMap<String, u64>, StoreError> {
        match self.shared.sealer.has_keys() {
            true => self.readers.with(keys::bytes_by_key).await,
            false => Ok(BTreeMap::new()),
        }
    }

    /// Counts the stored batches that are not sealed. Interesting when a key is set: they are from before.
    ///
    /// # Errors
    /// As [`Store::read`].
    pub async fn plaintext_batches(&self) -> Result<u64, StoreError> {
        self.readers
            .with(|shared, sql| keys::count_batches(shared, sql, None, u64::MAX))
            .await
    }

    /// Returns whether new batches are sealed.
    pub fn is_sealing(&self) -> bool {
        self.shared.sealer.is_sealing()
    }

    /// Returns the bytes that other files may still take on the volume's file system. At most 250 ms old.
    pub fn free_bytes(&self) -> u64 {
        self.space.free_bytes()
    }

    /// Returns the size of the volume's file system.
    pub(crate) fn volume_bytes(&self) -> u64 {
        self.space.total_bytes()
    }

    /// Returns whether publishes are to be refused for lack of room. Writes that come all the same are done while there is
    /// any: deletions need some.
    pub fn storage_full(&self) -> bool {
        self.space.is_full()
    }

    /// Returns whether the head is full and cannot be flushed, for example for lack of file descriptors.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.space.is_backlogged.load(Ordering::Relaxed)
    }

    /// Returns whether group state may still be written, even if [`Store::storage_full`].
    pub(crate) fn has_reserve(&self) -> bool {
        self.space.has_reserve()
    }

    /// Returns sizes and counts.
    pub fn stats(&self) -> StoreStats {
        let length = |path: &PathBuf| std::fs::metadata(path).map_or(0, |found| found.len());
        let (paths, counts) = (&self.shared.segments.paths, &self.shared.counts);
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

    /// Waits until the writer has ended and returns why. [`StoreError::Closed`] after [`Store::close`]; everything else means
    /// that the process must stop now, without answering for any write.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn failed(&self) -> Arc<StoreError> {
        let mut ended = self.threads.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(error) => error
                .clone()
                .unwrap_or_else(|| Arc::new(StoreError::Closed)),
            Err(_) => Arc::new(StoreError::Panicked),
        }
    }

    /// Does what is queued, then closes the files; later calls of any clone get [`StoreError::Closed`].
    ///
    /// # Errors
    /// Why the writer ended, if not because of this.
    pub async fn close(&self, timeout: Duration) -> Result<(), Arc<StoreError>> {
        self.readers.close();
        // If it is closed already, there is nothing to tell it.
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
