//! Errors as HTTP responses.

use crate::service::error::ServiceError;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, Method, StatusCode, Uri, header};
use pubsub_core::wire::error::{PROBLEM_JSON, ProblemCode};

impl IntoResponse for ServiceError {
    fn into_response(self) -> Response {
        let problem = self.0;
        let status =
            StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = serde_json::to_vec(&problem).expect("a problem has only string keys");
        let mut response = (
            status,
            [(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON))],
            body,
        )
            .into_response();
        if problem.status == 401 {
            response.headers_mut().insert(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static("Bearer realm=\"pubsub\""),
            );
        }
        if let Some(ms) = problem.retry_after_ms {
            response.headers_mut().insert(
                header::RETRY_AFTER,
                HeaderValue::from(ms.div_ceil(1_000).max(1)),
            );
        }
        response
    }
}

/// Returns the error for a path that matches no route.
pub(crate) async fn no_route(method: Method, uri: Uri) -> ServiceError {
    let path: String = uri.path().chars().take(200).collect();
    ServiceError::new(
        ProblemCode::RouteNotFound,
        format!("Not Found: there is no {method} {path}; /docs lists the routes"),
    )
}

/// Returns the error for a method that the route does not support.
pub(crate) async fn no_method(method: Method, uri: Uri) -> ServiceError {
    let path: String = uri.path().chars().take(200).collect();
    ServiceError::new(
        ProblemCode::MethodNotAllowed,
        format!("Method Not Allowed: {path} does not support {method}; see /docs"),
    )
}

/// Returns the response for a request whose handler panicked.
pub(crate) fn panicked(_: Box<dyn std::any::Any + Send + 'static>) -> Response {
    ServiceError::new(
        ProblemCode::Internal,
        "the broker hit an internal error while handling the request; its log has the cause",
    )
    .into_response()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::service::error::{append, refusal, unreadable};
    use crate::store::StoreError;
    use pubsub_core::control::Refusal;
    use pubsub_core::partition::AppendError;

    use http_body_util::BodyExt;

    async fn body(error: ServiceError) -> (u16, Option<String>, serde_json::Value) {
        let response = error.into_response();
        let status = response.status().as_u16();
        let retry = response
            .headers()
            .get(header::RETRY_AFTER)
            .map(|value| value.to_str().unwrap().to_owned());
        assert_eq!(response.headers()[header::CONTENT_TYPE], PROBLEM_JSON);
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        (status, retry, serde_json::from_slice(&bytes).unwrap())
    }

    #[tokio::test]
    async fn a_definite_refusal_says_so_and_when_to_come_back() {
        let (status, retry, body) = body(append(
            &AppendError::NotEnoughReplicas {
                alive: 1,
                min_isr: 2,
            },
            3,
        ))
        .await;
        assert_eq!((status, retry.as_deref()), (503, Some("1")));
        assert_eq!(body["code"], "NOT_ENOUGH_REPLICAS");
        assert_eq!(
            (&body["ambiguous"], &body["partition"]),
            (&false.into(), &3.into())
        );
    }

    #[tokio::test]
    async fn who_is_too_many_is_told_when_to_come_back() {
        let (status, retry, body) = body(append(&AppendError::Overloaded, 0)).await;
        assert_eq!(
            (status, retry.as_deref(), &body["code"]),
            (503, Some("1"), &"OVERLOADED".into())
        );
        assert_eq!(body["ambiguous"], false);
    }

    #[tokio::test]
    async fn a_damaged_batch_is_named() {
        let topic = pubsub_core::ids::TopicId(uuid::Uuid::nil());
        let partition = pubsub_core::ids::TopicPartition {
            topic,
            partition: 2,
        };
        let detail = "its checksum does not fit".to_owned();
        let (status, _, body) = body(unreadable(&StoreError::Corrupt {
            partition,
            base_offset: 7,
            detail,
        }))
        .await;
        assert_eq!(
            (status, &body["code"], &body["partition"]),
            (500, &"CORRUPT_RECORD".into(), &2.into())
        );
        assert!(
            body["detail"].as_str().unwrap().contains("offset 7"),
            "{body}"
        );
    }

    #[tokio::test]
    async fn an_ambiguous_outcome_says_so() {
        for error in [AppendError::Unknown, AppendError::TimedOut] {
            let (status, _, body) = body(append(&error, 0)).await;
            assert_eq!((status, &body["ambiguous"]), (504, &true.into()));
        }
    }

    #[tokio::test]
    async fn a_validation_error_lists_type_place_and_message() {
        let (status, _, body) = body(ServiceError::field(
            "missing",
            &["query", "topic"],
            "add it",
        ))
        .await;
        assert_eq!(status, 422);
        assert_eq!(body["detail"][0]["type"], "missing");
        assert_eq!(
            body["detail"][0]["loc"],
            serde_json::json!(["query", "topic"])
        );
        assert_eq!(body["detail"][0]["msg"], "add it");
        assert_eq!(body["code"], "VALIDATION_FAILED");
    }

    #[tokio::test]
    async fn an_existing_topic_is_told_in_the_older_form_too() {
        let name = pubsub_core::ids::TopicName::try_from("a").unwrap();
        let (status, _, body) = body(refusal(&Refusal::TopicExists {
            name,
            differs: vec!["min_isr".to_owned()],
        }))
        .await;
        assert_eq!(status, 409);
        assert_eq!(body["code"], "TOPIC_EXISTS");
        assert_eq!(
            (&body["detail"]["error"], &body["detail"]["topic"]),
            (&"TOPIC_EXISTS".into(), &"a".into())
        );
    }
}
