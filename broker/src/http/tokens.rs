//! `POST /topics/{topic}/tokens`: issues tokens for end users. `POST /session/sqs`: returns a token's
//! credentials for SQS clients.

use crate::http::serve::{App, Call, Segments, Whole};
use crate::service::access::end_users;
use crate::service::error::ServiceResult;
use crate::service::queue::sqs;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::header;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::sqs::SqsCredentials;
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

/// Returns the credentials with which an AWS SDK acts as the caller, who must send a token from `pubsub token new`.
///
/// They are always the same for one token and one `PUBSUB_SQS_SECRET`, and end when no grant or tenant lists the token.
#[utoipa::path(
    post, path = "/session/sqs", tag = "admin",
    responses(
        (status = 200, description = "The credentials. Brokers do not store them", body = SqsCredentials),
        (status = 422, description = "UNSUPPORTED: the SQS API or authentication is off", body = Problem),
    )
)]
pub(crate) async fn sqs_credentials(State(app): State<App>, call: Call) -> ServiceResult<Response> {
    let credentials: SqsCredentials = sqs::credentials(&app, &call.cx)?;
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(credentials)).into_response())
}
