//! Tests that a broker with an empty volume does not create a second cluster, even if it is
//! configured as the only voter.

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, READY_DEADLINE, Settings};
use pubsub_tests::http::Http;
use std::sync::Arc;

/// Starts a cluster and publishes one record. Then kills all brokers and wipes the volume of
/// broker 1. Returns the cluster and the topic.
async fn stopped_without_first_volume() -> (Arc<Cluster>, Topic) {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "kept", "replication_factor=3").await;
    topic.wait_isr(1, &[1, 2, 3]).await;
    topic.publish(1, "kept").await;

    cluster.ids().into_iter().for_each(|id| cluster.kill9(id));
    cluster.wipe(1);
    (cluster, topic)
}

/// Starts only broker 1, whose volume is empty, and waits until it logs `reason` as its reason for
/// not creating a new cluster. Then starts the other brokers, and checks that broker 1 rejoins
/// them.
async fn waits_and_rejoins(cluster: &Cluster, topic: &Topic, reason: &str) {
    cluster.start_broker(1);
    eventually("the broker logs why it waits", READY_DEADLINE, async || {
        ensure!(cluster.log(1).contains(reason));
        Ok(())
    })
    .await;
    let ready = Http::new()
        .get(&format!("{}/readyz", cluster.url(1)))
        .await
        .unwrap();
    assert_eq!(ready.status, 503, "{ready}");

    cluster.start_broker(2);
    cluster.start_broker(3);

    topic.wait_isr(1, &[1, 2, 3]).await;
    assert_eq!(topic.equal_log(&[1, 2, 3]).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_sole_voter_waits_for_the_brokers_that_discovery_lists() {
    let (cluster, topic) = stopped_without_first_volume().await;
    cluster.set_environment(1, &[("VOTERS", "1")]);

    waits_and_rejoins(&cluster, &topic, "broker 2 does not respond").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_sole_voter_waits_for_brokers_to_register_with_a_restarted_discovery() {
    let (cluster, topic) = stopped_without_first_volume().await;
    cluster.kill_discovery();
    cluster.start_discovery();
    let url = format!("{}/readyz", cluster.discovery_url());
    eventually("discovery responds", READY_DEADLINE, async || {
        Http::new().get(&url).await
    })
    .await;
    cluster.set_environment(1, &[("VOTERS", "1"), ("PUBSUB_BOOTSTRAP_DELAY", "1h")]);

    waits_and_rejoins(&cluster, &topic, "waiting for other brokers to register").await;
}
