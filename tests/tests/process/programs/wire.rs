//! The broker behavior that clients rely on.

use super::CLUSTER;
use pubsub_tests::cluster::topic::{Topic, records_of};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};

const CLUSTER_ID: &str = "x-pubsub-cluster-id";

async fn stored(topic: &Topic) -> Vec<Value> {
    let page = Http::new()
        .get(&topic.url(1, "records?from=earliest"))
        .await
        .unwrap()
        .expect(200);
    page["records"].as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_for_another_cluster_stores_nothing() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "foreign", "rf=1").await;
    let metadata = Http::new()
        .get(&format!("{}/metadata", cluster.url(1)))
        .await
        .unwrap();
    let id = metadata.json()["cluster_id"].as_str().unwrap().to_owned();
    let publish = async |value: &str, id: &str| {
        topic
            .post(
                1,
                "",
                Content::json(json!({"value": value}).to_string()).with(CLUSTER_ID, id),
            )
            .await
            .unwrap()
    };
    let rejected = publish("foreign", "0193d3a0-0000-7000-8000-000000000001").await;
    assert_eq!(rejected.header(CLUSTER_ID), id);
    assert_eq!(rejected.expect_problem(409, "CONFLICT")["ambiguous"], false);
    publish("malformed", "x")
        .await
        .expect_problem(422, "VALIDATION_FAILED");
    publish("own", &id).await.expect(200);
    assert_eq!(metadata.header(CLUSTER_ID), id);
    let values: Vec<_> = stored(&topic)
        .await
        .iter()
        .map(|record| record["value"].clone())
        .collect();
    assert_eq!(values, ["own"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delay_of_zero_publishes_immediately() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "zero", "rf=1").await;
    let published = topic
        .post(1, "?delay_ms=0", Content::json(r#"{"value":1}"#))
        .await
        .unwrap()
        .expect(200);
    assert_eq!(published["offset"], 0);
    let page = Http::new()
        .get(&topic.url(1, "records?from=0"))
        .await
        .unwrap()
        .expect(200);
    assert_eq!(records_of(&page).unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn key_and_header_headers_are_applied_or_rejected_but_never_dropped() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "keyed", "rf=1").await;
    let post = async |content: Content| {
        topic
            .post(
                1,
                "",
                content
                    .with("Pubsub-Key", "k")
                    .with("Pubsub-Header-Trace", "7"),
            )
            .await
            .unwrap()
    };
    post(Content::json(r#"{"value":1,"headers":{"n":1}}"#))
        .await
        .expect(200);
    post(Content::json(
        r#"{"key":"k","value":2,"headers":{"trace":"7"}}"#,
    ))
    .await
    .expect(200);
    for content in [
        Content::json(r#"{"key":"other","value":3}"#),
        Content::json(r#"{"value":3,"headers":{"trace":"8"}}"#),
        Content::json(r#"{"records":[{"value":3}]}"#),
        Content::of("application/x-ndjson", "{\"value\":3}\n"),
    ] {
        let problem = post(content).await.expect_problem(422, "VALIDATION_FAILED");
        assert!(
            problem["detail"].to_string().contains("pubsub-"),
            "{problem}"
        );
    }
    let records = stored(&topic).await;
    let found: Vec<_> = records
        .iter()
        .map(|record| json!([record["key"], record["headers"]]))
        .collect();
    assert_eq!(
        found,
        [
            json!(["k", {"n": 1, "trace": "7"}]),
            json!(["k", {"trace": "7"}])
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dots_are_names_when_they_have_the_prefix() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "dots", "rf=1").await;
    topic.publish(1, 1).await;
    for (name, path) in [(".", "/groups/%1B."), ("..", "/v1/groups/%1b..")] {
        let commit = json!({"topic": topic.name, "group_id": name, "offset": 0});
        Http::new()
            .post_json(&format!("{}/commit", cluster.url(1)), &commit)
            .await
            .unwrap()
            .expect(200);
        let url = format!("{}{path}", cluster.url(1));
        assert_eq!(
            Http::new().get(&url).await.unwrap().expect(200)["group_id"],
            name
        );
        Http::new().delete(&url).await.unwrap().expect(200);
    }
}
