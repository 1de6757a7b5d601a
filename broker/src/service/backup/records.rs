//! Export and import of a partition's batches, as they are stored.

use super::{
    COMMIT_WAIT, FORWARD_WAIT, allow_export, import_topic, invalid, local_view, other_leader,
    retriable, settled_view,
};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, append as append_error, internal, unreadable};
use crate::service::memory::{Lease, no_memory};
use bytes::Bytes;
use pubsub_core::backup::batches_to_import;
use pubsub_core::group::redrive::with_backup_marks;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::limits::POLL_BYTES_MAX;
use pubsub_core::partition::{AppendError, ReplicaView};
use pubsub_core::peer::{ExportHead, Request};
use pubsub_core::quota::Rate;
use pubsub_core::record::Batch;
use pubsub_core::wire::error::ProblemCode;
use tokio::time::Instant;

/// Returns a page of stored batches from the leader, or from an in-sync follower if the leader's
/// copy is corrupt. If no copy can be read, the error says where the next one may begin.
pub(crate) async fn export(
    service: &Service,
    cx: &Context,
    name: &str,
    partition: Option<u32>,
    from: Offset,
) -> ServiceResult<(ExportHead, Bytes, Lease)> {
    cx.may_consume(name, None)?;
    allow_export(service).await?;
    let topic = service.user_topic(cx, name).await?;
    let partition = topic.partition_or_only(partition, "query")?;
    service
        .admit_read(cx, std::slice::from_ref(&topic), Instant::now())
        .await?;
    let connection = cx.connection.as_ref();
    let batch_bytes = service.read_bytes([partition]);
    let reserved = service
        .memory
        .reserve(connection, batch_bytes, POLL_BYTES_MAX, Instant::now())
        .await;
    let (lease, bytes_max) = reserved.ok_or_else(no_memory)?;
    let page_of = |replica| page_at(service, replica, partition, from, bytes_max);
    let leader = other_leader(service, partition, cx)
        .await?
        .unwrap_or(service.id);
    let counted = |(head, body): (ExportHead, Bytes)| {
        service.charge(cx, name, Rate::Read, body.len());
        (head, body, lease)
    };
    let mut corrupt = match page_of(leader).await {
        Err(error) if error.code() == ProblemCode::CorruptRecord => error,
        result => return result.map(counted),
    };
    let isr = service
        .image()
        .await?
        .partition(partition)
        .map(|entry| entry.isr.clone())
        .unwrap_or_default();
    for follower in isr.into_iter().filter(|id| *id != leader) {
        match page_of(follower).await {
            Ok(page) => return Ok(counted(page)),
            Err(error) if error.0.log_end.is_some() => {
                corrupt.0.log_end = corrupt.0.log_end.min(error.0.log_end)
            }
            Err(_) => {}
        }
    }
    Err(corrupt)
}

/// Returns a [`page`] of any broker's replica. Another broker chooses the size itself.
pub(in crate::service) async fn page_at(
    service: &Service,
    replica: BrokerId,
    partition: TopicPartition,
    from: Offset,
    bytes_max: usize,
) -> ServiceResult<(ExportHead, Bytes)> {
    if replica == service.id {
        let (head, body) = page(service, partition, from, bytes_max).await?;
        return Ok((head, body.into()));
    }
    let request = Request::ExportRecords(partition, from);
    service
        .ask_peer(replica, &request, Bytes::new(), FORWARD_WAIT)
        .await
}

/// Returns one page of export data from this broker's replica. Records of committed transactions
/// are exported as ordinary records. Aborted records and transaction markers are omitted, which
/// leaves gaps in the offsets.
pub(crate) async fn page(
    service: &Service,
    partition: TopicPartition,
    from: Offset,
    bytes_max: usize,
) -> ServiceResult<(ExportHead, Vec<u8>)> {
    let settled = settled_view(service, partition).await?;
    let end = settled.export_end();
    let mut batches = Vec::new();
    if from < end {
        let store = &service.broker.inner.store;
        batches = match store.read(partition, from, end, bytes_max).await {
            Ok(batches) => batches,
            Err(error) => {
                let mut error = unreadable(&error);
                if error.code() == ProblemCode::CorruptRecord {
                    let start = from.max(settled.log_start);
                    let next = store.corrupt_end(partition, start).await.ok();
                    error.0.log_end = next.filter(|next| *next > start).map(|next| next.min(end));
                }
                return Err(error);
            }
        };
    }
    // Get the replica's state again after the read, so that its log start accounts for any records
    // that retention or compaction removed in the meantime.
    let view = local_view(service, partition)?;
    let next = batches
        .last()
        .map_or(from.max(view.log_start), Batch::end_offset);
    let mut body = Vec::with_capacity(batches.iter().map(|batch| batch.bytes().len()).sum());
    for batch in batches.iter().filter(|batch| !settled.hides(batch)) {
        let parts = with_backup_marks(&batch.without_transaction(), partition.partition)
            .map_err(|error| internal("replace the marks of redriven copies", &error))?;
        for part in parts {
            let kept = part
                .suffix(view.log_start)
                .map_err(|error| internal("remove deleted records from a batch", &error))?;
            if let Some(kept) = kept {
                body.extend_from_slice(kept.without_producer().bytes());
            }
        }
    }
    let ReplicaView {
        log_start, log_end, ..
    } = view;
    Ok((
        ExportHead {
            log_start,
            next,
            high_watermark: view.export_end(),
            log_end,
        },
        body,
    ))
}

/// Appends exported batches to a partition. `range` is the start offset and the optional end offset
/// of the import. The log must currently end at that start offset. Returns the partition number and
/// the new log end.
pub(crate) async fn import(
    service: &Service,
    cx: &Context,
    (name, partition): (&str, Option<u32>),
    range: (Offset, Option<Offset>),
    body: Bytes,
) -> ServiceResult<(u32, Offset)> {
    let partition = import_topic(service, name, cx)
        .await?
        .partition_or_only(partition, "query")?;
    service.admit_publish(cx, name, body.len())?;
    Ok((
        partition.partition,
        import_at_leader(service, cx, partition, range, body).await?,
    ))
}

/// Routes an authorized import to the partition's leader.
pub(in crate::service) async fn import_at_leader(
    service: &Service,
    cx: &Context,
    partition: TopicPartition,
    (from, end): (Offset, Option<Offset>),
    body: Bytes,
) -> ServiceResult<Offset> {
    if let Some(leader) = other_leader(service, partition, cx).await? {
        let request = Request::ImportRecords {
            partition,
            from,
            end,
        };
        return Ok(service
            .ask_peer(leader, &request, body, FORWARD_WAIT)
            .await?
            .0);
    }
    let is_empty = body.is_empty();
    let log_end = append(service, partition, body, from, end).await?;
    if is_empty {
        start_at(service, partition, log_end).await?;
    }
    Ok(log_end)
}

/// Appends the batches in the body of an import request to the partition, whose log must end at
/// `from`. Returns the new log end.
async fn append(
    service: &Service,
    partition: TopicPartition,
    body: Bytes,
    from: Offset,
    end: Option<Offset>,
) -> ServiceResult<Offset> {
    let checked = tokio::task::spawn_blocking(move || batches_to_import(body, from, end)).await;
    let batches = checked.map_err(|error| internal("check the batches", &error))?;
    let batches = batches.map_err(|error| invalid(&error))?;
    let refused = |error| retriable(append_error(&error, partition.partition));
    let log_end = local_view(service, partition)?.log_end;
    if log_end != from {
        return Err(refused(AppendError::UnexpectedEnd { log_end }));
    }
    let Some(end) = batches.last().map(Batch::end_offset) else {
        return Ok(from);
    };
    if service.broker.inner.store.storage_full() {
        return Err(refused(AppendError::StorageFull));
    }
    service
        .broker
        .inner
        .replicas
        .restore(partition, batches, COMMIT_WAIT)
        .await
        .map_err(refused)?;
    Ok(end)
}

/// Moves the log start to `start`, unless that would delete a record.
async fn start_at(
    service: &Service,
    partition: TopicPartition,
    start: Offset,
) -> ServiceResult<()> {
    let view = local_view(service, partition)?;
    if start <= view.log_start || start > view.high_watermark {
        return Ok(());
    }
    let records = service
        .broker
        .read(partition, view.log_start, start, 1)
        .await;
    if !records.map_err(|error| unreadable(&error))?.is_empty() {
        return Ok(());
    }
    service
        .broker
        .trim(partition, view.leader_epoch, start)
        .await;
    // The followers must learn the new log start. `leads` confirms with them that this broker is
    // still the leader, and that exchange also sends them the log start.
    match service.broker.leads(partition, view.leader_epoch).await {
        true => Ok(()),
        false => Err(append_error(&AppendError::Unknown, partition.partition)),
    }
}
