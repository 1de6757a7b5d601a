//! Renewing a group's session while the caller works on what it was given.

use super::{ConsumeError, Consumer};
use crate::transport::{Request, Transport};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// One task for as long as a consumer lives, woken by its own timer. One that began with each piece of work could wait for
/// ever behind a caller that does not let go of its thread.
#[derive(Debug)]
pub(super) struct Heartbeat {
    work: Arc<Mutex<Work>>,
    task: JoinSet<()>,
    every: Duration,
}

#[derive(Debug)]
struct Work {
    /// Renews the session; `None` while the consumer is no member.
    renewal: Option<Request>,
    /// When the caller was last given something.
    since: Instant,
    max: Duration,
    /// Another consumer has this one's name: nothing is sent under it any more.
    taken_over: bool,
}

impl Heartbeat {
    /// Is silent until the consumer is a member; each piece of work may then take up to `work_max`.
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

    /// Sends `renewal` three times a session from now on.
    pub(super) fn keep(&mut self, transport: &Transport, renewal: Request, session: Duration) {
        let every = session / 3;
        self.work().renewal = Some(renewal.patience(every).deadline(Duration::ZERO));
        if every == self.every || every.is_zero() {
            return;
        }
        self.every = every;
        self.task = JoinSet::new();
        let (transport, work) = (transport.clone(), Arc::clone(&self.work));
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
                    // If the membership has ended otherwise, the next poll finds out.
                }
            }
        });
    }

    /// The caller has something to work on, from now on.
    pub(super) fn work_begins(&self) {
        self.work().since = Instant::now();
    }

    /// The consumer is no member any more.
    pub(super) fn stop(&self) {
        self.work().renewal = None;
    }

    /// Another consumer has this one's name.
    pub(super) fn end(&mut self) {
        self.work().taken_over = true;
        self.task = JoinSet::new();
    }

    /// Returns whether another consumer has this one's name.
    pub(super) fn has_ended(&self) -> bool {
        self.work().taken_over
    }

    fn work(&self) -> MutexGuard<'_, Work> {
        lock(&self.work)
    }
}

impl Consumer {
    /// Reports progress on the current batch: [`super::ConsumerConfig::work_max`] counts from now again.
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
