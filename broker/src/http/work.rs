//! `POST /take` and `POST /ack`: a group's workers take individual records and report their
//! outcomes.

mod given;
pub(crate) mod jobs;
pub(crate) mod settings;

use crate::http::serve::leased::leased;
use crate::http::serve::{App, Whole};
use crate::service::error::ServiceResult;
use crate::service::queue;
use crate::service::read::formats::allow_formats;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::formats::Formats;
use pubsub_core::wire::work::{AckBody, Acked, TakeBody, Taken};

/// Response to `POST /ack`. Every in-sync replica has stored the outcomes.
#[derive(serde::Serialize, utoipa::ToSchema)]
pub(crate) struct AckResult {
    #[serde(flatten)]
    acked: Acked,
    /// Parts of the request that had no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Takes records from one or several work queues, and optionally acknowledges earlier ones.
#[utoipa::path(
    post, path = "/take", tag = "work", request_body = TakeBody,
    responses(
        (status = 200, description = "Records reserved for this worker, possibly none", body = Taken),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: the group reads this topic as a consumer group, so it cannot \
            also use the topic as a work queue", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: a broker still runs an older release", body = Problem),
    )
)]
pub(crate) async fn take(State(app): State<App>, whole: Whole) -> ServiceResult<Response> {
    let request: TakeBody = whole.json()?;
    let requested = Formats::new(request.value_format, request.key_format);
    allow_formats(&app, requested).await?;

    let delivery = queue::take(&app, &whole.cx, request).await?;
    let body = given::answer(app.id, &delivery, requested);
    Ok(leased(delivery.lease, "application/json", body))
}

/// Acknowledges, retries, dead-letters, renews, releases or snoozes records that were taken.
#[utoipa::path(
    post, path = "/ack", tag = "work", request_body = AckBody,
    responses(
        (status = 200, description = "The changes are stored durably on every in-sync replica. Repeating the \
            request changes nothing", body = AckResult),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "RECEIPT_EXPIRED: the receipts listed in `refused` are no longer valid; \
            CONFLICT: the group reads this topic as a consumer group, so it cannot also use the topic as a \
            work queue", body = Problem),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: a broker still runs an older release", body = Problem),
    )
)]
pub(crate) async fn ack(State(app): State<App>, whole: Whole) -> ServiceResult<Json<AckResult>> {
    let (acked, warnings) = queue::ack(&app, &whole.cx, whole.json()?).await?;
    Ok(Json(AckResult { acked, warnings }))
}
