//! Schemas, those of a registry and a topic's own, and the other settings that describe records.

use super::{await_copy, await_field, call, clusters, create, one_broker};
use super::{promote, publish, records, request, signal, start_worker};
use rustix::process::Signal;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn no_record_reaches_the_standby_before_its_schema() {
    let (source, target) = clusters(one_broker).await;
    for name in ["_schemas", "orders"] {
        create(&source, json!({"name": name})).await;
    }
    let worker = start_worker(&source, &target, "*");
    publish(&source, "orders", 0..1).await;
    await_copy(&source, &target, "orders", 0).await;

    // Copying these takes many requests, and the record that follows them only one.
    signal(&worker, Signal::STOP);
    for _ in 0..24 {
        let schema = json!({"value": "s".repeat(1_000_000)});
        call(&source, "POST /topics/_schemas/publish", schema).await;
    }
    publish(&source, "orders", 1..2).await;
    signal(&worker, Signal::CONT);

    let waiting = "GET /topics/orders/records?partition=0&from=1&wait_ms=20000";
    let copied = call(&target, waiting, json!(null)).await;
    signal(&worker, Signal::STOP);
    assert_eq!(copied["records"][0]["value"], 1);
    assert_eq!(records(&target, "_schemas", 0).await.unwrap().len(), 24);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_copies_older_invalid_records_and_then_enforces_the_schema() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "orders"})).await;
    publish(&source, "orders", 0..3).await;
    let schema = json!({"type": "object"});
    let settings = json!({"value_format": "json", "validation": "enforce", "schema": schema});
    call(&source, "PATCH /admin/topics/orders", settings).await;

    let _worker = start_worker(&source, &target, "orders");
    assert_eq!(await_copy(&source, &target, "orders", 0).await.len(), 3);
    let schema = json!({"type": "array"});
    let settings = json!({"schema": schema});
    call(&source, "PATCH /admin/topics/orders", settings).await;
    await_field(&target, "/admin/topics/orders", "/config/schema", schema).await;

    promote(&source, &target).await;
    let operation = "POST /topics/orders/publish";
    let rejected = request(&target, operation, json!({"value": {}})).await;
    rejected.unwrap().expect_problem(422, "VALIDATION_FAILED");
    call(&target, operation, json!({"value": []})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_takes_the_partitioner_and_format_of_its_source() {
    let (source, target) = clusters(one_broker).await;
    for name in ["absent", "declared"] {
        let topic = json!({"name": name, "partitioner": "crc32c", "value_format": "legacy"});
        create(&source, topic).await;
        publish(&source, name, 0..1).await;
    }
    let declared = json!({"name": "declared", "owner": {"uid": "operator"}});
    create(&target, declared).await;

    let _worker = start_worker(&source, &target, "*");
    for name in ["absent", "declared"] {
        await_copy(&source, &target, name, 0).await;
        let topic = call(&target, &format!("GET /admin/topics/{name}"), json!(null)).await;
        for unstated in ["partitioner", "value_format"] {
            assert!(topic["config"][unstated].is_null(), "{topic}");
        }
    }
}
