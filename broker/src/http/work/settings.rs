//! The route that changes a group's work queue settings for a topic.

use crate::http::serve::{App, Call, Segments};
use crate::service::error::ServiceResult;
use crate::service::groups::group_id;
use crate::service::queue;
use axum::Json;
use axum::extract::State;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::work::{WorkSettings, WorkStatus};

/// Changes a group's work queue settings for a topic, or for all topics that match a pattern.
#[utoipa::path(
    patch, path = "/groups/{group}", tag = "work", request_body = WorkSettings,
    params(("group" = String, Path, description = "The group's name; it need not exist yet")),
    responses(
        (status = 200, description = "The group's settings after the change, with any warnings", body = WorkStatus),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: a consumer group cannot be paused, or the group has too many selectors", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: a broker still runs an older release", body = Problem),
    )
)]
pub(crate) async fn configure(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<WorkStatus>> {
    let group = group_id(group)?;
    let whole = call.body().await?;
    queue::settings::configure(&app, &whole.cx, group, whole.json()?)
        .await
        .map(Json)
}
