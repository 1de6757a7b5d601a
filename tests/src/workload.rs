//! Publishers, readers, group members and administrators that run against a cluster and record the
//! responses.
//!
//! Each of these workers is a task. It records its own part of the history, and returns that part
//! when it is stopped. Workers connect to brokers directly, not through the proxies, so cutting the
//! links between brokers does not cut the workers' connections.

pub mod admin;
pub mod group;
pub mod load;
pub mod long_reader;
pub mod publisher;
pub mod reader;
pub mod watch;
pub mod worker;

use crate::brokers::Brokers;
use crate::history::{History, Ms, Outcome, Span};
use crate::sim::rng::Rng;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The pause after a failed request, so that a dead broker doesn't cause a busy loop.
const PACE: Duration = Duration::from_millis(20);

/// A clock that measures the time since the start of a run.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    /// Creates a clock that starts at zero now.
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the time since the start.
    pub fn now(self) -> Ms {
        Ms::try_from(self.0.elapsed().as_millis()).unwrap_or(Ms::MAX)
    }

    /// Returns the span from `began` to now.
    pub fn since(self, began: Ms) -> Span {
        Span {
            began,
            ended: self.now(),
        }
    }
}

/// The state shared by all workers of a run.
#[derive(Clone, Debug)]
pub struct Stage {
    pub cluster: Arc<dyn Brokers>,
    /// The clock of the run.
    pub clock: Clock,
    progress: Arc<Vec<AtomicUsize>>,
}

impl Stage {
    /// Creates the shared state for the given number of publishers.
    pub fn new(cluster: &Arc<impl Brokers + 'static>, publishers: usize) -> Self {
        let progress = (0..publishers).map(|_| AtomicUsize::new(0)).collect();
        let cluster: Arc<dyn Brokers> = cluster.clone();
        Self {
            cluster,
            clock: Clock::start(),
            progress: Arc::new(progress),
        }
    }

    /// Returns the number of acknowledged records of each publisher so far.
    pub fn acked(&self) -> Vec<usize> {
        self.progress
            .iter()
            .map(|count| count.load(Ordering::Relaxed))
            .collect()
    }

    fn note_acked(&self, publisher: usize, records: usize) {
        self.progress[publisher].fetch_add(records, Ordering::Relaxed);
    }
}

/// A stop signal shared by several workers.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Signals the workers to stop.
    pub fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns whether the workers have been signaled to stop.
    pub fn stopped(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Workers that stop together.
#[derive(Debug, Default)]
pub struct Crew {
    /// The workers' stop signal.
    pub stop: Stop,
    workers: JoinSet<History>,
}

impl Crew {
    /// Spawns another worker.
    pub fn add(&mut self, worker: impl Future<Output = History> + Send + 'static) {
        self.workers.spawn(worker);
    }

    /// Stops all workers and merges their observations into `history`.
    ///
    /// # Panics
    /// When a worker panicked.
    pub async fn finish(mut self, history: &mut History) {
        self.stop.stop();
        while let Some(seen) = self.workers.join_next().await {
            history.merge(seen.expect("workers don't panic"));
        }
    }
}

/// Returns the outcome of a mutating request that got no response. Only a request that never
/// reached a broker is certain to have had no effect.
fn unanswered<T>(error: &reqwest::Error) -> Outcome<T> {
    let why = format!("{error:?}");
    if error.is_connect() {
        Outcome::Refused(why)
    } else {
        Outcome::Unknown(why)
    }
}

/// Chooses the broker for each of a worker's requests. The worker switches to the next broker after
/// a failure, and also after a fixed number of responses.
#[derive(Debug)]
struct Route {
    broker: u32,
    answered: u32,
    rng: Rng,
}

/// The number of consecutive responses after which a worker switches brokers, so that every broker
/// serves every worker.
const TURN: u32 = 64;

impl Route {
    fn new(cluster: &Arc<dyn Brokers>, seed: u64) -> Self {
        let mut route = Self {
            broker: 0,
            answered: 0,
            rng: Rng::new(seed),
        };
        route.broker = route.rng.pick(&cluster.ids()).unwrap_or_default();
        route
    }

    fn answered(&mut self, cluster: &Arc<dyn Brokers>) {
        self.answered += 1;
        if self.answered.is_multiple_of(TURN) {
            self.next(cluster);
        }
    }

    /// Switches to the next broker after a failure, and pauses briefly.
    async fn failed(&mut self, cluster: &Arc<dyn Brokers>) {
        self.next(cluster);
        tokio::time::sleep(PACE).await;
    }

    /// Switches to the next broker in round-robin order, so that repeated failures reach every
    /// broker in turn.
    fn next(&mut self, cluster: &Arc<dyn Brokers>) {
        let ids = cluster.ids();
        self.broker = ids
            .iter()
            .copied()
            .find(|id| *id > self.broker)
            .or(ids.first().copied())
            .unwrap_or_default();
    }
}
