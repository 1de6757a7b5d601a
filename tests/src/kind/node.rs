//! The nodes of the kind cluster. They are containers, so tests can stop them.

use super::{Call, kubectl};
use crate::cluster::await_condition::eventually;
use anyhow::{Context, bail};
use std::time::Duration;

/// How long the cluster may take to detect that a node is down or up again.
const NOTICE_DEADLINE: Duration = Duration::from_secs(120);
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

/// Returns the address of the control plane node, which is never stopped.
///
/// # Errors
/// When the API server reports no address.
pub async fn control_plane_address() -> anyhow::Result<String> {
    let nodes = kubectl(["get", "nodes", "-l", CONTROL_PLANE, "-o", "json"])
        .json()
        .await?;
    let addresses = nodes["items"][0]["status"]["addresses"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    let internal = addresses
        .iter()
        .find(|address| address["type"] == "InternalIP");
    let address = internal.and_then(|address| address["address"].as_str());
    address
        .map(str::to_owned)
        .with_context(|| format!("no address in {addresses:?}"))
}

/// Makes the control plane forget the connections that it has routed to brokers. One that a lost
/// pod never closed would send a new connection from the same client port to that pod.
///
/// # Panics
/// When the node can't be reached.
pub async fn forget_connections() {
    let name = "-o=jsonpath={.items[0].metadata.name}";
    let node = kubectl(["get", "nodes", "-l", CONTROL_PLANE, name])
        .run()
        .await
        .expect("there is a control plane");

    // `conntrack` exits with 1 if there is nothing to delete.
    let delete = "conntrack -D -p tcp --reply-port-src 8080 || [ $? = 1 ]";
    Call::of("docker", ["exec", &node, "sh", "-c", delete])
        .run()
        .await
        .expect("the connections can be deleted");
}

/// Kills a node's container, to simulate a power failure.
///
/// # Panics
/// When the node can't be stopped.
pub async fn cut(node: &str) {
    Call::of("docker", ["kill", node])
        .run()
        .await
        .expect("the node can be stopped");
}

/// Waits until the cluster has detected that a node is unresponsive.
pub async fn wait_lost(node: &str) {
    wait_ready(node, "Unknown").await;
}

/// Starts a stopped node and waits until the cluster has noticed.
///
/// # Panics
/// When it can't be started.
pub async fn start(node: &str) {
    Call::of("docker", ["start", node])
        .run()
        .await
        .expect("the node can be started");
    wait_ready(node, "True").await;
}

/// Cordons a node, so that no new pods are scheduled on it. If a pod's volume is on that node and
/// the pod is recreated, the new pod stays pending.
///
/// # Panics
/// When the API server rejects the request.
pub async fn close(node: &str) {
    kubectl(["cordon", node])
        .run()
        .await
        .expect("the node can be closed");
}

/// Uncordons a node.
///
/// # Panics
/// When the API server rejects the request.
pub async fn open(node: &str) {
    kubectl(["uncordon", node])
        .run()
        .await
        .expect("the node can be opened");
}

/// Starts all stopped nodes and uncordons all cordoned ones.
///
/// # Panics
/// When a node can't be started.
pub async fn start_all() {
    let names = kubectl(["get", "nodes", "-o", "name"])
        .run()
        .await
        .expect("a list of nodes");
    for node in names.lines().map(|name| name.trim_start_matches("node/")) {
        let running = Call::of("docker", ["inspect", "-f", "{{.State.Running}}", node])
            .run()
            .await;
        if running.expect("the node is a container").trim() != "true" {
            start(node).await;
        }
        open(node).await;
    }
}

async fn wait_ready(node: &str, wanted: &str) {
    let path = r#"-o=jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;
    eventually(
        &format!("node {node} is ready: {wanted}"),
        NOTICE_DEADLINE,
        async || {
            let status = kubectl(["get", "node", node, path, "--request-timeout", "10s"])
                .run()
                .await?;
            if status == wanted {
                Ok(())
            } else {
                bail!("it is {status}")
            }
        },
    )
    .await;
}
