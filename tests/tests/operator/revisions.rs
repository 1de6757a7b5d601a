//! Rollbacks past changes that brokers cannot undo, and moves from Helm to rendered manifests.

use super::installed::{Installed, Tool};
use super::{CLUSTER, described};
use base64::prelude::*;
use pubsub_tests::cluster::topic::unique;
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_rollback_past_added_partitions_is_applied_whole_and_removes_none() {
    let cluster = CLUSTER.get().await;
    for tool in [Tool::Helm3, Tool::Helm4] {
        let name = unique("grown");
        let topic = format!("topics[0].name={name}");
        let release = Installed::new("partitions", tool, &topic).await;
        let _operator = release.operator(&cluster, &[]).await;
        let grown = format!("{topic},topics[0].spec.partitions=2");
        release.upgrade(&grown).await.unwrap();
        let object = format!("pst/{name}");
        release
            .until(&object, "/status/partitions/1/id", json!(1))
            .await;

        release.helm(&["rollback", "pubsub", "1"]).await.unwrap();

        let space = &release.space;
        space
            .until(&name, "Ready", "False", "RejectedByBroker")
            .await;
        assert_eq!(
            described(&cluster, &name).await.unwrap()["partition_count"],
            2
        );
        release.upgrade(&grown).await.unwrap();
        space.ready(&name).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn brokers_have_every_valid_key_after_a_rollback_past_encryption() {
    let cluster = CLUSTER.get().await;
    let release = Installed::new("keys", Tool::Helm4, "broker.log=info").await;
    let _operator = release.operator(&cluster, &[]).await;
    let copy = "pubsub-broker-rollback-keys";
    let mut keys = Vec::new();

    for (name, key) in [("first", [1; 32]), ("second", [255; 32])] {
        let text = BASE64_URL_SAFE_NO_PAD.encode(key) + "\n";
        let data = json!({"storage-key": text, "storage-keys-old": "mistyped"});
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data});
        release.create(&secret).await;
        release
            .upgrade(&format!("encryption.existingSecret={name}"))
            .await
            .unwrap();

        keys.push(BASE64_STANDARD.encode(key));
        keys.sort();
        let all = json!(BASE64_STANDARD.encode(keys.join(",")));
        release
            .until(&format!("secret/{copy}"), "/data/storage-keys-old", all)
            .await;
    }

    let forgotten = release.upgrade("broker.log=info").await.unwrap_err();
    assert!(
        forgotten
            .to_string()
            .contains("set encryption.existingSecret=second"),
        "{forgotten}"
    );

    release.helm(&["rollback", "pubsub", "1"]).await.unwrap();
    let old = variable(&release, "PUBSUB_STORAGE_KEYS_OLD").await;
    assert_eq!(old["valueFrom"]["secretKeyRef"]["name"], copy);
    release.upgrade("broker.log=debug").await.unwrap();
}
