//! Deletes the files of a corrupt volume if the broker's replicas need their space.

use crate::service::Service;
use crate::service::admin::discard::discard_files;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// The shortest pause between two attempts.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// An attempt reads whole logs, so the pause after it is this many times as long as the attempt.
const PAUSE_FACTOR: u32 = 9;

/// Runs until cancelled.
///
/// # Errors
/// Never.
pub(crate) async fn run(service: Service, cancel: CancellationToken) -> anyhow::Result<()> {
    let store = &service.cluster_layer().inner.store;
    let attempts = async {
        loop {
            let started = Instant::now();
            if store.is_crowded_by_quarantine()
                && let Err(error) = discard_files(&service).await
            {
                tracing::warn!(%error, "the files of a corrupt volume were kept, although the replicas need their space");
            }
            sleep(PAUSE_MIN.max(started.elapsed() * PAUSE_FACTOR)).await;
        }
    };
    cancel.run_until_cancelled(attempts).await;
    Ok(())
}
