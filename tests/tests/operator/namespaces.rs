//! Teams in different namespaces. A team gets access to another team's records only with that
//! team's consent.

use super::{CLUSTER, ask, described, space};
use anyhow::ensure;
use pubsub_tests::apiserver::{Operator, Space, TOPIC_DEADLINE};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::unique;
use serde_json::{Value, json};

/// Starts an operator in its own namespace, which watches the namespaces of two teams. If `adopts`
/// is set, the second team may adopt unmanaged topics.
async fn teams(cluster: &Cluster, adopts: bool) -> (Operator, Space, Space) {
    let home = space("home").await;
    let one = space("team-a").await;
    let other = space("team-b").await;
    let watched = format!("{},{}", one.name, other.name);
    let adopters = if adopts { &other.name } else { &home.name };
    let settings = [
        ("PUBSUB_WATCH", watched.as_str()),
        ("PUBSUB_RESYNC_SECONDS", "2"),
        ("PUBSUB_ADOPT_UNMANAGED", adopters.as_str()),
    ];
    (
        Operator::of(&home, "operator-0", cluster, &settings),
        one,
        other,
    )
}

async fn publish(cluster: &Cluster, topic: &str) {
    ask(
        cluster,
        "POST",
        &format!("/topics/{topic}/publish"),
        &json!({"value": "private"}),
    )
    .await;
}

/// Creates a topic that no Topic object owns, and publishes one record to it. Brokers create
/// dead-letter topics in the same way, without an owner.
async fn unmanaged(cluster: &Cluster, topic: &str) {
    ask(cluster, "POST", "/admin/topics", &json!({"name": topic})).await;
    publish(cluster, topic).await;
}

async fn records(cluster: &Cluster, topic: &str) -> usize {
    let read = ask(
        cluster,
        "GET",
        &format!("/topics/{topic}/records?from=earliest"),
        &Value::Null,
    )
    .await;
    read["records"].as_array().unwrap().len()
}

async fn owns(team: &Space, name: &str, spec: &Value) {
    team.apply(name, spec).await.unwrap();
    team.ready(name).await;
}

/// Applies a Topic object that attempts to adopt the existing topic `topic`, and checks that the
/// operator rejects the object with `reason`. Returns the operator's message. The rejection matters
/// because an object that adopts a topic can later delete that topic.
async fn rejected(team: &Space, name: &str, topic: &str, reason: &str) -> String {
    team.apply(
        name,
        &json!({"topicName": topic, "adoptionPolicy": "Adopt"}),
    )
    .await
    .unwrap();
    let verdict = eventually("the operator decides", TOPIC_DEADLINE, async || {
        let conditions = team.get(name).await?.status.unwrap_or_default().conditions;
        let accepted = conditions
            .into_iter()
            .find(|found| found.type_ == "Accepted" && found.status != "Unknown");
        accepted.ok_or_else(|| anyhow::anyhow!("no verdict yet"))
    });
    let verdict = verdict.await;
    assert_eq!(
        (verdict.status.as_str(), verdict.reason.as_str()),
        ("False", reason),
        "{verdict:?}"
    );
    verdict.message
}

async fn remove(team: &Space, name: &str) {
    team.delete(name).await.unwrap();
    team.gone(name).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn dead_letters_belong_to_the_namespace_of_their_topic() {
    let cluster = CLUSTER.get().await;
    let (_operator, one, other) = teams(&cluster, true).await;
    let jobs = unique("jobs");
    let dead = format!("{jobs}.dead");
    owns(&one, "jobs", &json!({"topicName": jobs})).await;
    rejected(&other, "early", &dead, "NameConflict").await;
    remove(&other, "early").await;
    assert_eq!(
        described(&cluster, &dead).await,
        None,
        "it would have received the dead letters"
    );
    unmanaged(&cluster, &dead).await;
    assert!(
        rejected(&other, "dead", &dead, "NameConflict")
            .await
            .contains(&one.name)
    );
    remove(&other, "dead").await;

    remove(&one, "jobs").await;
    rejected(&other, "dead", &dead, "NameConflict").await;
    rejected(&other, "jobs", &jobs, "NameConflict").await;
    owns(&one, "dead", &json!({"topicName": dead})).await;
    assert_eq!(records(&cluster, &dead).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn an_unmanaged_topic_is_adopted_only_with_the_administrators_consent() {
    let cluster = CLUSTER.get().await;
    let (_operator, one, trusted) = teams(&cluster, true).await;
    let topic = unique("by-hand");
    let second = unique("by-hand");
    for name in [&topic, &second] {
        unmanaged(&cluster, name).await;
    }
    rejected(&one, "t", &topic, "ExistsUnmanaged").await;
    // Create and delete a Topic object with the `Retain` policy, for a topic that this namespace
    // never owned. The deletion must not make the namespace the topic's owner. A later attempt to
    // adopt the topic must still fail.
    one.apply(
        "t",
        &json!({"topicName": topic, "deletionPolicy": "Retain"}),
    )
    .await
    .unwrap();
    one.until("t", "Accepted", "False", "ExistsUnmanaged").await;
    remove(&one, "t").await;
    owns(&trusted, "t", &json!({"topicName": second})).await;
    let message = rejected(&one, "t", &topic, "ExistsUnmanaged").await;

    let (_, advice) = message.split_once("PATCH ").unwrap();
    let (path, body) = advice.split_once(" with ").unwrap();
    ask(
        &cluster,
        "PATCH",
        path,
        &serde_json::from_str(body).unwrap(),
    )
    .await;
    one.ready("t").await;
    assert_eq!(records(&cluster, &topic).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn the_records_of_a_deleted_topic_are_not_inherited_by_another_namespace() {
    let cluster = CLUSTER.get().await;
    let (_operator, one, other) = teams(&cluster, true).await;
    let deleted = unique("deleted");
    let retained = unique("retained");
    for (name, topic, policy) in [
        ("deleted", &deleted, "Delete"),
        ("retained", &retained, "Retain"),
    ] {
        owns(
            &one,
            name,
            &json!({"topicName": topic, "deletionPolicy": policy}),
        )
        .await;
        publish(&cluster, topic).await;
        rejected(&other, name, topic, "NameConflict").await;
        remove(&one, name).await;
    }
    other.ready("deleted").await;
    assert_eq!(records(&cluster, &deleted).await, 0, "it is a new topic");

    eventually(
        "the retained topic stays with its namespace",
        TOPIC_DEADLINE,
        async || {
            let owner = described(&cluster, &retained).await.unwrap()["config"]["owner"].take();
            ensure!(
                owner["kind"] == "Namespace" && owner["namespace"] == one.name.as_str(),
                "{owner}"
            );
            Ok(())
        },
    )
    .await;
    remove(&other, "retained").await;
    rejected(&other, "retained", &retained, "NameConflict").await;
    owns(&one, "again", &json!({"topicName": retained})).await;
    assert_eq!(
        records(&cluster, &retained).await,
        1,
        "its own namespace gets the records back"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn an_owner_can_transfer_its_records_to_another_namespace() {
    let cluster = CLUSTER.get().await;
    let (_operator, one, other) = teams(&cluster, false).await;
    let topic = unique("moved");
    owns(
        &one,
        "t",
        &json!({"topicName": topic, "deletionPolicy": "Retain", "transferTo": other.name}),
    )
    .await;
    publish(&cluster, &topic).await;
    rejected(&other, "t", &topic, "NameConflict").await;
    remove(&one, "t").await;
    other.ready("t").await;
    assert_eq!(records(&cluster, &topic).await, 1);
    rejected(&one, "t", &topic, "NameConflict").await;
}
