//! Tests how Kafka's `Fetch`, `ListOffsets` and `DeleteRecords` requests behave on logs that
//! contain transactions.

use super::{CLUSTER, Log, WAIT_MAX, offsets, settings};
use anyhow::ensure;
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::{Cluster, ports};
use pubsub_tests::kafka::batch::decode;
use pubsub_tests::kafka::{Connection, skip_to_first_partition};
use std::sync::Arc;

pub(super) const UNCOMMITTED: i8 = 0;
pub(super) const COMMITTED: i8 = 1;
pub(super) const LATEST: i64 = -1;
const MAX_TIMESTAMP: i64 = -3;
/// A fetch wait time, in milliseconds, that is longer than the test client's timeout. A fetch that
/// waits for this whole time therefore fails the test.
const FOREVER_MS: i32 = 600_000;

#[derive(Clone, Copy)]
pub(super) struct Wanted {
    isolation: i8,
    offset: i64,
    bytes_min: i32,
    bytes_max: i32,
    wait_ms: i32,
}

pub(super) const ALL: Wanted = Wanted {
    isolation: COMMITTED,
    offset: 0,
    bytes_min: 1,
    bytes_max: 1 << 20,
    wait_ms: 0,
};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fetched {
    high_watermark: i64,
    last_stable: i64,
    /// The first offset of each aborted transaction.
    pub(super) aborted: Option<Vec<i64>>,
    /// The offsets of all records, including markers.
    pub(super) offsets: Vec<i64>,
}

pub(super) async fn fetch(
    kafka: &mut Connection,
    topic: &str,
    wanted: Wanted,
) -> anyhow::Result<Fetched> {
    let Wanted {
        isolation,
        offset,
        bytes_min,
        bytes_max,
        wait_ms,
    } = wanted;
    let response = kafka.call_any(Api::Fetch, 12, |to| {
        to.i32(-1)
            .i32(wait_ms)
            .i32(bytes_min)
            .i32(1 << 20)
            .i8(isolation)
            .i32(0)
            .i32(-1);
        to.list(&[topic], |to, topic| {
            to.string(topic);
            to.list(&[0], |to, index| {
                _ = to
                    .i32(*index)
                    .i32(-1)
                    .i64(offset)
                    .i32(-1)
                    .i64(-1)
                    .i32(bytes_max)
                    .tags()
            });
            to.tags();
        });
        to.list(&[], |_, (): &()| {}).string("").tags()
    });
    let response = response.await?;
    let mut from = Reader::new(&response, true);
    let _head = (from.i32()?, from.i16()?, from.i32()?);
    // The `i8` reads skip the lengths of the topic and partition lists, which take one byte each.
    let _partition = (from.i8()?, from.string()?, from.i8()?, from.i32()?);
    let code = from.i16()?;
    let high_watermark = from.i64()?;
    let last_stable = from.i64()?;
    let _log_start = from.i64()?;
    ensure!(code == 0, "error code {code}");
    let aborted = from.list(|from| Ok((from.i64()?, from.i64()?, from.tags()?).1))?;
    let _preferred_replica = from.i32()?;
    let (records, _) = decode(Bytes::copy_from_slice(from.bytes()?.unwrap()))?;
    Ok(Fetched {
        high_watermark,
        last_stable,
        aborted,
        offsets: records.iter().map(|at| at.offset).collect(),
    })
}

pub(super) async fn list(
    kafka: &mut Connection,
    topic: &str,
    isolation: i8,
    timestamp: i64,
) -> anyhow::Result<i64> {
    let response = kafka.call_any(Api::ListOffsets, 7, |to| {
        to.i32(-1).i8(isolation).list(&[topic], |to, topic| {
            to.string(topic)
                .list(&[0], |to, index| {
                    _ = to.i32(*index).i32(-1).i64(timestamp).tags()
                })
                .tags();
        });
        to.tags()
    });
    let response = response.await?;
    let mut from = Reader::new(&response, true);
    let _partition = (
        from.i32()?,
        from.i8()?,
        from.string()?,
        from.i8()?,
        from.i32()?,
    );
    let code = from.i16()?;
    let _timestamp = from.i64()?;
    ensure!(code == 0, "error code {code}");
    Ok(from.i64()?)
}

/// Adds two interleaved transactions to a log that [`Log::mixed`] created. Checks what a Kafka
/// consumer sees meanwhile, at both isolation levels.
async fn check_isolation(log: &Log, kafka: &mut Connection) {
    let topic = &log.topic.name;
    let mut first = log.producer().await;
    let mut second = log.producer().await;
    log.write(&mut first, 12..13).await;
    log.write(&mut second, 13..14).await;
    log.write(&mut first, 14..15).await;
    log.finish(&mut second, true, 15).await;
    let fetched = |last_stable, aborted: Option<&[i64]>, offsets: std::ops::Range<i64>| Fetched {
        high_watermark: 16,
        last_stable,
        aborted: aborted.map(<[i64]>::to_vec),
        offsets: offsets.collect(),
    };
    eventually("the replica has the marker", WAIT_MAX, async || {
        let found = fetch(
            &mut Connection::open(kafka.stream.peer_addr()?).await?,
            topic,
            ALL,
        )
        .await?;
        ensure!(found.high_watermark == 16, "{found:?}");
        Ok(())
    })
    .await;
    for (wanted, expected) in [
        (ALL, fetched(12, Some(&[3, 10]), 0..12)),
        (
            Wanted {
                isolation: UNCOMMITTED,
                ..ALL
            },
            fetched(12, None, 0..16),
        ),
        (
            Wanted { offset: 4, ..ALL },
            fetched(12, Some(&[3, 10]), 3..12),
        ),
        (Wanted { offset: 5, ..ALL }, fetched(12, Some(&[10]), 5..12)),
        (
            Wanted {
                bytes_max: 1,
                ..ALL
            },
            fetched(12, Some(&[]), 0..2),
        ),
        (
            Wanted {
                offset: 12,
                wait_ms: 50,
                ..ALL
            },
            fetched(12, Some(&[]), 0..0),
        ),
        (Wanted { offset: 14, ..ALL }, fetched(12, Some(&[]), 0..0)),
    ] {
        assert_eq!(fetch(kafka, topic, wanted).await.unwrap(), expected);
    }
    for (timestamp, committed, uncommitted) in [(LATEST, 12, 16), (1_001, 1, 1)] {
        assert_eq!(
            list(kafka, topic, COMMITTED, timestamp).await.unwrap(),
            committed
        );
        assert_eq!(
            list(kafka, topic, UNCOMMITTED, timestamp).await.unwrap(),
            uncommitted
        );
    }

    // This `read_committed` fetch must wait until the open transaction ends. The transaction's
    // records would satisfy `bytes_min`, but must not count because they are not readable yet.
    let waiting = fetch(
        kafka,
        topic,
        Wanted {
            offset: 11,
            bytes_min: 200,
            wait_ms: FOREVER_MS,
            ..ALL
        },
    );
    let (found, ()) = tokio::join!(waiting, log.finish(&mut first, false, 16));
    assert_eq!(
        found.unwrap(),
        Fetched {
            high_watermark: 17,
            ..fetched(17, Some(&[12]), 11..17)
        }
    );

    log.write(&mut first, 17..18).await;
    let waiting = fetch(
        kafka,
        topic,
        Wanted {
            offset: 17,
            wait_ms: FOREVER_MS,
            ..ALL
        },
    );
    let (found, ()) = tokio::join!(waiting, log.finish(&mut first, true, 18));
    assert_eq!(
        found.unwrap(),
        Fetched {
            high_watermark: 19,
            ..fetched(19, Some(&[]), 17..19)
        }
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_of_committed_records_reads_to_the_last_stable_offset_and_is_told_what_was_aborted()
 {
    let log = Log::mixed(&*CLUSTER.get().await, "rf=3").await;
    check_isolation(&log, &mut log.leader().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_external_port_does_the_same_on_a_follower_and_on_a_broker_without_a_replica() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::start(settings()));
    let address = ports::free();
    cluster.wait_ready().await;
    cluster.set_environment(
        3,
        &[("PUBSUB_KAFKA_OUTSIDE_PORT", &address.port().to_string())],
    );
    assert!(cluster.sigterm(3).await.unwrap().success());
    cluster.start_broker(3);
    cluster.wait_ready().await;
    for replicas in ["rf=1&owner_id=1", "rf=3&owner_id=1"] {
        let log = Log::mixed(&cluster, replicas).await;
        check_isolation(&log, &mut Connection::open(address).await.unwrap()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_by_time_ends_at_the_last_stable_offset() {
    let log = Log::create(&*CLUSTER.get().await, "rf=3").await;
    let mut producer = log.producer().await;
    let mut kafka = log.leader().await;
    let topic = &log.topic.name;
    let plain = pubsub_tests::kafka::batch::encode(&[super::record(0)], None);
    assert_eq!(kafka.produce(topic, 0, &plain).await.unwrap(), (0, 0));
    log.write(&mut producer, 1..3).await;
    for (timestamp, committed, uncommitted) in [(1_002, -1, 2), (MAX_TIMESTAMP, 0, 2)] {
        assert_eq!(
            list(&mut kafka, topic, COMMITTED, timestamp).await.unwrap(),
            committed
        );
        assert_eq!(
            list(&mut kafka, topic, UNCOMMITTED, timestamp)
                .await
                .unwrap(),
            uncommitted
        );
    }
    log.finish(&mut producer, true, 3).await;
    assert_eq!(list(&mut kafka, topic, COMMITTED, 1_002).await.unwrap(), 2);
}

async fn delete_before(kafka: &mut Connection, topic: &str, offset: i64) {
    let request = kafka.call(Api::DeleteRecords, 1, |to| {
        to.i32(1)
            .string(topic)
            .i32(1)
            .i32(0)
            .i64(offset)
            .i32(50_000)
    });
    let response = request.await.unwrap();
    let mut from = Reader::new(&response[4..], false);
    skip_to_first_partition(&mut from).unwrap();
    assert_eq!((from.i64(), from.i16()), (Ok(offset), Ok(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_starts_inside_an_aborted_committed_or_open_batch_keeps_its_outcome() {
    let log = Log::mixed(&*CLUSTER.get().await, "rf=3").await;
    let mut producer = log.producer().await;
    let mut kafka = log.leader().await;
    let topic = &log.topic.name;
    for (start, aborted, left) in [(4, &[3, 10][..], &[6, 7, 8][..]), (8, &[10], &[8])] {
        delete_before(&mut kafka, topic, start).await;
        let found = fetch(
            &mut kafka,
            topic,
            Wanted {
                offset: start,
                ..ALL
            },
        )
        .await
        .unwrap();
        assert_eq!(found.aborted.unwrap(), aborted);
        for via in log.cluster.ids() {
            assert_eq!(log.read(via, 100).await, left);
        }
    }
    log.write(&mut producer, 12..15).await;
    delete_before(&mut kafka, topic, 13).await;
    let found = fetch(&mut kafka, topic, Wanted { offset: 13, ..ALL })
        .await
        .unwrap();
    assert_eq!((found.last_stable, found.offsets), (13, vec![]));
    log.finish(&mut producer, false, 15).await;
    assert_eq!(
        fetch(&mut kafka, topic, Wanted { offset: 13, ..ALL })
            .await
            .unwrap()
            .aborted
            .unwrap(),
        [12]
    );
    log.transact(&mut producer, 16..17, true).await;
    log.await_end(17).await;
    for via in log.cluster.ids() {
        assert_eq!(offsets(&log.page(via, "from=0").await), [16]);
    }
}
