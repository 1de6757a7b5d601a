//! Selectors that match as many topics as they may, and more.

use super::{after, create, delete, each, get, poll, post};
use anyhow::ensure;
use futures::future::join_all;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::sse::EventStream;
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TOPICS: usize = 1_000;
/// The limit for a consumer group, and a selector that matches the last topics up to it.
const MEMBER_TOPICS: (usize, &str) = (200, "many.08*,many.09*");
const CREATED_AT_ONCE: usize = 20;
const WAIT: Duration = Duration::from_secs(60);

async fn timed<T>(what: &str, step: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let result = step.await;
    eprintln!("{what}: {:?}", start.elapsed());
    result
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "creates 1,000 topics; run it with --release, --ignored and --nocapture"]
async fn a_thousand_topics_can_be_polled_streamed_and_taken_from() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let names: Vec<String> = (0..TOPICS).map(|no| format!("many.{no:04}")).collect();
    let mut topics = Vec::new();
    for names in names.chunks(CREATED_AT_ONCE) {
        topics.extend(join_all(names.iter().map(|name| create(&cluster, name, "rf=1"))).await);
    }
    topics[TOPICS - 1].publish(1, "last").await;

    let alone = poll(&cluster, 1, "topics=many.*&consumer_id=alone");
    let page = timed("poll with a consumer id", alone).await;
    assert_eq!(each(&page, "value"), ["last"]);

    let (count, selector) = MEMBER_TOPICS;
    let members = ["a", "b", "c"];
    for (turn, member) in members.iter().chain(&members).enumerate() {
        let query =
            format!("topics={selector}&group_id=polls&consumer_id={member}&timeout_ms=1000");
        let what = format!("poll {turn} in a group, as {member}");
        let page = timed(&what, poll(&cluster, 1, &query)).await;

        let listed = page["topics"].as_array().unwrap();
        assert_eq!(listed.len(), count);
        assert_eq!(listed.iter().find(|it| !it["error"].is_null()), None);
        if turn == 0 {
            assert_eq!(each(&page, "value"), ["last"]);
        }
    }

    let query = "topics=many.*&from=earliest&consumer_id=streamer";
    let url = format!("{}/stream?{query}", cluster.url(1));
    let first_record = async {
        let mut stream = EventStream::open(&url, "").await.unwrap();
        stream.next_of("record", WAIT).await.unwrap()
    };
    let event = timed("stream with a consumer id", first_record).await;
    assert_eq!(event.data["value"], "last");

    let body = json!({"topics": "many.*", "group_id": "workers", "timeout_ms": 20_000});
    let taken = timed("take", post(&cluster, "/take", body)).await;
    assert_eq!(each(&taken.expect(200), "value"), ["last"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_beyond_the_limit_ends_no_reader_and_is_read_once_it_fits() {
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        ..Settings::default()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    let old = create(&cluster, "full.old", "rf=1").await;
    create(&cluster, "full.wide", "rf=1&partitions=999").await;
    let take = async || {
        let body = json!({"topics": "full.*", "group_id": "workers", "timeout_ms": 30_000});
        post(&cluster, "/take", body).await.expect(200)
    };
    let mut readers = Vec::new();
    for who in ["", "&consumer_id=alone", "&group_id=polls&consumer_id=a"] {
        let query = format!("topics=full.*{who}");
        let page = poll(&cluster, 1, &format!("{query}&timeout_ms=0")).await;
        readers.push((format!("{query}&timeout_ms=30000"), page));
    }
    eventually("health warns", WAIT, async || {
        let health = get(&cluster, 1, "/healthz/cluster").await.text();
        ensure!(health.contains("a selector matches 100 %"), "{health}");
        Ok(())
    })
    .await;

    // By name, the new topic would come first.
    let extra = create(&cluster, "full.extra", "rf=1").await;
    extra.publish(1, "waited").await;
    let idle = json!({"topics": "full.*", "group_id": "workers", "timeout_ms": 3_000});
    let idle = post(&cluster, "/take", idle).await.expect(200);
    assert_eq!(idle["waiting_for"], "unknown");
    old.publish(1, "served").await;
    let refused = get(&cluster, 1, "/poll?topics=full.*").await;
    refused.expect_problem(422, "VALIDATION_FAILED");

    let mut expect = async |value: &str, is_omitted: bool| {
        let mut pages = vec![take().await];
        for (query, page) in &mut readers {
            *page = poll(&cluster, 1, &after(query, page)).await;
            pages.push(page.clone());
        }
        for page in pages {
            assert_eq!(each(&page, "value"), [value]);
            let warnings = page["warnings"].to_string();
            assert_eq!(warnings.contains("full.extra is left out"), is_omitted);
        }
    };
    expect("served", true).await;
    delete(&cluster, "full.wide").await;
    expect("waited", false).await;
}
