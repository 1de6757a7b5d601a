//! Rollbacks past changes that brokers cannot undo, and moves from Helm to rendered manifests.

use super::installed::{Installed, Tool};
use serde_json::{Value, json};

/// Returns a variable of the brokers' container, or null.
async fn variable(release: &Installed, name: &str) -> Value {
    let set = release.get("statefulset/pubsub-broker").await.unwrap();
    let all = set["spec"]["template"]["spec"]["containers"][0]["env"].as_array();
    json!(all.unwrap().iter().find(|it| it["name"] == name))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_release_with_a_generated_secret_moves_to_rendered_manifests() {
    for (from, to) in [
        (Tool::Helm3, Tool::Kubectl),
        (Tool::Helm4, Tool::KubectlServerSide),
    ] {
        let first = Installed::new("moving", from, "auth.existingSecret=").await;

        let moved =
            Installed::in_space(first.space, to, "auth.existingSecret=pubsub-cluster").await;

        let secret = variable(&moved, "PUBSUB_CLUSTER_SECRET").await;
        let key = json!({"name": "pubsub-cluster", "key": "cluster-secret"});
        assert_eq!(secret["valueFrom"]["secretKeyRef"], key, "{to:?}");
    }
}
