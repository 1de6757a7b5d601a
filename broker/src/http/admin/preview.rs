//! The routes that preview and confirm an operation that can delete, skip or repeat records.
//!
//! A preview has its own route, so that no broker can mistake it for the operation.

use super::remove::removed;
use super::{Admin, altered};
use crate::http::groups;
use crate::service::admin::purge::purge_before;
use crate::service::delayed::{cancel_all_delayed, cancel_delayed};
use crate::service::error::ServiceResult;
use crate::service::preview::{self, Plan};
use crate::service::queue::settings::configure;
use axum::Json;
use axum::response::{IntoResponse, Response};
use pubsub_core::limits::{JSON_ELEMENTS_MAX, REPLAY_RANGES_MAX};
use pubsub_core::wire::delayed::DelayedCancelled;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::preview::{Preview, Proposal};

/// A preview repeats its proposal. A replay adds ranges of four elements each.
const PREVIEW_ELEMENTS_MAX: usize = JSON_ELEMENTS_MAX + 4 * REPLAY_RANGES_MAX;

/// Shows what an operation would delete, skip or repeat.
///
/// Nothing is changed. The request needs the permissions of the operation, and can fail with its errors.
#[utoipa::path(
    post, path = "/admin/preview", operation_id = "preview_operation", tag = "admin", request_body = Proposal,
    responses(
        (status = 200, description = "The effect", body = Preview),
        (status = 404, description = "TOPIC_NOT_FOUND, GROUP_NOT_FOUND", body = Problem),
    )
)]
pub(crate) async fn preview(admin: Admin) -> ServiceResult<Json<Preview>> {
    let (cx, owner_uid) = (&admin.whole.cx, admin.owner_uid.as_deref());
    let previewed = preview::preview(&admin.app, cx, admin.whole.json()?, owner_uid);
    previewed.await.map(Json)
}

/// Applies a previewed operation, at the offsets that the preview shows.
///
/// The request is safe to repeat. It can fail with the errors of the operation.
#[utoipa::path(
    post, path = "/admin/confirm", operation_id = "confirm_operation", tag = "admin", request_body = Preview,
    responses(
        (status = 200, description = "The response of the operation's own route. For a replay: `group_id`, `topic`, `replay_id` \
            and the number of `jobs`", body = Value),
        (status = 404, description = "TOPIC_NOT_FOUND, GROUP_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: the operation would do more than the preview shows, so nothing was \
            changed", body = Problem),
    )
)]
pub(crate) async fn confirm(admin: Admin) -> ServiceResult<Response> {
    let shown: Preview = admin.whole.json_up_to(PREVIEW_ELEMENTS_MAX)?;
    let (app, cx) = (&admin.app, &admin.whole.cx);
    let plan = preview::confirm(app, cx, &shown, admin.owner_uid.as_deref()).await?;

    match plan {
        Plan::Purge(topic, bounds) => {
            let purged = purge_before(app, cx, topic, bounds, admin.deadline).await?;
            Ok(Json(purged).into_response())
        }
        Plan::Reset(reset) => Ok(Json(reset.apply(app, cx).await?).into_response()),
        Plan::Alter(name, settings, take_ownership) => {
            altered(admin, name, *settings, take_ownership).await
        }
        Plan::Delete(name) => removed(&admin, name, false).await,
        Plan::Replay(replay) => Ok(Json(replay.apply(app, cx).await?).into_response()),
        Plan::Configure(group, settings) => {
            Ok(Json(configure(app, cx, group, *settings).await?).into_response())
        }
        Plan::DeleteGroup(group) => Ok(groups::deleted(app, cx, group).await?.into_response()),
        Plan::CancelRequest(topic, id) => {
            let count = cancel_delayed(app, cx, topic.as_str(), &id).await?;
            Ok(Json(DelayedCancelled::new(topic.to_string(), count)).into_response())
        }
        Plan::CancelDelayed(topic, before) => {
            let count = cancel_all_delayed(app, cx, topic.as_str(), Some(before)).await?;
            Ok(Json(DelayedCancelled::new(topic.to_string(), count)).into_response())
        }
    }
}
