//! Commands that an administrator can run by mistake, and that must not lose any record.

use super::managed::{brokers, reports, set};
use crate::{NAMESPACE, release, topic};
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::kind::release::{CRD, ROLL_DEADLINE, Release, forget};
use pubsub_tests::kind::topics::TopicObject;
use pubsub_tests::kind::{Call, checkout, kubectl};
use serde_json::{Value, json};

const ALL: [u32; 3] = [1, 2, 3];

async fn delete_first_pod(release: &Release) {
    let uid = release.pod_uid(1).await.unwrap();
    release.namespace.remove("pod/pubsub-broker-0").await;
    release.wait_replaced(1, &uid).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn an_empty_broker_rejoins_after_a_rollback_to_a_single_founder() {
    // This test needs its own history of Helm revisions, so it removes the shared release. The next
    // test reinstalls that release.
    let mut shared = crate::RELEASE.lock().await;
    *shared = None;
    forget(NAMESPACE).await;
    let release = Release::install(
        NAMESPACE,
        &["--set", "broker.managed=true,broker.replicaCount=1"],
    )
    .await;
    let namespace = &release.namespace;
    set(&release, "broker.replicaCount=3").await;
    reports(&release, "readyBrokers", "3").await;
    namespace
        .rolled_out("deployment/pubsub-discovery", ROLL_DEADLINE)
        .await;
    let all_vote = |listed: &[Value]| {
        listed
            .iter()
            .filter(|broker| broker["voter"] == true)
            .count()
            == 3
    };
    brokers(&release, "all three brokers vote", all_vote).await;
    let topic = Topic::create(&release, 1, "kept", "replication_factor=3").await;
    topic.wait_isr(1, &ALL).await;
    topic.publish(1, "kept").await;
    let others = crate::pods(&release, &[2, 3]).await;

    Call::of("helm", ["rollback", "pubsub", "1", "-n", NAMESPACE])
        .run()
        .await
        .unwrap();
    namespace
        .rolled_out("deployment/pubsub-discovery", ROLL_DEADLINE)
        .await;
    namespace.remove("pvc/data-pubsub-broker-0").await;
    delete_first_pod(&release).await;
    topic.wait_isr(1, &ALL).await;

    // Restart the operator, and clear the `brokers` entry of its status. When the entry reappears,
    // it must have been written by the restarted operator.
    let operator = namespace.call([
        "delete",
        "pod",
        "-l",
        "app.kubernetes.io/component=operator",
    ]);
    operator.within(ROLL_DEADLINE).run().await.unwrap();
    let clear = [
        "patch",
        "configmap/pubsub-broker-status",
        "-p",
        r#"{"data":{"brokers":null}}"#,
    ];
    namespace.call(clear).run().await.unwrap();
    reports(&release, "brokers", "VoterCannotLeave").await;
    assert_eq!(crate::pods(&release, &[2, 3]).await, others);
    assert_eq!(topic.equal_log(&ALL).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn records_outlive_the_topic_crd() {
    let held = release().await;
    let release = &held.release;
    let (name, topic) = topic(release, "undefined").await;
    topic.publish(1, "kept").await;

    kubectl(["delete", CRD])
        .within(ROLL_DEADLINE)
        .run()
        .await
        .unwrap();
    release.upgrade(&[]).await;
    release
        .namespace
        .wait(CRD, "condition=Established", ROLL_DEADLINE)
        .await;
    TopicObject::ready(&release.namespace, &name, &json!({})).await;

    assert_eq!(topic.equal_log(&ALL).await.len(), 1);
}

/// Renders the chart's Topic objects with `topic` as the only topic, applies them, and prunes all
/// other Topic objects.
async fn apply_only(release: &Release, topic: &str) {
    let chart = checkout("charts/pubsub");
    let values = format!("crds.install=false,auth.existingSecret=unused,topics[0].name={topic}");
    let template = [
        "template",
        "pubsub",
        &chart,
        "-n",
        NAMESPACE,
        "--set",
        &values,
        "-s",
        "templates/topics.yaml",
        "--kube-version=1.34.0",
    ];
    let rendered = Call::of("helm", template).run().await.unwrap();

    let apply = [
        "apply",
        "-f",
        "-",
        "--prune",
        "--prune-allowlist=pubsub.dev/v1alpha1/Topic",
        "--selector=app.kubernetes.io/component=topic",
    ];
    release
        .namespace
        .call(apply)
        .with_input(rendered)
        .run()
        .await
        .unwrap();
    TopicObject::named(&release.namespace, topic)
        .wait_ready()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn records_outlive_a_topic_that_kubectl_prunes() {
    let held = release().await;
    let release = &held.release;
    let name = unique("pruned");
    apply_only(release, &name).await;
    let topic = Topic::named(release, &name);
    topic.publish(1, "kept").await;

    apply_only(release, &unique("listed")).await;
    release
        .namespace
        .wait_gone(&format!("topic.pubsub.dev/{name}"), ROLL_DEADLINE)
        .await;

    assert_eq!(topic.equal_log(&ALL).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn encrypted_records_outlive_a_rollback_past_encryption() {
    let held = release().await;
    let release = &held.release;
    let (_, topic) = topic(release, "encrypted").await;
    let name = unique("key");
    let key = json!({"storage-key": "A".repeat(43)});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": key});
    release.namespace.apply(&secret).await.unwrap();
    release
        .upgrade(&["--set", &format!("encryption.existingSecret={name}")])
        .await;
    topic.publish(1, "encrypted").await;

    release.roll_back().await;

    topic.publish(1, "plain").await;
    assert_eq!(topic.equal_log(&ALL).await.len(), 2);
    assert_eq!(release.restarts().await.unwrap(), 0);
}
