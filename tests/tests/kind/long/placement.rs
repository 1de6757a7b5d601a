//! Where brokers are scheduled in a cluster whose nodes have no zone labels.

use crate::{NAMESPACE_END_MAX, OTHER_NAMESPACE, release};
use anyhow::ensure;
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::http::Http;
use pubsub_tests::kind::kubectl;
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::Release;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The Helm arguments that install only the brokers and the discovery service. The CRDs are
/// disabled, because they already belong to the Helm release that the other tests share.
const BROKERS_ONLY: [&str; 2] = ["--set", "crds.install=false,operator.enabled=false"];

async fn workers() -> Vec<Value> {
    let listed = kubectl([
        "get",
        "nodes",
        "-l",
        "!node-role.kubernetes.io/control-plane",
        "-o",
        "json",
    ]);
    listed.json().await.unwrap()["items"]
        .as_array()
        .unwrap()
        .clone()
}

/// Reserves 30 % of a node's CPU and memory with a pod that never starts, because its image does
/// not exist.
async fn reserve(namespace: &Namespace, node: &Value) {
    let amount = |name: &str, unit: &str| -> u64 {
        node["status"]["capacity"][name]
            .as_str()
            .unwrap()
            .trim_end_matches(unit)
            .parse()
            .unwrap()
    };
    let requests = json!({
        "cpu": format!("{}m", amount("cpu", "") * 300),
        "memory": format!("{}Ki", amount("memory", "Ki") * 3 / 10),
    });
    let name = &node["metadata"]["name"];
    let restricted = json!({
        "runAsNonRoot": true, "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    });
    let container = json!({
        "name": "placeholder", "image": "placeholder", "imagePullPolicy": "Never",
        "resources": {"requests": requests}, "securityContext": restricted,
    });
    let spec =
        json!({"nodeName": name, "terminationGracePeriodSeconds": 0, "containers": [container]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    namespace.apply(&pod).await.unwrap();
}

async fn remove(release: &Release) {
    release.uninstall().await;
    release.namespace.delete(2 * NAMESPACE_END_MAX).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn brokers_land_on_different_nodes_though_two_nodes_are_partly_reserved() {
    let _held = release().await;
    let neighbours = Namespace::fresh("pubsub-neighbours").await;
    for node in &workers().await[1..] {
        assert!(
            node["metadata"]["labels"]["topology.kubernetes.io/zone"].is_null(),
            "{node}"
        );
        reserve(&neighbours, node).await;
    }
    let release = Release::install(OTHER_NAMESPACE, &BROKERS_ONLY).await;
    let mut nodes = BTreeSet::new();
    for id in release.ids() {
        nodes.insert(release.node_of(id).await);
    }
    tokio::join!(remove(&release), neighbours.delete(NAMESPACE_END_MAX));
    assert_eq!(nodes.len(), 3, "the brokers are on {nodes:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn brokers_read_their_zone_from_the_node_where_pods_are_not_told() {
    let _held = release().await;
    let label = async |change: &str| {
        kubectl(["label", "nodes", "--all", "--overwrite", change])
            .run()
            .await
    };
    label("topology.kubernetes.io/zone=north").await.unwrap();
    // Set `PUBSUB_ZONE` to an empty string, to simulate Kubernetes before version 1.35. Those
    // versions do not pass the node's zone to the pod, so the variable is empty there.
    let values = [
        "--set-json",
        r#"broker.zoneFromNode=true,broker.extraEnv=[{"name":"PUBSUB_ZONE","value":""}]"#,
    ];
    let release = Release::install(OTHER_NAMESPACE, &[BROKERS_ONLY, values].concat()).await;
    let brokers = Http::new()
        .get(&format!("{}/admin/brokers", release.url(1)))
        .await;
    label("topology.kubernetes.io/zone-").await.unwrap();
    remove(&release).await;
    let brokers = brokers.unwrap().expect(200)["brokers"].take();
    assert_eq!(
        [0, 1, 2].map(|at| brokers[at]["zone"].as_str()),
        [Some("north"); 3],
        "{brokers}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn brokers_that_must_share_a_node_start_and_warn() {
    let _held = release().await;
    let node = workers().await[0]["metadata"]["name"]
        .as_str()
        .unwrap()
        .to_owned();
    let pinned = format!(
        "broker.nodeSelector={}",
        json!({"kubernetes.io/hostname": node})
    );
    let release = Release::install(
        OTHER_NAMESPACE,
        &[BROKERS_ONLY, ["--set-json", &pinned]].concat(),
    )
    .await;
    let warning = format!("voters 1, 2, 3 share node {node},");
    eventually(
        "health names the node",
        Duration::from_secs(30),
        async || {
            let health = Http::new()
                .get(&format!("{}/healthz/cluster", release.url(1)))
                .await?;
            ensure!(health.text().contains(&warning), "{health}");
            Ok(())
        },
    )
    .await;
    remove(&release).await;
}
