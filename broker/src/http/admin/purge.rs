//! `POST /admin/topics/{name}/purge`.

use super::Admin;
use crate::http::serve::Segments;
use crate::service::admin::changeable;
use crate::service::admin::purge::purge_topic;
use crate::service::error::ServiceResult;
use axum::Json;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::purge::{PurgeRequest, Purged};

/// Deletes all records of a topic, or those before an offset or a time.
///
/// The topic keeps its settings and groups, and offsets continue where they were. Unfinished jobs among the deleted records count as
/// expired. Delayed records that are not due yet, and the topic's dead letters, are not deleted.
#[utoipa::path(
    post, path = "/admin/topics/{name}/purge", tag = "admin", request_body = PurgeRequest,
    responses(
        (status = 200, description = "The deletion is durable on every replica that could become leader", body = Purged),
        (status = 404, description = "PARTITION_NOT_FOUND", body = Problem),
        (status = 422, description = "OFFSET_OUT_OF_RANGE", body = Problem),
    )
)]
pub(crate) async fn purge(
    Segments(name): Segments<String>,
    admin: Admin,
) -> ServiceResult<Json<Purged>> {
    let Admin {
        app,
        whole,
        deadline,
        owner_uid,
    } = admin;
    let name = changeable(name, "path")?;
    let request = whole.json()?;
    purge_topic(
        &app,
        &whole.cx,
        name.as_str(),
        request,
        owner_uid.as_deref(),
        deadline,
    )
    .await
    .map(Json)
}
