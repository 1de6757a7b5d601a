//! Clusters whose volumes go back in time.

use super::{
    WAIT_MAX, await_committed, await_copy, await_field, await_problem, call, clusters, command,
    commit, create, one_broker, output, promote, publish, records, run_command, signal,
    start_worker,
};
use anyhow::ensure;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use rustix::process::Signal;
use serde_json::json;

async fn while_stopped(cluster: &Cluster, change: fn(&Cluster, u32) -> anyhow::Result<()>) {
    cluster.kill9(1);
    change(cluster, 1).unwrap();
    cluster.start_broker(1);
    cluster.wait_ready().await;
}

async fn transact(cluster: &Cluster, topic: &str, commits: bool) {
    let kafka = cluster.place(1).kafka;
    let mut transactor = Transactor::init(kafka, topic, Version::One).await.unwrap();
    let records = [Record::of("always the same")];
    assert_eq!(transactor.produce(topic, 0, &records).await.unwrap().0, 0);
    assert_eq!(transactor.end(commits).await.unwrap(), 0);
}

/// Publishes a record for each key, and waits until compaction has left `left` records.
async fn compact(cluster: &Cluster, topic: &str, keys: &str, left: usize) {
    let operation = format!("POST /topics/{topic}/publish");
    for key in keys.chars() {
        call(cluster, &operation, json!({"key": key, "value": 1})).await;
    }
    eventually("compaction has run", WAIT_MAX, async || {
        ensure!(records(cluster, topic, 0).await?.len() == left);
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_of_the_source_stops_exactly_the_mirrors_that_differ() {
    let (source, target) = clusters(one_broker).await;
    for name in ["committed", "aborted", "purged"] {
        create(&source, json!({"name": name})).await;
    }
    for name in ["compacted", "superseded", "intact"] {
        create(&source, json!({"name": name, "compact": true})).await;
    }
    publish(&source, "purged", 0..3).await;
    compact(&source, "intact", "a", 1).await;
    while_stopped(&source, Cluster::copy_volume).await;

    transact(&source, "committed", true).await;
    transact(&source, "aborted", true).await;
    compact(&source, "compacted", "a", 1).await;
    compact(&source, "superseded", "a", 1).await;
    call(&source, "POST /admin/topics/purged/purge", json!({})).await;
    let mut worker = start_worker(&source, &target, "*");
    let has_snapshot = "/mirror/copy/has_snapshot";
    await_field(&target, "/admin/topics/intact", has_snapshot, json!(true)).await;
    worker.kill().await.unwrap();

    while_stopped(&source, Cluster::roll_volume_back).await;
    transact(&source, "committed", true).await;
    transact(&source, "aborted", false).await;
    compact(&source, "compacted", "bbc", 2).await;
    compact(&source, "superseded", "bba", 2).await;
    compact(&source, "intact", "abc", 3).await;

    for (topic, timeout, cause) in [
        ("committed", "1m", "offset 0 differs"),
        ("aborted", "1m", "offset 0 differs"),
        ("compacted", "1m", "offset 0 differs"),
        ("superseded", "1m", "offset 0 differs"),
        ("purged", "3s", "the mirror starts at offset 3"),
    ] {
        let arguments = ["promote", "--topic", topic, "--timeout", timeout];
        let refused = output(&mut command(&source, &target, &arguments)).await;
        let text = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && text.contains(cause),
            "{topic}: {text}"
        );
        call(
            &target,
            &format!("DELETE /admin/topics/{topic}"),
            json!(null),
        )
        .await;
    }
    assert_eq!(
        promote(&source, &target).await["topics"][0]["ends"],
        json!([4])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_never_saw_the_shorter_source_notices_its_rollback() {
    for is_kafka in [false, true] {
        let (source, target) = clusters(one_broker).await;
        create(&source, json!({"name": "t"})).await;
        while_stopped(&source, Cluster::copy_volume).await;
        publish(&source, "t", 0..3).await;
        commit(&source, "t", "readers", 2).await;
        let mut run = run_command(&source, &target, "t");
        if is_kafka {
            let kafka = source.place(1).kafka;
            run.env("PUBSUB_SOURCE", format!("kafka://{kafka}"));
        }
        let worker = run.spawn().unwrap();
        await_committed(&target, "readers", 2).await;
        let copied = records(&target, "t", 0).await.unwrap();

        signal(&worker, Signal::STOP);
        while_stopped(&source, Cluster::roll_volume_back).await;
        publish(&source, "t", 100..105).await;
        signal(&worker, Signal::CONT);

        await_problem(&target, "t", "offset 2 differs").await;
        assert_eq!(records(&target, "t", 0).await.unwrap(), copied);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_names_a_difference_below_the_end() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    while_stopped(&source, Cluster::copy_volume).await;
    publish(&source, "t", 0..3).await;
    let _worker = start_worker(&source, &target, "t");
    await_copy(&source, &target, "t", 0).await;
    while_stopped(&source, Cluster::roll_volume_back).await;
    publish(&source, "t", 100..103).await;
    await_problem(&target, "t", "offset 2 differs").await;

    let forced = output(&mut command(&source, &target, &["promote", "--force"])).await;

    let text = String::from_utf8_lossy(&forced.stderr);
    for expected in ["offset 2 differs", "other records at offset 2"] {
        assert!(forced.status.success() && text.contains(expected), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_keeps_the_delayed_records_that_a_rollback_took() {
    let (source, target) = clusters(one_broker).await;
    let delay = async |topic: &str| {
        let operation = format!("POST /topics/{topic}/publish?delay_ms=3600000");
        call(&source, &operation, json!({"value": 1})).await;
    };
    for name in ["intact", "lost"] {
        create(&source, json!({"name": name})).await;
    }
    delay("intact").await;
    while_stopped(&source, Cluster::copy_volume).await;
    delay("lost").await;
    let mut worker = start_worker(&source, &target, "*");
    await_field(&target, "/topics/lost/delayed", "/count", json!(1)).await;

    while_stopped(&source, Cluster::roll_volume_back).await;
    await_problem(&target, "lost", "has lost delayed records").await;
    worker.kill().await.unwrap();

    for (topic, is_promoted) in [("lost", false), ("intact", true)] {
        let result = output(&mut command(
            &source,
            &target,
            &["promote", "--topic", topic],
        ))
        .await;
        assert_eq!(result.status.success(), is_promoted, "{result:?}");
        await_field(
            &target,
            &format!("/topics/{topic}/delayed"),
            "/count",
            json!(1),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_names_the_records_below_the_start_of_a_mirror_with_retention() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t", "retention_ms": 3_600_000})).await;
    while_stopped(&source, Cluster::copy_volume).await;
    publish(&source, "t", 0..3).await;
    call(&source, "POST /admin/topics/t/purge", json!({})).await;
    let mut worker = start_worker(&source, &target, "t");
    let has_snapshot = "/mirror/copy/has_snapshot";
    await_field(&target, "/admin/topics/t", has_snapshot, json!(true)).await;
    worker.kill().await.unwrap();
    while_stopped(&source, Cluster::roll_volume_back).await;
    publish(&source, "t", 100..105).await;

    let promoted = output(&mut command(&source, &target, &["promote"])).await;

    let printed = String::from_utf8_lossy(&promoted.stdout);
    assert!(printed.contains("may differ"), "{printed}");
    let warned = String::from_utf8_lossy(&promoted.stderr);
    assert!(warned.contains("the mirror starts at offset 3"), "{warned}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_keeps_failing_does_not_hold_up_other_topics() {
    let (source, target) = clusters(one_broker).await;
    for name in ["shorter", "other"] {
        create(&source, json!({"name": name})).await;
        publish(&source, name, 0..3).await;
    }
    while_stopped(&source, Cluster::copy_volume).await;
    publish(&source, "shorter", 3..5).await;
    commit(&source, "shorter", "kept", 4).await;
    let mut worker = start_worker(&source, &target, "*");
    await_committed(&target, "kept", 4).await;
    worker.kill().await.unwrap();

    while_stopped(&source, Cluster::roll_volume_back).await;
    commit(&source, "other", "readers", 1).await;
    let _worker = start_worker(&source, &target, "*");

    await_committed(&target, "readers", 1).await;
    await_problem(&target, "shorter", "the source ends at offset 3").await;
    await_committed(&target, "kept", 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_worker_fills_a_rebuilt_standby() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..3).await;
    commit(&source, "t", "readers", 1).await;
    // A restart raises the controller's epoch above that of a new cluster.
    while_stopped(&target, |_, _| Ok(())).await;
    let _worker = start_worker(&source, &target, "t");
    await_committed(&target, "readers", 1).await;

    while_stopped(&target, |cluster, id| {
        cluster.wipe(id);
        Ok(())
    })
    .await;

    assert_eq!(await_copy(&source, &target, "t", 0).await.len(), 3);
    await_committed(&target, "readers", 1).await;
}
