//! Export and import of committed offsets and of the state of queues.

use super::cursor;
use crate::http::serve::{App, Call, Segments};
use crate::service::backup;
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use pubsub_core::backup::{Progress, ProgressPage};
use pubsub_core::wire::error::Problem;
use serde_json::{Value, json};

/// Exports the committed offsets and acknowledged jobs of the topics and groups that the caller may read.
#[utoipa::path(
    get, path = "/export/progress", tag = "backup",
    params(("cursor" = Option<u64>, Query, minimum = 0, description = "To get the next page, pass the `next` \
        value from the previous response")),
    responses(
        (status = 200, description = "One page", body = ProgressPage),
    )
)]
pub(crate) async fn export_progress(State(app): State<App>, call: Call) -> ServiceResult<Json<ProgressPage>> {
    let call = call.body().await?;
    let page = backup::progress::export(&app, &call.cx, cursor(&call)?).await?;
    Ok(Json(page))
}

/// Imports the exported progress (committed offset and acknowledged jobs) of a group or consumer.
///
/// An import only moves the group or consumer forward, never back.
#[utoipa::path(
    post, path = "/topics/{topic}/import/progress", tag = "backup", request_body = Progress,
    params(("topic" = String, Path, description = "The topic's name")),
    responses(
        (status = 200, description = "Committed", body = Value),
        (status = 404, description = "TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
        (status = 409, description = "GROUP_NOT_EMPTY", body = Problem),
        (status = 422, description = "OFFSET_OUT_OF_RANGE; UNSUPPORTED: the topic is internal, or the \
            cluster is not fully upgraded", body = Problem),
    )
)]
pub(crate) async fn import_progress(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Json<Value>> {
    let call = call.body().await?;
    backup::progress::import(&app, &call.cx, &name, || call.json()).await?;
    Ok(Json(json!({"status": "ok"})))
}
