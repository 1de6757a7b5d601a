//! `POST /topics/{topic}/tokens`: issues tokens for end users.

use crate::http::serve::{App, Segments, Whole};
use crate::service::access::end_users;
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::header;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::tokens::{EndUserToken, TokenRequest};

/// Issues a short-lived token with which an end user can read some keys of a topic.
///
/// The token works only for the topic's stream, records and poll, without a group, a consumer id or raw batches. It ends with the
/// caller's `read` permission, and expires no later than the caller's own credential.
#[utoipa::path(
    post, path = "/topics/{topic}/tokens", tag = "read", request_body = TokenRequest,
    responses(
        (status = 200, description = "The token. Brokers do not store it", body = EndUserToken),
        (status = 422, description = "VALIDATION_FAILED; UNSUPPORTED: the topic is internal, the brokers have no \
            cluster secret, or a broker still runs an older release", body = Problem),
    )
)]
pub(crate) async fn issue_token(
    State(app): State<App>,
    Segments(name): Segments<String>,
    whole: Whole,
) -> ServiceResult<Response> {
    let request: TokenRequest = whole.json()?;
    let issued: EndUserToken = end_users::issue_token(&app, &whole.cx, &name, request).await?;
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(issued)).into_response())
}
