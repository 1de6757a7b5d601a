//! Routes for subscribing, committing offsets, and describing groups.

pub(crate) mod lag;
pub(crate) mod reset;

use crate::http::serve::{App, Call, Segments, Whole};
use crate::service::error::ServiceResult;
use crate::service::groups;
use axum::Json;
use axum::extract::State;
use pubsub_core::wire::admin::{GroupDeleted, GroupList, GroupStatus};
use pubsub_core::wire::client::{
    CommitRequest, Committed, SubscribeRequest, Subscribed, UnsubscribeRequest, Unsubscribed,
};
use pubsub_core::wire::error::Problem;

/// Registers a consumer, and returns its partitions and offsets.
#[utoipa::path(
    post, path = "/subscribe", tag = "read", request_body = SubscribeRequest,
    responses(
        (status = 200, description = "The consumer's partitions and start offsets", body = Subscribed),
        (status = 400, description = "CONSUMER_REQUIRED", body = Problem),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "GROUP_BUSY, MEMBER_FENCED", body = Problem),
    )
)]
pub(crate) async fn subscribe(
    State(app): State<App>,
    whole: Whole,
) -> ServiceResult<Json<Subscribed>> {
    groups::subscribe(&app, &whole.cx, whole.json()?)
        .await
        .map(Json)
}

/// Removes a member from its group, so that its partitions are reassigned without waiting for the session timeout.
#[utoipa::path(
    post, path = "/unsubscribe", tag = "read", request_body = UnsubscribeRequest,
    responses(
        (status = 200, description = "The member has left, or was not in the group", body = Unsubscribed),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
    )
)]
pub(crate) async fn unsubscribe(
    State(app): State<App>,
    whole: Whole,
) -> ServiceResult<Json<Unsubscribed>> {
    groups::unsubscribe(&app, &whole.cx, whole.json()?)
        .await
        .map(Json)
}

/// Commits the offset of the last processed record.
#[utoipa::path(
    post, path = "/commit", tag = "read", request_body = CommitRequest,
    responses(
        (status = 200, description = "The offset is stored durably on every in-sync \
            replica", body = Committed),
        (status = 400, description = "INVALID_OFFSET", body = Problem),
        (status = 404, description = "TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
        (status = 409, description = "MEMBER_FENCED: the partition is not assigned to this \
            consumer", body = Problem),
        (status = 422, description = "OFFSET_OUT_OF_RANGE, VALIDATION_FAILED", body = Problem),
    )
)]
pub(crate) async fn commit(State(app): State<App>, whole: Whole) -> ServiceResult<Json<Committed>> {
    groups::commit(&app, &whole.cx, whole.json()?)
        .await
        .map(Json)
}

/// Lists the groups.
#[utoipa::path(get, path = "/groups", tag = "groups", responses((status = 200, description = "Every group", body = GroupList)))]
pub(crate) async fn list(State(app): State<App>, call: Call) -> ServiceResult<Json<GroupList>> {
    groups::list(&app, &call.cx).await.map(Json)
}

/// Describes a group: its members, committed offsets, lag, and partitions that have records but no consumer.
#[utoipa::path(
    get, path = "/groups/{group}", tag = "groups",
    responses((status = 200, description = "The group", body = GroupStatus), (status = 404, description = "GROUP_NOT_FOUND", body = Problem))
)]
pub(crate) async fn describe(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<GroupStatus>> {
    groups::describe(&app, &call.cx, groups::group_id(group)?)
        .await
        .map(Json)
}

/// Deletes an inactive group and its committed offsets.
#[utoipa::path(
    delete, path = "/groups/{group}", tag = "groups",
    responses(
        (status = 200, description = "Deleted", body = GroupDeleted),
        (status = 404, description = "GROUP_NOT_FOUND", body = Problem),
        (status = 409, description = "GROUP_NOT_EMPTY", body = Problem),
    )
)]
pub(crate) async fn remove(
    State(app): State<App>,
    Segments(group): Segments<String>,
    call: Call,
) -> ServiceResult<Json<GroupDeleted>> {
    let group = groups::group_id(group)?;
    groups::delete(&app, &call.cx, &group).await?;
    Ok(Json(GroupDeleted {
        status: "ok".to_owned(),
        group_id: group.into(),
    }))
}
