//! Selectors that match as many topics as they may.

use super::{create, each, get, poll, post};
use futures::future::join_all;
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

    let refused = get(
        &cluster,
        1,
        "/poll?topics=many.*&group_id=polls&consumer_id=a",
    )
    .await;
    let problem = refused.expect_problem(422, "VALIDATION_FAILED").to_string();
    assert!(problem.contains("for a consumer group is 200"), "{problem}");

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
