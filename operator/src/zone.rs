//! The command `pubsub-operator zone`, which copies the zone of a Kubernetes node to a file. It
//! runs in an init container of each broker. It is needed because Kubernetes versions before 1.35
//! do not label pods with their zone.

use anyhow::Context;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, ResourceExt};
use std::path::Path;
use std::time::Duration;
use tracing::warn;

const LABEL: &str = "topology.kubernetes.io/zone";
/// The timeout for reading the node. The broker does not start in the meantime.
const READ_TIME_MAX: Duration = Duration::from_secs(10);

/// Writes the zone of the Kubernetes node `node` to `file`. The file is left empty if the node has
/// no zone label. It is on the broker's volume, so it may hold the zone of an earlier node.
pub(crate) async fn write(node: &str, file: &Path) -> anyhow::Result<()> {
    let written = std::fs::read_to_string(file).ok();
    let zone = match read(node).await {
        Ok(zone) => zone,
        // Init containers run again after a node reboots, when the API server may be down too.
        Err(error) if written.as_ref().is_some_and(|zone| !zone.is_empty()) => {
            warn!("{error:#}: the broker keeps its previous zone");
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    if zone.is_empty() {
        warn!("node {node} has no label {LABEL}, so replicas are placed without regard to zones");
    }

    // A broker must be able to restart while its disk is full.
    if written.as_ref() == Some(&zone) {
        return Ok(());
    }
    std::fs::write(file, zone).with_context(|| format!("write {}", file.display()))
}

/// Returns a node's zone, which is empty if the node has none.
async fn read(node: &str) -> anyhow::Result<String> {
    let nodes = Api::<Node>::all(crate::kubernetes().await?);
    let action = || format!("read the labels of node {node}");
    let found = tokio::time::timeout(READ_TIME_MAX, nodes.get_metadata(node))
        .await
        .with_context(action)?
        .with_context(action)?;
    Ok(found.labels().get(LABEL).cloned().unwrap_or_default())
}
