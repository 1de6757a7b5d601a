//! Claims that a worker planned before it was paused.

use super::{
    assert_read_only, await_committed, await_copy, await_field, call, clusters, command, commit,
    create, done, get, one_broker, publish, records, request, start_worker,
};
use pubsub_tests::cluster::Cluster;
use serde_json::{Value, json};

/// Returns the request that a worker plans for a topic, before any promotion.
async fn planned_claim(source: &Cluster, topic: &str, previous: Option<u64>) -> Value {
    let listing = get(source, "/admin/mirrors?all=true").await.unwrap();
    let topics = listing["topics"].as_array().unwrap();
    let listed = topics.iter().find(|it| it["name"] == topic).unwrap();
    let follow = json!({
        "source": {"cluster_id": listing["cluster_id"], "topic_id": listed["id"]},
        "previous": previous,
        "promotion_stamp": 0,
        "generation": 2,
        "settings": listed["settings"],
    });
    json!({"changes": [{"topic": topic, "action": {"follow": follow}}]})
}

async fn is_accepted(target: &Cluster, claim: Value) -> bool {
    let changed = call(target, "POST /admin/mirrors", claim).await;
    changed["results"][0].get("Ok").is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_claim_leaves_a_topic_its_own_records_and_groups() {
    let (source, target) = clusters(one_broker).await;
    for name in ["used", "empty"] {
        create(&source, json!({"name": name})).await;
        create(&target, json!({"name": name})).await;
        publish(&source, name, 0..10).await;
    }
    call(&source, "POST /admin/topics/used/purge", json!({})).await;
    publish(&target, "used", 100..103).await;
    commit(&target, "used", "readers", 1).await;

    for name in ["used", "empty"] {
        let claim = planned_claim(&source, name, Some(0)).await;
        assert!(is_accepted(&target, claim).await);
    }

    create(&source, json!({"name": "wide", "partitions": 1})).await;
    create(&target, json!({"name": "wide", "partitions": 2})).await;
    let claim = planned_claim(&source, "wide", Some(0)).await;
    let refused = call(&target, "POST /admin/mirrors", claim).await;
    let reason = refused["results"][0]["Err"].as_str().unwrap();
    assert!(reason.starts_with("wide has 2 partitions"), "{reason}");

    let path = "/admin/topics/used";
    await_field(&target, path, "/mirror/mode", json!("frozen")).await;

    let _worker = start_worker(&source, &target, "*");
    await_field(&target, path, "/mirror/mode", json!("writable")).await;
    assert_eq!(await_copy(&source, &target, "empty", 0).await.len(), 10);
    assert_read_only(&target, "POST /topics/empty/publish", json!({"value": 1})).await;

    publish(&target, "used", 103..104).await;
    assert_eq!(records(&target, "used", 0).await.unwrap().len(), 4);
    await_committed(&target, "readers", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_that_were_planned_before_a_forced_promotion_change_nothing() {
    let (source, target) = clusters(one_broker).await;
    for name in ["mirrored", "missing", "empty", "reserved"] {
        create(&source, json!({"name": name})).await;
    }
    for name in ["empty", "reserved"] {
        create(&target, json!({"name": name})).await;
    }
    for (name, previous) in [("mirrored", None), ("reserved", Some(0))] {
        let claim = planned_claim(&source, name, previous).await;
        assert!(is_accepted(&target, claim).await, "{name}");
    }

    done(&mut command(&source, &target, &["promote", "--force"])).await;

    for (name, previous) in [("missing", None), ("empty", Some(0)), ("reserved", Some(1))] {
        let claim = planned_claim(&source, name, previous).await;
        assert!(!is_accepted(&target, claim).await, "{name}");
    }
    let missing = request(&target, "GET /admin/topics/missing", Value::Null).await;
    assert_eq!(missing.unwrap().status, 404);
    for name in ["empty", "reserved"] {
        publish(&target, name, 0..1).await;
    }
}
