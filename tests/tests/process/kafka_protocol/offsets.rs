//! `ListOffsets` and `OffsetForLeaderEpoch`.

use super::{
    CLUSTER, WAIT_MAX, exchange, produce_at, read_partition, settings, to_leader, versions,
};
use super::{with_external_port, write_partition};
use anyhow::ensure;
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::Http;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Record, encode};
use std::sync::Arc;

pub(super) const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;

const LEADER_NOT_AVAILABLE: i16 = 5;
const UNSUPPORTED_VERSION: i16 = 35;
const FENCED_LEADER_EPOCH: i16 = 74;
const UNKNOWN_LEADER_EPOCH: i16 = 75;
const OFFSET_NOT_AVAILABLE: i16 = 78;

/// Sends `ListOffsets` in version `v`, and returns the response's error code, timestamp and offset.
pub(super) async fn list(
    kafka: &mut Connection,
    v: i16,
    topic: &str,
    timestamp: i64,
) -> (i16, i64, i64) {
    let (code, timestamp, offset, _) = list_in_epoch(kafka, v, topic, (-1, timestamp)).await;
    (code, timestamp, offset)
}

/// Like `list`, but also sends `current_epoch` as the client's current leader epoch. The fourth
/// returned value is the leader epoch in the response.
async fn list_in_epoch(
    kafka: &mut Connection,
    v: i16,
    topic: &str,
    (current_epoch, timestamp): (i32, i64),
) -> (i16, i64, i64, i32) {
    let listed = exchange(
        kafka,
        (Api::ListOffsets, v),
        |to| {
            let to = if v >= 2 { to.i32(-1).i8(0) } else { to.i32(-1) };
            write_partition(to, topic, |to| {
                _ = (if v >= 4 { to.i32(current_epoch) } else { to }).i64(timestamp)
            });
            if v >= 10 { to.i32(30_000) } else { to }
        },
        |from| {
            let _throttle_ms = (v >= 2).then(|| from.i32());
            read_partition(from, |from| {
                let _index = from.i32()?;
                Ok((
                    from.i16()?,
                    from.i64()?,
                    from.i64()?,
                    if v >= 4 { from.i32()? } else { -1 },
                ))
            })
        },
    );
    listed.await.unwrap()
}

/// Sends `OffsetForLeaderEpoch`, and returns the error code, the leader epoch and that epoch's end
/// offset.
async fn epoch_end(
    kafka: &mut Connection,
    v: i16,
    topic: &str,
    (current, epoch): (i32, i32),
) -> (i16, i32, i64) {
    let found = exchange(
        kafka,
        (Api::OffsetForLeaderEpoch, v),
        |to| {
            write_partition(if v >= 3 { to.i32(-1) } else { to }, topic, |to| {
                _ = to.i32(current).i32(epoch)
            })
        },
        |from| {
            let _throttle_ms = from.i32()?;
            read_partition(from, |from| {
                let code = from.i16()?;
                let _index = from.i32()?;
                Ok((code, from.i32()?, from.i64()?))
            })
        },
    );
    found.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_returns_the_first_record_of_a_time_by_the_producers_timestamps() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "times", "rf=3").await;
    let name = topic.name.as_str();
    let mut kafka = to_leader(&cluster, &topic).await;
    for timestamp in [0, MAX_TIMESTAMP] {
        assert_eq!(list(&mut kafka, 7, name, timestamp).await, (0, -1, -1));
    }
    for timestamps in [
        &[1_000, 3_000, 2_000][..],
        &[500],
        &[5_000, 9_000, 9_000],
        &[9_000, 6_000],
    ] {
        produce_at(&mut kafka, &topic, timestamps).await;
    }
    for v in versions(Api::ListOffsets) {
        let since = |first, found| {
            if v >= first {
                found
            } else {
                (UNSUPPORTED_VERSION, -1, -1)
            }
        };
        for (timestamp, expected) in [
            (0, (0, 1_000, 0)),
            (1_000, (0, 1_000, 0)),
            (2_000, (0, 3_000, 1)),
            (3_001, (0, 5_000, 4)),
            (6_000, (0, 9_000, 5)),
            (9_001, (0, -1, -1)),
            (i64::MAX, (0, -1, -1)),
            (LATEST, (0, -1, 9)),
            (EARLIEST, (0, -1, 0)),
            (MAX_TIMESTAMP, since(7, (0, 9_000, 5))),
            (-4, since(8, (0, -1, 0))),
            (-5, since(9, (0, -1, -1))),
            (-99, (UNSUPPORTED_VERSION, -1, -1)),
        ] {
            assert_eq!(
                list(&mut kafka, v, name, timestamp).await,
                expected,
                "{timestamp} in version {v}"
            );
        }
    }
    let offset = i64::try_from(topic.publish(1, "over HTTP").await).unwrap();
    let appended_ms = kafka.records(name, 0, offset).await.unwrap()[0]
        .record
        .timestamp_ms;
    for timestamp in [9_001, MAX_TIMESTAMP] {
        assert_eq!(
            list(&mut kafka, 7, name, timestamp).await,
            (0, appended_ms, offset)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_external_port_asks_the_leader_and_fences_no_epoch() {
    let _alone = alone().await;
    let (cluster, topic, address) = with_external_port().await;
    produce_at(
        &mut to_leader(&cluster, &topic).await,
        &topic,
        &[1_000, 3_000, 2_000],
    )
    .await;
    let mut kafka = Connection::open(address).await.unwrap();
    for timestamp in [1_001, MAX_TIMESTAMP] {
        assert_eq!(
            list_in_epoch(&mut kafka, 7, &topic.name, (0, timestamp)).await,
            (0, 3_000, 1, -1)
        );
    }
    let (.., epoch) = list_in_epoch(
        &mut to_leader(&cluster, &topic).await,
        7,
        &topic.name,
        (-1, LATEST),
    )
    .await;
    for (asked, expected) in [
        (0, (0, 0, 0)),
        (epoch, (0, epoch, 3)),
        (epoch + 1, (0, epoch, 3)),
    ] {
        assert_eq!(
            epoch_end(&mut kafka, 4, &topic.name, (0, asked)).await,
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_fenced_by_leader_epochs_and_offsets_have_those_of_their_records() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "epochs", "rf=3").await;
    let name = topic.name.as_str();
    let mut kafka = to_leader(&cluster, &topic).await;
    produce_at(&mut kafka, &topic, &[1_000, 2_000]).await;
    let (.., old) = list_in_epoch(&mut kafka, 7, name, (-1, LATEST)).await;
    topic.wait_isr(1, &[1, 2, 3]).await;
    let successor = cluster.others(topic.leader().await)[0];
    let elect = format!(
        "{}/admin/topics/{name}/elect?broker_id={successor}",
        cluster.url(successor)
    );
    Http::new().post(&elect).await.unwrap().expect(200);
    let mut kafka = to_leader(&cluster, &topic).await;
    let (.., new) = list_in_epoch(&mut kafka, 7, name, (-1, LATEST)).await;
    assert!(new > old);

    for (asked, expected) in [
        ((new, EARLIEST), (0, -1, 0, old)),
        ((new, 1_500), (0, 2_000, 1, old)),
        ((new, LATEST), (0, -1, 2, new)),
        ((old, LATEST), (FENCED_LEADER_EPOCH, -1, -1, -1)),
        ((new + 1, LATEST), (UNKNOWN_LEADER_EPOCH, -1, -1, -1)),
    ] {
        assert_eq!(
            list_in_epoch(&mut kafka, 4, name, asked).await,
            expected,
            "{asked:?}"
        );
    }
    for v in versions(Api::OffsetForLeaderEpoch) {
        for (asked, expected) in [
            ((new, old), (0, old, 2)),
            ((-1, new), (0, new, 2)),
            ((new, new + 1), (0, -1, -1)),
            ((new, -1), (0, -1, -1)),
            ((old, old), (FENCED_LEADER_EPOCH, -1, -1)),
            ((new + 1, old), (UNKNOWN_LEADER_EPOCH, -1, -1)),
        ] {
            assert_eq!(
                epoch_end(&mut kafka, v, name, asked).await,
                expected,
                "{asked:?} in version {v}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_reports_no_end_until_it_knows_what_is_committed() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let topic = Topic::create(&cluster, 1, "unsettled", "rf=3&min_isr=3&wait=ready").await;
    let name = topic.name.as_str();
    let mut kafka = to_leader(&cluster, &topic).await;
    let leader = topic.leader().await;
    let [stopped, successor] = cluster.others(leader)[..] else {
        panic!("there are three brokers")
    };
    // Pause a follower and write a record. The topic's `min_isr` is 3, so the follower cannot be
    // removed from the ISR, and the record stays above the high watermark. The next leader will
    // have the record, but cannot know whether it was committed.
    cluster.sigstop(stopped);
    kafka
        .send_produce(name, 0, 0, &encode(&[Record::of("1")], None))
        .await
        .unwrap();
    eventually(
        "the successor has the record and is elected",
        WAIT_MAX,
        async || {
            let replicas = topic.replicas(successor).await?;
            ensure!(replicas["partitions"][0]["log_end"] == 1, "{replicas}");
            let url = format!(
                "{}/admin/topics/{name}/elect?broker_id={successor}",
                cluster.url(successor)
            );
            let response = Http::new().post(&url).await?;
            ensure!(response.status == 200, "{response}");
            Ok(())
        },
    )
    .await;

    let mut kafka = eventually("the broker leads in a new epoch", WAIT_MAX, async || {
        let mut kafka = Connection::open(cluster.place(successor).kafka).await?;
        let (code, ..) = list(&mut kafka, 7, name, EARLIEST).await;
        ensure!(code == 0, "error code {code}");
        Ok(kafka)
    })
    .await;
    for timestamp in [LATEST, MAX_TIMESTAMP, 0] {
        assert_eq!(
            list(&mut kafka, 7, name, timestamp).await,
            (OFFSET_NOT_AVAILABLE, -1, -1)
        );
    }
    assert_eq!(
        list(&mut kafka, 4, name, LATEST).await,
        (LEADER_NOT_AVAILABLE, -1, -1)
    );
    cluster.sigcont(stopped);
    assert_eq!(
        list(&mut to_leader(&cluster, &topic).await, 7, name, LATEST).await,
        (0, -1, 1)
    );
}
