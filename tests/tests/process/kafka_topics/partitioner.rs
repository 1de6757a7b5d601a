//! Topics that map keys to partitions as Kafka's Java client does.

use super::*;
use pubsub_client::Client;
use pubsub_client::record::NewRecord;
use pubsub_core::record::{BatchBuilder, ValueKind};
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, NDJSON};
use serde_json::json;

/// Keys, each with the partition that the Java client chooses for it in a topic with five
/// partitions.
const KEYS: [(&str, u32); 3] = [("21", 0), ("foobar", 1), ("abc", 2)];

fn keyed(key: &str) -> Content {
    Content::json(json!({"key": key, "value": 1}).to_string())
}

fn batch(keys: &[&str]) -> Content {
    let mut builder = BatchBuilder::new();
    for key in keys {
        builder.push(Some(key.as_bytes()), b"", ValueKind::Json, b"1");
    }
    Content::of(
        BATCH_MEDIA_TYPE,
        builder
            .build(0, Default::default(), 0)
            .unwrap()
            .bytes()
            .to_vec(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn the_broker_chooses_as_java_does_and_refuses_the_choice_of_another_partitioner() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "murmur2", "partitions=5").await;
    for (key, partition) in KEYS {
        for content in [keyed(key), batch(&[key, key])] {
            assert_eq!(
                topic.post(2, "", content).await.unwrap().expect(200)["partition"],
                partition
            );
        }
        topic
            .post(2, &format!("?partition={partition}"), keyed(key))
            .await
            .unwrap()
            .expect(200);
    }
    let many =
        json!({"records": [{"key": "21", "value": 1}, {"key": "abc", "value": 1}]}).to_string();
    let lines = "{\"key\": \"21\", \"value\": 1}\n{\"key\": \"abc\", \"value\": 1}";
    for (query, content) in [
        ("?partition=0&partitioner=crc32c", keyed("abc")),
        ("?partition=0&partitioner=crc32c&delay_ms=1", keyed("abc")),
        ("?partition=0&partitioner=crc32c", Content::json(many)),
        (
            "?partition=0&partitioner=crc32c",
            Content::of(NDJSON, lines),
        ),
        ("", batch(&["21", "abc"])),
    ] {
        let problem = topic
            .post(2, query, content)
            .await
            .unwrap()
            .expect_problem(422, "VALIDATION_FAILED");
        assert!(problem.to_string().contains("murmur2"), "{problem}");
    }
    let keyless = topic
        .post(2, "?partition=0", Content::json(r#"{"value": 1}"#))
        .await
        .unwrap()
        .expect(200);
    assert_eq!(keyless["offset"], 4, "the refused requests stored nothing");

    let chosen = topic.post(2, "?partition=0", keyed("abc")).await.unwrap();
    assert_eq!(chosen.expect(200)["partition"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_chooses_as_java_does_and_continues_when_partitions_are_added() {
    let cluster = CLUSTER.get().await;
    let name = unique("murmur2");
    pubsub(
        &cluster,
        &[
            "topic",
            "create",
            &name,
            "--partitions",
            "5",
            "--partitioner",
            "murmur2",
        ],
    )
    .await;
    assert!(
        pubsub(&cluster, &["topic", "describe", &name])
            .await
            .contains("partitioner      murmur2")
    );
    let producer = Client::new(&[cluster.url(1)]).unwrap().producer(&name);
    for (key, partition) in KEYS {
        assert_eq!(
            producer
                .publish(&NewRecord::text("x").key(key))
                .await
                .unwrap()
                .placed
                .partition,
            partition
        );
    }
    patch(&cluster, &name, &json!({"partitions": 10}))
        .await
        .expect(200);
    // With ten partitions, the key `foobar` maps to partition 6 instead of partition 1. Either
    // result is accepted, because the new partition count may not have taken effect everywhere yet.
    let delivery = producer
        .publish(&NewRecord::text("x").key("foobar"))
        .await
        .unwrap();
    assert!([1, 6].contains(&delivery.placed.partition));
    let warned = patch(&cluster, &name, &json!({"partitioner": "crc32c"}))
        .await
        .expect(200);
    assert!(
        warned["warnings"][0]
            .as_str()
            .unwrap()
            .contains("partitioner"),
        "{warned}"
    );
}
