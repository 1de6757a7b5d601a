//! Tests of rollouts, stranded volumes and rollbacks. The tests simulate the kubelet and the
//! Kubernetes controllers.

use super::installed::{Installed, Tool};
use super::scaling::{bind_claim, set_status};
use super::{CLUSTER, ask};
use anyhow::ensure;
use pubsub_tests::apiserver::TOPIC_DEADLINE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::kind::checkout;
use serde_json::{Value, json};

const SET: &str = "statefulset/pubsub-broker";
const GATE: &str = "deployment/pubsub-broker-rollout";
const STRATEGY: &str = "/spec/updateStrategy/type";
const MANAGED: &str = "broker.managed=true";
const LONG_AGO: &str = "2020-01-01T00:00:00Z";

/// Creates a broker's pod, which is ready or has long been unschedulable.
async fn create_pod(release: &Installed, ordinal: u32, revision: &str, is_ready: bool) {
    let name = format!("pubsub-broker-{ordinal}");
    let labels = json!({
        "app.kubernetes.io/name": "pubsub", "app.kubernetes.io/instance": "pubsub",
        "app.kubernetes.io/component": "broker", "controller-revision-hash": revision,
    });
    let spec = json!({"containers": [{"name": "broker", "image": "pubsub"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": labels}, "spec": spec});
    release.create(&pod).await;

    let conditions = if is_ready {
        json!([{"type": "Ready", "status": "True"}])
    } else {
        json!([
            {"type": "Ready", "status": "False", "lastTransitionTime": LONG_AGO},
            {"type": "PodScheduled", "status": "False", "message": "no-such-node"},
        ])
    };
    let status = json!({"conditions": conditions});
    set_status(release, &format!("pod/{name}"), status).await;
}

/// Reports `revision` as the newest, for this and all later generations of the StatefulSet.
async fn observe(release: &Installed, revision: &str) {
    let status = json!({"observedGeneration": 1_000, "updateRevision": revision, "replicas": 3, "readyReplicas": 3});
    set_status(release, SET, status).await;
}

async fn pod_is_deleted(release: &Installed, ordinal: u32) {
    let get = format!("get pod pubsub-broker-{ordinal} --ignore-not-found -o name");
    eventually("the pod is deleted", TOPIC_DEADLINE, async || {
        ensure!(release.kubectl(&get).await?.is_empty());
        Ok(())
    })
    .await;
}

async fn has_condition(release: &Installed, type_: &str) {
    let wait = format!("wait {GATE} --for=condition={type_} --timeout=25s");
    release.kubectl(&wait).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_bad_value_takes_no_second_broker_and_its_correction_repairs_the_first() {
    let cluster = Cluster::ready(Settings::default()).await;
    let release = Installed::new("rollout", Tool::Kubectl, MANAGED).await;
    let _operator = release.operator(&cluster, &[]).await;
    release.until(SET, "/spec/replicas", json!(3)).await;
    observe(&release, "good").await;
    for ordinal in 0..3 {
        create_pod(&release, ordinal, "good", ordinal > 0).await;
    }

    let typo = format!("{MANAGED},broker.nodeSelector.pool=typo");
    release.upgrade(&typo).await.unwrap();
    let selector = "/spec/template/spec/nodeSelector/pool";
    release.until(SET, selector, json!("typo")).await;
    observe(&release, "bad").await;
    pod_is_deleted(&release, 0).await;
    create_pod(&release, 0, "bad", false).await;
    let cause = "PodFailing: pubsub-broker-0 cannot be scheduled: no-such-node";
    let status = release.reports("rollout", cause).await;
    assert_eq!(status["readyRevision"], Value::Null);
    has_condition(&release, "Blocked").await;
    release.until(SET, STRATEGY, json!("OnDelete")).await;

    release.upgrade(MANAGED).await.unwrap();
    release.until(SET, selector, Value::Null).await;
    observe(&release, "good").await;
    pod_is_deleted(&release, 0).await;
    create_pod(&release, 0, "good", true).await;
    has_condition(&release, "Ready").await;
    release.until(SET, STRATEGY, json!("RollingUpdate")).await;
    let wanted = release.get("configmap/pubsub-broker").await.unwrap();
    let revision = wanted["data"]["revision"].as_str().unwrap();
    release.reports("readyRevision", revision).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_stranded_volume_is_replaced_only_once_it_holds_no_only_replica() {
    let cluster = Cluster::ready(Settings::default()).await;
    let single = "/admin/topics?name=single&partitions=3&replication_factor=1";
    ask(&cluster, "POST", single, &Value::Null).await;
    cluster.sigterm(2).await.unwrap();
    let settings = format!("{MANAGED},broker.replaceStrandedVolumesAfter=1m");
    let release = Installed::new("stranded", Tool::Kubectl, &settings).await;
    let volume = release.space.name.as_str();
    let lost = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["lost"]});
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "10Gi"}, "local": {"path": "/data"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [lost]}]}},
    });
    let object = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": volume}, "spec": spec});
    release.create(&object).await;
    bind_claim(&release, 1, "local").await;
    let claim = "pvc/data-pubsub-broker-1";
    let bind = format!(
        "patch {claim} -p {}",
        json!({"spec": {"volumeName": volume}})
    );
    release.kubectl(&bind).await.unwrap();
    for ordinal in 0..3 {
        create_pod(&release, ordinal, "good", ordinal != 1).await;
    }
    // Its broker is ready, so this pod must not hold up the replacement.
    let container = |name: &str, state: Value| json!({"name": name, "ready": name == "broker", "state": state, "restartCount": 0, "image": "x", "imageID": ""});
    let crashing = json!({
        "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": LONG_AGO}],
        "containerStatuses": [
            container("broker", json!({"running": {}})),
            container("sidecar", json!({"waiting": {"reason": "CrashLoopBackOff"}})),
        ],
    });
    set_status(&release, "pod/pubsub-broker-2", crashing).await;
    let is_deleted = async || {
        let found = release.get(claim).await.unwrap();
        found["metadata"]["deletionTimestamp"].is_string()
    };

    let _operator = release.operator(&cluster, &[]).await;
    release.until(SET, "/spec/replicas", json!(3)).await;
    observe(&release, "good").await;
    release.reports("rollout", "but it is kept: single/").await;
    assert!(!is_deleted().await);

    ask(&cluster, "DELETE", "/admin/topics/single", &Value::Null).await;
    pod_is_deleted(&release, 1).await;
    assert!(is_deleted().await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn the_statefulset_keeps_an_owner_while_its_service_is_replaced() {
    let cluster = CLUSTER.get().await;
    let release = Installed::new("owners", Tool::Kubectl, MANAGED).await;
    let _operator = release.operator(&cluster, &[]).await;
    let second = "/metadata/ownerReferences/1/kind";
    release.until(SET, second, json!("ServiceAccount")).await;

    release
        .kubectl("delete service pubsub-broker")
        .await
        .unwrap();
    release.upgrade(MANAGED).await.unwrap();

    let service = release.get("service/pubsub-broker").await.unwrap();
    eventually("the new Service is an owner", TOPIC_DEADLINE, async || {
        let set = release.get(SET).await?;
        let owners = set["metadata"]["ownerReferences"].as_array().unwrap();
        let is_service = |owner: &Value| owner["uid"] == service["metadata"]["uid"];
        ensure!(owners.len() == 2 && owners.iter().any(is_service));
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn stopped_brokers_are_not_started_without_those_that_still_have_a_volume() {
    let release = Installed::new("restart", Tool::Helm3, "broker.replicaCount=4").await;
    bind_claim(&release, 3, "any").await;
    release.upgrade("broker.replicaCount=0").await.unwrap();

    let refused = release.upgrade("broker.replicaCount=3").await.unwrap_err();
    let refused = refused.to_string();
    assert!(refused.contains("set broker.replicaCount=4"), "{refused}");

    release
        .kubectl("delete pvc data-pubsub-broker-3 --wait=false")
        .await
        .unwrap();
    release.upgrade("broker.replicaCount=3").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_rollback_keeps_a_cluster_secret_that_was_rotated_as_documented() {
    let chart = checkout("charts/pubsub");
    for tool in [Tool::Helm3, Tool::Helm4] {
        let release = Installed::new("secret", tool, "broker.log=info").await;
        let generating = [
            "upgrade",
            "pubsub",
            &chart,
            "--no-hooks",
            "--set=crds.install=false",
        ];
        release.helm(&generating).await.unwrap();
        let key = async |name: &str| {
            let found = release.get("secret/pubsub-cluster").await.unwrap();
            found["data"][name].clone()
        };
        let generated = key("cluster-secret").await;
        assert!(generated.is_string(), "generated without hooks");

        let rotate = r#"patch secret pubsub-cluster -p {"data":{"cluster-secret-rotated":"bmV3"}}"#;
        release.kubectl(rotate).await.unwrap();
        release.helm(&generating).await.unwrap();

        release.helm(&["rollback", "pubsub", "2"]).await.unwrap();
        assert_eq!(key("cluster-secret-rotated").await, "bmV3", "{tool:?}");

        release.helm(&generating).await.unwrap();
        assert_eq!(key("cluster-secret").await, "bmV3", "{tool:?}");

        // A rotation that writes only the key that the pods now ignore is reported, once.
        let ignored = r#"patch secret pubsub-cluster -p {"data":{"cluster-secret":"b3RoZXI="}}"#;
        release.kubectl(ignored).await.unwrap();
        let mut overwriting = generating.to_vec();
        if tool == Tool::Helm4 {
            overwriting.push("--force-conflicts");
        }
        let warning = "THE OLD SECRET IS STILL VALID";
        let notes = release.helm(&overwriting).await.unwrap();
        assert!(notes.contains(warning), "{tool:?}: {notes}");
        let notes = release.helm(&generating).await.unwrap();
        assert!(!notes.contains(warning), "{tool:?}: {notes}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn brokers_get_the_image_that_a_tool_has_put_into_the_workloads() {
    let cluster = CLUSTER.get().await;
    let release = Installed::new("image", Tool::Kubectl, MANAGED).await;
    let replace = format!("set image {GATE} gate=mirror.example/pubsub:1");
    release.kubectl(&replace).await.unwrap();
    let _operator = release.operator(&cluster, &[]).await;
    let image = "/spec/template/spec/containers/0/image";
    release
        .until(SET, image, json!("mirror.example/pubsub:1"))
        .await;

    // An upgrade reaches the ConfigMap first.
    let next = r#"patch configmap pubsub-broker -p {"data":{"revision":"next"}}"#;
    release.kubectl(next).await.unwrap();
    release
        .reports("brokers", "does not have this revision yet")
        .await;
    release
        .until(SET, image, json!("mirror.example/pubsub:1"))
        .await;
}
