//! Builds server-sent event responses. Also converts transient errors into a form that makes
//! browsers reconnect.

use crate::http::serve::call::header_text;
use crate::service::error::{ServiceError, ServiceResult};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, StatusCode, header};

/// The default delay, in milliseconds, before a browser reconnects after a transient error. It
/// applies if the error specifies no retry delay.
const COME_BACK_MS: u64 = 2_000;

/// Returns an event stream response with this body.
pub(crate) fn events(body: Body) -> Response {
    let headers = [
        (
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/event-stream"),
        ),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        // Disable buffering in proxies, which would delay events.
        (
            header::HeaderName::from_static("x-accel-buffering"),
            HeaderValue::from_static("no"),
        ),
    ];
    (headers, body).into_response()
}

/// Returns whether the request comes from a browser's `EventSource`, which never retries after an
/// error status, even a transient one.
pub(crate) fn is_event_source(headers: &HeaderMap) -> bool {
    let starts = |name, with| header_text(headers, name).starts_with(with);
    starts(header::ACCEPT, "text/event-stream") && starts(header::USER_AGENT, "Mozilla/")
}

/// Converts a transient error into a stream that reports the error, ends, and makes the browser
/// reconnect.
pub(crate) fn or_come_back(
    is_event_source: bool,
    answer: ServiceResult<Response>,
) -> ServiceResult<Response> {
    match answer {
        Err(ServiceError(problem))
            if is_event_source && problem.status == StatusCode::SERVICE_UNAVAILABLE =>
        {
            let wait = problem.retry_after_ms.unwrap_or(COME_BACK_MS);
            let problem = serde_json::to_string(&problem).expect("a problem has only string keys");
            Ok(events(Body::from(format!(
                "retry: {wait}\nevent: error\ndata: {problem}\n\n"
            ))))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http_body_util::BodyExt;
    use pubsub_core::wire::error::ProblemCode;

    fn headers(accept: &'static str, agent: &'static str) -> HeaderMap {
        let accept = HeaderValue::from_static(accept);
        let agent = HeaderValue::from_static(agent);
        HeaderMap::from_iter([(header::ACCEPT, accept), (header::USER_AGENT, agent)])
    }

    #[tokio::test]
    async fn a_browser_comes_back_after_a_refusal_that_passes_and_others_see_it() {
        let browser = is_event_source(&headers(
            "text/event-stream",
            "Mozilla/5.0 (X11; Linux x86_64)",
        ));
        assert!(browser && !is_event_source(&headers("text/event-stream", "curl/8.5.0")));
        assert!(!is_event_source(&headers("text/html", "Mozilla/5.0")));
        let full = || Err(ServiceError::new(ProblemCode::Overloaded, "full").retry_after_ms(5_000));
        assert!(or_come_back(false, full()).is_err());
        let missing = Err(ServiceError::new(
            ProblemCode::TopicNotFound,
            "no such topic",
        ));
        assert!(
            or_come_back(browser, missing).is_err(),
            "that does not pass by itself"
        );
        let answer = or_come_back(browser, full()).unwrap();
        assert_eq!(answer.status(), 200);
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        let text = std::str::from_utf8(&body).unwrap();
        assert!(
            text.starts_with("retry: 5000\nevent: error\ndata: {") && text.ends_with("}\n\n"),
            "{text}"
        );
        assert!(text.contains("OVERLOADED"), "{text}");
    }
}
