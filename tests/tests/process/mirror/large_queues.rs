//! A fair queue with more waiting jobs than one log record or one entry of a backup holds.

use super::{
    WAIT_MAX, await_committed, await_field, call, clusters, commit, create, done, get, one_broker,
    promote, publish, start_worker,
};
use crate::holding::Holding;
use anyhow::ensure;
use pubsub_core::control::VERSIONS;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::items;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::process::Command;

const KEYS: u64 = 21_000;

async fn publish_keys(cluster: &Cluster, keys: impl Iterator<Item = u64>) {
    let records: Vec<_> = keys
        .map(|key| json!({"key": key.to_string(), "value": 1}))
        .collect();
    for some in records.chunks(5_000) {
        let body = json!({"records": some});
        call(cluster, "POST /topics/jobs/publish", body).await;
    }
}

async fn take(cluster: &Cluster, count: u64) -> Vec<Value> {
    let take = json!({"topic": "jobs", "group_id": "workers", "max_records": count.min(1_000)});
    items(&call(cluster, "POST /take", take).await["records"]).to_vec()
}

fn receipts(jobs: &[Value]) -> Vec<&Value> {
    jobs.iter().map(|job| &job["receipt"]).collect()
}

async fn finish(cluster: &Cluster, jobs: &[Value]) {
    let ack = json!({"topic": "jobs", "group_id": "workers", "done": receipts(jobs)});
    call(cluster, "POST /ack", ack).await;
}

async fn postpone(cluster: &Cluster, jobs: &[Value]) {
    let ack = json!({
        "topic": "jobs", "group_id": "workers", "retry": receipts(jobs), "reason": "down",
        "delay_ms": 3_600_000,
    });
    call(cluster, "POST /ack", ack).await;
}

async fn fail(cluster: &Cluster, mut count: u64) {
    while count > 0 {
        let jobs = take(cluster, count).await;
        assert!(!jobs.is_empty(), "{count} jobs are missing");
        count -= jobs.len() as u64;
        postpone(cluster, &jobs).await;
    }
}

/// Checks that every key still waits behind its failed job, and that only a new key runs.
async fn check(cluster: &Cluster, new_key: u64) {
    let settings = &get(cluster, "/groups/workers").await.unwrap()["work"][0];
    let found = ["retries", "fair", "max_attempts"].map(|name| &settings[name]);
    assert_eq!(json!(found), json!([KEYS, true, 0]));

    let path = format!("/groups/workers/jobs/0/{}?topic=jobs", KEYS - 1);
    let last = get(cluster, &path).await.unwrap();
    assert_eq!(
        json!([last["attempts"], last["last_error"]]),
        json!([1, "down"])
    );

    publish_keys(cluster, new_key..=new_key).await;
    let jobs = take(cluster, KEYS).await;
    assert_eq!(jobs.len(), 1);
    finish(cluster, &jobs).await;
}

async fn pubsub(cluster: &Cluster, arguments: &[&str]) -> Value {
    let mut command = Command::new(binary("pubsub"));
    done(
        command
            .args(arguments)
            .env("PUBSUB_BROKERS", cluster.url(1)),
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_jobs_survive_a_kill_a_promotion_and_a_restore() {
    let (source, target) = clusters(one_broker).await;
    create(
        &source,
        json!({"name": "jobs", "partitions": 1, "value_format": "legacy"}),
    )
    .await;
    publish_keys(&source, (0..KEYS).chain(0..KEYS)).await;

    // Nothing but the size of the queue has asked for its feature level so far.
    fail(&source, KEYS).await;
    let settings = json!({"topic": "jobs", "fair": true, "max_attempts": 0});
    call(&source, "PATCH /groups/workers", settings).await;
    source.kill9(1);
    source.start_broker(1);
    source.wait_ready().await;
    check(&source, KEYS).await;

    let _worker = start_worker(&source, &target, "jobs");
    await_field(&target, "/groups/workers", "/work/0/retries", json!(KEYS)).await;
    promote(&source, &target).await;
    check(&target, KEYS + 1).await;

    let dir = tempfile::TempDir::new().unwrap();
    let path = dir.path().to_str().unwrap();
    pubsub(&target, &["backup", path, "-q"]).await;
    let restored = Cluster::ready(one_broker()).await;

    // The first restore is killed before its last part.
    let sent = AtomicU32::new(0);
    let is_last = move |it: &str| it.contains("/import/progress") && sent.fetch_add(1, Relaxed) > 1;
    let proxy = Holding::start(restored.url(1), is_last).await;
    let mut first = Command::new(binary("pubsub"));
    first.args(["restore", path, "--brokers", &proxy.url]);
    let mut first = first.kill_on_drop(true).spawn().unwrap();
    proxy.await_held_after(2, "/import/progress").await;
    first.kill().await.unwrap();
    let groups = get(&restored, "/groups").await.unwrap();
    assert_eq!(groups["groups"], json!([]), "a part of the queue is there");

    pubsub(&restored, &["restore", path, "-q"]).await;
    check(&restored, KEYS + 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_never_has_a_part_of_a_queue_and_does_not_rewrite_an_idle_one() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "jobs", "partitions": 1})).await;
    publish_keys(&source, 0..KEYS).await;
    fail(&source, KEYS).await;
    let _worker = start_worker(&source, &target, "jobs");
    await_field(&target, "/groups/workers", "/work/0/retries", json!(KEYS)).await;

    // Whatever this sees is what a forced promotion would get if the worker died at that moment.
    let queue = async || get(&target, "/groups/workers").await.unwrap();
    publish_keys(&source, KEYS..=KEYS).await;
    fail(&source, 1).await;
    let changed = async {
        loop {
            let retries = queue().await["work"][0]["retries"].as_u64().unwrap();
            assert!(retries >= KEYS, "only {retries} jobs wait");
            if retries > KEYS {
                break;
            }
        }
    };
    tokio::time::timeout(WAIT_MAX, changed).await.unwrap();

    // A committed offset shows that a snapshot was applied.
    create(&source, json!({"name": "jobs.dead"})).await;
    publish(&source, "jobs.dead", 0..3).await;
    let mut written = Vec::new();
    for offset in 0..3 {
        commit(&source, "jobs.dead", "readers", offset).await;
        await_committed(&target, "readers", offset).await;
        written.push(group_records(&target).await);
    }
    // Replacing an offset takes two records.
    assert_eq!(written[2] - written[0], 4, "{written:?}");
}

/// Returns how many records the coordinators have logged.
async fn group_records(cluster: &Cluster) -> u64 {
    let topic = get(cluster, "/admin/topics/__groups").await.unwrap();
    let partitions = items(&topic["partitions"]).iter();
    partitions
        .map(|it| it["high_watermark"].as_u64().unwrap())
        .sum()
}

async fn kill_and_start(cluster: &Cluster, broker: u32) {
    cluster.kill9(broker);
    cluster.start_broker(broker);
    cluster.wait_ready().await;
    await_field(cluster, "/healthz/cluster", "/status", json!("ok")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the program of the last release: make upgrade-test"]
async fn a_large_fair_queue_of_the_last_release_continues_through_a_rolling_upgrade() {
    let dir = tempfile::TempDir::new().unwrap();
    let program = dir.path().join("pubsub");
    symlink(std::env::var("PUBSUB_RELEASED_PROGRAM").unwrap(), &program).unwrap();
    let cluster = Cluster::ready(Settings {
        program: Some(program.clone()),
        ..Settings::default()
    })
    .await;
    create(&cluster, json!({"name": "jobs", "partitions": 1})).await;
    let settings = json!({
        "topic": "jobs", "ack_wait_ms": 3_600_000, "fair": true, "max_attempts": 0,
    });
    call(&cluster, "PATCH /groups/workers", settings).await;
    publish_keys(&cluster, (0..KEYS).chain(0..KEYS)).await;
    let in_flight = take(&cluster, 1).await;
    fail(&cluster, 14_999).await;

    std::fs::remove_file(&program).unwrap();
    symlink(binary("pubsub"), &program).unwrap();
    for broker in [3, 2, 1] {
        fail(&cluster, 1_000).await;
        kill_and_start(&cluster, broker).await;
    }

    eventually(
        "the feature level rises",
        Duration::from_secs(700),
        async || {
            let listing = get(&cluster, "/admin/mirrors").await?;
            ensure!(listing["feature_level"] == VERSIONS.1, "{listing}");
            Ok(())
        },
    )
    .await;
    fail(&cluster, KEYS - 18_000).await;
    postpone(&cluster, &in_flight).await;
    for broker in cluster.ids() {
        kill_and_start(&cluster, broker).await;
    }
    check(&cluster, KEYS).await;

    call(
        &cluster,
        "POST /groups/workers/retry",
        json!({"topic": "jobs"}),
    )
    .await;
    let mut unfinished = BTreeSet::from_iter(0..2 * KEYS);
    while !unfinished.is_empty() {
        let jobs = take(&cluster, KEYS).await;
        assert!(!jobs.is_empty(), "{} jobs are lost", unfinished.len());
        let offsets = || jobs.iter().map(|job| job["offset"].as_u64().unwrap());
        let mut predecessors = offsets().filter_map(|offset| offset.checked_sub(KEYS));
        assert_eq!(predecessors.find(|it| unfinished.contains(it)), None);
        assert!(offsets().all(|offset| unfinished.remove(&offset)));
        finish(&cluster, &jobs).await;
    }
}
