//! Background tasks for the volume. They monitor its free space, report which encryption keys are
//! in use, and store the topic names for people who inspect the files.

use crate::cluster::broker::Broker;
use crate::cluster::control::ToControl;
use crate::metrics::KeyLabel;
use anyhow::Context;
use pubsub_core::control::Input;
use pubsub_core::partition;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Stores the topic names in `pubsub.sqlite`, for people who inspect that file.
///
/// # Errors
/// Fails if the store has stopped.
pub(crate) async fn name_topics(broker: Broker, cancel: CancellationToken) -> anyhow::Result<()> {
    let mut images = broker.images();
    let mut named = BTreeSet::new();
    loop {
        tokio::select! {
            () = cancel.cancelled() => return Ok(()),
            changed = images.changed() => if changed.is_err() { return Ok(()) },
        }
        let Some(image) = images.borrow_and_update().clone() else {
            continue;
        };
        let fresh = image.topics.iter().filter(|(id, _)| !named.contains(*id));
        let fresh: Vec<_> = fresh.map(|(id, topic)| (*id, topic.name.clone())).collect();
        if !fresh.is_empty() {
            named.extend(fresh.iter().map(|(id, _)| *id));
            broker
                .inner
                .store
                .name_topics(fresh)
                .await
                .context("name topics")?;
        }
    }
}

/// Interval at which the replicas' rows in the table `part` are brought up to date. Only external
/// tools that read the database file need current rows. The broker itself can derive the same
/// information from the stored batches.
const PARTS_SAVED_EVERY: Duration = Duration::from_secs(5);

/// Runs until cancelled, and periodically updates the replicas' rows in the SQLite table `part`.
/// Also updates the metrics for encryption keys in use and for files quarantined from corrupt
/// volumes.
///
/// # Errors
/// Never.
pub(crate) async fn save_and_report(
    broker: Broker,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let store = &broker.inner.store;
    let metric = &broker.inner.metrics.store_key_bytes;
    let mut used = BTreeSet::<String>::new();
    let work = async {
        loop {
            if let Ok(bytes) = store.bytes_by_key().await {
                for key in used.extract_if(.., |key| !bytes.contains_key(key)) {
                    tracing::info!(
                        key,
                        "all records that had this storage key are re-encrypted or deleted"
                    );
                    metric.remove(&KeyLabel { key });
                }
                for (key, bytes) in bytes {
                    metric
                        .get_or_create(&KeyLabel { key: key.clone() })
                        .set(i64::try_from(bytes).unwrap_or(i64::MAX));
                    used.insert(key);
                }
            }
            let volume = store.clone();
            if let Ok(count) =
                tokio::task::spawn_blocking(move || volume.measure_quarantine()).await
            {
                broker
                    .inner
                    .metrics
                    .quarantined_volumes
                    .set(i64::try_from(count).unwrap_or(i64::MAX));
            }
            tokio::time::sleep(PARTS_SAVED_EVERY).await;
            store.save_parts().await;
        }
    };
    cancel.run_until_cancelled(work).await;
    Ok(())
}

/// The interval at which the volume's state is resent to the control task even if it has not
/// changed.
///
/// The disk can fill up and recover between two checks, unnoticed by this task. If the control task
/// failed to write meanwhile, it considers the disk full until the next report.
const SPACE_TOLD_AGAIN: Duration = Duration::from_secs(10);

/// Reports to the control state machine whether the volume accepts writes, so that leadership moves
/// away before the volume is full.
///
/// # Errors
/// Never.
pub(crate) async fn watch_space(broker: Broker, cancel: CancellationToken) -> anyhow::Result<()> {
    let mut healthy = true;
    let mut reserve = true;
    let mut was_backlogged = false;
    let mut told: Option<Instant> = None;
    while cancel
        .run_until_cancelled(tokio::time::sleep(Duration::from_millis(500)))
        .await
        .is_some()
    {
        let is_backlogged = broker.inner.store.is_backlogged();
        if reserve != broker.inner.store.has_reserve() {
            reserve = !reserve;
            if !reserve {
                tracing::warn!(
                    "the disk reserve is exhausted: this broker has also stopped storing group state"
                );
            }
            broker
                .inner
                .replicas
                .send(partition::Input::Reserve { available: reserve })
                .await;
        }
        let now_healthy = !broker.inner.store.storage_full();
        if is_backlogged != was_backlogged {
            was_backlogged = is_backlogged;
            told = None;
        }
        if now_healthy != healthy {
            healthy = now_healthy;
            let free_bytes = broker.inner.store.free_bytes();
            if healthy {
                tracing::info!(
                    free_bytes,
                    "the disk has free space again: this broker accepts records"
                );
            } else {
                tracing::warn!(
                    free_bytes,
                    "the disk is nearly full: this broker refuses records, and other brokers lead its \
                     partitions"
                );
            }
        } else if told.is_some_and(|told| told.elapsed() < SPACE_TOLD_AGAIN) {
            continue;
        }
        told = Some(Instant::now());
        // Also report the storage as unhealthy if the head is full and cannot be flushed. Follower
        // replicas on this broker then stop appending, so the head does not keep growing.
        broker
            .inner
            .replicas
            .send(partition::Input::Storage {
                healthy: healthy && !is_backlogged,
            })
            .await;
        // A failed send is ignored, because the control task stops only when the whole process is
        // exiting.
        let _ = broker
            .inner
            .control
            .inbox
            .send(ToControl::Input(Input::Storage { healthy }))
            .await;
    }
    Ok(())
}
