//! The scrubber, which reads and verifies all stored data once per configured period. Its purpose
//! is to find corruption early, while other replicas still have an intact copy to repair from.

use crate::cluster::broker::Broker;
use crate::store::IndexKind;
use crate::store::{Store, StoreError};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// Delay between startup and the first scrub, so that the scrub does not slow down replicas that
/// are catching up with their leaders.
const START_DELAY: Duration = Duration::from_secs(60);
/// Interval between verifications of the catalog. The catalog is verified more often than the
/// batches, because it is small and because it determines which data is deleted.
const CATALOG_PERIOD: Duration = Duration::from_secs(600);
/// The minimum scrub rate. Without it, scrubbing a small volume would be stretched over the whole
/// period, and the broker might restart before it finished.
const BYTES_PER_SECOND_MIN: f64 = (1 << 20) as f64;
/// Each step is followed by a pause of at least this many times its duration, so a busy disk slows
/// the scrubber down.
const PAUSE_FACTOR: u32 = 9;

/// Verifies the stored batches and the catalog periodically, until `cancel` is cancelled.
///
/// # Errors
/// This function never fails. The repair task handles corrupt batches, and the store stops if its
/// catalog is corrupt.
pub(crate) async fn run(
    broker: Broker,
    period: Duration,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let batches = async {
        sleep(START_DELAY.min(period)).await;
        loop {
            let started = Instant::now();
            match scrub_batches(&broker, period).await {
                Ok(()) => {
                    broker.inner.metrics.scrub_passes.inc();
                    sleep(period.saturating_sub(started.elapsed())).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "scrubbing was interrupted");
                    sleep(START_DELAY.min(period)).await;
                }
            }
        }
    };
    let catalog = scrub_catalog(&broker.inner.store, CATALOG_PERIOD.min(period));
    cancel
        .run_until_cancelled(futures::future::join(batches, catalog))
        .await;
    Ok(())
}

async fn scrub_catalog(store: &Store, period: Duration) {
    let mut pause = period;
    loop {
        sleep(pause).await;
        let started = Instant::now();
        if let Err(error) = store.scrub_catalog().await {
            tracing::warn!(%error, "the catalog could not be verified");
        }
        pause = period.max(started.elapsed() * PAUSE_FACTOR);
    }
}

/// Verifies the key index, and the batches that exist now.
async fn scrub_batches(broker: &Broker, period: Duration) -> Result<(), StoreError> {
    let store = &broker.inner.store;
    for kind in IndexKind::ALL {
        store.index(kind).scrub().await;
    }

    // Aim to finish in half the period, which leaves time for the longer pauses when the disk is
    // busy.
    let bytes = store.sizes().values().sum::<u64>() as f64;
    let bytes_per_second = (2.0 * bytes / period.as_secs_f64()).max(BYTES_PER_SECOND_MIN);

    // Start at a random replica. Otherwise a broker that restarts often would only ever scrub the
    // first few.
    let mut replicas = store.ranges();
    let first = rand::random_range(0..=replicas.len());
    replicas.rotate_left(first);

    for (partition, mut unread) in replicas {
        while !unread.is_empty() {
            let started = Instant::now();
            let Some(scrubbed) = store.scrub(partition, unread.clone()).await? else {
                break;
            };
            unread.start = scrubbed.next;
            broker.inner.metrics.scrubbed_bytes.inc_by(scrubbed.bytes);

            let paced = Duration::from_secs_f64(scrubbed.bytes as f64 / bytes_per_second);
            sleep_until(started + paced.max(started.elapsed() * (1 + PAUSE_FACTOR))).await;
        }
    }
    Ok(())
}
