//! Producers whose topic is deleted and created again.

use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Producer, Record, encode};
use pubsub_tests::kafka::request::Request;

const OUT_OF_ORDER: i16 = 45;

async fn new_id(kafka: &mut Connection) -> i64 {
    let response = Request::default().send(kafka, Api::InitProducerId).await;
    Reader::new(&response.unwrap().body[6..], false)
        .i64()
        .unwrap()
}

async fn produce(kafka: &mut Connection, topic: &str, id: i64, sequence: i32) -> i16 {
    let request = Request {
        topic: topic.to_owned(),
        batch: encode(
            &[Record::of("1")],
            Some(Producer {
                id,
                epoch: 0,
                sequence,
            }),
        ),
        ..Request::default()
    };
    request.send(kafka, Api::Produce).await.unwrap().code
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_producer_from_before_the_deletion_starts_at_any_sequence() {
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        kafka: true,
        ..Settings::default()
    };
    let cluster = Cluster::ready(settings).await;
    let change = async |method, rest| {
        let url = format!("{}/admin/topics{rest}", cluster.url(1));
        let response = Http::new()
            .send(method, &url, Content::default())
            .await
            .unwrap();
        assert!(response.status < 300, "{response}");
    };
    let kafka = &mut Connection::open(cluster.place(1).kafka).await.unwrap();
    change("POST", "?name=orders&wait=ready").await;
    let old = new_id(kafka).await;
    assert_eq!(produce(kafka, "orders", old, 0).await, 0);

    change("DELETE", "/orders").await;
    let new = new_id(kafka).await;
    change("POST", "?name=orders&wait=ready").await;
    change("POST", "?name=other&wait=ready").await;

    assert_eq!(produce(kafka, "orders", old, 1).await, 0);
    assert_eq!(produce(kafka, "orders", old, 3).await, OUT_OF_ORDER);
    assert_eq!(produce(kafka, "other", old, 1).await, OUT_OF_ORDER);
    assert_eq!(produce(kafka, "orders", new, 1).await, OUT_OF_ORDER);
}
