//! Rejects a request that exceeds a quota or the connection limit, before its body is buffered or
//! parsed.

use crate::http::route::Matched;
use crate::net::connection::Connection;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, Version, header};
use http_body_util::BodyExt;
use pubsub_core::limits::{BODY_BYTES_MAX, BODY_TIMEOUT_MS};
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;

/// The error for a rejected request, and whether to close the connection.
pub(super) struct Refusal {
    error: ServiceError,
    closes: bool,
}

/// Checks the connection limits for a request, counting its connection toward the tenant's quota.
/// Also checks the quotas that apply to the topic that the request writes to.
///
/// # Errors
/// Fails with 503 if this broker has too many connections, with 429 if the tenant exceeds its
/// connection or publish rate quota, and with 507 if the tenant exceeds its storage quota. If the
/// cluster has tenants, also fails with 401 or 403 if the caller may not publish to the topic. In
/// all cases the request was not processed.
pub(super) fn screen(
    service: &Service,
    cx: &Context,
    route: Option<Matched<'_>>,
    writes_to: impl FnOnce() -> Option<String>,
) -> Result<(), Refusal> {
    if cx
        .connection
        .as_ref()
        .is_some_and(Connection::is_over_limit)
        && !route.is_some_and(|route| route.properties.is_probe)
    {
        let detail = "this broker has reached its limit on client connections; retry later or use another broker";
        let error = ServiceError::new(ProblemCode::Overloaded, detail).retry_after_ms(1_000);
        return Err(Refusal {
            error,
            closes: true,
        });
    }

    if !service.quotas.has_tenants() {
        return Ok(());
    }
    service
        .quotas
        .admit_connection(cx)
        .map_err(|error| Refusal {
            error,
            closes: true,
        })?;
    let Some(topic) = writes_to() else {
        return Ok(());
    };
    service
        .quotas
        .admit_publish(cx, &topic, 0)
        .map_err(|error| Refusal {
            error,
            closes: false,
        })
}

impl Refusal {
    /// Returns the error for a request whose body has been read.
    pub(super) fn into_error(self, cx: &Context) -> ServiceError {
        if let Some(connection) = cx.connection.as_ref().filter(|_| self.closes) {
            connection.drain();
        }
        self.error
    }

    /// Reads and discards the request's body, and then responds. If the connection were closed
    /// while the client is still sending, the client would see only a broken connection, and could
    /// not know that nothing was stored.
    pub(super) async fn respond(self, request: Request) -> Response {
        let (head, body) = request.into_parts();
        // Do not read the body if the client sent an `Expect` header. Such a client waits for the
        // server's permission before it sends the body, and reading would give that permission.
        if !head.headers.contains_key(header::EXPECT) {
            // If the body does not arrive in time, the same response is sent anyway.
            let _ =
                tokio::time::timeout(Duration::from_millis(BODY_TIMEOUT_MS), discard(body)).await;
        }
        let mut response = self.error.into_response();
        if self.closes && head.version < Version::HTTP_2 {
            response
                .headers_mut()
                .insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

async fn discard(mut body: Body) {
    let mut length = 0;
    while length <= BODY_BYTES_MAX
        && let Some(Ok(frame)) = body.frame().await
    {
        length += frame.data_ref().map_or(0, bytes::Bytes::len);
    }
}
