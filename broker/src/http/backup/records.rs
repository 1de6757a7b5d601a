//! Export and import of a partition's batches, as they are stored.

use crate::http::serve::leased::leased;
use crate::http::serve::query::Query;
use crate::http::serve::{App, Call, Segments};
use crate::service::backup;
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::HeaderValue;
use pubsub_core::backup::{LOG_START_HEADER, NEXT_OFFSET_HEADER};
use pubsub_core::ids::Offset;
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, HIGH_WATERMARK_HEADER, LOG_END_HEADER};
use pubsub_core::wire::error::Problem;
use serde_json::json;

/// Exports a partition's committed batches as they are stored, for a backup.
#[utoipa::path(
    get, path = "/topics/{topic}/export", tag = "backup",
    params(
        ("topic" = String, Path, description = "The topic's name"),
        ("partition" = Option<u32>, Query, minimum = 0, description = "Required if the topic has several partitions"),
        ("from" = Option<u64>, Query, minimum = 0, description = "Start with the batch that contains this offset; default 0"),
    ),
    responses(
        (status = 200, description = "Up to about 4 MiB of batches. To get the next page, pass the \
            `X-Pubsub-Next-Offset` response header as `from`",
         content((Vec<u8> = "application/vnd.pubsub.batch"))),
        (status = 404, description = "TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
        (status = 422, description = "UNSUPPORTED: the topic is internal, or a broker still runs an older \
            release", body = Problem),
        (status = 500, description = "CORRUPT_RECORD", body = Problem),
        (status = 503, description = "OVERLOADED", body = Problem),
    )
)]
pub(crate) async fn export_records(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let call = call.body().await?;
    let mut query = Query::parse(call.uri.query());
    let partition = query.number("partition", 0, u32::MAX);
    let from = query.number("from", 0, Offset::MAX).unwrap_or(0);
    query.finish()?;
    let (head, body, lease) = backup::records::export(&app, &call.cx, &name, partition, from).await?;
    let offsets = [
        (LOG_START_HEADER, head.log_start),
        (NEXT_OFFSET_HEADER, head.next),
        (HIGH_WATERMARK_HEADER, head.high_watermark),
        (LOG_END_HEADER, head.log_end),
    ];
    let offsets = offsets.map(|(name, offset)| (name, HeaderValue::from(offset)));
    Ok((offsets, leased(lease, BATCH_MEDIA_TYPE, body.into())).into_response())
}

/// Imports exported batches with their offsets and timestamps.
///
/// For retention, the age of the records is measured from the time of the import. If the request has no
/// batches and the partition is empty, the partition's start offset moves to `end`.
#[utoipa::path(
    post, path = "/topics/{topic}/import", tag = "backup",
    params(
        ("topic" = String, Path, description = "The topic's name"),
        ("partition" = Option<u32>, Query, minimum = 0, description = "Required if the topic has several partitions"),
        ("from" = Option<u64>, Query, minimum = 0, description = "The offset at which the partition's log \
            must end before this import; default 0"),
        ("end" = Option<u64>, Query, minimum = 0, description = "The log end offset after the import; default: the end of the last batch"),
    ),
    request_body(content((Vec<u8> = "application/vnd.pubsub.batch"))),
    responses(
        (status = 200, description = "The batches are committed. Pass the returned `log_end` as `from` in \
            the next request", body = Value),
        (status = 404, description = "TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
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
    call: Call,
) -> ServiceResult<Response> {
    let call = call.body().await?;
    let mut query = Query::parse(call.uri.query());
    let partition = query.number("partition", 0, u32::MAX);
    let from = query.number("from", 0, Offset::MAX).unwrap_or(0);
    let end = query.number("end", 0, Offset::MAX);
    query.finish()?;
    let (partition, log_end) =
        backup::records::import(&app, &call.cx, (&name, partition), (from, end), call.body.clone()).await?;
    Ok(Json(json!({"topic": name, "partition": partition, "log_end": log_end})).into_response())
}
