//! The chart's alerts, evaluated by `promtool` over the series in `cases.yaml`.

use super::alerts;
use crate::helm::{NAMESPACE, root};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::{Command, Stdio};

/// Maps the name of each time series to its samples.
type Series = BTreeMap<String, String>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cases {
    healthy: Series,
    faults: BTreeMap<String, Fault>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fault {
    series: Series,
    minute: u32,
    /// The alerts that must fire, each with its expected labels. Labels that the alerting rule
    /// itself sets are omitted.
    fires: BTreeMap<String, BTreeMap<String, String>>,
}

fn cases() -> Cases {
    serde_yaml::from_str(include_str!("cases.yaml")).unwrap()
}

/// Converts `series` into `promtool` input, and adds the labels that the series would have in a
/// release in `namespace`.
fn input(series: &Series, namespace: &str) -> Vec<Value> {
    let expand = |name: &str| {
        let mut name = name.to_owned();
        for (component, number) in [
            ("broker", 0),
            ("broker", 1),
            ("operator", 0),
            ("operator", 1),
        ] {
            let labels = format!(
                r#"namespace="{namespace}", job="pubsub-{component}", pod="{component}-{number}""#
            );
            name = name.replace(&format!("{}_{number}", component.to_uppercase()), &labels);
        }
        name
    };
    series
        .iter()
        .map(|(name, values)| json!({"series": expand(name), "values": values}))
        .collect()
}

fn test(name: &str, input: &[Value], expectations: &[Value]) -> Value {
    json!({"name": name, "interval": "1m", "input_series": input, "promql_expr_test": expectations})
}

/// Returns a test case that expects no alert matching `matchers` to have been active up to
/// `minute`.
fn never(matchers: &str, minute: u32) -> Value {
    let expression = format!("count_over_time(ALERTS{{{matchers}}}[2h])");
    json!({"expr": expression, "eval_time": format!("{minute}m"), "exp_samples": []})
}

fn firing(fault: &Fault) -> Value {
    let sample = |(alert, labels): (&String, &BTreeMap<String, String>)| {
        let labels: String = labels
            .iter()
            .map(|(name, value)| format!(", {name}={value:?}"))
            .collect();
        let labels = format!(
            r#"{{alertname="{alert}", namespace="{NAMESPACE}", release="pubsub"{labels}}}"#
        );
        json!({"labels": labels, "value": 1})
    };
    json!({
        "expr": r#"sum without (alertstate, severity) (ALERTS{alertstate="firing"})"#,
        "eval_time": format!("{}m", fault.minute),
        "exp_samples": fault.fires.iter().map(sample).collect::<Value>(),
    })
}

fn assert_passes(tests: &[Value]) {
    let script = root().join("scripts/prometheus.sh");
    let installed = Command::new(script)
        .arg("promtool")
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(
        installed.status.success(),
        "promtool could not be installed"
    );
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, content: Value| {
        fs::write(
            directory.path().join(name),
            serde_yaml::to_string(&content).unwrap(),
        )
        .unwrap();
    };
    write(
        "rules.yaml",
        json!({"groups": [{"name": "pubsub", "rules": alerts()}]}),
    );
    write(
        "tests.yaml",
        json!({"rule_files": ["rules.yaml"], "evaluation_interval": "1m", "tests": tests}),
    );
    let mut promtool = Command::new(String::from_utf8(installed.stdout).unwrap().trim());
    let output = promtool
        .args(["test", "rules", "tests.yaml"])
        .current_dir(directory.path())
        .output()
        .unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&printed)
    );
}

#[test]
fn a_healthy_cluster_raises_no_alert_whatever_happens_to_another_release() {
    let Cases { healthy, faults } = cases();
    let own = input(&healthy, NAMESPACE);
    let mut all = own.clone();
    for (number, fault) in faults.into_values().enumerate() {
        let series = healthy.clone().into_iter().chain(fault.series).collect();
        all.extend(input(&series, &format!("other-{number}")));
    }
    assert_passes(&[
        test("alone", &own, &[never("", 70)]),
        test("beside others", &all, &[never("", 70)]),
    ]);
}

#[test]
fn each_fault_raises_its_alert_on_time_and_no_other() {
    let Cases { healthy, faults } = cases();
    let of_fault = |(name, fault): (&String, &Fault)| {
        let series = healthy
            .clone()
            .into_iter()
            .chain(fault.series.clone())
            .collect();
        let expectations = [
            never(r#"alertstate="firing""#, fault.minute - 1),
            firing(fault),
        ];
        test(name, &input(&series, NAMESPACE), &expectations)
    };
    assert_passes(&faults.iter().map(of_fault).collect::<Vec<_>>());
}

#[test]
fn every_alert_has_a_case_with_the_labels_that_its_annotations_use() {
    let fired: BTreeMap<_, _> = cases()
        .faults
        .into_values()
        .flat_map(|fault| fault.fires)
        .collect();
    let alerts = alerts();
    let names: BTreeSet<_> = alerts
        .iter()
        .map(|alert| alert["alert"].as_str().unwrap())
        .collect();
    assert_eq!(
        names,
        fired.keys().map(String::as_str).collect(),
        "each alert needs a fault in cases.yaml"
    );
    // Check that every alert in the template was rendered. An alert that is rendered only when a
    // chart value enables it could otherwise go untested.
    let template = root().join("charts/pubsub/templates/monitoring/prometheusrule.yaml");
    assert_eq!(
        fs::read_to_string(template)
            .unwrap()
            .matches("- alert: ")
            .count(),
        names.len()
    );
    for alert in &alerts {
        let name = alert["alert"].as_str().unwrap();
        for rest in alert["annotations"].to_string().split("$labels.").skip(1) {
            let label = rest.split(' ').next().unwrap();
            assert!(
                fired[name].contains_key(label),
                "{name} has no label {label}"
            );
        }
    }
}
