//! Tests of Kafka transactions, with version 1 and version 2 of Kafka's transaction protocol.

mod admin;
mod faults;
mod ids;
mod offsets;
mod recreated;
mod requests;

use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::transactions::{Commit, Transactor, Version};
use std::sync::Arc;

static CLUSTER: Shared = Shared::new(settings);

const VERSIONS: [Version; 2] = [Version::One, Version::Two];
const INVALID_REQUEST: i16 = 42;
const INVALID_PRODUCER_EPOCH: i16 = 47;
const INVALID_TXN_STATE: i16 = 48;
const UNSTABLE_OFFSET_COMMIT: i16 = 88;
const PRODUCER_FENCED: i16 = 90;
const TRANSACTION_ABORTABLE: i16 = 120;

fn settings() -> Settings {
    Settings {
        kafka: true,
        ..Settings::default()
    }
}

/// Creates a topic with three partitions, so that each broker leads one, and starts a producer. The
/// topic's name also serves as the transactional id and as a group name.
async fn start(cluster: &Arc<Cluster>, version: Version) -> (String, Transactor) {
    let topic = Topic::create(cluster, 1, "transacted", "partitions=3&wait=ready").await;
    topic.leader().await;
    let producer = Transactor::init(cluster.place(1).kafka, &topic.name, version)
        .await
        .unwrap();
    (topic.name, producer)
}

/// Writes one record, which must be accepted, and returns its offset.
async fn write(producer: &mut Transactor, topic: &str, partition: i32, value: &str) -> i64 {
    let (code, offset) = producer
        .produce(topic, partition, &[Record::of(value)])
        .await
        .unwrap();
    assert_eq!(code, 0, "{value} in {:?}", producer.version);
    offset
}

/// Returns the values that a `read_committed` consumer gets.
async fn committed(client: &mut Client, topic: &str, partition: i32) -> Vec<String> {
    let (records, _) = client.read_committed(topic, partition, 0).await.unwrap();
    records
        .into_iter()
        .map(|it| String::from_utf8(it.record.value.unwrap()).unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn records_in_all_partitions_and_offsets_are_committed_or_aborted_together() {
    let cluster = CLUSTER.get().await;
    for version in VERSIONS {
        let (name, mut producer) = start(&cluster, version).await;
        let mut visible = Vec::new();
        let mut offset = -1;
        for (round, (value, commits)) in
            (0..).zip([("first", true), ("aborted", false), ("last", true)])
        {
            for partition in 0..3 {
                assert_eq!(
                    write(&mut producer, &name, partition, value).await,
                    3 * round
                );
                assert_eq!(
                    write(&mut producer, &name, partition, value).await,
                    3 * round + 1
                );
            }
            assert_eq!(
                producer
                    .commit_offset(&name, &name, 0, round)
                    .await
                    .unwrap(),
                0
            );
            assert_eq!(committed(&mut producer.client, &name, 0).await, visible);
            assert_eq!(
                producer
                    .client
                    .offset(&name, &name, 0, false)
                    .await
                    .unwrap(),
                (0, offset)
            );
            assert_eq!(
                producer.client.offset(&name, &name, 0, true).await.unwrap(),
                (UNSTABLE_OFFSET_COMMIT, -1)
            );
            assert_eq!(
                producer.client.offset(&name, &name, 1, true).await.unwrap(),
                (0, -1)
            );
            if commits {
                producer.commit().await.unwrap();
                visible.extend([value, value]);
                offset = round;
            } else {
                producer.abort().await.unwrap();
            }
            for partition in 0..3 {
                assert_eq!(
                    committed(&mut producer.client, &name, partition).await,
                    visible
                );
            }
            assert_eq!(
                producer.client.offset(&name, &name, 0, true).await.unwrap(),
                (0, offset)
            );
        }
        assert_eq!(
            producer.producer.1,
            if version == Version::One { 0 } else { 3 }
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_producer_aborts_the_open_transaction_and_fences_the_old_one() {
    let cluster = CLUSTER.get().await;
    for version in VERSIONS {
        let (name, mut old) = start(&cluster, version).await;
        write(&mut old, &name, 0, "old").await;
        assert_eq!(old.commit_offset(&name, &name, 0, 5).await.unwrap(), 0);
        let mut new = Transactor::init(cluster.place(2).kafka, &name, version)
            .await
            .unwrap();
        assert!(new.producer.0 == old.producer.0 && new.producer.1 > old.producer.1);

        for partition in [0, 1] {
            let batch = old.next_batch(&name, partition, &[Record::of("fenced")]);
            assert_eq!(
                old.send_batch(&name, partition, &batch).await.unwrap().0,
                INVALID_PRODUCER_EPOCH
            );
        }
        let offset = Commit {
            group: &name,
            topic: &name,
            next: 6,
            ..Commit::default()
        };
        assert_eq!(
            old.send_offset(offset).await.unwrap(),
            INVALID_PRODUCER_EPOCH
        );
        assert_eq!(old.add_partition(&name, 0).await.unwrap(), PRODUCER_FENCED);
        assert_eq!(old.add_group(&name).await.unwrap(), PRODUCER_FENCED);
        assert_eq!(old.end(true).await.unwrap(), PRODUCER_FENCED);
        assert_eq!(old.start(60_000).await.unwrap(), PRODUCER_FENCED);

        write(&mut new, &name, 0, "new").await;
        new.commit().await.unwrap();
        assert_eq!(committed(&mut new.client, &name, 0).await, ["new"]);
        assert_eq!(
            new.client.offset(&name, &name, 0, true).await.unwrap(),
            (0, -1)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_times_out_is_aborted_and_its_producer_can_start_again() {
    let cluster = CLUSTER.get().await;
    for version in VERSIONS {
        let (name, mut producer) = start(&cluster, version).await;
        assert_eq!(producer.start(900_001).await.unwrap(), 50);
        assert_eq!(producer.start(1_000).await.unwrap(), 0);
        // This write may fail, because on a slow machine the transaction can time out first.
        let (code, _) = producer
            .produce(&name, 0, &[Record::of("timed out")])
            .await
            .unwrap();
        assert!([0, INVALID_PRODUCER_EPOCH].contains(&code), "{code}");
        producer.await_state("CompleteAbort").await.unwrap();
        assert_ne!(producer.end(true).await.unwrap(), 0);

        assert_eq!(producer.start(900_000).await.unwrap(), 0);
        write(&mut producer, &name, 0, "next").await;
        producer.commit().await.unwrap();
        assert_eq!(committed(&mut producer.client, &name, 0).await, ["next"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_arrives_after_the_abort_opens_no_transaction() {
    let cluster = CLUSTER.get().await;
    for (version, code) in [
        (Version::One, TRANSACTION_ABORTABLE),
        (Version::Two, INVALID_PRODUCER_EPOCH),
    ] {
        let (name, mut producer) = start(&cluster, version).await;
        write(&mut producer, &name, 0, "aborted").await;
        let late =
            [0, 1].map(|partition| producer.next_batch(&name, partition, &[Record::of("late")]));
        let before = producer.producer;
        producer.abort().await.unwrap();

        producer.producer = before;
        for (partition, batch) in (0..).zip(&late) {
            assert_eq!(
                producer
                    .send_batch(&name, partition, batch)
                    .await
                    .unwrap()
                    .0,
                code
            );
        }
        let offset = Commit {
            group: &name,
            topic: &name,
            next: 1,
            ..Commit::default()
        };
        assert_eq!(producer.send_offset(offset).await.unwrap(), code);
        assert_eq!(
            producer.client.read_committed(&name, 0, 0).await.unwrap(),
            (vec![], 2)
        );
        assert_eq!(
            producer.client.offset(&name, &name, 0, true).await.unwrap(),
            (0, -1)
        );
        producer.await_state("CompleteAbort").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_requests_have_their_first_result() {
    let cluster = CLUSTER.get().await;
    for version in VERSIONS {
        let (name, mut producer) = start(&cluster, version).await;
        assert_eq!(producer.end(true).await.unwrap(), INVALID_TXN_STATE);
        let batch = producer.next_batch(&name, 0, &[Record::of("once")]);
        let before = producer.producer;
        write(&mut producer, &name, 0, "once").await;
        assert_eq!(producer.send_batch(&name, 0, &batch).await.unwrap(), (0, 0));
        producer.commit().await.unwrap();

        let after = std::mem::replace(&mut producer.producer, before);
        assert_eq!(producer.end(false).await.unwrap(), INVALID_TXN_STATE);
        assert_eq!(
            (producer.end(true).await.unwrap(), producer.producer),
            (0, after)
        );
        let (records, end) = producer.client.read_committed(&name, 0, 0).await.unwrap();
        assert_eq!((records.len(), end), (1, 2));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_can_change_to_version_2_between_transactions() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::One).await;
    write(&mut producer, &name, 0, "one").await;
    producer.commit().await.unwrap();
    // Switch to version 2 of the transaction protocol and request a new producer epoch. The Java
    // client does the same when it detects that the brokers support version 2.
    producer.version = Version::Two;
    assert_eq!(producer.start(900_000).await.unwrap(), 0);
    write(&mut producer, &name, 0, "two").await;
    producer.commit().await.unwrap();
    assert_eq!(
        committed(&mut producer.client, &name, 0).await,
        ["one", "two"]
    );
}
