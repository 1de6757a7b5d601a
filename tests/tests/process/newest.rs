//! An acknowledged record is returned by the next read, through any broker.

use futures::future::join_all;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use serde_json::json;

static CLUSTER: Shared = Shared::new(Settings::default);

/// Publishes through each broker in turn and immediately reads each record through the others.
/// Returns the reads that missed their record.
async fn missed(cluster: &Cluster, topic: &Topic, rounds: u32) -> Vec<String> {
    let mut missed = Vec::new();
    for round in 0..rounds {
        let via = round % 3 + 1;
        let offset = topic.publish(via, round).await;
        for other in cluster.others(via) {
            let poll = format!(
                "{}/poll?topic={}&from_offset={offset}&timeout_ms=0",
                cluster.url(other),
                topic.name
            );
            for url in [poll, topic.url(other, &format!("records?from={offset}"))] {
                let seen = Http::new().get(&url).await.unwrap().expect(200);
                if seen["records"][0]["offset"] != offset {
                    missed.push(format!("{offset} by broker {other}: {seen}"));
                }
            }
        }
    }
    missed
}

/// The test uses four topics concurrently to keep the brokers busy. Followers then learn of commits
/// later, which makes a stale read more likely.
#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledged_record_is_in_the_next_read_through_any_broker() {
    let cluster = CLUSTER.get().await;
    let topics = join_all((0..4).map(|_| Topic::create(&cluster, 1, "newest", "rf=3"))).await;
    let missed = join_all(topics.iter().map(|topic| missed(&cluster, topic, 100)))
        .await
        .concat();
    assert!(
        missed.is_empty(),
        "{} were missed: {}",
        missed.len(),
        missed[0]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_from_latest_or_a_future_time_starts_after_every_acknowledged_record() {
    let cluster = CLUSTER.get().await;
    let check = async |from: &str| {
        let topic = Topic::create(&cluster, 1, "latest", "rf=3").await;
        let leader = topic.leader().await;
        let url = topic.url(cluster.others(leader)[0], &format!("records?from={from}"));
        let http = Http::new();
        for round in 0..20 {
            let offset = topic.publish(leader, round).await;
            let page = http.get(&url).await.unwrap().expect(200);
            assert_eq!(page["records"], json!([]), "from={from}");
            assert_eq!(page["next_offset"], offset + 1, "from={from}");
        }
    };
    // A client's clock may be a little ahead.
    let soon = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(55);
    join_all(["latest", &soon.to_string()].map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_far_in_the_future_is_refused() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "future", "rf=3").await;
    for path in ["records", "stream"] {
        let url = topic.url(1, &format!("{path}?from=2100-01-01T00:00:00Z"));
        let refusal = Http::new().get(&url).await.unwrap().expect(422);
        assert!(refusal.to_string().contains("in the future"), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_from_a_past_time_includes_every_acknowledged_record() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "past", "rf=3").await;
    let leader = topic.leader().await;
    let follower = cluster.others(leader)[0];
    let url = topic.url(follower, "records?from=2000-01-01T00:00:00Z");
    let http = Http::new();
    for round in 0..20 {
        let offset = topic.publish(leader, round).await;
        let page = http.get(&url).await.unwrap().expect(200);
        assert_eq!(page["next_offset"], offset + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_serves_a_read_while_its_leader_is_silent() {
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "silent", "rf=3").await;
    topic.publish(1, "there").await;
    topic.settle().await;
    let leader = topic.leader().await;
    let follower = cluster.others(leader)[0];
    // Pause the leader and the other follower. The remaining follower has no majority, so no new
    // leader can be elected. It must serve the read without any response from a leader.
    cluster
        .others(follower)
        .into_iter()
        .for_each(|id| cluster.sigstop(id));
    let seen = Http::new().get(&topic.url(follower, "records")).await;
    cluster
        .others(follower)
        .into_iter()
        .for_each(|id| cluster.sigcont(id));
    assert_eq!(seen.unwrap().expect(200)["records"][0]["value"], "there");
}
