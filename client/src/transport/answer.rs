//! Reads response bodies up to a size limit, and parses error responses.

use bytes::{Bytes, BytesMut};
use pubsub_api::wire::error::{Problem, ProblemCode};
use reqwest::StatusCode;
use reqwest::header::{HeaderMap, RETRY_AFTER};

/// The maximum size of a response, in bytes. It is several times the size of the largest JSON poll
/// response.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;
/// The maximum number of characters to show from an error response whose body is not a `Problem`.
const FOREIGN_TEXT_MAX: usize = 200;

/// Parses an error response. A response without a problem body comes from an intermediary, such as
/// a proxy.
pub(super) fn problem_of(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Problem {
    let mut problem = serde_json::from_slice(body).unwrap_or_else(|_| {
        let text: String = String::from_utf8_lossy(body)
            .chars()
            .take(FOREIGN_TEXT_MAX)
            .collect();
        let detail = if text.trim().is_empty() {
            format!("HTTP status {status} without a reason")
        } else {
            text
        };
        Problem {
            status: status.as_u16(),
            ..Problem::of(ProblemCode::Other, detail)
        }
    });
    let seconds = headers
        .get(RETRY_AFTER)
        .and_then(|value| value.to_str().ok())
        .and_then(|text| text.parse().ok());
    problem.retry_after_ms = problem
        .retry_after_ms
        .or(seconds.map(|seconds: u64| seconds.saturating_mul(1000)));
    problem
}

/// Reads a whole body. Returns `None` if it is too large.
pub(super) async fn read_body(
    mut response: reqwest::Response,
) -> Result<Option<Bytes>, reqwest::Error> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > ANSWER_BYTES_MAX {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body.freeze()))
}
