//! Concurrent publishes to one partition of a fake broker.
#![allow(clippy::unwrap_used)]

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use futures::future::join_all;
use pubsub_api::wire::client::PRODUCER_SEQ_HEADER;
use pubsub_api::wire::error::{Problem, ProblemCode};
use pubsub_client::Client;
use pubsub_client::producer::{Producer, ProducerConfig, PublishError};
use pubsub_client::record::NewRecord;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;

/// The values of each stored request. Every value is one character.
type Stored = Arc<Mutex<Vec<String>>>;

/// Stores a request, unless it has the value `!`.
async fn store(
    State(stored): State<Stored>,
    headers: HeaderMap,
    Json(body): Json<Value>,
) -> Response {
    let records = body["records"].as_array().cloned();
    let records = records.unwrap_or_else(|| vec![body]);
    let values: String = records
        .iter()
        .map(|it| it["value"].as_str().unwrap())
        .collect();
    if values.contains('!') {
        let problem = Problem::of(ProblemCode::RecordTooLarge, "too large");
        return (StatusCode::PAYLOAD_TOO_LARGE, Json(problem)).into_response();
    }

    let mut stored = stored.lock().unwrap();
    let first = stored.concat().len();
    assert_eq!(headers[PRODUCER_SEQ_HEADER], first.to_string());
    stored.push(values);
    let results = (first..first + records.len()).map(|it| json!({"partition": 0, "offset": it}));
    Json(json!({
        "topic": "t", "partition": 0, "offset": first, "results": Vec::from_iter(results),
        "timestamp_ms": 0, "leader_epoch": 1, "isr": [1],
    }))
    .into_response()
}

async fn producer() -> (Producer, Stored) {
    let stored = Stored::default();
    let router = Router::new().fallback(store).with_state(stored.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, router).await });

    let config = ProducerConfig {
        partition: Some(0),
        ..ProducerConfig::default()
    };
    (
        Client::new(&[url]).unwrap().producer_with("t", config),
        stored,
    )
}

/// Returns the offset, or `None` after a definite rejection. A capital letter uses `publish_many`.
async fn publish(producer: &Producer, value: char) -> Option<u64> {
    let record = NewRecord::text(&value.to_string());
    let result = if value.is_uppercase() {
        producer.publish_many(&[record]).await.map(|all| all[0])
    } else {
        producer.publish(&record).await
    };
    match result {
        Err(PublishError::No(_)) => None,
        other => Some(other.unwrap().placed.offset),
    }
}

#[tokio::test]
async fn waiting_calls_share_a_request_and_overtake_no_other() {
    let (producer, stored) = producer().await;
    let offsets = join_all("abcDef".chars().map(|it| publish(&producer, it))).await;
    assert_eq!(offsets, [0, 1, 2, 3, 4, 5].map(Some));
    assert_eq!(*stored.lock().unwrap(), ["a", "bc", "D", "ef"]);
}

#[tokio::test]
async fn a_rejected_record_fails_only_its_own_call() {
    let (producer, stored) = producer().await;
    let offsets = join_all("ab!cd".chars().map(|it| publish(&producer, it))).await;
    assert_eq!(offsets, [Some(0), Some(1), None, Some(2), Some(3)]);
    assert_eq!(stored.lock().unwrap().concat(), "abcd");
}

#[tokio::test]
async fn cancelling_the_first_call_of_a_request_leaves_the_others() {
    let (producer, stored) = producer().await;
    let mut calls = Vec::from_iter("abcd".chars().map(|it| Box::pin(publish(&producer, it))));
    for call in &mut calls {
        assert!(futures::poll!(call).is_pending());
    }
    drop(calls.remove(1));

    assert_eq!(join_all(calls).await, [0, 1, 2].map(Some));
    assert_eq!(*stored.lock().unwrap(), ["a", "cd"]);
}
