//! Renews a group session while the caller processes records.

use super::{ConsumeError, Consumer};
use crate::transport::{CallError, Request, Transport};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// Renews the group session from a single background task, which runs on a timer for the consumer's
/// whole lifetime. Spawning a new task for each batch would not work: if the application blocks its
/// thread while it processes the batch, the new task might never start.
#[derive(Debug)]
pub(super) struct Heartbeat {
    work: Arc<Mutex<Work>>,
    task: JoinSet<()>,
    every: Duration,
}

#[derive(Debug)]
struct Work {
    /// The request that renews the session. `None` while the consumer is not a member.
    renewal: Option<Request>,
    /// When the application last received a batch or reported progress on it.
    since: Instant,
    max: Duration,
    /// Whether another consumer has taken over the consumer id. No more requests are sent under
    /// that id.
    taken_over: bool,
}

impl Heartbeat {
    /// Creates a heartbeat, which sends nothing until the consumer has joined a group. `work_max`
    /// is how long the session keeps being renewed while the application processes one batch.
    pub(super) fn new(work_max: Duration) -> Self {
        let work = Work {
            renewal: None,
            since: Instant::now(),
            max: work_max,
            taken_over: false,
        };
        Self {
            work: Arc::new(Mutex::new(work)),
            task: JoinSet::new(),
            every: Duration::ZERO,
        }
    }

    /// Starts sending `renewal` three times per session timeout.
    pub(super) fn keep(&mut self, transport: &Transport, renewal: Request, session: Duration) {
        let every = session / 3;
        self.work().renewal = Some(renewal.patience(every).deadline(Duration::ZERO));
        if every == self.every || every.is_zero() {
            return;
        }
        self.every = every;
        self.task = JoinSet::new();
        let transport = transport.clone();
        let work = Arc::clone(&self.work);
        self.task.spawn(async move {
            let mut ticks = interval_at(Instant::now() + every, every);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                ticks.tick().await;
                let renewal = lock(&work).due();
                if let Some(renewal) = renewal {
                    let failed = transport.send(renewal).await.err().map(ConsumeError::from);
                    if let Some(ConsumeError::TakenOver) = failed {
                        lock(&work).taken_over = true;
                        return;
                    }
                    // Other errors are ignored here. If the consumer has lost its membership, its
                    // next poll detects that.
                }
            }
        });
    }

    /// Records that the caller starts processing a batch now.
    pub(super) fn work_begins(&self) {
        self.work().since = Instant::now();
    }

    /// Stops renewing the session, because the consumer is no longer a member.
    pub(super) fn stop(&self) {
        self.work().renewal = None;
    }

    /// Converts the error of a request. Stops permanently if another consumer has taken over the id.
    pub(super) fn failure(&mut self, error: CallError) -> ConsumeError {
        let error = ConsumeError::from(error);
        if let ConsumeError::TakenOver = error {
            self.work().taken_over = true;
            self.task = JoinSet::new();
        }
        error
    }

    /// Fails if another consumer has taken over the consumer id.
    pub(super) fn require_id(&self) -> Result<(), ConsumeError> {
        if self.has_ended() {
            return Err(ConsumeError::TakenOver);
        }
        Ok(())
    }

    /// Returns whether another consumer has taken over the consumer id.
    pub(super) fn has_ended(&self) -> bool {
        self.work().taken_over
    }

    fn work(&self) -> MutexGuard<'_, Work> {
        lock(&self.work)
    }
}

impl Consumer {
    /// Reports progress on the current batch, which restarts the
    /// [`super::ConsumerConfig::work_max`] timer.
    pub fn keep_alive(&self) {
        self.heartbeat.work_begins();
    }
}

impl Work {
    fn due(&self) -> Option<Request> {
        self.renewal
            .clone()
            .filter(|_| self.since.elapsed() < self.max)
    }
}

fn lock(work: &Mutex<Work>) -> MutexGuard<'_, Work> {
    work.lock().expect("no code panics while it holds the work")
}
