//! Runs a plan in a simulation of its own.

use crate::model::plan::Plan;
use crate::model::{Outcome, Report, WEAKEN_VARIABLE};
use anyhow::Result;
use pubsub_tests::simulation::launch::Launch;
use std::path::Path;
use std::process::Command;

/// How many words of a failure's message tell it from other failures.
const KIND_WORDS: usize = 16;

/// Returns the report and the printed steps. Copies the brokers' logs to the directory `logs`.
pub(crate) fn run(plan: &Plan, logs: Option<&Path>) -> Result<(Report, String)> {
    run_without(None, plan, logs)
}

/// Like [`run`], with brokers that ignore `rule`.
pub(crate) fn run_without(
    rule: Option<&str>,
    plan: &Plan,
    logs: Option<&Path>,
) -> Result<(Report, String)> {
    let launch = Launch::new(plan.setup.seed)?;
    let [plan_file, report_file] =
        ["plan.jsonl", "report.json"].map(|it| launch.directory().join(it));
    std::fs::write(&plan_file, plan.to_string())?;

    let mut command = Command::new(std::env::current_exe()?);
    command
        .arg("execute")
        .args([&plan_file, &report_file])
        .args(logs)
        .envs(rule.map(|rule| (WEAKEN_VARIABLE, rule)));
    // A backtrace for every retried request would take most of the time.
    let (status, steps) = launch.run(command.env("RUST_LIB_BACKTRACE", "0"))?;
    if status.success() {
        return Ok((serde_json::from_slice(&std::fs::read(report_file)?)?, steps));
    }

    let reason = match steps.split_once("panicked at") {
        Some((_, panic)) => panic.lines().take(2).collect(),
        None => steps.lines().last().unwrap_or_default().to_owned(),
    };
    let report = Report {
        outcome: Outcome::Failed(format!("the run ended with {status}: {reason}")),
        operations: plan.operations.len(),
        ..Report::default()
    };
    Ok((report, steps))
}

/// Returns what the messages of failures with the same cause probably have in common.
pub(crate) fn kind_of(message: &str) -> String {
    let words = message.split(|letter: char| !letter.is_alphabetic());
    let words: Vec<_> = words
        .filter(|word| !word.is_empty())
        .take(KIND_WORDS)
        .collect();
    words.join(" ")
}
