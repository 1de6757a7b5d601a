//! Tests of the chart's `broker.managed` mode, in which the operator scales the cluster and the
//! user changes only the replica count.

use super::PAUSE_MAX;
use crate::{figure, judge, pods, release, topic};
use anyhow::ensure;
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::Http;
use pubsub_tests::kind::process;
use pubsub_tests::kind::release::{ROLL_DEADLINE, Release};
use pubsub_tests::kind::witness::Witness;
use pubsub_tests::workload::load::Load;
use serde_json::Value;
use std::sync::Arc;
use std::time::Instant;

pub(super) async fn set(release: &Release, setting: &str) {
    release.begin_upgrade(&["--set", setting]).await.unwrap();
}

/// Waits until the entry `key` in the operator's status ConfigMap starts with `text`.
pub(super) async fn reports(release: &Release, key: &str, text: &str) {
    eventually(&format!("{key} is {text}"), ROLL_DEADLINE, async || {
        let status = &release
            .namespace
            .get("configmap/pubsub-broker-status")
            .await?["data"];
        ensure!(
            status[key]
                .as_str()
                .is_some_and(|found| found.starts_with(text)),
            "{status}"
        );
        Ok(())
    })
    .await;
}

/// Waits until the list of brokers meets a condition, and returns it.
pub(super) async fn brokers(
    release: &Release,
    what: &str,
    holds: impl Fn(&[Value]) -> bool,
) -> Vec<Value> {
    eventually(what, ROLL_DEADLINE, async || {
        let answer = Http::new()
            .get(&format!("{}/admin/brokers", release.url(1)))
            .await?;
        ensure!(answer.status == 200, "{answer}");
        let listed = answer.json()["brokers"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        ensure!(holds(&listed), "{listed:?}");
        Ok(listed)
    })
    .await
}

fn counts(brokers: &[Value], field: &str) -> Vec<usize> {
    brokers
        .iter()
        .map(|broker| usize::try_from(broker[field].as_u64().unwrap()).unwrap())
        .collect()
}

/// Waits until the operator has finished scaling, and each broker's replica count and leader count
/// are within 10% of the mean.
async fn settles_at(release: &Release, size: usize, began: Instant) {
    reports(release, "readyBrokers", &size.to_string()).await;
    let is_even = |counts: Vec<usize>| {
        let sum: usize = counts.iter().sum();
        counts.len() == size
            && counts
                .iter()
                .all(|count| (count * size).abs_diff(sum) * 10 <= sum)
    };
    let even =
        |listed: &[Value]| is_even(counts(listed, "holds")) && is_even(counts(listed, "leads"));
    let listed = brokers(release, "replicas and leaders are even", even).await;
    let shares = (counts(&listed, "holds"), counts(&listed, "leads"));
    figure(
        &format!("replicas, leaders and time at {size} brokers"),
        (shares, began.elapsed()),
    );
}

async fn kill_operator_and_controller(release: &Release) {
    let controller = release.pod(release.controller().await);
    process::signal(&release.namespace, &controller, "KILL")
        .await
        .unwrap();
    let operators = release
        .namespace
        .list("pods", "app.kubernetes.io/component=operator")
        .await
        .unwrap();
    process::signal(
        &release.namespace,
        operators[0]["metadata"]["name"].as_str().unwrap(),
        "KILL",
    )
    .await
    .unwrap();
}

/// Creates topics until one of them has a replica on a newly added broker (id above 3), and returns
/// that topic. The test later removes the added brokers.
async fn topic_on_new_broker(release: &Arc<Release>) -> Topic {
    for _ in 0..8 {
        let topic = Topic::create(release, 1, "moved", "replication_factor=3").await;
        let url = format!("{}/admin/topics/{}", release.url(1), topic.name);
        let described = Http::new().get(&url).await.unwrap().expect(200);
        if described["replicas"]
            .as_array()
            .unwrap()
            .iter()
            .any(|id| id.as_u64() > Some(3))
        {
            return topic;
        }
    }
    panic!("new topics avoid the new brokers")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn one_value_takes_the_cluster_to_five_brokers_and_back_while_operator_and_controller_are_killed()
 {
    let held = release().await;
    let release = &held.release;
    let three = held.release.ids();
    let (name, topic) = topic(release, "managed").await;
    Topic::create(release, 1, "spread", "partitions=50&replication_factor=3").await;
    let load = Load::start(release, &topic, 1, 1);
    let witness = Witness::of(release, &name);
    load.progress(100).await;
    let before = pods(release, &three).await;
    let keep = [
        "annotate",
        "statefulset/pubsub-broker",
        "helm.sh/resource-policy=keep",
    ];
    release.namespace.call(keep).run().await.unwrap();
    set(release, "broker.managed=true").await;
    reports(release, "readyBrokers", "3").await;

    let began = Instant::now();
    set(release, "broker.replicaCount=5").await;
    let receives = |listed: &[Value]| {
        counts(listed, "holds")
            .iter()
            .skip(3)
            .any(|count| *count > 0)
    };
    brokers(release, "a new broker receives replicas", receives).await;
    kill_operator_and_controller(release).await;
    settles_at(release, 5, began).await;

    let moved = topic_on_new_broker(release).await;
    let moved_load = Load::start(release, &moved, 1, 1);
    moved_load.progress(100).await;
    let began = Instant::now();
    set(release, "broker.replicaCount=3").await;
    brokers(release, "a drain begins", |listed| {
        listed.iter().any(|broker| broker["draining"] == true)
    })
    .await;
    kill_operator_and_controller(release).await;
    settles_at(release, 3, began).await;
    moved_load.progress(100).await;
    judge(
        moved_load,
        &moved,
        &three,
        "5 to 3 managed brokers",
        PAUSE_MAX,
    )
    .await;
    for ordinal in [3, 4] {
        release
            .namespace
            .wait_gone(&format!("pvc/data-pubsub-broker-{ordinal}"), ROLL_DEADLINE)
            .await;
    }

    // Change the volume size and change it back. The storage in a kind cluster cannot expand
    // volumes, so the expansion is refused. The operator must still replace the StatefulSet after
    // each change.
    set(release, "persistence.size=20Gi").await;
    reports(release, "volumes", "ExpansionRefused").await;
    reports(release, "readyBrokers", "3").await;
    set(release, "persistence.size=10Gi").await;
    reports(release, "volumes", "Ready").await;
    reports(release, "readyBrokers", "3").await;
    release.upgrade(&["--set", "broker.managed=false"]).await;
    assert_eq!(
        pods(release, &three).await,
        before,
        "the first three brokers were replaced"
    );
    load.progress(100).await;
    judge(
        load,
        &topic,
        &three,
        "3 to 5 to 3 managed brokers",
        PAUSE_MAX,
    )
    .await;
    let seen = witness.testify().await;
    assert!(seen.lie < PAUSE_MAX, "Ready did not follow: {seen:?}");
}
