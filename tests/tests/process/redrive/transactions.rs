//! A backup must not count a job as moved if an open transaction hides the place where it went.

use super::{CLUSTER, Queue, values};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::Value;

/// Shorter than a backup waits.
const TRANSACTION_TIMEOUT_MS: i32 = 15_000;

/// Opens a transaction in partition 0 that only its timeout ends.
async fn abandon_transaction(queue: &Queue, topic: &str) {
    let client = Client::new(queue.cluster.place(1).kafka, None);
    let mut producer = Transactor::new(client, &unique("abandoned"), Version::Two);
    assert_eq!(producer.start(TRANSACTION_TIMEOUT_MS).await.unwrap(), 0);
    let produced = producer.produce(topic, 0, &[Record::of("0")]).await;
    assert_eq!(produced.unwrap().0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_a_dead_letter_that_was_written_behind_an_open_transaction() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let dead = queue.create_dead_letter_topic().await;
    queue.topic.publish(1, 1).await;
    abandon_transaction(&queue, &dead.name).await;
    queue.report("dead", &queue.take(1).await).await;
    eventually("the job is finished", super::WAIT_MAX, async || {
        let describe = format!("GET /groups/{}", queue.group);
        let group = queue.call(&describe, Value::Null).await;
        anyhow::ensure!(group["partitions"][0]["committed"] == 0, "{group}");
        Ok(())
    })
    .await;

    queue.back_up_and_restore().await;
    assert_eq!(queue.redrive().await, (1, 0, 0));
    assert_eq!(values(&queue.take(1).await), [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_any_record_behind_a_transaction_that_ends_in_time() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    queue.create_dead_letter_topic().await;
    abandon_transaction(&queue, &queue.topic.name).await;
    queue.topic.publish(1, 1).await;

    queue.back_up_and_restore().await;
    assert_eq!(values(&queue.records(0).await), [1]);
}
