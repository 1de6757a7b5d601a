//! Restores into topics that the operator has created from their resources.

use super::{call, done, failed, pubsub, records};
use pubsub_tests::cluster::Cluster;
use serde_json::{Value, json};

/// Backs up a compacted topic with two partitions. Then creates it anew, with only what `declared`
/// has. Returns the backup's directory.
async fn reinstalled(cluster: &Cluster, mut declared: Value) -> String {
    let original = json!({
        "name": "prices", "partitions": 2, "compact": true, "partitioner": "murmur2",
        "kafka_settings": {"min.compaction.lag.ms": "3600000", "delete.retention.ms": "7000"},
    });
    call(cluster, "POST /admin/topics?wait=ready", original).await;
    for value in 0..20 {
        let record = json!({"key": "same", "value": value});
        call(cluster, "POST /topics/prices/publish", record).await;
    }
    let dir = cluster.dir().join("backup").display().to_string();
    done(&pubsub(cluster, &["backup", &dir]).await);

    call(cluster, "DELETE /admin/topics/prices", Value::Null).await;
    declared["name"] = json!("prices");
    declared["compact"] = json!(true);
    declared["owner"] = json!({"uid": "new"});
    call(cluster, "POST /admin/topics?wait=ready", declared).await;
    dir
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_gets_the_settings_and_partitions_that_its_owner_left_out() {
    for partitions in [2, 1] {
        let cluster = Cluster::ready(crate::damage::settings(1, &[])).await;
        let settings = json!({"delete.retention.ms": "9000"});
        let declared = json!({"partitions": partitions, "kafka_settings": settings});
        let dir = reinstalled(&cluster, declared).await;

        done(&pubsub(&cluster, &["restore", &dir]).await);

        let topic = call(&cluster, "GET /admin/topics/prices", Value::Null).await;
        assert_eq!(
            topic["config"]["kafka_settings"],
            json!({"min.compaction.lag.ms": "3600000", "delete.retention.ms": "9000"})
        );
        assert_eq!(topic["config"]["partitioner"], "murmur2");
        let first = records(&cluster, "prices", 0).await;
        assert_eq!(first.len() + records(&cluster, "prices", 1).await.len(), 20);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_in_use_is_not_changed() {
    let cluster = Cluster::ready(crate::damage::settings(1, &[])).await;
    let dir = reinstalled(&cluster, json!({})).await;
    let record = json!({"key": "new", "value": 1});
    call(&cluster, "POST /topics/prices/publish", record).await;
    let before = call(&cluster, "GET /admin/topics/prices", Value::Null).await;

    let said = failed(&pubsub(&cluster, &["restore", &dir]).await, 1);

    assert!(said.contains("exists with 1 partition(s)"), "{said}");
    let after = call(&cluster, "GET /admin/topics/prices", Value::Null).await;
    assert_eq!(after, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_topic_keeps_its_partitioner_and_format_whoever_created_it() {
    let cluster = Cluster::ready(crate::damage::settings(1, &[])).await;
    let originals = [
        json!({"name": "old", "partitioner": "crc32c", "value_format": "legacy"}),
        json!({"name": "new"}),
        json!({"name": "declared", "value_format": "text"}),
    ];
    let names = ["old", "new", "declared"];
    for (original, name) in originals.into_iter().zip(names) {
        call(&cluster, "POST /admin/topics?wait=ready", original).await;
        let publish = format!("POST /topics/{name}/publish");
        call(&cluster, &publish, json!({"value": "12"})).await;
    }
    let describe = async || {
        let mut found = Vec::new();
        for name in names {
            let topic = call(&cluster, &format!("GET /admin/topics/{name}"), Value::Null).await;
            let read = format!("GET /topics/{name}/records?from=0&value_format=bytes");
            let bytes = &call(&cluster, &read, Value::Null).await["records"][0]["value"];
            let config = &topic["config"];
            found.push(json!([
                config["partitioner"],
                config["value_format"],
                bytes
            ]));
        }
        found
    };
    let before = describe().await;
    let dir = cluster.dir().join("backup").display().to_string();
    done(&pubsub(&cluster, &["backup", &dir, "-q"]).await);

    for has_owner in [false, true] {
        for name in names {
            call(
                &cluster,
                &format!("DELETE /admin/topics/{name}"),
                Value::Null,
            )
            .await;
            if has_owner {
                let declared = json!({"name": name, "owner": {"uid": "new"}});
                call(&cluster, "POST /admin/topics?wait=ready", declared).await;
            }
        }
        done(&pubsub(&cluster, &["restore", &dir]).await);
        assert_eq!(describe().await, before);
    }
}
