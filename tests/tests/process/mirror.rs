//! `pubsub mirror` between two clusters.

mod access;
mod backups;
mod copying;
mod export;
mod flags;
mod keys;
mod large_queues;
mod partial_faults;
mod promotion;
mod promotion_kills;
mod redrives;
mod retention;
mod rollbacks;
mod schemas;
mod selectors;
mod stale;
mod stalls;
mod streams;
mod tombstones;

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};

const WAIT_MAX: Duration = Duration::from_secs(40);

fn one_broker() -> Settings {
    Settings {
        brokers: 1,
        voters: vec![1],
        kafka: true,
        ..Settings::default()
    }
}

/// Starts a source and a target.
async fn clusters(settings: fn() -> Settings) -> (Cluster, Cluster) {
    tokio::join!(Cluster::ready(settings()), Cluster::ready(settings()))
}

fn command(source: &Cluster, target: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary("pubsub"));
    command
        .arg("mirror")
        .args(arguments)
        .env("PUBSUB_SOURCE", source.urls().join(","))
        .env("PUBSUB_BROKERS", target.urls().join(","))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

fn run_command(source: &Cluster, target: &Cluster, topics: &str) -> Command {
    let arguments = ["run", "--topic", topics, "--snapshot-interval", "200ms"];
    command(source, target, &arguments)
}

fn start_worker(source: &Cluster, target: &Cluster, topics: &str) -> Child {
    run_command(source, target, topics).spawn().unwrap()
}

fn signal(child: &Child, signal: Signal) {
    let pid = Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();
    kill_process(pid, signal).unwrap();
}

async fn output(command: &mut Command) -> Output {
    let output = tokio::time::timeout(Duration::from_secs(90), command.output()).await;
    output.expect("the command ends").unwrap()
}

/// Runs a command that must succeed, and returns its JSON, if it printed any.
async fn done(command: &mut Command) -> Value {
    let output = output(command).await;
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

async fn promote(source: &Cluster, target: &Cluster) -> Value {
    done(&mut command(source, target, &["promote", "-o", "json"])).await
}

async fn request(cluster: &Cluster, operation: &str, body: Value) -> anyhow::Result<Answer> {
    let (method, path) = operation.split_once(' ').unwrap();
    let content = match body {
        Value::Null => Content::default(),
        body => Content::json(body.to_string()),
    };
    let url = format!("{}{path}", cluster.url(1));
    Http::new().send(method, &url, content).await
}

async fn try_call(cluster: &Cluster, operation: &str, body: Value) -> anyhow::Result<Value> {
    let answer = request(cluster, operation, body).await?;
    ensure!(answer.status < 300, "{answer}");
    Ok(answer.json())
}

async fn call(cluster: &Cluster, operation: &str, body: Value) -> Value {
    try_call(cluster, operation, body).await.unwrap()
}

async fn get(cluster: &Cluster, path: &str) -> anyhow::Result<Value> {
    try_call(cluster, &format!("GET {path}"), Value::Null).await
}

async fn create(cluster: &Cluster, topic: Value) {
    call(cluster, "POST /admin/topics?wait=ready", topic).await;
}

async fn publish(cluster: &Cluster, topic: &str, values: std::ops::Range<u64>) {
    let records: Vec<_> = values.map(|value| json!({"value": value})).collect();
    let operation = format!("POST /topics/{topic}/publish?partition=0");
    call(cluster, &operation, json!({"records": records})).await;
}

async fn commit(cluster: &Cluster, topic: &str, group: &str, offset: i64) {
    let commit = json!({"topic": topic, "partition": 0, "group_id": group, "offset": offset});
    call(cluster, "POST /commit", commit).await;
}

async fn records(cluster: &Cluster, topic: &str, partition: u32) -> anyhow::Result<Vec<Value>> {
    let mut all = Vec::new();
    let mut from = 0;
    loop {
        let query = format!("partition={partition}&from={from}&max_records=1000");
        let page = get(cluster, &format!("/topics/{topic}/records?{query}")).await?;
        let page = page["records"].as_array().unwrap();
        let Some(last) = page.last() else {
            return Ok(all);
        };
        from = last["offset"].as_u64().unwrap() + 1;
        all.extend_from_slice(page);
    }
}

/// Waits until the field at `pointer` of a response has the expected value.
async fn await_field(cluster: &Cluster, path: &str, pointer: &str, expected: Value) {
    let what = format!("{pointer} of {path} is {expected}");
    eventually(&what, WAIT_MAX, async || {
        let found = get(cluster, path).await?;
        ensure!(found.pointer(pointer) == Some(&expected), "{found}");
        Ok(())
    })
    .await;
}

async fn await_committed(cluster: &Cluster, group: &str, offset: i64) {
    let path = format!("/groups/{group}");
    await_field(cluster, &path, "/partitions/0/committed", json!(offset)).await;
}

async fn await_problem(target: &Cluster, topic: &str, text: &str) {
    eventually("the mirror reports the problem", WAIT_MAX, async || {
        let described = get(target, &format!("/admin/topics/{topic}")).await?;
        let copy = &described["mirror"]["copy"];
        ensure!(
            copy["problem"].to_string().contains(text),
            "{topic}: {copy}"
        );
        Ok(())
    })
    .await;
}

/// Waits until both clusters return the same records, and returns them.
async fn await_copy(source: &Cluster, target: &Cluster, topic: &str, partition: u32) -> Vec<Value> {
    eventually("the records are equal", WAIT_MAX, async || {
        let theirs = records(source, topic, partition).await?;
        let ours = records(target, topic, partition).await?;
        ensure!(theirs == ours, "{theirs:?} and {ours:?}");
        Ok(ours)
    })
    .await
}

async fn assert_read_only(cluster: &Cluster, operation: &str, body: Value) {
    let answer = request(cluster, operation, body).await.unwrap();
    answer.expect_problem(409, "TOPIC_READ_ONLY");
}
