//! Waiting for a condition with a deadline, the only way in which these tests wait.

use std::time::{Duration, Instant};

/// The interval between checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Returns the factor by which all timeouts of brokers and tests are multiplied. It is read from
/// `PUBSUB_TEST_TIMEOUT_SCALE`, and defaults to 1.
pub fn timeout_scale() -> u32 {
    std::env::var("PUBSUB_TEST_TIMEOUT_SCALE")
        .ok()
        .and_then(|scale| scale.parse().ok())
        .unwrap_or(1)
}

/// Returns a duration multiplied by [`timeout_scale`].
pub fn scaled(duration: Duration) -> Duration {
    duration * timeout_scale()
}

/// Sleeps for `duration`, multiplied by the timeout scale, so that an injected fault stays active
/// for that long. To wait for a condition, use [`eventually`] instead.
pub async fn fault_lasts(duration: Duration) {
    tokio::time::sleep(scaled(duration)).await;
}

/// Polls until `check` succeeds, and returns its result.
///
/// # Panics
/// Panics with the last error if `check` still fails after `deadline`, multiplied by the factor
/// that `timeout_scale` returns.
#[track_caller]
pub fn eventually<T, F>(what: &str, deadline: Duration, check: F) -> impl Future<Output = T>
where
    F: AsyncFnMut() -> anyhow::Result<T>,
{
    let caller = std::panic::Location::caller();
    wait(what.to_owned(), scaled(deadline), check, caller)
}

async fn wait<T>(
    what: String,
    deadline: Duration,
    check: impl AsyncFnMut() -> anyhow::Result<T>,
    caller: &std::panic::Location<'static>,
) -> T {
    match within(&what, deadline, check).await {
        Ok(found) => found,
        Err(error) => panic!("{caller}: {error:#}"),
    }
}

/// Polls until `check` succeeds, and returns its result. The deadline is not scaled.
///
/// # Errors
/// Returns the last error if `check` still fails at the deadline.
pub async fn within<T>(
    what: &str,
    deadline: Duration,
    mut check: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        let reason = match tokio::time::timeout(deadline, check()).await {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(error)) => format!("{error:#}"),
            Err(_) => "the look itself took too long".to_owned(),
        };
        if start.elapsed() >= deadline {
            anyhow::bail!("not within {deadline:?}: {what}; last: {reason}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
