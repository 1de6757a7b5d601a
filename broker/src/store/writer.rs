//! The thread that writes new records. It takes all queued writes, commits them with one sync, and
//! then acknowledges them in order. It leaves large writes to the segment writer (see `schedule`).

use super::append::Appender;
use super::committer::{Committer, Turns};
use super::direct::{DirectCommit, SegmentWriter};
use super::error::{StoreError, io_error, is_full};
use super::head::DeadRow;
use super::log::SealedWrite;
use super::queue::{Queue, Received};
use super::schedule::Plan;
use super::shared::Shared;
use pubsub_core::ids::{TopicId, TopicName};
use pubsub_core::partition::WriteId;
use rusqlite::Connection;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{Builder, Thread};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// How long the writer waits on a full disk, so that retention or an operator can free space before
/// the process stops.
const DISK_FULL_WAIT: Duration = Duration::from_secs(30);
const DISK_FULL_PAUSE: Duration = Duration::from_millis(100);
/// If the head was flushed within this time, the writer does not remove the rows of deleted batches
/// from it. Another flush is likely to follow soon, and a flush empties the whole head table.
const BUSY_HEAD: Duration = Duration::from_secs(60);
/// Maximum number of obsolete rows (rows of deleted batches) that one [`Job::Save`] removes from
/// the head.
const DEAD_ROWS_MAX: usize = 10_000;

/// Called on a thread of the store once a write is synced. Must not block.
pub(super) type Done = Box<dyn FnOnce(WriteId) + Send>;

/// A request to the writer.
pub(super) enum Job {
    Write {
        id: WriteId,
        writes: Vec<SealedWrite>,
        done: Done,
    },
    NameTopics(Vec<(TopicId, TopicName)>),
    /// Update the outdated rows of the table `part`, which has one row per replica. Also remove the
    /// rows of deleted batches from the head.
    Save(oneshot::Sender<()>),
    Close,
}

impl Job {
    pub(super) fn bytes(&self) -> u64 {
        self.writes().iter().map(SealedWrite::bytes).sum()
    }

    pub(super) fn writes(&self) -> &[SealedWrite] {
        match self {
            Self::Write { writes, .. } => writes,
            Self::NameTopics(_) | Self::Save(_) | Self::Close => &[],
        }
    }
}

pub(super) struct Writer {
    pub(super) turns: Arc<Turns>,
    pub(super) shared: Arc<Shared>,
    pub(super) rewriter: Thread,
}

impl Writer {
    /// Runs until [`Job::Close`] arrives, all senders are dropped, or an error occurs. `names` is a
    /// connection for the segment writer, whose thread runs for as long as this call.
    ///
    /// # Errors
    /// The first failure. It is never retried, because the state of the disk is unknown after a
    /// failed sync.
    pub(super) fn run(
        &self,
        jobs: mpsc::Receiver<Job>,
        names: Connection,
    ) -> Result<(), StoreError> {
        let (commits, inbox) = mpsc::channel(1);
        let (finish, finished) = mpsc::channel(1);
        let segment_writer = SegmentWriter {
            writer: self,
            names,
        };

        std::thread::scope(|scope| {
            let direct = Builder::new()
                .name("store-segments".to_owned())
                .spawn_scoped(scope, move || {
                    self.stop_on_error(segment_writer.run(inbox, &finish))
                })
                .map_err(|error| io_error(&error))?;

            let written = self.stop_on_error(self.dispatch(jobs, commits, finished));
            let appended = direct.join().unwrap_or(Err(StoreError::Panicked));

            // Dropping the appender closes its segments.
            *self.turns.direct.blocking_lock() = Appender::default();
            first_failure(written, appended)
        })
    }

    /// Prevents all further commits, on any thread, if `result` is an error.
    fn stop_on_error(&self, result: Result<(), StoreError>) -> Result<(), StoreError> {
        result.inspect_err(|_| drop(self.turns.stop()))
    }

    /// Commits small jobs, and passes large ones to the segment writer, one commit at a time.
    fn dispatch(
        &self,
        jobs: mpsc::Receiver<Job>,
        commits: mpsc::Sender<DirectCommit>,
        finished: mpsc::Receiver<()>,
    ) -> Result<(), StoreError> {
        let mut queue = Queue::new(jobs, finished)?;
        let mut in_progress = None;
        let mut streams = BTreeSet::new();
        let mut is_stuck = true;

        loop {
            match queue.receive(is_stuck, in_progress.is_some())? {
                Received::Jobs => {}
                Received::DirectCommitFinished => {
                    in_progress = None;
                    self.after_commit()?;
                }
                Received::End => return Ok(()),
            }
            self.await_flush();

            let Plan {
                head,
                direct,
                topics,
            } = Plan::take(
                &mut queue.waiting,
                in_progress.as_ref(),
                &streams,
                self.shared.tuning,
                self.turns.sync_time(),
            );
            is_stuck = head.jobs.is_empty() || queue.waiting.is_empty();

            if !direct.jobs.is_empty() {
                in_progress = Some(direct.changes);
                streams.clone_from(&topics);
                let jobs = direct.jobs;
                let sent = commits.blocking_send(DirectCommit { jobs, topics });
                sent.map_err(|_| StoreError::Closed)?;
            } else if in_progress.is_none() {
                streams.clear();
            }

            if !head.jobs.is_empty() {
                let started = Instant::now();
                retry_while_disk_full(|| self.commit(&head.jobs))?;
                self.record_commit_metrics(&head.jobs, started);

                let is_closing = matches!(head.jobs.last(), Some(Job::Close));
                acknowledge(head.jobs);
                if is_closing {
                    return Ok(());
                }
                self.after_commit()?;
            }
        }
    }

    /// Does the work that a commit has made due. It may run a slow checkpoint, so call it only
    /// after the commit's writes have been acknowledged.
    fn after_commit(&self) -> Result<(), StoreError> {
        self.turns.with(Committer::after_commit)?;

        let head_bytes = self.turns.head_bytes.load(Ordering::Relaxed);
        if head_bytes >= self.shared.tuning.head_bytes() {
            self.rewriter.unpark();
        }
        Ok(())
    }

    /// Waits while the head is at its size limit. The head is held in memory, and would otherwise
    /// grow without bound when records arrive faster than they are flushed.
    fn await_flush(&self) {
        let Turns {
            head_bytes,
            is_flush_blocked,
            is_stopping,
            ..
        } = &*self.turns;
        let head_bytes_max = 2 * self.shared.tuning.head_bytes();

        while head_bytes.load(Ordering::Relaxed) >= head_bytes_max
            && !is_flush_blocked.load(Ordering::Relaxed)
            && !is_stopping.load(Ordering::Relaxed)
        {
            self.rewriter.unpark();
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Commits a group of jobs in one transaction. All batches go into the head.
    pub(super) fn commit(&self, group: &[Job]) -> Result<(), StoreError> {
        self.turns.with(|committer| commit_group(committer, group))
    }

    pub(super) fn record_commit_metrics(&self, group: &[Job], started: Instant) {
        let mut batches = 0;
        let mut records = 0;
        for sealed in group.iter().flat_map(Job::writes) {
            for (row, _) in &sealed.rows {
                batches += 1;
                records += u64::from(row.header.count);
            }
        }

        let counts = &self.shared.counts;
        counts.commits.fetch_add(1, Ordering::Relaxed);
        counts.batches.fetch_add(batches, Ordering::Relaxed);
        counts.records.fetch_add(records, Ordering::Relaxed);

        let commit_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        counts.last_commit_us.store(commit_us, Ordering::Relaxed);
    }
}

fn commit_group(committer: &mut Committer, group: &[Job]) -> Result<(), StoreError> {
    let saves = group
        .iter()
        .any(|job| matches!(job, Job::Save(_) | Job::Close));
    let mut unsaved = Vec::new();
    let mut dead = Vec::<DeadRow>::new();
    if saves {
        unsaved.extend(&committer.unsaved);

        let is_head_busy = committer
            .flushed
            .is_some_and(|flushed| flushed.elapsed() < BUSY_HEAD);
        if !is_head_busy {
            dead.extend(committer.dead.iter().take(DEAD_ROWS_MAX));
        }
    }

    committer.transact(|transaction| {
        for job in group {
            if let Job::NameTopics(names) = job {
                name_topics(transaction.sql, names)?;
            }
            for sealed in job.writes() {
                sealed.apply(transaction, false)?;
            }
        }

        if saves {
            transaction.save_all(unsaved.into_iter())?;
        }
        for row in &dead {
            transaction.head.delete(transaction.sql, *row)?;
        }
        Ok(())
    })?;

    // Clear the pending work only after the commit, because a failed transaction may be retried.
    if saves {
        committer.unsaved.clear();
        let deleted: BTreeSet<_> = dead.into_iter().collect();
        committer.dead.retain(|row| !deleted.contains(row));
    }
    Ok(())
}

/// Acknowledges jobs in order. Call it only after their commit, before which they are not durable.
pub(super) fn acknowledge(group: Vec<Job>) {
    for job in group {
        match job {
            Job::Write { id, done, .. } => done(id),
            // The caller may not be waiting.
            Job::Save(done) => drop(done.send(())),
            Job::NameTopics(_) | Job::Close => {}
        }
    }
}

/// Combines the results of two threads. After one thread has failed, the other fails with
/// [`StoreError::Closed`], which does not name the cause.
pub(super) fn first_failure(
    one: Result<(), StoreError>,
    other: Result<(), StoreError>,
) -> Result<(), StoreError> {
    match (one, other) {
        (Ok(()) | Err(StoreError::Closed), Err(error)) | (Err(error), _) => Err(error),
        (Ok(()), Ok(())) => Ok(()),
    }
}

/// Runs a transaction, and retries it after a pause while the disk is full. The retry is safe
/// because a transaction that hits a full disk is rolled back before anything is synced. A failed
/// sync, in contrast, leaves the outcome unknown and is never retried.
pub(super) fn retry_while_disk_full<T>(
    mut work: impl FnMut() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let started = Instant::now();
    loop {
        match work() {
            Err(StoreError::Sqlite(error)) if is_full(&error) => {
                if started.elapsed() >= DISK_FULL_WAIT {
                    return Err(StoreError::DiskFull);
                }
                tracing::error!("the disk is full; the write is waiting for free space");
                std::thread::sleep(DISK_FULL_PAUSE);
            }
            other => return other,
        }
    }
}

fn name_topics(connection: &Connection, names: &[(TopicId, TopicName)]) -> Result<(), StoreError> {
    for (topic, name) in names {
        connection
            .prepare_cached(
                "INSERT INTO topic_name(topic_id, name) VALUES (?1, ?2)
                 ON CONFLICT(topic_id) DO UPDATE SET name = excluded.name WHERE name <> excluded.name",
            )?
            .execute(rusqlite::params![topic.0.as_bytes(), name.as_str()])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_full_disk_is_waited_for_and_any_other_failure_is_final() {
        let failure = |code| {
            StoreError::Sqlite(rusqlite::Error::SqliteFailure(
                rusqlite::ffi::Error::new(code),
                None,
            ))
        };
        let mut tries = 0;
        let result = retry_while_disk_full(|| {
            tries += 1;
            if tries < 3 {
                Err(failure(rusqlite::ffi::SQLITE_FULL))
            } else {
                Ok(tries)
            }
        });
        assert_eq!(result.unwrap(), 3);
        let mut tries = 0;
        let result: Result<(), _> = retry_while_disk_full(|| {
            tries += 1;
            Err(failure(rusqlite::ffi::SQLITE_IOERR_FSYNC))
        });
        assert!(matches!(result, Err(StoreError::Sqlite(_))));
        assert_eq!(tries, 1);
    }
}
