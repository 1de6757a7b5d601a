//! The order of a key's delayed records in a topic that has gained partitions (L3).

use super::pending::{CLUSTER, HOUR_MS, list, publish_at, pubsub};
use super::{all, wall_ms};
use pubsub_core::wire::admin::Partitioner;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::http::{Content, Http};
use serde_json::json;
use std::collections::BTreeMap;

const KEYS: usize = 120;
const PARTITIONS: u32 = 6;

/// Schedules two records for each key, both for `due_ms`: the value 1 before the topic gains
/// partitions, and the value 2 afterward.
async fn schedule_around_growth(topic: &Topic, due_ms: i64) {
    let records = |value: u32| {
        let records: Vec<_> = (0..KEYS)
            .map(|key| json!({"key": format!("k{key}"), "value": value}))
            .collect();
        Content::json(json!({"records": records}).to_string())
    };
    publish_at(topic, 1, due_ms, records(1)).await;

    let url = format!("{}/admin/topics/{}", topic.cluster.url(1), topic.name);
    let more = Content::json(json!({"partitions": PARTITIONS}).to_string());
    Http::new()
        .send("PATCH", &url, more)
        .await
        .unwrap()
        .expect(200);

    publish_at(topic, 1, due_ms, records(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_keeps_its_order_when_partitions_are_added_between_its_records() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "grown", "rf=3&partitions=1").await;
    schedule_around_growth(&topic, wall_ms() + 3_000).await;

    let mut by_key = BTreeMap::<String, Vec<(u32, u64)>>::new();
    for (partition, record) in all(&topic, 1, PARTITIONS, 2 * KEYS).await {
        let key = record.key.as_str().unwrap().to_owned();
        let value = record.value.as_u64().unwrap();
        by_key.entry(key).or_default().push((partition, value));
    }

    assert_eq!(by_key.len(), KEYS);
    for (key, found) in by_key {
        let partition = Partitioner::Murmur2.partition(key.as_bytes(), PARTITIONS);
        // On a slow machine, the first record is due while the topic has only partition 0.
        assert!(
            found == [(partition, 1), (partition, 2)] || found == [(0, 1), (partition, 2)],
            "{key}: {found:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_puts_the_records_of_a_key_into_one_queue_in_their_order() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "saved", "rf=3&partitions=1").await;
    schedule_around_growth(&topic, wall_ms() + HOUR_MS).await;

    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let backup = backup.to_str().unwrap();
    let copy = Topic::named(&cluster, &unique("restored"));
    pubsub(&cluster, &["backup", backup, "--topic", &topic.name]).await;
    pubsub(
        &cluster,
        &[
            "restore",
            backup,
            "--topic",
            &topic.name,
            "--as",
            &copy.name,
        ],
    )
    .await;

    let mut by_key = BTreeMap::<String, Vec<u64>>::new();
    for record in list(&copy, 1, 1_000).await {
        let key = record["key"].as_str().unwrap();
        let partition = Partitioner::Murmur2.partition(key.as_bytes(), PARTITIONS);
        assert_eq!(record["partition"], partition, "{record}");

        let value = record["value"].as_u64().unwrap();
        by_key.entry(key.to_owned()).or_default().push(value);
    }
    assert_eq!(by_key.len(), KEYS);
    assert!(by_key.values().all(|it| *it == [1, 2]), "{by_key:?}");
}
