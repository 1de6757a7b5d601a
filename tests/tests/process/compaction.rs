//! Compacted topics on real brokers: readers, groups, and a replica that is recreated.

use anyhow::{Context, ensure};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, SMALL_SEGMENTS, Settings, ids_of};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(30);

/// Publishes one record for each number in the range. The records cycle through three keys, so each
/// record supersedes the record that was published three positions earlier.
async fn publish(topic: &Topic, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let key = ["a", "b", "c"][usize::try_from(number % 3).unwrap()];
        let record = json!({"key": key, "value": number});
        topic
            .post(1 + number % 3, "", Content::json(record.to_string()))
            .await
            .unwrap()
            .expect(200);
    }
}

/// Returns the records in a broker's own replica.
async fn left(topic: &Topic, id: u32) -> anyhow::Result<Vec<(u64, Value)>> {
    let answer = Http::default()
        .get(&topic.url(id, "records?partition=0&from=0&max_records=1000"))
        .await?
        .json();
    ensure!(answer["replica_id"] == id, "{answer}");
    let records = answer["records"].as_array().into_iter().flatten();
    Ok(records
        .map(|at| (at["offset"].as_u64().unwrap(), at["value"].clone()))
        .collect())
}

/// Returns whether `left`, the records that remain in a log, show that the log was compacted. The
/// log must contain every record in `newest`, and only a few others. Some superseded records may
/// remain, because compaction runs again only after the log has doubled in size, and never
/// processes the newest batch.
fn is_compacted(left: &[(u64, Value)], newest: &[(u64, Value)]) -> bool {
    newest.iter().all(|record| left.contains(record)) && left.len() <= 2 * newest.len() + 1
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_record_of_each_key_is_left_on_every_replica_also_on_one_that_is_made_anew() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "compacted", "rf=3&compact=true").await;
    let first = json!({"key": "z", "value": "first"}).to_string();
    topic
        .post(1, "", Content::json(first))
        .await
        .unwrap()
        .expect(200);
    publish(&topic, 1..60).await;
    let newest = [
        (0, json!("first")),
        (57, json!(57)),
        (58, json!(58)),
        (59, json!(59)),
    ];
    for id in [1, 2, 3] {
        eventually("the newest are left", WAIT_MAX, async || {
            let left = left(&topic, id).await?;
            ensure!(is_compacted(&left, &newest), "{left:?} on broker {id}");
            Ok(())
        })
        .await;
    }
    // A committed offset stays valid even if compaction has removed its record. The consumer
    // continues with the next record that still exists.
    topic
        .commit(2, "readers", "one", 9)
        .await
        .unwrap()
        .expect(200);
    let polled = topic
        .poll(2, "group_id=readers&consumer_id=one")
        .await
        .unwrap()
        .expect(200);
    assert!(
        polled["records"][0]["offset"].as_u64() > Some(9),
        "{polled}"
    );
    assert_eq!(polled["next_offset"], json!(60), "{polled}");

    cluster.kill9(3);
    cluster.wipe(3);
    publish(&topic, 60..62).await;
    cluster.start_broker(3);
    topic.wait_isr(1, &[1, 2, 3]).await;
    publish(&topic, 62..90).await;
    let newest = [
        (0, json!("first")),
        (87, json!(87)),
        (88, json!(88)),
        (89, json!(89)),
    ];
    for id in [3, 1, 2] {
        eventually(
            "the newest are left, also on the new replica",
            WAIT_MAX,
            async || {
                let left = left(&topic, id).await?;
                ensure!(is_compacted(&left, &newest), "{left:?} on broker {id}");
                Ok(())
            },
        )
        .await;
    }
    pubsub(&cluster, &["check", &topic.name]);

    let dir = TempDir::new().unwrap();
    let saved = dir.path().join("saved");
    pubsub(&cluster, &["backup", saved.to_str().unwrap()]);
    let other = Arc::new(Cluster::ready(Settings::default()).await);
    pubsub(&other, &["restore", saved.to_str().unwrap()]);
    let restored = Topic::named(&other, &topic.name);
    let left = left(&restored, 1).await.unwrap();
    assert!(
        is_compacted(&left, &newest),
        "with the offsets that they had: {left:?}"
    );
    let polled = restored
        .poll(2, "group_id=readers&consumer_id=one")
        .await
        .unwrap()
        .expect(200);
    assert_eq!(polled["records"][0]["offset"], left[1].0, "{polled}");
}

async fn put(topic: &Topic, key: &str, value: Value) {
    let record = Content::json(json!({"key": key, "value": value}).to_string());
    topic.post(1, "", record).await.unwrap().expect(200);
}

async fn alter(cluster: &Cluster, topic: &Topic, settings: Value) {
    let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
    let content = Content::json(settings.to_string());
    let response = Http::default().send("PATCH", &url, content).await;
    response.unwrap().expect(200);
}

async fn await_offsets(topic: &Topic, id: u32, expected: &[u64]) {
    eventually("the replica has these offsets", WAIT_MAX, async || {
        let left = left(topic, id).await?;
        let offsets = left.iter().map(|(offset, _)| offset);
        ensure!(offsets.eq(expected), "{left:?} on broker {id}");
        Ok(())
    })
    .await;
}

/// Starts brokers that keep a removed replica's log, and that ignore the rule `weakened`, if any.
async fn start(weakened: &str) -> Arc<Cluster> {
    let environment = [
        ("PUBSUB_BALANCE", "off"),
        ("PUBSUB_TEST_WEAKEN", weakened),
        SMALL_SEGMENTS,
    ];
    let settings = Settings {
        kafka: true,
        environment: environment
            .map(|(name, value)| (name.into(), value.into()))
            .into(),
        ..Settings::default()
    };
    Arc::new(Cluster::ready(settings).await)
}

fn replica_url(cluster: &Cluster, topic: &Topic, id: u32) -> String {
    format!(
        "{}/admin/topics/{}/replicas/{id}",
        cluster.url(id),
        topic.name
    )
}

/// Removes a replica while it has a key and an open transaction, and waits until the tombstone and
/// the marker are gone. Returns the topic, which broker 1 leads, and that replica's broker.
async fn with_removed_replica(cluster: &Arc<Cluster>, commits_first: bool) -> (Topic, u32) {
    let record = |key: &str| Record {
        key: Some(key.into()),
        ..Record::of("1")
    };
    let topic = Topic::create(cluster, 1, "returning", "rf=3&compact=true&owner_id=1").await;
    let timing = json!({"delete.retention.ms": "1", "max.compaction.lag.ms": "1"});
    alter(cluster, &topic, json!({"kafka_settings": timing})).await;
    let leader = topic.leader().await;
    let away = cluster.others(leader)[1];
    let address = cluster.place(leader).kafka;
    let mut producer = Transactor::init(address, &topic.name, Version::One)
        .await
        .unwrap();

    put(&topic, "deleted", json!(0)).await;
    let first = producer.produce(&topic.name, 0, &[record("first")]).await;
    assert_eq!(first.unwrap(), (0, 1));
    let replica = replica_url(cluster, &topic, away);
    Http::default().delete(&replica).await.unwrap().expect(200);
    topic.wait_isr(leader, &cluster.others(away)).await;

    put(&topic, "deleted", Value::Null).await;
    assert_eq!(producer.end(commits_first).await.unwrap(), 0);
    let second = producer.produce(&topic.name, 0, &[record("second")]).await;
    assert_eq!(second.unwrap(), (0, 4));
    // The tombstone that follows the marker shows when both are gone.
    assert_eq!(producer.end(!commits_first).await.unwrap(), 0);
    let state = if commits_first {
        "CompleteAbort"
    } else {
        "CompleteCommit"
    };
    producer.await_state(state).await.unwrap();
    put(&topic, "deleted", Value::Null).await;
    put(&topic, "last", json!(7)).await;
    let expected = [if commits_first { 1 } else { 4 }, 7];
    await_offsets(&topic, leader, &expected).await;
    (topic, away)
}

async fn with_returned_replica(cluster: &Arc<Cluster>, commits_first: bool) -> (Topic, u32) {
    let (topic, away) = with_removed_replica(cluster, commits_first).await;
    let replica = replica_url(cluster, &topic, away);
    Http::default().post(&replica).await.unwrap().expect(200);
    topic.wait_isr(1, &[1, 2, 3]).await;
    (topic, away)
}

/// Returns the first offset that a returned replica serves, although its leader is slow to reach it.
async fn first_offset_after_return(cluster: &Arc<Cluster>) -> u64 {
    let (topic, away) = with_removed_replica(cluster, false).await;
    cluster.sigstop(1);
    let replica = replica_url(cluster, &topic, away);
    Http::default().post(&replica).await.unwrap().expect(200);

    let url = topic.url(away, "records?from=0&local=true");
    eventually("the replica serves a record", WAIT_MAX, async || {
        let response = Http::default().get(&url).await?;
        let first = response.json()["records"][0]["offset"].as_u64();
        first.with_context(|| response.to_string())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_replica_serves_no_key_whose_tombstone_is_gone() {
    assert_eq!(first_offset_after_return(&start("").await).await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_read_before_it_starts_over_revives_a_key() {
    assert_eq!(
        first_offset_after_return(&start("OldLogRead").await).await,
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_replica_agrees_about_deletions_and_transactions_that_it_missed() {
    let cluster = start("").await;
    for (commits_first, expected) in [(false, [4, 7]), (true, [1, 7])] {
        let (topic, returned) = with_returned_replica(&cluster, commits_first).await;
        await_offsets(&topic, returned, &expected).await;
        pubsub(&cluster, &["check", &topic.name]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_does_not_start_over_is_found_by_a_check() {
    let cluster = start("AnyLogContinued").await;
    let (topic, returned) = with_returned_replica(&cluster, false).await;

    let checked = output(&cluster, &["check", &topic.name]);
    let names_it =
        String::from_utf8_lossy(&checked.stdout).contains(&format!(": broker {returned} has"));
    assert!(!checked.status.success() && names_it, "{checked:?}");
}

/// Puts back a copy of broker 3's volume that lacks an expired tombstone, after the topic has ceased
/// to be compacted. Returns the offsets that the replica has once it has caught up.
async fn offsets_of_an_old_volume(cluster: &Arc<Cluster>) -> Vec<u64> {
    let topic = Topic::create(cluster, 1, "old", "rf=3&compact=true&owner_id=1").await;
    let timing = json!({"delete.retention.ms": "1", "max.compaction.lag.ms": "1"});
    alter(cluster, &topic, json!({"kafka_settings": timing})).await;
    put(&topic, "deleted", json!(0)).await;
    await_offsets(&topic, 3, &[0]).await;
    cluster.sigterm(3).await.unwrap();
    cluster.copy_volume(3).unwrap();
    cluster.start_broker(3);

    put(&topic, "deleted", Value::Null).await;
    put(&topic, "last", json!(2)).await;
    for id in [1, 2, 3] {
        await_offsets(&topic, id, &[2]).await;
    }
    let settings = json!({"compact": false, "kafka_settings": {"delete.retention.ms": null}});
    alter(cluster, &topic, settings).await;

    cluster.sigterm(3).await.unwrap();
    cluster.roll_volume_back(3).unwrap();
    cluster.start_broker(3);
    eventually("the replica has caught up", WAIT_MAX, async || {
        let left = left(&topic, 3).await?;
        let offsets: Vec<_> = left.iter().map(|(offset, _)| *offset).collect();
        ensure!(offsets.contains(&2), "{left:?}");
        Ok(offsets)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_volume_keeps_no_key_whose_tombstone_expired_under_earlier_settings() {
    assert_eq!(offsets_of_an_old_volume(&start("").await).await, [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn forgetting_the_earlier_settings_revives_a_key() {
    let cluster = start("EarlierExpiryForgotten").await;
    assert_eq!(offsets_of_an_old_volume(&cluster).await, [0, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_has_only_copied_the_compacted_log_reports_the_gap() {
    let cluster = start("").await;
    let topic = Topic::create(&cluster, 1, "copied", "rf=3&compact=true&owner_id=1").await;
    let timing = json!({"delete.retention.ms": "1", "max.compaction.lag.ms": "1"});
    alter(&cluster, &topic, json!({"kafka_settings": timing})).await;
    put(&topic, "deleted", json!(0)).await;
    let url = topic.url(3, "stream");
    let mut stream = EventStream::open(&url, "").await.unwrap();
    let id = stream.next_of("record", WAIT_MAX).await.unwrap().id;
    drop(stream);

    put(&topic, "deleted", Value::Null).await;
    put(&topic, "last", json!(2)).await;
    for id in [1, 2, 3] {
        await_offsets(&topic, id, &[2]).await;
    }
    alter(&cluster, &topic, json!({"compact": false})).await;
    cluster.kill9(3);
    cluster.wipe(3);
    cluster.start_broker(3);
    await_offsets(&topic, 3, &[2]).await;

    let mut resumed = EventStream::open(&url, &id).await.unwrap();
    resumed.await_gap("compacted", WAIT_MAX).await.unwrap();
}

/// Returns a topic from which broker 3 has removed the value at offset 1 and its tombstone.
async fn with_staggered_compaction(cluster: &Arc<Cluster>) -> Topic {
    let topic = Topic::create(cluster, 1, "staggered", "rf=3").await;
    for key in ["a", "a", "b", "c", "d", "e", "f"] {
        put(&topic, key, json!(1)).await;
    }
    let settings = json!({"compact": true, "kafka_settings": {"delete.retention.ms": "1"}});
    alter(cluster, &topic, settings).await;
    for id in [1, 2, 3] {
        await_offsets(&topic, id, &[1, 2, 3, 4, 5, 6]).await;
    }

    // Too little for the logs to be due again. Only the new replica compacts of its own accord.
    put(&topic, "a", Value::Null).await;
    put(&topic, "g", json!(1)).await;
    cluster.kill9(3);
    cluster.wipe(3);
    cluster.start_broker(3);
    await_offsets(&topic, 3, &[2, 3, 4, 5, 6, 8]).await;
    topic
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tombstone_stays_until_every_replica_has_removed_its_value() {
    let topic = with_staggered_compaction(&start("").await).await;
    for id in [1, 2] {
        assert_eq!(left(&topic, id).await.unwrap()[0].0, 2, "on broker {id}");
    }
    for id in [1, 2] {
        await_offsets(&topic, id, &[2, 3, 4, 5, 6, 8]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tombstone_that_goes_before_the_value_is_found() {
    let topic = with_staggered_compaction(&start("TombstonesRemovedAlone").await).await;
    assert_eq!(left(&topic, 1).await.unwrap()[0].0, 1);
}

/// Repairs the log of broker 1, which has removed the value at offset 0, from one that has not.
/// Then lets the tombstone at offset 2 expire.
async fn with_repaired_replica(cluster: &Arc<Cluster>) -> Topic {
    let topic = Topic::create(cluster, 1, "repaired", "rf=2&min_isr=1&owner_id=1").await;
    let replicas = ids_of(&topic.replicas(1).await.unwrap()["partitions"][0]["replicas"]);
    let source = *replicas.iter().find(|id| **id != 1).unwrap();
    let large = format!("intact{}", "x".repeat(100_000));
    let batch = json!({"records": [{"key": "a", "value": 1}, {"key": "b", "value": large}]});
    let response = topic.post(1, "", Content::json(batch.to_string())).await;
    response.unwrap().expect(200);
    put(&topic, "a", Value::Null).await;
    put(&topic, "c", json!(1)).await;

    cluster.sigterm(source).await.unwrap();
    alter(cluster, &topic, json!({"compact": true})).await;
    await_offsets(&topic, 1, &[1, 2, 3]).await;
    let paused = json!({"min.compaction.lag.ms": "3600000"});
    alter(cluster, &topic, json!({"kafka_settings": paused})).await;
    cluster.start_broker(source);
    topic.wait_isr(1, &[1, source]).await;

    cluster.sigterm(1).await.unwrap();
    assert!(crate::damage::overwrite(
        &cluster.place(1).data,
        "intact",
        "broken"
    ));
    cluster.start_broker(1);
    await_offsets(&topic, 1, &[0, 1, 2, 3]).await;

    let timing = json!({"min.compaction.lag.ms": "0", "delete.retention.ms": "1"});
    alter(cluster, &topic, json!({"kafka_settings": timing})).await;
    topic
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_a_repair_brings_back_goes_before_its_tombstone() {
    let topic = with_repaired_replica(&start("").await).await;
    await_offsets(&topic, 1, &[1, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_that_mixes_two_logs_revives_a_key() {
    let topic = with_repaired_replica(&start("RepairMixesLogs").await).await;
    await_offsets(&topic, 1, &[0, 1, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_metric_names_the_broker_that_holds_tombstones_back() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "held", "rf=3").await;
    put(&topic, "a", json!(1)).await;
    put(&topic, "a", Value::Null).await;
    put(&topic, "b", json!(1)).await;
    cluster.sigterm(3).await.unwrap();
    topic.wait_isr(1, &[1, 2]).await;
    let settings = json!({"compact": true, "kafka_settings": {"delete.retention.ms": "1"}});
    alter(&cluster, &topic, settings).await;

    let is_held = async || {
        let url = format!("{}/metrics", cluster.url(1));
        let metrics = Http::default().get(&url).await.unwrap().text();
        metrics.contains(r#"pubsub_compaction_held_replicas{broker="3",cause="out_of_sync"} 1"#)
    };
    eventually("the metric appears", WAIT_MAX, async || {
        ensure!(is_held().await);
        Ok(())
    })
    .await;
    await_offsets(&topic, 1, &[1, 2]).await;

    cluster.start_broker(3);
    await_offsets(&topic, 1, &[2]).await;
    assert!(!is_held().await);
}

fn output(cluster: &Cluster, arguments: &[&str]) -> Output {
    Command::new(binary("pubsub"))
        .args(arguments)
        .env("PUBSUB_BROKERS", cluster.urls().join(","))
        .output()
        .unwrap()
}

fn pubsub(cluster: &Cluster, arguments: &[&str]) {
    let done = output(cluster, arguments);
    assert!(done.status.success(), "{arguments:?}: {done:?}");
}
