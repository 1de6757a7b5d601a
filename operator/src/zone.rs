//! The command `pubsub-operator zone`, which copies the zone of a Kubernetes node to a file. It
//! runs in an init container of each broker. It is needed because Kubernetes versions before 1.35
//! do not label pods with their zone.

use anyhow::Context;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, ResourceExt};
use std::path::Path;

const LABEL: &str = "topology.kubernetes.io/zone";

/// Writes the zone of the Kubernetes node `node` to `file`. The file is left empty if the node has
/// no zone label.
pub(crate) async fn write(node: &str, file: &Path) -> anyhow::Result<()> {
    // Keep a zone that was already written. Init containers run again after a node reboots, when
    // the API server may be down too. The pod is still on the same node, so the zone has not
    // changed.
    if std::fs::metadata(file).is_ok_and(|written| written.len() > 0) {
        return Ok(());
    }
    let nodes = Api::<Node>::all(crate::kubernetes().await?);
    let found = nodes
        .get_metadata(node)
        .await
        .with_context(|| format!("read the labels of node {node}"))?;
    let zone = found.labels().get(LABEL);
    if zone.is_none() {
        tracing::warn!(
            "node {node} has no label {LABEL}, so replicas are placed without regard to zones"
        );
    }
    std::fs::write(file, zone.map_or("", String::as_str))
        .with_context(|| format!("write {}", file.display()))
}
