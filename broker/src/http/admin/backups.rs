//! The route that records the success of a scheduled backup.

use super::{Admin, answer};
use crate::service::backup::success;
use crate::service::error::ServiceResult;
use axum::response::Response;
use serde_json::json;

/// Records that a scheduled backup has succeeded now.
///
/// Every broker exports the time as `pubsub_backup_last_success_timestamp_seconds`.
#[utoipa::path(
    post, path = "/admin/backups", tag = "backup",
    responses((status = 200, description = "Committed", body = Value))
)]
pub(crate) async fn record_backup(admin: Admin) -> ServiceResult<Response> {
    let (applied, _) = admin.change(success()).await?;
    Ok(answer(applied.at, json!({"status": "ok"})))
}
