//! Clusters that gain voters, have five voters, or drain a broker that has no vote.

use anyhow::ensure;
use pubsub_client::Client;
use pubsub_core::ids::BrokerId;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(90);

/// Waits until broker `via` reports a health that satisfies `wanted`, and returns it.
async fn health(cluster: &Cluster, via: u32, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let url = format!("{}/healthz/cluster", cluster.url(via));
    eventually(what, DEADLINE, async || {
        let answer = Http::new().get(&url).await?;
        ensure!(answer.status == 200 && wanted(&answer.json()), "{answer}");
        Ok(answer.json())
    })
    .await
}

async fn one_broker_with_a_topic() -> (Arc<Cluster>, Topic) {
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        ..Settings::default()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    let topic = Topic::create(&cluster, 1, "grown", "rf=1").await;
    (cluster, topic)
}

/// Adds brokers 2 and 3 and lists them as voters, as a Helm upgrade does. Broker 1 keeps running.
/// Returns the health that announces the new voters.
async fn grow_to_three(cluster: &Cluster) -> Value {
    cluster.kill_discovery();
    cluster.start_discovery_with_voters(&[1, 2, 3]);
    cluster.add_broker(2);
    cluster.add_broker(3);
    health(cluster, 1, "the new voters are announced", |health| {
        health["brokers_without_vote"] == json!([2, 3])
    })
    .await
}

async fn publish_delayed(topic: &Topic, delay_ms: u32, value: &str) {
    let content = Content::json(json!({"value": value}).to_string());
    let query = format!("?delay_ms={delay_ms}");
    topic.post(1, &query, content).await.unwrap().expect(202);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grown_cluster_reports_its_missing_voters_and_its_topics_with_one_replica() {
    let (cluster, topic) = one_broker_with_a_topic().await;

    let health = grow_to_three(&cluster).await;

    assert_eq!(health["status"], "degraded", "{health}");
    assert_eq!(health["topics_with_one_replica"], json!([topic.name]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a new voter waits 30 s for its vote: make suite SUITE=growth"]
async fn a_grown_cluster_survives_the_loss_of_its_first_broker() {
    // Use both internal topics while they have one replica.
    let (cluster, topic) = one_broker_with_a_topic().await;
    topic.publish(1, "finished").await;
    topic.publish(1, "next").await;
    let member = "group_id=readers&consumer_id=one";
    topic.poll(1, member).await.unwrap().expect(200);
    let committed = topic.commit(1, "readers", "one", 0).await;
    committed.unwrap().expect(200);
    publish_delayed(&topic, 1_000, "delayed before").await;

    grow_to_three(&cluster).await;
    let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
    let three = Content::json(json!({"replication_factor": 3}).to_string());
    let altered = Http::new().send("PATCH", &url, three).await;
    altered.unwrap().expect(200);
    topic.wait_isr(1, &[1, 2, 3]).await;
    health(&cluster, 1, "all brokers vote and are in sync", |health| {
        health["status"] == "ok"
            && health["warnings"] == json!([])
            && health["topics_with_one_replica"] == json!([])
    })
    .await;

    publish_delayed(&topic, 5_000, "delayed after").await;
    cluster.kill9(1);

    cluster.controller_among(&[2, 3]).await;
    eventually("the delayed records arrive", DEADLINE, async || {
        let (records, _) = topic.local(2, 0).await?;
        let has = |value: &str| records.iter().any(|record| record.value == value);
        ensure!(has("delayed before") && has("delayed after"), "{records:?}");
        Ok(())
    })
    .await;
    let polled = eventually("the group continues", DEADLINE, async || {
        let answer = topic.poll(2, member).await?;
        ensure!(answer.status == 200, "{answer}");
        ensure!(answer.json()["records"][0].is_object(), "{answer}");
        Ok(answer.json())
    })
    .await;
    assert_eq!(polled["records"][0]["offset"], 1, "{polled}");
    Topic::create(&cluster, 2, "later", "rf=2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn five_voters_elect_a_controller_after_the_loss_of_two() {
    let settings = Settings {
        brokers: 5,
        voters: vec![1, 2, 3, 4, 5],
        ..Settings::default()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    let (controller, _) = cluster.controller().await;
    let mut survivors = cluster.others(controller);

    cluster.kill9(controller);
    cluster.kill9(survivors.remove(0));

    let (via, _) = cluster.controller_among(&survivors).await;
    health(&cluster, via, "both brokers count as down", |health| {
        health["brokers_down"].as_array().map(Vec::len) == Some(2)
    })
    .await;
    let topic = Topic::create(&cluster, via, "later", "rf=3").await;
    assert_eq!(topic.publish(via, "accepted").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_voter_is_reported_and_a_drained_broker_holds_no_replicas() {
    let settings = Settings {
        voters: vec![1],
        ..Settings::default()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    health(&cluster, 2, "health warns of the only voter", |health| {
        health["status"] == "ok" && health["warnings"].to_string().contains("only 1 voter")
    })
    .await;

    let topic = Topic::create(&cluster, 2, "moved", "rf=1&owner_id=2").await;
    topic.publish(2, "kept").await;
    let url = format!("{}/metrics", cluster.url(2));
    let metrics = async || Http::new().get(&url).await.unwrap().text();
    let none = "\npubsub_partitions_held 0\n";
    assert!(!metrics().await.contains(none));

    let admin = Client::new(&cluster.urls()).unwrap().admin();
    admin.drain(BrokerId(2)).await.unwrap();
    eventually("the broker is drained", DEADLINE, async || {
        let answer = Http::new()
            .get(&format!("{}/admin/brokers", cluster.url(2)))
            .await?;
        ensure!(
            answer.json()["brokers"][1]["state"] == "drained",
            "{answer}"
        );
        Ok(())
    })
    .await;

    let metrics = metrics().await;
    assert!(metrics.contains(none), "{metrics}");
    assert!(!metrics.contains("pubsub_log_end{"), "{metrics}");
}
