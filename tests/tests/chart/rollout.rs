//! What the chart renders for supervised rollouts and lost nodes.

use crate::helm::{notes, render};
use crate::objects::{self, Object};
use serde_json::json;

fn rendered(settings: &str) -> Vec<Object> {
    objects::parse(&render(&["--no-hooks", "--set", settings]))
}

fn find<'a>(objects: &'a [Object], kind: &str, name: &str) -> Option<&'a Object> {
    objects
        .iter()
        .find(|object| object.kind() == kind && object.name() == name)
}

#[test]
fn the_gate_waits_for_the_revision_that_the_operator_is_given() {
    let revision = |settings: &str| {
        let objects = rendered(&format!("broker.managed=true,{settings}"));
        let map = find(&objects, "ConfigMap", "pubsub-broker").unwrap();
        let revision = map.value["data"]["revision"].as_str().unwrap().to_owned();
        let gate = find(&objects, "Deployment", "pubsub-broker-rollout").unwrap();
        let pod = gate.pod().unwrap();
        let command = pod["containers"][0]["command"].as_array().unwrap();
        assert!(command.contains(&json!(format!("--revision={revision}"))));
        assert_eq!(objects::breaches(pod), Vec::<String>::new());
        revision
    };

    let usual = revision("broker.log=info");
    assert_eq!(revision("operator.log=debug"), usual);
    assert_ne!(revision("broker.nodeSelector.pool=typo"), usual);
    assert_ne!(revision("broker.replicaCount=5"), usual);
    let unmanaged = rendered("broker.managed=false");
    assert!(find(&unmanaged, "Deployment", "pubsub-broker-rollout").is_none());
}

#[test]
fn the_gate_has_the_operators_pod_labels_and_admits_no_connections() {
    let objects = rendered("broker.managed=true,operator.podLabels.egress=api");
    let spec = |kind: &str| &find(&objects, kind, "pubsub-broker-rollout").unwrap().value["spec"];
    let (gate, policy) = (spec("Deployment"), spec("NetworkPolicy"));

    assert_eq!(gate["template"]["metadata"]["labels"]["egress"], "api");
    let closed = json!({"podSelector": gate["selector"], "policyTypes": ["Ingress"]});
    assert_eq!(*policy, closed);
}

#[test]
fn the_operator_is_asked_to_replace_stranded_volumes_only_on_request() {
    let seconds = |settings: &str| {
        let objects = rendered(settings);
        let map = find(&objects, "ConfigMap", "pubsub-broker").unwrap();
        map.value["data"]["strandedSeconds"].clone()
    };
    assert!(seconds("broker.managed=true").is_null());
    let requested = "broker.managed=true,broker.replaceStrandedVolumesAfter=15m";
    assert_eq!(seconds(requested), "900");
}

#[test]
fn the_notes_promise_to_tolerate_a_loss_only_with_enough_voters_and_replicas() {
    let notes = notes(&["--set", "broker.replicaCount=3"]);
    for condition in ["has no warning about voters", "topics_with_one_replica"] {
        assert!(notes.contains(condition), "{condition}\n{notes}");
    }
}

#[test]
fn discovery_and_the_mirror_leave_a_lost_node_soon() {
    let objects = rendered("mirror.source=http://primary:8080,mirror.topics[0]=orders");
    for name in ["pubsub-discovery", "pubsub-mirror"] {
        let pod = find(&objects, "Deployment", name).unwrap().pod().unwrap();
        let seconds = [0, 1].map(|at| pod["tolerations"][at]["tolerationSeconds"].as_u64());
        assert_eq!(seconds, [Some(10); 2], "{name}");
    }
}

#[test]
fn the_operator_leaves_a_lost_node_soon_unless_its_values_tolerate_that() {
    let seconds = |settings: &str| {
        let objects = rendered(settings);
        let operator = find(&objects, "Deployment", "pubsub-operator").unwrap();
        let tolerations = operator.pod().unwrap()["tolerations"].as_array().unwrap();
        let each = tolerations.iter();
        each.map(|toleration| toleration["tolerationSeconds"].as_u64())
            .collect::<Vec<_>>()
    };

    assert_eq!(seconds("operator.log=info"), [Some(10), Some(10)]);
    let own = "operator.tolerations[0].operator=Exists";
    assert_eq!(seconds(own), [None]);
    let one = format!("{own},operator.tolerations[0].key=node.kubernetes.io/not-ready");
    assert_eq!(seconds(&one), [None, Some(10)]);
}
