//! Tests of records that are published over one protocol (Kafka or HTTP) and read over the other,
//! on real brokers. Acknowledged records must be stored, and stored records must be readable.
//! Copies of records, such as dead letters, must be exact.

mod copies;
mod expansion;
mod large;
mod producing;
mod reading;

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Record, encode};
use serde_json::Value;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

static CLUSTER: Shared = Shared::new(|| Settings {
    kafka: true,
    ..Settings::default()
});

const WAIT_MAX: Duration = Duration::from_secs(90);

/// Connects to the leader of a topic's first partition, once it serves the partition.
async fn to_leader(cluster: &Cluster, topic: &Topic) -> Connection {
    let mut connection = Connection::open(cluster.place(topic.leader().await).kafka)
        .await
        .unwrap();
    let serves = async { while connection.fetch(&topic.name, 0, 0).await.unwrap().0 != 0 {} };
    tokio::time::timeout(WAIT_MAX, serves)
        .await
        .expect("the leader serves its partition");
    connection
}

/// Publishes records as one Kafka batch.
async fn produce(cluster: &Cluster, topic: &Topic, records: &[Record]) {
    let produced = to_leader(cluster, topic)
        .await
        .produce(&topic.name, 0, &encode(records, None))
        .await;
    assert_eq!(produced.unwrap().0, 0);
}

/// Returns all records as Kafka clients see them.
async fn kafka_records(cluster: &Cluster, topic: &Topic) -> Vec<Record> {
    let fetched = to_leader(cluster, topic)
        .await
        .records(&topic.name, 0, 0)
        .await
        .unwrap();
    fetched.into_iter().map(|fetched| fetched.record).collect()
}

/// Reads the first `count` records of a topic over HTTP, and returns them in their JSON form.
async fn json_records(topic: &Topic, via: u32, count: usize) -> Vec<Value> {
    let mut all = Vec::new();
    while all.len() < count {
        let url = topic.url(
            via,
            &format!("records?from={}&max_records=1000&wait_ms=1000", all.len()),
        );
        let page = eventually("a page", WAIT_MAX, async || {
            let answer = Http::new().get(&url).await?;
            assert_ne!(answer.status, 500, "{}", answer.text());
            let records = answer.json()["records"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            ensure!(!records.is_empty(), "{}", answer.text());
            Ok(records)
        });
        all.extend(page.await);
    }
    all
}

/// Runs the CLI, which must succeed, and returns what it printed.
async fn pubsub(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = Command::new(binary("pubsub"));
    command
        .args(arguments)
        .env("PUBSUB_BROKERS", cluster.urls().join(","));
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(WAIT_MAX, output)
        .await
        .expect("the command ends")
        .unwrap();
    assert!(
        output.status.success(),
        "{arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}
