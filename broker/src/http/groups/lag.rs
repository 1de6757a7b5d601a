//! `GET /groups/{group}/lag`.

use crate::http::serve::{App, Call, Segments};
use crate::service::error::{ServiceResult, invalid_name};
use crate::service::groups::lag;
use axum::Json;
use axum::extract::State;
use pubsub_core::ids::GroupId;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::work::LagTotal;

/// Returns a group's total lag in one topic, for example for an autoscaler.
#[utoipa::path(
    get, path = "/groups/{group}/lag", tag = "groups",
    params(
        ("group" = String, Path, description = "The group's name; it need not exist yet"),
        ("topic" = String, Query, description = "The topic"),
    ),
    responses(
        (status = 200, description = "The lag over all partitions", body = LagTotal),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: the topic is internal", body = Problem),
        (status = 503, description = "UNAVAILABLE: a partition cannot be counted", body = Problem),
    )
)]
pub(crate) async fn group_lag(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<LagTotal>> {
    let mut query = call.query();
    let topic = query.required("topic").to_owned();
    query.finish()?;
    let group =
        GroupId::try_from(group).map_err(|error| invalid_name(&error, &["path", "group"]))?;
    lag::total(&app, &call.cx, group, &topic).await.map(Json)
}
