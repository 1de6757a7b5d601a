//! Every reader can read the records that either protocol accepted.

use super::{CLUSTER, WAIT_MAX, json_records, kafka_records, produce, pubsub, to_leader};
use anyhow::ensure;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pubsub_core::limits::{BATCH_RECORDS_MAX, RECORD_BYTES_MAX};
use pubsub_core::record::Batch;
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};

/// Returns the bytes of a value that is a string or base64.
fn bytes_of(record: &Value) -> Vec<u8> {
    let text = record["value"].as_str().expect("the value is a string");
    if record["value_encoding"] == "base64" {
        BASE64_STANDARD.decode(text).unwrap()
    } else {
        text.into()
    }
}

/// Reads a topic in the binary batch format, starting at offset `from`, and returns the first
/// batch. Checks that the batch is in Pubsub's own uncompressed format, and within the limit on
/// records per batch.
async fn first_batch(topic: &Topic, via: u32, from: usize) -> Batch {
    let url = topic.url(via, &format!("records?from={from}&wait_ms=5000"));
    let body = Http::new()
        .open(&url, BATCH_MEDIA_TYPE)
        .await
        .unwrap()
        .bytes()
        .await
        .unwrap();
    let batch = Batch::decode(body).unwrap();
    assert!(batch.is_plain() && batch.count() as usize <= BATCH_RECORDS_MAX);
    batch
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_batch_of_more_than_ten_thousand_records_is_stored_and_read_by_everybody() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "many", "rf=2").await;
    let records: Vec<_> = (0..21_000)
        .map(|number| Record::of(number.to_string()))
        .collect();
    produce(&cluster, &topic, &records).await;
    assert!(kafka_records(&cluster, &topic).await == records);
    for via in cluster.ids() {
        let batch = first_batch(&topic, via, 15_000).await;
        assert_eq!((batch.base_offset(), batch.end_offset()), (10_000, 20_000));
    }
    let printed = pubsub(
        &cluster,
        &[
            "subscribe",
            &topic.name,
            "--from",
            "earliest",
            "--until-end",
        ],
    )
    .await;
    assert!(
        printed
            .lines()
            .map(|line| line.parse::<u32>().unwrap())
            .eq(0..21_000)
    );
    pubsub(&cluster, &["check", &topic.name]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_kafka_batch_is_compacted_and_workers_get_what_is_left() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(
        &cluster,
        1,
        "many-keys",
        "rf=3&compact=true&value_format=json",
    )
    .await;
    let key = |number: u32| {
        if number == 5 {
            b"once".to_vec()
        } else {
            b"often".to_vec()
        }
    };
    let keyed = |number: u32| Record {
        key: Some(key(number)),
        ..Record::of(number.to_string())
    };
    produce(
        &cluster,
        &topic,
        &(0..12_000).map(keyed).collect::<Vec<_>>(),
    )
    .await;
    // Publish one more record, because the newest batch is not compacted.
    topic.publish(1, 12_000).await;
    let values = |records: &Value| -> Vec<Value> {
        records
            .as_array()
            .into_iter()
            .flatten()
            .map(|record| record["value"].clone())
            .collect()
    };
    for via in cluster.ids() {
        eventually("the batch is compacted", WAIT_MAX, async || {
            let page = Http::new()
                .get(&topic.url(via, "records?from=0&max_records=5"))
                .await?
                .json();
            ensure!(page["records"][0]["value"] == 5, "{page}");
            Ok(())
        })
        .await;
    }
    assert_eq!(
        kafka_records(&cluster, &topic).await[..2],
        [keyed(5), keyed(11_999)]
    );
    let take = json!({"topic": topic.name, "group_id": unique("g"), "max_records": 10, "timeout_ms": 10_000});
    let taken = Http::new()
        .post_json(&format!("{}/take", cluster.url(2)), &take)
        .await
        .unwrap()
        .expect(200);
    assert_eq!(values(&taken["records"]), [5, 11_999, 12_000]);
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_values_that_json_parsers_or_batches_cannot_hold_reach_every_reader() {
    let cluster = CLUSTER.get().await;
    // Give the topic only one replica, so that two of the three brokers have to forward reads.
    let topic = Topic::create(&cluster, 1, "awkward", "rf=1").await;
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    let texts =
        [&deep, "1e999", r#""\ud800""#, &"9".repeat(5_000)].map(|text| text.as_bytes().to_vec());
    let values = [
        texts.to_vec(),
        vec![vec![0; 750_000], vec![1; 400_000], vec![2; 400_000]],
    ]
    .concat();
    produce(
        &cluster,
        &topic,
        &values.iter().cloned().map(Record::of).collect::<Vec<_>>(),
    )
    .await;
    let assert_read = |reader: &str, records: &[Value]| {
        assert!(
            records.iter().map(bytes_of).collect::<Vec<_>>() == values,
            "{reader}"
        );
    };

    for via in cluster.ids() {
        assert_read("pages", &json_records(&topic, via, values.len()).await);
        assert_eq!(first_batch(&topic, via, 6).await.end_offset(), 7);
    }
    let printed = pubsub(
        &cluster,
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
    assert_read(
        "polls",
        &printed
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect::<Vec<_>>(),
    );

    let mut stream = EventStream::open(&topic.url(2, "records?from=0"), "")
        .await
        .unwrap();
    let mut streamed = Vec::new();
    for _ in &values {
        streamed.push(stream.next_of("record", WAIT_MAX).await.unwrap().data);
    }
    assert_read("a stream", &streamed);

    let take = json!({"topic": topic.name, "group_id": unique("g"), "max_records": 10, "timeout_ms": 10_000});
    let mut taken = Vec::new();
    for _ in &values {
        if taken.len() < values.len() {
            let answer = Http::new()
                .post_json(&format!("{}/take", cluster.url(3)), &take)
                .await
                .unwrap();
            taken.extend(answer.expect(200)["records"].as_array().unwrap().clone());
        }
    }
    assert_read("workers", &taken);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_that_ends_with_a_key_of_control_characters_is_forwarded() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "keys", "rf=1").await;
    let key = vec![1; RECORD_BYTES_MAX - 1];
    let mut records = vec![Record::of(vec![b'x'; 1_048_480]); 3];
    records.push(Record {
        key: Some(key.clone()),
        ..Record::of("1")
    });
    produce(&cluster, &topic, &records).await;
    let via = cluster.others(topic.leader().await)[0];
    let page = Http::new()
        .get(&topic.url(via, "records?from=0"))
        .await
        .unwrap()
        .expect(200);
    assert!(page["records"][3]["key"].as_str().map(str::as_bytes) == Some(&key[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_header_name_with_a_long_list_reaches_kafka_clients() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "lists", "rf=1").await;
    let name = "n".repeat(10_000);
    let list = json!(vec![0; 2_000]);
    let record = json!({"value": 1, "headers": {&name: list}});
    topic
        .post(1, "", Content::json(record.to_string()))
        .await
        .unwrap()
        .expect(200);
    assert!(
        kafka_records(&cluster, &topic).await[0].headers
            == [(name, Some(list.to_string().into_bytes()))]
    );
}

/// The response to `OffsetForLeaderEpoch` must contain an epoch, even if the requested epoch has no
/// records. Otherwise Kafka clients assume that the log was truncated and reset their offset. With
/// `auto.offset.reset=latest`, that reset skips records.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_epoch_without_records_does_not_look_like_a_truncation() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "epochs", "rf=3").await;
    let end_of_first_epoch = async || {
        let mut kafka = to_leader(&cluster, &topic).await;
        let response = kafka.call(pubsub_core::kafka::Api::OffsetForLeaderEpoch, 2, |to| {
            to.i32(1).string(&topic.name).i32(1).i32(0).i32(-1).i32(1)
        });
        let response = response.await.unwrap();
        let mut from = pubsub_core::kafka::codec::Reader::new(&response, false);
        let _head = (from.i32(), from.i32(), from.string(), from.i32());
        let code = from.i16().unwrap();
        let _partition = from.i32();
        (code, from.i32().unwrap(), from.i64().unwrap())
    };
    assert_eq!(end_of_first_epoch().await, (0, 1, 0));

    let successor = (topic.leader().await % 3 + 1).to_string();
    topic.wait_isr(1, &[1, 2, 3]).await;
    pubsub(
        &cluster,
        &[
            "topic",
            "elect",
            &topic.name,
            "--partition",
            "0",
            "--broker-id",
            &successor,
        ],
    )
    .await;
    topic.publish(1, "in the second epoch").await;
    assert_eq!(end_of_first_epoch().await, (0, 1, 0));
}
