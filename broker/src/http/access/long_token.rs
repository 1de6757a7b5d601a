//! Accepts a token in the body of a request, because proxies limit the size of headers. Such a
//! `POST` request becomes a `GET` request before it is routed, so it can change nothing.

use crate::http::serve::call::header_text;
use crate::service::error::{ServiceError, ServiceResult};
use axum::body::Body;
use axum::extract::Request;
use http::{HeaderValue, Method, header};
use http_body_util::BodyExt;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::tokens::{LONG_TOKEN_BYTES_MAX, TOKEN_MEDIA_TYPE};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The memory for tokens that are still arriving. Their senders are not authenticated yet, so they
/// must not use the memory for publishes.
static ARRIVING_BYTES: Semaphore = Semaphore::const_new(16 << 20);
const TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::http) fn is_in_body(request: &Request) -> bool {
    request.method() == Method::POST
        && header_text(request.headers(), header::CONTENT_TYPE) == TOKEN_MEDIA_TYPE
}

/// Moves the token to `Authorization`. If that fails, [`super::check`] returns the error, so that
/// its response gets the usual headers.
pub(in crate::http) async fn into_get(mut request: Request) -> Request {
    *request.method_mut() = Method::GET;
    let body = std::mem::take(request.body_mut());
    let read = tokio::time::timeout(TIMEOUT, read(body)).await;
    match read.unwrap_or_else(|_| Err(try_again("the token took too long to arrive"))) {
        Ok(value) => drop(request.headers_mut().insert(header::AUTHORIZATION, value)),
        Err(error) => drop(request.extensions_mut().insert(error)),
    }
    request
}

async fn read(mut body: Body) -> ServiceResult<HeaderValue> {
    let invalid = || ServiceError::field("value_error", &["body"], "the body must be one token");
    let mut token = Vec::new();
    let mut reserved = ARRIVING_BYTES
        .try_acquire_many(0)
        .expect("the semaphore is never closed");

    while let Some(frame) = body.frame().await {
        let data = frame
            .map_err(|_| invalid())?
            .into_data()
            .unwrap_or_default();
        if token.len() + data.len() > LONG_TOKEN_BYTES_MAX {
            return Err(invalid());
        }
        let more = ARRIVING_BYTES.try_acquire_many(u32::try_from(data.len()).unwrap_or(u32::MAX));
        reserved.merge(more.map_err(|_| try_again("too many long tokens are arriving"))?);
        token.extend_from_slice(&data);
    }

    HeaderValue::from_bytes(&[b"Bearer ", token.trim_ascii()].concat()).map_err(|_| invalid())
}

fn try_again(cause: &str) -> ServiceError {
    ServiceError::new(ProblemCode::Overloaded, format!("{cause}; try again")).retry_after_ms(1_000)
}
