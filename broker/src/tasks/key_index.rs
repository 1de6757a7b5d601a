//! Keeps the key indexes of all replicas up to date. This includes followers, which serve searches,
//! and can serve lookups as soon as they lead.

use crate::cluster::broker::Broker;
use crate::store::{IndexError, IndexKind, StoreError};
use pubsub_core::control::image::Image;
use pubsub_core::ids::TopicPartition;
use pubsub_core::partition::Role;
use std::collections::HashSet;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const UPDATE_EVERY: Duration = Duration::from_secs(1);
/// Maximum time spent on indexing one replica before moving on to the next replica.
const TURN: Duration = Duration::from_millis(250);
/// Interval at which the key index is saved to disk. After a restart, the records that arrived
/// since the last save must be indexed again. A shorter interval would write the same database
/// pages more often.
const SAVE_EVERY: Duration = Duration::from_secs(60);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);

/// Updates the key indexes until cancelled.
///
/// # Errors
/// Never fails. An indexing error is only logged, because the indexes can always be rebuilt from
/// the logs.
pub(crate) async fn run(
    broker: Broker,
    kind: IndexKind,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let rounds = async {
        let mut saved_at = Instant::now();
        let mut has_failed = false;
        let mut reported_lag = 0;
        loop {
            let result = round(&broker, kind, &mut saved_at, &mut reported_lag).await;
            if let Some(error) = result.as_ref().err().filter(|_| !has_failed) {
                let source = std::error::Error::source(error).map(ToString::to_string);
                tracing::warn!(%error, source, "the key index could not be saved");
            }
            has_failed = result.is_err();
            let sizes = IndexKind::ALL.map(|kind| broker.inner.store.index(kind).file_bytes());
            let bytes: u64 = sizes.iter().sum();
            broker
                .inner
                .metrics
                .key_index_bytes
                .set(i64::try_from(bytes).unwrap_or(i64::MAX));
            match result {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => tokio::time::sleep(UPDATE_EVERY).await,
                Err(_) => tokio::time::sleep(PAUSE_AFTER_FAILURE).await,
            }
        }
    };
    cancel.run_until_cancelled(rounds).await;
    Ok(())
}

/// Updates one kind of index of each replica, for at most `TURN` per replica. Returns whether
/// work remains, in which case the next round should start immediately.
async fn round(
    broker: &Broker,
    kind: IndexKind,
    saved_at: &mut Instant,
    reported_lag: &mut i64,
) -> Result<bool, StoreError> {
    let Some(image) = broker.image() else {
        return Ok(false);
    };
    let store = &broker.inner.store;
    let wanted = indexed_replicas(broker, &image, kind);
    let index = store.index(kind);
    index
        .retain(|partition| wanted.contains(&partition))
        .await?;
    let mut lag = 0;
    let mut continues = false;
    for partition in wanted {
        let Some(views) = broker
            .view(partition)
            .filter(|views| views.borrow().role != Role::Offline)
        else {
            continue;
        };
        let until = Instant::now() + TURN;
        match store.update_key_index(kind, partition, &views, until).await {
            Ok(()) => {}
            Err(IndexError::Behind(offsets)) => {
                lag += offsets;
                continues |= Instant::now() >= until;
            }
            Err(error) => tracing::debug!(%partition, %error, "a log could not be indexed"),
        }
        // Do not write the index while the disk is full, because the remaining space is reserved
        // for deletions and consumer group state. New index entries stay in memory, and lookups
        // keep working until those entries reach their memory limit.
        if !store.storage_full() {
            let log_start = views.borrow().log_start;
            continues |= index.make_room().await?;
            index.maintain(partition, log_start).await?;
        }
    }

    // The tasks of both kinds add to one gauge.
    let lag = i64::try_from(lag).unwrap_or(i64::MAX);
    broker
        .inner
        .metrics
        .key_index_lag
        .inc_by(lag - std::mem::replace(reported_lag, lag));
    if saved_at.elapsed() >= SAVE_EVERY && !store.storage_full() {
        index.save_all().await?;
        *saved_at = Instant::now();
    }
    Ok(continues)
}

fn indexed_replicas(broker: &Broker, image: &Image, kind: IndexKind) -> HashSet<TopicPartition> {
    let topics = image.topics.iter().filter(|(_, topic)| match kind {
        IndexKind::Newest => topic.config.compact && !topic.name.is_internal(),
        IndexKind::History => topic.config.index_keys,
    });
    let replicas = topics.flat_map(|(id, topic)| {
        let held = (0..)
            .zip(&topic.partitions)
            .filter(|(_, entry)| entry.replicas.contains(&broker.id()));
        held.map(move |(partition, _)| TopicPartition {
            topic: *id,
            partition,
        })
    });
    replicas.collect()
}
