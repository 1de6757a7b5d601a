//! Telling a person that no broker answers while a request is still tried, and that one answers again.

use super::CallError;
use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A request that has no answer after this long is told of.
const TOLD_AFTER: Duration = Duration::from_millis(800);
/// Slow answers are told of less and less often, up to this wait: some brokers are slow all the time.
const SLOW_TOLD_AFTER_MAX: Duration = Duration::from_secs(30);

/// What [`super::TransportConfig::notice`] is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A request has no response yet, and is tried on.
    Waiting {
        /// What went wrong last.
        last: String,
    },
    /// After that, a broker answered.
    Answered {
        /// Its address.
        broker: String,
    },
}

/// How far a request is.
#[derive(Debug, Default)]
pub(super) struct Progress(Mutex<Asked>);

#[derive(Clone, Debug, Default)]
struct Asked {
    broker: String,
    failure: Option<String>,
}

impl Progress {
    /// Takes note of the broker that is asked now.
    pub(super) fn asks(&self, broker: &str) {
        broker.clone_into(&mut self.lock().broker);
    }

    /// Takes note of why it did not answer.
    pub(super) fn failed(&self, what: &str) {
        self.lock().failure = Some(what.to_owned());
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Asked> {
        self.0.lock().expect("no code panics while it holds this")
    }
}

/// What was told of all requests of a client, so that each trouble is told once.
#[derive(Debug)]
pub(super) struct Told(Mutex<State>);

#[derive(Debug)]
struct State {
    /// Since when brokers are said not to answer.
    since: Option<Instant>,
    slow_after: Duration,
}

impl Default for Told {
    fn default() -> Self {
        Self(Mutex::new(State {
            since: None,
            slow_after: TOLD_AFTER,
        }))
    }
}

impl Told {
    /// Waits for a request's outcome, and has `tell` told if that takes long. A request that `waits` by its nature is told of
    /// only once a try has failed.
    pub(super) async fn watch<T>(
        &self,
        tell: fn(&Notice),
        progress: &Progress,
        waits: bool,
        request: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let begun = Instant::now();
        let mut request = pin!(request);
        let mut waited = false;
        let outcome = loop {
            tokio::select! {
                biased;
                outcome = &mut request => break outcome,
                () = tokio::time::sleep(TOLD_AFTER), if !waited => {}
            }
            let asked = progress.lock().clone();
            waited = asked.failure.is_some() || !waits && begun.elapsed() >= self.lock().slow_after;
            if waited && let Some(notice) = self.waiting(asked) {
                tell(&notice);
            }
        };
        if matches!(outcome, Ok(_) | Err(CallError::Refused { .. })) && self.answered(begun, waited)
        {
            tell(&Notice::Answered {
                broker: progress.lock().broker.clone(),
            });
        }
        outcome
    }

    /// Returns what to tell of a request that waits, unless brokers are said not to answer already.
    fn waiting(&self, asked: Asked) -> Option<Notice> {
        let mut state = self.lock();
        if state.since.is_some() {
            return None;
        }
        state.since = Some(Instant::now());
        let last = asked.failure.unwrap_or_else(|| {
            state.slow_after = (state.slow_after * 2).min(SLOW_TOLD_AFTER_MAX);
            format!("{}: no response yet", asked.broker)
        });
        Some(Notice::Waiting { last })
    }

    /// Returns whether an answer is news: to a request that had to wait, or that was made since others wait.
    fn answered(&self, begun: Instant, waited: bool) -> bool {
        let mut state = self.lock();
        let is_news = state.since.is_some_and(|since| waited || begun >= since);
        if is_news {
            state.since = None;
        }
        is_news
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.lock().expect("no code panics while it holds this")
    }
}
