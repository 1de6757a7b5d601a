//! The operator's own listener: metrics and probes.

use crate::controller::Pulse;
use crate::metrics::Metrics;
use axum::Router;
use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::routing::get;
use pubsub_core::wire::metrics::negotiated;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The reconcile loop of the active operator is considered stuck if it has not iterated for this
/// long. A healthy loop iterates every second, even when it is idle.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// The state from which probes and metrics are served.
#[derive(Clone)]
pub struct Probes {
    pub metrics: Arc<Metrics>,
    /// The reconcile loop's progress.
    pub pulse: Arc<Pulse>,
    last: Arc<Mutex<(u64, Instant)>>,
}

impl Probes {
    pub fn new(metrics: Arc<Metrics>, pulse: Arc<Pulse>) -> Self {
        Self {
            metrics,
            pulse,
            last: Arc::new(Mutex::new((0, Instant::now()))),
        }
    }

    /// Returns whether the loop is making progress, or the operator is on standby.
    fn alive(&self, now: Instant) -> bool {
        let mut last = self
            .last
            .lock()
            .expect("no code panics while it holds the pulse");
        let turns = self.pulse.turns();
        if last.0 != turns || self.metrics.leading.get() == 0 {
            *last = (turns, now);
        }
        now.saturating_duration_since(last.1) < STUCK_AFTER
    }

    /// Returns whether the operator is on standby or has listed all objects.
    fn ready(&self) -> bool {
        self.metrics.leading.get() == 0 || self.pulse.synced()
    }
}

/// Serves metrics and probes until `stop` is cancelled.
///
/// # Errors
/// Fails if the server fails.
pub async fn serve(
    listener: TcpListener,
    probes: Probes,
    stop: CancellationToken,
) -> std::io::Result<()> {
    let router = Router::new()
        .route("/metrics", get(metrics))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .with_state(probes);
    axum::serve(listener, router)
        .with_graceful_shutdown(stop.cancelled_owned())
        .await
}

async fn metrics(State(probes): State<Probes>, headers: HeaderMap) -> impl IntoResponse {
    let accept = headers
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let (media, text) = negotiated(probes.metrics.render(), accept);
    ([(CONTENT_TYPE, media)], text)
}

async fn livez(State(probes): State<Probes>) -> (StatusCode, &'static str) {
    if probes.alive(Instant::now()) {
        (StatusCode::OK, "ok\n")
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "the reconcile loop has been stuck for 30 s: restart the pod\n",
        )
    }
}

async fn readyz(State(probes): State<Probes>) -> (StatusCode, &'static str) {
    if probes.ready() {
        (StatusCode::OK, "ok\n")
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "topics are not listed yet: is the definition installed, and may the operator list them?\n",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loop_that_should_turn_and_does_not_is_stuck() {
        let probes = Probes::new(Arc::default(), Arc::default());
        let began = Instant::now();
        assert!(
            probes.alive(began + 2 * STUCK_AFTER) && probes.ready(),
            "one that stands by has nothing to do"
        );
        probes.metrics.leading.set(1);
        assert!(
            probes.alive(began + 2 * STUCK_AFTER) && !probes.ready(),
            "it knows no objects yet"
        );
        assert!(!probes.alive(began + 4 * STUCK_AFTER));
    }
}
