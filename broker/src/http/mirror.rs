//! The routes through which `pubsub mirror` copies records and state.

use crate::http::backup::is_asked;
use crate::http::serve::leased::leased;
use crate::http::serve::{App, Whole};
use crate::service::error::ServiceResult;
use crate::service::mirror;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::backup::WITH_KEYS_HEADER;
use pubsub_core::limits::PROGRESS_ELEMENTS_MAX;
use pubsub_core::mirror::wire::{Export, FRAMED_MEDIA_TYPE, Imported, StateChanges};
use serde_json::{Value, json};

/// Exports the committed batches of many partitions, and waits if there are none.
///
/// The formats belong to `pubsub mirror`.
#[utoipa::path(
    post, path = "/mirror/export", tag = "mirror", request_body = Value,
    responses(
        (status = 200, description = "The offsets and batches of each partition, or its error",
         content((Vec<u8> = "application/octet-stream"))),
    )
)]
pub(crate) async fn export_to_mirror(
    State(app): State<App>,
    call: Whole,
) -> ServiceResult<Response> {
    call.query().finish()?;
    let request: Export = call.json()?;
    let with_keys = is_asked(&call, WITH_KEYS_HEADER);
    let (lease, body) = mirror::export::export(&app, &call.cx, &request, with_keys).await?;
    Ok(leased(lease, FRAMED_MEDIA_TYPE, body))
}

/// Appends a source's batches to many partitions of mirrors, with their offsets and append times.
///
/// The formats belong to `pubsub mirror`.
#[utoipa::path(
    post, path = "/mirror/import", tag = "mirror",
    request_body(content((Vec<u8> = "application/octet-stream"))),
    responses((status = 200, description = "The committed end of each partition, or its error", body = Value))
)]
pub(crate) async fn import_to_mirror(
    State(app): State<App>,
    call: Whole,
) -> ServiceResult<Json<Imported>> {
    call.query().finish()?;
    let imported = mirror::import::import(&app, &call.cx, call.body.clone()).await?;
    Ok(Json(imported))
}

/// Replaces committed offsets, queues and delayed records of mirrors.
///
/// The formats belong to `pubsub mirror`.
#[utoipa::path(
    post, path = "/mirror/state", tag = "mirror", request_body = Value,
    responses((status = 200, description = "Committed", body = Value))
)]
pub(crate) async fn replace_mirror_state(
    State(app): State<App>,
    call: Whole,
) -> ServiceResult<Json<Value>> {
    call.query().finish()?;
    let request: StateChanges = call.json_up_to(PROGRESS_ELEMENTS_MAX)?;
    mirror::state::apply(&app, &call.cx, request).await?;
    Ok(Json(json!({"status": "ok"})))
}
