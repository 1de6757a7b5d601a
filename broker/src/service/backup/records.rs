//! Export and import of a partition's batches, as they are stored.

use super::{
    COMMIT_WAIT, FORWARD_WAIT, admit_export, exports_keys, import_topic, invalid, is_trusted,
    local_view, settled_view, without_keys,
};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, append as append_error, internal, unreadable};
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::export::{ExportPage, read_around, read_here};
use crate::service::read::fetch::reserve_read;
use crate::service::router::Operation;
use crate::service::router::reply::WithBatches;
use bytes::Bytes;
use pubsub_core::backup::batches_to_import;
use pubsub_core::backup::keys::adopted;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::limits::POLL_BYTES_MAX;
use pubsub_core::partition::AppendError;
use pubsub_core::peer::ExportHead;
use pubsub_core::peer::request::{ExportRecords, ImportRecords};
use pubsub_core::quota::Rate;
use pubsub_core::record::Batch;
use std::time::Duration;

/// Returns a page of stored batches from the leader, or from an in-sync follower if the leader's
/// copy is corrupt. If no copy can be read, the error says where the next one may begin.
pub(crate) async fn export(
    service: &Service,
    cx: &Context,
    name: &str,
    partition: Option<u32>,
    (from, with_keys): (Offset, bool),
) -> ServiceResult<(ExportHead, Bytes, Lease)> {
    let partition = admit_export(service, cx, name, partition).await?;
    let (lease, bytes_max) = reserve_read(service, cx, &[partition], POLL_BYTES_MAX).await?;

    let request = ExportRecords(partition, from, bytes_max);
    let page = match service.ask_leader(partition, request).await {
        Ok(page) => page,
        Err(error) => read_around(service, request, error).await?,
    };

    let WithBatches(head, mut batches) = page;
    if !exports_keys(cx, with_keys) {
        batches = Vec::from_iter(batches.into_iter().map(|it| it.with_receipts(&[])));
    }
    let body = Batch::all_to_link(&batches);
    service.quotas.charge(cx, name, Rate::Read, body.len());
    Ok((head, body, lease))
}

impl Operation for ExportRecords {
    type Reply = ExportPage;
    const TIMEOUT: Duration = FORWARD_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(at, from, bytes_max) = self;
        let view = settled_view(service, at).await?;
        let (page, _) = read_here(service, at, &view, from..view.export_end(), bytes_max).await?;
        Ok(page)
    }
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
    service.quotas.admit_publish(cx, name, body.len())?;

    // A forged key could make the publishes of others fail.
    let body = match is_trusted(cx) {
        true => body,
        false => without_keys(body),
    };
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

impl Operation for ImportRecords {
    /// The new log end.
    type Reply = Offset;
    const TIMEOUT: Duration = FORWARD_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let at = self.partition;
        let is_empty = self.batches.is_empty();
        let log_end = append(service, self, None, COMMIT_WAIT).await?;
        if is_empty {
            start_at(service, at, log_end).await?;
        }
        Ok(log_end)
    }
}

/// Checks exported batches, and appends them at their offsets to a log that this broker leads. With
/// a `generation`, they come from a mirror's worker. Returns the new log end.
pub(in crate::service) async fn append(
    service: &Service,
    import: ImportRecords,
    generation: Option<u64>,
    timeout: Duration,
) -> ServiceResult<Offset> {
    let at = import.partition;
    let check = move || batches_to_import(import.batches, import.from, import.end);
    let checked = tokio::task::spawn_blocking(check).await;
    let batches = checked.map_err(|error| internal("check the batches", &error))?;
    let batches = batches.map_err(|error| invalid(&error))?;

    let refused = |error| service.without_redirect(at, append_error(&error, at.partition));
    let log_end = service.led_view(at)?.log_end;
    if log_end != import.from {
        return Err(refused(AppendError::UnexpectedEnd { log_end }));
    }
    let Some(end) = batches.last().map(Batch::end_offset) else {
        return Ok(log_end);
    };
    if service.store.storage_full() {
        return Err(refused(AppendError::StorageFull));
    }

    let now_ms = crate::clock::trusted_ms();
    let batches = batches.into_iter().map(|it| adopted(it, at.topic, now_ms));
    let batches = batches.collect();
    let replicas = &service.replicas;
    let appended = replicas.import(at, batches, generation, timeout).await;
    appended.map(|_| end).map_err(refused)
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
