//! The background thread that moves batches from the head into segments, and from old segments into
//! new ones.
//!
//! A move first writes and syncs the copy, then commits the change to the catalog, and only then
//! releases the original batches. All moves run on this thread, so only a truncation or a deletion
//! can change the original batches during a move. The catalog commit checks whether either has
//! happened.

mod flush;
mod holes;
mod reclaim;
mod replace;
mod restore;
mod rewrite;
mod state;

use super::error::StoreError;
pub(super) use replace::Replace;
pub(super) use restore::{Restore, Scope};
pub(super) use state::Rewriter;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// The interval at which the rewriter checks whether deleted batches still occupy space in
/// segments. A blocked flush of the head is retried at the same interval.
const TICK: Duration = Duration::from_secs(1);
/// While new records are being written, the rewriter pauses after each step of copying. The pause
/// is the step's duration multiplied by this factor.
const PAUSE_FACTOR: u32 = 3;

pub(super) enum Request {
    Replace(Replace),
    Restore(Restore, oneshot::Sender<bool>),
    /// Flush the whole head now.
    Flush(oneshot::Sender<()>),
    /// Finish all background work, with or without flushing the head.
    #[cfg(test)]
    Drain(bool, oneshot::Sender<()>),
}

impl Rewriter {
    /// Runs until the store stops. The thread must be unparked when a request is sent or the head
    /// is full.
    ///
    /// # Errors
    /// The first write failure, after which the process must exit.
    pub(super) fn run(mut self, mut requests: mpsc::Receiver<Request>) -> Result<(), StoreError> {
        let tick = self.shared.tuning.scaled(TICK);
        let mut reclaim = reclaim::Reclaim::default();
        let mut flush_at = Instant::now();
        let mut delete_at = Instant::now();
        let mut copy_at = Instant::now();
        while !self.turns.is_stopping.load(Ordering::Relaxed) {
            self.shared.corruption.check_catalog()?;
            if Instant::now() >= flush_at {
                let is_blocked = !self.try_flush()?;
                flush_at = Instant::now() + if is_blocked { tick } else { Duration::ZERO };
            }
            match requests.try_recv() {
                Ok(Request::Replace(replace)) => {
                    let is_applied = postponed("replacing batches", self.replace(&replace))?;
                    // The caller may have stopped waiting.
                    let _ = replace.done.send(is_applied == Some(true));
                    continue;
                }
                Ok(Request::Restore(restore, done)) => {
                    let is_installed = postponed("repairing batches", self.restore(restore))?;
                    let _ = done.send(is_installed == Some(true));
                    continue;
                }
                Ok(Request::Flush(done)) => {
                    self.must_flush = true;
                    // The head consists of two tables, and each call flushes at most one of them.
                    self.try_flush()?;
                    self.try_flush()?;
                    let _ = done.send(());
                    continue;
                }
                #[cfg(test)]
                Ok(Request::Drain(flushes, done)) => {
                    self.must_flush |= flushes;
                    while self.flush()?
                        | reclaim.delete(&mut self, Duration::ZERO)?
                        | reclaim.copy(&mut self)?
                    {}
                    let _ = done.send(());
                }
                Err(_) => {}
            }
            if Instant::now() >= delete_at {
                let has_more = postponed("deleting segments", reclaim.delete(&mut self, 5 * tick))?;
                delete_at = Instant::now()
                    + if has_more == Some(true) {
                        Duration::ZERO
                    } else {
                        tick
                    };
            }
            let began = Instant::now();
            if began >= copy_at {
                let batches = self.shared.counts.batches.load(Ordering::Relaxed);
                let has_copied = postponed("rewriting a segment", reclaim.copy(&mut self))?;
                let yields = batches != self.shared.counts.batches.load(Ordering::Relaxed)
                    && !self.space.is_full();
                copy_at = Instant::now()
                    + match has_copied {
                        Some(true) if yields => began.elapsed() * PAUSE_FACTOR,
                        Some(true) => Duration::ZERO,
                        Some(false) | None => tick,
                    };
                // The rewrite of a segment has ended. The deletion step chooses the next segment to
                // rewrite, so run that step immediately.
                if has_copied == Some(true) && reclaim.is_idle() {
                    delete_at = Instant::now();
                }
            }
            std::thread::park_timeout(
                delete_at
                    .min(copy_at)
                    .saturating_duration_since(Instant::now()),
            );
        }
        Ok(())
    }

    /// Flushes one of the head's two tables into segments, if a flush is due. Returns false if the
    /// flush had to be postponed.
    fn try_flush(&mut self) -> Result<bool, StoreError> {
        let flushed = self.flush();
        let is_full = flushed.as_ref().is_err_and(StoreError::is_full);
        let is_blocked = postponed("flushing the head", flushed)?.is_none();
        self.turns
            .is_flush_blocked
            .store(is_blocked, Ordering::Relaxed);

        // The head is held in memory, so its size must stay bounded. Once it reaches the limit,
        // signal that writes must be rejected, regardless of why the flush is blocked.
        let is_at_limit =
            self.turns.head_bytes.load(Ordering::Relaxed) >= 2 * self.shared.tuning.head_bytes();
        self.space.set_blocked(is_at_limit && is_full);
        self.space
            .is_backlogged
            .store(is_at_limit && is_blocked, Ordering::Relaxed);
        Ok(!is_blocked)
    }
}

/// Logs errors after which the work can be retried, and converts them to `None`.
fn postponed<T>(work: &str, result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(error) if error.is_passing() || matches!(error, StoreError::Corrupt { .. }) => {
            let source = std::error::Error::source(&error).map(ToString::to_string);
            tracing::warn!(%error, source, "{work} was postponed");
            Ok(None)
        }
        other => other.map(Some),
    }
}
