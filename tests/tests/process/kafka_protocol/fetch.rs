//! Tests of Kafka's `Fetch` request.

use super::WAIT_MAX;
use super::{
    CLUSTER, exchange, produce_at, read_partition, to_leader, versions, with_external_port,
    write_partition,
};
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::Http;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Record, decode, encode};

/// A fetch wait time, in milliseconds, that is longer than the test client's timeout. A fetch that
/// waits for this whole time therefore fails the test.
const FOREVER_MS: i32 = 600_000;

/// The parameters of a `Fetch` request for partition 0 of a topic.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    topic: &'a str,
    offset: i64,
    bytes_min: i32,
    wait_ms: i32,
}

/// Sends a `Fetch` request of version `v`. Returns the error code, the high watermark and the
/// number of records.
async fn fetch(kafka: &mut Connection, v: i16, wanted: Wanted<'_>) -> (i16, i64, usize) {
    let fetched = exchange(
        kafka,
        (Api::Fetch, v),
        |to| {
            to.i32(-1)
                .i32(wanted.wait_ms)
                .i32(wanted.bytes_min)
                .i32(1 << 20)
                .i8(1);
            let to = if v >= 7 { to.i32(0).i32(-1) } else { to };
            write_partition(to, wanted.topic, |to| {
                let to = (if v >= 9 { to.i32(-1) } else { to }).i64(wanted.offset);
                let to = if v >= 12 { to.i32(-1) } else { to };
                (if v >= 5 { to.i64(-1) } else { to }).i32(1 << 20);
            });
            let to = if v >= 7 {
                to.list(&[], |_, (): &()| {})
            } else {
                to
            };
            if v >= 11 { to.string("") } else { to }
        },
        |from| {
            let _throttle_ms = from.i32()?;
            if v >= 7 {
                assert_eq!(
                    (from.i16()?, from.i32()?),
                    (0, 0),
                    "the error code and the session"
                );
            }
            read_partition(from, |from| {
                let _index = from.i32()?;
                let code = from.i16()?;
                let high_watermark = from.i64()?;
                assert_eq!(from.i64()?, high_watermark, "the last stable offset");
                let _log_start = (v >= 5).then(|| from.i64());
                let _aborted = from.list(|from| from.i64())?;
                let _preferred_replica = (v >= 11).then(|| from.i32());
                let batches = Bytes::copy_from_slice(from.bytes()?.unwrap());
                Ok((code, high_watermark, decode(batches).unwrap().0.len()))
            })
        },
    );
    fetched.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_version_returns_records_and_reports_errors_without_waiting() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "fetched", "rf=3").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    produce_at(&mut kafka, &topic, &[1, 2]).await;
    let all = Wanted {
        topic: &topic.name,
        offset: 0,
        bytes_min: 1,
        wait_ms: FOREVER_MS,
    };
    // The tests in `sessions` cover the versions with topic ids.
    for v in versions(Api::Fetch).filter(|v| *v < 13) {
        for (wanted, expected) in [
            (all, (0, 2, 2)),
            (
                Wanted {
                    offset: 2,
                    bytes_min: 0,
                    ..all
                },
                (0, 2, 0),
            ),
            (
                Wanted {
                    offset: 3,
                    bytes_min: 1_000,
                    ..all
                },
                (1, 2, 0),
            ),
            (
                Wanted {
                    topic: "unknown",
                    bytes_min: 1_000,
                    ..all
                },
                (3, -1, 0),
            ),
        ] {
            assert_eq!(fetch(&mut kafka, v, wanted).await, expected, "version {v}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incremental_request_is_told_that_its_session_does_not_exist() {
    let cluster = CLUSTER.get().await;
    let mut kafka = Connection::open(cluster.place(1).kafka).await.unwrap();
    let refused = exchange(
        &mut kafka,
        (Api::Fetch, 7),
        |to| {
            to.i32(-1)
                .i32(FOREVER_MS)
                .i32(1)
                .i32(1 << 20)
                .i8(0)
                .i32(77)
                .i32(1)
                .i32(0)
                .i32(0)
        },
        |from| Ok((from.i32()?, from.i16()?, from.i32()?, from.i32()?)),
    );
    assert_eq!(refused.await.unwrap(), (0, 70, 0, 0));
}

/// Checks that a fetch waits until its minimum number of bytes is available. `topic` must be empty.
async fn check_minimum(consumer: &mut Connection, producer: &mut Connection, topic: &str) {
    let batch = encode(&[Record::of(vec![b'x'; 1_000])], None);
    let bytes_min = i32::try_from(5 * batch.len()).unwrap();
    let wanted = Wanted {
        topic,
        offset: 0,
        bytes_min,
        wait_ms: FOREVER_MS,
    };
    assert_eq!(producer.produce(topic, 0, &batch).await.unwrap().0, 0);
    assert_eq!(
        fetch(
            consumer,
            12,
            Wanted {
                wait_ms: 50,
                ..wanted
            }
        )
        .await,
        (0, 1, 1),
        "after the wait"
    );
    let produce = async {
        for _ in 1..5 {
            assert_eq!(producer.produce(topic, 0, &batch).await.unwrap().0, 0);
        }
    };
    assert_eq!(
        tokio::join!(fetch(consumer, 12, wanted), produce).0,
        (0, 5, 5)
    );
    assert_eq!(
        fetch(consumer, 12, wanted).await,
        (0, 5, 5),
        "when there is enough already"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_waits_for_its_minimum_size() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "minimum", "rf=3").await;
    let mut consumer = to_leader(&cluster, &topic).await;
    let mut producer = to_leader(&cluster, &topic).await;
    check_minimum(&mut consumer, &mut producer, &topic.name).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_of_the_external_port_waits_for_its_minimum_size() {
    let _alone = alone().await;
    let (cluster, topic, address) = with_external_port().await;
    let mut consumer = Connection::open(address).await.unwrap();
    check_minimum(
        &mut consumer,
        &mut to_leader(&cluster, &topic).await,
        &topic.name,
    )
    .await;

    // The consumer's broker had no replica of the first topic. Repeat the check with a topic that
    // has three replicas, so that this broker is a follower.
    let query = format!("rf=3&owner_id={}&wait=ready", topic.leader().await);
    let followed = Topic::create(&cluster, 1, "followed", &query).await;
    eventually("the external port serves the topic", WAIT_MAX, async || {
        anyhow::ensure!(consumer.fetch(&followed.name, 0, 0).await?.0 == 0);
        Ok(())
    })
    .await;
    check_minimum(
        &mut consumer,
        &mut to_leader(&cluster, &followed).await,
        &followed.name,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_the_topic_ends_a_wait_for_the_minimum_size() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "deleted", "rf=3").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    produce_at(&mut kafka, &topic, &[1]).await;
    let wanted = Wanted {
        topic: &topic.name,
        offset: 0,
        bytes_min: 1_000,
        wait_ms: FOREVER_MS,
    };
    let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
    let http = Http::new();
    let delete = async {
        http.send("DELETE", &url, Default::default())
            .await
            .unwrap()
            .expect(200)
    };
    let ((code, _, records), _) = tokio::join!(fetch(&mut kafka, 12, wanted), delete);
    assert!(
        [3, 6].contains(&code) && records == 0,
        "error code {code} with {records} records"
    );
}
