//! The chart's alerts: when they fire, and what they link to.

#[path = "alerts/promtool.rs"]
mod promtool;

use crate::helm::{render, root};
use crate::objects;
use serde_json::Value;
use std::fs;

/// Settings with which the chart renders every alert.
const ALL_ALERTS: &str = "metrics.serviceMonitor.enabled=true,metrics.prometheusRule.enabled=true,\
    backup.schedule=@daily,backup.destination=s3://backups/pubsub,backup.staleAfter=20m";

/// Returns the URL anchor of a Markdown heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept
        .chars()
        .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

fn alerts() -> Vec<Value> {
    let objects = objects::parse(&render(&["--set", ALL_ALERTS]));
    let rules = objects
        .into_iter()
        .find(|object| object.kind() == "PrometheusRule")
        .unwrap();
    rules.value["spec"]["groups"][0]["rules"]
        .as_array()
        .unwrap()
        .clone()
}

#[test]
fn every_alert_waits_a_moment_and_names_a_heading_that_helps() {
    let list = fs::read_to_string(root().join("docs/operations/runbook.md")).unwrap();
    let alerts = alerts();
    assert!(alerts.len() > 10, "{alerts:?}");
    for alert in &alerts {
        let name = alert["alert"].as_str().unwrap();
        assert!(
            alert["for"].is_string(),
            "{name} fires at the first odd sample"
        );
        let runbook = alert["annotations"]["runbook"].as_str().unwrap_or_default();
        let (page, heading) = runbook
            .split_once('#')
            .unwrap_or_else(|| panic!("{name} has no runbook"));
        let page = fs::read_to_string(root().join(page)).unwrap();
        let mut headings = page
            .lines()
            .filter(|line| line.starts_with('#'))
            .map(anchor);
        assert!(
            headings.any(|known| known == heading),
            "{name}: no heading for {runbook:?}"
        );
        assert!(
            list.contains(&format!("`{name}`")),
            "the runbook does not list {name}"
        );
    }
}
