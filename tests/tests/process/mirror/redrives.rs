//! What a promoted mirror knows about its source's redrives.

use super::{WAIT_MAX, await_field, call, clusters, command, create, done, get, one_broker};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, Settings};
use serde_json::{Value, json};
use std::ops::Range;
use std::os::unix::fs::symlink;
use tokio::process::Command;

const REDRIVE: &str = "POST /groups/workers/redrive";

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

/// Takes and acknowledges one job, and returns its value.
async fn process(cluster: &Cluster) -> Value {
    let take = json!({"topic": "jobs", "group_id": "workers", "timeout_ms": 1_000});
    let mut job = eventually("a job is delivered", WAIT_MAX, async || {
        let mut taken = call(cluster, "POST /take", take.clone()).await;
        ensure!(taken["records"][0].is_object(), "{taken}");
        Ok(taken["records"][0].take())
    })
    .await;

    let ack = json!({"topic": "jobs", "group_id": "workers", "done": [job["receipt"]]});
    call(cluster, "POST /ack", ack).await;
    job["value"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_redriven_job_runs_once_across_promotions() {
    let (source, target) = clusters(one_broker).await;
    redrive_before_a_duplicate(&source).await;
    assert_eq!(process(&source).await, 0);

    promote_all(&source, &target).await;
    call(&target, REDRIVE, json!({"topic": "jobs"})).await;
    assert_eq!(process(&target).await, 1);
    write_letters(&target, "jobs", 0..4).await;

    promote_all(&target, &source).await;
    call(&source, REDRIVE, json!({"topic": "jobs"})).await;
    assert_eq!(process(&source).await, 2);
    assert_eq!(process(&source).await, 3);
    let total = get(&source, "/groups/workers/lag?topic=jobs").await;
    assert_eq!(total.unwrap()["lag"], 0);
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
    // That release cannot hold unfinished redriven jobs.
    process(&source).await;
    process(&source).await;

    promote_all(&source, &target).await;
    let result = call(&target, REDRIVE, json!({"topic": "jobs"})).await;
    // The second dead letter of job 1 is recognized too.
    assert_eq!(result["already_redriven"], 3, "{result}");
    assert_eq!(result["redriven"], 1, "{result}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the program of the last release: make upgrade-test"]
async fn redrives_can_be_backed_up_through_a_broker_of_the_last_release() {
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

        // Broker 1 is upgraded last, so it has to parse what the other coordinators export.
        let backup = dir.path().join(format!("backup-{broker}"));
        let mut save = Command::new(binary("pubsub"));
        save.env("PUBSUB_BROKERS", cluster.url(1));
        done(save.arg("backup").arg(&backup)).await;
    }

    let listing = get(&cluster, "/groups/workers/dead-letters?topic=jobs").await;
    assert_eq!(
        listing.unwrap()["dead_letters"].as_array().unwrap().len(),
        2
    );
}
