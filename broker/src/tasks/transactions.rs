//! Writing the markers of decided transactions to their partitions and groups.

use crate::cluster::groups::Decided;
use crate::service::Service;
use crate::service::error::{ServiceResult, group as group_error};
use crate::service::topics::Topic;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pubsub_core::group::GroupRequest;
use pubsub_core::group::transactions::Ending;
use pubsub_core::ids::{GroupId, TopicPartition};
use pubsub_core::record::transaction::Marker;
use pubsub_core::wire::error::ProblemCode;

use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Timeout for one attempt.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The initial and maximum pause between attempts. The pause doubles after each attempt.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

enum Target {
    Partition(TopicPartition),
    Group(GroupId),
}

/// Completes transactions until cancelled. They are completed independently, because one may be
/// waiting for an offline partition.
///
/// # Errors
/// None: failures are retried.
pub(crate) async fn run(
    service: Service,
    mut decided: mpsc::Receiver<Decided>,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let serve = async {
        while let Some(one) = decided.recv().await {
            tokio::spawn(
                cancel
                    .clone()
                    .run_until_cancelled_owned(complete(service.clone(), one)),
            );
        }
    };
    cancel.run_until_cancelled(serve).await;
    Ok(())
}

async fn complete(service: Service, Decided { ending, mut reply }: Decided) {
    let partitions = ending.participants.partitions().map(Target::Partition);
    let targets: Vec<_> = partitions
        .chain(
            ending
                .participants
                .groups
                .iter()
                .cloned()
                .map(Target::Group),
        )
        .collect();
    let writes = FuturesUnordered::new();
    for target in targets {
        writes.push(write_marker(&service, &ending, target));
    }
    tokio::select! {
        // The coordinator has changed, and the next one starts over.
        () = reply.closed() => {}
        _ = writes.count() => {
            service.cluster_layer().inner.metrics.transaction_completed(ending.marker.commits);
            let _ = reply.send(());
        }
    }
}

async fn write_marker(service: &Service, ending: &Ending, target: Target) {
    let (mut pause, mut has_warned) = (PAUSES.0, false);
    while let Err(error) = attempt(service, ending.marker, &target).await {
        if pause == PAUSES.1 && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(transactional_id = ending.id.as_str(), %error, "a transaction's marker cannot be written yet");
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}

async fn attempt(service: &Service, marker: Marker, target: &Target) -> ServiceResult<()> {
    let at = match target {
        Target::Partition(at) => *at,
        Target::Group(group) => {
            let request = GroupRequest::EndOffsets {
                group: group.clone(),
                marker,
            };
            let ended = service
                .cluster_layer()
                .group(request, Instant::now() + TIMEOUT)
                .await;
            return ended.map(drop).map_err(|error| group_error(&error));
        }
    };
    let Some(topic) = Topic::of(&*service.image().await?, at.topic) else {
        return Ok(());
    };
    let batch = marker.batch(crate::clock::trusted_ms());
    match service
        .append_internal(&topic, at.partition, batch, TIMEOUT)
        .await
    {
        // Fencing counts as success. Only a later transaction can have a higher epoch, so this one
        // has already ended in that partition.
        Err(error) if error.code() != ProblemCode::ProducerFenced => Err(error),
        _ => Ok(()),
    }
}
