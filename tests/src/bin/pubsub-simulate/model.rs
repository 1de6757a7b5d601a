//! The model: a plan of operations and faults runs against a cluster and against a copy of its
//! state in memory, which must agree. The model judges only what clients and operators can see.
//!
//! `tests/README.md` shows how to add a feature.

mod applications;
mod caller;
mod choices;
mod concurrent;
mod faults;
mod followers;
mod grants;
mod groups;
mod interruptions;
mod jobs;
mod lifecycle;
mod logs;
mod lost_end;
mod lost_jobs;
mod mirroring;
mod operation;
pub(crate) mod plan;
mod previews;
mod queues;
mod record;
mod records;
mod replicas;
mod run;
mod settings;
mod share;
mod sqs;
mod state;
mod status;
mod subscriptions;
mod tenants;
mod transactions;
mod values;
mod verdicts;
mod volumes;
pub(crate) mod workload;

use lost_jobs::Undecided;
use plan::{Plan, Setup};
use pubsub_tests::simulation;
use run::Run;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

/// The variable that switches off one of the brokers' rules.
pub(crate) const WEAKEN_VARIABLE: &str = "PUBSUB_TEST_WEAKEN";

/// What one run of a plan found.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) outcome: Outcome,
    /// How many operations had started by the end.
    pub(crate) operations: usize,
    pub(crate) situations: BTreeSet<String>,
    /// The HTTP routes and Kafka APIs that the run is known to have used.
    pub(crate) requests: BTreeSet<String>,
    pub(crate) hashes: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) enum Outcome {
    #[default]
    Passed,
    /// No read could decide an unknown outcome. This indicates no bug.
    Undecided(String),
    Failed(String),
}

/// Runs a plan in this process. Copies the brokers' logs to the directory `logs`.
pub(crate) async fn execute(plan: &Plan, logs: Option<&Path>) -> anyhow::Result<Report> {
    let mut run = Run::start(&plan.setup).await;
    let (outcome, requests) = match run.execute(plan).await {
        Ok(()) => (Outcome::Passed, run.used_requests().await?),
        Err(error) if error.is::<Undecided>() => {
            (Outcome::Undecided(format!("{error:#}")), BTreeSet::new())
        }
        Err(error) => (Outcome::Failed(format!("{error:#}")), BTreeSet::new()),
    };
    let hashes = match simulation::is_active() {
        true => simulation::send(&simulation::Command::Hashes),
        false => String::new(),
    };

    if let Some(directory) = logs {
        run.save_logs(directory)?;
    }
    Ok(Report {
        outcome,
        operations: run.started,
        situations: run.reached.iter().map(|it| (*it).to_owned()).collect(),
        requests,
        hashes,
    })
}

/// Returns the handwritten plans, with their names.
pub(crate) fn scripts() -> Vec<(String, Plan)> {
    let plan = |name: &str, setup, operations| {
        (format!("the script of {name}"), Plan { setup, operations })
    };
    let standby = |forces_promotion| Setup {
        has_standby: true,
        forces_promotion,
        has_small_parts: forces_promotion,
        ..Setup::default()
    };
    vec![
        plan("jobs", Setup::default(), jobs::script()),
        plan("share consumers", Setup::default(), share::script()),
        plan("subscriptions", Setup::default(), subscriptions::script()),
        plan("mirroring", standby(false), mirroring::script()),
        plan("a forced promotion", standby(true), mirroring::script()),
    ]
}
