//! Routes for subscribing, committing offsets, and describing groups.

pub(crate) mod lag;
pub(crate) mod reset;

use crate::http::read::poll::read_ms;
use crate::http::serve::json::read_value;
use crate::http::serve::{App, Call, Segments, Whole};
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use crate::service::groups;
use crate::service::read::poll::members;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use pubsub_core::ids::{GroupId, TopicId};
use pubsub_core::wire::admin::{GroupDeleted, GroupList, GroupStatus};
use pubsub_core::wire::client::{
    CommitRequest, Committed, SubscribeRequest, Subscribed, UnsubscribeRequest, Unsubscribed,
};
use pubsub_core::wire::error::Problem;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

/// The fields of a body that its released type does not have. They decide how it is parsed.
#[derive(Default, Deserialize)]
struct Extensions {
    topics: Option<IgnoredAny>,
    topic_id: Option<IgnoredAny>,
}

impl Extensions {
    /// Finds none in an invalid body, so that parsing it as the released type reports the error.
    fn of(whole: &Whole) -> Self {
        whole.json().unwrap_or_default()
    }
}

/// Registers a consumer, and returns its partitions and offsets.
#[utoipa::path(
    post, path = "/subscribe", tag = "read",
    request_body(content = SubscribeRequest, description = "To subscribe to several topics, send a `SubscribeTopics` \
        instead. The response is then a `SubscribedTopics`"),
    responses(
        (status = 200, description = "The consumer's partitions and start offsets", body = Subscribed),
        (status = 400, description = "CONSUMER_REQUIRED", body = Problem),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "GROUP_BUSY, MEMBER_FENCED", body = Problem),
    )
)]
pub(crate) async fn subscribe(State(app): State<App>, whole: Whole) -> ServiceResult<Response> {
    if Extensions::of(&whole).topics.is_some() {
        let subscribed = members::subscribe(&app, &whole.cx, whole.json()?).await?;
        return Ok(Json(subscribed).into_response());
    }

    let subscribed = groups::subscribe(&app, &whole.cx, whole.json()?).await?;
    Ok(Json(subscribed).into_response())
}

/// Removes a member from its group, so that its partitions are reassigned without waiting for the session timeout.
#[utoipa::path(
    post, path = "/unsubscribe", tag = "read",
    request_body(content = UnsubscribeRequest, description = "To leave several topics, send an `UnsubscribeTopics` \
        instead. The response is then an `UnsubscribedTopics`"),
    responses(
        (status = 200, description = "The member has left, or was not in the group", body = Unsubscribed),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
    )
)]
pub(crate) async fn unsubscribe(State(app): State<App>, whole: Whole) -> ServiceResult<Response> {
    if Extensions::of(&whole).topics.is_some() {
        let left = members::unsubscribe(&app, &whole.cx, whole.json()?).await?;
        return Ok(Json(left).into_response());
    }

    let left = groups::unsubscribe(&app, &whole.cx, whole.json()?).await?;
    Ok(Json(left).into_response())
}

/// Commits the offset of the last processed record.
#[utoipa::path(
    post, path = "/commit", tag = "read", request_body = CommitRequest,
    params(("X-Pubsub-Read-Ms" = Option<i64>, Header, description = "This header of the poll that returned the \
        record. The commit then covers no newer record that has taken a lost one's offset")),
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
    let (request, topic_id) = commit_request(&whole)?;
    let read_ms = read_ms(&whole.headers, |text| text.parse().ok())?;
    groups::commit(&app, &whole.cx, request, topic_id, read_ms)
        .await
        .map(Json)
}

/// Parses the body of a commit, and its `topic_id` if it has one.
fn commit_request(whole: &Whole) -> ServiceResult<(CommitRequest, Option<TopicId>)> {
    if Extensions::of(whole).topic_id.is_none() {
        return Ok((whole.json()?, None));
    }

    let mut fields: Map<String, Value> = whole.json()?;
    let topic_id = fields.remove("topic_id").unwrap_or_default();
    fields.retain(|name, _| !name.starts_with('_'));
    Ok((
        read_value(Value::from(fields), &["body"])?,
        read_value(topic_id, &["body", "topic_id"])?,
    ))
}

/// Lists the groups.
#[utoipa::path(get, path = "/groups", operation_id = "list_groups", tag = "groups", responses((status = 200, description = "Every group", body = GroupList)))]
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
    delete, path = "/groups/{group}", operation_id = "delete_group", tag = "groups",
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
    deleted(&app, &call.cx, groups::group_id(group)?).await
}

/// Deletes a group, and returns the response.
pub(super) async fn deleted(
    app: &App,
    cx: &Context,
    group: GroupId,
) -> ServiceResult<Json<GroupDeleted>> {
    groups::delete(app, cx, &group).await?;
    Ok(Json(GroupDeleted {
        status: "ok".to_owned(),
        group_id: group.into(),
    }))
}
