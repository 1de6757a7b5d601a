//! Edits of resources and topics that must not cost records.

use super::{CLUSTER, ask, described, space};
use pubsub_tests::apiserver::Operator;
use pubsub_tests::cluster::await_condition::fault_lasts;
use pubsub_tests::cluster::topic::unique;
use serde_json::json;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_topic_passes_to_an_object_that_is_applied_just_after_the_deletion() {
    let space = space("successor").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(&space, "operator-0", &cluster, &[]);
    let spec = json!({"topicName": unique("renamed")});
    space.apply("first", &spec).await.unwrap();
    let before = space.ready("first").await.status.unwrap();
    // A deletion in the second of the CRD's creation is taken for one of an earlier CRD.
    fault_lasts(Duration::from_secs(1)).await;

    space.delete("first").await.unwrap();
    space.apply("second", &spec).await.unwrap();

    space.gone("first").await;
    let after = space.ready("second").await.status.unwrap();
    assert_eq!(after.topic_id, before.topic_id);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_deletion_that_orphans_keeps_the_topic() {
    let space = space("orphaning").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(&space, "operator-0", &cluster, &[]);
    let topic = unique("orphan");
    space
        .apply("t", &json!({"topicName": topic}))
        .await
        .unwrap();
    space.ready("t").await;

    let delete = [
        "-n",
        &space.name,
        "delete",
        "pst/t",
        "--cascade=orphan",
        "--wait=false",
    ];
    space.server.kubectl(&delete).await.unwrap();

    space.event("t", "Retained").await;
    assert!(described(&cluster, &topic).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn partitions_that_were_added_by_hand_get_a_warning_and_block_no_other_setting() {
    let space = space("grown").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(&space, "operator-0", &cluster, &[]);
    let topic = unique("grown");
    let spec = |duration| json!({"topicName": topic, "retention": {"duration": duration}});
    space.apply("t", &spec("1h")).await.unwrap();
    space.ready("t").await;

    let path = format!("/admin/topics/{topic}");
    let altered = ask(&cluster, "PATCH", &path, &json!({"partitions": 2})).await;
    space.until("t", "Ready", "False", "RejectedByBroker").await;
    space.apply("t", &spec("2h")).await.unwrap();

    let told = space.event("t", "Updated").await;
    assert!(told.contains("from 3600000 to 7200000"), "{told}");
    let warnings = altered["warnings"].to_string();
    assert!(warnings.contains("the operator reverts"), "{altered}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn declared_kafka_settings_are_enforced_and_the_others_are_kept() {
    let space = space("kafka-settings").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(&space, "operator-0", &cluster, &[]);
    let topic = unique("lagging");
    let spec = |name: &str| json!({"topicName": topic, "kafkaSettings": {name: "060000"}});
    space
        .apply("t", &spec("min.compaction.lag.ms"))
        .await
        .unwrap();
    space.ready("t").await;

    let settings = |lag| json!({"min.compaction.lag.ms": lag, "delete.retention.ms": "5"});
    let path = format!("/admin/topics/{topic}");
    ask(
        &cluster,
        "PATCH",
        &path,
        &json!({"kafka_settings": settings("1")}),
    )
    .await;
    space.event("t", "DriftCorrected").await;
    let found = described(&cluster, &topic).await.unwrap();
    assert_eq!(found["config"]["kafka_settings"], settings("60000"));

    for name in ["retention.ms", "min.compaction.lag"] {
        space.apply("t", &spec(name)).await.unwrap();
        space.until("t", "Accepted", "False", "NotSupported").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_retention_that_would_delete_unfinished_jobs_is_held_until_the_spec_allows_that() {
    let space = space("held").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(&space, "operator-0", &cluster, &[]);
    let topic = unique("backlog");
    let mut spec = json!({"topicName": topic, "retention": {"duration": "1h"}});
    space.apply("t", &spec).await.unwrap();
    space.ready("t").await;
    let group = format!("/groups/{}", unique("workers"));
    ask(&cluster, "PATCH", &group, &json!({"topic": topic})).await;
    ask(
        &cluster,
        "POST",
        &format!("/topics/{topic}/publish"),
        &json!({"value": 1}),
    )
    .await;
    let retention = async || {
        ask(
            &cluster,
            "GET",
            &format!("/admin/topics/{topic}"),
            &json!(null),
        )
        .await["config"]["retention_ms"]
            .clone()
    };

    spec["retention"]["duration"] = "1ms".into();
    space.apply("t", &spec).await.unwrap();
    space.until("t", "Stalled", "True", "WouldLoseJobs").await;
    let told = space.event("t", "WouldLoseJobs").await;
    assert!(told.contains("never gets 1 unfinished job"), "{told}");
    assert_eq!(retention().await, 3_600_000);

    spec["allowLoss"] = true.into();
    space.apply("t", &spec).await.unwrap();
    assert_eq!(space.event("t", "Effect").await, told);
    assert_eq!(retention().await, 1);
}
