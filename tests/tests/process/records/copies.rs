//! Tests that dead letters, and copies made with the CLI, match their original records when read
//! over HTTP or Kafka.

use super::{CLUSTER, WAIT_MAX, json_records, kafka_records, produce, pubsub};
use anyhow::ensure;
use pubsub_core::limits::RECORD_BYTES_MAX;
use pubsub_core::wire::client::NDJSON;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::batch::Record;
use serde_json::{Value, json};
use std::sync::Arc;

/// Publishes records over HTTP and Kafka. Their contents are chosen so that a conversion between
/// the protocols would change them. Returns the number of Kafka records and the total number of
/// records.
async fn fill(cluster: &Cluster, topic: &Topic, with_large: bool) -> (usize, usize) {
    let headers = [
        ("z", Some(&b"1"[..])),
        ("a", None),
        ("z", Some(&b"\xff"[..])),
        ("", Some(&b""[..])),
    ];
    let headers = headers
        .map(|(name, value)| (name.to_owned(), value.map(<[u8]>::to_vec)))
        .to_vec();
    let values: [&[u8]; 9] = [
        b"hello",
        b"\"hello\"",
        b"\x08\x07\x12\x03Ada",
        b"\xff\x00",
        b"",
        b"null",
        b"{\n\t\"a\": \"\x7f\"\r\n}",
        b" 1",
        b"1e999",
    ];
    let values = values
        .iter()
        .map(|value| Some(value.to_vec()))
        .chain([None]);
    let record = |(index, value): (u8, _)| {
        let timestamp_ms = 1_600_000_000_000 - i64::from(index);
        Record {
            key: Some(vec![0x7b + index]),
            value,
            headers: headers.clone(),
            timestamp_ms,
        }
    };
    let mut records: Vec<_> = (0..).zip(values).map(record).collect();
    let large = [
        vec![0; 750_000],
        vec![b'"'; RECORD_BYTES_MAX],
        vec![0x7f; RECORD_BYTES_MAX],
    ];
    records.extend(large.into_iter().filter(|_| with_large).map(Record::of));
    produce(cluster, topic, &records).await;
    let plain = [
        "{\"value\": [1.10,\n 2], \"headers\": {\"z\":12345678901234567890,\"a\":{\"b\":[]}}}"
            .to_owned(),
        json!({"value": "aGk=", "value_encoding": "base64"}).to_string(),
        json!({"value": "x".repeat(if with_large { RECORD_BYTES_MAX } else { 1 })}).to_string(),
    ];
    for record in &plain {
        topic
            .post(1, "", Content::json(record.as_str()))
            .await
            .unwrap()
            .expect(200);
    }
    (records.len(), records.len() + plain.len())
}

/// Asserts that two topics hold the same records, apart from dead-letter headers and the times at
/// which brokers appended them.
async fn assert_copied(
    cluster: &Cluster,
    original: &Topic,
    copy: &Topic,
    (from_kafka, count): (usize, usize),
) {
    let is_own = |name: &str| !name.starts_with("dead-letter-");
    let originals = json_records(original, 1, count).await;
    let copies = json_records(copy, 1, count).await;
    for (index, (original, mut copy)) in originals.into_iter().zip(copies).enumerate() {
        assert!(
            copy["ts_ms"].as_i64() >= original["ts_ms"].as_i64(),
            "retention counts from the arrival"
        );
        copy["ts_ms"] = original["ts_ms"].clone();
        copy["headers"]
            .as_object_mut()
            .unwrap()
            .retain(|name, _| is_own(name));
        assert!(
            copy == original,
            "record {index} over HTTP: {:.300}",
            copy.to_string()
        );
    }
    let originals = kafka_records(cluster, original).await;
    let copies = kafka_records(cluster, copy).await;
    assert_eq!(copies.len(), count);
    for (index, (original, mut copy)) in originals.into_iter().zip(copies).enumerate() {
        if index < from_kafka {
            copy.headers.truncate(original.headers.len());
        } else {
            copy.headers.retain(|(name, _)| is_own(name));
            copy.timestamp_ms = original.timestamp_ms;
        }
        assert!(
            copy == original,
            "record {index} over Kafka: {:.300}",
            format!("{copy:?}")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_keeps_the_bytes_headers_and_timestamp_of_its_record() {
    assert_dead_lettered(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_the_maximum_size_are_dead_lettered() {
    assert_dead_lettered(true).await;
}

async fn assert_dead_lettered(with_large: bool) {
    let cluster = CLUSTER.get().await;
    // Give the topic only one replica, so that the group's coordinator usually has to read the
    // records from another broker.
    let topic = Topic::create(&cluster, 1, "failing", "rf=1").await;
    let counts = fill(&cluster, &topic, with_large).await;
    let dead = Topic::named(&cluster, &format!("{}.dead", topic.name));
    let group = unique("g");
    let http = Http::new();
    for offset in 0..counts.1 {
        let take =
            json!({"topic": topic.name, "group_id": group, "max_records": 1, "timeout_ms": 15_000});
        let taken = http
            .post_json(&format!("{}/take", cluster.url(1)), &take)
            .await
            .unwrap()
            .expect(200);
        let failed = [&taken["records"][0]["receipt"]];
        let ack = json!({"topic": topic.name, "group_id": group, "dead": failed});
        http.post_json(&format!("{}/ack", cluster.url(1)), &ack)
            .await
            .unwrap()
            .expect(200);
        // Wait for this job's dead letter before failing the next job, so that the dead letters are
        // stored in the same order as the original records.
        let url = dead.url(1, &format!("records?from={offset}&wait_ms=15000"));
        eventually("the dead letter", WAIT_MAX, async || {
            let page = http.get(&url).await?.json();
            ensure!(
                page["records"][0]["headers"]["dead-letter-offset"] == json!(offset.to_string()),
                "not yet"
            );
            Ok(())
        })
        .await;
    }
    assert_copied(&cluster, &topic, &dead, counts).await;
}

/// Prints a topic as JSON, edits the lines, and publishes them to a new topic.
async fn piped(
    cluster: &Arc<Cluster>,
    topic: &Topic,
    edit: impl FnOnce(String) -> String,
) -> Topic {
    let lines = pubsub(
        cluster,
        &[
            "subscribe",
            &topic.name,
            "--from",
            "0",
            "--until-end",
            "-o",
            "json",
        ],
    )
    .await;
    let copy = Topic::create(cluster, 1, "copy", "rf=1").await;
    let file = cluster.dir().join(&copy.name);
    std::fs::write(&file, edit(lines)).unwrap();
    pubsub(
        cluster,
        &[
            "publish",
            &copy.name,
            "--records",
            "--file",
            file.to_str().unwrap(),
        ],
    )
    .await;
    copy
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribe_and_publish_make_an_exact_copy() {
    let cluster = CLUSTER.get().await;
    for with_large in [false, true] {
        let topic = Topic::create(&cluster, 1, "original", "rf=1").await;
        let counts = fill(&cluster, &topic, with_large).await;
        assert_copied(
            &cluster,
            &topic,
            &piped(&cluster, &topic, |lines| lines).await,
            counts,
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_are_edited_on_their_way_into_a_copy_stay_edited() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "edited", "rf=1").await;
    produce(
        &cluster,
        &topic,
        &[Record::of("hello"), Record::of("[1,\n2]")],
    )
    .await;
    let copy = piped(&cluster, &topic, |lines| {
        lines.replace("hello", "bye").replace("[1,2]", "[3]")
    })
    .await;
    assert_eq!(
        kafka_records(&cluster, &copy).await,
        [Record::of("bye"), Record::of("[3]")]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn records_with_a_kafka_field_are_stored_as_kafka_records() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "forms", "rf=3").await;
    let copy = json!({"value": "hello", "kafka": {"timestamp_ms": 5, "text": true}});
    let plain = json!({"value": "hello"});
    let post = async |query, body: &Value| {
        topic
            .post(1, query, Content::json(body.to_string()))
            .await
            .unwrap()
    };
    post("", &json!({"records": [copy, plain]}))
        .await
        .expect_problem(422, "VALIDATION_FAILED");
    post("?delay_ms=5", &copy)
        .await
        .expect_problem(422, "VALIDATION_FAILED");
    post("", &json!({"value": 1, "kafka": {"time": 5}}))
        .await
        .expect_problem(422, "VALIDATION_FAILED");
    post("", &copy).await.expect(200);
    topic
        .post(2, "", Content::of(NDJSON, format!("{plain}\n{copy}\n")))
        .await
        .unwrap()
        .expect(200);
    let stored = kafka_records(&cluster, &topic).await;
    let text = Record {
        timestamp_ms: 5,
        ..Record::of("hello")
    };
    assert_eq!([&stored[0], &stored[2]], [&text; 2]);
    assert_eq!(stored[1].value.as_deref(), Some(&b"hello"[..]));
}
