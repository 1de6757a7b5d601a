//! Repairs corrupt batches from other replicas.

use crate::cluster::broker::Broker;
use crate::cluster::copies::stored_at;
use crate::store::{CorruptBatch, StoreError};
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::partition::Role;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Pause before a failed repair is retried, unless more corruption is found.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The shortest pause before a failed repair is retried. A scrub can find many batches in a row, and
/// each would otherwise repeat all earlier failures.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// A repair that has failed for this long is reported, and then retried at this interval.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks a batch whose repair has failed so far.
#[derive(Clone, Copy)]
struct Failure {
    since: Instant,
    is_reported: bool,
}

/// Repairs batches until cancelled.
///
/// # Errors
/// Fails if this broker leads a partition with an uncommitted batch that it cannot repair.
pub(crate) async fn run(broker: Broker, cancel: CancellationToken) -> anyhow::Result<()> {
    let rounds = async {
        let mut failures = BTreeMap::new();
        loop {
            let failed = repair_all(&broker).await;
            failures.retain(|place, _| failed.contains(place));
            for (partition, offset) in failed {
                let failure = failures.entry((partition, offset)).or_insert(Failure {
                    since: Instant::now(),
                    is_reported: false,
                });
                escalate(&broker, partition, offset, failure)?;
            }

            let is_recent = failures.values().any(|failure| !failure.is_reported);
            let found_more = async {
                if !failures.is_empty() {
                    tokio::time::sleep(RETRY_PAUSE_MIN).await;
                }
                broker.inner.store.corruption().found().await;
            };
            tokio::select! {
                () = found_more => {}
                () = tokio::time::sleep(if is_recent { RETRY_PAUSE } else { FAILURE_TIMEOUT }) => {}
            }
        }
    };
    cancel.run_until_cancelled(rounds).await.unwrap_or(Ok(()))
}

/// Attempts once to repair each batch that is known to be corrupt. Returns the partition and offset
/// of each batch that could not be repaired.
async fn repair_all(broker: &Broker) -> BTreeSet<(TopicPartition, Offset)> {
    let store = &broker.inner.store;
    let report = || {
        let count = store.corruption().partitions().len();
        broker
            .inner
            .metrics
            .corrupt_replicas
            .set(i64::try_from(count).unwrap_or(i64::MAX));
    };
    report();

    let mut failed = BTreeSet::new();
    let mut segments = BTreeSet::new();
    for (partition, offset) in store.corruption().offsets() {
        let repaired = repair(broker, partition, offset, &mut segments).await;
        if !repaired
            .inspect_err(|error| tracing::debug!(%partition, offset, %error, "a repair failed"))
            .unwrap_or(false)
        {
            failed.insert((partition, offset));
        }
    }

    // Scrub (read and verify) all batches of each segment in which a batch was repaired. A corrupt
    // SQLite page usually holds several batches, so other batches in that segment may be corrupt
    // too.
    for segment in segments {
        if let Err(error) = store.scrub_segment(segment).await {
            tracing::debug!(segment, %error, "a segment could not be scrubbed");
        }
    }
    report();
    failed
}

/// Repairs one batch, and returns whether it is now intact, deleted or unused. Adds the segment
/// that held the corrupt batch to `segments`.
async fn repair(
    broker: &Broker,
    partition: TopicPartition,
    offset: Offset,
    segments: &mut BTreeSet<i64>,
) -> Result<bool, StoreError> {
    let store = &broker.inner.store;
    if !store.recheck(partition, offset).await? {
        return Ok(true);
    }

    let Some(image) = broker.image() else {
        return Ok(false);
    };
    let Some(entry) = image.partition(partition) else {
        return Ok(false);
    };
    let corrupt = |sources: &[BrokerId]| CorruptBatch {
        partition,
        offset,
        high_watermark: broker
            .view(partition)
            .map_or(0, |view| view.borrow().high_watermark),
        is_compacted: image
            .topics
            .get(&partition.topic)
            .is_some_and(|topic| topic.config.compact && !topic.name.is_internal()),
        is_source_in_sync: matches!(sources, [only] if entry.isr.contains(only)),
        rules: broker.inner.rules,
    };
    let mut sources: Vec<BrokerId> = entry
        .replicas
        .iter()
        .copied()
        .filter(|id| *id != broker.id() && image.is_alive(*id))
        .collect();
    sources.sort_by_key(|id| !entry.isr.contains(id));

    let last_stable = || {
        let view = broker.view(partition);
        view.map_or(Offset::MAX, |view| view.borrow().last_stable())
    };
    // Each other replica may lack another batch of the extent, so the last attempt combines them.
    let together = (sources.len() > 1).then_some(&sources[..]);
    let attempts: Vec<_> = sources.chunks(1).chain(together).collect();
    for sources in attempts {
        let fetch = |from, copies| async move {
            for source in sources {
                if let Some(batches) = stored_at(broker, *source, partition, from, copies).await
                    && !batches.is_empty()
                {
                    return batches;
                }
            }
            Vec::new()
        };
        if let Some(repaired) = store.repair(corrupt(sources), fetch, last_stable).await? {
            broker.inner.metrics.batches_mended.inc_by(repaired.batches);
            let topic = topic_name(&image, partition);
            tracing::warn!(topic, %partition, offset, batches = repaired.batches, from = ?sources, "corrupt batches were repaired from another replica");
            segments.insert(repaired.segment);
            return Ok(true);
        }
    }
    // A replica that has moved away is not read, and keeps batches that the others have deleted.
    let has_moved = !entry.replicas.contains(&broker.id());
    if has_moved {
        store.corruption().remove(partition, offset);
    }
    Ok(has_moved)
}

fn topic_name(image: &Image, partition: TopicPartition) -> Option<&str> {
    image
        .topics
        .get(&partition.topic)
        .map(|topic| topic.name.as_str())
}

/// Handles a failed repair of the batch at `offset`. Once the repair has been failing for
/// `FAILURE_TIMEOUT`, logs an error. From then on, also fails if all of these hold: this broker is
/// the leader, the batch is uncommitted, and another in-sync replica could take over.
fn escalate(
    broker: &Broker,
    partition: TopicPartition,
    offset: Offset,
    failure: &mut Failure,
) -> anyhow::Result<()> {
    let Some(image) = broker.image() else {
        // This broker has no cluster metadata yet, so the repair could not have contacted any other
        // replica. Restart the timeout instead of reporting a failure.
        failure.since = Instant::now();
        return Ok(());
    };
    if failure.since.elapsed() < FAILURE_TIMEOUT {
        return Ok(());
    }
    if !std::mem::replace(&mut failure.is_reported, true) {
        let topic = topic_name(&image, partition);
        tracing::error!(topic, %partition, offset, "a batch is corrupt and could not be repaired: no reachable replica has an intact copy, or the disk is full");
    }

    // If the leader's only copy of an uncommitted batch is corrupt, no follower can replicate past
    // it, and nothing more can be committed. Exit in that case, so that another replica becomes the
    // leader and the batch is truncated.
    let is_uncommitted = broker
        .online_view(partition)
        .is_some_and(|view| view.role == Role::Leader && offset >= view.high_watermark);
    let has_successor = image
        .partition(partition)
        .is_some_and(|entry| image.count_alive(&entry.isr) > 1);
    anyhow::ensure!(
        !(is_uncommitted && has_successor),
        "the uncommitted batch at {offset} of {partition} is corrupt, so another broker must lead: restart this one"
    );
    Ok(())
}
