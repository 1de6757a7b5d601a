//! Checks that the metrics of all servers follow the conventions that `promtool check metrics`
//! enforces.

#![allow(clippy::unwrap_used)]

use pubsub_core::wire::metrics::negotiated;
use pubsub_operator::metrics::{CauseLabel, Metrics, OutcomeLabel, ReadyLabel, SourceLabel};
use pubsub_tests::cluster::Settings;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::{Content, Http};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::{Command, Stdio};

static CLUSTER: Shared = Shared::new(Settings::default);

/// Name suffixes of units that are not Prometheus base units.
const OTHER_UNITS: &[&str] = &[
    "ms",
    "millis",
    "milliseconds",
    "minutes",
    "hours",
    "kib",
    "mib",
    "kb",
    "mb",
    "percent",
];
/// The name suffixes of histogram samples.
const PARTS: &[&str] = &["_bucket", "_sum", "_count"];

/// Returns the violations of Prometheus conventions in the metrics text `text`.
fn faults(text: &str) -> Vec<String> {
    let mut helped = BTreeSet::new();
    let mut kinds = BTreeMap::new();
    let mut samples = BTreeSet::new();
    for line in text.lines() {
        match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["#", "HELP", name, _] => drop(helped.insert(name)),
            ["#", "TYPE", name, kind] => drop(kinds.insert(name, kind)),
            _ => drop(samples.insert(line.split(['{', ' ']).next().unwrap())),
        }
    }
    let mut faults = Vec::new();
    for sample in samples {
        let whole = PARTS.iter().find_map(|part| sample.strip_suffix(part));
        let histogram = whole.filter(|name| kinds.get(name) == Some(&"histogram"));
        let name = histogram.unwrap_or(sample);
        let kind = kinds.get(name).copied().unwrap_or_default();
        let words: Vec<&str> = name.split('_').collect();
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        let rules = [
            (helped.contains(name), "has no help"),
            (!kind.is_empty(), "has no type"),
            (
                (kind == "counter") == name.ends_with("_total"),
                "counters, and only they, end in _total",
            ),
            (
                histogram.is_some() || whole.is_none(),
                "ends like a part of a histogram",
            ),
            (
                name.chars().all(plain),
                "is not in small letters with underscores",
            ),
            (
                !words.iter().any(|word| OTHER_UNITS.contains(word)),
                "has a unit that is no base unit",
            ),
            (
                !["gauge", "counter", "histogram"]
                    .iter()
                    .any(|kind| words.contains(kind)),
                "names its type",
            ),
        ];
        faults.extend(
            rules
                .iter()
                .filter(|(kept, _)| !kept)
                .map(|(_, rule)| format!("{name}: {rule}")),
        );
    }
    faults
}

/// Asserts that a metrics exposition follows the conventions. If the environment variable
/// `PROMTOOL` holds the path of `promtool`, also checks the exposition with that program.
#[track_caller]
fn assert_clean(text: &str) {
    let faults = faults(text);
    assert!(
        text.len() > 100 && faults.is_empty(),
        "{}\n{text}",
        faults.join("\n")
    );
    if let Some(promtool) = std::env::var_os("PROMTOOL") {
        let arguments = ["check", "metrics"];
        let mut child = Command::new(promtool)
            .args(arguments)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        child
            .stdin
            .take()
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
        assert!(child.wait().unwrap().success(), "promtool complains");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_and_discovery_export_clean_metrics() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "metrics", "rf=3").await;
    topic.publish(1, "counted").await;
    let http = Http::new();
    for url in cluster.urls().into_iter().chain([cluster.discovery_url()]) {
        assert_clean(&http.get(&format!("{url}/metrics")).await.unwrap().text());
    }
    let open = Content::default().with("accept", "application/openmetrics-text; version=1.0.0");
    let open = http
        .send("GET", &format!("{}/metrics", cluster.url(1)), open)
        .await
        .unwrap();
    assert!(
        open.text().contains("# TYPE pubsub_pushes counter\n") && open.text().ends_with("# EOF\n"),
        "{open}"
    );
}

#[test]
fn the_operator_exports_clean_metrics() {
    let metrics = Metrics::default();
    metrics
        .reconciles
        .get_or_create(&OutcomeLabel { outcome: "Ready" })
        .inc();
    metrics
        .errors
        .get_or_create(&SourceLabel { source: "brokers" })
        .inc();
    metrics
        .topics
        .get_or_create(&ReadyLabel { ready: "True" })
        .set(1);
    metrics
        .released
        .get_or_create(&CauseLabel { cause: "deadline" })
        .inc();
    assert_clean(&negotiated(metrics.render(), "*/*").1);
}
