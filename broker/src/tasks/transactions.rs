//! Writing the markers of decided transactions to their partitions and groups.

use crate::cluster::groups::Decided;
use crate::service::Service;
use crate::service::error::{ServiceResult, failed_by_test, group as group_error};
use crate::service::topics::Topic;
use crate::setbacks::{self, Task};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pubsub_core::group::requests;
use pubsub_core::group::transactions::Ending;
use pubsub_core::ids::{GroupId, TopicPartition};
use pubsub_core::record::transaction::Marker;
use pubsub_core::rules::Weakening;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The timeout for one attempt to write a transaction marker.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after the first failed attempt. It doubles after each further one.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

enum Target {
    Partition(TopicPartition),
    Group(GroupId),
}

/// Completes the transactions received from `decided`, until cancelled. Each transaction gets its
/// own task, so that waiting for an offline partition does not block other transactions.
///
/// # Errors
/// None: failures are retried.
pub(crate) async fn run(
    service: Service,
    mut decided: mpsc::Receiver<Decided>,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let serve = async {
        while let Some(transaction) = decided.recv().await {
            let completion = complete(service.clone(), transaction);
            tokio::spawn(cancel.clone().run_until_cancelled_owned(completion));
        }
    };
    cancel.run_until_cancelled(serve).await;
    Ok(())
}

/// Writes a transaction's markers to all participants concurrently, and then tells the coordinator.
async fn complete(service: Service, Decided { ending, mut reply }: Decided) {
    let writes = FuturesUnordered::new();
    for partition in ending.participants.partitions() {
        writes.push(write_marker(
            &service,
            &ending,
            Target::Partition(partition),
        ));
    }
    for group in &ending.participants.groups {
        writes.push(write_marker(
            &service,
            &ending,
            Target::Group(group.clone()),
        ));
    }

    tokio::select! {
        // The reply channel is closed when the transaction's coordinator changes. Stop here,
        // because the new coordinator writes all the markers again.
        () = reply.closed() => {}
        _ = writes.count() => {
            service.cluster_layer().inner.metrics.transaction_completed(ending.marker.commits);
            // If the coordinator has just changed, the next one writes the markers again.
            let _ = reply.send(());
        }
    }
}

/// Writes a transaction's commit or abort marker to one partition or group, and retries until it
/// succeeds. The decision to commit or abort is final, and the target's readers are blocked until
/// the marker is written.
async fn write_marker(service: &Service, ending: &Ending, target: Target) {
    let mut pause = PAUSE_MIN;
    let mut has_warned = false;
    loop {
        let written = match &target {
            Target::Partition(partition) => {
                write_to_partition(service, ending.marker, *partition).await
            }
            Target::Group(group) => write_to_group(service, ending.marker, group).await,
        };
        let Err(error) = written else {
            return;
        };
        let rules = service.cluster_layer().inner.rules;
        if rules.without(Weakening::FailedMarkersCount) {
            return;
        }

        // Warn only once the retry pause has reached its maximum, because a few failed attempts are
        // normal during a leader change.
        if pause == PAUSE_MAX && !has_warned {
            has_warned = true;
            tracing::warn!(transactional_id = ending.id.as_str(), %error, "a transaction's marker cannot be written yet");
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

async fn write_to_partition(
    service: &Service,
    marker: Marker,
    at: TopicPartition,
) -> ServiceResult<()> {
    let image = service.image().await?;
    let Some(topic) = Topic::of(&image, at.topic) else {
        // The topic was deleted, so it needs no marker.
        return Ok(());
    };

    let batch = marker.batch(crate::clock::trusted_ms());
    match service
        .append_for(Task::Markers, (&topic, at.partition), batch, TIMEOUT)
        .await
    {
        Ok(_) => Ok(()),
        // Treat `ProducerFenced` as success. The error means that the partition has seen a higher
        // producer epoch. Only a later transaction can have that epoch, so the current transaction
        // has already ended in the partition.
        Err(error) if error.code() == ProblemCode::ProducerFenced => Ok(()),
        // A read-only partition refuses a marker only if it has no open transaction.
        Err(error) if error.code() == ProblemCode::TopicReadOnly => Ok(()),
        Err(error) => Err(error),
    }
}

async fn write_to_group(service: &Service, marker: Marker, group: &GroupId) -> ServiceResult<()> {
    let request = requests::end_offsets(group.clone(), marker);
    let write = async {
        let deadline = Instant::now() + TIMEOUT;
        let written = service.cluster_layer().group(request, deadline).await;
        written.map_err(|error| group_error(&error))
    };
    setbacks::step(Task::Markers, write, failed_by_test).await
}
