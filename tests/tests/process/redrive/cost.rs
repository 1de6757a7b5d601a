//! How much brokers read and log while they dead-letter and redrive many jobs. Each test has its
//! own cluster, because metrics and logs cover a whole broker.

use super::{Queue, WAIT_MAX, publish};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

const BATCH_JOBS: usize = 1_000;
const JOB_BYTES: usize = 3_000;

/// Returns the bytes of stored batches that all brokers have read.
async fn read_bytes(cluster: &Cluster) -> usize {
    let mut total = 0;
    for url in cluster.urls() {
        let metrics = Http::new().get(&format!("{url}/metrics")).await.unwrap();
        let text = metrics.text();
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix("pubsub_store_read_bytes_total "));
        total += value.unwrap().parse::<usize>().unwrap();
    }
    total
}

/// Returns how often `text` occurs in the logs of all brokers.
fn logged(cluster: &Cluster, text: &str) -> usize {
    let count = |id| cluster.whole_log(id).matches(text).count();
    cluster.ids().into_iter().map(count).sum()
}

async fn publish_batch(queue: &Queue) {
    let job = json!({"value": "x".repeat(JOB_BYTES)});
    publish(&queue.topic, &vec![job; BATCH_JOBS]).await;
}

/// Waits until `holds` is true of the queue's description.
async fn await_work(queue: &Queue, what: &str, holds: impl Fn(&Value) -> bool) {
    let operation = format!("GET /groups/{}", queue.group);
    eventually(what, WAIT_MAX, async || {
        let answer = queue.send(1, &operation, Value::Null).await?;
        ensure!(
            answer.status == 200 && holds(&answer.json()["work"][0]),
            "{answer}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fair_queue_does_not_read_a_bulk_import_for_each_job() {
    const TENANTS: usize = 48;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let queue = Queue::create(&cluster, "rf=1&owner_id=1").await;
    let settings = json!({"topic": queue.topic.name, "fair": true});
    let operation = format!("PATCH /groups/{}", queue.group);
    queue
        .send(1, &operation, settings)
        .await
        .unwrap()
        .expect(200);
    for tenant in 0..TENANTS {
        let job = json!({"key": tenant.to_string(), "value": "x".repeat(1_000)});
        publish(&queue.topic, &vec![job; BATCH_JOBS]).await;
    }

    // The first rounds wait for the scan, and fill the cache.
    let work = async |rounds: usize| {
        for _ in 0..rounds {
            queue.report("done", &queue.take(TENANTS).await).await;
        }
    };
    work(10).await;
    let before = read_bytes(&cluster).await;
    work(20).await;
    let per_job = (read_bytes(&cluster).await - before) / (20 * TENANTS);
    assert!(per_job < 100_000, "{per_job} bytes were read for each job");
}

/// Publishes batches of 3 MB, fails their jobs `at_once` at a time, and redrives them.
async fn fail_and_redrive(batches: usize, at_once: usize) {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    // With one replica, no follower reads the log. The worker's broker has no replica.
    let queue = Queue::create(&cluster, "rf=1&owner_id=2").await;
    for _ in 0..batches {
        publish_batch(&queue).await;
    }

    let jobs = batches * BATCH_JOBS;
    for _ in 0..jobs / at_once {
        queue.report("dead", &queue.take(at_once).await).await;
    }
    await_work(&queue, "all are dead-lettered", |work| work["dying"] == 0).await;
    assert_eq!(queue.redrive().await, (jobs as u64, 0, 0));

    // A cache of decoded batches serves single records, which the metric does not count again.
    // Each job can come from there once for its delivery, and once for its dead letter.
    let size = jobs * JOB_BYTES;
    let stored = read_bytes(&cluster).await;
    let read = stored + 2 * size;
    assert!(stored >= size, "only {stored} bytes were counted");
    assert!(read <= 10 * size, "{read} bytes read for {size} of jobs");
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_and_redriving_jobs_reads_at_most_ten_times_their_size() {
    fail_and_redrive(4, 50).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 1 GB: cargo test --workspace --test process a_hundred_thousand_jobs -- --ignored"]
async fn failing_and_redriving_a_hundred_thousand_jobs_reads_at_most_ten_times_their_size() {
    fail_and_redrive(100, 250).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_wait_quietly_for_an_offline_topic_and_then_all_arrive() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let queue = Queue::create(&cluster, "rf=3").await;
    let name = format!("{}.dead", queue.topic.name);
    let create = format!("POST /admin/topics?name={name}&rf=1&owner_id=3&wait=ready");
    queue.call(&create, Value::Null).await;
    publish_batch(&queue).await;
    let jobs = queue.take(BATCH_JOBS).await;

    cluster.kill9(3);
    let cause = format!("partition 0 of topic {name} is offline");
    await_work(&queue, "the cause is shown", |work| {
        work["dead_letter_error"].to_string().contains(&cause)
    })
    .await;
    queue.report("dead", &jobs).await;
    eventually("the cause is logged", WAIT_MAX, async || {
        ensure!(logged(&cluster, &cause) > 0);
        Ok(())
    })
    .await;

    cluster.start_broker(3);
    cluster.wait_ready().await;
    await_work(&queue, "all are dead-lettered", |work| work["dying"] == 0).await;
    let lines = logged(&cluster, "dead-lettered");
    assert!(lines < 50, "{lines} log lines");

    // Each job is retried on its own timer, so the order is not fixed.
    let mut offsets = BTreeSet::new();
    for letter in queue.list(false, 1_000).await {
        let headers: Value = serde_json::from_str(letter.headers.get()).unwrap();
        let offset = headers["dead-letter-offset"].as_str().unwrap();
        offsets.insert(offset.parse::<usize>().unwrap());
    }
    assert!(offsets.into_iter().eq(0..BATCH_JOBS));
}
