//! Notifies the user when a request is being retried because no broker responds, and again when a
//! broker responds.

use super::CallError;
use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The user is notified if a request has had no response for this long.
const TOLD_AFTER: Duration = Duration::from_millis(800);
/// The upper limit of the delay after which a slow response causes a notice. The delay doubles
/// after each such notice, so that a broker that is always slow does not cause constant notices.
const SLOW_TOLD_AFTER_MAX: Duration = Duration::from_secs(30);

/// A notification that a request is waiting for a response, or that a broker has responded again.
/// It is passed to the [`super::TransportConfig::notice`] callback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A request has no response yet and is still being attempted.
    Waiting {
        /// The most recent error.
        last: String,
    },
    /// A broker has responded after a `Waiting` notice.
    Answered {
        /// The address of the broker.
        broker: String,
    },
}

/// A request's current broker and most recent error.
#[derive(Debug, Default)]
pub(super) struct Progress(Mutex<Asked>);

#[derive(Clone, Debug, Default)]
struct Asked {
    broker: String,
    failure: Option<String>,
}

impl Progress {
    /// Records the broker of the current attempt.
    pub(super) fn asks(&self, broker: &str) {
        broker.clone_into(&mut self.lock().broker);
    }

    /// Records why an attempt failed.
    pub(super) fn failed(&self, what: &str) {
        self.lock().failure = Some(what.to_owned());
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Asked> {
        self.0.lock().expect("no code panics while it holds this")
    }
}

/// The notification state of all requests of a client, so that each outage is reported only once.
#[derive(Debug)]
pub(super) struct Told(Mutex<State>);

#[derive(Debug)]
struct State {
    /// When the current outage was reported, if there is one.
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
    /// Waits for a request's outcome, and notifies the user through `tell` if the request takes
    /// long. `waits` marks a request that is expected to take long, such as a long-poll. Such a
    /// request causes a notice only after an attempt has failed.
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

    /// Returns the notice for a waiting request, unless an outage has already been reported.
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

    /// Handles a response, and returns whether it ends the outage that was reported to the user. It
    /// does if the request started after the report, or if the request waited long enough for a
    /// notice (`waited`).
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
