//! Export and import of a partition's batches, as they are stored.

use super::{
    COMMIT_WAIT, FORWARD_WAIT, allow_export, import_topic, invalid, local_view, settled_view,
};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, append as append_error, internal, unreadable};
use crate::service::memory::Lease;
use crate::service::router::Operation;
use crate::service::router::reply::{Reply, WithBatches};
use bytes::Bytes;
use pubsub_core::backup::batches_to_import;
use pubsub_core::group::redrive::with_backup_marks;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::limits::POLL_BYTES_MAX;
use pubsub_core::partition::{AppendError, ReplicaView};
use pubsub_core::peer::ExportHead;
use pubsub_core::peer::request::{ExportRecords, ImportRecords};
use pubsub_core::quota::Rate;
use pubsub_core::record::Batch;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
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
    let (lease, bytes_max) = service
        .reserve_read(cx, &[partition], POLL_BYTES_MAX)
        .await?;
    let page_of = |replica| service.ask(replica, ExportRecords(partition, from, bytes_max));
    let leader = service.leader_of(partition)?;
    let counted = |page: WithBatches<ExportHead>| {
        let (head, pieces) = page.split();
        let body = Bytes::from(pieces.concat());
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

    let (from, end) = range;
    let import = ImportRecords {
        partition,
        from,
        end,
        batches: body,
    };
    let log_end = service.ask_leader(partition, import).await?;
    Ok((partition.partition, log_end))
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
    let refused =
        |error| service.without_redirect(partition, append_error(&error, partition.partition));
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

impl Operation for ExportRecords {
    /// Records of committed transactions are exported as ordinary records. Aborted records and
    /// transaction markers are omitted, which leaves gaps in the offsets.
    type Reply = WithBatches<ExportHead>;
    const TIMEOUT: Duration = FORWARD_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(partition, from, bytes_max) = self;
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
                        error.0.log_end =
                            next.filter(|next| *next > start).map(|next| next.min(end));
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
        let mut body = Vec::new();
        for batch in batches.iter().filter(|batch| !settled.hides(batch)) {
            let parts = with_backup_marks(&batch.without_transaction(), partition.partition)
                .map_err(|error| internal("replace the marks of redriven copies", &error))?;
            for part in parts {
                let kept = part
                    .suffix(view.log_start)
                    .map_err(|error| internal("remove deleted records from a batch", &error))?;
                if let Some(kept) = kept {
                    body.push(kept.without_producer());
                }
            }
        }
        let ReplicaView {
            log_start, log_end, ..
        } = view;
        Ok(WithBatches(
            ExportHead {
                log_start,
                next,
                high_watermark: view.export_end(),
                log_end,
            },
            body,
        ))
    }
}

impl Operation for ImportRecords {
    /// The new log end.
    type Reply = Offset;
    const TIMEOUT: Duration = FORWARD_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let at = self.partition;
        service.led_view(at)?;

        let is_empty = self.batches.is_empty();
        let log_end = append(service, at, self.batches, self.from, self.end).await?;
        if is_empty {
            start_at(service, at, log_end).await?;
        }
        Ok(log_end)
    }
}
