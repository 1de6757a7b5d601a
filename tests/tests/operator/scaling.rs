//! Tests of `broker.managed`: handing the StatefulSet over to the operator with each installation
//! tool, scaling down, and volumes. The tests simulate the kubelet and the Kubernetes controllers.

use super::installed::{Installed, Tool};
use super::{CLUSTER, ask, described};
use anyhow::ensure;
use pubsub_tests::apiserver::TOPIC_DEADLINE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use serde_json::{Value, json};

const SET: &str = "statefulset/pubsub-broker";

/// Returns the StatefulSet's UID and generation, which change when it is recreated or its spec is
/// written.
async fn version(release: &Installed) -> [Value; 2] {
    let metadata = &release.get(SET).await.unwrap()["metadata"];
    [metadata["uid"].clone(), metadata["generation"].clone()]
}

async fn hand_over_and_back(tool: Tool) {
    let cluster = CLUSTER.get().await;
    let four = "broker.replicaCount=4,broker.podAnnotations.old=yes";
    let release = Installed::new("handover", tool, four).await;
    let _operator = release.operator(&cluster, &[]).await;
    let installed = version(&release).await;
    let managed = format!("{four},broker.managed=true");
    if matches!(tool, Tool::Helm3 | Tool::Helm4) {
        let refused = release.upgrade(&managed).await.unwrap_err().to_string();
        assert!(
            refused.contains("annotate statefulset pubsub-broker helm.sh/resource-policy=keep"),
            "{refused}"
        );
        release
            .kubectl("annotate statefulset pubsub-broker helm.sh/resource-policy=keep")
            .await
            .unwrap();
    }
    release.upgrade(&managed).await.unwrap();
    release.reports("brokers", "0 of 4 brokers are ready").await;
    assert_eq!(
        version(&release).await,
        installed,
        "the handover changed the spec"
    );
    release
        .until(SET, "/metadata/ownerReferences/0/kind", json!("Service"))
        .await;

    let five = "broker.replicaCount=5,broker.managed=true";
    release.upgrade(five).await.unwrap();
    let grown = release.until(SET, "/spec/replicas", json!(5)).await;
    assert_eq!(
        grown["spec"]["template"]["metadata"]["annotations"],
        Value::Null,
        "a removed setting stayed"
    );
    let grown = version(&release).await;
    eventually("the guard is in force", TOPIC_DEADLINE, async || {
        let scaled = release
            .kubectl("scale statefulset pubsub-broker --replicas=4 --dry-run=server")
            .await;
        ensure!(
            scaled.is_err_and(|error| error.to_string().contains("only the operator may remove"))
        );
        Ok(())
    })
    .await;
    // A rollback to four brokers must fail, because only the operator may scale the StatefulSet
    // down. Attempt it twice. Helm 3 aborts the first attempt for an unrelated reason, so only its
    // second attempt reaches the check that forbids scaling down.
    for _ in 0..2 {
        let back = match tool {
            Tool::Kubectl | Tool::KubectlPrune | Tool::KubectlServerSide | Tool::Flux => {
                release.upgrade(four).await
            }
            Tool::Helm3 | Tool::Helm4 => {
                release
                    .helm(&["rollback", "pubsub", "1", "--no-hooks"])
                    .await
            }
        };
        assert!(back.is_err(), "{back:?}");
    }
    release.upgrade(five).await.unwrap();
    release.upgrade("broker.replicaCount=5").await.unwrap();
    assert_eq!(
        version(&release).await,
        grown,
        "a rollback or switching off changed the spec"
    );

    release
        .upgrade("broker.replicaCount=6,broker.log=debug")
        .await
        .unwrap();
    assert_eq!(release.get(SET).await.unwrap()["spec"]["replicas"], 6);
    if matches!(tool, Tool::Helm3 | Tool::Helm4) {
        release
            .helm(&["rollback", "pubsub", "3", "--no-hooks"])
            .await
            .unwrap();
        release.until(SET, "/spec/replicas", json!(5)).await;
        assert_eq!(
            version(&release).await[0],
            installed[0],
            "the rollback deleted the StatefulSet"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn helm_3_hands_the_brokers_over_and_back_without_removing_one() {
    hand_over_and_back(Tool::Helm3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn helm_4_hands_the_brokers_over_and_back_without_removing_one() {
    hand_over_and_back(Tool::Helm4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn flux_hands_the_brokers_over_and_back_without_removing_one() {
    hand_over_and_back(Tool::Flux).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn kubectl_hands_the_brokers_over_and_back_without_removing_one() {
    hand_over_and_back(Tool::Kubectl).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn unmanaged_brokers_are_removed_and_added_again_without_a_field_conflict() {
    let release = Installed::new("unmanaged", Tool::Helm4, "broker.replicaCount=4").await;
    let refused = release
        .upgrade("broker.replicaCount=3")
        .await
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("annotate pod pubsub-broker-3 pubsub.dev/drained=true"),
        "{refused}"
    );
    release
        .kubectl("run pubsub-broker-3 --image=pubsub --annotations=pubsub.dev/drained=true")
        .await
        .unwrap();
    for count in [3, 5] {
        release
            .upgrade(&format!("broker.replicaCount={count}"))
            .await
            .unwrap();
        assert_eq!(release.get(SET).await.unwrap()["spec"]["replicas"], count);
    }
}

pub(crate) async fn bind_claim(release: &Installed, ordinal: u32, class: &str) {
    let name = format!("data-pubsub-broker-{ordinal}");
    let size = json!({"storage": "10Gi"});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": {"requests": size}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec});
    release.create(&claim).await;
    set_status(
        release,
        &format!("pvc/{name}"),
        json!({"phase": "Bound", "capacity": size}),
    )
    .await;
}

pub(crate) async fn set_status(release: &Installed, object: &str, status: Value) {
    let patch = format!(
        "patch {object} --subresource=status --type=merge -p {}",
        json!({"status": status})
    );
    release.kubectl(&patch).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn brokers_are_drained_removed_and_forgotten_once_every_topic_fits() {
    let cluster = Cluster::ready(Settings {
        brokers: 5,
        ..Settings::default()
    })
    .await;
    let release = Installed::new(
        "shrink",
        Tool::Kubectl,
        "broker.managed=true,broker.replicaCount=5",
    )
    .await;
    let operator = release.operator(&cluster, &[]).await;
    for ordinal in 2..5 {
        bind_claim(&release, ordinal, "any").await;
    }
    release.until(SET, "/spec/replicas", json!(5)).await;
    ask(
        &cluster,
        "POST",
        "/admin/topics?name=wide&replication_factor=4",
        &Value::Null,
    )
    .await;
    ask(
        &cluster,
        "POST",
        "/admin/topics?name=single&partitions=5&replication_factor=1",
        &Value::Null,
    )
    .await;
    for (count, reason) in [(2, "broker 3 is a voter"), (3, "topic wide has 4 replicas")] {
        release
            .upgrade(&format!("broker.managed=true,broker.replicaCount={count}"))
            .await
            .unwrap();
        assert_eq!(release.reports("brokers", reason).await["phase"], "Blocked");
    }
    let metrics = Http::new()
        .get(&format!("{}/metrics", operator.url))
        .await
        .unwrap()
        .text();
    for line in ["scaling_blocked 1", "brokers_wanted 3", "brokers_current 5"] {
        assert!(
            metrics.contains(&format!("pubsub_operator_{line}")),
            "{line}: {metrics}"
        );
    }
    release
        .space
        .event("pubsub-broker-status", "ReplicasDoNotFit")
        .await;

    ask(&cluster, "DELETE", "/admin/topics/wide", &Value::Null).await;
    release
        .space
        .event("pubsub-broker-status", "DrainStarted")
        .await;
    operator.kill();
    let _operator = release.operator(&cluster, &[]).await;
    release.until(SET, "/spec/replicas", json!(3)).await;
    let holds = async || {
        let listed = ask(&cluster, "GET", "/admin/brokers", &Value::Null).await;
        listed["brokers"]
            .as_array()
            .unwrap()
            .iter()
            .map(|broker| broker["holds"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(holds().await[3..], [0, 0]);
    for id in [4, 5] {
        cluster.sigterm(id).await.unwrap();
    }
    set_status(&release, SET, json!({"replicas": 3, "readyReplicas": 3})).await;
    release.reports("readyBrokers", "3").await;
    assert_eq!(holds().await.len(), 3);
    for ordinal in 2..5 {
        let claim = release
            .get(&format!("pvc/data-pubsub-broker-{ordinal}"))
            .await
            .unwrap();
        assert_eq!(
            claim["metadata"]["deletionTimestamp"].is_string(),
            ordinal > 2,
            "{claim}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn claims_are_expanded_or_the_storage_class_is_named_and_new_claims_get_the_size() {
    let release = Installed::new("volumes", Tool::Kubectl, "broker.managed=true").await;
    let _operator = release.operator(&*CLUSTER.get().await, &[]).await;
    let class = release.space.name.as_str();
    let kind = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": class}, "provisioner": "test"});
    release.create(&kind).await;
    bind_claim(&release, 0, class).await;
    release.reports("volumes", "Ready: 10Gi").await;

    release
        .upgrade("broker.managed=true,persistence.size=20Gi")
        .await
        .unwrap();
    release
        .until(SET, "/metadata/finalizers", json!(["orphan"]))
        .await;
    release
        .kubectl(&format!(
            r#"patch {SET} --type=merge -p {{"metadata":{{"finalizers":null}}}}"#
        ))
        .await
        .unwrap();
    let size = "/spec/resources/requests/storage";
    release
        .until(
            SET,
            &format!("/spec/volumeClaimTemplates/0{size}"),
            json!("20Gi"),
        )
        .await;
    let refused = format!("(storage class {class}) cannot be expanded to 20Gi");
    assert_eq!(
        release.reports("volumes", &refused).await["phase"],
        "Blocked"
    );

    release
        .kubectl(&format!(
            r#"patch storageclass {class} -p {{"allowVolumeExpansion":true}}"#
        ))
        .await
        .unwrap();
    release
        .until("pvc/data-pubsub-broker-0", size, json!("20Gi"))
        .await;
    release.reports("volumes", "Expanding").await;
    set_status(
        &release,
        "pvc/data-pubsub-broker-0",
        json!({"capacity": {"storage": "20Gi"}}),
    )
    .await;
    release.reports("volumes", "Ready: 20Gi").await;
}

async fn remove_claim(release: &Installed, ordinal: u32) {
    let claim = format!("pvc/data-pubsub-broker-{ordinal}");
    release
        .kubectl(&format!(
            r#"patch {claim} -p {{"metadata":{{"finalizers":null}}}}"#
        ))
        .await
        .unwrap();
    release.kubectl(&format!("delete {claim}")).await.unwrap();
}

async fn records_cluster(release: &Installed, cluster: &Cluster) {
    let metadata = ask(cluster, "GET", "/metadata", &Value::Null).await;
    release
        .reports("clusterId", metadata["cluster_id"].as_str().unwrap())
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_second_cluster_is_not_obeyed_until_the_first_has_no_claim_left() {
    let first = CLUSTER.get().await;
    let second = Cluster::ready(Settings {
        brokers: 1,
        voters: vec![1],
        ..Settings::default()
    })
    .await;
    let release = Installed::new(
        "second",
        Tool::Helm3,
        "broker.managed=true,broker.replicaCount=1",
    )
    .await;
    release
        .upgrade("broker.managed=true,broker.replicaCount=3")
        .await
        .unwrap();
    for ordinal in 0..3 {
        bind_claim(&release, ordinal, "any").await;
    }
    let operator = release.operator(&first, &[]).await;
    records_cluster(&release, &first).await;
    release
        .helm(&["rollback", "pubsub", "1", "--no-hooks"])
        .await
        .unwrap();
    release.reports("brokers", "VoterCannotLeave").await;

    operator.kill();
    remove_claim(&release, 0).await;
    bind_claim(&release, 0, "any").await;
    release
        .space
        .apply("split", &json!({"replicationFactor": 1}))
        .await
        .unwrap();
    let _operator = release
        .operator(&second, &[("PUBSUB_RESYNC_SECONDS", "1")])
        .await;

    assert_eq!(
        release.reports("brokers", "OtherCluster").await["phase"],
        "Blocked"
    );
    assert_eq!(release.get(SET).await.unwrap()["spec"]["replicas"], 3);
    release
        .space
        .until("split", "Ready", "Unknown", "BrokersUnreachable")
        .await;
    assert_eq!(described(&second, "split").await, None);

    remove_claim(&release, 1).await;
    remove_claim(&release, 2).await;
    records_cluster(&release, &second).await;
    release.until(SET, "/spec/replicas", json!(1)).await;
    release.space.ready("split").await;
}
