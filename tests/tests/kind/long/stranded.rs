//! Tests `broker.replaceStrandedVolumesAfter`, with which the operator replaces the local volume of
//! a lost node.

use super::PAUSE_MAX;
use super::cleanup::with_cleanup;
use super::managed::reports;
use crate::{figure, judge, pods, topic};
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::Http;
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::{ROLL_DEADLINE, Release};
use pubsub_tests::kind::topics::TopicObject;
use pubsub_tests::kind::{kubectl, node};
use pubsub_tests::workload::load::Load;
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};

const NAMESPACE: &str = "pubsub-stranded";
const GATE: &str = "deployment/pubsub-broker-rollout";
/// A publisher's pause after each record, which leaves the CPUs to Kubernetes.
const PUBLISH_PAUSE: Duration = Duration::from_millis(200);
/// The maximum time for each step of the recovery. A step that waits for Kubernetes to evict a pod
/// with the default tolerations takes longer.
const STEP_MAX: Duration = Duration::from_secs(150);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn the_volume_of_a_lost_node_is_replaced_once_all_its_data_is_elsewhere() {
    with_cleanup(&[NAMESPACE], lose_a_node()).await;
}

async fn lose_a_node() {
    let lost = dispensable_worker().await;
    let release = &install(&lost).await;
    let namespace = &release.namespace;
    let (victim, others) = brokers_on_and_off(release, &lost).await;
    let claim = format!("data-{}", release.pod(victim));
    let old_claim = claim_uid(namespace, &claim).await;
    let old_pod = release.pod_uid(victim).await.unwrap();
    let other_pods = pods(release, &others).await;

    let (name, topic) = topic(release, "stranded").await;
    let object = TopicObject::named(namespace, &name);
    // Each broker has the only replica of one of these partitions.
    let single = Topic::create(release, 1, "single", "partitions=3&replication_factor=1").await;
    let load = Load::start_paced(release, &topic, 4, 0, PUBLISH_PAUSE);
    load.progress(20).await;

    let cut = Instant::now();
    node::cut(&lost).await;
    node::wait_lost(&lost).await;
    let kept = format!(
        "VolumeStranded: no ready node can mount {claim}, but it is kept: {}/",
        single.name
    );
    reports(release, "rollout", &kept).await;
    step_ended("a stranded volume is reported", cut);
    for condition in ["condition=Blocked", "condition=Ready=false"] {
        namespace.wait(GATE, condition, STEP_MAX).await;
    }
    object.wait_cell("ISR", "2/3").await;
    object.wait_condition("Replicated", "False", "").await;
    object.wait_condition("Ready", "True", "").await;
    load.progress(20).await;
    assert_eq!(claim_uid(namespace, &claim).await, old_claim);
    assert_eq!(release.pod_uid(victim).await.unwrap(), old_pod);

    let unblocked = Instant::now();
    let url = format!("{}/admin/topics/{}", release.url(others[0]), single.name);
    let deleted = Http::new().delete(&url).await.unwrap();
    assert!(deleted.status < 300, "{deleted}");
    release.wait_replaced(victim, &old_pod).await;
    step_ended("a broker is ready with a new volume", unblocked);
    assert_ne!(claim_uid(namespace, &claim).await, old_claim);
    assert_ne!(release.node_of(victim).await, lost);

    reports(release, "phase", "Ready").await;
    namespace.wait(GATE, "condition=Ready", STEP_MAX).await;
    namespace.rolled_out(GATE, ROLL_DEADLINE).await;
    object.wait_cell("ISR", "3/3").await;
    load.progress(20).await;
    let fault = "a stranded volume replaced";
    judge(load, &topic, &release.ids(), fault, PAUSE_MAX).await;
    assert_eq!(pods(release, &others).await, other_pods);
}

/// Returns a worker that does not run the volume provisioner, which Kubernetes would move only
/// after five minutes.
async fn dispensable_worker() -> String {
    let storage = Namespace::named("local-path-storage");
    let selector = "app=local-path-provisioner";
    let provisioners = storage.list("pods", selector).await.unwrap();
    let is_free = |name: &&str| {
        provisioners
            .iter()
            .all(|pod| pod["spec"]["nodeName"] != *name)
    };

    let selector = "!node-role.kubernetes.io/control-plane";
    let names = "-o=jsonpath={.items[*].metadata.name}";
    let workers = kubectl(["get", "nodes", "-l", selector, names]);
    let workers = workers.run().await.unwrap();
    workers.split_whitespace().find(is_free).unwrap().to_owned()
}

/// Installs a release for the worst case: the operator and the discovery service are lost with the
/// node. The brokers' default placement lets two of them share a node afterwards.
async fn install(lost: &str) -> Arc<Release> {
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [lost]});
    let term = json!({"weight": 100, "preference": {"matchExpressions": [host]}});
    let near = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}});
    let placement = format!("operator.affinity={near},discovery.affinity={near}");
    let settings = "crds.install=false,broker.managed=true,broker.minReadySeconds=0,\
                    broker.replaceStrandedVolumesAfter=10s";

    let release = Release::install(NAMESPACE, &["--set", settings, "--set-json", &placement]).await;
    reports(&release, "phase", "Ready").await;
    release
}

/// Returns the only broker on a node, and the other brokers.
async fn brokers_on_and_off(release: &Release, node: &str) -> (u32, Vec<u32>) {
    let (mut on, mut off) = (Vec::new(), Vec::new());
    for id in release.ids() {
        if release.node_of(id).await == node {
            on.push(id);
        } else {
            off.push(id);
        }
    }
    assert_eq!(on.len(), 1, "brokers {on:?} are on {node}");
    (on[0], off)
}

/// Returns the UID of a claim, which must not be terminating.
async fn claim_uid(namespace: &Namespace, name: &str) -> String {
    let claim = namespace.get(&format!("pvc/{name}")).await.unwrap();
    assert!(claim["metadata"]["deletionTimestamp"].is_null(), "{claim}");
    claim["metadata"]["uid"].as_str().unwrap().to_owned()
}

fn step_ended(what: &str, began: Instant) {
    let took = began.elapsed();
    figure(what, took);
    assert!(took < STEP_MAX, "{what} only after {took:?}");
}
