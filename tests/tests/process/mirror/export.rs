//! How long an export waits for records.

use super::{create, one_broker, publish, request};
use pubsub_core::mirror::wire::{Exported, ItemResult, WAIT_MS_MAX, unframe};
use pubsub_tests::cluster::Cluster;
use serde_json::json;
use std::time::{Duration, Instant};

/// Exports from offset 0. Returns the next offset, and whether the whole wait has passed.
async fn export(cluster: &Cluster, wait_ms: u64) -> (u64, bool) {
    let positions = json!([{"topic": "t", "partition": 0, "from": 0}]);
    let body = json!({"positions": positions, "bytes_max": 1_000, "wait_ms": wait_ms});

    let started = Instant::now();
    let answer = request(cluster, "POST /mirror/export", body).await.unwrap();
    let has_timed_out = started.elapsed() >= Duration::from_millis(wait_ms);
    assert_eq!(answer.status, 200, "{answer}");

    let (head, _) = unframe::<ItemResult<Exported>>(answer.body)
        .unwrap()
        .remove(0);
    (head.unwrap().next, has_timed_out)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_export_waits_until_a_record_arrives() {
    let cluster = Cluster::ready(one_broker()).await;
    create(&cluster, json!({"name": "t"})).await;

    // The record is published only after a second export has waited in vain.
    let publish_later = async {
        assert_eq!(export(&cluster, 200).await, (0, true));
        publish(&cluster, "t", 0..1).await;
    };
    let (woken, ()) = tokio::join!(export(&cluster, WAIT_MS_MAX), publish_later);

    assert_eq!(woken, (1, false));
}
