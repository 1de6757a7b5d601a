//! Tests of the init container that looks up the zone of a broker's Kubernetes node.

use super::space;
use pubsub_tests::cluster::process::binary;
use serde_json::json;
use std::process::Command;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn the_zone_is_copied_from_the_node_and_kept_when_the_node_cannot_be_read() {
    let server = space("zone").await.server;
    let copy = |node: &str, file: &str| {
        let file = server.dir().join(file);
        let mut command = Command::new(binary("pubsub-operator"));
        command
            .env("KUBECONFIG", server.dir().join("plane/kubeconfig"))
            .args(["zone", "--node", node, "--file"])
            .arg(&file);
        command
            .output()
            .unwrap()
            .status
            .success()
            .then(|| std::fs::read_to_string(file).unwrap())
    };
    for (name, labels) in [
        ("zoned", json!({"topology.kubernetes.io/zone": "north"})),
        ("plain", json!({})),
    ] {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}});
        server
            .kubectl_with(&["apply", "-f", "-"], &node.to_string())
            .await
            .unwrap();
    }
    let found = [
        copy("zoned", "zone-a"),
        copy("plain", "zone-b"),
        copy("missing", "zone-c"),
        copy("missing", "zone-a"),
        // The volume has moved to another node.
        copy("plain", "zone-a"),
    ];
    server
        .kubectl(&["delete", "node", "zoned", "plain"])
        .await
        .unwrap();
    assert_eq!(
        found.each_ref().map(Option::as_deref),
        [Some("north"), Some(""), None, Some("north"), Some("")]
    );
}
