//! Tests of chart values that are null, or that are missing because an upgrade reuses the values of
//! an older chart.

use crate::helm::{refused, render, render_reusing, root};
use crate::objects::{self, pods};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

fn values() -> String {
    fs::read_to_string(root().join("charts/pubsub/values.yaml")).unwrap()
}

/// Collects the paths of all maps and lists in the chart's values, so that a test can set each
/// to null and expect its default. Skips the settings for which null means "none".
fn collections(values: &Value, at: &str, into: &mut Vec<String>) {
    for (name, value) in values.as_object().into_iter().flatten() {
        if (value.is_object() || value.is_array())
            && !["podSecurity", "resources", "labels"].contains(&name.as_str())
        {
            collections(value, &format!("{at}{name}."), into);
            into.push(format!("{at}{name}"));
        }
    }
}

#[test]
fn a_map_or_list_that_is_null_has_its_defaults() {
    let mut paths = Vec::new();
    collections(&serde_yaml::from_str(&values()).unwrap(), "", &mut paths);
    assert!(paths.len() > 50, "{paths:?}");
    let expected = render(&[]);
    for path in paths {
        let null = ["--set-json", &format!("{path}=null")];
        if path == "auth" {
            // The default for `auth` makes the chart look up a Secret in a live Kubernetes cluster.
            // Setting `auth` to null restores that default. This test has no cluster, so rendering
            // must fail.
            assert!(refused(&null).contains("auth.existingSecret is empty"));
        } else {
            assert!(render(&null) == expected, "{path}");
        }
    }
}

#[test]
fn null_removes_user_ids_and_resources() {
    let null = ["--set-json", "podSecurity=null,broker.resources=null"];
    // Also simulate a later `helm upgrade --reuse-values`, by removing these keys from the
    // defaults. Helm normally treats null as deleting a default. If there is no default, Helm
    // passes the null to schema validation, which must accept it.
    let mut reused: Value = serde_yaml::from_str(&values()).unwrap();
    reused.as_object_mut().unwrap().remove("podSecurity");
    reused["broker"]
        .as_object_mut()
        .unwrap()
        .remove("resources");
    for text in [render(&null), render_reusing(&reused.to_string(), &null)] {
        let objects = objects::parse(&text);
        for (object, pod) in pods(&objects) {
            let context =
                json!({"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}});
            assert_eq!(pod["securityContext"], context, "{object}");
            let unlimited = pod["containers"][0]["resources"] == json!({});
            assert_eq!(unlimited, object.kind() == "StatefulSet", "{object}");
        }
    }
}

#[test]
fn the_cluster_can_assign_user_ids_without_a_null() {
    let assigned = render(&["--set", "podSecurity.assignedByCluster=true"]);
    assert!(assigned == render(&["--set-json", "podSecurity=null"]));
}

#[test]
fn every_feature_can_be_enabled_with_the_values_of_an_older_chart() {
    for version in ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"] {
        let old =
            fs::read_to_string(root().join(format!("tests/tests/chart/defaults-{version}.yaml")));
        let old = old.unwrap();
        for settings in [
            "broker.log=info",
            "tls.enabled=true,tls.existingSecret=own",
            "tls.enabled=true,tls.issuerRef.name=own,tls.issuerRef.kind=Issuer,tls.issuerRef.group=a.example",
            "kafka.enabled=true,kafka.outside.enabled=true",
            "ingress.enabled=true,ingress.hosts={a.example}",
        ] {
            // The assertion compares the output for the old chart's values with the output for the
            // current defaults. The grace period is the only default that differs between them, so
            // set it explicitly in both.
            let args = [
                "--set",
                settings,
                "--set",
                "broker.terminationGracePeriodSeconds=90",
            ];
            assert!(
                render_reusing(&old, &args) == render(&args),
                "{version}: {settings}"
            );
        }
    }
}

#[test]
fn the_copy_of_the_defaults_is_current() {
    let header = "# A copy of values.yaml for templates/_defaults.tpl. `UPDATE_GOLDEN=1 make chart` writes it.";
    let values = values();
    let lines = values
        .lines()
        .filter(|line| !line.is_empty() && !line.trim_start().starts_with('#'));
    let copy = std::iter::once(header)
        .chain(lines)
        .collect::<Vec<_>>()
        .join("\n")
        + "\n";
    let file = root().join("charts/pubsub/files/defaults.yaml");
    if std::env::var_os("UPDATE_GOLDEN").is_some() && fs::read_to_string(&file).unwrap() != copy {
        fs::write(&file, &copy).unwrap();
    }
    assert!(
        fs::read_to_string(&file).unwrap() == copy,
        "UPDATE_GOLDEN=1 writes files/defaults.yaml"
    );
}

#[test]
fn every_template_fills_in_the_defaults_first() {
    fn check(path: &Path) {
        if path.is_dir() {
            fs::read_dir(path)
                .unwrap()
                .for_each(|entry| check(&entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension != "tpl") {
            let text = fs::read_to_string(path).unwrap();
            assert!(
                text.starts_with(r#"{{- include "pubsub.defaults" . -}}"#),
                "{}",
                path.display()
            );
        }
    }
    check(&root().join("charts/pubsub/templates"));
}
