//! Reads from the store, which use a small pool of read-only connections on blocking threads. No
//! connection holds a snapshot of `pubsub.sqlite` for longer than one query, because an open
//! snapshot prevents SQLite from restarting the write-ahead log.

use super::error::{OpenError, StoreError};
use super::row::Row;
use super::scan::Scan;
use super::schema::open_reader;
use super::shared::Shared;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::limits::STORE_READERS;
use pubsub_core::partition::ReplicaView;
use pubsub_core::record::{Batch, BatchError};
use rusqlite::Connection;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Semaphore;

/// Reads of up to this many uncompressed bytes from the head run directly in the calling task,
/// because verifying the bytes is faster than waking another thread.
const INLINE_BYTES_MAX: u64 = 128 << 10;
/// Maximum number of bytes copied out of a segment while it is locked.
const STEP_BYTES_MAX: u64 = 1 << 20;

/// The form in which a read returns batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The batches exactly as they are stored. This form is sent to other replicas.
    Stored,
    /// For consumers: uncompressed, without placeholders for removed records, and with
    /// [marked](Batch::marked_in) strings.
    Plain,
}

/// The pool of read connections. Clones share the pool.
#[derive(Clone)]
pub(super) struct Readers {
    shared: Arc<Shared>,
    idle: Arc<Mutex<Vec<Connection>>>,
    permits: Arc<Semaphore>,
}

impl Readers {
    pub(super) fn open(shared: Arc<Shared>) -> Result<Self, OpenError> {
        let idle = (0..STORE_READERS)
            .map(|_| open_reader(&shared.segments.paths.records))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            shared,
            idle: Arc::new(Mutex::new(idle)),
            permits: Arc::new(Semaphore::new(STORE_READERS)),
        })
    }

    /// Stops all further reads. A connection in use is closed when its read finishes.
    pub(super) fn close(&self) {
        self.permits.close();
        self.idle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    /// Runs `work` on a blocking thread with a connection of the pool.
    pub(super) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared, &Connection) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let permit = Arc::clone(&self.permits)
            .acquire_owned()
            .await
            .map_err(|_| StoreError::Closed)?;
        let pool = self.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let idle = pool
                .idle
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .pop();
            // Open a new connection if none is idle. That happens if an earlier read panicked and
            // never returned its connection to the pool.
            let connection = match idle {
                Some(connection) => connection,
                None => open_reader(&pool.shared.segments.paths.records)
                    .map_err(|_| StoreError::Closed)?,
            };
            let result = work(&pool.shared, &connection)
                .inspect_err(|error| pool.shared.corruption.note(error));
            if !pool.permits.is_closed() {
                pool.idle
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(connection);
            }
            drop(permit);
            result
        });
        reading.await.unwrap_or(Err(StoreError::Closed))
    }

    pub(super) async fn read(
        &self,
        partition: TopicPartition,
        wanted: Range<Offset>,
        (bytes_max, form): (usize, Form),
        view: Option<ReplicaView>,
    ) -> Result<Vec<Batch>, StoreError> {
        let mut page = Page {
            partition,
            wanted,
            form,
            view,
            bytes_max,
            bytes: 0,
            batches: Vec::new(),
        };
        if let Some(rows) = self.few_head_rows(&page) {
            tokio::task::coop::consume_budget().await;
            let filled = page.add(&self.shared, &rows).map(drop);
            return page
                .finish(filled)
                .inspect_err(|error| self.shared.corruption.note(error));
        }
        self.with(move |shared, sql| {
            let filled = page.fill(shared, sql);
            page.finish(filled)
        })
        .await
    }

    /// Returns the rows that `page` requests, if all are in the head and are cheap enough to decode
    /// without a blocking thread. Otherwise returns `None`.
    fn few_head_rows(&self, page: &Page) -> Option<Vec<Row>> {
        let logs = self.shared.logs();
        let log = logs
            .get(&page.partition)
            .filter(|_| !self.permits.is_closed())?;
        let from = Some(page.wanted.start.max(log.part.log_start))
            .filter(|from| *from >= log.head_start())?;
        let rows = log.head_rows(
            from..page.wanted.end,
            INLINE_BYTES_MAX.min(page.bytes_max as u64),
        );
        let is_cheap = rows.iter().map(|row| row.bytes).sum::<u64>() < INLINE_BYTES_MAX
            && rows
                .iter()
                .all(|row| row.flags == 0 || page.form == Form::Stored);
        is_cheap.then_some(rows)
    }
}

/// The result of a read while it is being built.
struct Page {
    partition: TopicPartition,
    wanted: Range<Offset>,
    form: Form,
    /// If set, the read skips transaction markers and aborted records, which it identifies through
    /// this snapshot of the replica's state.
    view: Option<ReplicaView>,
    bytes_max: usize,
    bytes: usize,
    batches: Vec<Batch>,
}

impl Page {
    fn fill(&mut self, shared: &Shared, sql: &Connection) -> Result<(), StoreError> {
        let mut scan = Scan::new(shared, sql, self.partition, self.wanted.clone());
        loop {
            if let Some(view) = &self.view {
                // Skip aborted records without reading them. The log may have any number of
                // consecutive aborted records, so reading them could take arbitrarily long.
                scan.skip(|from| view.after_aborted(from));
            }
            let space = (self.bytes_max - self.bytes) as u64;
            let rows = scan.next(space.min(STEP_BYTES_MAX), !self.batches.is_empty())?;
            if rows.is_empty() || !self.add(shared, &rows)? {
                return Ok(());
            }
            // Assume that the next batch is as large as the last one. If a batch of that size would
            // not fit, stop without reading it.
            if let (Form::Stored, Some(last)) = (self.form, self.batches.last())
                && last.bytes().len() as u64 > INLINE_BYTES_MAX
                && self.bytes + last.bytes().len() > self.bytes_max
            {
                return Ok(());
            }
        }
    }

    /// Decodes `rows` and adds their batches to the page. Returns whether the page has space for
    /// more.
    fn add(&mut self, shared: &Shared, rows: &[Row]) -> Result<bool, StoreError> {
        let read: u64 = rows.iter().map(|row| row.bytes).sum();
        shared.counts.read_bytes.fetch_add(read, Ordering::Relaxed);

        for row in rows {
            let partition = self.partition;
            let base_offset = row.header.base;
            let stored = row.open(partition, &shared.sealer)?;
            if self.view.as_ref().is_some_and(|view| view.hides(&stored)) {
                continue;
            }
            let corrupt = |error: BatchError| StoreError::Corrupt {
                partition,
                base_offset,
                detail: error.to_string(),
            };
            // For consumers, a batch whose records were all removed by compaction yields an empty
            // `parts`. The read then continues with the next batch.
            let parts = match self.form {
                Form::Stored => vec![stored],
                Form::Plain => stored
                    .marked_in(self.wanted.clone(), self.bytes_max)
                    .map_err(corrupt)?,
            };
            for batch in parts {
                let length = batch.bytes().len();
                if !self.batches.is_empty() && self.bytes + length > self.bytes_max {
                    return Ok(false);
                }
                self.bytes += length;
                self.batches.push(batch);
                if self.bytes >= self.bytes_max {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn finish(self, filled: Result<(), StoreError>) -> Result<Vec<Batch>, StoreError> {
        match filled {
            // If the read reached a corrupt batch after some intact ones, return the intact batches
            // without an error. The caller's next read begins at the corrupt batch and gets the
            // error.
            Err(error) if self.batches.is_empty() || !error.is_damage() => Err(error),
            _ => Ok(self.batches),
        }
    }
}
