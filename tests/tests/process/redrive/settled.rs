//! What becomes of the dead letters that are no longer pending: their retention, and the deletion of
//! their group.

use super::{CLUSTER, Queue, WAIT_MAX, publish};
use anyhow::ensure;
use pubsub_client::wire::redrive::DeadLetterId;
use pubsub_tests::cluster::await_condition::eventually;
use serde_json::{Value, json};

/// Creates a queue whose jobs `0..count` have failed. Each dead letter's offset is its value.
async fn failed(count: u64) -> Queue {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    for value in 0..count {
        publish(&queue.topic, &[json!({"value": value})]).await;
        queue.fail(1).await;
    }
    queue
}

/// Redrives or discards one dead letter.
async fn select(queue: &Queue, action: &str, offset: u64) {
    let letters = [DeadLetterId::new(0, offset)];
    let body = json!({"topic": queue.topic.name, "dead_letters": letters});
    let operation = format!("POST /groups/{}/{action}", queue.group);
    let result = queue.call(&operation, body).await;
    assert_eq!(result["skipped"], json!([]));
}

async fn pending(queue: &Queue) -> Vec<u64> {
    let letters = queue.list(false, 100).await;
    letters.iter().map(|letter| letter.offset).collect()
}

async fn alter(queue: &Queue, suffix: &str, settings: Value) {
    let operation = format!("PATCH /admin/topics/{}{suffix}", queue.topic.name);
    queue.call(&operation, settings).await;
}

/// Waits until the dead-letter topic's log start has reached `start`, and checks that it went no
/// further.
async fn await_start(queue: &Queue, start: u64) {
    let describe = format!("GET /admin/topics/{}.dead?ends=true", queue.topic.name);
    let found = eventually("dead letters are deleted", WAIT_MAX, async || {
        let topic = queue.call(&describe, Value::Null).await;
        let found = topic["partitions"][0]["log_start"].as_u64();
        ensure!(found >= Some(start), "the log starts at {found:?}");
        Ok(found)
    });
    assert_eq!(found.await, Some(start));
}

/// Lets a worker of the group process the first dead letter in the dead-letter topic.
async fn process_first(queue: &Queue) {
    let name = format!("{}.dead", queue.topic.name);
    let letters = Queue::on(&queue.cluster, &name, &queue.group).await;
    letters.report("done", &letters.take(1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_follows_the_retention_of_its_source_once_its_queue_is_done_with_it() {
    let queue = failed(5).await;
    process_first(&queue).await;
    select(&queue, "discard", 1).await;
    select(&queue, "redrive", 2).await;
    select(&queue, "discard", 4).await;

    // The unfinished job is the limit, and then the pending dead letter.
    alter(&queue, "", json!({"retention_ms": 1})).await;
    await_start(&queue, 2).await;
    assert_eq!(queue.drain(1).await, [2]);
    await_start(&queue, 3).await;
    assert_eq!(pending(&queue).await, [3]);

    select(&queue, "discard", 3).await;
    await_start(&queue, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_settled_dead_letter_stays_while_any_setting_keeps_it() {
    let kept = [
        (3_600_000, json!({})),
        (1, json!({"retention_ms": 3_600_000})),
        (1, json!({"retention_groups": ["auditors"]})),
        (1, json!({"follow_source_retention": false})),
    ];
    let discarded = async |(source_ms, own): (u64, Value)| {
        let queue = failed(1).await;
        alter(&queue, ".dead", own).await;
        alter(&queue, "", json!({"retention_ms": source_ms})).await;
        select(&queue, "discard", 0).await;
        queue
    };
    let kept = futures::future::join_all(kept.map(discarded)).await;

    // Two later deletions show that the leaders have had time for the first topics.
    for _ in 0..2 {
        await_start(&discarded((1, json!({}))).await, 1).await;
    }
    for queue in &kept {
        await_start(queue, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_group_has_only_the_dead_letters_that_it_had_not_settled() {
    let queue = failed(5).await;
    process_first(&queue).await;
    select(&queue, "discard", 1).await;
    select(&queue, "redrive", 2).await;
    assert_eq!(queue.drain(1).await, [2]);
    select(&queue, "redrive", 3).await;
    assert_eq!(pending(&queue).await, [4]);

    let group = format!("/groups/{}", queue.group);
    queue.call(&format!("DELETE {group}"), Value::Null).await;
    for method in ["GET", "DELETE"] {
        let operation = format!("{method} {group}");
        let response = queue.send(1, &operation, Value::Null).await.unwrap();
        response.expect_problem(404, "GROUP_NOT_FOUND");
    }

    // A backup has what the group left behind.
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup").display().to_string();
    let topic = &queue.topic.name;
    let (code, output) = queue.cli(&format!("backup {path} --topic {topic}")).await;
    assert_eq!(code, 0, "{output}");

    queue.set(json!({"from": "latest"})).await;
    assert_eq!(pending(&queue).await, [3, 4]);

    for resource in [
        group,
        format!("/admin/topics/{topic}"),
        format!("/admin/topics/{topic}.dead"),
    ] {
        queue.call(&format!("DELETE {resource}"), Value::Null).await;
    }
    let (code, output) = queue.cli(&format!("restore {path}")).await;
    assert_eq!(code, 0, "{output}");

    queue.set(json!({"from": "latest"})).await;
    assert_eq!(queue.redrive().await.0, 2);
    assert_eq!(queue.drain(2).await, [3, 4]);
}
