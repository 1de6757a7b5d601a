//! What topics get by default, and that older topics keep what they had.

use super::{CLUSTER, Topic, values};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Content;
use serde_json::{Value, json};

const KAFKA_LINES: [&str; 5] = ["12", "007", "1.10", "null", "\"Smith\""];

impl Topic<'_> {
    /// Returns the partitioner and the value format of this topic, or of the one with a suffix.
    async fn layout(&self, suffix: &str) -> Value {
        let path = format!("/admin/topics/{{}}{suffix}");
        let config = &self.get(&path).await.expect(200)["config"];
        json!([config["partitioner"], config["value_format"]])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_topic_of_a_new_cluster_places_keys_as_the_java_client_does() {
    let cluster = Cluster::ready(Settings::default()).await;
    let topic = Topic::create(&cluster, json!({"partitions": 5})).await;

    for (key, partition) in [("21", 0), ("foobar", 1), ("abc", 2)] {
        let record = json!({"key": key, "value": 1});
        let published = topic.send("POST /topics/{}/publish", record).await;
        assert_eq!(published.expect(200)["partition"], partition);
    }
    assert_eq!(topic.layout("").await, json!(["murmur2", "auto"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_below_the_feature_level_stores_only_what_older_brokers_know() {
    let cluster = Cluster::ready(Settings::default().at_first_level()).await;
    for settings in [json!({}), json!({"value_format": "auto"})] {
        let topic = Topic::create(&cluster, settings).await;
        assert_eq!(topic.layout("").await, json!([null, null]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn text_arrives_as_it_was_sent_also_as_a_dead_letter() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    let lines = KAFKA_LINES.map(str::as_bytes);
    assert_eq!(topic.produce(&lines, None).await.0, 0);
    let text = Content::of("text/plain", "hello");
    let published = topic.send_content("POST /topics/{}/publish", text).await;
    published.expect(200);
    for value in [json!(12), json!("12"), json!("[1]")] {
        topic.publish(json!({"value": value})).await;
    }

    let stored = topic.consume().await;
    let bytes = ["hello", "12", "12", "[1]"].map(|text| Some(text.into()));
    assert_eq!(stored[KAFKA_LINES.len()..], bytes);

    let expected = json!([
        "12",
        "007",
        "1.10",
        "null",
        "\"Smith\"",
        "hello",
        12,
        "12",
        "[1]"
    ]);
    assert_eq!(json!(values(&topic.records("").await)), expected);

    topic.dead_letter(&topic.take(json!({})).await).await;
    let letters = topic.await_dead_letters(stored.len(), "").await;
    assert_eq!(json!(values(&letters)), expected);
    assert_eq!(topic.layout(".dead").await, json!(["murmur2", "auto"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_legacy_topic_and_its_dead_letters_keep_their_meaning() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({"value_format": "legacy"})).await;
    assert_eq!(topic.produce(&[b"12", b"\"Smith\""], None).await.0, 0);
    topic.publish(json!({"value": "hello"})).await;

    // The request of an older program still matches the topic.
    let repeated = json!({"name": topic.name, "value_format": "auto"});
    topic.send("POST /admin/topics", repeated).await.expect(200);

    assert_eq!(topic.consume().await[2], Some("\"hello\"".into()));
    let expected = json!([12, "Smith", "hello"]);
    assert_eq!(json!(values(&topic.records("").await)), expected);

    topic.dead_letter(&topic.take(json!({})).await).await;
    let letters = topic.await_dead_letters(3, "").await;
    assert_eq!(json!(values(&letters)), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schema_alone_is_enforced() {
    let cluster = CLUSTER.get().await;
    let schema = json!({"schema": {"type": "object"}});
    let created = Topic::create(&cluster, schema.clone()).await;
    let altered = Topic::create(&cluster, json!({})).await;
    altered.alter(schema).await;

    for topic in [created, altered] {
        let refused = topic.send("POST /topics/{}/publish", json!({"value": 1}));
        refused.await.expect_problem(422, "VALIDATION_FAILED");

        // A validation that was chosen outlasts the schema.
        topic.alter(json!({"validation": "off"})).await;
        topic.alter(json!({"schema": {"type": "array"}})).await;
        topic.publish(json!({"value": 1})).await;
    }
}
