//! The route that deletes a topic, optionally only if it is empty.

use super::{Admin, answer};
use crate::http::serve::{App, Segments, Whole};
use crate::service::admin::changeable;
use crate::service::error::ServiceResult;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::ids::TopicName;
use pubsub_core::peer::TopicChange;
use pubsub_core::wire::admin::TopicDeleted;
use pubsub_core::wire::error::Problem;

/// Deletes a topic and its records.
///
/// With `if_empty`, the topic is deleted only if every partition's current leader confirms that it has no records. A record that
/// is published after that confirmation, but before the deletion takes effect, is deleted with the topic.
#[utoipa::path(
    delete, path = "/admin/topics/{name}", operation_id = "delete_topic", tag = "admin",
    params(
        ("if_empty" = Option<bool>, Query, description = "Delete the topic only if all of its partitions are \
            empty and no delayed records are waiting to be published to it"),
    ),
    responses(
        (status = 200, description = "The deletion is committed by a majority of the voting \
            brokers", body = TopicDeleted),
        (status = 409, description = "TOPIC_OWNED: the topic has another owner; TOPIC_NOT_EMPTY", body = Problem),
        (status = 503, description = "UNAVAILABLE: nothing was changed. With `if_empty`, this error is also \
            returned when a leader cannot confirm that its partition is empty", body = Problem),
    )
)]
pub(crate) async fn remove(
    State(app): State<App>,
    Segments(name): Segments<String>,
    whole: Whole,
) -> ServiceResult<Response> {
    let (admin, if_empty) = Admin::with(app, whole, |query| query.flag("if_empty"))?;
    removed(&admin, changeable(name, "path")?, if_empty).await
}

pub(super) async fn removed(
    admin: &Admin,
    name: TopicName,
    if_empty: bool,
) -> ServiceResult<Response> {
    let (applied, _) = admin
        .change_topic(&name, TopicChange::Delete { if_empty })
        .await?;
    let deleted = TopicDeleted {
        status: "ok".to_owned(),
        topic: name.to_string(),
        id: applied.topic,
    };
    Ok(answer(applied.at, deleted))
}
