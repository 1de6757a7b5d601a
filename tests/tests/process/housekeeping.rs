//! Settings that limit what a cluster accumulates: abandoned groups, and per-partition metrics.

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn cluster_with(name: &str, value: &str) -> Arc<Cluster> {
    let environment = vec![(name.to_owned(), value.to_owned())];
    Arc::new(
        Cluster::ready(Settings {
            environment,
            ..Settings::default()
        })
        .await,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_group_expires_and_work_queues_stay() {
    let cluster = cluster_with("PUBSUB_GROUP_EXPIRY", "2s").await;
    let topic = Topic::create(&cluster, 1, "orders", "rf=3").await;
    let http = Http::new();
    let url = |group: &str| format!("{}/groups/{group}", cluster.url(2));
    topic.publish(1, "a").await;
    let settings = Content::json(json!({"topic": topic.name, "max_attempts": 3}).to_string());
    http.send("PATCH", &url("configured"), settings)
        .await
        .unwrap()
        .expect(200);
    let take = json!({"topic": topic.name, "group_id": "unconfigured", "timeout_ms": 10_000});
    let taken = http
        .post_json(&format!("{}/take", cluster.url(3)), &take)
        .await
        .unwrap()
        .expect(200);
    let done = json!({"topic": topic.name, "group_id": "unconfigured", "done": [taken["records"][0]["receipt"]]});
    http.post_json(&format!("{}/ack", cluster.url(3)), &done)
        .await
        .unwrap()
        .expect(200);
    topic
        .commit(1, "abandoned", "gone", 0)
        .await
        .unwrap()
        .expect(200);
    eventually(
        "the group is deleted, and that is logged",
        TIMEOUT,
        async || {
            ensure!(http.get(&url("abandoned")).await?.status == 404);
            let logs: String = cluster
                .ids()
                .into_iter()
                .map(|id| cluster.whole_log(id))
                .collect();
            ensure!(logs.contains(r#"action="group.expire" resource="abandoned""#));
            Ok(())
        },
    )
    .await;
    for queue in ["configured", "unconfigured"] {
        http.get(&url(queue)).await.unwrap().expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_partition_metrics_show_under_replicated_partitions_first() {
    let cluster = cluster_with("PUBSUB_METRICS_MAX_PARTITIONS", "2").await;

    Topic::create(&cluster, 1, "healthy", "rf=1&partitions=12").await;
    let replicated = Topic::create(&cluster, 1, "replicated", "rf=3").await;
    let await_shown = async |topics: [&str; 2]| {
        eventually("two partitions are shown", TIMEOUT, async || {
            let text = Http::new()
                .get(&format!("{}/metrics", cluster.url(1)))
                .await?
                .text();
            let mut shown: Vec<_> = text
                .lines()
                .filter_map(|line| line.strip_prefix("pubsub_log_end{topic=\""))
                .collect();
            shown.sort_unstable();
            ensure!(shown.len() == 2, "{shown:?}");
            ensure!(
                shown
                    .iter()
                    .zip(topics)
                    .all(|(line, topic)| line.starts_with(topic)),
                "{shown:?}"
            );
            Ok(())
        })
        .await;
    };
    await_shown(["healthy", "healthy"]).await;
    cluster.kill9(3);
    await_shown(["__groups", &replicated.name]).await;
}
