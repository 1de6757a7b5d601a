//! The Deployment of the mirror's worker.

use crate::helm::{refused, render};
use crate::objects::{Object, breaches, parse};
use serde_json::{Value, json};

const STANDBY: &str = "mirror.source=https://primary.example:8080,mirror.topics={orders,*.eu}";

fn standby(settings: &str) -> Vec<Object> {
    parse(&render(&["--set", STANDBY, "--set", settings]))
}

fn spec<'a>(objects: &'a [Object], kind: &str, name: &str) -> &'a Value {
    let found = objects
        .iter()
        .find(|it| it.kind() == kind && it.name() == name);
    &found.unwrap().value["spec"]
}

fn variable<'a>(pod: &'a Value, name: &str) -> &'a Value {
    let variables = pod["containers"][0]["env"].as_array().unwrap();
    variables.iter().find(|it| it["name"] == name).unwrap()
}

#[test]
fn nothing_is_created_without_a_source_and_a_source_needs_topics() {
    let objects = parse(&render(&[]));
    assert!(!objects.iter().any(|it| it.name().ends_with("-mirror")));
    assert!(refused(&["--set", "mirror.source=http://a:8080"]).contains("needs mirror.topics"));

    for wrong in ["source=https://u:p@host", "snapshotInterval=5"] {
        let name = wrong.split('=').next().unwrap();
        let error = refused(&["--set", STANDBY, "--set", &format!("mirror.{wrong}")]);
        assert!(error.contains(&format!("/mirror/{name}")), "{error}");
    }
}

#[test]
fn one_restricted_worker_gets_its_topics_and_secrets() {
    let objects = standby(
        "mirror.tokenSecret=reader,mirror.caSecret=ca,mirror.replicationFactor=2,\
        tls.enabled=true,tls.only=true,tls.existingSecret=tls",
    );
    let deployment = spec(&objects, "Deployment", "pubsub-mirror");
    assert_eq!(deployment["replicas"], 1);
    assert_eq!(deployment["strategy"]["type"], "Recreate");

    let pod = &deployment["template"]["spec"];
    assert_eq!(breaches(pod), Vec::<String>::new());
    assert_eq!(
        pod["containers"][0]["args"],
        json!([
            "mirror",
            "run",
            "--topic=orders",
            "--topic=*.eu",
            "--rf=2",
            "--snapshot-interval=5s"
        ])
    );

    let value = |name: &str| variable(pod, name)["value"].as_str().unwrap();
    assert!(value("PUBSUB_BROKERS").starts_with("https://pubsub."));
    assert_eq!(value("PUBSUB_SOURCE"), "https://primary.example:8080");
    assert_eq!(value("PUBSUB_SOURCE_TOKEN_FILE"), "/source/token");
    assert_eq!(value("PUBSUB_SOURCE_CA_FILE"), "/source/ca.crt");
    assert_eq!(
        pod["containers"][0]["volumeMounts"][0]["mountPath"],
        "/source"
    );
    assert_eq!(
        pod["volumes"][0]["projected"]["sources"],
        json!([
            {"secret": {"name": "reader", "items": [{"key": "token", "path": "token"}]}},
            {"secret": {"name": "ca", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        ])
    );
}

#[test]
fn a_kafka_source_gets_its_password_and_client_certificate() {
    let kafka = "mirror.source=kafka+tls://kafka:9093,mirror.kafka.credentialsSecret=login,\
        mirror.kafka.certificateSecret=client";
    assert!(refused(&["--set", STANDBY, "--set", kafka]).contains("needs mirror.kafka.mechanism"));

    let objects = standby(&format!("{kafka},mirror.kafka.mechanism=SCRAM-SHA-512"));
    let pod = &spec(&objects, "Deployment", "pubsub-mirror")["template"]["spec"];
    assert_eq!(
        variable(pod, "PUBSUB_SOURCE_MECHANISM")["value"],
        "SCRAM-SHA-512"
    );
    assert_eq!(
        variable(pod, "PUBSUB_SOURCE_USER")["valueFrom"]["secretKeyRef"],
        json!({"name": "login", "key": "username"})
    );

    let sources = &pod["volumes"][0]["projected"]["sources"];
    for (name, source, item) in [("PASSWORD", 0, 0), ("CERT", 1, 0), ("KEY", 1, 1)] {
        let path = sources[source]["secret"]["items"][item]["path"]
            .as_str()
            .unwrap();
        let found = variable(pod, &format!("PUBSUB_SOURCE_{name}_FILE"));
        assert_eq!(found["value"], format!("/source/{path}"));
    }
}

#[test]
fn extra_settings_and_a_closed_client_port_work() {
    let objects = standby(
        "mirror.extraArgs={--more},mirror.extraEnv[0].name=MORE,mirror.extraEnv[0].value=much,\
        mirror.podAnnotations.mesh=in,mirror.nodeSelector.pool=standby,\
        networkPolicy.clientsFrom[0].podSelector.matchLabels.a=b",
    );
    let template = &spec(&objects, "Deployment", "pubsub-mirror")["template"];
    let pod = &template["spec"];
    assert_eq!(template["metadata"]["annotations"]["mesh"], "in");
    assert_eq!(pod["nodeSelector"]["pool"], "standby");
    assert_eq!(pod["containers"][0]["args"][5], "--more");
    assert_eq!(variable(pod, "MORE")["value"], "much");

    let own = spec(&objects, "NetworkPolicy", "pubsub-mirror");
    assert_eq!(own["policyTypes"], json!(["Ingress"]));
    assert!(own["ingress"].is_null());
    let clients =
        spec(&objects, "NetworkPolicy", "pubsub-broker")["ingress"][1]["from"].to_string();
    assert!(
        clients.contains(r#""app.kubernetes.io/component":"mirror""#),
        "{clients}"
    );
}

#[test]
fn the_secrets_of_strimzi_users_fit() {
    let objects = standby(
        "mirror.source=kafka+tls://a:9093,mirror.kafka.mechanism=SCRAM-SHA-512,mirror.kafka.credentialsSecret=scram,\
         mirror.kafka.user=copier,mirror.kafka.certificateSecret=mutual,mirror.kafka.certificateItem=user.crt,\
         mirror.kafka.privateKeyItem=user.key",
    );
    let pod = &spec(&objects, "Deployment", "pubsub-mirror")["template"]["spec"];
    assert_eq!(variable(pod, "PUBSUB_SOURCE_USER")["value"], "copier");
    assert_eq!(
        pod["volumes"][0]["projected"]["sources"][1]["secret"]["items"],
        json!([{"key": "user.crt", "path": "tls.crt"}, {"key": "user.key", "path": "tls.key"}])
    );
}
