//! What a promoted mirror knows about its source's redrives.

use super::{
    WAIT_MAX, await_field, call, clusters, command, create, done, get, one_broker, output, records,
    try_call,
};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use std::ops::Range;
use std::os::unix::fs::symlink;
use tokio::process::Command;

const REDRIVE: &str = "POST /groups/workers/redrive";

/// Creates a queue whose partition 0 is only on broker 3. Its dead letters have the values 0 and 2
/// for that partition, and 1 and 3 for the other.
async fn create_queue(source: &Cluster, topic: &str) {
    let settings = json!({"name": topic, "rf": 1, "partitions": 2, "owner_id": 3});
    create(source, settings).await;
    let queue = json!({"topic": topic, "max_attempts": 1});
    call(source, "PATCH /groups/workers", queue).await;

    // The first redrive raises the feature level, which needs all brokers.
    call(source, REDRIVE, json!({"topic": topic})).await;

    create(source, json!({"name": format!("{topic}.dead"), "rf": 3})).await;
    write_letters(source, topic, 0..4).await;
}

/// Writes a dead letter for each value. The same value is the same failure.
async fn write_letters(cluster: &Cluster, topic: &str, values: Range<u64>) {
    let letter = |value: u64| {
        let headers = json!({
            "dead-letter-group": "workers",
            "dead-letter-topic": topic,
            "dead-letter-partition": (value % 2).to_string(),
            "dead-letter-offset": value.to_string(),
        });
        json!({"value": value, "headers": headers})
    };
    let letters: Vec<Value> = values.map(letter).collect();
    let publish = format!("POST /topics/{topic}.dead/publish?partition=0");
    call(cluster, &publish, json!({"records": letters})).await;
}

/// Redrives the jobs 0 and 1 of a new queue. A second dead letter of job 1 stays, and one of job 2.
async fn redrive_before_a_duplicate(cluster: &Cluster) {
    create(cluster, json!({"name": "jobs", "partitions": 2})).await;
    create(cluster, json!({"name": "jobs.dead"})).await;
    let queue = json!({"topic": "jobs", "max_attempts": 1});
    call(cluster, "PATCH /groups/workers", queue).await;

    write_letters(cluster, "jobs", 0..2).await;
    call(cluster, REDRIVE, json!({"topic": "jobs"})).await;
    write_letters(cluster, "jobs", 1..3).await;
}

async fn promote_all(source: &Cluster, target: &Cluster) {
    done(&mut command(source, target, &["promote", "--topic", "*"])).await;
}

/// Leaves a step open that has published only the jobs of partition 1. Broker 3 must be down.
async fn redrive_half(source: &Cluster, topic: &str) {
    let url = format!("{}/groups/workers/redrive", source.url(1));
    eventually("the online partition has its jobs", WAIT_MAX, async || {
        let body = Content::json(json!({"topic": topic}).to_string());
        let response = Http::new().try_send("POST", &url, body, WAIT_MAX).await?;
        assert_ne!(response.status, 200, "{response}");
        ensure!(records(source, topic, 1).await?.len() == 2, "{response}");
        Ok(())
    })
    .await;
}

/// Freezes a topic without giving the source a chance to complete its redrive.
async fn freeze_at_once(source: &Cluster, topic: &str) {
    for action in ["stop_consumers", "freeze"] {
        let changes = json!({"changes": [{"topic": topic, "action": action}]});
        eventually("the mode is changed", WAIT_MAX, async || {
            let changed = try_call(source, "POST /admin/mirrors", changes.clone()).await?;
            ensure!(changed["results"] == json!([{"Ok": null}]), "{changed}");
            Ok(())
        })
        .await;
    }
}

/// Returns the values in both partitions, sorted.
async fn values(cluster: &Cluster, topic: &str) -> anyhow::Result<Vec<u64>> {
    let mut all = records(cluster, topic, 0).await?;
    all.extend(records(cluster, topic, 1).await?);

    let mut values: Vec<_> = all.iter().filter_map(|it| it["value"].as_u64()).collect();
    values.sort_unstable();
    Ok(values)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_completes_an_interrupted_redrive_or_names_its_queue() {
    let (source, target) = tokio::join!(
        Cluster::ready(Settings::default()),
        Cluster::ready(one_broker())
    );
    create_queue(&source, "jobs").await;
    create_queue(&source, "stuck").await;

    source.kill9(3);
    tokio::join!(
        redrive_half(&source, "jobs"),
        redrive_half(&source, "stuck")
    );
    source.start_broker(3);
    source.wait_ready().await;
    for topic in ["jobs", "stuck"] {
        eventually("both partitions are online", WAIT_MAX, async || {
            let values = values(&source, topic).await?;
            ensure!(values == [1, 3], "{values:?}");
            Ok(())
        })
        .await;
    }
    freeze_at_once(&source, "stuck").await;

    let promoted = output(&mut command(&source, &target, &["promote", "--topic", "*"])).await;
    assert!(promoted.status.success(), "{promoted:?}");
    let log = String::from_utf8_lossy(&promoted.stderr);
    let is_named = |topic: &str| log.contains(&format!("of group workers in topic {topic} "));
    assert!(is_named("stuck") && !is_named("jobs"), "{log}");

    for (topic, redriven, expected) in [
        ("jobs", 0, vec![0, 1, 2, 3]),
        ("stuck", 4, vec![0, 1, 1, 2, 3, 3]),
    ] {
        let result = call(&target, REDRIVE, json!({"topic": topic})).await;
        assert_eq!(result["redriven"], redriven, "{result}");
        assert_eq!(values(&target, topic).await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_that_was_written_twice_is_redriven_once_across_promotions() {
    let (source, target) = clusters(one_broker).await;
    redrive_before_a_duplicate(&source).await;

    promote_all(&source, &target).await;
    call(&target, REDRIVE, json!({"topic": "jobs"})).await;
    assert_eq!(values(&target, "jobs").await.unwrap(), [0, 1, 2]);
    write_letters(&target, "jobs", 0..4).await;

    promote_all(&target, &source).await;
    call(&source, REDRIVE, json!({"topic": "jobs"})).await;
    assert_eq!(values(&source, "jobs").await.unwrap(), [0, 1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the program of the last release: make upgrade-test"]
async fn a_standby_of_the_last_release_gets_the_redriven_offsets() {
    let released = Settings {
        program: Some(std::env::var("PUBSUB_RELEASED_PROGRAM").unwrap().into()),
        ..one_broker()
    };
    let source = Cluster::ready(one_broker().at_first_level());
    let (source, target) = tokio::join!(source, Cluster::ready(released));
    redrive_before_a_duplicate(&source).await;

    promote_all(&source, &target).await;
    let result = call(&target, REDRIVE, json!({"topic": "jobs"})).await;
    assert_eq!(result["already_redriven"], 2, "{result}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the program of the last release: make upgrade-test"]
async fn redrives_leave_backups_readable_for_brokers_of_the_last_release() {
    let released = std::env::var("PUBSUB_RELEASED_PROGRAM").unwrap();
    let dir = tempfile::TempDir::new().unwrap();
    let program = dir.path().join("pubsub");
    symlink(&released, &program).unwrap();
    let cluster = Cluster::ready(Settings {
        program: Some(program.clone()),
        ..Settings::default()
    })
    .await;
    redrive_before_a_duplicate(&cluster).await;

    std::fs::remove_file(&program).unwrap();
    symlink(binary("pubsub"), &program).unwrap();
    for broker in [3, 2, 1] {
        cluster.kill9(broker);
        cluster.start_broker(broker);
        cluster.wait_ready().await;
        await_field(&cluster, "/healthz/cluster", "/status", json!("ok")).await;
        call(&cluster, REDRIVE, json!({"topic": "jobs"})).await;

        // Broker 1 is upgraded last, so it has to parse what the other coordinators export.
        let backup = dir.path().join(format!("backup-{broker}"));
        let mut save = Command::new(binary("pubsub"));
        save.env("PUBSUB_BROKERS", cluster.url(1));
        done(save.arg("backup").arg(&backup)).await;

        let manifest = std::fs::read(backup.join("manifest.json")).unwrap();
        let manifest: Value = serde_json::from_slice(&manifest).unwrap();
        assert!(manifest["version"].as_u64().unwrap() <= 4, "{manifest}");
    }

    let listing = get(&cluster, "/admin/mirrors").await.unwrap();
    assert!(listing["feature_level"].as_u64().unwrap() < 10, "{listing}");
    assert_eq!(values(&cluster, "jobs").await.unwrap(), [0, 1, 2]);
}
