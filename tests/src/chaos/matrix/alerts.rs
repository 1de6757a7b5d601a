//! Checks the Helm chart's alert rules during an injected fault. `promtool` evaluates the rules
//! against the metrics of every broker that responds, including the faulty broker.

use super::faults::Injection;
use crate::chaos::world::World;
use crate::http::Content;
use crate::kind::checkout;
use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::process::Command;

/// The rendered chart that contains the alert rules. The chart's tests keep this file up to date,
/// so Helm is not needed here.
const RENDERED: &str = "tests/golden/chart/everything.yaml";
const TARGET: &str = r#"namespace="pubsub",job="events-broker""#;
const METRICS: [&str; 2] = ["pubsub_broker_fault", "pubsub_is_controller"];
/// The timeout for external commands. It is long because a command may have to install `promtool`
/// first.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of minutes for which `promtool` repeats the scraped values before it evaluates the
/// alerts.
const MINUTES: u32 = 3;

/// Evaluates the Helm chart's alert rules with `promtool`. The rules are stored in the test
/// cluster's directory.
pub(super) struct Alerts {
    promtool: String,
}

impl Alerts {
    pub(super) async fn prepare(world: &World) -> anyhow::Result<Self> {
        let rendered = std::fs::read_to_string(checkout(RENDERED))?;
        let objects = serde_yaml::Deserializer::from_str(&rendered).map(Value::deserialize);
        let objects: Vec<Value> = objects.collect::<Result<_, _>>()?;
        let rules = objects
            .iter()
            .find(|object| object["kind"] == "PrometheusRule")
            .context("no rules")?;
        std::fs::write(
            world.cluster.dir().join("rules.yaml"),
            serde_yaml::to_string(&rules["spec"])?,
        )?;

        let promtool =
            output_of(Command::new(checkout("scripts/prometheus.sh")).arg("promtool")).await?;
        Ok(Self { promtool })
    }

    /// Checks that a firing alert reports the injected fault, and that no firing alert reports a
    /// healthy broker as faulty.
    pub(super) async fn check(
        &self,
        world: &World,
        injection: &Injection,
        series: Vec<Value>,
    ) -> anyhow::Result<()> {
        let expect = |expression: String, samples: Value| json!({"expr": expression, "eval_time": format!("{MINUTES}m"), "exp_samples": samples});
        let firing = |matchers: &String| format!(r#"ALERTS{{alertstate="firing",{matchers}}}"#);
        let right = Vec::from_iter(injection.right_labels().iter().map(firing)).join(" or ");
        let expectations = [
            expect(
                format!("group({right})"),
                json!([{"labels": "{}", "value": 1}]),
            ),
            expect(firing(&injection.wrong_labels()), json!([])),
        ];

        let test =
            json!({"interval": "1m", "input_series": series, "promql_expr_test": expectations});
        let file = world.cluster.dir().join("alerts.yaml");
        std::fs::write(
            &file,
            serde_yaml::to_string(&json!({"rule_files": ["rules.yaml"], "tests": [test]}))?,
        )?;
        output_of(
            Command::new(&self.promtool)
                .args(["test", "rules"])
                .arg(file),
        )
        .await
        .map(drop)
    }
}

/// Scrapes every broker that responds, and returns the time series of the metrics in `METRICS` as
/// input for `promtool`.
pub(super) async fn scrape(world: &World) -> Vec<Value> {
    let mut all = Vec::new();
    for id in world.cluster.ids() {
        let url = format!("{}/metrics", world.cluster.url(id));
        let Ok(response) = world
            .http
            .try_send("GET", &url, Content::default(), SCRAPE_TIMEOUT)
            .await
        else {
            continue;
        };

        for (series, value) in response
            .text()
            .lines()
            .filter_map(|line| line.rsplit_once(' '))
        {
            let (name, labels) = series
                .trim_end_matches('}')
                .split_once('{')
                .unwrap_or((series, ""));
            if METRICS.contains(&name) {
                let series = format!(r#"{name}{{{TARGET},pod="{id}",{labels}}}"#);
                all.push(json!({"series": series, "values": format!("{value}+0x{MINUTES}")}));
            }
        }
    }
    all
}

async fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output =
        tokio::time::timeout(COMMAND_TIMEOUT, command.kill_on_drop(true).output()).await??;
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(output.status.success(), "{stdout}{stderr}");
    Ok(stdout.trim().to_owned())
}
