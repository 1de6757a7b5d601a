//! Each job is redriven exactly once, even when redrives overlap and brokers are killed.

use super::{Queue, WAIT_MAX};
use anyhow::ensure;
use pubsub_client::Client;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::{Cluster, Settings};
use std::sync::Arc;

/// Repeats a redrive request until it succeeds and reports `count` dead letters as redriven or
/// already redriven. An administrator would repeat a failed redrive in the same way.
async fn redrive_until_done(queue: &Queue, count: u64) {
    eventually("a redrive succeeds", WAIT_MAX, async || {
        let result = queue.admin.redrive(&queue.group, &queue.topic.name).await?;
        ensure!(
            result.redriven + result.already_redriven == count,
            "{result:?}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_job_returns_once_despite_concurrent_redrives_and_killed_brokers() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let queue = Queue::create(&cluster, "rf=3&partitions=2").await;
    let dead = queue.create_dead_letter_topic().await;
    queue.write_letters(&dead, 0..2_500, 2).await;
    let through = async |via: u32| {
        let admin = Client::new(&[cluster.url(via)]).unwrap().admin();
        admin
            .redrive(&queue.group, &queue.topic.name)
            .await
            .unwrap()
            .redriven
    };
    let (first, second, third) = tokio::join!(through(1), through(2), through(3));
    assert_eq!(first + second + third, 2_500);
    let held = queue.take(100).await;

    queue.write_letters(&dead, 2_500..8_000, 2).await;
    let kills = async {
        eventually("the redrive has begun", WAIT_MAX, async || {
            ensure!(queue.lag().await > 2_500);
            Ok(())
        })
        .await;
        [1, 2, 3].into_iter().for_each(|id| cluster.kill9(id));
        [1, 2, 3]
            .into_iter()
            .for_each(|id| cluster.start_broker(id));
    };
    tokio::join!(
        redrive_until_done(&queue, 8_000),
        redrive_until_done(&queue, 8_000),
        kills
    );
    cluster.wait_ready().await;

    queue.report("done", &held).await;
    assert!(queue.drain(7_900).await == Vec::from_iter(100..8_000));
}
