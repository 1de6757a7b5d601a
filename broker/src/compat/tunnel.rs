//! HTTP requests and responses inside link frames.

use axum::body::{Body, to_bytes};
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use pubsub_core::ids::BrokerId;
use pubsub_core::limits::FORWARD_ANSWER_BYTES_MAX;
use pubsub_core::wire::client::FORWARDED_HEADER;
use pubsub_core::wire::error::{ProblemCode, Problem};
use pubsub_core::peer::link::{AnswerHead, RequestHead, read_head};
use std::sync::Arc;

/// A handler for client requests that another broker has forwarded.
pub(crate) type PassedOn = Arc<
    dyn Fn(BrokerId, RequestHead, Bytes) -> BoxFuture<'static, (AnswerHead, Bytes)> + Send + Sync,
>;

fn texts(headers: &HeaderMap) -> Vec<(String, String)> {
    let text = |(name, value): (&HeaderName, &HeaderValue)| {
        Some((name.as_str().to_owned(), value.to_str().ok()?.to_owned()))
    };
    headers.iter().filter_map(text).collect()
}

fn of_texts(texts: Vec<(String, String)>) -> HeaderMap {
    let header = |(name, value): (String, String)| {
        Some((
            HeaderName::try_from(name).ok()?,
            HeaderValue::try_from(value).ok()?,
        ))
    };
    texts.into_iter().filter_map(header).collect()
}

pub(super) fn read_answer(answer: Bytes) -> Option<http::Response<Bytes>> {
    let (AnswerHead { status, headers }, body) = read_head(answer)?;
    let mut answer = http::Response::builder().status(status).body(body).ok()?;
    *answer.headers_mut() = of_texts(headers);
    Some(answer)
}

/// Builds the HTTP request that another broker has forwarded. Returns `None` if it is malformed.
pub(crate) fn request(from: BrokerId, head: RequestHead, body: Bytes) -> Option<Request<Body>> {
    let request = Request::builder()
        .method(head.method.as_str())
        .uri(head.path);
    let mut request = request.body(Body::from(body)).ok()?;
    *request.headers_mut() = of_texts(head.headers);
    request
        .headers_mut()
        .insert(FORWARDED_HEADER, HeaderValue::from(from.0));
    request.extensions_mut().insert(Tunnelled);
    Some(request)
}

/// A request extension that marks requests received over a link. A header would not be enough,
/// because any client can send one.
#[derive(Clone, Copy)]
struct Tunnelled;

/// Returns whether a request was forwarded by another broker of the cluster. Clients cannot forge
/// this.
pub(crate) fn is_passed_on<B>(request: &Request<B>) -> bool {
    request.extensions().get::<Tunnelled>().is_some()
}

/// Encodes a response for a link.
pub(crate) async fn written(response: Response) -> (AnswerHead, Bytes) {
    let (head, body) = response.into_parts();
    match to_bytes(body, FORWARD_ANSWER_BYTES_MAX).await {
        Ok(body) => (
            AnswerHead {
                status: head.status.as_u16(),
                headers: texts(&head.headers),
            },
            body,
        ),
        Err(_) => {
            let problem = Problem::of(
                ProblemCode::Internal,
                "the response is too large to forward".to_owned(),
            );
            let body = serde_json::to_vec(&problem).expect("a problem has only string keys");
            (
                AnswerHead {
                    status: StatusCode::INTERNAL_SERVER_ERROR.as_u16(),
                    headers: vec![],
                },
                body.into(),
            )
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use axum::response::IntoResponse;
    use pubsub_core::peer::link::write_head;

    #[tokio::test]
    async fn a_request_and_its_answer_come_through_a_link_as_they_were() {
        let headers = vec![("accept".to_owned(), "application/json".to_owned())];
        let head = RequestHead {
            method: "PATCH".to_owned(),
            path: "/admin/topics/a?x=1".to_owned(),
            headers,
        };
        let sent = request(BrokerId(7), head, Bytes::from_static(b"{}")).unwrap();
        assert_eq!(
            (sent.method().as_str(), sent.uri().query()),
            ("PATCH", Some("x=1"))
        );
        assert!(
            sent.headers()["accept"] == "application/json"
                && sent.headers()[FORWARDED_HEADER] == "7"
        );
        let (head, body) = written(
            (
                StatusCode::SERVICE_UNAVAILABLE,
                [("retry-after", "1")],
                "later",
            )
                .into_response(),
        )
        .await;
        let answer = read_answer([write_head(&head), body].concat().into()).unwrap();
        assert_eq!(
            (
                answer.status().as_u16(),
                answer.headers()["retry-after"].as_bytes()
            ),
            (503, &b"1"[..])
        );
        assert_eq!(answer.body(), "later");
    }
}
