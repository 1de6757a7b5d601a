//! Looking up keys in compacted topics.

mod index;

use anyhow::ensure;
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use pubsub_client::Client;
use pubsub_client::transport::segment;
use pubsub_core::limits::{LARGE_RECORD_BYTES_MAX, LOOKUP_KEY_BYTES_MAX};
use pubsub_core::wire::error::ProblemCode;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::{Shared, alone};
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};

static CLUSTER: Shared = Shared::new(|| Settings {
    kafka: true,
    ..Settings::default()
});

const TIMEOUT: Duration = Duration::from_secs(60);

async fn compacted(cluster: &Arc<Cluster>, query: &str) -> Topic {
    Topic::create(
        cluster,
        1,
        "lookup",
        &format!("compact=true&wait=ready&{query}"),
    )
    .await
}

async fn publish(topic: &Topic, via: u32, query: &str, body: Value) -> Value {
    topic
        .post(via, query, Content::json(body.to_string()))
        .await
        .unwrap()
        .expect(200)
}

async fn alter(topic: &Topic, settings: Value) {
    let url = format!("{}/admin/topics/{}", topic.cluster.url(1), topic.name);
    Http::new()
        .send("PATCH", &url, Content::json(settings.to_string()))
        .await
        .unwrap()
        .expect(200);
}

/// Looks up a key, retrying on temporary errors. `rest` is the part of the URL after `/keys/`.
async fn get(topic: &Topic, via: u32, rest: &str) -> Answer {
    eventually("the lookup is served", TIMEOUT, async || {
        let answer = Http::new()
            .get(&topic.url(via, &format!("keys/{rest}")))
            .await?;
        ensure!(
            answer.status != 503 && !answer.text().contains("UNSUPPORTED"),
            "{answer}"
        );
        Ok(answer)
    })
    .await
}

/// Returns a key's value, or `null` if it is not found.
async fn value(topic: &Topic, via: u32, key: &str) -> Value {
    let answer = get(topic, via, key).await;
    if answer.status == 404 {
        answer.expect_problem(404, "KEY_NOT_FOUND");
        return Value::Null;
    }
    let value = answer.expect(200)["value"].take();
    assert!(!value.is_null(), "a tombstone was returned");
    value
}

/// Waits until the clock has advanced by a few milliseconds. The next record then gets a later
/// timestamp than all earlier records, even those in other partitions.
async fn await_later_time() {
    let began = Instant::now();
    eventually("the clock advances", TIMEOUT, async || {
        ensure!(began.elapsed() > Duration::from_millis(5));
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_sees_each_acknowledged_record_and_tombstone_in_any_partition() {
    let topic = compacted(&*CLUSTER.get().await, "rf=2&partitions=3").await;
    assert_eq!(value(&topic, 1, "k").await, Value::Null);
    for round in 0..12_u32 {
        let expected = if round % 4 == 3 {
            Value::Null
        } else {
            json!({"round": round})
        };
        let record = json!({"key": "k", "value": expected});
        let partition = 2 - round % 3;
        publish(
            &topic,
            1 + round % 2,
            &format!("?partition={partition}"),
            record,
        )
        .await;
        for via in 1..=3 {
            assert_eq!(
                value(&topic, via, "k").await,
                expected,
                "round {round} via {via}"
            );
        }
        await_later_time().await;
    }

    alter(&topic, json!({"partitions": 4})).await;
    let record = json!({"key": "k", "value": 7, "headers": {"h": "1"}});
    publish(&topic, 1, "?partition=3", record).await;
    let read = Http::new()
        .get(&topic.url(1, "records?partition=3&wait_ms=10000"))
        .await
        .unwrap()
        .expect(200);
    let expected = json!({
        "topic": topic.name, "partition": 3, "offset": 0, "ts_ms": read["records"][0]["ts_ms"],
        "key": "k", "value": 7, "headers": {"h": "1"},
    });
    assert_eq!(get(&topic, 1, "k").await.expect(200), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_key_is_found_by_its_url_by_the_client_and_by_the_command() {
    let cluster = CLUSTER.get().await;
    let topic = compacted(&cluster, "rf=1").await;
    let long = vec![0xfb; LOOKUP_KEY_BYTES_MAX];
    let texts = [
        "", "a/b", "a+b", "a b", "100%", "%41", "A", ".", "..", "ü?#", "publish",
    ];
    let keys: Vec<&[u8]> = texts
        .iter()
        .map(|text| text.as_bytes())
        .chain([&[0xff, 0][..], &long[..]])
        .collect();
    let record = |(number, key): (usize, &&[u8])| json!({"key": BASE64_STANDARD.encode(key), "key_encoding": "base64", "value": number});
    publish(
        &topic,
        1,
        "",
        json!({"records": keys.iter().enumerate().map(record).collect::<Vec<_>>()}),
    )
    .await;
    publish(&topic, 1, "", json!({"value": "without a key"})).await;

    for (number, text) in texts.iter().enumerate() {
        assert_eq!(value(&topic, 2, &segment(text)).await, number, "{text}");
    }
    assert_eq!(
        value(&topic, 2, "a+b").await,
        2,
        "a plus sign is not a space"
    );
    assert_eq!(
        get(&topic, 3, "%FF%00").await.expect(200)["key_encoding"],
        "base64"
    );
    let client = Client::new(&cluster.urls()).unwrap();
    for (number, key) in keys.iter().enumerate() {
        assert_eq!(
            client
                .get(&topic.name, key)
                .await
                .unwrap()
                .unwrap()
                .value
                .get(),
            number.to_string()
        );
    }
    assert!(client.get(&topic.name, "absent").await.unwrap().is_none());
    assert_eq!(
        client
            .get("no-such-topic", "a")
            .await
            .unwrap_err()
            .problem_code(),
        Some(ProblemCode::TopicNotFound)
    );
    let too_long = BASE64_URL_SAFE_NO_PAD.encode([0; LOOKUP_KEY_BYTES_MAX + 1]);
    for rest in [
        &format!("{too_long}?key_encoding=base64"),
        "a+b?key_encoding=base64",
        "a?key_encoding=hex",
    ] {
        get(&topic, 1, rest)
            .await
            .expect_problem(422, "VALIDATION_FAILED");
    }

    let run = async |arguments: &[&str]| {
        let mut command = tokio::process::Command::new(binary("pubsub"));
        command
            .args(["get", &topic.name])
            .args(arguments)
            .env("PUBSUB_BROKERS", cluster.url(1));
        let output = command.output().await.unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8(output.stdout).unwrap(),
        )
    };
    assert_eq!(run(&["a/b"]).await, (0, "1\n".to_owned()));
    assert_eq!(run(&["absent"]).await, (1, String::new()));
    let printed: Value =
        serde_json::from_str(&run(&["/wA=", "--base64", "-o", "json"]).await.1).unwrap();
    assert_eq!(
        (&printed["key"], &printed["offset"]),
        (&json!("/wA="), &json!(texts.len()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_record_is_returned_through_a_broker_without_a_replica() {
    let topic = compacted(&*CLUSTER.get().await, "rf=1&owner_id=1").await;
    eventually("the cluster allows large records", TIMEOUT, async || {
        let url = format!("{}/admin/topics/{}", topic.cluster.url(1), topic.name);
        let settings = json!({"max_record_bytes": LARGE_RECORD_BYTES_MAX}).to_string();
        let answer = Http::new()
            .send("PATCH", &url, Content::json(settings))
            .await?;
        ensure!(answer.status == 200, "{answer}");
        Ok(())
    })
    .await;
    let large = "x".repeat(LARGE_RECORD_BYTES_MAX - 1);
    publish(&topic, 1, "", json!({"key": "k", "value": large})).await;
    assert!(value(&topic, 2, "k").await == large);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_committed_kafka_records_count_and_an_open_transaction_hides_no_publish() {
    let cluster = CLUSTER.get().await;
    let topic = compacted(&cluster, "rf=3").await;
    let mut producer = Transactor::init(cluster.place(1).kafka, &unique("producer"), Version::One)
        .await
        .unwrap();
    let write = async |producer: &mut Transactor, key: &str, value: Option<&str>| {
        let record = Record {
            key: Some(key.into()),
            value: value.map(Into::into),
            ..Record::of("")
        };
        assert_eq!(
            producer.produce(&topic.name, 0, &[record]).await.unwrap().0,
            0
        );
    };
    let await_value = async |key: &str, expected: Value| {
        eventually("the marker is written", TIMEOUT, async || {
            ensure!(value(&topic, 2, key).await == expected);
            Ok(())
        })
        .await;
    };
    publish(&topic, 1, "", json!({"key": "a", "value": 1})).await;
    write(&mut producer, "a", Some("2")).await;
    write(&mut producer, "b", Some("3")).await;
    publish(&topic, 1, "", json!({"key": "b", "value": 4})).await;
    assert_eq!(
        [value(&topic, 1, "a").await, value(&topic, 1, "b").await],
        [1, 4]
    );
    producer.commit().await.unwrap();
    await_value("a", json!("2")).await;
    assert_eq!(value(&topic, 3, "b").await, 4, "the later offset counts");

    write(&mut producer, "a", None).await;
    write(&mut producer, "c", Some("5")).await;
    producer.abort().await.unwrap();
    write(&mut producer, "b", None).await;
    producer.commit().await.unwrap();
    await_value("b", Value::Null).await;
    assert_eq!(
        [value(&topic, 1, "a").await, value(&topic, 1, "c").await],
        [json!("2"), Value::Null]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_answers_and_a_partition_without_a_leader_fails_the_lookup() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let replicated = compacted(&cluster, "rf=3&owner_id=1").await;
    let spread = compacted(&cluster, "rf=1&partitions=3&owner_id=1").await;
    publish(&spread, 2, "?partition=1", json!({"key": "a", "value": 1})).await;
    publish(&replicated, 1, "", json!({"key": "a", "value": "old"})).await;
    assert_eq!(value(&replicated, 2, "a").await, "old");
    publish(&replicated, 1, "", json!({"key": "a", "value": "new"})).await;

    cluster.kill9(1);
    for via in [2, 3] {
        assert_eq!(value(&replicated, via, "a").await, "new");
    }
    // The lookup must fail, although the partition that holds the key still has a leader. Another
    // partition of the topic is offline, and could hold a newer record with the same key.
    Http::new()
        .get(&spread.url(2, "keys/a"))
        .await
        .unwrap()
        .expect_problem(503, "UNAVAILABLE");
}
