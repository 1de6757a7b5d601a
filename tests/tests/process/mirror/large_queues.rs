//! A fair queue with more waiting jobs than one log record or one entry of a backup holds.

use super::{await_field, call, clusters, create, done, get, one_broker, promote, start_worker};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::http::items;
use serde_json::{Value, json};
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

async fn take(cluster: &Cluster) -> Vec<Value> {
    let take = json!({"topic": "jobs", "group_id": "workers", "max_records": 1_000});
    let taken = call(cluster, "POST /take", take).await;
    let jobs = items(&taken["records"]).iter();
    jobs.map(|job| job["receipt"].clone()).collect()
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
    let done = take(cluster).await;
    assert_eq!(done.len(), 1);
    let ack = json!({"topic": "jobs", "group_id": "workers", "done": done});
    call(cluster, "POST /ack", ack).await;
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
    create(&source, json!({"name": "jobs", "partitions": 1})).await;
    publish_keys(&source, (0..KEYS).chain(0..KEYS)).await;

    // Nothing but the size of the queue has asked for its feature level so far.
    let mut failed = 0;
    while failed < KEYS {
        let retry = take(&source).await;
        failed += retry.len() as u64;
        let ack = json!({
            "topic": "jobs", "group_id": "workers", "retry": retry, "reason": "down",
            "delay_ms": 3_600_000,
        });
        call(&source, "POST /ack", ack).await;
    }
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

    // A client of an earlier release does not ask for the later parts, and could not parse them.
    let mut next = json!(0);
    while !next.is_null() {
        let page = get(&target, &format!("/export/progress?cursor={next}"))
            .await
            .unwrap();
        assert!(
            items(&page["progress"])
                .iter()
                .all(|it| it["part"].is_null())
        );
        next = page["next"].clone();
    }

    let dir = tempfile::TempDir::new().unwrap();
    let path = dir.path().to_str().unwrap();
    let saved = pubsub(&target, &["backup", path, "-q", "-o", "json"]).await;
    assert_eq!(saved["version"], 6);
    let restored = Cluster::ready(one_broker()).await;
    pubsub(&restored, &["restore", path, "-q"]).await;
    check(&restored, KEYS + 2).await;
}
