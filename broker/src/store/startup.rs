//! Opening a volume's records: checking them, and starting the threads that write them.

use super::append::Appender;
use super::committer::{Committer, Turns};
use super::error::{OpenError, StoreError, is_corruption, is_passing};
use super::job::Job;
use super::key_id::KeyIds;
use super::recover::{self, Found};
use super::rewriter::{Request, Rewriter};
use super::seal::{Sealer, StorageKey};
use super::segment::Segments;
use super::shared::Shared;
use super::tuning::Tuning;
use super::volume::{Space, VolumeLock, io};
use super::writer::{Writer, first_failure};
use super::{checkpoint, digest, keys, receipts, schema};
use pubsub_core::limits::STORE_QUEUE_MAX;
use rusqlite::Connection;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{Builder, JoinHandle, Thread};
use tokio::sync::{mpsc, watch};

/// Capacity of the rewriter's request queue. Compaction and repair each send one request at a time.
const REQUESTS_MAX: usize = 4;

/// Reads the logs, and checks that the given keys can decrypt them.
///
/// # Errors
/// [`OpenError::KeyUnknown`] if batches need a key that is not given; see also
/// [`recover::check_segments`].
pub(super) fn load(
    records: &Connection,
    segments: Segments,
    (key, keys_old): (Option<&StorageKey>, &[StorageKey]),
    tuning: Tuning,
    vacuum: bool,
) -> Result<(Shared, Found), OpenError> {
    let path = segments.paths.records.clone();
    let failed = |source| OpenError::sqlite(&path, source);
    let (logs, mut found) = recover::load_verified(records, |_, _| {})
        .map_err(|error| OpenError::of_store(&path, error))?;
    digest::track(records, schema::checksums::RECORDS_TABLES, found.digest).map_err(failed)?;
    digest::track_replicas(records, schema::checksums::REPLICA_TABLES).map_err(failed)?;

    let given = || key.into_iter().chain(keys_old);
    let (sealer, unknown) = Sealer::load(records, given()).map_err(failed)?;
    let mut shared = Shared::new(sealer, segments, tuning, logs);
    recover::check_segments(&shared, records, &found.head)?;
    for (seal, found) in unknown {
        let is_needed = match keys::count_batches(&shared, records, Some(seal), 1) {
            // `seal` identifies an encryption key that the broker was not given. A corrupt segment
            // once held batches encrypted with that key, and they cannot be counted. Some may still
            // be readable, so assume that the key is needed.
            Err(StoreError::Corrupt { .. }) => true,
            count => count.map_err(|error| OpenError::of_store(&path, error))? > 0,
        };
        if is_needed {
            return Err(OpenError::KeyUnknown {
                path,
                found,
                given: KeyIds(given().map(StorageKey::id).collect()),
            });
        }
    }
    let last_key = "SELECT (SELECT key_id FROM key ORDER BY seal DESC LIMIT 1)";
    let last_key: Option<String> = records
        .query_row(last_key, [], |row| row.get(0))
        .map_err(failed)?;
    if vacuum || key.is_some_and(|key| Some(key.id().to_string()) != last_key) {
        match remove_free_pages(records, &mut found) {
            Err(error) if is_passing(&error) => {
                tracing::warn!(%error, "the free pages of pubsub.sqlite were not removed")
            }
            other => other.map_err(failed)?,
        }
    }
    if let Some(key) = key {
        found
            .head
            .commit(records, |sql| shared.sealer.start(sql, key))
            .map_err(failed)?;
        match receipts::reencrypt(records, &found.head, &shared.sealer) {
            Err(error) if is_passing(&error) => {
                tracing::warn!(%error, "idempotency keys were not encrypted with the current storage key")
            }
            other => other.map_err(failed)?,
        }
    }
    Ok((shared, found))
}

/// Shrinks `pubsub.sqlite` with `VACUUM`. This erases deleted records that still remain in free
/// pages or in obsolete rows of the head. Such records may be unencrypted, or encrypted with an
/// earlier key.
fn remove_free_pages(records: &Connection, found: &mut Found) -> rusqlite::Result<()> {
    let transaction = records.unchecked_transaction()?;
    let mut head = found.head;
    found
        .dead
        .iter()
        .try_for_each(|row| head.delete(&transaction, *row))?;
    head.save_digest(records, digest::tracked(records)?)?;
    transaction.commit()?;
    found.head = head;
    found.dead = Vec::new();
    records.execute_batch("VACUUM")?;
    checkpoint::finish(records)?;
    checkpoint::keep_log_on_close(records, true)
}

/// Handles to the writer and rewriter threads.
#[derive(Clone)]
pub(super) struct Threads {
    pub(super) jobs: mpsc::Sender<Job>,
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) rewriter: Thread,
    pub(super) turns: Arc<Turns>,
    /// The reason why the threads exited.
    pub(super) ended: watch::Receiver<Option<Arc<StoreError>>>,
}

/// The state needed to start the store's writer and rewriter threads.
pub(super) struct Launch {
    pub(super) committer: Committer,
    pub(super) shared: Arc<Shared>,
    pub(super) space: Arc<Space>,
    pub(super) vacuum: bool,
    pub(super) lock: Arc<VolumeLock>,
}

impl Launch {
    pub(super) fn start(self) -> Result<Threads, OpenError> {
        let Self {
            committer,
            shared,
            space,
            vacuum,
            lock,
        } = self;
        let path = shared.segments.paths.records.clone();
        let turns = Arc::new(Turns::new(committer));
        let (jobs, queue) = mpsc::channel(STORE_QUEUE_MAX);
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        let (end, ended) = watch::channel(None);
        // If the head has batches that are not encrypted with the current key, flush it. The
        // rewriter can re-encrypt a batch only after the batch has been moved into a segment.
        let must_flush = shared
            .logs()
            .values()
            .flat_map(|log| &log.rows)
            .any(|stored| shared.sealer.is_stale(stored.row.seal));
        let rewriter = Rewriter {
            shared: Arc::clone(&shared),
            turns: Arc::clone(&turns),
            space,
            sql: schema::open_reader(&path)?,
            flushed: Appender::default(),
            rewritten: Appender::default(),
            must_flush,
            vacuums: vacuum,
        };
        let names = schema::open_reader(&path)?;
        let stopper = Arc::clone(&turns);
        let to_writer = jobs.downgrade();
        let rewriting = Builder::new()
            .name("store-rewriter".to_owned())
            .spawn(move || {
                let result = caught(|| rewriter.run(inbox));
                if result.is_err() {
                    drop(stopper.stop());
                    // Wake the writer. If the queue is full, the writer is already awake.
                    let _ = to_writer.upgrade().map(|jobs| jobs.try_send(Job::Close));
                }
                result
            });
        let rewriting = rewriting.map_err(io("start the rewriter of", &path))?;
        let rewriter = rewriting.thread().clone();
        let writer = Writer {
            turns: Arc::clone(&turns),
            shared,
            rewriter: rewriter.clone(),
        };
        let writing = Builder::new()
            .name("store-writer".to_owned())
            .spawn(move || {
                let error = match supervise(writer, queue, names, rewriting) {
                    Err(StoreError::Sqlite(error)) if is_corruption(&error) => {
                        StoreError::CorruptCatalog {
                            detail: error.to_string(),
                        }
                    }
                    ended => ended.err().unwrap_or(StoreError::Closed),
                };
                drop(lock);
                if !matches!(error, StoreError::Closed) {
                    let source = std::error::Error::source(&error).map(ToString::to_string);
                    tracing::error!(%error, source, "the store's writer ended");
                }
                end.send_replace(Some(Arc::new(error)));
            });
        writing.map_err(io("start the writer of", &path))?;
        Ok(Threads {
            jobs,
            requests,
            rewriter,
            turns,
            ended,
        })
    }
}

/// Runs the writer until it exits, then stops the rewriter and closes the files. If either the
/// writer or the rewriter failed, returns the error that occurred first.
fn supervise(
    writer: Writer,
    queue: mpsc::Receiver<Job>,
    names: Connection,
    rewriting: JoinHandle<Result<(), StoreError>>,
) -> Result<(), StoreError> {
    let written = caught(|| writer.run(queue, names));
    if written.is_err() {
        drop(writer.turns.stop());
    }
    writer.turns.is_stopping.store(true, Ordering::Relaxed);
    writer.rewriter.unpark();
    let rewritten = rewriting.join().unwrap_or(Err(StoreError::Panicked));
    first_failure(written, rewritten)?;
    writer.turns.stop().map_or(Ok(()), Committer::finish)
}

fn caught(work: impl FnOnce() -> Result<(), StoreError>) -> Result<(), StoreError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(StoreError::Panicked))
}
