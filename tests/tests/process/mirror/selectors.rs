//! The selectors of groups.

use super::{await_field, call, clusters, create, get, one_broker, promote, start_worker};
use pubsub_tests::cluster::Cluster;
use serde_json::{Value, json};

async fn set(cluster: &Cluster, group: &str, selector: &str, setting: &str) {
    let settings = json!({"topic": selector, setting: 7});
    call(cluster, &format!("PATCH /groups/{group}"), settings).await;
}

async fn selectors(cluster: &Cluster, group: &str) -> Value {
    get(cluster, &format!("/groups/{group}")).await.unwrap()["selectors"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_selectors_of_a_deleted_group_are_removed_and_the_targets_own_stay() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "jobs"})).await;
    create(&target, json!({"name": "local"})).await;
    set(&target, "own", "*", "max_attempts").await;
    let own = selectors(&target, "own").await;
    let mut worker = start_worker(&source, &target, "*");
    for group in ["deleted", "recreated"] {
        for selector in ["j*", "jo*", "job*", "jobs*"] {
            set(&source, group, selector, "max_attempts").await;
        }
        let expected = selectors(&source, group).await;
        await_field(&target, &format!("/groups/{group}"), "/selectors", expected).await;
    }
    worker.kill().await.unwrap();

    call(&source, "DELETE /groups/deleted", json!(null)).await;
    call(&source, "DELETE /groups/recreated", json!(null)).await;
    set(&source, "recreated", "job*", "max_attempts").await;
    set(&source, "recreated", "jobs*", "max_in_flight").await;
    set(&source, "recreated", "j*", "max_attempts").await;
    promote(&source, &target).await;

    assert_eq!(
        selectors(&target, "recreated").await,
        selectors(&source, "recreated").await
    );
    assert!(get(&target, "/groups/deleted").await.is_err());
    assert_eq!(selectors(&target, "own").await, own);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_selector_for_topics_that_do_not_exist_yet_is_copied() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "jobs"})).await;
    set(&source, "workers", "future.*", "max_attempts").await;

    let _worker = start_worker(&source, &target, "*");

    let expected = selectors(&source, "workers").await;
    await_field(&target, "/groups/workers", "/selectors", expected).await;
}
