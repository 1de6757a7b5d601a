//! The scheduling constraints of broker pods.

use crate::helm::{notes, render};
use crate::objects;
use serde_json::{Value, json};

fn broker_pod(arguments: &[&str]) -> Value {
    let objects = objects::parse(&render(arguments));
    objects
        .iter()
        .find(|object| object.kind() == "StatefulSet")
        .unwrap()
        .pod()
        .unwrap()
        .clone()
}

#[test]
fn brokers_are_spread_by_host_without_depending_on_zone_labels() {
    let pod = broker_pod(&[]);
    let constraints = pod["topologySpreadConstraints"].as_array().unwrap();
    let keys: Vec<_> = constraints
        .iter()
        .map(|constraint| &constraint["topologyKey"])
        .collect();
    assert_eq!(
        keys,
        ["kubernetes.io/hostname"],
        "a label that nodes lack disables every soft constraint"
    );
    assert_eq!(
        constraints[0]["whenUnsatisfiable"], "ScheduleAnyway",
        "a single node must still work"
    );
    let zones =
        &pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"][0];
    assert_eq!(
        zones["podAffinityTerm"]["topologyKey"],
        "topology.kubernetes.io/zone"
    );
    assert_eq!(
        zones["podAffinityTerm"]["labelSelector"],
        constraints[0]["labelSelector"]
    );
}

#[test]
fn the_users_placement_is_kept() {
    let with = |value: Value| {
        broker_pod(&["--set-json", &format!("broker.affinity={value}")])["affinity"].take()
    };
    let nodes = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": {}}]});
    let merged = with(json!({"nodeAffinity": nodes}));
    assert!(
        merged["nodeAffinity"] == nodes && merged["podAntiAffinity"].is_object(),
        "{merged}"
    );
    let own = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "rack"}]}});
    assert_eq!(with(own.clone()), own);
    let none = broker_pod(&["--set-json", "broker.topologySpreadConstraints=[]"]);
    assert_eq!(
        (&none["topologySpreadConstraints"], &none["affinity"]),
        (&json!([]), &Value::Null)
    );
}

#[test]
fn the_notes_say_whether_brokers_learn_their_zone() {
    for (version, expected) in [
        ("1.30.0", "NO (!)"),
        ("1.34.9", "NO (!)"),
        ("v1.35.0-gke.1", "yes"),
    ] {
        let said = notes(&["--kube-version", version]);
        assert!(
            said.contains(&format!("Replicas across zones       {expected}")),
            "{version}: {said}"
        );
    }
}

#[test]
fn only_an_init_container_may_read_the_node_and_only_if_asked_for() {
    let args = [
        "--kube-version",
        "1.30.0",
        "--set",
        "broker.zoneFromNode=true",
    ];
    let pod = broker_pod(&args);
    assert!(
        pod["initContainers"][0]["volumeMounts"]
            .to_string()
            .contains("zone-token"),
        "{pod}"
    );
    let broker = pod["containers"][0].to_string();
    assert!(
        broker.contains("PUBSUB_ZONE_FILE") && !broker.contains("zone-token"),
        "{broker}"
    );
    assert!(notes(&args).contains("Replicas across zones       yes"));
    assert!(
        render(&args).contains("resources: [nodes]") && !render(&[]).contains("resources: [nodes]")
    );
}

#[test]
fn the_zone_reaches_the_broker_without_a_volume_that_stops_a_drain() {
    let pod = broker_pod(&["--set", "broker.zoneFromNode=true"]);
    let (init, broker) = (&pod["initContainers"][0], &pod["containers"][0]);

    assert!(!pod["volumes"].to_string().contains("emptyDir"), "{pod}");
    assert_eq!(init["volumeMounts"][0], broker["volumeMounts"][0]);
    assert_eq!(init["command"][3], "--file=/data/zone");
    let file = json!({"name": "PUBSUB_ZONE_FILE", "value": "/data/zone"});
    assert!(broker["env"].as_array().unwrap().contains(&file));
}

#[test]
fn the_balance_mode_reaches_the_brokers_also_as_a_yaml_boolean() {
    for (given, value) in [
        ("null", "auto"),
        ("true", "on"),
        ("false", "off"),
        ("\"on\"", "on"),
    ] {
        let pod = broker_pod(&["--set-json", &format!("broker.balance={given}")]);
        let env = pod["containers"][0]["env"].as_array().unwrap();
        assert!(
            env.contains(&json!({"name": "PUBSUB_BALANCE", "value": value})),
            "{given}: {env:?}"
        );
    }
}

#[test]
fn the_users_directory_for_temporary_files_wins() {
    let own = json!({"name": "SQLITE_TMPDIR", "value": "/scratch"});
    let pod = broker_pod(&["--set-json", &format!("broker.extraEnv=[{own}]")]);
    let env = pod["containers"][0]["env"].as_array().unwrap();
    let found = env.iter().filter(|it| it["name"] == "SQLITE_TMPDIR");
    assert_eq!(found.collect::<Vec<_>>(), [&own]);
}

#[test]
fn the_zone_can_come_from_another_source() {
    let zone = json!({"name": "PUBSUB_ZONE", "valueFrom": {"fieldRef": {"fieldPath": "metadata.annotations['zone']"}}});
    let args = ["--set-json", &format!("broker.extraEnv=[{zone}]")];
    let pod = broker_pod(&args);
    let env = pod["containers"][0]["env"].as_array().unwrap();
    assert_eq!(
        env.iter()
            .filter(|variable| variable["name"] == "PUBSUB_ZONE")
            .collect::<Vec<_>>(),
        [&zone]
    );
    assert!(notes(&args).contains("Replicas across zones       yes"));
}
