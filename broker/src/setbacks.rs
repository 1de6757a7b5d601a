//! Fails and holds the writes of background tasks, because random faults seldom land inside so short
//! a step. Only a build for tests reads `PUBSUB_TEST_SETBACKS`. It lists what happens to the first
//! writes of each task, such as `Fail,Pass,Hold`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Long enough for a leader or a coordinator to change meanwhile.
const HOLD_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(crate) enum Task {
    DeadLetters,
    Deliveries,
    Markers,
    Rewrites,
    Repairs,
}

/// The number of writes that each task has begun.
static WRITES: [AtomicUsize; 5] = [const { AtomicUsize::new(0) }; 5];

/// Runs `write`, or returns `failure` if a test lets it fail.
pub(crate) async fn step<T>(
    task: Task,
    write: impl Future<Output = T>,
    failure: impl FnOnce() -> T,
) -> T {
    let setback = next(task);
    match setback.as_deref() {
        Some("Fail") => return failure(),
        Some("Hold") => tokio::time::sleep(HOLD_TIME).await,
        _ => {}
    }

    let result = write.await;
    match setback.as_deref() {
        Some("LoseResponse") => return failure(),
        Some("HoldResponse") => tokio::time::sleep(HOLD_TIME).await,
        _ => {}
    }
    result
}

fn next(task: Task) -> Option<String> {
    if !cfg!(feature = "weakened") {
        return None;
    }
    let setbacks = std::env::var("PUBSUB_TEST_SETBACKS").ok()?;
    let position = WRITES[task as usize].fetch_add(1, Ordering::Relaxed);
    setbacks.split(',').nth(position).map(str::to_owned)
}
