//! Export and import of delayed records that are not due yet.

use super::cursor;
use crate::http::serve::{App, Call, Segments};
use crate::service::backup;
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use pubsub_core::backup::{DelayedImport, DelayedPage};
use pubsub_core::wire::error::Problem;
use serde_json::{Value, json};

/// Exports the delayed records of the topics that the caller may read.
#[utoipa::path(
    get, path = "/export/delayed", tag = "backup",
    params(("cursor" = Option<u64>, Query, minimum = 0, description = "To get the next page, pass the `next` \
        value from the previous response")),
    responses(
        (status = 200, description = "One page", body = DelayedPage),
    )
)]
pub(crate) async fn export_delayed(State(app): State<App>, call: Call) -> ServiceResult<Json<DelayedPage>> {
    let call = call.body().await?;
    let page = backup::delayed::export(&app, &call.cx, cursor(&call)?).await?;
    Ok(Json(page))
}

/// Imports delayed records. Each record keeps its original delivery time.
#[utoipa::path(
    post, path = "/topics/{topic}/import/delayed", tag = "backup", request_body = DelayedImport,
    params(("topic" = String, Path, description = "The topic's name")),
    responses(
        (status = 200, description = "The records were imported, by this request or by an earlier \
            attempt", body = Value),
        (status = 404, description = "TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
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
    call: Call,
) -> ServiceResult<Json<Value>> {
    let call = call.body().await?;
    backup::delayed::import(&app, &call.cx, &name, || call.json()).await?;
    Ok(Json(json!({"status": "ok"})))
}
