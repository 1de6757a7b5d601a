//! Publishes with an `Idempotency-Key`, and the trace context of a publish, on real brokers.

mod faults;
mod keyed;
mod trace;

use anyhow::ensure;
use futures::future::join_all;
use pubsub_client::Client;
use pubsub_client::producer::Due;
use pubsub_client::record::NewRecord;
use pubsub_core::record::{Batch, BatchBuilder, Compression, Producer, ValueKind};
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, NDJSON};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};
use std::process::Output;
use std::time::Duration;

static CLUSTER: Shared = Shared::new(Settings::default);

const WAIT_MAX: Duration = Duration::from_secs(60);
const REUSED: &str = "IDEMPOTENCY_KEY_REUSED";

fn body(value: &Value) -> Content {
    Content::json(value.to_string())
}

/// Returns `count` records. Each record has its index as both key and value.
fn numbered(count: u32) -> Value {
    Value::from_iter((0..count).map(|number| json!({"key": number.to_string(), "value": number})))
}

fn batch(producer: Option<Producer>) -> Content {
    let mut builder = BatchBuilder::new();
    if let Some(producer) = producer {
        builder.producer(producer);
    }
    builder
        .push(None, b"", ValueKind::Bytes, &[7; 1_000])
        .push(None, b"", ValueKind::Json, b"2");
    let batch = builder
        .build(0, Default::default(), 0)
        .unwrap()
        .compressed(Compression::Lz4)
        .unwrap();
    Content::of(BATCH_MEDIA_TYPE, batch.bytes().to_vec())
}

async fn send(topic: &Topic, via: u32, query: &str, key: &str, content: &Content) -> Answer {
    let content = content.clone().with("Idempotency-Key", key);
    topic
        .post(via, &format!("?dedup=true&{query}"), content)
        .await
        .unwrap()
}

/// Splits a response into two parts: the fields that must be the same for a repeated request, and
/// the `duplicate` flag.
fn result(mut response: Value) -> (Value, bool) {
    let fields = response.as_object_mut().unwrap();
    fields.remove("isr");
    let is_duplicate = fields.remove("duplicate").is_some_and(|flag| flag == true);
    (response, is_duplicate)
}

async fn patch(topic: &Topic, settings: Value) -> Answer {
    let url = format!("{}/admin/topics/{}", topic.cluster.url(1), topic.name);
    Http::new()
        .send("PATCH", &url, body(&settings))
        .await
        .unwrap()
}

/// Returns the committed records of the first `partitions` partitions.
async fn records(topic: &Topic, partitions: u32) -> Vec<Value> {
    let mut all = Vec::new();
    for partition in 0..partitions {
        let url = topic.url(
            1,
            &format!("records?partition={partition}&from=earliest&max_records=1000"),
        );
        all.extend(
            Http::new().get(&url).await.unwrap().expect(200)["records"]
                .as_array()
                .unwrap()
                .clone(),
        );
    }
    all
}

async fn await_records(topic: &Topic, partitions: u32, count: usize) -> Vec<Value> {
    eventually("the records can be read", WAIT_MAX, async || {
        let found = records(topic, partitions).await;
        ensure!(found.len() >= count, "{} records", found.len());
        assert_eq!(found.len(), count, "some records were stored twice");
        Ok(found)
    })
    .await
}

async fn pubsub(cluster: &Cluster, arguments: &[&str]) -> Output {
    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .args(arguments)
        .env("PUBSUB_BROKERS", cluster.url(1))
        .output()
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_form_of_body_is_stored_once_through_any_broker() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(
        &cluster,
        1,
        "once",
        "rf=2&partitions=4&compression=zstd&wait=ready",
    )
    .await;
    let contents = [
        body(&json!({"value": "without a key"})),
        body(&json!({"key": "k", "value": "x".repeat(100_000)})),
        body(&json!({"value": "a copy", "kafka": {"timestamp_ms": 5}})),
        body(&json!({"records": numbered(20)})),
        Content::of(NDJSON, "{\"value\":1}\n{\"key\":\"a\",\"value\":2}"),
        batch(None),
    ];
    for (index, content) in contents.iter().enumerate() {
        let key = index.to_string();
        let together = join_all([1, 2, 3, 1].map(|via| send(&topic, via, "", &key, content))).await;
        let results: Vec<_> = together
            .into_iter()
            .map(|answer| result(answer.expect(200)))
            .collect();
        assert!(
            results.iter().all(|(found, _)| *found == results[0].0),
            "{results:?}"
        );
        assert!(
            results.iter().any(|(_, is_duplicate)| !is_duplicate),
            "{results:?}"
        );
        let repeat = result(
            send(&topic, 2, "acks=leader", &key, content)
                .await
                .expect(200),
        );
        assert_eq!(repeat, (results[0].0.clone(), true));
    }
    let stored = await_records(&topic, 4, 27).await;
    assert!(
        stored
            .iter()
            .all(|record| record["headers"].as_object().is_none_or(|it| it.is_empty()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn binary_readers_get_ordinary_batches() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "binary", "rf=3&wait=ready").await;
    send(&topic, 1, "", "a", &body(&json!({"value": 1})))
        .await
        .expect(200);
    topic.settle().await;
    for via in cluster.ids() {
        let accept = Content::default().with("accept", BATCH_MEDIA_TYPE);
        let read = Http::new()
            .send("GET", &topic.url(via, "records?from=0"), accept)
            .await
            .unwrap();
        let batch = Batch::decode(read.body.clone()).unwrap();
        assert_eq!(
            (batch.bytes().len(), batch.flags(), batch.producer()),
            (read.body.len(), 0, None)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_request_is_refused_wherever_it_would_go() {
    let cluster = CLUSTER.get().await;
    // Give each partition only one replica. A broker then cannot detect a reused idempotency key
    // from its local data alone, because the key may be stored in a partition on another broker.
    let topic = Topic::create(&cluster, 1, "reused", "rf=1&partitions=6&wait=ready").await;
    let first = body(&json!({"value": 1}));
    send(&topic, 1, "partition=0", "a", &first)
        .await
        .expect(200);
    for via in cluster.ids() {
        for query in [
            "",
            "partition=1",
            "partition=2",
            "partition=0&delay_ms=60000",
        ] {
            let problem = send(&topic, via, query, "a", &first)
                .await
                .expect_problem(422, REUSED);
            assert_eq!(problem["ambiguous"], false);
        }
        for other in [
            json!({"value": 2}),
            json!({"value": 1, "headers": {"h": 1}}),
        ] {
            send(&topic, via, "partition=0", "a", &body(&other))
                .await
                .expect_problem(422, REUSED);
        }
        send(
            &topic,
            via,
            "",
            "a",
            &body(&json!({"records": numbered(20)})),
        )
        .await
        .expect_problem(422, REUSED);
    }
    await_records(&topic, 6, 1).await;
    let other = Topic::create(&cluster, 1, "other", "rf=1").await;
    assert!(
        !result(send(&other, 1, "", "a", &first).await.expect(200)).1,
        "each topic has its own keys"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_is_recognized_after_the_partitions_changed() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "grown", "rf=1&partitions=2&wait=ready").await;
    let mut contents = vec![body(&json!({"value": "without a key"})); 6];
    contents.push(body(&json!({"records": numbered(20)})));
    let mut results = Vec::new();
    for (key, content) in contents.iter().enumerate() {
        results.push(
            result(
                send(&topic, 1, "", &key.to_string(), content)
                    .await
                    .expect(200),
            )
            .0,
        );
    }
    patch(&topic, json!({"partitions": 7, "partitioner": "crc32c"}))
        .await
        .expect(200);
    for (key, (content, first)) in contents.iter().zip(results).enumerate() {
        for via in cluster.ids() {
            let repeat = send(&topic, via, "", &key.to_string(), content)
                .await
                .expect(200);
            assert_eq!(result(repeat), (first.clone(), true));
        }
    }
    await_records(&topic, 7, 26).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_that_fill_several_batches_are_stored_once() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "lines", "rf=1").await;
    let lines = Content::of(NDJSON, "{\"value\":1}\n".repeat(10_001));
    let (first, _) = result(send(&topic, 1, "", "a", &lines).await.expect(200));
    assert_eq!(first["results"][10_000]["offset"], 10_000);
    assert!(result(send(&topic, 2, "", "a", &lines).await.expect(200)) == (first, true));
    assert_eq!(topic.publish(3, "next").await, 10_001);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_publish_is_stored_once_and_its_repeat_has_the_first_id_and_time() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "delayed", "rf=1&partitions=3&wait=ready").await;
    let many = body(&json!({"records": numbered(10)}));
    let cases = [
        ("pending", "delay_ms=600000", many.clone()),
        ("binary", "delay_ms=600000", batch(None)),
        (
            "lines",
            "delay_ms=600000",
            Content::of(NDJSON, "{\"value\":1}\n".repeat(10_001)),
        ),
        ("due", "deliver_at_ms=1700000000000", many.clone()),
    ];
    let mut results = Vec::new();
    for (key, query, content) in &cases {
        results.push(result(send(&topic, 1, query, key, content).await.expect(202)).0);
    }
    await_records(&topic, 3, 10).await;
    patch(&topic, json!({"partitions": 5})).await.expect(200);
    for (via, ((key, query, content), first)) in
        [2, 3, 2, 3].into_iter().zip(cases.iter().zip(&results))
    {
        assert_eq!(
            result(send(&topic, via, query, key, content).await.expect(202)),
            (first.clone(), true)
        );
    }
    for other in ["", "delay_ms=600001"] {
        send(&topic, 2, other, "pending", &many)
            .await
            .expect_problem(422, REUSED);
    }
    let cancel = topic.url(
        3,
        &format!("delayed/{}", results[0]["id"].as_str().unwrap()),
    );
    assert_eq!(
        Http::new().delete(&cancel).await.unwrap().expect(200)["cancelled"],
        10
    );
    let repeat = send(&topic, 1, cases[0].1, "pending", &many)
        .await
        .expect(202);
    assert_eq!(repeat["duplicate"], true);
    let warning = repeat["warnings"][0].as_str().unwrap_or_default();
    assert!(warning.contains("use a new key"), "{repeat}");
    assert_eq!(
        Http::new()
            .get(&topic.url(1, "delayed?limit=0"))
            .await
            .unwrap()
            .expect(200)["count"],
        10_003
    );
    await_records(&topic, 5, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_gets_the_id_of_a_delayed_publish_with_its_own_or_a_generated_key() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "client", "rf=1").await;
    let due = Due::After(Duration::from_secs(600));
    let records = [NewRecord::text("a reminder")];
    let producer = Client::new(&cluster.urls())
        .unwrap()
        .producer(&topic.name)
        .with_due(due);
    let key = "a".parse().unwrap();
    let first = producer.publish_once(&key, &records).await.unwrap();
    let repeat = producer.publish_once(&key, &records).await.unwrap();
    assert!(first.delay_id.is_some() && repeat.duplicate);
    let placed = first.deliveries[0].placed;
    assert_eq!((placed.partition, placed.offset), (u32::MAX, u64::MAX));
    assert_eq!(
        (repeat.delay_id, repeat.deliveries[0].due_ms),
        (first.delay_id, first.deliveries[0].due_ms)
    );
    let one = producer.schedule(&records, due).await.unwrap();
    assert_ne!(
        producer.schedule(&records, due).await.unwrap().id,
        one.id,
        "each call has its own key"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_keys_and_producer_ids_are_refused() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "invalid", "rf=1").await;
    let value = body(&json!({"value": 1}));
    let id = uuid::Uuid::new_v4();
    let produced = value
        .clone()
        .with("Producer-Id", &id.to_string())
        .with("Producer-Epoch", "0")
        .with("Producer-Seq", "0");
    let signed = batch(Some(Producer {
        id,
        epoch: 0,
        first_sequence: 0,
    }));
    let long = "x".repeat(256);
    let twice = value.clone().with("Idempotency-Key", "b");
    let cases = [
        ("", &value),
        ("a b", &value),
        (long.as_str(), &value),
        ("a", &twice),
        ("a", &produced),
        ("a", &signed),
    ];
    for (key, content) in cases {
        let problem = send(&topic, 1, "", key, content)
            .await
            .expect_problem(422, "VALIDATION_FAILED");
        assert_eq!(
            problem["detail"][0]["loc"],
            json!(["header", "idempotency-key"])
        );
    }
    topic
        .post(1, "?dedup=true", value.clone())
        .await
        .unwrap()
        .expect_problem(422, "VALIDATION_FAILED");
    assert_eq!(
        send(&topic, 1, "", &long[1..], &value).await.expect(200)["offset"],
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_can_be_used_again_after_the_topics_window() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "window", "rf=3&dedup_window_ms=50").await;
    send(&topic, 1, "", "a", &body(&json!({"value": 1})))
        .await
        .expect(200);
    eventually("the window has ended", WAIT_MAX, async || {
        let answer = send(&topic, 2, "", "a", &body(&json!({"value": 2}))).await;
        ensure!(
            answer.status == 200 && answer.json()["offset"] == 1,
            "{answer}"
        );
        Ok(())
    })
    .await;
    for wrong in [0, 604_800_001] {
        patch(&topic, json!({"dedup_window_ms": wrong}))
            .await
            .expect_problem(422, "VALIDATION_FAILED");
    }
    assert_eq!(
        patch(&topic, json!({"compact": true})).await.expect(200)["config"]["dedup_window_ms"],
        50
    );
    let reset = patch(&topic, json!({"dedup_window_ms": null}))
        .await
        .expect(200);
    assert!(reset["config"].get("dedup_window_ms").is_none(), "{reset}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_publishes_once_and_a_backup_keeps_the_window() {
    let cluster = CLUSTER.get().await;
    let name = unique("cli");
    let succeeds = async |arguments: &[&str]| {
        let done = pubsub(&cluster, arguments).await;
        assert!(done.status.success(), "{arguments:?}: {done:?}");
        String::from_utf8([done.stdout, done.stderr].concat()).unwrap()
    };
    succeeds(&[
        "topic",
        "create",
        &name,
        "--partitions",
        "3",
        "--dedup-window",
        "1h",
    ])
    .await;
    for is_duplicate in [false, true] {
        let said = succeeds(&["publish", &name, "one", "two", "--idempotency-key", "a"]).await;
        assert_eq!(said.contains("duplicate"), is_duplicate, "{said}");
    }
    let refused = pubsub(
        &cluster,
        &["publish", &name, "three", "--idempotency-key", "a"],
    )
    .await;
    assert_eq!(refused.status.code(), Some(4));
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains(REUSED),
        "{refused:?}"
    );

    let dir = tempfile::TempDir::new().unwrap();
    let saved = dir.path().join("saved");
    succeeds(&["backup", saved.to_str().unwrap(), "--topic", &name]).await;
    succeeds(&["topic", "delete", &name, "--yes"]).await;
    succeeds(&["restore", saved.to_str().unwrap()]).await;
    let said = succeeds(&["publish", &name, "one", "two", "--idempotency-key", "a"]).await;
    assert!(said.contains("duplicate"), "{said}");
    await_records(&Topic::named(&cluster, &name), 3, 2).await;
    assert!(
        succeeds(&["topic", "describe", &name])
            .await
            .contains("dedup window     1h")
    );
    succeeds(&["topic", "alter", &name, "--dedup-window", "default"]).await;
    assert!(
        !succeeds(&["topic", "describe", &name])
            .await
            .contains("dedup window")
    );
}
