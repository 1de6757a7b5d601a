//! Readers that resume in another cluster with a position from the source.

use super::{
    WAIT_MAX, await_copy, clusters, command, create, done, get, one_broker, promote, publish,
    start_worker,
};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::http::items;
use pubsub_tests::sse::EventStream;
use serde_json::json;

const STREAMS: [&str; 3] = [
    "/topics/t/stream",
    "/topics/t/stream?consumer_id=c&commit=manual",
    "/stream?topics=t*",
];

/// The positions of each of the [`STREAMS`], and of a poll of a pattern.
#[derive(Clone, Default)]
struct Readers {
    event_ids: [String; 3],
    position: Option<String>,
}

impl Readers {
    /// Resumes every reader, and checks the values that it gets next.
    async fn expect(&mut self, cluster: &Cluster, values: &[u64]) {
        for (path, id) in STREAMS.iter().zip(&mut self.event_ids) {
            let url = format!("{}{path}", cluster.url(1));
            let mut stream = EventStream::open(&url, id).await.unwrap();
            for value in values {
                let event = stream.next_of("record", WAIT_MAX).await.unwrap();
                assert_eq!(event.data["value"], *value, "{path} after {id}");
                *id = event.id;
            }
        }

        let mut path = format!("/poll?topics=t*&max_records={}", values.len());
        if let Some(position) = &self.position {
            path = format!("{path}&position={position}");
        }
        let page = get(cluster, &path).await.unwrap();
        let records = items(&page["records"]).iter();
        let found: Vec<_> = records.flat_map(|it| it["value"].as_u64()).collect();
        assert_eq!(found, values, "{path}");
        self.position = page["position"].as_str().map(str::to_owned);
    }
}

async fn copy(source: &Cluster, target: &Cluster) {
    let mut worker = start_worker(source, target, "t");
    await_copy(source, target, "t", 0).await;
    worker.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_resume_after_switching_over_and_back() {
    let (first, second) = clusters(one_broker).await;
    create(&first, json!({"name": "t"})).await;
    publish(&first, "t", 0..3).await;
    let mut readers = Readers::default();
    readers.expect(&first, &[0, 1]).await;
    let mut absent = readers.clone();

    copy(&first, &second).await;
    promote(&first, &second).await;
    publish(&second, "t", 3..5).await;
    readers.expect(&second, &[2, 3]).await;
    readers.expect(&second, &[4]).await;

    copy(&second, &first).await;
    promote(&second, &first).await;
    publish(&first, "t", 5..6).await;
    readers.expect(&first, &[5]).await;
    absent.expect(&first, &[2, 3, 4, 5]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_mirror_verifies_its_own_id_if_that_has_the_time_of_a_doubted_one() {
    let (source, target) = clusters(one_broker).await;
    let before_records_ms = jiff::Timestamp::now().as_millisecond();
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..1).await;
    copy(&source, &target).await;
    promote(&source, &target).await;

    // A stream issues such an id until it has verified the source's id from which it resumed.
    let url = format!("{}/topics/t/stream?format=compact", target.url(1));
    let mut stream = EventStream::open(&url, "").await.unwrap();
    let id = stream.next_of("record", WAIT_MAX).await.unwrap().id;
    let (offsets, _) = id.split_once('~').unwrap();
    let doubted = format!("{offsets}~{before_records_ms}");

    let mut resumed = EventStream::open(&url, &doubted).await.unwrap();
    let gap = resumed.next_of("gap", WAIT_MAX).await.unwrap();
    assert_eq!(gap.data["reason"], "truncated");
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_that_were_ahead_of_a_forced_promotion_resume_at_its_end() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..3).await;
    copy(&source, &target).await;
    publish(&source, "t", 3..5).await;
    let mut behind = Readers::default();
    behind.expect(&source, &[0, 1]).await;
    let mut ahead = behind.clone();
    ahead.expect(&source, &[2, 3, 4]).await;

    done(&mut command(&source, &target, &["promote", "--force"])).await;
    publish(&target, "t", 100..104).await;

    behind.expect(&target, &[2, 100]).await;
    ahead.expect(&target, &[100, 101]).await;
    ahead.expect(&target, &[102, 103]).await;
}
