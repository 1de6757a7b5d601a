//! Records of up to 10 MiB, in topics that raise `max_record_bytes`.

use super::{CLUSTER, WAIT_MAX, json_records, kafka_records, produce, pubsub, to_leader};
use anyhow::ensure;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use pubsub_client::Client;
use pubsub_client::producer::PublishError;
use pubsub_client::record::NewRecord;
use pubsub_core::ids::LeaderEpoch;
use pubsub_core::limits::{BATCH_BYTES_MAX, LARGE_RECORD_BYTES_MAX as MOST, RECORD_BYTES_MAX};
use pubsub_core::record::{Batch, BatchBuilder, Compression, ValueKind};
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, LARGE_BATCH_MEDIA_TYPE, NDJSON};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::batch::{Record, encode, encode_with};
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};
use std::sync::Arc;
use tempfile::TempDir;

const MESSAGE_TOO_LARGE: i16 = 10;
/// A query string that sets a long publish timeout. With large records, a debug build on a busy
/// machine exceeds the default timeout.
const SLOWLY: &str = "?timeout_ms=60000";

fn one_broker() -> Settings {
    Settings {
        brokers: 1,
        voters: vec![1],
        kafka: true,
        ..Settings::default()
    }
}

async fn large_topic(cluster: &Arc<Cluster>, name: &str, more: &str) -> Topic {
    Topic::create(cluster, 1, name, &format!("max_record_bytes={MOST}&{more}")).await
}

/// Returns text that grows by a quarter when it is escaped as JSON.
fn text(bytes: usize) -> String {
    "say \"hi\"".repeat(bytes / 8 + 1)[..bytes].to_owned()
}

/// Returns bytes that are not text.
fn binary(bytes: usize) -> Vec<u8> {
    (0..=250).collect::<Vec<u8>>().repeat(bytes / 251 + 1)[..bytes].to_vec()
}

fn raw(value: &[u8]) -> Content {
    Content::of("application/octet-stream", value)
}

fn compressed(value: &[u8]) -> Content {
    let mut builder = BatchBuilder::new();
    builder.push(None, b"", ValueKind::Bytes, value);
    let batch = builder
        .build(0, LeaderEpoch(0), 0)
        .unwrap()
        .compressed(Compression::Zstd)
        .unwrap();
    Content::of(BATCH_MEDIA_TYPE, batch.bytes().to_vec())
}

/// Returns a Kafka batch of one record, in which Snappy shortens the runs of equal bytes.
fn snappy(value: &[u8]) -> Bytes {
    const SNAPPY: u8 = 2;
    let plain = encode_with(SNAPPY, &[Record::of(value)], None);
    let (head, records) = plain.split_at(61);
    let mut batch = head.to_vec();

    let mut length = records.len();
    while length > 0x7f {
        batch.push(u8::try_from(length & 0x7f).unwrap() | 0x80);
        length >>= 7;
    }
    batch.push(u8::try_from(length).unwrap());

    // A run is a literal of one byte, followed by copies at a distance of one.
    for run in records.chunk_by(|a, b| a == b) {
        batch.extend([0, run[0]]);
        for copy in run[1..].chunks(64) {
            batch.extend([(u8::try_from(copy.len() - 1).unwrap() << 2) | 2, 1, 0]);
        }
    }

    let length = u32::try_from(batch.len() - 12).unwrap();
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    let checksum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &batch[21..]);
    batch[17..21].copy_from_slice(&u32::try_from(checksum).unwrap().to_be_bytes());
    batch.into()
}

async fn publish(topic: &Topic, via: u32, content: Content) {
    topic.post(via, SLOWLY, content).await.unwrap().expect(200);
}

async fn refusal(topic: &Topic, query: &str, content: Content) -> String {
    let refused = topic
        .post(1, query, content)
        .await
        .unwrap()
        .expect_problem(413, "RECORD_TOO_LARGE");
    refused["detail"].as_str().unwrap().to_owned()
}

/// Returns the value of a record from a JSON response as bytes, decoding it from base64 if
/// necessary.
fn value_of(record: &Value) -> Vec<u8> {
    let value = record["value"].as_str().unwrap();
    if record["value_encoding"] == "base64" {
        BASE64_STANDARD.decode(value).unwrap()
    } else {
        value.into()
    }
}

/// Asserts that a topic holds these values, without printing megabytes on failure.
async fn assert_holds(topic: &Topic, via: u32, values: &[&[u8]]) {
    let records = json_records(topic, via, values.len()).await;
    assert_eq!(records.len(), values.len());
    for (record, value) in records.iter().zip(values) {
        assert!(
            value_of(record) == *value,
            "offset {} differs at broker {via}",
            record["offset"]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_records_of_both_protocols_are_read_through_a_broker_without_a_replica() {
    let cluster = CLUSTER.get().await;
    let topic = large_topic(&cluster, "large", "rf=1").await;
    let via = cluster.others(topic.leader().await)[0];
    let text = text(MOST);
    let binary = binary(MOST);
    let unprintable = vec![0; MOST];
    publish(&topic, via, Content::of("text/plain", text.as_str())).await;
    publish(&topic, via, compressed(&binary)).await;
    produce(&cluster, &topic, &[Record::of(text.as_str())]).await;
    produce(&cluster, &topic, &[Record::of(unprintable.as_slice())]).await;
    // Publish three records as a single Kafka batch. The middle record is too large for an ordinary
    // batch, so the broker splits this batch into three batches for HTTP readers.
    let several = [b"a".as_slice(), &binary[..5 << 20], b"b"];
    produce(&cluster, &topic, &several.map(Record::of)).await;

    let values = [
        &[text.as_bytes(), &binary, text.as_bytes(), &unprintable][..],
        &several,
    ]
    .concat();
    assert_holds(&topic, via, &values).await;
    let fetched = kafka_records(&cluster, &topic).await;
    let fetched: Vec<_> = fetched
        .iter()
        .map(|record| record.value.as_deref().unwrap())
        .collect();
    assert!(fetched == values);
    let mut stream = EventStream::open(&topic.url(via, "stream?from=2"), "")
        .await
        .unwrap();
    let streamed = stream.next_of("record", WAIT_MAX).await.unwrap().data;
    assert!(streamed["value"] == text, "text from Kafka is a string");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_exceeds_the_limits_of_a_topic_with_large_records_is_refused() {
    let cluster = CLUSTER.get().await;
    let topic = large_topic(&cluster, "limit", "rf=1").await;
    let over = binary(MOST + 1);
    let key = "k".repeat(RECORD_BYTES_MAX + 1);
    let several = json!({"records": [{"value": "x".repeat(5 << 20)}, {"value": 1}]});
    for (content, reason) in [
        (raw(&over), "10485760"),
        (compressed(&over), "10485760"),
        (Content::of("text/plain", vec![0; 3 << 20]), "escapes"),
        (
            Content::json(json!({"key": key, "value": 1}).to_string()),
            "key and headers",
        ),
        (Content::json(several.to_string()), "its own request"),
    ] {
        let detail = refusal(&topic, "", content).await;
        assert!(detail.contains(reason), "{detail}");
    }
    let mut kafka = to_leader(&cluster, &topic).await;
    for record in [
        Record::of(over),
        Record {
            key: Some(key.into()),
            ..Record::of("1")
        },
    ] {
        let produced = kafka
            .produce(&topic.name, 0, &encode(&[record], None))
            .await
            .unwrap();
        assert_eq!(produced.0, MESSAGE_TOO_LARGE);
    }
    assert_eq!(topic.publish(1, "first").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_topics_store_no_large_batch() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "ordinary", "rf=1").await;
    refusal(&topic, "", raw(&binary(RECORD_BYTES_MAX + 1))).await;
    // Publish a text value that consists of NUL bytes. It is within the record size limit, but
    // grows to 6 MiB when it is escaped as a JSON string, so it must be rejected.
    for query in ["", "?delay_ms=1"] {
        refusal(
            &topic,
            query,
            Content::of("text/plain", vec![0; RECORD_BYTES_MAX]),
        )
        .await;
    }
    topic
        .post(1, "", compressed(&binary(5 << 20)))
        .await
        .unwrap()
        .expect_problem(422, "VALIDATION_FAILED");
    let producer = Client::new(&cluster.urls()).unwrap().producer(&topic.name);
    let refused = producer
        .publish(&NewRecord::binary(&binary(RECORD_BYTES_MAX + 1)))
        .await;
    assert!(
        matches!(refused, Err(PublishError::TooLarge { .. })),
        "{refused:?}"
    );
    assert_eq!(topic.publish(1, "first").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_fits_only_compressed_must_fit_an_ordinary_batch_when_converted() {
    let cluster = Arc::new(Cluster::ready(one_broker()).await);
    let topic = Topic::create(&cluster, 1, "squeezed", "rf=1").await;
    let mut kafka = to_leader(&cluster, &topic).await;

    // The first value grows to 12 MB. The second leaves no space for dead-letter headers.
    for value in [vec![0; 2_000_000], vec![b'x'; BATCH_BYTES_MAX - 200]] {
        let produced = kafka.produce(&topic.name, 0, &snappy(&value)).await;
        assert_eq!(produced.unwrap().0, MESSAGE_TOO_LARGE);
    }
    let largest = vec![b'x'; BATCH_BYTES_MAX - (65 << 10)];
    let produced = kafka.produce(&topic.name, 0, &snappy(&largest)).await;
    assert_eq!(produced.unwrap(), (0, 0));

    let http = Http::new();
    let url = |path: &str| format!("{}/{path}", cluster.url(1));
    let take = json!({"topic": topic.name, "group_id": "g", "timeout_ms": 30_000});
    let taken = http.post_json(&url("take"), &take).await.unwrap();
    let taken = taken.expect(200);
    let receipt = &taken["records"][0]["receipt"];
    let ack = json!({"topic": topic.name, "group_id": "g", "dead": [receipt]});
    http.post_json(&url("ack"), &ack).await.unwrap().expect(200);
    let dead = Topic::named(&cluster, &format!("{}.dead", topic.name));
    let letter = json_records(&dead, 1, 1).await.remove(0);
    assert_eq!(letter["headers"]["dead-letter-offset"], "0");

    let dir = TempDir::new().unwrap();
    let path = dir.path().join("backup");
    pubsub(&cluster, &["backup", path.to_str().unwrap()]).await;
    let other = Arc::new(Cluster::ready(one_broker()).await);
    pubsub(&other, &["restore", path.to_str().unwrap()]).await;

    for name in [&topic.name, &dead.name] {
        let restored = Topic::named(&other, name);
        assert_holds(&restored, 1, &[&largest]).await;

        let accept = Content::default().with("accept", BATCH_MEDIA_TYPE);
        let records = restored.url(1, "records?from=0");
        let page = http.send("GET", &records, accept).await.unwrap();
        assert_eq!(page.status, 200);
        assert!(!Batch::decode(page.body).unwrap().is_large());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binary_reader_gets_a_large_batch_only_if_it_announces_that_it_can() {
    let cluster = CLUSTER.get().await;
    let topic = large_topic(&cluster, "binary", "rf=1").await;
    let values = ["before".to_owned(), "x".repeat(5 << 20), "after".to_owned()];
    let lines = values
        .each_ref()
        .map(|value| json!({"value": value}).to_string())
        .join("\n");
    publish(&topic, 1, Content::of(NDJSON, lines)).await;
    let read = async |via, from: u64, accept| {
        let url = topic.url(via, &format!("records?from={from}&wait_ms=15000"));
        Http::new()
            .send("GET", &url, Content::default().with("accept", accept))
            .await
            .unwrap()
    };
    for via in cluster.ids() {
        for (from, accept) in [
            (0, BATCH_MEDIA_TYPE),
            (1, LARGE_BATCH_MEDIA_TYPE),
            (2, BATCH_MEDIA_TYPE),
        ] {
            let body = read(via, from, accept).await.body;
            let batch = Batch::decode(body.clone()).unwrap();
            assert_eq!(
                (batch.base_offset(), batch.count(), batch.bytes().len()),
                (from, 1, body.len())
            );
        }
        let refused = read(via, 1, BATCH_MEDIA_TYPE)
            .await
            .expect_problem(413, "RECORD_TOO_LARGE");
        assert!(
            refused["detail"].as_str().unwrap().contains("offset 1 "),
            "{refused}"
        );
    }
    let page = Client::new(&cluster.urls())
        .unwrap()
        .partition_log(&topic.name, 0)
        .read(Some(1))
        .await;
    assert!(page.unwrap().batches[0].is_large());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_record_is_delayed_worked_on_and_dead_lettered() {
    let cluster = CLUSTER.get().await;
    let topic = large_topic(&cluster, "jobs", "rf=2&compression=lz4").await;
    let delayed = binary(MOST);
    let produced = text(MOST);
    topic
        .post(1, &format!("{SLOWLY}&delay_ms=1"), raw(&delayed))
        .await
        .unwrap()
        .expect(202);
    assert_holds(&topic, 2, &[&delayed]).await;
    produce(&cluster, &topic, &[Record::of(produced.as_str())]).await;

    let values = [&delayed, produced.as_bytes()];
    let dead = Topic::named(&cluster, &format!("{}.dead", topic.name));
    let group = unique("g");
    let http = Http::new();
    for (index, value) in values.into_iter().enumerate() {
        let take =
            json!({"topic": topic.name, "group_id": group, "max_records": 1, "timeout_ms": 30_000});
        let taken = http
            .post_json(&format!("{}/take", cluster.url(3)), &take)
            .await
            .unwrap()
            .expect(200);
        assert!(value_of(&taken["records"][0]) == value);
        let ack = json!({"topic": topic.name, "group_id": group, "dead": [&taken["records"][0]["receipt"]]});
        http.post_json(&format!("{}/ack", cluster.url(3)), &ack)
            .await
            .unwrap()
            .expect(200);
        let letter = json_records(&dead, 1, index + 1).await.remove(index);
        assert!(value_of(&letter) == value);
        assert_eq!(letter["headers"]["dead-letter-offset"], index.to_string());
    }
    let described = http
        .get(&format!("{}/admin/topics/{}", cluster.url(1), dead.name))
        .await
        .unwrap();
    assert_eq!(described.expect(200)["config"]["max_record_bytes"], MOST);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_large_record_survives_a_restart() {
    let environment = vec![(
        "PUBSUB_STORAGE_KEY".to_owned(),
        BASE64_STANDARD.encode([7; 32]),
    )];
    let cluster = Arc::new(
        Cluster::ready(Settings {
            environment,
            ..one_broker()
        })
        .await,
    );
    let topic = large_topic(&cluster, "encrypted", "rf=1").await;
    // Use a value that only just exceeds the size limit of an ordinary batch. A larger value would
    // slow the test down, because a debug build encrypts slowly.
    let value = binary(BATCH_BYTES_MAX);
    publish(&topic, 1, raw(&value)).await;
    cluster.restart(1);
    assert_holds(&topic, 1, &[&value]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_records_reach_a_follower_that_was_down_and_survive_a_restart() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = large_topic(&cluster, "replicated", "rf=3").await;
    let leader = topic.leader().await;
    let follower = cluster.others(leader)[0];
    cluster.kill9(follower);
    topic.wait_isr(leader, &cluster.others(follower)).await;
    let values = [b"before".to_vec(), binary(MOST), b"after".to_vec()];
    for value in &values {
        publish(&topic, leader, raw(value)).await;
    }
    cluster.start_broker(follower);
    topic.wait_isr(leader, &cluster.ids()).await;
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    cluster.wait_ready().await;
    for (offset, value) in values.iter().enumerate() {
        let url = topic.url(
            follower,
            &format!("records?local=true&max_records=1&wait_ms=1000&from={offset}"),
        );
        let record = eventually("the follower serves its copy", WAIT_MAX, async || {
            let record = Http::new().get(&url).await?.json()["records"][0].take();
            ensure!(!record.is_null(), "no record");
            Ok(record)
        });
        assert!(value_of(&record.await) == *value, "offset {offset}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_keeps_the_newest_large_record_of_a_key() {
    let cluster = CLUSTER.get().await;
    let topic = large_topic(&cluster, "compacted", "rf=1&compact=true").await;
    let keyed = |key: &str, value: &[u8]| Record {
        key: Some(key.into()),
        ..Record::of(value)
    };
    let kept = binary(6 << 20);
    publish(&topic, 1, raw(&kept).with("pubsub-key", "a")).await;
    produce(&cluster, &topic, &[keyed("b", &kept), keyed("c", &kept)]).await;
    let mut numbers = 0..;
    let first = eventually(
        "only the record that was not replaced is left",
        WAIT_MAX,
        async || {
            // Keep publishing, because a compaction round starts only once enough data has been
            // appended since the previous round.
            let newer = binary(
                numbers
                    .next()
                    .map_or(1, |number: usize| if number < 3 { 6 << 20 } else { 1 }),
            );
            produce(&cluster, &topic, &[keyed("a", &newer), keyed("b", b"1")]).await;
            let first = Http::new()
                .get(&topic.url(1, "records?max_records=1"))
                .await?
                .json()["records"][0]
                .take();
            ensure!(
                first["offset"] == 2,
                "the first offset is {}",
                first["offset"]
            );
            Ok(first)
        },
    );
    assert!(value_of(&first.await) == kept);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_records_are_published_with_the_cli_backed_up_and_restored() {
    let cluster = Arc::new(Cluster::ready(one_broker()).await);
    let topic = large_topic(&cluster, "saved", "rf=1").await;
    let dir = TempDir::new().unwrap();
    let text = text(MOST);
    let binary = binary(MOST);
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(path("lines"), format!("before\n{text}\nafter\n")).unwrap();
    pubsub(
        &cluster,
        &["publish", &topic.name, "--file", &path("lines")],
    )
    .await;
    produce(&cluster, &topic, &[Record::of(binary.as_slice())]).await;
    topic
        .post(1, &format!("{SLOWLY}&delay_ms=3600000"), raw(&binary))
        .await
        .unwrap()
        .expect(202);
    pubsub(&cluster, &["backup", &path("backup")]).await;

    let other = Arc::new(Cluster::ready(one_broker()).await);
    pubsub(&other, &["restore", &path("backup")]).await;
    assert_holds(
        &Topic::named(&other, &topic.name),
        1,
        &[b"before", text.as_bytes(), b"after", &binary],
    )
    .await;
    let backup = pubsub_client::backup::Backup::new(&Client::new(&other.urls()).unwrap());
    let mut cursor = Some(0);
    let mut delayed = Vec::new();
    while let Some(at) = cursor {
        let page = backup.export_delayed(at).await.unwrap();
        delayed.extend(page.added);
        cursor = page.next;
    }
    let [delayed] = &delayed[..] else {
        panic!("{} delayed batches", delayed.len())
    };
    let batch = Batch::decode(BASE64_STANDARD.decode(&delayed.batch).unwrap().into()).unwrap();
    assert!(batch.records().next().unwrap().value == binary);
}
