//! The part of the simulation that `make test` runs: scripts, saved plans and a few seeds. It also
//! checks that the workload keeps up with the API.

use crate::model::plan::Plan;
use crate::model::{self, Outcome, workload};
use crate::search::describe;
use crate::trial;
use anyhow::{Context, Result};
use pubsub_core::kafka::Api;
use pubsub_tests::simulation::launch::{obstacle, on_every_core};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Each of these runs twice, and must repeat its hashes.
const SEEDS: [u64; 3] = [6, 7, 8];

/// Situations in which bugs were found or are likely. The sample must reach all of them.
const SITUATIONS: &[&str] = &[
    "a Kafka record is dead-lettered",
    "a Kafka record is restored",
    "a log that starts inside a batch is restored",
    "a queue with open jobs is restored",
    "a redriven job is delivered",
    "a resumed stream has missed deleted records",
    "a resumed stream may have missed tombstones",
    "a stream resumes in a log that has lost records",
    "a stream resumes in a replaced topic",
    "a job with the dead-letter headers of another topic is delivered",
    "an old receipt names a job in flight",
    "a broker restarts while jobs are in flight",
    "a record above 4 MiB is restored",
    "an offset with metadata is restored",
    "an offset is deleted",
    "a group with offsets is deleted",
    "a member that assigns commits",
    "a member of the consumer protocol commits",
    "murmur2 refuses a key in another partition",
    "a transaction commits records and an offset",
    "a transaction with an offset is aborted",
    "a broker restarts during a transaction",
    "a backup waits for a transaction",
    "a log with ended transactions is restored",
    "a partition with an open transaction is compacted",
    "a dead-letter topic counts against the partition quota",
    "a keyed publish is repeated after a restart",
    "a pending delayed record is restored",
    "a Kafka record is looked up",
    "a queue with available jobs is paused",
    "a Kafka record is redriven",
    "a queue with redriven dead letters is restored",
    "a repeated dead letter is redriven",
    "a dead letter is discarded",
    "retention deletes finished jobs",
    "a dead letter follows the retention of its source",
    "a share consumer acknowledges a job",
    "a FIFO message is sent again",
    "several messages of a FIFO group are in flight",
    "an SQS dead letter is received",
    "a move task moves a message",
    "a replayed job is delivered",
    "a replay leaves out a cancelled job",
    "a confirmed reset spares newer jobs",
    "a previewed retention loses jobs",
    "a previewed filter skips jobs",
    "a previewed deletion of a group loses records",
    "a confirmed cancellation spares a newer delayed record",
    "newer records outdate a topic's deletion",
    "a broker is killed between a preview and its confirmation",
    "a majority restarts after a clean stop",
    "a mirror is promoted",
    "a mirror is promoted by force",
    "a keyed publish is repeated after a restore",
    "a delayed keyed publish is repeated after a restore",
    "a keyed publish is repeated after a promotion",
    "a delayed keyed publish is repeated after a promotion",
    "the topic of a redriven job is deleted",
    "a mirror's worker is killed between two parts",
    "a standby's coordinator is killed between two parts",
    "a restore is killed between two parts",
];

/// The requests that the workload need not send, each list with its reason. `GET` routes are exempt.
const EXEMPT: &[(&str, &[&str])] = &[
    (
        "It changes no state in the cluster",
        &[
            "POST /session",
            "ApiVersions",
            "ConsumerGroupDescribe",
            "DescribeAcls",
            "DescribeClientQuotas",
            "DescribeCluster",
            "DescribeConfigs",
            "DescribeGroups",
            "DescribeLogDirs",
            "DescribeProducers",
            "DescribeShareGroupOffsets",
            "DescribeTopicPartitions",
            "DescribeUserScramCredentials",
            "ListConfigResources",
            "ListGroups",
            "ListPartitionReassignments",
            "ListTransactions",
            "OffsetForLeaderEpoch",
            "ShareGroupDescribe",
        ],
    ),
    (
        "It is always refused",
        &["AlterUserScramCredentials", "CreateAcls", "DeleteAcls"],
    ),
    (
        "It needs a hanging transaction, which the model reports as a bug",
        &["POST /admin/transactions/abort", "WriteTxnMarkers"],
    ),
    (
        "It needs the loss of most volumes, after which the model cannot say what remains",
        &[
            "POST /admin/brokers/{broker}/recover",
            "POST /admin/brokers/{broker}/found-anew",
        ],
    ),
    (
        "It needs corruption that cannot be repaired, or only deletes unused files",
        &["POST /admin/brokers/{broker}/discard"],
    ),
    (
        "It refuses voters, and every broker of a plan is one",
        &["DELETE /admin/brokers/{broker}"],
    ),
    (
        "It is another form of `POST /admin/topics/{name}/replicas/{broker}`",
        &["POST /admin/topics/{name}/replicas"],
    ),
    (
        "Its keys verify only the tokens of a Kubernetes API server",
        &["PUT /admin/account-keys"],
    ),
];

/// Rules that the core's simulator cannot test. Without each, a saved plan must fail with these words.
const MUTANTS: [(&str, &str, &str); 11] = [
    (
        "FailedDeadLettersCount",
        "setbacks-of-dead-letters.jsonl",
        "a dead letter is written",
    ),
    (
        "FailedDeliveriesCount",
        "setbacks-of-deliveries.jsonl",
        "the delayed record: timed out",
    ),
    (
        "FailedMarkersCount",
        "setbacks-of-markers.jsonl",
        "with its marker",
    ),
    (
        "FailedRewritesCount",
        "setbacks-of-rewrites.jsonl",
        "compaction removes a superseded record",
    ),
    (
        "FailedRepairsCount",
        "setbacks-of-repairs.jsonl",
        "a repaired batch was still corrupt",
    ),
    (
        "FencedOneByOne",
        "clean-stop-of-all-brokers.jsonl",
        "a majority serves after a clean stop",
    ),
    (
        "LossesNotFollowed",
        "jobs-after-unclean-elections.jsonl",
        "jobs in flight, and lag",
    ),
    (
        "EarlierExpiryForgotten",
        "tombstones-removed-before-a-change-of-settings.jsonl",
        "no gap announced",
    ),
    (
        "SkippedKeysForgotten",
        "sqs-repeat-after-a-purge-and-new-volumes.jsonl",
        "has another id",
    ),
    (
        "PartsAppliedAtOnce",
        "mirror-killed-between-parts.jsonl",
        "a queue is applied in part",
    ),
    (
        "PartsAppliedAtOnce",
        "restore-killed-between-parts.jsonl",
        "a queue is applied in part",
    ),
];

enum Kind {
    Saved,
    /// Its requests count as a part of the workload.
    Tour,
    Seed,
}

/// Returns whether every check passed. With `filters`, those that need all plans are left out.
pub(crate) fn run(filters: &[String]) -> Result<bool> {
    if let Some(reason) = obstacle() {
        println!("Using real processes without faults, because {reason}.");
    }

    let tally = Tally::default();
    let situations = Mutex::new(BTreeSet::new());
    let requests = Mutex::new(BTreeSet::new());
    let is_wanted = |name: &str| filters.is_empty() || filters.iter().any(|it| name.contains(it));
    let plans = plans()?.into_iter().filter(|(_, name, _)| is_wanted(name));
    on_every_core(plans, |(kind, name, plan)| {
        let (report, steps) = trial::run(&plan, None)?;
        let has_failed = matches!(report.outcome, Outcome::Failed(_));
        tally.count(
            &name,
            has_failed.then(|| steps + &describe(&report.outcome)),
        );

        situations.lock().unwrap().extend(report.situations);
        match kind {
            Kind::Saved => {}
            Kind::Tour => requests.lock().unwrap().extend(report.requests),
            Kind::Seed => {
                let again = trial::run(&plan, None)?.0.hashes;
                let difference =
                    (again != report.hashes).then(|| format!("{}\n{again}", report.hashes));
                tally.count(&format!("{name} repeats its hashes"), difference);
            }
        }
        Ok(())
    })?;

    let mutants = MUTANTS.into_iter();
    let mutants = mutants.filter(|(_, file, _)| obstacle().is_none() && is_wanted(file));
    on_every_core(mutants, |(rule, file, words)| {
        let plan = Plan::load(&saved_plans().join(file))?;
        let outcome = trial::run_without(Some(rule), &plan, None)?.0.outcome;
        let is_found = matches!(&outcome, Outcome::Failed(message) if message.contains(words));
        let name = format!("PLAN=tests/plans/{file} fails with WEAKEN={rule}");
        tally.count(&name, (!is_found).then(|| describe(&outcome)));
        Ok(())
    })?;

    if !filters.is_empty() {
        return Ok(tally.finish());
    }

    let situations = situations.into_inner().unwrap();
    let missed = SITUATIONS.iter().filter(|it| !situations.contains(**it));
    let missed = missed.map(|situation| format!("no plan reaches: {situation}"));
    tally.count("the sample reaches its situations", lines(missed.collect()));

    let complaints = check_requests(&requests.into_inner().unwrap())?;
    tally.count(
        "every request that changes state is in the workload",
        lines(complaints),
    );
    Ok(tally.finish())
}

fn saved_plans() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("plans")
}

fn plans() -> Result<Vec<(Kind, String, Plan)>> {
    let mut plans = Vec::new();
    for entry in saved_plans().read_dir()? {
        let entry = entry?;
        if entry.path().is_file() {
            let name = format!("PLAN=tests/plans/{}", entry.file_name().display());
            plans.push((Kind::Saved, name, Plan::load(&entry.path())?));
        }
    }
    for (number, plan) in (1..).zip(workload::tours()) {
        plans.push((Kind::Tour, format!("tour {number}"), plan));
    }
    for seed in SEEDS.into_iter().filter(|_| obstacle().is_none()) {
        plans.push((Kind::Seed, format!("SEED={seed}"), workload::plan(seed)));
    }
    plans.extend(
        model::scripts()
            .into_iter()
            .map(|(name, plan)| (Kind::Saved, name, plan)),
    );
    Ok(plans)
}

fn check_requests(used: &BTreeSet<String>) -> Result<Vec<String>> {
    let mut all: BTreeSet<_> = Api::ALL
        .iter()
        .map(|(api, ..)| format!("{api:?}"))
        .collect();
    let description: Value = serde_json::from_str(include_str!("../../../golden/openapi.json"))?;
    for (path, methods) in description["paths"].as_object().context("no paths")? {
        let methods = methods.as_object().context("no methods")?.keys();
        all.extend(
            methods
                .filter(|it| *it != "get")
                .map(|it| format!("{} {path}", it.to_uppercase())),
        );
    }

    let mut complaints = Vec::new();
    for request in EXEMPT.iter().flat_map(|(_reason, requests)| *requests) {
        if !all.remove(*request) {
            complaints.push(format!("{request} is exempt, but does not exist"));
        }
    }
    for request in all.difference(used) {
        complaints.push(format!(
            "{request} is in no tour of the workload, and not in EXEMPT"
        ));
    }
    Ok(complaints)
}

fn lines(complaints: Vec<String>) -> Option<String> {
    (!complaints.is_empty()).then(|| complaints.join("\n"))
}

/// Prints results as Rust's test programs do.
#[derive(Default)]
struct Tally {
    passed: AtomicUsize,
    failed: Mutex<Vec<String>>,
}

impl Tally {
    fn count(&self, name: &str, failure: Option<String>) {
        let Some(output) = failure else {
            self.passed.fetch_add(1, Ordering::Relaxed);
            return println!("test {name} ... ok");
        };
        println!(
            "test {name} ... FAILED\n    {}",
            output.replace('\n', "\n    ")
        );
        self.failed.lock().unwrap().push(name.to_owned());
    }

    /// Prints the totals, and returns whether nothing failed.
    fn finish(self) -> bool {
        let failed = self.failed.into_inner().unwrap();
        for name in &failed {
            println!("failed: {name}");
        }

        let result = if failed.is_empty() { "ok" } else { "FAILED" };
        println!(
            "test result: {result}. {} passed; {} failed",
            self.passed.into_inner(),
            failed.len()
        );
        failed.is_empty()
    }
}
