//! The writer's input: new jobs, and the end of the segment writer's commit.

use super::error::{StoreError, io_error};
use super::job::Job;
use pubsub_core::limits::STORE_QUEUE_MAX;
use std::collections::VecDeque;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

pub(super) struct Queue {
    /// The jobs that have been received but not started, oldest first.
    pub(super) waiting: VecDeque<Job>,
    jobs: mpsc::Receiver<Job>,
    finished: mpsc::Receiver<()>,
    /// Only used to wait for both channels at once.
    runtime: Runtime,
}

pub(super) enum Received {
    /// Any number of jobs, which have been added to `waiting`.
    Jobs,
    DirectCommitFinished,
    /// All senders of jobs are gone, and all jobs are complete.
    End,
}

impl Queue {
    pub(super) fn new(
        jobs: mpsc::Receiver<Job>,
        finished: mpsc::Receiver<()>,
    ) -> Result<Self, StoreError> {
        let runtime = Builder::new_current_thread().build();
        Ok(Self {
            waiting: VecDeque::new(),
            jobs,
            finished,
            runtime: runtime.map_err(|error| io_error(&error))?,
        })
    }

    /// Receives everything that has arrived. If `blocks` is set, first waits until something does.
    ///
    /// # Errors
    /// [`StoreError::Closed`] if the segment writer has exited.
    pub(super) fn receive(
        &mut self,
        blocks: bool,
        has_direct_commit: bool,
    ) -> Result<Received, StoreError> {
        let has_space = self.waiting.len() < STORE_QUEUE_MAX;
        let received = self.runtime.block_on(async {
            tokio::select! {
                biased;
                finished = self.finished.recv(), if has_direct_commit => {
                    finished.map(|()| Received::DirectCommitFinished)
                }
                () = std::future::ready(()), if !blocks => Some(Received::Jobs),
                Some(job) = self.jobs.recv(), if has_space => {
                    self.waiting.push_back(job);
                    Some(Received::Jobs)
                }
                else => Some(Received::End),
            }
        });

        while self.waiting.len() < STORE_QUEUE_MAX
            && let Ok(job) = self.jobs.try_recv()
        {
            self.waiting.push_back(job);
        }
        received.ok_or(StoreError::Closed)
    }
}
