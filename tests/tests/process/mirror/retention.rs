//! A promoted topic's limits, and the records that its groups have not read.

use super::{
    await_committed, call, clusters, command, commit, create, get, one_broker, output, publish,
    records, start_worker,
};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{self, Record};
use serde_json::{Value, json};

const HOUR_MS: u64 = 3_600_000;
const GIB: u64 = 1 << 30;

async fn limits(cluster: &Cluster, topic: &str) -> Value {
    let described = get(cluster, &format!("/admin/topics/{topic}"))
        .await
        .unwrap();
    let config = &described["config"];
    json!([config["retention_ms"], config["retention_bytes"]])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_removes_only_the_limit_that_would_delete_unread_records() {
    let (source, target) = clusters(one_broker).await;
    // The source keeps these records, but a copy is as old as the producer's timestamp.
    let old = batch::encode(
        &[Record::of("a"), Record::of("b")].map(|it| Record {
            timestamp_ms: 1,
            ..it
        }),
        None,
    );
    let kafka = source.place(1).kafka;
    let mut connection = Connection::open(kafka).await.unwrap();
    for (name, committed) in [("behind", 0), ("current", 1)] {
        let topic = json!({"name": name, "retention_ms": HOUR_MS, "retention_bytes": GIB});
        create(&source, topic).await;
        assert_eq!(connection.produce(name, 0, &old).await.unwrap().0, 0);
        publish(&source, name, 0..1).await;
        commit(&source, name, "billing", committed).await;
    }

    let mut promote = command(&source, &target, &["promote", "--topic", "*"]);
    let promoted = output(promote.env("PUBSUB_SOURCE", format!("kafka://{kafka}"))).await;
    assert!(promoted.status.success(), "{promoted:?}");

    assert_eq!(limits(&target, "behind").await, json!([null, GIB]));
    assert_eq!(limits(&target, "current").await, json!([HOUR_MS, GIB]));
    assert_eq!(records(&target, "behind", 0).await.unwrap().len(), 3);
    let text = String::from_utf8_lossy(&promoted.stderr);
    assert!(
        text.contains("alter behind --retention-ms 3600000"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_keeps_unread_records_beyond_the_size_limit() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t", "retention_ms": HOUR_MS})).await;
    publish(&source, "t", 0..200).await;
    publish(&source, "t", 200..400).await;
    commit(&source, "t", "billing", 9).await;
    let mut worker = start_worker(&source, &target, "t");
    await_committed(&target, "billing", 9).await;
    worker.kill().await.unwrap();
    call(
        &target,
        "PATCH /admin/topics/t",
        json!({"retention_bytes": 2_000}),
    )
    .await;

    let forced = output(&mut command(&source, &target, &["promote", "--force"])).await;
    assert!(forced.status.success(), "{forced:?}");
    assert_eq!(limits(&target, "t").await, json!([HOUR_MS, null]));
    assert_eq!(records(&target, "t", 0).await.unwrap().len(), 400);
}
