//! `POST /groups/{group}/reset`: resets the offsets of an inactive group.

use crate::http::serve::{App, Call, Segments};
use crate::service::error::ServiceResult;
use crate::service::groups::{self, group_id};
use axum::Json;
use axum::extract::State;
use pubsub_core::wire::admin::{GroupReset, ResetGroupRequest};
use pubsub_core::wire::error::Problem;

/// Resets the offsets of an inactive group, in the specified partitions or in all partitions of the topics that the group reads.
///
/// The reset is atomic, and durable on every in-sync replica before the response is sent. The request is
/// rejected while a member of the group is reading one of the affected topics.
/// Streams that reconnect start at the new offsets, regardless of their last event id.
#[utoipa::path(
    post, path = "/groups/{group}/reset", tag = "groups", request_body = ResetGroupRequest,
    responses(
        (status = 200, description = "The group's new offsets", body = GroupReset),
        (status = 404, description = "GROUP_NOT_FOUND, TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
        (status = 409, description = "GROUP_NOT_EMPTY: a member of the group is still reading one of the \
            affected topics", body = Problem),
        (status = 422, description = "OFFSET_OUT_OF_RANGE, VALIDATION_FAILED", body = Problem),
    )
)]
pub(crate) async fn reset(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<GroupReset>> {
    let group = group_id(group)?;
    let whole = call.body().await?;
    groups::reset::reset(&app, &whole.cx, group, whole.json()?)
        .await
        .map(Json)
}
