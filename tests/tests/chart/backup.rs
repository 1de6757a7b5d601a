//! The CronJob of scheduled backups.

use crate::helm::{refused, render};
use crate::objects::{Object, breaches, parse};
use serde_json::{Value, json};

const SCHEDULED: &str = "backup.schedule=0 3 * * *,backup.destination=s3://backups/prod";

fn object(objects: &[Object], kind: &str, name: &str) -> Value {
    objects
        .iter()
        .find(|it| it.kind() == kind && it.name() == name)
        .unwrap()
        .value
        .clone()
}

fn pod(objects: &[Object]) -> Value {
    object(objects, "CronJob", "pubsub-backup")["spec"]["jobTemplate"]["spec"]["template"]["spec"]
        .clone()
}

#[test]
fn nothing_is_created_without_a_schedule_and_a_schedule_needs_a_destination() {
    assert!(
        !parse(&render(&[]))
            .iter()
            .any(|it| it.name().ends_with("-backup"))
    );
    assert!(refused(&["--set", "backup.schedule=@daily"]).contains("needs backup.destination"));
    for wrong in [
        "schedule=daily",
        "destination=/mnt",
        "endpoint=https://u:p@host",
        "keep=30",
    ] {
        let name = wrong.split('=').next().unwrap();
        assert!(
            refused(&["--set", &format!("{SCHEDULED},backup.{wrong}")])
                .contains(&format!("/backup/{name}"))
        );
    }
}

#[test]
fn the_pod_is_restricted_reports_prunes_and_gets_its_secrets() {
    let settings = "backup.endpoint=https://s3.example,backup.region=r,backup.credentialsSecret=s3,backup.caSecret=ca,\
        backup.encryptionSecret=key,tls.enabled=true,tls.only=true,tls.existingSecret=tls";
    let pod = pod(&parse(&render(&["--set", SCHEDULED, "--set", settings])));
    assert_eq!(breaches(&pod), Vec::<String>::new());
    let container = &pod["containers"][0];
    assert_eq!(
        container["args"],
        json!(["backup", "s3://backups/prod", "--report", "--keep", "30d"])
    );
    let variable = |name: &str| {
        container["env"]
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["name"] == name)
            .unwrap()
    };
    assert!(
        variable("PUBSUB_BROKERS")["value"]
            .as_str()
            .unwrap()
            .starts_with("https://")
    );
    assert_eq!(variable("AWS_ENDPOINT_URL")["value"], "https://s3.example");
    assert_eq!(
        variable("AWS_SECRET_ACCESS_KEY")["valueFrom"]["secretKeyRef"]["name"],
        "s3"
    );
    assert_eq!(
        variable("PUBSUB_BACKUP_KEY")["valueFrom"]["secretKeyRef"],
        json!({"name": "key", "key": "backup-key"})
    );
    assert_eq!(variable("AWS_CA_BUNDLE")["value"], "/storage-ca/ca.crt");
    assert_eq!(container["volumeMounts"][0]["mountPath"], "/storage-ca");
    assert_eq!(pod["volumes"][0]["secret"]["secretName"], "ca");
}

#[test]
fn with_encryption_at_rest_backups_need_a_key_or_a_waiver() {
    let encrypted = format!("{SCHEDULED},encryption.existingSecret=keys");
    assert!(refused(&["--set", &encrypted]).contains("set backup.encryptionSecret"));
    for (setting, is_waived) in [
        ("encryptionSecret=key", false),
        ("allowUnencrypted=true", true),
    ] {
        let objects = parse(&render(&[
            "--set",
            &format!("{encrypted},backup.{setting}"),
        ]));
        let arguments = pod(&objects)["containers"][0]["args"].to_string();
        assert_eq!(arguments.contains("--allow-unencrypted"), is_waived);
    }
}

#[test]
fn workload_identity_no_pruning_and_a_closed_client_port_work() {
    let settings = "backup.keep=null,backup.serviceAccount.annotations.role=r,\
        networkPolicy.clientsFrom[0].podSelector.matchLabels.a=b";
    let objects = parse(&render(&["--set", SCHEDULED, "--set", settings]));
    assert_eq!(
        pod(&objects)["containers"][0]["args"],
        json!(["backup", "s3://backups/prod", "--report"])
    );
    assert!(!pod(&objects).to_string().contains("AWS_ACCESS_KEY_ID"));
    assert_eq!(
        object(&objects, "ServiceAccount", "pubsub-backup")["metadata"]["annotations"]["role"],
        "r"
    );
    let clients = object(&objects, "NetworkPolicy", "pubsub-broker")["spec"]["ingress"][1]["from"]
        .to_string();
    assert!(
        clients.contains(r#""app.kubernetes.io/component":"backup""#),
        "{clients}"
    );
}

#[test]
fn the_pod_asks_for_a_sidecar_that_exits_unless_the_values_object() {
    let name = "sidecar.istio.io/nativeSidecar";
    for (given, expected) in [(json!({}), "true"), (json!({name: "false"}), "false")] {
        let given = format!("backup.podAnnotations={given}");
        let objects = parse(&render(&["--set", SCHEDULED, "--set-json", &given]));
        let job = &object(&objects, "CronJob", "pubsub-backup")["spec"]["jobTemplate"];
        assert_eq!(
            job["spec"]["template"]["metadata"]["annotations"][name],
            expected
        );
    }
}

#[test]
fn a_job_that_never_ends_is_replaced_unless_the_values_object() {
    for (given, expected) in [
        ("", "Replace"),
        (",backup.concurrencyPolicy=Forbid", "Forbid"),
    ] {
        let objects = parse(&render(&["--set", &format!("{SCHEDULED}{given}")]));
        let schedule = &object(&objects, "CronJob", "pubsub-backup")["spec"];
        assert_eq!(schedule["concurrencyPolicy"], expected);
    }
}
