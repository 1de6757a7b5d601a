//! Writing the markers of decided transactions to their partitions and groups.

use crate::cluster::groups::Decided;
use crate::service::Service;
use crate::service::error::ServiceResult;
use crate::service::topics::Topic;
use futures::StreamExt;
use pubsub_core::group::GroupRequest;
use pubsub_core::group::transactions::Ending;
use pubsub_core::ids::TopicPartition;
use pubsub_core::record::Batch;
use pubsub_core::wire::error::ErrorCode;
use std::fmt::Display;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Markers of one transaction that are under way at the same time.
const AT_ONCE: usize = 1_024;
/// How long one attempt may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between attempts doubles from the first to the last.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// Completes transactions until cancelled. None waits for another, whose partition may be offline.
///
/// # Errors
/// None: what fails is retried.
pub(crate) async fn run(
    service: Service,
    mut decided: mpsc::Receiver<Decided>,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let decided = futures::stream::poll_fn(move |context| decided.poll_recv(context));
    cancel.run_until_cancelled(decided.for_each_concurrent(None, |one| complete(&service, one))).await;
    Ok(())
}

async fn complete(service: &Service, Decided { ending, mut reply }: Decided) {
    tokio::select! {
        // The next coordinator starts over.
        () = reply.closed() => {}
        () = write_markers(service, &ending) => drop(reply.send(())),
    }
}

async fn write_markers(service: &Service, ending: &Ending) {
    let (marker, broker) = (ending.marker, service.cluster_layer());
    let batch = &marker.batch(crate::clock::trusted_ms());
    let partitions = futures::stream::iter(ending.participants.partitions().collect::<Vec<_>>())
        .for_each_concurrent(AT_ONCE, |at| retry(ending, move || append(service, at, batch)));
    let groups =
        futures::stream::iter(ending.participants.groups.clone()).for_each_concurrent(AT_ONCE, |group| {
            let request = GroupRequest::EndOffsets { group, marker };
            retry(ending, move || broker.group(request.clone(), Instant::now() + TIMEOUT))
        });
    tokio::join!(partitions, groups);
    broker.inner.metrics.transaction_completed(marker.commits);
}

async fn append(service: &Service, at: TopicPartition, marker: &Batch) -> ServiceResult<()> {
    let Some(topic) = Topic::of(&*service.image().await?, at.topic) else { return Ok(()) };
    match service.append_internal(&topic, at.partition, marker.clone(), TIMEOUT).await {
        // Only a later transaction can have a higher epoch, so this one has ended there.
        Err(error) if error.code() != ErrorCode::ProducerFenced => Err(error),
        _ => Ok(()),
    }
}

async fn retry<T, E: Display, F: Future<Output = Result<T, E>>>(ending: &Ending, attempt: impl Fn() -> F) {
    let (mut pause, mut has_warned) = (PAUSES.0, false);
    while let Some(error) = attempt().await.err().map(|error| error.to_string()) {
        if pause == PAUSES.1 && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(
                transactional_id = ending.id.as_str(),
                error,
                "a transaction's marker cannot be written yet"
            );
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}
