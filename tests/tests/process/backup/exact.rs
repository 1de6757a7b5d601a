//! Checks that a restore reproduces the records as both protocols see them, and the state of their
//! consumers.

use super::{call, done, pubsub, records, request};
use anyhow::ensure;
use futures::StreamExt;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Content;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{self, Fetched, Producer, Record};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(40);

async fn cluster() -> Arc<Cluster> {
    Arc::new(
        Cluster::ready(Settings {
            kafka: true,
            ..Settings::default()
        })
        .await,
    )
}

/// Backs up a cluster, restores the backup into a new cluster, and returns the new cluster. The
/// restore runs twice, because repeating it must change nothing.
async fn copy(source: &Cluster) -> Arc<Cluster> {
    let dir = TempDir::new().unwrap();
    let saved = dir.path().to_str().unwrap();
    done(&pubsub(source, &["backup", saved, "-q"]).await);
    let target = cluster().await;
    for _ in 0..2 {
        done(&pubsub(&target, &["restore", saved, "-q"]).await);
    }
    target
}

async fn partition(cluster: &Cluster, topic: &str, partition: u32) -> Value {
    call(cluster, &format!("GET /replicas/{topic}"), Value::Null).await["partitions"]
        [partition as usize]
        .clone()
}

async fn leader(cluster: &Cluster, topic: &str, index: u32) -> Connection {
    let id = partition(cluster, topic, index).await["leader"]
        .as_u64()
        .unwrap();
    Connection::open(cluster.place(u32::try_from(id).unwrap()).kafka)
        .await
        .unwrap()
}

/// Returns a partition's log start, its records as read over Kafka, and its records as read over
/// HTTP.
async fn seen(cluster: &Cluster, topic: &str, index: u32) -> (i64, Vec<Fetched>, Vec<Value>) {
    let start = call(
        cluster,
        &format!("GET /topics/{topic}/records?partition={index}"),
        Value::Null,
    )
    .await;
    let start = start["records"][0]["offset"]
        .as_i64()
        .or(start["next_offset"].as_i64())
        .unwrap();
    let kafka = leader(cluster, topic, index)
        .await
        .records(topic, index.cast_signed(), start)
        .await
        .unwrap();
    (start, kafka, records(cluster, topic, index).await)
}

async fn produce(cluster: &Cluster, topic: &str, index: u32, records: &[Record]) {
    let producer = Producer {
        id: rand::random::<u32>().into(),
        epoch: 0,
        sequence: 0,
    };
    let batch = batch::encode(records, Some(producer));
    let produced = leader(cluster, topic, index)
        .await
        .produce(topic, index.cast_signed(), &batch)
        .await
        .unwrap();
    assert_eq!(produced.0, 0);
}

fn keyed(key: &str, value: &[u8]) -> Record {
    Record {
        key: Some(key.into()),
        ..Record::of(value)
    }
}

fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap()
        .as_millis()
        .try_into()
        .unwrap()
}

/// Publishes records that would be altered by a conversion between the Kafka and HTTP formats.
async fn fill_mixed(cluster: &Arc<Cluster>) {
    let topic = Topic::named(cluster, "mixed");
    let headers = [("z", Some(&b"1"[..])), ("a", Some(b"\xff")), ("z", None)];
    let headers = headers
        .map(|(name, value)| (name.to_owned(), value.map(<[u8]>::to_vec)))
        .to_vec();
    let kafka = [
        Record::of("hello"),
        Record {
            headers,
            timestamp_ms: 1_600_000_000_123,
            ..keyed("k", b"\x08\x07\x12\x03Ada")
        },
        Record {
            value: None,
            ..keyed("", b"")
        },
    ];
    for index in 0..3 {
        let query = format!("?partition={index}");
        // Send one Kafka batch first. A cluster's first Kafka batch raises the feature level, and
        // may itself still be converted to Pubsub's own format. Later batches are stored in Kafka's
        // format.
        produce(cluster, "mixed", index, &kafka[..1]).await;
        let json = json!({"key": "k", "headers": {"b": 1, "a": "x"}, "value": {"n": [index]}});
        topic
            .post(1, &query, Content::json(json.to_string()))
            .await
            .unwrap()
            .expect(200);
        topic
            .post(2, &query, Content::of("application/octet-stream", [0, 255]))
            .await
            .unwrap()
            .expect(200);
        let many: Vec<_> = (0..200)
            .map(|n| json!({"value": format!("compressed {n}")}))
            .collect();
        topic
            .post(
                3,
                &query,
                Content::json(json!({"records": many}).to_string()),
            )
            .await
            .unwrap()
            .expect(200);
        produce(cluster, "mixed", index, &kafka).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_keep_their_bytes_offsets_and_timestamps_in_both_protocols() {
    let source = cluster().await;
    for topic in [
        json!({"name": "mixed", "partitions": 3, "rf": 2, "compression": "zstd"}),
        json!({"name": "compacted", "compact": true}),
        json!({"name": "trimmed", "retention_bytes": 1}),
        json!({"name": "expired", "retention_ms": 1000}),
    ] {
        call(&source, "POST /admin/topics?wait=ready", topic).await;
    }
    fill_mixed(&source).await;
    for records in [
        &[keyed("a", b"1")][..],
        &[keyed("a", b"2"), keyed("b", b"3")],
        &[keyed("a", b"4")],
        &[keyed("c", b"5")],
    ] {
        for topic in ["compacted", "trimmed", "expired"] {
            produce(&source, topic, 0, records).await;
        }
    }
    eventually("retention and compaction have run", WAIT_MAX, async || {
        let starts = [
            partition(&source, "trimmed", 0).await,
            partition(&source, "expired", 0).await,
        ];
        ensure!(
            starts[0]["log_start"] == 4 && starts[1]["log_start"] == 5,
            "{starts:?}"
        );
        for id in source.ids() {
            let left = request(&source, id, "GET /topics/compacted/records", &Value::Null)
                .await
                .json();
            ensure!(
                left["records"]
                    .as_array()
                    .is_some_and(|records| records.len() == 3),
                "{left}"
            );
        }
        Ok(())
    })
    .await;

    let target = copy(&source).await;
    for (topic, index) in [
        ("mixed", 0),
        ("mixed", 1),
        ("mixed", 2),
        ("compacted", 0),
        ("trimmed", 0),
        ("expired", 0),
    ] {
        assert_eq!(
            seen(&target, topic, index).await,
            seen(&source, topic, index).await,
            "{topic}/{index}"
        );
    }
    assert_eq!(partition(&target, "trimmed", 0).await["log_start"], 4);
    assert_eq!(Topic::named(&target, "expired").publish(1, "next").await, 5);
    let last = records(&source, "mixed", 2).await.pop().unwrap();
    let since = format!(
        "GET /topics/mixed/records?partition=2&from=timestamp:{}",
        last["ts_ms"]
    );
    let found =
        async |cluster| call(cluster, &since, Value::Null).await["records"][0]["offset"].clone();
    assert_eq!(
        found(&target).await,
        found(&source).await,
        "a search by time finds the same record"
    );
}

/// Takes and returns all available jobs.
async fn take(cluster: &Cluster, topic: &str) -> Vec<Value> {
    let take =
        json!({"topic": topic, "group_id": "workers", "max_records": 200, "timeout_ms": 1000});
    let mut all = Vec::new();
    loop {
        let taken = call(cluster, "POST /take", take.clone()).await;
        match taken["records"].as_array().unwrap().as_slice() {
            [] if taken["waiting_for"] != "unknown" => return all,
            records => all.extend_from_slice(records),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_jobs_consumer_offsets_and_large_dead_letters_are_restored() {
    let source = cluster().await;
    for topic in [
        json!({"name": "jobs", "partitions": 2}),
        json!({"name": "large"}),
    ] {
        call(&source, "POST /admin/topics?wait=ready", topic).await;
    }
    let jobs: Vec<_> = (0..100).map(|n| json!({"value": n})).collect();
    call(
        &source,
        "POST /topics/jobs/publish?partition=1",
        json!({"records": jobs}),
    )
    .await;
    call(
        &source,
        "PATCH /groups/workers",
        json!({"topic": "jobs", "ack_wait_ms": 600_000}),
    )
    .await;
    let receipts: Vec<_> = take(&source, "jobs")
        .await
        .iter()
        .map(|job| job["receipt"].clone())
        .collect();
    let acknowledged: Vec<_> = receipts[1..50].iter().chain(&receipts[51..]).collect();
    let verdicts = json!({"topic": "jobs", "group_id": "workers", "done": acknowledged, "retry": [receipts[50]], "delay_ms": 0, "reason": "busy"});
    call(&source, "POST /ack", verdicts).await;
    let settings =
        json!({"topic": "jobs", "paused": true, "max_in_flight": 9, "backoff_multiplier": 1.5});
    call(&source, "PATCH /groups/workers", settings).await;
    call(
        &source,
        "POST /commit",
        json!({"topic": "jobs", "partition": 1, "consumer_id": "single", "offset": 41}),
    )
    .await;
    call(
        &source,
        "POST /commit",
        json!({"topic": "jobs", "partition": 1, "offset": 7}),
    )
    .await;

    let large = Content::of("application/octet-stream", vec![7; 1_048_500]);
    Topic::named(&source, "large")
        .post(1, "", large)
        .await
        .unwrap()
        .expect(200);
    let receipt = take(&source, "large").await[0]["receipt"].clone();
    call(
        &source,
        "POST /ack",
        json!({"topic": "large", "group_id": "workers", "dead": [receipt]}),
    )
    .await;
    let letter = call(
        &source,
        "GET /topics/large.dead/records?wait_ms=20000",
        Value::Null,
    )
    .await["records"]
        .clone();
    assert_eq!(letter.as_array().unwrap().len(), 1);

    let target = copy(&source).await;
    assert!(
        json!(records(&target, "large.dead", 0).await) == letter,
        "the dead letter differs"
    );
    let jobs = call(&target, "GET /groups/workers/jobs?topic=jobs", Value::Null).await;
    assert_eq!(jobs["jobs"][0]["last_error"], "busy");
    assert_eq!(
        call(&target, "GET /groups/workers/lag?topic=jobs", Value::Null).await["paused"],
        true
    );
    let work = call(
        &target,
        "PATCH /groups/workers",
        json!({"topic": "jobs", "paused": false}),
    )
    .await;
    assert_eq!(
        (&work["max_in_flight"], &work["backoff_multiplier"]),
        (&json!(9), &json!(1.5))
    );
    let mut open: Vec<_> = take(&target, "jobs")
        .await
        .iter()
        .map(|job| (job["offset"].as_u64(), job["attempt"].as_u64()))
        .collect();
    open.sort_unstable();
    assert_eq!(
        open,
        [(Some(0), Some(1)), (Some(50), Some(2))],
        "only the open jobs run again"
    );
    for (reader, committed) in [
        (json!({"topic": "jobs", "consumer_id": "single"}), 41),
        (json!({"topic": "jobs"}), 7),
    ] {
        assert_eq!(
            call(&target, "POST /subscribe", reader).await["partitions"][1]["committed"],
            committed
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_records_are_published_once_and_when_they_were_due() {
    let (source, target) = tokio::join!(cluster(), cluster());
    call(
        &source,
        "POST /admin/topics?wait=ready",
        json!({"name": "timed", "partitions": 2}),
    )
    .await;
    let delay = async |partition: u32, delay_ms: u64, value: &str| {
        let publish =
            format!("POST /topics/timed/publish?partition={partition}&delay_ms={delay_ms}");
        call(&source, &publish, json!({"value": value})).await["due_ms"]
            .as_i64()
            .unwrap()
    };
    delay(0, 1, "delivered").await;
    call(
        &source,
        "GET /topics/timed/records?partition=0&wait_ms=20000",
        Value::Null,
    )
    .await;
    delay(0, 3_600_000, "in an hour").await;
    let listed = call(&source, "GET /topics/timed/delayed", Value::Null).await;
    let pending = listed["records"].as_array().unwrap().last().unwrap();
    // Publish 600 delayed records whose due times are spread over three seconds, so that records
    // are being delivered while the backup runs.
    call(
        &source,
        "POST /admin/topics?wait=ready",
        json!({"name": "wave", "partitions": 4}),
    )
    .await;
    let wave = futures::stream::iter(0..600_u64).map(async |number| {
        let publish = format!(
            "POST /topics/wave/publish?delay_ms={}",
            1 + number % 100 * 30
        );
        call(&source, &publish, json!({"value": number})).await
    });
    wave.buffer_unordered(32).count().await;
    let due_ms = [
        delay(0, 10_500, "second").await,
        delay(0, 8_000, "first").await,
        delay(1, 8_000, "other").await,
    ];

    let dir = TempDir::new().unwrap();
    let saved = dir.path().to_str().unwrap();
    done(&pubsub(&source, &["backup", saved, "-q"]).await);
    for _ in 0..2 {
        let restored = done(&pubsub(&target, &["restore", saved, "-q", "-o", "json"]).await);
        assert!(
            restored["topics"][0]["delayed_records"].as_u64().unwrap() >= 1,
            "{restored}"
        );
    }
    let published = eventually("the delayed records are published", WAIT_MAX, async || {
        let all = [
            records(&target, "timed", 0).await,
            records(&target, "timed", 1).await,
        ]
        .concat();
        ensure!(
            all.iter().any(|record| record["value"] == "second"),
            "{all:?} at {}",
            now_ms()
        );
        Ok(all)
    })
    .await;
    let values: Vec<_> = published
        .iter()
        .map(|record| record["value"].as_str().unwrap())
        .collect();
    assert_eq!(values, ["delivered", "first", "second", "other"]);
    assert!(
        published[2]["ts_ms"].as_i64().unwrap() >= due_ms[0],
        "{published:?}"
    );
    let mut wave = eventually("the wave is delivered", WAIT_MAX, async || {
        ensure!(call(&target, "GET /topics/wave/delayed?limit=0", Value::Null).await["count"] == 0);
        let all =
            futures::future::join_all((0..4).map(|partition| records(&target, "wave", partition)))
                .await;
        let numbers: Vec<_> = all
            .concat()
            .iter()
            .map(|record| record["value"].as_u64().unwrap())
            .collect();
        ensure!(numbers.len() >= 600, "{} records", numbers.len());
        Ok(numbers)
    })
    .await;
    wave.sort_unstable();
    assert_eq!(wave, (0..600).collect::<Vec<_>>());
    let three = json!({"records": [{"value": 1}, {"value": 2}, {"value": 3}]});
    call(
        &target,
        "POST /topics/wave/publish?partition=0&delay_ms=3600000",
        three,
    )
    .await;
    let again = TempDir::new().unwrap();
    let manifest = done(
        &pubsub(
            &target,
            &["backup", again.path().to_str().unwrap(), "-q", "-o", "json"],
        )
        .await,
    );
    assert_eq!(
        manifest["topics"][0]["delayed"]["entries"], 1,
        "one still waits, once"
    );
    assert_eq!(
        manifest["topics"][1]["delayed_records"], 3,
        "records are counted, not requests"
    );
    let restored = call(&target, "GET /topics/timed/delayed", Value::Null).await;
    assert_eq!(
        restored["records"],
        json!([pending]),
        "with its id and its due time"
    );
    let cancel = format!(
        "DELETE /topics/timed/delayed/{}",
        pending["id"].as_str().unwrap()
    );
    assert_eq!(call(&target, &cancel, Value::Null).await["cancelled"], 1);
}
