//! Routes for `pubsub backup` and `pubsub restore`.

use crate::http::serve::leased::leased;
use crate::http::serve::{App, Segments, Whole};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::{backup, mirror};
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::HeaderValue;
use pubsub_core::backup::{
    CURSOR_MAX, DelayedImport, DelayedPage, LOG_START_HEADER, NEXT_OFFSET_HEADER, Progress,
    ProgressPage, TransactionPage, WITH_KEYS_HEADER,
};
use pubsub_core::ids::Offset;
use pubsub_core::limits::PROGRESS_ELEMENTS_MAX;
use pubsub_core::mirror::wire::{METADATA_VERSION_HEADER, Part};
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, HIGH_WATERMARK_HEADER, LOG_END_HEADER};
use pubsub_core::wire::error::Problem;
use serde_json::{Value, json};

/// The highest feature level that a backup can need.
const FEATURE_LEVEL_MAX: u16 = 11;

/// Exports a partition's committed batches as they are stored, for a backup.
#[utoipa::path(
    get, path = "/topics/{topic}/export", tag = "backup",
    params(
        ("partition" = Option<u32>, Query, minimum = 0, description = "Required if the topic has several partitions"),
        ("from" = Option<u64>, Query, minimum = 0, description = "Start with the batch that contains this offset; default 0"),
        ("X-Pubsub-With-Keys" = Option<String>, Header, description = "With `true`, records come with the \
            receipts of their idempotency keys, unless the caller is a tenant's member"),
    ),
    responses(
        (status = 200, description = "Up to about 4 MiB of batches. To get the next page, pass the \
            `X-Pubsub-Next-Offset` response header as `from`",
         content((Vec<u8> = "application/vnd.pubsub.batch"))),
        (status = 422, description = "UNSUPPORTED: the topic is internal, or a broker still runs an older \
            release", body = Problem),
        (status = 500, description = "CORRUPT_RECORD", body = Problem),
        (status = 503, description = "OVERLOADED", body = Problem),
    )
)]
pub(crate) async fn export_records(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Whole,
) -> ServiceResult<Response> {
    let mut query = call.query();
    let partition = query.number("partition", 0, u32::MAX);
    let from = query.number("from", 0, Offset::MAX).unwrap_or(0);
    query.finish()?;
    let from = (from, is_asked(&call, WITH_KEYS_HEADER));
    let (head, body, lease) =
        backup::records::export(&app, &call.cx, &name, partition, from).await?;
    let offsets = [
        (LOG_START_HEADER, head.log_start),
        (NEXT_OFFSET_HEADER, head.next),
        (HIGH_WATERMARK_HEADER, head.high_watermark),
        (LOG_END_HEADER, head.log_end),
    ];
    let offsets = offsets.map(|(name, offset)| (name, HeaderValue::from(offset)));
    Ok((offsets, leased(lease, BATCH_MEDIA_TYPE, body.into())).into_response())
}

/// Describes a partition's transactional batches, so that a backup holds each transaction whole or not at all.
#[utoipa::path(
    get, path = "/topics/{topic}/export/transactions", tag = "backup",
    params(
        ("partition" = Option<u32>, Query, minimum = 0, description = "Required if the topic has several partitions"),
        ("from" = Option<u64>, Query, minimum = 0, description = "Start with the batch that contains this offset; default 0"),
    ),
    responses(
        (status = 200, description = "One page", body = TransactionPage),
        (status = 422, description = "UNSUPPORTED: the topic is internal, or the cluster is not fully \
            upgraded", body = Problem),
    )
)]
pub(crate) async fn export_transactions(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Whole,
) -> ServiceResult<Json<TransactionPage>> {
    let mut query = call.query();
    let partition = query.number("partition", 0, u32::MAX);
    let from = query.number("from", 0, Offset::MAX).unwrap_or(0);
    query.finish()?;
    let page = backup::transactions::export(&app, &call.cx, (&name, partition), from);
    page.await.map(Json)
}

/// Imports exported batches with their offsets and timestamps.
///
/// For retention, the age of the records is measured from the time of the import. If the request has no
/// batches and the partition is empty, the partition's start offset moves to `end`.
#[utoipa::path(
    post, path = "/topics/{topic}/import", tag = "backup",
    params(
        ("partition" = Option<u32>, Query, minimum = 0, description = "Required if the topic has several partitions"),
        ("from" = Option<u64>, Query, minimum = 0, description = "The offset at which the partition's log \
            must end before this import; default 0"),
        ("end" = Option<u64>, Query, minimum = 0, description = "The log end offset after the import; default: the end of the last batch"),
        ("feature_level" = Option<u32>, Query, minimum = 1, maximum = 11, description = "Fail unless the \
            cluster has reached this feature level. This is checked even if the topic does not exist"),
    ),
    request_body(content((Vec<u8> = "application/vnd.pubsub.batch"))),
    responses(
        (status = 200, description = "The batches are committed. Pass the returned `log_end` as `from` in \
            the next request", body = Value),
        (status = 412, description = "UNEXPECTED_END", body = Problem),
        (status = 422, description = "UNSUPPORTED: the topic is internal, or the cluster is not fully \
            upgraded", body = Problem),
        (status = 503, description = "NOT_ENOUGH_REPLICAS, OVERLOADED, BROKER_UNREACHABLE", body = Problem),
        (status = 504, description = "COMMIT_TIMEOUT", body = Problem),
        (status = 507, description = "STORAGE_FULL", body = Problem),
    )
)]
pub(crate) async fn import_records(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Whole,
) -> ServiceResult<Response> {
    let mut query = call.query();
    let partition = query.number("partition", 0, u32::MAX);
    let from = query.number("from", 0, Offset::MAX).unwrap_or(0);
    let end = query.number("end", 0, Offset::MAX);
    let level = query.number("feature_level", 1, FEATURE_LEVEL_MAX);
    query.finish()?;

    if let Some(level) = level {
        backup::require_feature_level(&app, &call.cx, &name, level).await?;
    }
    let (partition, log_end) = backup::records::import(
        &app,
        &call.cx,
        (&name, partition),
        (from, end),
        call.body.clone(),
    )
    .await?;
    Ok(Json(json!({"topic": name, "partition": partition, "log_end": log_end})).into_response())
}

/// Exports the committed offsets and acknowledged jobs of the topics and groups that the caller may read.
#[utoipa::path(
    get, path = "/export/progress", tag = "backup",
    params(
        ("cursor" = Option<u64>, Query, minimum = 0, description = "To get the next page, pass the `next` \
            value from the previous response"),
    ),
    responses((status = 200, description = "One page", body = ProgressPage))
)]
pub(crate) async fn export_progress(
    State(app): State<App>,
    call: Whole,
) -> ServiceResult<Json<ProgressPage>> {
    require_version(&app, &call).await?;
    backup::progress::export(&app, &call.cx, cursor(&call)?)
        .await
        .map(Json)
}

/// Imports the exported progress (committed offset and acknowledged jobs) of a group or consumer.
///
/// An import only moves the group or consumer forward, never back.
#[utoipa::path(
    post, path = "/topics/{topic}/import/progress", tag = "backup", request_body = Progress,
    params(
        ("transfer" = Option<u64>, Query, minimum = 0, description = "A random number. An administrator's entries \
            of one group that share it take effect together"),
        ("index" = Option<u32>, Query, minimum = 0, description = "The entry's place in the transfer; default 0"),
        ("count" = Option<u32>, Query, minimum = 1, description = "The number of entries in the transfer. Send it \
            with the last one, after the others have succeeded"),
    ),
    responses(
        (status = 200, description = "Committed", body = Value),
        (status = 409, description = "GROUP_NOT_EMPTY; CONFLICT: repeat the transfer with a new number", body = Problem),
        (status = 422, description = "OFFSET_OUT_OF_RANGE; UNSUPPORTED: the topic is internal, or the \
            cluster is not fully upgraded", body = Problem),
    )
)]
pub(crate) async fn import_progress(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Whole,
) -> ServiceResult<Json<Value>> {
    let mut query = call.query();
    let transfer = query.number("transfer", 0, u64::MAX);
    let index = query.number("index", 0, u32::MAX).unwrap_or(0);
    let count = query.number("count", 1, u32::MAX);
    query.finish()?;

    let staging = transfer.map(|transfer| (Part { transfer, index }, count));
    backup::progress::import(&app, &call.cx, &name, staging, || {
        call.json_up_to(PROGRESS_ELEMENTS_MAX)
    })
    .await?;
    Ok(Json(json!({"status": "ok"})))
}

/// Exports the delayed records of the topics that the caller may read.
#[utoipa::path(
    get, path = "/export/delayed", tag = "backup",
    params(
        ("cursor" = Option<u64>, Query, minimum = 0, description = "To get the next page, pass the `next` \
            value from the previous response"),
        ("X-Pubsub-With-Keys" = Option<String>, Header, description = "With `true`, records come with the \
            receipts of their idempotency keys, unless the caller is a tenant's member"),
    ),
    responses((status = 200, description = "One page", body = DelayedPage))
)]
pub(crate) async fn export_delayed(
    State(app): State<App>,
    call: Whole,
) -> ServiceResult<Json<DelayedPage>> {
    require_version(&app, &call).await?;
    let with_keys = is_asked(&call, WITH_KEYS_HEADER);
    backup::delayed::export(&app, &call.cx, cursor(&call)?, with_keys)
        .await
        .map(Json)
}

/// Imports delayed records. Each record keeps its original delivery time.
#[utoipa::path(
    post, path = "/topics/{topic}/import/delayed", tag = "backup", request_body = DelayedImport,
    responses(
        (status = 200, description = "The records were imported, by this request or by an earlier \
            attempt", body = Value),
        (status = 409, description = "OUT_OF_ORDER", body = Problem),
        (status = 422, description = "UNSUPPORTED: the topic is internal, or the cluster is not fully \
            upgraded", body = Problem),
        (status = 503, description = "NOT_ENOUGH_REPLICAS, OVERLOADED, BROKER_UNREACHABLE", body = Problem),
        (status = 504, description = "COMMIT_TIMEOUT", body = Problem),
        (status = 507, description = "STORAGE_FULL", body = Problem),
    )
)]
pub(crate) async fn import_delayed(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Whole,
) -> ServiceResult<Json<Value>> {
    backup::delayed::import(&app, &call.cx, &name, || call.json()).await?;
    Ok(Json(json!({"status": "ok"})))
}

pub(super) fn is_asked(call: &Whole, header: &str) -> bool {
    call.headers
        .get(header)
        .is_some_and(|value| value == "true")
}

async fn require_version(app: &App, call: &Whole) -> ServiceResult<()> {
    let Some(value) = call.headers.get(METADATA_VERSION_HEADER) else {
        return Ok(());
    };
    let Some(version) = value.to_str().ok().and_then(|text| text.parse().ok()) else {
        let place = ["header", METADATA_VERSION_HEADER];
        return Err(ServiceError::field(
            "value_error",
            &place,
            "must be a number",
        ));
    };
    mirror::require_version(app, version).await
}

fn cursor(call: &Whole) -> ServiceResult<u64> {
    let mut query = call.query();
    let cursor = query.number("cursor", 0, CURSOR_MAX).unwrap_or(0);
    query.finish().map(|()| cursor)
}
