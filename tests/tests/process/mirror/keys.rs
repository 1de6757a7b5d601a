//! Idempotency keys in a mirror.

use super::{await_copy, await_field, clusters, command, create, done, one_broker, start_worker};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};

async fn publish(cluster: &Cluster, key: &str) -> Value {
    let url = format!("{}/topics/t/publish", cluster.url(1));
    let content = Content::json(r#"{"value": 1}"#).with("Idempotency-Key", key);
    let answer = Http::new().send("POST", &url, content).await;
    let answer = answer.unwrap().expect(200);
    json!([
        answer["partition"],
        answer["offset"],
        answer["duplicate"] == true
    ])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_that_is_retried_after_a_forced_promotion_is_stored_once() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t", "partitions": 3})).await;
    let mut worker = start_worker(&source, &target, "t");
    let has_snapshot = "/mirror/copy/has_snapshot";
    await_field(&target, "/admin/topics/t", has_snapshot, json!(true)).await;

    let mut expected = Vec::new();
    for key in ["a", "b", "c", "d"] {
        let mut first = publish(&source, key).await;
        first[2] = json!(true);
        expected.push((key, first));
    }
    for partition in 0..3 {
        await_copy(&source, &target, "t", partition).await;
    }
    worker.kill().await.unwrap();
    done(&mut command(&source, &target, &["promote", "--force"])).await;

    for (key, duplicate) in expected {
        assert_eq!(publish(&target, key).await, duplicate, "{key}");
    }
    assert_eq!(publish(&target, "new").await[2], false);
}
