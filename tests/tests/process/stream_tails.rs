//! Streams that take their records from a shared tail (F1), and the limits on streams.

mod commits;
mod gaps;
mod history;
mod polls;
mod sharing;
mod wire;

use anyhow::{Context, ensure};
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::cluster::shared::{Exclusive, Shared, alone};
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Record, encode};
use pubsub_tests::kafka::transactions::{Transactor, Version};
use pubsub_tests::sse::{EventStream, next_offset};
use serde_json::{Value, json};
use std::time::Duration;

/// The metrics count all streams of a broker, so the tests take turns.
static BROKER: Shared = Shared::new(|| Settings {
    brokers: 1,
    voters: vec![1],
    kafka: true,
    ..Settings::default()
});

const TIMEOUT: Duration = Duration::from_secs(30);
/// The memory of a broker's only tail, in bytes.
const TAIL_BYTES_MAX: u64 = 32 << 20;
const END_USER_STREAMS_MAX: usize = 32;

/// A new topic on a broker that has no other streams.
struct Fixture {
    cluster: Exclusive<'static>,
    topic: Topic,
    http: Http,
}

impl Fixture {
    async fn new(partitions: u32) -> Self {
        let cluster = BROKER.exclusive().await;
        let settings = format!("rf=1&partitions={partitions}&wait=ready");
        let topic = Topic::create(&cluster, 1, "tail", &settings).await;

        let fixture = Self {
            cluster,
            topic,
            http: Http::new(),
        };
        fixture.await_metric("streams_at_tail", 0).await;
        fixture
    }

    async fn metric(&self, name: &str) -> anyhow::Result<u64> {
        let url = format!("{}/metrics", self.cluster.url(1));
        let text = self.http.get(&url).await?.text();

        let prefix = format!("pubsub_{name} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
        Ok(value.with_context(|| format!("no {name}"))?.parse()?)
    }

    async fn await_metric(&self, name: &str, expected: u64) {
        eventually(name, TIMEOUT, async || {
            let value = self.metric(name).await?;
            ensure!(value == expected, "it is {value}, not {expected}");
            Ok(())
        })
        .await;
    }

    async fn open(&self, query: &str, last_id: &str) -> EventStream {
        let url = self.topic.url(1, &format!("stream?{query}"));
        let opened = EventStream::open_with(&self.http, &url, last_id).await;
        opened.unwrap()
    }

    /// Opens a stream, and waits until it has joined the tail.
    async fn open_at_tail(&self, query: &str) -> EventStream {
        let others = self.metric("streams_at_tail").await.unwrap();
        let stream = self.open(query, "").await;
        self.await_metric("streams_at_tail", others + 1).await;
        stream
    }

    async fn publish(&self, records: Vec<Value>) {
        let content = Content::json(json!({"records": records}).to_string());
        self.topic.post(1, "", content).await.unwrap().expect(200);
    }

    async fn get(&self, path: &str) -> Value {
        let url = format!("{}{path}", self.cluster.url(1));
        self.http.get(&url).await.unwrap().expect(200)
    }

    async fn post(&self, path: &str, body: Value) -> Answer {
        let url = format!("{}{path}", self.cluster.url(1));
        self.http.post_json(&url, &body).await.unwrap()
    }

    async fn poll(&self, query: &str) -> Value {
        let query = format!("{query}&timeout_ms=0");
        self.topic.poll(1, &query).await.unwrap().expect(200)
    }

    async fn recreate(&self) {
        self.administer("DELETE", "", json!({})).await;
        let create = "/admin/topics?wait=ready";
        let topic = json!({"name": self.topic.name, "rf": 1});
        self.post(create, topic).await.expect(200);
    }

    async fn read(&self, query: &str) -> Value {
        let url = self.topic.url(1, &format!("records?{query}"));
        self.http.get(&url).await.unwrap().expect(200)
    }

    /// Sends a request to a route below `/admin/topics/{name}`.
    async fn administer(&self, method: &str, rest: &str, body: Value) {
        let base = self.cluster.url(1);
        let url = format!("{base}/admin/topics/{}{rest}", self.topic.name);
        let content = Content::json(body.to_string());
        let response = self.http.send(method, &url, content).await;
        response.unwrap().expect(200);
    }

    /// Produces a batch over Kafka, as soon as the partition has a leader.
    async fn produce(&self, partition: i32, records: &[Record]) {
        let batch = encode(records, None);
        eventually("the batch is accepted", TIMEOUT, async || {
            let mut kafka = Connection::open(self.cluster.place(1).kafka).await?;
            let (code, _) = kafka.produce(&self.topic.name, partition, &batch).await?;
            ensure!(code == 0, "error code {code}");
            Ok(())
        })
        .await;
    }
}

async fn next_record(stream: &mut EventStream) -> Value {
    let event = stream.next_of("record", scaled(TIMEOUT)).await;
    event.unwrap().data
}

async fn expect_offsets(stream: &mut EventStream, offsets: impl IntoIterator<Item = u64>) {
    for offset in offsets {
        assert_eq!(next_record(stream).await["offset"], offset);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_share_one_read_of_each_record_and_the_tail_ends_with_them() {
    let it = Fixture::new(1).await;
    let mut streams = Vec::new();
    for _ in 0..20 {
        streams.push(it.open("", "").await);
    }
    it.await_metric("streams_at_tail", 20).await;
    it.await_metric("stream_tails", 1).await;
    let read_before = it.metric("records_read_total").await.unwrap();

    it.publish(vec![json!({"value": 1}); 100]).await;
    for stream in &mut streams {
        expect_offsets(stream, 0..100).await;
    }

    let read = it.metric("records_read_total").await.unwrap() - read_before;
    assert!((100..200).contains(&read), "{read} records were read");
    assert!(it.metric("stream_tail_bytes").await.unwrap() > 0);

    drop(streams);
    for name in ["streams_at_tail", "stream_tails", "stream_tail_bytes"] {
        it.await_metric(name, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_covers_kafka_records_in_every_partition_and_in_added_ones() {
    let it = Fixture::new(2).await;
    let query = "from=latest&key=ann&key_prefix=team/&filter=header:kind=alert";
    let mut stream = it.open_at_tail(query).await;

    let record = |key: &str, kind: &str| Record {
        key: Some(key.into()),
        headers: vec![("kind".to_owned(), Some(kind.into()))],
        ..Record::of("1")
    };
    let batch = [
        Record::of("1"),
        record("anna", "alert"),
        record("ann", "alert"),
        record("ann", "news"),
        record("team/a", "alert"),
    ];

    for partition in 0..3 {
        if partition == 2 {
            it.administer("PATCH", "", json!({"partitions": 3})).await;
        }
        it.produce(partition, &batch).await;

        for offset in [2, 4] {
            let record = next_record(&mut stream).await;
            assert_eq!(record["partition"], partition, "{record}");
            assert_eq!(record["offset"], offset, "{record}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn control_events_move_a_filtered_streams_id_past_other_records() {
    let it = Fixture::new(1).await;
    let mut stream = it.open_at_tail("key=ann").await;
    it.publish(vec![json!({"key": "bob", "value": 1}); 5]).await;

    let advanced = async {
        loop {
            let event = stream.next(scaled(TIMEOUT)).await.unwrap().unwrap();
            assert_eq!(event.kind, "control");
            if event.data["partitions"][0]["next_offset"] == 5 {
                return event;
            }
        }
    };
    let event = tokio::time::timeout(scaled(TIMEOUT), advanced).await;

    let event = event.unwrap();
    assert_eq!(next_offset(&event.id, 0), Some(5), "{event:?}");
    assert_eq!(event.data["lag"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_stalls_beyond_the_tail_catches_up_without_a_gap() {
    let it = Fixture::new(1).await;
    let mut stalled = it.open_at_tail("").await;
    let mut live = it.open_at_tail("key=last").await;

    // These 48 MiB are more than the tail and the connection's buffers hold together.
    let filler = json!({"value": "x".repeat(64 << 10)});
    for _ in 0..24 {
        it.publish(vec![filler.clone(); 32]).await;
    }
    it.publish(vec![json!({"key": "last", "value": 1})]).await;
    expect_offsets(&mut live, [768]).await;

    eventually("the tail is within its memory", TIMEOUT, async || {
        let bytes = it.metric("stream_tail_bytes").await?;
        ensure!(bytes <= TAIL_BYTES_MAX, "it has {bytes} bytes");
        Ok(())
    })
    .await;

    let read_before = it.metric("records_read_total").await.unwrap();
    expect_offsets(&mut stalled, 0..=768).await;
    let read = it.metric("records_read_total").await.unwrap();
    assert!(read > read_before, "the stream never read from the log");

    it.await_metric("streams_at_tail", 2).await;
    it.topic.publish(1, "live again").await;
    expect_offsets(&mut stalled, [769]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_record_reaches_every_stream_between_its_neighbors() {
    let it = Fixture::new(1).await;
    let mut streams = [it.open_at_tail("").await, it.open_at_tail("").await];

    let values = [json!(1), json!("x".repeat(1_000_000)), json!(2)];
    it.topic.publish_many(1, values.clone()).await;

    for stream in &mut streams {
        for (offset, value) in values.iter().enumerate() {
            let record = next_record(stream).await;
            assert!(record["value"] == *value, "record {offset} differs");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tail_delivers_no_aborted_record() {
    let it = Fixture::new(1).await;
    let name = &it.topic.name;
    let mut stream = it.open_at_tail("").await;
    let producer = Transactor::init(it.cluster.place(1).kafka, name, Version::One);
    let mut producer = producer.await.unwrap();

    let aborted = producer.produce(name, 0, &[Record::of("aborted")]).await;
    assert_eq!(aborted.unwrap().0, 0);
    it.topic.publish(1, "plain").await;
    producer.abort().await.unwrap();
    assert_eq!(next_record(&mut stream).await["value"], "plain");

    let committed = producer.produce(name, 0, &[Record::of("committed")]).await;
    assert_eq!(committed.unwrap().0, 0);
    producer.commit().await.unwrap();
    assert_eq!(next_record(&mut stream).await["value"], "committed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_stream_gets_no_purged_record_from_the_tail() {
    let it = Fixture::new(1).await;
    let mut first = it.open_at_tail("").await;
    it.publish(vec![json!({"value": 1}); 10]).await;
    expect_offsets(&mut first, 0..10).await;

    let purge = json!({"partition": 0, "before_offset": 6});
    it.administer("POST", "/purge", purge).await;

    let mut second = it.open("from=earliest", "").await;
    expect_offsets(&mut second, 6..10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_event_id_may_be_in_the_url_and_the_header_overrides_it() {
    let it = Fixture::new(1).await;
    it.publish(vec![json!({"value": 1}); 5]).await;
    let mut stream = it.open("", "").await;
    expect_offsets(&mut stream, [0]).await;
    let query = format!("from=latest&last_event_id={}", stream.last_id);
    expect_offsets(&mut stream, [1, 2]).await;

    expect_offsets(&mut it.open(&query, "").await, 1..5).await;
    expect_offsets(&mut it.open(&query, &stream.last_id).await, 3..5).await;

    let url = it.topic.url(1, "stream?last_event_id=nonsense");
    let refused = it.http.get(&url).await.unwrap();
    let problem = refused.expect_problem(422, "VALIDATION_FAILED");
    let place = json!(["query", "last_event_id"]);
    assert_eq!(problem["detail"][0]["loc"], place);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_end_user_has_a_limit_on_streams_that_leaves_others_alone() {
    let it = Fixture::new(1).await;
    let url_for = async |subject: &str| {
        let body = json!({"subject": subject, "keys": [subject]});
        let issued = it.http.post_json(&it.topic.url(1, "tokens"), &body).await;
        let issued = issued.unwrap().expect(200);
        let token = issued["token"].as_str().unwrap();
        it.topic.url(1, &format!("stream?token={token}"))
    };
    let open = async |url: &str| it.http.open(url, "*/*").await.unwrap();

    let url = url_for("ann").await;
    let mut streams = Vec::new();
    for _ in 0..END_USER_STREAMS_MAX {
        let stream = open(&url).await;
        assert_eq!(stream.status(), 200);
        streams.push(stream);
    }

    // A new token does not raise the limit.
    assert_eq!(open(&url_for("ann").await).await.status(), 503);
    assert_eq!(open(&url_for("bob").await).await.status(), 200);

    streams.pop();
    eventually("a closed stream frees its slot", TIMEOUT, async || {
        let status = open(&url).await.status();
        ensure!(status == 200, "the status is {status}");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_feature_level_only_a_stream_that_stores_its_selector_is_refused() {
    let _alone = alone().await;
    let cluster = Cluster::ready(Settings::default().at_first_level()).await;
    // The feature level cannot rise while a voter is down.
    cluster.kill9(3);
    cluster.controller_among(&[1, 2]).await;
    let url = format!("{}/stream?topics=orders.*&from=latest", cluster.url(1));

    let refused = Http::new().get(&format!("{url}&consumer_id=c")).await;
    refused.unwrap().expect_problem(422, "UNSUPPORTED");
    EventStream::open(&url, "").await.unwrap();
}
