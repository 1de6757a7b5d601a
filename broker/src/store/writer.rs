//! The thread that writes new records. It takes all queued writes, commits them with one sync, and
//! then acknowledges them in order. It leaves large writes to the segment writer (see `schedule`).

use super::append::Appender;
use super::committer::{Committer, Turns};
use super::direct::{DirectCommit, SegmentWriter};
use super::error::{StoreError, io_error};
use super::job::{Job, acknowledge, commit_to_head, record_commit_metrics};
use super::queue::{Queue, Received};
use super::schedule::Plan;
use super::shared::Shared;
use rusqlite::Connection;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{Builder, Thread};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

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
            turns: &self.turns,
            shared: &self.shared,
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
                commit_to_head(&self.turns, &head.jobs)?;
                record_commit_metrics(&self.shared, &head.jobs, started);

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
