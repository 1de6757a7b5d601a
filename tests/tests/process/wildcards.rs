//! Polls of the topics that a selector matches, and filters on reads.

mod clients;
mod filters;
mod scale;
mod streams;

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

static CLUSTER: Shared = Shared::new(|| Settings {
    kafka: true,
    ..Settings::default()
});

const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a topic with exactly this name, and waits until every broker knows it.
async fn create(cluster: &Arc<Cluster>, name: &str, query: &str) -> Topic {
    let url = format!("{}/admin/topics?name={name}&wait=ready", cluster.url(1));
    let created = Http::new().post(&format!("{url}&{query}")).await;
    created.unwrap().expect(200);

    for via in cluster.ids() {
        eventually("the broker knows the topic", TIMEOUT, async || {
            let page = poll(cluster, via, &format!("topics={name}*&timeout_ms=0")).await;
            ensure!(page["topics"][0]["topic"] == name, "{page}");
            Ok(())
        })
        .await;
    }
    Topic::named(cluster, name)
}

async fn delete(cluster: &Cluster, name: &str) {
    let url = format!("{}/admin/topics/{name}", cluster.url(1));
    Http::new().delete(&url).await.unwrap().expect(200);
}

/// Adds a second partition to a topic, and publishes `added` to it through broker 1.
async fn add_partition(cluster: &Cluster, topic: &Topic) {
    let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
    let grow = Content::json(json!({"partitions": 2}).to_string());
    let grown = Http::new().send("PATCH", &url, grow).await;
    grown.unwrap().expect(200);
    publish(topic, "?partition=1", json!({"value": "added"})).await;
}

async fn get(cluster: &Cluster, via: u32, path: &str) -> Answer {
    let url = format!("{}{path}", cluster.url(via));
    Http::new().get(&url).await.unwrap()
}

async fn post(cluster: &Cluster, path: &str, body: Value) -> Answer {
    let url = format!("{}{path}", cluster.url(1));
    Http::new().post_json(&url, &body).await.unwrap()
}

async fn poll(cluster: &Cluster, via: u32, query: &str) -> Value {
    let path = format!("/poll?{query}");
    get(cluster, via, &path).await.expect(200)
}

async fn publish(topic: &Topic, query: &str, body: Value) {
    let content = Content::json(body.to_string());
    topic.post(1, query, content).await.unwrap().expect(200);
}

/// Returns one field of each record of a response.
fn each(page: &Value, field: &str) -> Vec<Value> {
    let records = page["records"].as_array().unwrap().iter();
    records.map(|record| record[field].clone()).collect()
}

/// Returns the query that continues after a response.
fn after(query: &str, page: &Value) -> String {
    format!("{query}&position={}", page["position"].as_str().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_continues_on_any_broker_without_gaps_or_duplicates() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("turns");
    let busy = create(&cluster, &format!("{prefix}.busy"), "rf=1").await;
    let quiet = create(&cluster, &format!("{prefix}.quiet"), "rf=3").await;
    busy.publish_many(1, (0..5).map(|number| json!(number)))
        .await;
    let mut producer = Transactor::init(cluster.place(1).kafka, &prefix, Version::One)
        .await
        .unwrap();
    let produced = producer.produce(&quiet.name, 0, &[Record::of("7")]).await;
    assert_eq!(produced.unwrap().0, 0);
    producer.commit().await.unwrap();

    let query = format!("topics={prefix}.*&max_records=1");
    let mut next = query.clone();
    let mut seen = Vec::new();
    for round in 0..6 {
        let page = poll(&cluster, round % 3 + 1, &next).await;
        let record = &page["records"][0];
        let topic = record["topic"].as_str().unwrap().to_owned();
        seen.push((topic, record["offset"].as_u64().unwrap()));
        next = after(&query, &page);
    }

    seen.sort();
    let mut expected: Vec<_> = (0..5).map(|offset| (busy.name.clone(), offset)).collect();
    expected.push((quiet.name.clone(), 0));
    assert_eq!(seen, expected);
    let rest = poll(&cluster, 2, &format!("{next}&timeout_ms=0")).await;
    assert_eq!(rest["records"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_with_a_backlog_take_turns() {
    const BACKLOG: u32 = 40;
    let cluster = CLUSTER.get().await;
    let prefix = unique("backlog");
    for name in ["a", "b"] {
        let topic = create(&cluster, &format!("{prefix}.{name}"), "rf=1").await;
        topic.publish_many(1, (0..BACKLOG).map(Value::from)).await;
    }

    // Other readers advance the broker's rotation too, so the topics need not strictly alternate.
    let query = format!("topics={prefix}.*&max_records=1");
    let mut page = poll(&cluster, 1, &query).await;
    let first = each(&page, "topic");
    for _ in 1..BACKLOG {
        page = poll(&cluster, 1, &after(&query, &page)).await;
        assert_eq!(each(&page, "topic").len(), 1, "{page}");
        if each(&page, "topic") != first {
            return;
        }
    }
    panic!("the whole backlog of {first:?} was read before the other topic");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unavailable_topic_is_reported_and_the_others_are_read() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let (via, _) = cluster.controller().await;
    let lost = cluster.others(via)[0];
    let down = create(&cluster, "part.down", &format!("rf=1&owner_id={lost}")).await;
    let up = create(&cluster, "part.up", &format!("rf=1&owner_id={via}")).await;
    down.publish(via, "unreachable").await;
    up.publish(via, "before").await;
    cluster.kill9(lost);

    let page = poll(&cluster, via, "topics=part.*").await;
    assert_eq!(each(&page, "value"), ["before"]);
    assert!(page["topics"][0]["error"].is_string(), "{page}");
    assert!(page["topics"][1]["error"].is_null(), "{page}");

    let query = "topics=part.*&from=latest";
    let page = poll(&cluster, via, &format!("{query}&timeout_ms=0")).await;
    up.publish(via, "after").await;
    let page = poll(&cluster, via, &after(query, &page)).await;
    assert_eq!(each(&page, "value"), ["after"]);
    assert!(page["topics"][0]["error"].is_string(), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn later_topics_and_partitions_are_read_from_their_start_despite_latest() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("later");
    let old = create(&cluster, &format!("{prefix}.old"), "rf=3").await;
    old.publish(1, "skipped").await;
    let query = format!("topics={prefix}.*&from=latest");
    let page = poll(&cluster, 2, &format!("{query}&timeout_ms=0")).await;
    assert_eq!(page["records"], json!([]));

    let name = format!("{prefix}.new");
    let next = after(&query, &page);
    let (page, _) = tokio::join!(poll(&cluster, 3, &next), async {
        let new = create(&cluster, &name, "rf=3").await;
        new.publish(1, "first").await
    });
    assert_eq!(each(&page, "value"), ["first"]);
    assert_eq!(each(&page, "topic"), [name.as_str()]);

    delete(&cluster, &name).await;
    let url = format!("{}/admin/topics?name={name}&wait=ready", cluster.url(1));
    Http::new().post(&url).await.unwrap().expect(200);
    Topic::named(&cluster, &name).publish(1, "again").await;
    let page = poll(&cluster, 1, &after(&query, &page)).await;
    assert_eq!(each(&page, "value"), ["again"]);

    add_partition(&cluster, &old).await;
    let page = poll(&cluster, 1, &after(&query, &page)).await;
    assert_eq!(each(&page, "value"), ["added"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_starts_at_latest_skips_nothing_after_a_restart() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("restart");
    let old = create(&cluster, &format!("{prefix}.old"), "rf=3").await;
    old.publish(1, "skipped").await;
    let query = format!("topics={prefix}.*&from=latest&group_id={prefix}&consumer_id=c");
    let page = poll(&cluster, 1, &format!("{query}&timeout_ms=0")).await;
    assert_eq!(page["records"], json!([]));
    assert_eq!(page["topics"][0]["partitions"][0]["committed"], 0);

    old.publish(1, "old").await;
    let new = create(&cluster, &format!("{prefix}.new"), "rf=3").await;
    new.publish(1, "new").await;

    let mut values = each(&poll(&cluster, 2, &query).await, "value");
    values.sort_by_key(Value::to_string);
    assert_eq!(values, ["new", "old"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_reads_an_added_partition_from_its_start_despite_latest() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("added");
    let topic = create(&cluster, &format!("{prefix}.a"), "rf=3").await;
    topic.publish(1, "skipped").await;
    let query = format!("topics={prefix}.*&from=latest&group_id={prefix}");
    poll(&cluster, 1, &format!("{query}&consumer_id=a&timeout_ms=0")).await;

    // The second member gets only the new partition, so it sees no commit of the group.
    add_partition(&cluster, &topic).await;
    let page = poll(&cluster, 1, &format!("{query}&consumer_id=b")).await;
    assert_eq!(each(&page, "value"), ["added"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_share_topics_of_one_partition_and_a_heartbeat_releases_none() {
    let cluster = CLUSTER.get().await;
    let prefix = unique("share");
    for number in 0..4 {
        create(&cluster, &format!("{prefix}.{number}"), "rf=1").await;
    }
    let topics = format!("{prefix}.*");
    let poll_as = async |member: &str| {
        let query = format!("topics={topics}&group_id={prefix}&consumer_id={member}&timeout_ms=0");
        let page = poll(&cluster, 2, &query).await;
        let listed = page["topics"].as_array().unwrap().iter();
        let owned = listed.filter(|it| it["partitions"] != json!([])).count();
        (owned, page["member_epoch"].clone())
    };

    let (owned, epoch) = poll_as("a").await;
    assert_eq!((owned, poll_as("b").await.0), (4, 0));
    let renewal =
        json!({"topics": topics, "group_id": prefix, "consumer_id": "a", "member_epoch": epoch});
    let renewed = post(&cluster, "/subscribe", renewal).await.expect(200);
    assert_eq!(renewed["topics"].as_object().unwrap().len(), 4);
    assert_eq!(poll_as("b").await.0, 0);

    assert_eq!((poll_as("a").await.0, poll_as("b").await.0), (2, 2));

    let leave = json!({"topics": topics, "group_id": prefix, "consumer_id": "a"});
    post(&cluster, "/unsubscribe", leave).await.expect(200);
    assert_eq!(poll_as("b").await.0, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_commit_does_not_reach_a_recreated_topic() {
    let cluster = CLUSTER.get().await;
    let name = unique("recreated");
    let query = format!("topics={name}*&consumer_id=c");
    create(&cluster, &name, "rf=3").await.publish(1, 1).await;
    let page = poll(&cluster, 1, &query).await;
    let id = &page["topics"][0]["topic_id"];
    let commit = json!({"topic": name, "topic_id": id, "consumer_id": "c", "offset": 0});
    post(&cluster, "/commit", commit.clone()).await.expect(200);

    delete(&cluster, &name).await;
    let page = poll(&cluster, 1, &format!("{query}&timeout_ms=0")).await;
    assert_eq!(page["topics"], json!([]));
    create(&cluster, &name, "rf=3").await.publish(1, 2).await;

    let late = post(&cluster, "/commit", commit).await;
    late.expect_problem(404, "TOPIC_NOT_FOUND");
    assert_eq!(each(&poll(&cluster, 1, &query).await, "value"), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn parameters_for_the_other_kind_of_poll_are_refused() {
    let cluster = CLUSTER.get().await;
    for query in [
        "topics=a.*&topic=a",
        "topics=a.*&partition=0",
        "topics=a.*&from=3",
        "topics=a.*&from_offset=3",
        "topics=a.*&position=nonsense",
        "topics=a.*&consumer_id=c&key=k",
        "topic=a&position=0",
        "topic=a&group_id=g&consumer_id=c&key=k",
    ] {
        let refused = get(&cluster, 1, &format!("/poll?{query}&timeout_ms=0")).await;
        refused.expect_problem(422, "VALIDATION_FAILED");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_broker_without_coordinators_ends_both_kinds_of_poll_without_an_error() {
    if !pubsub_tests::simulation::is_active() {
        eprintln!("skipped outside the simulation");
        return;
    }
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    create(&cluster, "orders", "rf=3").await;
    let query = "topics=orders&consumer_id=one&timeout_ms=0";
    let first = poll(&cluster, 1, query).await;
    let continued = after(query, &first);

    cluster.kill9(2);
    cluster.kill9(3);
    eventually("no coordinator responds", TIMEOUT, async || {
        let response = get(&cluster, 1, &format!("/poll?{continued}")).await;
        ensure!(response.status == 503, "{response}");
        Ok(())
    })
    .await;

    let single = poll(&cluster, 1, "topic=orders&consumer_id=one&timeout_ms=0");
    let selected = poll(&cluster, 1, &continued);
    let (stopped, single, selected) = tokio::join!(cluster.sigterm(1), single, selected);
    stopped.unwrap();
    assert_eq!(single["records"], json!([]));
    assert_eq!(selected["position"], first["position"]);
    assert!(selected["topics"][0]["error"].is_string(), "{selected}");
}
