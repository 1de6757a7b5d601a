//! Tests in which a bit is flipped in a broker's SQLite write-ahead log. SQLite then discards all
//! commits after that position, without reporting an error.

use super::{TIMEOUT, elect};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use std::sync::Arc;

/// Publishes 20 records, kills the brokers, and corrupts the 11th record on broker 3.
async fn crash_and_corrupt(cluster: &Cluster, topic: &Topic, running: &[u32]) {
    for number in 0..20 {
        topic.publish(3, format!("record-{number:02}")).await;
    }
    running.iter().for_each(|id| cluster.sigstop(*id));
    running.iter().for_each(|id| cluster.kill9(*id));

    let path = cluster.place(3).data.join("pubsub.sqlite-wal");
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes
        .windows(9)
        .position(|window| window == b"record-10")
        .expect("it is in the log");
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

async fn assert_nothing_is_lost(cluster: &Cluster, topic: &Topic) {
    cluster.wait_ready().await;
    assert_eq!(topic.publish(1, "after").await, 20);
    elect(cluster, &topic.name, 3).await;
    assert_eq!(topic.equal_log(&[1, 2, 3]).await.len(), 21);
}

async fn start() -> (Arc<Cluster>, Topic) {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 3, "wal", "rf=3&owner_id=3&wait=ready").await;
    (cluster, topic)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_lost_its_end_is_completed_from_the_other_replicas() {
    let _alone = alone().await;
    let (cluster, topic) = start().await;
    crash_and_corrupt(&cluster, &topic, &[1, 2, 3]).await;

    [3, 2, 1].into_iter().for_each(|id| cluster.restart(id));
    assert_nothing_is_lost(&cluster, &topic).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_waits_for_its_intact_replica_and_health_names_it() {
    let _alone = alone().await;
    let (cluster, topic) = start().await;
    cluster.kill9(1);
    topic.wait_isr(3, &[2, 3]).await;
    crash_and_corrupt(&cluster, &topic, &[2, 3]).await;

    [3, 1].into_iter().for_each(|id| cluster.restart(id));
    eventually("health names broker 2", TIMEOUT, async || {
        let health = Http::new()
            .get(&format!("{}/healthz/cluster", cluster.url(3)))
            .await?
            .json();
        ensure!(
            health["partitions_without_leader"]
                .to_string()
                .contains(&topic.name),
            "{health}"
        );
        ensure!(
            health["warnings"].to_string().contains("wait for broker 2"),
            "{health}"
        );
        Ok(())
    })
    .await;

    cluster.restart(2);
    assert_nothing_is_lost(&cluster, &topic).await;
}
