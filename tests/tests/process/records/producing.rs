//! Kafka producers and admin clients. Success is never reported for records that were not stored,
//! and a topic name never resolves to a different topic.

use super::{CLUSTER, kafka_records, to_leader};
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_core::limits::{PRODUCER_BATCHES_MAX, PRODUCERS_MAX, RECORD_BYTES_MAX};
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings, ports};
use pubsub_tests::http::Http;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Producer, Record, encode};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const TOO_LARGE: i16 = 10;
const OUT_OF_ORDER: i16 = 45;

fn numbered(sequences: Range<i32>) -> Vec<Record> {
    sequences
        .map(|sequence| Record::of(sequence.to_string()))
        .collect()
}

fn batch(id: i64, epoch: i16, sequences: Range<i32>) -> Bytes {
    encode(
        &numbered(sequences.clone()),
        Some(Producer {
            id,
            epoch,
            sequence: sequences.start,
        }),
    )
}

async fn code(connection: &mut Connection, topic: &Topic, batch: &Bytes) -> i16 {
    connection.produce(&topic.name, 0, batch).await.unwrap().0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_producer_begins_every_epoch_with_sequence_zero() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "sequences", "rf=3").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    for epoch in [0, 1] {
        assert_eq!(
            code(&mut kafka, &topic, &batch(7, epoch, 1..2)).await,
            OUT_OF_ORDER
        );
        assert_eq!(code(&mut kafka, &topic, &batch(7, epoch, 0..1)).await, 0);
        assert_eq!(code(&mut kafka, &topic, &batch(7, epoch, 1..2)).await, 0);
    }
    assert_eq!(
        kafka_records(&cluster, &topic).await,
        [numbered(0..2), numbered(0..2)].concat()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_batch_succeeds_only_while_it_is_remembered() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "repeated", "rf=3").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    let last = i32::try_from(PRODUCER_BATCHES_MAX).unwrap() + 3;
    for sequence in 0..=last {
        assert_eq!(
            code(&mut kafka, &topic, &batch(7, 0, sequence..sequence + 1)).await,
            0
        );
    }
    assert_eq!(
        kafka
            .produce(&topic.name, 0, &batch(7, 0, last..last + 1))
            .await
            .unwrap(),
        (0, last.into())
    );
    assert_eq!(
        code(&mut kafka, &topic, &batch(7, 0, 0..1)).await,
        OUT_OF_ORDER
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_log_that_forgot_producers_nothing_overtakes_a_first_batch_that_was_too_large() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "forgetful", "rf=1").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    let ids: Vec<i64> = (100..).take(PRODUCERS_MAX + 50).collect();
    for ids in ids.chunks(30) {
        for id in ids {
            kafka
                .send_produce(&topic.name, 0, -1, &batch(*id, 0, 0..1))
                .await
                .unwrap();
        }
        for _ in ids {
            assert_eq!(kafka.produced().await.unwrap().0, 0);
        }
    }
    assert_eq!(
        code(&mut kafka, &topic, &batch(100, 0, 1..2)).await,
        0,
        "a forgotten producer continues"
    );

    let large = vec![Record::of(vec![b'x'; RECORD_BYTES_MAX]); 5];
    let first = encode(
        &large,
        Some(Producer {
            id: 7,
            epoch: 0,
            sequence: 0,
        }),
    );
    assert_eq!(code(&mut kafka, &topic, &first).await, TOO_LARGE);
    assert_eq!(
        code(&mut kafka, &topic, &batch(7, 0, 5..6)).await,
        OUT_OF_ORDER
    );
    for sequences in [0..3, 3..5, 5..6] {
        assert_eq!(code(&mut kafka, &topic, &batch(7, 0, sequences)).await, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn below_its_feature_level_a_large_batch_is_refused_and_nothing_is_lost_on_either_port() {
    let cluster = Arc::new(Cluster::ready(Settings::default().at_first_level()).await);
    // Kill broker 3 to keep the cluster at a feature level that does not support large Kafka
    // batches. The level cannot rise while a voter is down.
    cluster.kill9(3);
    let direct = ports::free();
    let outside = ports::free();
    let direct_port = direct.port().to_string();
    let outside_port = outside.port().to_string();
    cluster.set_environment(
        1,
        &[
            ("PUBSUB_KAFKA_PORT", &direct_port),
            ("PUBSUB_KAFKA_OUTSIDE_PORT", &outside_port),
        ],
    );
    cluster.kill9(1);
    cluster.start_broker(1);
    cluster.wait_broker_ready(1).await;
    cluster.controller_among(&[1, 2]).await;
    // The test needs a topic that broker 1 leads, because the regular Kafka port (`direct`) serves
    // only the partitions that its broker leads. New topics alternate between the leaders, so a few
    // attempts are enough.
    let mut topic = Topic::create(&cluster, 1, "mixed", "rf=1").await;
    for _ in 0..4 {
        if topic.leader_among(&[1, 2]).await != 1 {
            topic = Topic::create(&cluster, 1, "mixed", "rf=1").await;
        }
    }
    topic.publish(1, 0).await;
    for (id, address) in [(1, direct), (2, outside)] {
        let mut kafka = Connection::open(address).await.unwrap();
        kafka
            .send_produce(&topic.name, 0, -1, &batch(id, 0, 0..10_001))
            .await
            .unwrap();
        kafka
            .send_produce(&topic.name, 0, -1, &batch(id, 0, 10_001..10_002))
            .await
            .unwrap();
        assert_eq!(kafka.produced().await.unwrap().0, TOO_LARGE);
        assert_eq!(kafka.produced().await.unwrap().0, OUT_OF_ORDER);
        let mut offsets = Vec::new();
        for sequences in [0..5_000, 5_000..10_001, 10_001..10_002] {
            let (code, offset) = kafka
                .produce(&topic.name, 0, &batch(id, 0, sequences))
                .await
                .unwrap();
            assert_eq!(code, 0);
            offsets.push(offset);
        }
        let fetched = kafka.records(&topic.name, 0, offsets[0]).await.unwrap();
        let values = numbered(0..10_002).into_iter().map(|record| record.value);
        assert!(
            fetched
                .into_iter()
                .map(|fetched| fetched.record.value)
                .eq(values)
        );
        // Send sequence number 1 before sequence number 0. The broker must reject the first batch
        // as out of order, and must still accept the batch with sequence number 0 afterwards.
        assert_eq!(
            code(&mut kafka, &topic, &batch(id, 1, 1..2)).await,
            OUT_OF_ORDER
        );
        assert_eq!(code(&mut kafka, &topic, &batch(id, 1, 0..1)).await, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_acknowledgements_an_error_closes_the_connection() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "unacknowledged", "rf=3").await;
    let one = encode(&numbered(0..1), None);
    let mut leader = to_leader(&cluster, &topic).await;
    leader.send_produce(&topic.name, 0, 0, &one).await.unwrap();
    assert_eq!(
        leader.produce(&topic.name, 0, &one).await.unwrap(),
        (0, 1),
        "success keeps it open"
    );
    leader.send_produce("missing", 0, 0, &one).await.unwrap();
    assert!(leader.is_closed_within(Duration::from_secs(15)).await);

    let follower = cluster.others(topic.leader().await)[0];
    let mut follower = Connection::open(cluster.place(follower).kafka)
        .await
        .unwrap();
    follower
        .send_produce(&topic.name, 0, 2, &one)
        .await
        .unwrap();
    assert_eq!(
        follower.produced().await.unwrap().0,
        21,
        "INVALID_REQUIRED_ACKS"
    );
    follower
        .send_produce(&topic.name, 0, 0, &one)
        .await
        .unwrap();
    assert!(follower.is_closed_within(Duration::from_secs(15)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_an_invalid_name_deletes_no_other_topic() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "orders_v1", "rf=1").await;
    let mut kafka = Connection::open(cluster.place(1).kafka).await.unwrap();
    let mut delete = async |name: &str| {
        let response = kafka
            .call(Api::DeleteTopics, 1, |to| {
                to.i32(1).string(name).i32(10_000)
            })
            .await
            .unwrap();
        let mut from = Reader::new(&response, false);
        let _skipped = (
            from.i32().unwrap(),
            from.i32().unwrap(),
            from.string().unwrap(),
        );
        from.i16().unwrap()
    };
    let altered = [":", " ", "/", "é", "%5F"].map(|sign| topic.name.replacen('_', sign, 1));
    for name in altered
        .into_iter()
        .chain([format!("{}?", topic.name), String::new()])
    {
        assert_eq!(delete(&name).await, 3, "{name}");
    }
    let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
    Http::new().get(&url).await.unwrap().expect(200);
    assert_eq!(delete(&topic.name).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_acks_1_a_record_that_an_in_sync_replica_lacks_is_not_acknowledged() {
    let settings = Settings {
        kafka: true,
        ..Settings::default()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    let topic = Topic::create(&cluster, 1, "unsafe", "rf=3&min_isr=3&wait=ready").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    let mut produce = async || {
        let batch = encode(&[Record::of("1")], None);
        kafka.send_produce(&topic.name, 0, 1, &batch).await.unwrap();
        kafka.produced().await.unwrap()
    };
    assert_eq!(produce().await, (0, 0));

    cluster.kill9(cluster.others(topic.leader().await)[0]);
    assert_ne!(produce().await.0, 0);
}
