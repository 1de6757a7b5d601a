//! Backup and restore of work queues.

use super::{call, done, pubsub};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, Settings};
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;
use tempfile::TempDir;

pub(super) async fn single_broker() -> Cluster {
    Cluster::ready(Settings {
        brokers: 1,
        voters: vec![1],
        ..Settings::default()
    })
    .await
}

/// Backs up into a new directory.
pub(super) async fn back_up(cluster: &Cluster) -> TempDir {
    let dir = TempDir::new().unwrap();
    done(&pubsub(cluster, &["backup", dir.path().to_str().unwrap(), "-q"]).await);
    dir
}

async fn take_one(cluster: &Cluster) -> Value {
    let take =
        json!({"topic": "jobs", "group_id": "workers", "max_records": 1, "timeout_ms": 15_000});
    call(cluster, "POST /take", take).await["records"][0].clone()
}

async fn job(cluster: &Cluster, offset: u64) -> Value {
    let lookup = format!("GET /groups/workers/jobs/0/{offset}?topic=jobs");
    call(cluster, &lookup, Value::Null).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_keeps_its_rate_limit_jitter_and_snoozed_and_cancelled_jobs() {
    let (source, target) = tokio::join!(single_broker(), single_broker());
    let topic = json!({"name": "jobs", "partitions": 1, "value_format": "legacy"});
    call(&source, "POST /admin/topics?wait=ready", topic).await;
    for value in 0..3 {
        let record = json!({"value": value});
        call(&source, "POST /topics/jobs/publish", record).await;
    }

    let snoozed = take_one(&source).await;
    let snooze = json!({
        "topic": "jobs", "group_id": "workers",
        "snooze": [snoozed["receipt"]], "snooze_ms": 3_600_000,
    });
    call(&source, "POST /ack", snooze).await;
    let cancel = json!({"topic": "jobs", "jobs": [{"partition": 0, "offset": 1}]});
    call(&source, "POST /groups/workers/cancel", cancel).await;

    let pacing = json!({
        "topic": "jobs", "rate_limit": 6_000, "rate_period_ms": 60_000, "backoff_jitter_percent": 30,
    });
    call(&source, "PATCH /groups/workers", pacing.clone()).await;
    let dir = back_up(&source).await;

    done(&pubsub(&target, &["restore", dir.path().to_str().unwrap(), "-q"]).await);

    let group = call(&target, "GET /groups/workers", Value::Null).await;
    for (name, value) in pacing.as_object().unwrap() {
        assert_eq!(&group["work"][0][name], value, "{name}");
    }
    assert_eq!(take_one(&target).await["offset"], 2);
    let (snoozed, cancelled) = (job(&target, 0).await, job(&target, 1).await);
    assert_eq!(
        json!([snoozed["state"], snoozed["attempts"], cancelled["state"]]),
        json!(["waiting", 0, "finished"])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_selected_topic_brings_its_dead_letters_into_a_topic_with_more_partitions() {
    let (source, target) = tokio::join!(single_broker(), single_broker());
    let topic = |partitions: u32| json!({"name": "jobs", "partitions": partitions});
    call(&source, "POST /admin/topics?wait=ready", topic(1)).await;
    call(
        &source,
        "POST /topics/jobs/publish",
        json!({"value": "fails"}),
    )
    .await;
    let taken = take_one(&source).await;
    let dead = json!({"topic": "jobs", "group_id": "workers", "dead": [taken["receipt"]]});
    call(&source, "POST /ack", dead).await;
    eventually("the job is finished", Duration::from_secs(30), async || {
        ensure!(job(&source, 0).await["state"] == "finished");
        Ok(())
    })
    .await;
    call(
        &source,
        "PATCH /admin/topics/jobs",
        json!({"partitions": 3}),
    )
    .await;

    let dir = source.dir().join("backup");
    let path = dir.to_str().unwrap();
    done(&pubsub(&source, &["backup", path, "--topic", "jobs"]).await);

    // This creates the dead-letter topic with three partitions, as a `Subscription` does.
    call(&target, "POST /admin/topics?wait=ready", topic(3)).await;
    let settings = json!({"topic": "jobs", "dead_letter_retention_ms": 86_400_000});
    call(&target, "PATCH /groups/workers", settings).await;
    done(&pubsub(&target, &["restore", path, "--topic", "jobs"]).await);

    let redrive = call(
        &target,
        "POST /groups/workers/redrive",
        json!({"topic": "jobs"}),
    )
    .await;
    assert_eq!(redrive["redriven"], 1, "{redrive}");
    assert_eq!(take_one(&target).await["value"], "fails");
    for entry in [dir.clone(), dir.join("data")] {
        assert_eq!(entry.metadata().unwrap().mode() & 0o077, 0, "{entry:?}");
    }
}
