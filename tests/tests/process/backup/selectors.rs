//! Backup and restore of the selectors that groups have stored.

use super::queues::{back_up, single_broker};
use super::{call, done, pubsub};
use pubsub_tests::cluster::Cluster;
use serde_json::{Value, json};

async fn create_with_record(cluster: &Cluster, topic: &str) {
    let creation = json!({"name": topic, "partitions": 1, "value_format": "legacy"});
    call(cluster, "POST /admin/topics?wait=ready", creation).await;
    let publish = format!("POST /topics/{topic}/publish");
    call(cluster, &publish, json!({"value": topic})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_group_keeps_its_defaults_and_skips_nothing_in_a_later_topic() {
    let (source, target) = tokio::join!(single_broker(), single_broker());
    create_with_record(&source, "jobs.old").await;
    let settings = json!({"topic": "jobs.*", "from": "latest", "ack_wait_ms": 77_000});
    call(&source, "PATCH /groups/workers", settings.clone()).await;
    create_with_record(&source, "jobs.new").await;

    let dir = back_up(&source).await;
    done(&pubsub(&target, &["restore", dir.path().to_str().unwrap(), "-q"]).await);

    let group = call(&target, "GET /groups/workers", Value::Null).await;
    let defaults = json!({"from": "latest", "ack_wait_ms": 77_000});
    assert_eq!(
        group["selectors"],
        json!([{"topics": "jobs.*", "defaults": defaults}])
    );

    // An operator would apply the settings again.
    call(&target, "PATCH /groups/workers", settings).await;
    let take = json!({"topics": "jobs.*", "group_id": "workers", "max_records": 9});
    let taken = call(&target, "POST /take", take).await;
    assert_eq!(taken["records"][0]["value"], "jobs.new", "W6: {taken}");
    assert_eq!(taken["ack_wait_ms"], 77_000);
}
