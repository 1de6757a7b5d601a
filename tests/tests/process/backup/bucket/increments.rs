//! Incremental backups: what a second backup uploads, and that it is correct after any change to a
//! partition since the first.

use super::{WAIT_MAX, World, call, delayed, failed, records};
use crate::backup::{pubsub, request};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, Settings};
use serde_json::{Value, json};

/// The stored size in bytes of one record from [`World::publish`], including its batch header.
const RECORD: u64 = 1_092;

#[tokio::test(flavor = "multi_thread")]
async fn only_new_records_are_uploaded_also_after_trimming_and_recreating() {
    let world = World::start().await;
    world
        .create(json!({"name": "orders", "partitions": 2}))
        .await;
    for text in ["a", "b", "c"] {
        world.publish("orders", 2, text).await;
    }
    assert_eq!(world.back_up().await.1, 6 * RECORD);
    assert_eq!(world.back_up().await.1, 0);
    world.publish("orders", 1, "d").await;
    assert_eq!(world.back_up().await.1, RECORD);
    world.assert_restores("orders", 2).await;

    call(
        &world.cluster,
        "PATCH /admin/topics/orders",
        json!({"retention_bytes": 2 * RECORD}),
    )
    .await;
    eventually("old records are deleted", WAIT_MAX, async || {
        let described = call(&world.cluster, "GET /replicas/orders", Value::Null).await;
        ensure!(
            [0, 1].map(|at| described["partitions"][at]["log_start"].clone()) == [2, 1],
            "{described}"
        );
        Ok(())
    })
    .await;
    call(
        &world.cluster,
        "PATCH /admin/topics/orders",
        json!({"retention_bytes": null}),
    )
    .await;
    let warnings = failed(&world.attempt("restore URL").await, 1);
    assert!(
        warnings.contains("partition 0: the records before offset 2 were deleted"),
        "{warnings}"
    );
    assert!(warnings.contains("2 record(s) of the backup"), "{warnings}");
    let saved = world.run("backup URL").await;
    assert_eq!([&saved["uploaded_bytes"], &saved["records"]], [0, 4]);
    world.assert_restores("orders", 2).await;

    call(&world.cluster, "DELETE /admin/topics/orders", Value::Null).await;
    world
        .create(json!({"name": "orders", "partitions": 2}))
        .await;
    for text in ["v", "w", "x", "y", "z"] {
        world.publish("orders", 2, text).await;
    }
    assert_eq!(world.back_up().await.1, 10 * RECORD);
    world.assert_restores("orders", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_whose_tombstone_came_and_went_between_backups_stays_deleted() {
    let world = World::start().await;
    let kafka_settings = json!({"delete.retention.ms": "1", "max.compaction.lag.ms": "1"});
    world
        .create(json!({"name": "prices", "compact": true, "kafka_settings": kafka_settings}))
        .await;
    let publish = async |key: &str, value: Value| {
        call(
            &world.cluster,
            "POST /topics/prices/publish",
            json!({"key": key, "value": value}),
        )
        .await;
    };
    publish("gone", json!(1)).await;
    publish("kept", json!(2)).await;
    world.back_up().await;
    assert_eq!(world.back_up().await.1, 0);
    publish("gone", Value::Null).await;
    publish("last", json!(3)).await;
    eventually(
        "the key and its tombstone are removed",
        WAIT_MAX,
        async || {
            let left = records(&world.cluster, "prices", 0).await;
            ensure!(left.len() == 2, "{left:?}");
            Ok(())
        },
    )
    .await;
    world.back_up().await;
    world.assert_restores("prices", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_an_unclean_election_replaced_are_replaced_in_the_backup() {
    let world = World::with(Cluster::ready(Settings::default())).await;
    let cluster = &world.cluster;
    world
        .create(json!({"name": "orders", "replication_factor": 2, "min_isr": 1, "owner_id": 2}))
        .await;
    let moves = json!({"moves": [{"partition": 0, "replicas": [2, 3]}]});
    call(cluster, "POST /admin/topics/orders/reassign", moves).await;
    let wait_for = async |leader: Option<u32>, isr: Value| {
        eventually("the partition has settled", WAIT_MAX, async || {
            let described = request(cluster, 1, "GET /admin/topics/orders", &Value::Null)
                .await
                .json();
            ensure!(
                described["leader"] == json!(leader) && described["isr"] == isr,
                "{described}"
            );
            Ok(())
        })
        .await;
    };
    wait_for(Some(2), json!([2, 3])).await;
    world.publish("orders", 1, "common").await;
    world.back_up().await;
    cluster.sigterm(3).await.unwrap();
    wait_for(Some(2), json!([2])).await;
    world.publish("orders", 1, "lost").await;
    assert_eq!(world.back_up().await.1, RECORD);
    cluster.kill9(2);
    cluster.restart(3);
    // Wait until the partition has no leader. The unclean election below has no effect on a
    // partition that still has a leader.
    wait_for(None, json!([2])).await;
    let elect = "topic elect orders --partition 0 --broker-id 3 --unclean --yes-lose-records";
    eventually("broker 3 is elected", WAIT_MAX, async || {
        let elected = pubsub(cluster, &elect.split(' ').collect::<Vec<_>>()).await;
        ensure!(elected.status.success(), "{elected:?}");
        Ok(())
    })
    .await;
    wait_for(Some(3), json!([3])).await;
    world.publish("orders", 1, "instead").await;
    world.publish("orders", 1, "more").await;
    assert_eq!(world.back_up().await.1, 2 * RECORD);
    world.assert_restores("orders", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: cargo test -p pubsub-tests --test process backup::bucket -- --ignored"]
async fn more_records_and_delayed_records_than_fit_in_a_chunk_or_in_the_spool_come_back() {
    let world = World::start().await;
    world.create(json!({"name": "large"})).await;
    let publish = async |query: String, index: u64| {
        let value = json!({"value": format!("{index}{}", "x".repeat(1_000_000))});
        call(
            &world.cluster,
            &format!("POST /topics/large/publish{query}"),
            value,
        )
        .await;
    };
    for index in 0..10 {
        publish(String::new(), index).await;
    }
    // Give each delayed record a shorter delay than the previous one, so that the records are due
    // in the reverse of their publish order.
    for index in 0..28 {
        publish(format!("?delay_ms={}", (100 - index) * 3_600_000), index).await;
    }
    world.back_up().await;
    assert_eq!(
        world.objects("data").await.len(),
        2 + 5,
        "records and delayed records, and no spool"
    );
    world.run("restore URL --topic large --as copy").await;
    let mut original = delayed(&world.cluster, "large").await;
    let copy = delayed(&world.cluster, "copy").await;
    original.reverse();
    assert!(
        copy.len() == 28 && copy == original,
        "the delayed records differ"
    );
    let values = async |topic| {
        records(&world.cluster, topic, 0)
            .await
            .into_iter()
            .map(|it| it["value"].clone())
    };
    assert!(
        values("copy").await.eq(values("large").await),
        "the records differ"
    );
}
