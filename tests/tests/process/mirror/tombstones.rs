//! Tombstones that the source removed before the mirror had them.

use super::{
    WAIT_MAX, await_copy, await_field, await_problem, call, clusters, command, create, done, get,
    one_broker, output, promote, records, start_worker,
};
use anyhow::ensure;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};

/// Returns a source and a target. The source's compacted topic has the key `ann`.
async fn with_key() -> (Cluster, Cluster) {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t", "compact": true})).await;
    put(&source, "ann", json!(1)).await;
    (source, target)
}

async fn put(cluster: &Cluster, key: &str, value: Value) {
    let record = json!({"key": key, "value": value});
    call(cluster, "POST /topics/t/publish", record).await;
}

async fn keep_tombstones(cluster: &Cluster, compact: bool, ms: Option<&str>) {
    let timing = json!({"delete.retention.ms": ms, "max.compaction.lag.ms": ms});
    let settings = json!({"compact": compact, "kafka_settings": timing});
    call(cluster, "PATCH /admin/topics/t", settings).await;
}

/// Deletes the key, lets its tombstone expire, and returns to the default retention.
async fn delete_without_trace(source: &Cluster, stays_compacted: bool) {
    keep_tombstones(source, true, Some("1")).await;
    put(source, "ann", Value::Null).await;
    put(source, "bob", json!(2)).await;
    eventually("the tombstone expires", WAIT_MAX, async || {
        let left = records(source, "t", 0).await?;
        ensure!(left.len() == 1, "{left:?}");
        Ok(())
    })
    .await;
    keep_tombstones(source, stays_compacted, None).await;
}

async fn copy_and_stop(source: &Cluster, target: &Cluster) {
    let mut worker = start_worker(source, target, "t");
    await_copy(source, target, "t", 0).await;
    let has_snapshot = "/mirror/copy/has_snapshot";
    await_field(target, "/admin/topics/t", has_snapshot, json!(true)).await;
    worker.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_learns_of_tombstones_that_expired_before_the_mirror_was_created() {
    for stays_compacted in [true, false] {
        let (source, target) = with_key().await;
        let url = |cluster: &Cluster| format!("{}/topics/t/stream", cluster.url(1));
        let mut stream = EventStream::open(&url(&source), "").await.unwrap();
        let id = stream.next_of("record", WAIT_MAX).await.unwrap().id;
        drop(stream);
        delete_without_trace(&source, stays_compacted).await;

        copy_and_stop(&source, &target).await;
        assert_eq!(promote(&source, &target).await["may_differ"], Value::Null);

        let mut resumed = EventStream::open(&url(&target), &id).await.unwrap();
        resumed.await_gap("compacted", WAIT_MAX).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_that_never_saw_the_short_retention_warns_and_continues() {
    let (source, target) = with_key().await;
    copy_and_stop(&source, &target).await;
    delete_without_trace(&source, true).await;

    assert_eq!(promote(&source, &target).await["may_differ"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_outage_is_no_proof_that_no_tombstone_was_missed() {
    for stays_compacted in [true, false] {
        let (source, target) = with_key().await;
        keep_tombstones(&source, true, Some("1")).await;
        copy_and_stop(&source, &target).await;
        delete_without_trace(&source, stays_compacted).await;

        assert_eq!(promote(&source, &target).await["may_differ"], true);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_warning_outlasts_every_switch_until_the_topic_is_copied_again() {
    let (first, second) = with_key().await;
    copy_and_stop(&first, &second).await;
    delete_without_trace(&first, true).await;

    for (source, target) in [(&first, &second), (&second, &first), (&first, &second)] {
        let arguments = ["promote", "--topic", "t", "-o", "json"];
        let promoted = done(&mut command(source, target, &arguments)).await;
        assert_eq!(promoted["may_differ"], true);
    }

    call(&first, "DELETE /admin/topics/t", Value::Null).await;
    for (source, target) in [(&second, &first), (&first, &second)] {
        let arguments = ["promote", "--topic", "t", "-o", "json"];
        let promoted = done(&mut command(source, target, &arguments)).await;
        assert_eq!(promoted["may_differ"], Value::Null);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_warning_advises_deleting_a_copy_that_cannot_be_replaced() {
    let (first, second) = with_key().await;
    copy_and_stop(&first, &second).await;
    delete_without_trace(&first, true).await;

    let planned = output(&mut command(&first, &second, &["promote"])).await;
    let said = String::from_utf8_lossy(&planned.stderr);
    assert!(said.contains("Keep the source's topic"), "{said}");
    assert!(!said.contains("delete the"), "{said}");

    // Only the new mirror knows that the key was deleted.
    let mut worker = start_worker(&second, &first, "t");
    await_problem(&first, "t", "compare the keys of both first").await;
    worker.kill().await.unwrap();
    let flag = "/mirror/may_differ";
    await_field(&second, "/admin/topics/t", flag, json!(true)).await;

    let forced = output(&mut command(&second, &first, &["promote", "--force"])).await;
    let said = String::from_utf8_lossy(&forced.stderr);
    assert!(said.contains("Keep the source's topic"), "{said}");
    assert!(!said.contains("delete the"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_warns_of_short_lived_tombstones() {
    let (source, target) = with_key().await;
    keep_tombstones(&source, true, Some("2000")).await;
    copy_and_stop(&source, &target).await;

    let forced = output(&mut command(&source, &target, &["promote", "--force"])).await;

    let said = String::from_utf8_lossy(&forced.stderr);
    assert!(said.contains("delete.retention.ms is too short"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_warns_if_no_worker_has_run_for_as_long_as_tombstones_last() {
    let (source, target) = with_key().await;
    keep_tombstones(&source, true, Some("30000")).await;
    copy_and_stop(&source, &target).await;
    eventually("the mirror is behind", WAIT_MAX * 2, async || {
        let copy = &get(&target, "/admin/topics/t").await?["mirror"]["copy"];
        ensure!(copy["snapshot_age_ms"].as_u64() > Some(30_000), "{copy}");
        Ok(())
    })
    .await;

    let forced = output(&mut command(&source, &target, &["promote", "--force"])).await;

    let said = String::from_utf8_lossy(&forced.stderr);
    assert!(said.contains("it may have fallen behind"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_problem_does_not_hide_missed_tombstones_from_a_forced_promotion() {
    let (source, target) = with_key().await;
    copy_and_stop(&source, &target).await;
    delete_without_trace(&source, true).await;
    let _worker = start_worker(&source, &target, "t");
    await_problem(&target, "t", "may keep deleted keys").await;
    call(&source, "DELETE /admin/topics/t", Value::Null).await;
    await_problem(&target, "t", "was deleted").await;

    let forced = output(&mut command(&source, &target, &["promote", "--force"])).await;

    let said = String::from_utf8_lossy(&forced.stderr);
    assert!(said.contains("Do not delete a promoted topic"), "{said}");
    assert!(said.contains("it may keep deleted keys"), "{said}");
}
