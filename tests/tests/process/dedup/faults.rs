//! Idempotency keys when brokers fail, on encrypted volumes.

use super::*;
use pubsub_core::dedup::KeyHash;
use pubsub_core::ids::TopicId;
use std::sync::Arc;

const STORAGE_KEY: &str = "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=";

/// Returns whether a broker's database files contain the hash of the idempotency key `key` in
/// unencrypted form.
async fn has_plain_hash(cluster: &Cluster, id: u32, topic: &Topic, key: &str) -> bool {
    let url = format!("{}/admin/topics/{}", cluster.url(id), topic.name);
    let topic: TopicId =
        serde_json::from_value(Http::new().get(&url).await.unwrap().expect(200)["id"].take())
            .unwrap();
    let hash = json!(KeyHash::new(topic, None, key))[0]
        .as_u64()
        .unwrap()
        .to_le_bytes();
    let files = ["pubsub.sqlite", "pubsub.sqlite-wal"]
        .map(|name| std::fs::read(cluster.place(id).data.join(name)));
    files
        .iter()
        .flatten()
        .any(|bytes| bytes.windows(hash.len()).any(|found| found == hash))
}

async fn repeat(topic: &Topic, via: u32, key: &str, content: &Content) -> (Value, bool) {
    eventually("the publish is acknowledged", WAIT_MAX, async || {
        let answer = send(topic, via, "", key, content).await;
        ensure!(answer.status == 200, "{answer}");
        Ok(result(answer.json()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_survive_a_killed_leader_a_new_storage_key_and_a_restart_of_all_brokers() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(
        &cluster,
        1,
        "orders",
        "rf=3&dedup_window_ms=3600000&wait=ready",
    )
    .await;
    let content = body(&json!({"value": "first"}));
    let (first, _) = result(send(&topic, 1, "", "first", &content).await.expect(200));
    let leader = topic.leader().await;
    assert!(has_plain_hash(&cluster, leader, &topic, "first").await);

    // Kill the leader while publishes are in flight. Two concurrent senders publish each record,
    // with the same idempotency key.
    let producer = Client::new(&cluster.urls()).unwrap().producer(&topic.name);
    let publishes = (0..16_u32).map(async |sender| {
        for number in (0..10).map(|round| round * 8 + sender / 2) {
            if (sender, number) == (0, 24) {
                cluster.kill9(leader);
            }
            let key = number.to_string().parse().unwrap();
            let record = [NewRecord::json(&number).unwrap()];
            eventually("the publish is acknowledged", WAIT_MAX, async || {
                Ok(producer.publish_once(&key, &record).await?)
            })
            .await;
        }
    });
    join_all(publishes).await;
    assert_eq!(
        repeat(&topic, cluster.others(leader)[0], "first", &content).await,
        (first.clone(), true)
    );

    // Enable encryption for the following broker restarts. The former leader missed some
    // idempotency keys, and must get them from the new leader. All brokers must then be able to
    // read the keys back from their encrypted volumes.
    for id in cluster.ids() {
        cluster.set_environment(id, &[("PUBSUB_STORAGE_KEY", STORAGE_KEY)]);
    }
    cluster.start_broker(leader);
    cluster.wait_ready().await;
    assert_eq!(topic.equal_log(&[1, 2, 3]).await.len(), 81);
    for key in ["first", "79"] {
        assert!(
            !has_plain_hash(&cluster, leader, &topic, key).await,
            "{key}"
        );
    }
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    cluster.wait_ready().await;
    eventually("every broker remembers every key", WAIT_MAX, async || {
        for id in cluster.ids() {
            let metrics = Http::new()
                .get(&format!("{}/metrics", cluster.url(id)))
                .await?
                .text();
            ensure!(metrics.contains("\npubsub_dedup_keys 81\n"), "broker {id}");
        }
        Ok(())
    })
    .await;
    assert_eq!(
        repeat(&topic, leader, "first", &content).await,
        (first, true)
    );
    repeat_completes_a_request_that_failed_in_one_partition(&cluster).await;
}

async fn repeat_completes_a_request_that_failed_in_one_partition(cluster: &Arc<Cluster>) {
    // Require both replicas of each partition to be in sync. Once broker 3 is stopped below, the
    // partitions with a replica on it reject records. The request is then stored only in part.
    let topic = Topic::create(
        cluster,
        1,
        "partial",
        "rf=2&min_isr=2&partitions=6&wait=ready",
    )
    .await;
    let content = body(&json!({"records": numbered(60)}));
    cluster.sigterm(3).await.unwrap();
    eventually("the request is stored in part", WAIT_MAX, async || {
        let answer = send(&topic, 1, "timeout_ms=1000", "a", &content).await;
        assert_ne!(answer.status, 200, "{answer}");
        ensure!(answer.json()["ambiguous"] == true, "{answer}");
        Ok(())
    })
    .await;
    cluster.start_broker(3);
    cluster.wait_ready().await;
    let (completed, _) = repeat(&topic, 2, "a", &content).await;
    assert_eq!(repeat(&topic, 3, "a", &content).await, (completed, true));
    await_records(&topic, 6, 60).await;
}
