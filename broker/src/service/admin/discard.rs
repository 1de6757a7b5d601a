//! Giving up corrupt data: the files of a replaced volume, and batches of internal topics of which
//! no replica has an intact copy. Both are decided by reading the other replicas now.

use crate::cluster::copies::stored_at;
use crate::service::Service;
use crate::service::admin::recovery::authorize_recovery;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, internal, unavailable, unreadable};
use crate::service::router::reply::WithBatches;
use crate::store::Copies;
use pubsub_core::control::image::PartitionEntry;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::peer::request::ExportRecords;
use pubsub_core::record::Batch;
use pubsub_core::repair::fitted;
use pubsub_core::wire::corrupt::{CorruptData, LostRange};
use pubsub_core::wire::error::ProblemCode;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The number of bytes to read from a local replica at a time.
const PAGE_BYTES: usize = 1 << 20;
/// How often, and at which interval, records are requested again until they are committed.
const STALLS_MAX: u32 = 20;
const STALL_PAUSE: Duration = Duration::from_millis(500);

/// The kinds of corrupt data to give up.
#[derive(Clone, Copy)]
pub(crate) struct Discard {
    pub(crate) files: bool,
    pub(crate) batches: bool,
}

/// What the replicas have from some offset on.
enum Found {
    Intact { batches: Vec<Batch>, end: Offset },
    Lost { end: Offset },
}

/// Reports this broker's corrupt data, and gives up the kinds that `discard` names.
///
/// # Errors
/// 401 or 403; 409 if this broker is not `broker`, or the other replicas do not confirm.
pub(crate) async fn discard_corrupt(
    service: &Service,
    cx: &Context,
    broker: BrokerId,
    discard: Discard,
    deadline: Instant,
) -> ServiceResult<CorruptData> {
    service.image().await?;
    authorize_recovery(service, cx, broker)?;

    let outcome = timeout_at(deadline, find_and_discard(service, discard))
        .await
        .unwrap_or_else(|_| {
            Err(unavailable("the replicas could not be read within `timeout_ms`").perhaps_done())
        });
    if discard.files || discard.batches {
        cx.audit(
            "cluster.discard",
            &broker.to_string(),
            outcome.as_ref().err(),
        );
    }
    outcome
}

async fn find_and_discard(service: &Service, discard: Discard) -> ServiceResult<CorruptData> {
    let store = &service.store;
    let image = service.image().await?;
    let mut found = CorruptData::default();
    for (at, topic, entry) in image.partitions() {
        if !topic.name.is_internal() || !store.corruption().affects(at) {
            continue;
        }
        let name = format!("{}/{}", topic.name, at.partition);
        if let Some(down) = entry.replicas.iter().find(|id| !image.is_alive(**id)) {
            return Err(conflict(format!(
                "broker {down} may have an intact copy of {name}: start it, with an empty volume if its own is lost"
            )));
        }
        let ranges = lost_ranges(service, at, entry).await.map_err(|error| {
            conflict(format!(
                "the replicas of {name} could not be checked: {error}"
            ))
        })?;
        for Range { start, end } in ranges {
            if discard.batches {
                discard_batches(service, at, entry, start).await?;
                tracing::warn!(
                    partition = name,
                    start,
                    end,
                    "corrupt records were discarded"
                );
            }
            let mut range = LostRange::default();
            range.topic = topic.name.to_string();
            range.partition = at.partition;
            range.start = start;
            range.end = end;
            found.lost.push(range);
        }
    }

    found.file_bytes = store.quarantined_bytes();
    if found.file_bytes > 0 && discard.files {
        discard_files(service).await?;
    } else if found.file_bytes > 0 {
        found.files_needed = confirm_copies(service).await.err().map(|it| it.to_string());
    }
    Ok(found)
}

/// Deletes the files of corrupt volumes, once all their partitions have an intact copy.
///
/// # Errors
/// 409 if that is not confirmed; nothing was deleted.
pub(crate) async fn discard_files(service: &Service) -> ServiceResult<()> {
    confirm_copies(service).await?;
    let deleted = service.store.delete_quarantine().await;
    deleted.map_err(|error| internal("delete the files of a corrupt volume", &error))
}

/// Checks that each of this broker's partitions is either copied again, or readable in full at
/// its leader. Being in sync is not enough for another broker, which may not have found its own
/// corruption yet.
async fn confirm_copies(service: &Service) -> ServiceResult<()> {
    // Until then, the ISRs are about the old volume.
    if !service.broker.status().registered {
        return Err(conflict("this broker has not rejoined the cluster yet"));
    }

    let image = service.image().await?;
    let corruption = service.store.corruption();
    let mut read = Vec::new();
    for (at, topic, entry) in image.partitions() {
        let is_copied = entry.isr.contains(&service.id) && !corruption.affects(at);
        if is_copied || !entry.replicas.contains(&service.id) {
            continue;
        }
        let unconfirmed = |reason: String| {
            conflict(format!(
                "no intact copy of {}/{} is confirmed: {reason}",
                topic.name, at.partition
            ))
        };
        let leader = entry
            .leader
            .ok_or_else(|| unconfirmed("it has no leader".to_owned()))?;
        read_through(service, leader, at)
            .await
            .map_err(|error| unconfirmed(error.to_string()))?;
        read.push((at, leader));
    }

    // Reading may have taken hours.
    let image = service.image().await?;
    for (at, holder) in read {
        let has_left = image
            .partition(at)
            .is_some_and(|entry| !entry.isr.contains(&holder));
        if has_left || !image.is_alive(holder) {
            return Err(conflict(format!("broker {holder} is no longer in sync")));
        }
    }
    Ok(())
}

/// Reads all records that a replica has now.
async fn read_through(
    service: &Service,
    replica: BrokerId,
    partition: TopicPartition,
) -> ServiceResult<()> {
    let page = |from| service.ask(replica, ExportRecords(partition, from, PAGE_BYTES));
    let WithBatches(first, _) = page(0).await?;
    let mut at = first.next;
    let mut stalls = 0;
    while at < first.log_end {
        let WithBatches(head, _) = page(at).await?;
        if head.next == at {
            stalls += 1;
            if stalls > STALLS_MAX {
                return Err(unavailable(format!("offset {at} is not committed yet")));
            }
            sleep(STALL_PAUSE).await;
        }
        at = head.next;
    }
    Ok(())
}

async fn lost_ranges(
    service: &Service,
    partition: TopicPartition,
    entry: &PartitionEntry,
) -> ServiceResult<Vec<Range<Offset>>> {
    let WithBatches(log, _) = service
        .ask(
            service.id,
            ExportRecords(partition, Offset::MAX, PAGE_BYTES),
        )
        .await?;
    let mut lost = Vec::new();
    let mut at = log.log_start;
    while at < log.high_watermark {
        at = match find_copy(service, partition, entry, at).await? {
            Found::Intact { end, .. } => end,
            Found::Lost { end } => {
                lost.push(at..end);
                end
            }
        };
    }
    Ok(lost)
}

/// Fails unless a replica returns records, or each reports that its own are corrupt.
async fn find_copy(
    service: &Service,
    partition: TopicPartition,
    entry: &PartitionEntry,
    from: Offset,
) -> ServiceResult<Found> {
    let mut replicas = vec![service.id];
    replicas.extend(entry.isr.iter().filter(|id| **id != service.id));

    let mut end = Offset::MAX;
    for replica in replicas {
        match service
            .ask(replica, ExportRecords(partition, from, PAGE_BYTES))
            .await
        {
            Ok(WithBatches(head, batches)) if head.next > from => {
                return Ok(Found::Intact {
                    batches,
                    end: head.next,
                });
            }
            Ok(_) => return Err(unavailable(format!("broker {replica} is behind"))),
            Err(error) => end = end.min(error.0.log_end.ok_or(error)?),
        }
    }
    find_outside_isr(service, partition, entry, from..end).await
}

/// A replica may be out of sync only because it cannot copy a later batch. It counts if it has
/// this one from the same leader.
async fn find_outside_isr(
    service: &Service,
    partition: TopicPartition,
    entry: &PartitionEntry,
    corrupt: Range<Offset>,
) -> ServiceResult<Found> {
    let broker = &service.broker;
    let epochs = service.store.epochs(partition).await;
    let epochs = epochs.map_err(|error| unreadable(&error))?;
    let fit = |batch| fitted(batch, corrupt.clone(), &epochs, broker.inner.rules);

    let is_outside = |id: &&BrokerId| **id != service.id && !entry.isr.contains(id);
    let replicas: Vec<_> = entry.replicas.iter().filter(is_outside).collect();
    for replica in replicas {
        let stored = stored_at(broker, *replica, partition, corrupt.start, Copies::Stored)
            .await
            .ok_or_else(|| unavailable(format!("broker {replica} does not respond")))?;
        if let Some(batch) = stored.into_iter().next().and_then(fit) {
            return Ok(Found::Intact {
                end: batch.end_offset(),
                batches: vec![batch],
            });
        }
    }
    Ok(Found::Lost { end: corrupt.end })
}

/// Replaces the lost batches in the extent of `offset` with gaps. The other replicas get those
/// gaps through their own repairs.
async fn discard_batches(
    service: &Service,
    partition: TopicPartition,
    entry: &PartitionEntry,
    offset: Offset,
) -> ServiceResult<()> {
    let store = &service.store;
    let epochs = &store
        .epochs(partition)
        .await
        .map_err(|error| unreadable(&error))?;
    let fetch = |from: Offset| async move {
        let epoch = epochs.iter().rfind(|(_, start)| *start <= from);
        match (find_copy(service, partition, entry, from).await, epoch) {
            (Ok(Found::Intact { batches, .. }), _) => batches,
            (Ok(Found::Lost { end }), Some((epoch, _))) => {
                let first = Batch::gaps(from..end).take(1);
                first.map(|gap| gap.placed(from, *epoch, 0)).collect()
            }
            (Ok(Found::Lost { .. }), None) | (Err(_), _) => Vec::new(),
        }
    };

    match store.patch(partition, offset, fetch).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(unavailable(
            "the disk is full, or a replica changed meanwhile; try again",
        )
        .perhaps_done()),
        Err(error) => Err(unreadable(&error)),
    }
}

fn conflict(detail: impl Into<String>) -> ServiceError {
    ServiceError::new(ProblemCode::Conflict, detail)
}
