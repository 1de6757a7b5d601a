//! Tests of Kafka's `DeleteRecords` request.

use super::*;
use pubsub_core::record::Batch;
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use pubsub_tests::cluster::topic::records_of;
use pubsub_tests::http::Content;
use pubsub_tests::kafka::batch::{Record, encode};
use serde_json::json;

const OFFSET_OUT_OF_RANGE: i16 = 1;
const POLICY_VIOLATION: i16 = 44;
const HIGH_WATERMARK: i64 = -1;

/// Sends a `DeleteRecords` request for these pairs of partition and offset. Returns the error code
/// and the low watermark (the log start offset) of each partition.
async fn delete(
    connection: &mut Connection,
    topic: &str,
    offsets: &[(i32, i64)],
) -> Vec<(i16, i64)> {
    let write =
        |to: &mut Writer, (index, offset): &(i32, i64)| _ = to.i32(*index).i64(*offset).tags();
    call(
        connection,
        (Api::DeleteRecords, 2),
        |to| one_topic(to, topic, offsets, write).i32(50_000),
        |from| {
            of_partitions(from, |from| {
                from.i64()
                    .and_then(|low_watermark| Ok((from.i16()?, low_watermark)))
            })
        },
    )
    .await
}

/// Reads whole batches from the start of a log through broker `via`, and returns the offsets of the
/// records in those batches.
async fn offsets_in_batches(topic: &Topic, via: u32, path: &str) -> Vec<u64> {
    let content = Content::default().with("accept", BATCH_MEDIA_TYPE);
    let response = Http::new()
        .send("GET", &topic.url(via, path), content)
        .await
        .unwrap();
    assert_eq!(response.status, 200, "{response}");
    let batch = Batch::decode(response.body).unwrap();
    batch
        .dense()
        .unwrap()
        .iter()
        .flat_map(Batch::records)
        .map(|record| record.offset)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_reader_starts_at_an_offset_inside_a_batch_of_either_protocol() {
    let cluster = CLUSTER.get().await;
    for is_kafka in [false, true] {
        let topic = create(&cluster, &[1, 2, 3], "rf=3&value_format=json").await;
        let leader = topic.leader().await;
        let mut at_leader = connect(&cluster, leader).await;
        if is_kafka {
            let records = ["0", "1", "2", "3", "4", "5"].map(Record::of);
            assert_eq!(
                at_leader
                    .produce(&topic.name, 0, &encode(&records, None))
                    .await
                    .unwrap(),
                (0, 0)
            );
        } else {
            topic.publish_many(leader, (0..6).map(Value::from)).await;
        }
        let mut elsewhere = connect(&cluster, cluster.others(leader)[0]).await;
        assert_eq!(
            delete(&mut elsewhere, &topic.name, &[(0, 4)]).await,
            [(0, 4)]
        );

        for via in cluster.ids() {
            assert_eq!(
                topic.replicas(via).await.unwrap()["partitions"][0]["log_start"],
                4
            );
            let page = Http::new()
                .get(&topic.url(via, "records?from=0"))
                .await
                .unwrap()
                .expect(200);
            let values: Vec<_> = records_of(&page)
                .unwrap()
                .into_iter()
                .map(|record| record.value)
                .collect();
            assert_eq!(values, [4, 5]);
            assert_eq!(
                offsets_in_batches(&topic, via, "records?from=0").await,
                [4, 5]
            );
            assert_eq!(
                offsets_in_batches(&topic, via, "export?from=0").await,
                [4, 5]
            );
        }
        assert_eq!(
            at_leader.fetch(&topic.name, 0, 3).await.unwrap().0,
            OFFSET_OUT_OF_RANGE
        );
        let fetched = at_leader.records(&topic.name, 0, 4).await.unwrap();
        assert_eq!(
            fetched
                .iter()
                .map(|fetched| fetched.offset)
                .collect::<Vec<_>>(),
            [4, 5]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_partition_gets_the_result_that_kafka_gives_and_the_request_is_audited() {
    let cluster = CLUSTER.get().await;
    let topic = create(&cluster, &[1, 2, 3], "rf=3").await;
    let mut kafka = connect(&cluster, 2).await;
    topic.publish_many(1, (0..6).map(Value::from)).await;
    let out_of_range = (OFFSET_OUT_OF_RANGE, -1);
    let unknown = (UNKNOWN_TOPIC_OR_PARTITION, -1);
    assert_eq!(
        delete(&mut kafka, &topic.name, &[(1, 0), (0, 3), (-1, 0)]).await,
        [unknown, (0, 3), unknown]
    );
    for (offset, expected) in [
        (1, (0, 3)),
        (7, out_of_range),
        (-2, out_of_range),
        (HIGH_WATERMARK, (0, 6)),
    ] {
        assert_eq!(
            delete(&mut kafka, &topic.name, &[(0, offset)]).await,
            [expected],
            "offset {offset}"
        );
    }
    assert_eq!(topic.publish(1, 6).await, 6);
    for name in ["no-such-topic", "__groups", "not a name"] {
        assert_eq!(
            delete(&mut kafka, name, &[(0, 0)]).await,
            [unknown],
            "{name}"
        );
    }
    for (settings, expected) in [
        ("compact=true", (POLICY_VIOLATION, -1)),
        ("compact=true&retention_ms=3600000", (0, 0)),
    ] {
        let compacted = create(&cluster, &[1, 2, 3], settings).await;
        assert_eq!(
            delete(&mut kafka, &compacted.name, &[(0, 0)]).await,
            [expected],
            "{settings}"
        );
    }
    eventually(
        "the broker that the client reached logs each outcome",
        TIMEOUT,
        async || {
            let log = cluster.whole_log(2);
            let lines = || {
                log.lines()
                    .filter(|line| line.contains("topic.purge") && line.contains(&topic.name))
            };
            let count = |outcome| lines().filter(|line| line.contains(outcome)).count();
            ensure!(
                ["\"ok\"", "OFFSET_OUT_OF_RANGE", "PARTITION_NOT_FOUND"].map(count) == [3, 2, 1],
                "{:?}",
                Vec::from_iter(lines())
            );
            Ok(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_a_replica_delivers_no_deleted_job_from_its_cache() {
    let cluster = CLUSTER.get().await;
    let topic = create(&cluster, &[1, 2, 3], "rf=1&owner_id=1").await;
    topic.publish_many(1, (0..20).map(Value::from)).await;
    let take = async || {
        eventually("a job is delivered", TIMEOUT, async || {
            let body =
                json!({"topic": topic.name, "group_id": topic.name, "max_records": 1, "timeout_ms": 1_000});
            let response = Http::new().post_json(&format!("{}/take", cluster.url(2)), &body).await?;
            response.json()["records"][0]["offset"].as_u64().ok_or_else(|| anyhow::anyhow!("{response}"))
        })
        .await
    };
    assert_eq!(take().await, 0);
    assert_eq!(
        delete(&mut connect(&cluster, 3).await, &topic.name, &[(0, 10)]).await,
        [(0, 10)]
    );
    assert_eq!(take().await, 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_survives_a_crash_of_all_brokers_and_reaches_a_replica_that_was_down() {
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let outside = open_outside_port(&cluster, 2).await;
    let topic = create(&cluster, &[1, 2, 3], "rf=3&owner_id=1").await;
    topic.publish_many(1, (0..6).map(Value::from)).await;
    let mut kafka = Connection::open(outside).await.unwrap();
    // Delete a record while all brokers are up. The first DeleteRecords request raises the
    // cluster's feature level, which is not possible after broker 3 is killed below.
    assert_eq!(delete(&mut kafka, &topic.name, &[(0, 1)]).await, [(0, 1)]);
    cluster.kill9(3);
    topic.wait_isr(2, &[1, 2]).await;
    topic.publish_many(1, (6..12).map(Value::from)).await;
    assert_eq!(delete(&mut kafka, &topic.name, &[(0, 8)]).await, [(0, 8)]);

    cluster.kill9(1);
    cluster.kill9(2);
    // Wipe broker 1, the former leader. Broker 3 was down during the second deletion, so broker 2
    // is now the only broker that knows of that deletion.
    cluster.wipe(1);
    cluster.start_broker(1);
    cluster.start_broker(2);
    cluster.start_broker(3);
    topic.leader_among(&[2, 3]).await;
    for id in [2, 3] {
        eventually(
            "the replica has the remaining records",
            TIMEOUT,
            async || {
                let replica = topic.replicas(id).await?["partitions"][0].clone();
                ensure!(
                    replica["log_start"] == 8 && topic.local(id, 8).await?.0.len() == 4,
                    "{replica}"
                );
                Ok(())
            },
        )
        .await;
    }
}
