//! Streams of the topics that a selector matches.

use super::{CLUSTER, TIMEOUT, add_partition, create, delete, get, poll, publish};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::http::{Content, Http};
use pubsub_tests::sse::EventStream;
use serde_json::json;
use std::collections::BTreeSet;

async fn open(cluster: &Cluster, via: u32, query: &str, last_id: &str) -> EventStream {
    let url = format!("{}/stream?{query}", cluster.url(via));
    EventStream::open(&url, last_id).await.unwrap()
}

/// Returns the next `count` records, sorted, each as the end of its topic's name and its value.
async fn receive(stream: &mut EventStream, count: usize) -> Vec<String> {
    let mut received = Vec::new();
    for _ in 0..count {
        let event = stream.next_of("record", scaled(TIMEOUT)).await.unwrap();
        let text = |field: &str| event.data[field].as_str().unwrap();
        let (_, topic) = text("topic").rsplit_once('.').unwrap();
        received.push(format!("{topic}: {}", text("value")));
    }

    received.sort();
    received
}

/// Streams from `latest` while topics are created and recreated, with and without a connection.
async fn follow_changing_topics(prefix: &str, reader: &str) {
    let cluster = CLUSTER.get().await;
    let topic = async |name: &str| create(&cluster, &format!("{prefix}.{name}"), "rf=3").await;
    let query = format!("topics={prefix}.*&from=latest&{reader}");
    let old = topic("old").await;
    old.publish(1, "skipped").await;

    let mut stream = open(&cluster, 1, &query, "").await;
    old.publish(1, "live").await;
    let new = topic("new").await;
    new.publish(1, "first").await;
    assert_eq!(receive(&mut stream, 2).await, ["new: first", "old: live"]);

    let last_id = stream.last_id.clone();
    drop(stream);
    old.publish(1, "away").await;
    topic("later").await.publish(1, "first").await;
    delete(&cluster, &new.name).await;
    topic("new").await.publish(1, "second").await;

    let mut stream = open(&cluster, 2, &query, &last_id).await;
    let missed = ["later: first", "new: second", "old: away"];
    assert_eq!(receive(&mut stream, 3).await, missed);

    delete(&cluster, &old.name).await;
    topic("old").await.publish(1, "recreated").await;
    assert_eq!(receive(&mut stream, 1).await, ["old: recreated"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_reads_later_and_recreated_topics_from_their_start() {
    follow_changing_topics(&unique("stream"), "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_members_stream_reads_later_and_recreated_topics_from_their_start() {
    let prefix = unique("member");
    follow_changing_topics(&prefix, &format!("group_id={prefix}&consumer_id=c")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_without_an_event_id_reads_an_added_partition_from_its_start() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("stored");
    let topic = create(&cluster, &format!("{prefix}.a"), "rf=3").await;
    topic.publish(1, "skipped").await;
    let query = format!("topics={prefix}.*&from=latest&consumer_id={prefix}");
    poll(&cluster, 1, &format!("{query}&timeout_ms=0")).await;

    add_partition(&cluster, &topic).await;
    let mut stream = open(&cluster, 1, &query, "").await;
    assert_eq!(receive(&mut stream, 1).await, ["a: added"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_is_added_between_connections_is_read_from_its_start() {
    let cluster = CLUSTER.get().await;

    for reader in ["", "consumer_id=c", "consumer_id=c&group_id=grown"] {
        let prefix = unique("grown");
        let topic = create(&cluster, &format!("{prefix}.a"), "rf=3").await;
        let query = format!("topics={prefix}.*&from=latest&{reader}");
        let mut stream = open(&cluster, 1, &query, "").await;
        topic.publish(1, "first").await;
        assert_eq!(receive(&mut stream, 1).await, ["a: first"]);
        let last_id = stream.last_id.clone();
        drop(stream);

        let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
        let grow = Content::json(json!({"partitions": 2}).to_string());
        let grown = Http::new().send("PATCH", &url, grow).await;
        grown.unwrap().expect(200);
        publish(&topic, "?partition=1", json!({"value": "away"})).await;

        let mut stream = open(&cluster, 1, &query, &last_id).await;
        publish(&topic, "?partition=1", json!({"value": "live"})).await;
        assert_eq!(receive(&mut stream, 1).await, ["a: away"], "{reader}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_of_a_group_share_topics_of_one_partition() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("spread");
    let mut topics = Vec::new();
    for number in 0..4 {
        topics.push(create(&cluster, &format!("{prefix}.{number}"), "rf=1").await);
    }
    let query = format!("topics={prefix}.*&from=latest&group_id={prefix}");
    let mut first = open(&cluster, 1, &format!("{query}&consumer_id=a"), "").await;
    let mut second = open(&cluster, 2, &format!("{query}&consumer_id=b"), "").await;

    let mut gained = BTreeSet::new();
    while gained.len() < 2 {
        let event = second.next_of("rebalance", scaled(TIMEOUT)).await.unwrap();
        if event.data["partitions"] != json!([]) {
            gained.insert(event.data["topic"].to_string());
        }
    }
    for topic in &topics {
        topic.publish(1, "once").await;
    }

    let mut all = receive(&mut first, 2).await;
    all.extend(receive(&mut second, 2).await);
    all.sort();
    assert_eq!(all, ["0: once", "1: once", "2: once", "3: once"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_members_stream_resumes_without_a_new_topic_that_its_group_refuses() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("refused");
    let read = create(&cluster, &format!("{prefix}.a"), "rf=1").await;
    let query = format!("topics={prefix}.*&group_id={prefix}&consumer_id=c");
    let page = poll(&cluster, 1, &format!("{query}&timeout_ms=0")).await;

    let queue = create(&cluster, &format!("{prefix}.b"), "rf=1").await;
    let pause = Content::json(json!({"topic": queue.name, "paused": true}).to_string());
    let url = format!("{}/groups/{prefix}", cluster.url(1));
    Http::new()
        .send("PATCH", &url, pause)
        .await
        .unwrap()
        .expect(200);

    let query = format!("{query}&member_epoch={}", page["member_epoch"]);
    let mut stream = open(&cluster, 1, &query, "").await;
    let warning = stream.next_of("warning", scaled(TIMEOUT)).await.unwrap();
    assert!(warning.data["message"].to_string().contains(&queue.name));
    read.publish(1, "still").await;
    assert_eq!(receive(&mut stream, 1).await, ["a: still"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn more_partitions_than_an_event_id_holds_refuse_only_a_new_stream() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("wide");
    let query = format!("topics={prefix}.*");
    let wide = create(&cluster, &format!("{prefix}.a"), "rf=1&partitions=128").await;
    publish(&wide, "?partition=127", json!({"value": "last"})).await;
    let mut stream = open(&cluster, 1, &query, "").await;
    assert_eq!(receive(&mut stream, 1).await, ["a: last"]);

    let extra = create(&cluster, &format!("{prefix}.b"), "rf=1").await;

    let warning = stream.next_of("warning", scaled(TIMEOUT)).await.unwrap();
    assert!(warning.data["message"].to_string().contains(&extra.name));
    let mut resumed = open(&cluster, 2, &query, &stream.last_id).await;
    let refused = get(&cluster, 1, &format!("/stream?{query}")).await;
    assert!(refused.text().contains("consumer_id"), "{refused}");
    refused.expect_problem(422, "VALIDATION_FAILED");

    let mut stream = open(&cluster, 1, &format!("{query}&consumer_id={prefix}"), "").await;
    assert_eq!(receive(&mut stream, 1).await, ["a: last"]);
    assert_eq!(stream.last_id, "");

    extra.publish(1, "waited").await;
    wide.publish(1, "more").await;
    assert_eq!(receive(&mut resumed, 1).await, ["a: more"]);
    delete(&cluster, &wide.name).await;
    assert_eq!(receive(&mut resumed, 1).await, ["b: waited"]);
}
