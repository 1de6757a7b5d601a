//! Only a reader's confirmation commits, and only in the topic that it has read.

use super::*;
use pubsub_client::Client;
use pubsub_client::consumer::ConsumerConfig;
use pubsub_core::kafka::Api;
use pubsub_core::wire::gap::GapReason;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::kafka::request::Request;

const ILLEGAL_GENERATION: i16 = 22;

/// Returns the queries of a member and of a consumer without a group.
fn named_readers() -> [String; 2] {
    let name = unique("reader");
    [
        format!("group_id={name}&consumer_id=c"),
        format!("consumer_id={name}"),
    ]
}

/// Returns the committed offset after two control events, by which time the stream has renewed.
async fn committed_later(stream: &mut EventStream) -> Value {
    stream.next_of("control", scaled(TIMEOUT)).await.unwrap();
    let control = stream.next_of("control", scaled(TIMEOUT)).await.unwrap();
    control.data["partitions"][0]["committed"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_commits_only_the_id_in_the_header() {
    let it = Fixture::new(1).await;
    it.publish(vec![json!({"value": 1}); 10]).await;

    for reader in named_readers() {
        let mut stream = it.open(&reader, "").await;
        expect_offsets(&mut stream, 0..4).await;
        let id = stream.last_id.clone();
        assert_eq!(committed_later(&mut stream).await, -1, "{reader}");

        let mut linked = it.open(&format!("{reader}&last_event_id={id}"), "").await;
        expect_offsets(&mut linked, 4..10).await;
        assert_eq!(committed_later(&mut linked).await, -1, "{reader}");

        let mut resumed = it.open(&reader, &id).await;
        expect_offsets(&mut resumed, 4..10).await;
        assert_eq!(committed_later(&mut resumed).await, 3, "{reader}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_page_cannot_read_in_a_consumers_name() {
    let it = Fixture::new(1).await;
    it.topic.publish(1, "waits").await;
    let (base, name) = (it.cluster.url(1), &it.topic.name);

    for path in [
        format!("/topics/{name}/stream?from=latest"),
        format!("/stream?topics={name}&from=latest"),
        format!("/poll?topics={name}&from=latest&timeout_ms=0"),
    ] {
        for (header, value) in [
            ("origin", "http://foreign.example"),
            ("sec-fetch-site", "cross-site"),
        ] {
            let status = async |query: &str| {
                let (url, page) = (format!("{base}{path}{query}"), Content::default());
                let response = it.http.stream(&url, page.with(header, value)).await;
                response.unwrap().status()
            };
            assert_eq!(status("&consumer_id=c").await, 403, "{path}");
            assert_eq!(status("&group_id=g&consumer%5Fid=c").await, 403, "{path}");
            assert_eq!(status("").await, 200, "{path}");
        }
    }
    assert_eq!(it.poll("consumer_id=c").await["committed"], -1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_without_a_topic_id_reaches_only_the_topic_that_was_read() {
    let it = Fixture::new(1).await;
    let name = &it.topic.name;
    let readers = [
        (
            format!("group_id={name}&consumer_id=c"),
            json!({"topic": name, "offset": 2, "group_id": name, "consumer_id": "c"}),
        ),
        (
            "consumer_id=c".to_owned(),
            json!({"topic": name, "offset": 2, "consumer_id": "c"}),
        ),
        (String::new(), json!({"topic": name, "offset": 2})),
    ];
    it.publish(vec![json!({"value": "old"}); 3]).await;
    for (query, _) in &readers {
        assert_eq!(it.poll(query).await["next_offset"], 3);
    }

    it.recreate().await;
    it.publish(vec![json!({"value": "new"}); 5]).await;
    for (query, commit) in readers {
        let late = it.post("/commit", commit.clone()).await;
        late.expect_problem(404, "TOPIC_NOT_FOUND");

        assert_eq!(it.poll(&query).await["records"][0]["offset"], 0);
        it.post("/commit", commit).await.expect(200);
    }

    let id = &it.read("").await["topic_id"];
    let unread = json!({"topic": name, "topic_id": id, "offset": 2, "consumer_id": "other"});
    it.post("/commit", unread).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledgement_reaches_only_the_topic_that_was_read() {
    let it = Fixture::new(1).await;
    let name = &it.topic.name;
    let take = async || {
        let queue = json!({"topic": name, "group_id": name});
        it.post("/take", queue).await.expect(200)["records"][0].clone()
    };
    let ack = async |job: &Value| {
        let done = json!({"topic": name, "group_id": name, "done": [job["receipt"]]});
        it.post("/ack", done).await
    };
    it.topic.publish(1, "old").await;
    let old = take().await;

    it.recreate().await;
    it.topic.publish(1, "new").await;
    ack(&old).await.expect_problem(409, "RECEIPT_EXPIRED");
    let new = take().await;
    assert_eq!(new["value"], "new");
    ack(&old).await.expect_problem(409, "RECEIPT_EXPIRED");
    ack(&new).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_client_cannot_commit_an_offset_that_only_the_deleted_topic_had() {
    let it = Fixture::new(1).await;
    it.publish(vec![json!({"value": "old"}); 9]).await;
    it.recreate().await;
    it.publish(vec![json!({"value": "new"}); 3]).await;

    let mut kafka = Connection::open(it.cluster.place(1).kafka).await.unwrap();
    for (offset, code) in [(9, ILLEGAL_GENERATION), (3, 0)] {
        let request = Request {
            topic: it.topic.name.clone(),
            group: it.topic.name.clone(),
            offset,
            ..Request::default()
        };
        let response = request.send(&mut kafka, Api::OffsetCommit).await;
        assert_eq!(response.unwrap().code, code, "offset {offset}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_consumer_reads_a_recreated_topic_from_its_start() {
    let it = Fixture::new(1).await;
    it.publish(vec![json!({"value": "old"}); 3]).await;
    let client = Client::new(&it.cluster.urls()).unwrap();
    let mut config = ConsumerConfig::anonymous(&it.topic.name);
    config.consumer = Some("c".to_owned());
    let mut consumer = client.consumer(config).await.unwrap();
    assert_eq!(consumer.poll().await.unwrap().records.len(), 3);

    it.recreate().await;
    it.publish(vec![json!({"value": "new"}); 5]).await;
    // This shows the new topic to the coordinator, as a poll that was in flight would.
    it.poll("consumer_id=c").await;
    assert!(consumer.commit().await.is_err());

    let batch = consumer.poll().await.unwrap();
    assert_eq!(batch.records.len(), 5);
    assert_eq!(batch.gaps[0].reason, GapReason::Replaced);
    assert_eq!(it.poll("consumer_id=c").await["committed"], -1);
}
