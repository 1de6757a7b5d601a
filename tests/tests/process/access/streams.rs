//! Tests that a stream which only waits at a shared tail still notices a revoked grant.

use super::{CLUSTER, create, grant, granted, root_json};
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::http;
use pubsub_tests::sse::EventStream;
use serde_json::json;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_grant_ends_an_idle_stream_and_removes_the_topic_from_a_pattern() {
    let cluster = CLUSTER.get().await;
    let timeout = scaled(TIMEOUT);
    let publish = async |topic: &str| {
        let operation = format!("POST /topics/{topic}/publish");
        root_json(&cluster, &operation, Some(&json!({"value": 1}))).await;
    };
    create(&cluster, "idle.kept").await;
    create(&cluster, "idle.revoked").await;
    let mut rights = json!({"topics": ["idle.*"], "allow": ["read"]});
    let token = granted(&cluster, "idle-reader", rights.clone()).await;

    let open = async |path: &str| {
        let url = format!("{}{path}", cluster.url(2));
        http::show(&url, &token);
        EventStream::open(&url, "").await.unwrap()
    };
    let mut of_topic = open("/topics/idle.revoked/stream").await;
    let mut of_pattern = open("/stream?topics=idle.*").await;
    publish("idle.revoked").await;
    for stream in [&mut of_topic, &mut of_pattern] {
        stream.next_of("record", timeout).await.unwrap();
    }

    rights["topics"] = json!(["idle.kept"]);
    rights["service_accounts"] = json!(["shop/idle-reader"]);
    grant(&cluster, "idle-reader", &rights).await;

    let error = of_topic.next_of("error", timeout).await.unwrap();
    assert_eq!(error.data["code"], "FORBIDDEN");

    publish("idle.revoked").await;
    for _ in 0..2 {
        publish("idle.kept").await;
        let record = of_pattern.next_of("record", timeout).await.unwrap();
        assert_eq!(record.data["topic"], "idle.kept");
    }
}
