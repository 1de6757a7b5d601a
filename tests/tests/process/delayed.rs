//! Delayed records on real brokers: when they are delivered, how restarts affect them, and which
//! requests are rejected.

mod backup;
mod growth;
mod pending;

use anyhow::ensure;
use pubsub_core::record::{BatchBuilder, ValueKind};
use pubsub_core::wire::admin::Partitioner;
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, NDJSON};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::{Stored, Topic};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const WAIT_MAX: Duration = Duration::from_secs(60);

fn wall_ms() -> i64 {
    i64::try_from(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_millis(),
    )
    .unwrap()
}

/// Publishes with a delay, and returns the time at which the records are due.
async fn publish_delayed(
    topic: &Topic,
    via: u32,
    query: &str,
    content: Content,
    count: usize,
) -> i64 {
    let answer = topic.post(via, query, content).await.unwrap().expect(202);
    assert_eq!(
        (&answer["topic"], &answer["count"]),
        (&json!(topic.name), &json!(count)),
        "{answer}"
    );
    answer["due_ms"].as_i64().unwrap()
}

fn value(value: impl Into<Value>) -> Content {
    Content::json(json!({"value": value.into()}).to_string())
}

/// Returns everything in the topic's partitions once it holds at least `count` records.
async fn all(topic: &Topic, via: u32, partitions: u32, count: usize) -> Vec<(u32, Stored)> {
    eventually(
        &format!("{count} records are there"),
        WAIT_MAX,
        async || {
            let mut found = Vec::new();
            for partition in 0..partitions {
                let (records, _) = topic.local_partition(via, partition, 0).await?;
                found.extend(records.into_iter().map(|record| (partition, record)));
            }
            ensure!(found.len() >= count, "{} are there", found.len());
            Ok(found)
        },
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_any_body_come_when_their_delay_is_over_and_not_before() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "delayed", "rf=3&partitions=2").await;
    let records =
        json!({"records": [{"key": "a", "value": 1}, {"key": "b", "value": 2}, {"value": 3}]});
    let mut batch = BatchBuilder::new();
    batch
        .push(Some(b"c"), br#"{"h":1}"#, ValueKind::Json, b"6")
        .push(None, b"", ValueKind::None, b"");
    let batch = batch.build(0, Default::default(), 0).unwrap();
    let bodies = [
        (
            Content::json(records.to_string()),
            vec![json!(1), json!(2), json!(3)],
        ),
        (
            Content::of(NDJSON, "{\"value\":4}\n{\"value\":5}\n"),
            vec![json!(4), json!(5)],
        ),
        (
            Content::of(BATCH_MEDIA_TYPE, batch.bytes().to_vec()),
            vec![json!(6), Value::Null],
        ),
        (
            Content::of("text/plain", "seven").with("Pubsub-Key", "d"),
            vec![json!("seven")],
        ),
    ];
    let mut due = BTreeMap::new();
    for (index, (content, values)) in (0..).zip(bodies) {
        let query = format!("?delay_ms={}", 2_000 - 400 * index);
        let due_ms = publish_delayed(&topic, 1 + index % 3, &query, content, values.len()).await;
        due.extend(values.into_iter().map(|value| (value.to_string(), due_ms)));
    }
    topic.publish(1, "now").await;
    let found = all(&topic, 2, 2, due.len() + 1).await;
    assert_eq!(found.len(), due.len() + 1, "{found:?}");
    for (_, record) in &found {
        let due_ms = due.remove(&record.value.to_string()).unwrap_or_default();
        assert!(record.ts_ms >= due_ms, "due at {due_ms}: {record:?}");
        match record.value.as_u64() {
            Some(1) => assert_eq!(record.key, "a"),
            Some(6) => assert_eq!(
                (&record.key, &record.headers),
                (&json!("c"), &json!({"h": 1}))
            ),
            _ => {}
        }
    }
    assert!(due.is_empty(), "missing: {due:?}");
    let metrics = Http::new()
        .get(&format!("{}/metrics", cluster.url(1)))
        .await
        .unwrap()
        .text();
    for line in [
        "pubsub_delayed_waiting 0",
        "pubsub_later_waiting 0",
        "pubsub_batches_repaired_total 0",
    ] {
        assert!(metrics.contains(line), "{metrics}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_one_key_with_one_delay_keep_their_order() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "ordered", "rf=3").await;
    for number in 0..300_u32 {
        let record = Content::json(json!({"key": "k", "value": number}).to_string());
        publish_delayed(&topic, 1 + number % 3, "?delay_ms=1000", record, 1).await;
    }
    let found = all(&topic, 1, 1, 300).await;
    let values: Vec<_> = found
        .iter()
        .map(|(_, record)| record.value.as_u64().unwrap())
        .collect();
    assert_eq!(values, (0..300).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_restart_loses_delayed_records_or_has_them_come_early() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    // Use eight topics, so that the delayed records are spread over several brokers. The records
    // wait in the internal topic `__later`, whose partitions have different leaders.
    let mut topics = Vec::new();
    for _ in 0..8 {
        topics.push((
            Topic::create(&cluster, 1, "restarts", "rf=3").await,
            Vec::new(),
        ));
    }
    let mut number = 0_u32;
    for round in 1..=3 {
        // Some records are due while a broker is down, and most are due after all brokers are
        // running again.
        for (topic, due) in &mut topics {
            for delay_ms in [200, 3_000, 15_000, 20_000, 25_000] {
                let query = format!("?delay_ms={delay_ms}");
                due.push(publish_delayed(topic, round, &query, value(number), 1).await);
                number += 1;
            }
        }
        cluster.kill9(round);
        cluster.start_broker(round);
        cluster.wait_broker_ready(round).await;
    }
    for (index, (topic, due)) in (0_u32..).zip(&topics) {
        let ids: Vec<u32> = (0..3)
            .flat_map(|round| (0..5).map(move |at| round * 40 + index * 5 + at))
            .collect();
        let found = eventually("every record is there", WAIT_MAX, async || {
            let (found, _) = topic.local(1, 0).await?;
            let missing = |id: &&u32| !found.iter().any(|record| record.value == **id);
            ensure!(
                !ids.iter().any(|id| missing(&id)),
                "missing: {:?}",
                ids.iter().filter(missing).collect::<Vec<_>>()
            );
            Ok(found)
        })
        .await;
        for (id, due_ms) in ids.iter().zip(due) {
            let times: Vec<_> = found
                .iter()
                .filter(|at| at.value == *id)
                .map(|at| at.ts_ms)
                .collect();
            assert!(
                times.iter().all(|at| at >= due_ms),
                "{id} was due at {due_ms} and came at {times:?}"
            );
            assert_eq!(times.len(), 1, "{id} came at {times:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_wait_for_a_partition_without_a_leader_and_are_dropped_with_their_topic() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let away = Topic::create(&cluster, 1, "away", "rf=1").await;
    let deleted = Topic::create(&cluster, 1, "deleted", "rf=3").await;
    let leader = away.leader().await;
    let [via, other] = cluster.others(leader)[..] else {
        panic!("three brokers")
    };
    publish_delayed(&away, via, "?delay_ms=4000", value("late"), 1).await;
    publish_delayed(&deleted, via, "?delay_ms=4000", value("never"), 1).await;
    let http = Http::new();
    let name = &deleted.name;
    http.delete(&format!("{}/admin/topics/{name}", cluster.url(via)))
        .await
        .unwrap()
        .expect(200);
    http.post(&format!(
        "{}/admin/topics?name={name}&rf=3",
        cluster.url(via)
    ))
    .await
    .unwrap()
    .expect(200);
    cluster.kill9(leader);

    eventually(
        "the record of the deleted topic is counted",
        WAIT_MAX,
        async || {
            let mut dropped = 0;
            for id in [via, other] {
                let metrics = http
                    .get(&format!("{}/metrics", cluster.url(id)))
                    .await?
                    .text();
                dropped += metrics
                    .lines()
                    .filter(|line| *line == "pubsub_later_dropped_total 1")
                    .count();
            }
            ensure!(dropped == 1, "{dropped} brokers dropped one");
            Ok(())
        },
    )
    .await;
    cluster.start_broker(leader);
    let found = all(&away, leader, 1, 1).await;
    assert_eq!(
        found.iter().map(|(_, at)| &at.value).collect::<Vec<_>>(),
        ["late"]
    );
    assert_eq!(
        deleted.local(via, 0).await.unwrap().0,
        [],
        "the new topic of that name has nothing of the old one"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_find_their_partition_also_if_there_are_more_by_then() {
    let cluster = Arc::new(
        Cluster::ready(Settings {
            brokers: 1,
            voters: vec![1],
            ..Settings::default()
        })
        .await,
    );
    let topic = Topic::create(&cluster, 1, "grows", "rf=1&partitions=2").await;
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let records: Vec<_> = keys
        .iter()
        .map(|key| json!({"key": key, "value": 1}))
        .collect();
    let records = Content::json(json!({"records": records}).to_string());
    publish_delayed(&topic, 1, "?delay_ms=2000", records, keys.len()).await;
    publish_delayed(&topic, 1, "?delay_ms=2000&partition=1", value("given"), 1).await;
    // Publish a client-encoded batch whose key hashes to one of the partitions that are added
    // below. The broker does not partition such a batch by key, so the record must stay in one of
    // the two original partitions.
    let new = (0..)
        .map(|at: u32| format!("new{at}"))
        .find(|key| Partitioner::Murmur2.partition(key.as_bytes(), 5) >= 2)
        .unwrap();
    let mut batch = BatchBuilder::new();
    batch.push(Some(new.as_bytes()), b"", ValueKind::Json, b"1");
    let batch = batch
        .build(0, Default::default(), 0)
        .unwrap()
        .bytes()
        .to_vec();
    publish_delayed(
        &topic,
        1,
        "?delay_ms=2000",
        Content::of(BATCH_MEDIA_TYPE, batch),
        1,
    )
    .await;
    let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
    let more = Content::json(json!({"partitions": 5}).to_string());
    Http::new()
        .send("PATCH", &url, more)
        .await
        .unwrap()
        .expect(200);
    for (partition, record) in all(&topic, 1, 5, keys.len() + 2).await {
        if record.key == new {
            assert!(partition < 2, "{record:?} in {partition}");
            continue;
        }
        let expected = record
            .key
            .as_str()
            .map_or(1, |key| Partitioner::Murmur2.partition(key.as_bytes(), 5));
        assert_eq!(partition, expected, "{record:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_can_not_be_delayed_is_refused_with_its_cause() {
    let cluster = Arc::new(
        Cluster::ready(Settings {
            brokers: 1,
            voters: vec![1],
            ..Settings::default()
        })
        .await,
    );
    let topic = Topic::create(&cluster, 1, "refused", "rf=1").await;
    let id = "0193d3a0-0000-7000-8000-000000000001";
    let idempotent = value(1)
        .with("Producer-Id", id)
        .with("Producer-Epoch", "0")
        .with("Producer-Seq", "0");
    for (query, content, names) in [
        ("?delay_ms=-1", value(1), "delay_ms"),
        ("?delay_ms=2592000001", value(1), "2592000000"),
        ("?delay_ms=10m", value(1), "delay_ms"),
        ("?delay_ms=5&acks=leader", value(1), "acks"),
        ("?delay_ms=5&acks=none", value(1), "acks"),
        (
            "?delay_ms=5",
            value(1).with("Pubsub-Expected-Offset", "0"),
            "pubsub-expected-offset",
        ),
        ("?delay_ms=5", idempotent, "producer-id"),
    ] {
        let refused = topic
            .post(1, query, content)
            .await
            .unwrap()
            .expect_problem(422, "VALIDATION_FAILED");
        assert!(refused.to_string().contains(names), "{query}: {refused}");
    }
    let large = Content::json(json!({"value": "x".repeat(1 << 20 | 1)}).to_string());
    topic
        .post(1, "?delay_ms=5", large)
        .await
        .unwrap()
        .expect_problem(413, "RECORD_TOO_LARGE");
    assert_eq!(topic.local(1, 0).await.unwrap().0, []);
}
