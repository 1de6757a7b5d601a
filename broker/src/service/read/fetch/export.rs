//! Reads batches for another cluster: for a backup or a mirror.
//!
//! Records of committed transactions are exported as ordinary records, without their producers.
//! Aborted records and markers are omitted, which leaves gaps in the offsets. Idempotency keys travel
//! beside their batches.

use super::nobody;
use crate::service::Service;
use crate::service::error::{ServiceError, ServiceResult, internal, unreadable};
use crate::service::router::reply::WithBatches;
use pubsub_core::backup::keys::ExportedKeys;
use pubsub_core::feature::Feature;
use pubsub_core::group::redrive::with_backup_marks;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::partition::ReplicaView;
use pubsub_core::peer::ExportHead;
use pubsub_core::peer::request::ExportRecords;
use pubsub_core::record::{Batch, BatchError};
use pubsub_core::wire::error::ProblemCode;
use std::ops::Range;

/// A page of an export. Its first batch may begin before the requested offset.
pub(in crate::service) type ExportPage = WithBatches<ExportHead>;

/// Reads about `bytes_max` bytes from this broker's replica. `view` must be stable up to the end of
/// `offsets`. Also returns the timestamp of the first stored batch, even if that is omitted.
///
/// # Errors
/// If a batch is corrupt, the error's `log_end` says where the next one may begin.
pub(in crate::service) async fn read_here(
    service: &Service,
    at: TopicPartition,
    view: &ReplicaView,
    offsets: Range<Offset>,
    bytes_max: usize,
) -> ServiceResult<(ExportPage, Option<i64>)> {
    let store = &service.store;
    let from = offsets.start.max(view.log_start);

    let mut read = Ok(Vec::new());
    if from < offsets.end && bytes_max > 0 {
        read = store.read(at, from, offsets.end, bytes_max).await;
    }
    let stored = match read.map_err(|error| unreadable(&error)) {
        Err(mut error) if error.code() == ProblemCode::CorruptRecord => {
            let next = store
                .corrupt_end(at, from)
                .await
                .ok()
                .filter(|next| *next > from);
            error.0.log_end = next.map(|next| next.min(offsets.end));
            return Err(error);
        }
        read => read?,
    };

    // Records that were deleted during the read must not look like a gap in the log.
    let newer = service.broker.online_view(at);
    let newer = newer.ok_or_else(|| nobody(at.partition))?;
    let head = ExportHead {
        log_start: newer.log_start,
        next: stored
            .last()
            .map_or(from.max(newer.log_start), Batch::end_offset),
        high_watermark: newer.export_end(),
        log_end: newer.log_end,
    };
    let batches = portable(&stored, view, at.partition, newer.log_start)
        .map_err(|error| internal("prepare batches for an export", &error))?;
    let keys = keys_of(service, at, &stored).await?;
    let batches = batches.into_iter().map(|it| keys.attach(it)).collect();
    Ok((
        WithBatches(head, batches),
        stored.first().map(Batch::base_timestamp_ms),
    ))
}

/// Returns the idempotency keys of batches that this broker has read from a partition.
pub(in crate::service) async fn keys_of(
    service: &Service,
    at: TopicPartition,
    stored: &[Batch],
) -> ServiceResult<ExportedKeys> {
    let image = service.image().await?;
    let ends = stored.first().zip(stored.last());
    let Some((first, last)) = ends.filter(|_| image.has(Feature::Release0_6)) else {
        return Ok(ExportedKeys::default());
    };

    let offsets = first.base_offset()..last.end_offset();
    let receipts = service.replicas.list_keys(at, offsets).await;
    let receipts = receipts.ok_or_else(|| nobody(at.partition))?;
    let space_of = |id| Some(image.topics.get(&id)?.key_space.unwrap_or(id));
    let now_ms = crate::clock::trusted_ms();
    Ok(ExportedKeys::new(&receipts, space_of, now_ms))
}

/// Returns the visible records from `start` on, without what has a meaning only in this cluster.
fn portable(
    stored: &[Batch],
    view: &ReplicaView,
    partition: u32,
    start: Offset,
) -> Result<Vec<Batch>, BatchError> {
    let mut batches = Vec::new();
    for batch in stored.iter().filter(|batch| !view.hides(batch)) {
        for part in with_backup_marks(&batch.without_transaction(), partition)? {
            batches.extend(part.suffix(start)?.map(|kept| kept.without_producer()));
        }
    }
    Ok(batches)
}

/// Reads from an in-sync follower, if the leader has failed with `error` because its copy is corrupt.
///
/// # Errors
/// Returns `error`, with the lowest offset at which any copy may be intact again.
pub(in crate::service) async fn read_around(
    service: &Service,
    request: ExportRecords,
    mut error: ServiceError,
) -> ServiceResult<ExportPage> {
    let ExportRecords(at, from, bytes_max) = request;
    let image = service.image().await?;
    let (ProblemCode::CorruptRecord, Some(entry)) = (error.code(), image.partition(at)) else {
        return Err(error);
    };

    for &follower in entry.isr.iter().filter(|id| Some(**id) != entry.leader) {
        match service.ask(follower, request).await {
            Ok(page) => return Ok(shortened(page, from, bytes_max)),
            Err(other) if other.0.log_end.is_some() => {
                error.0.log_end = error.0.log_end.min(other.0.log_end);
            }
            Err(_) => {}
        }
    }
    Err(error)
}

/// Ends a page after about `bytes_max` bytes, because another broker chooses the size itself.
fn shortened(
    WithBatches(mut head, mut batches): ExportPage,
    from: Offset,
    bytes_max: usize,
) -> ExportPage {
    let mut bytes = 0;
    let last = batches.iter().position(|batch| {
        bytes += batch.bytes().len();
        bytes >= bytes_max && batch.end_offset() > from
    });
    if let Some(last) = last {
        head.next = batches[last].end_offset();
        batches.truncate(last + 1);
    }
    WithBatches(head, batches)
}
