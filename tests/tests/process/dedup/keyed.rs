//! Requests whose records have their own idempotency keys.

use super::{CLUSTER, REUSED, body, patch, send};
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Http, items};
use serde_json::{Value, json};
use std::sync::Arc;

fn order(number: u32) -> Value {
    json!({"key": format!("order-{number}"), "value": number, "idempotency_key": number.to_string()})
}

async fn publish(topic: &Topic, query: &str, records: impl IntoIterator<Item = Value>) -> Answer {
    let records = json!({"records": Value::from_iter(records)});
    topic.post(1, query, body(&records)).await.unwrap()
}

async fn commits(cluster: &Cluster) -> u64 {
    let mut total = 0;
    for url in cluster.urls() {
        let metrics = Http::new()
            .get(&format!("{url}/metrics"))
            .await
            .unwrap()
            .text();
        let mut lines = metrics.lines();
        let count = lines.find_map(|it| it.strip_prefix("pubsub_store_commits "));
        total += count.unwrap().parse::<u64>().unwrap();
    }
    total
}

#[tokio::test(flavor = "multi_thread")]
async fn records_with_their_own_keys_share_commits() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 2, "keyed", "rf=3").await;
    publish(&topic, "", [order(1_000)]).await.expect(200);

    let before = commits(&cluster).await;
    let response = publish(&topic, "", (0..200).map(order)).await.expect(200);
    assert_eq!(items(&response["results"]).len(), 200);
    let taken = commits(&cluster).await - before;
    assert!(taken <= 30, "{taken} commits");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_record_can_be_repeated_alone_or_among_others() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "keyed", "rf=3&partitions=3").await;
    let alone = body(&json!({"key": "order-1", "value": 1}));
    let first = send(&topic, 2, "", "1", &alone).await.expect(200);

    let response = publish(&topic, "", [0, 1, 2, 2].map(order))
        .await
        .expect(200);
    let results = items(&response["results"]);
    let duplicates = Vec::from_iter(results.iter().map(|it| it["duplicate"] == true));
    assert_eq!(duplicates, [false, true, false, true]);
    let place = |it: &Value| (it["partition"].clone(), it["offset"].clone());
    assert_eq!(place(&results[1]), place(&first));
    assert_eq!(place(&results[3]), place(&results[2]));

    let alone = body(&json!({"key": "order-0", "value": 0}));
    let repeat = send(&topic, 3, "", "0", &alone).await.expect(200);
    assert_eq!(
        (place(&repeat), &repeat["duplicate"]),
        (place(&results[0]), &json!(true))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_one_key_or_of_a_chosen_partition_keep_their_order() {
    let cluster = CLUSTER.get().await;
    for (query, key) in [("", json!("same")), ("?partition=0", Value::Null)] {
        let topic = Topic::create(&cluster, 2, "keyed", "rf=3&partitions=2").await;
        let record = |it: u64| json!({"key": key, "value": it, "idempotency_key": it.to_string()});
        let response = publish(&topic, query, (0..20).map(record))
            .await
            .expect(200);
        let offsets = items(&response["results"])
            .iter()
            .map(|it| it["offset"].as_u64());
        assert!(offsets.eq((0..20).map(Some)), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_one_bad_record_stores_nothing() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "keyed", "rf=3").await;
    publish(&topic, "", [order(0)]).await.expect(200);
    patch(&topic, json!({"schema": {"type": "integer"}}))
        .await
        .expect(200);

    let with = |key: Value, value: Value| json!({"value": value, "idempotency_key": key});
    for (bad, code) in [
        (with(json!("0"), json!(7)), REUSED),
        (with(json!("1"), json!(7)), REUSED),
        (with(json!("new"), json!("text")), "VALIDATION_FAILED"),
        (with(json!("a b"), json!(7)), "VALIDATION_FAILED"),
        (with(json!(5), json!(7)), "VALIDATION_FAILED"),
        (json!({"value": 7}), "VALIDATION_FAILED"),
    ] {
        publish(&topic, "", [order(1), bad])
            .await
            .expect_problem(422, code);
    }
    let unkeyed_first = publish(&topic, "", [json!({"value": 7}), order(1)]).await;
    let delayed = publish(&topic, "?delay_ms=1", [order(1)]).await;
    let single = topic.post(1, "", body(&order(1))).await.unwrap();
    for response in [unkeyed_first, delayed, single] {
        response.expect_problem(422, "VALIDATION_FAILED");
    }
    assert_eq!(topic.publish(1, 9).await, 1);
}
