//! The number of a queue's pending dead letters.

use super::{CLUSTER, Queue, WAIT_MAX};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::unique;
use serde_json::{Value, json};

async fn pending(queue: &Queue) -> Option<u64> {
    let status = queue.admin.group_status(&queue.group).await.unwrap();
    let work = status.work.iter().find(|it| it.topic == queue.topic.name)?;
    work.pending_dead_letters
        .filter(|_| !work.pending_dead_letters_partial)
}

async fn await_pending(queue: &Queue, expected: u64) {
    eventually("the dead letters are counted", WAIT_MAX, async || {
        let found = pending(queue).await;
        ensure!(found == Some(expected), "{found:?}");
        Ok(())
    })
    .await;
    assert_eq!(queue.list(false, 1_000).await.len() as u64, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_count_equals_the_listing_in_a_shared_topic_whatever_settles_a_dead_letter() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let other = Queue::on(&cluster, &queue.topic.name, &unique("other")).await;
    assert_eq!(pending(&queue).await, Some(0));

    let dead = queue.create_dead_letter_topic().await;
    queue.write_letters(&dead, 0..100, 1).await;
    other.write_letters(&dead, 0..7, 1).await;
    dead.publish(1, "no dead letter").await;
    queue.write_letters(&dead, 100..140, 1).await;
    await_pending(&queue, 140).await;
    let (_, described) = queue.cli(&format!("group describe {}", queue.group)).await;
    assert!(described.contains("140 pending dead letter"), "{described}");

    let target = format!("{} --topic {}", queue.group, queue.topic.name);
    queue
        .cli(&format!("group redrive {target} --id 0:50"))
        .await;
    queue
        .cli(&format!("group discard {target} --id 0:51"))
        .await;
    await_pending(&queue, 138).await;
    let workers = Queue::on(&cluster, &dead.name, &queue.group).await;
    workers.report("done", &workers.take(3).await).await;
    await_pending(&queue, 135).await;

    assert_eq!(queue.drain(1).await, [50]);
    let purge = format!("POST /admin/topics/{}/purge", dead.name);
    queue
        .call(&purge, json!({"partition": 0, "before_offset": 102}))
        .await;
    await_pending(&queue, 40).await;
    queue.redrive().await;
    await_pending(&queue, 0).await;
    await_pending(&other, 5).await;

    let labels = format!("group=\"{}\",topic=\"{}\"", other.group, other.topic.name);
    let sample = format!("pubsub_group_pending_dead_letters{{{labels}}} 5\n");
    eventually("the gauge shows the count", WAIT_MAX, async || {
        let mut metrics = String::new();
        for via in cluster.ids() {
            metrics += &queue.send(via, "GET /metrics", Value::Null).await?.text();
        }
        ensure!(metrics.contains(&sample));
        Ok(())
    })
    .await;
}
