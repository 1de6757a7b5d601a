//! Runs one seed or many, and reports what they found.

use crate::model::plan::Plan;
use crate::model::{Outcome, Report, WEAKEN_VARIABLE, workload};
use crate::shrink::Failing;
use crate::trial::{self, kind_of};
use anyhow::{Result, bail};
use pubsub_tests::simulation::launch::{obstacle, on_every_core};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// How many kinds of failure a search shrinks.
const SHRUNK_MAX: usize = 4;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Directory for logs and failing plans
    #[arg(long, default_value = "target/simulation")]
    output: PathBuf,
    /// Longest time to spend on shrinking one failure
    #[arg(long, default_value_t = 120)]
    shrink_seconds: u64,
}

#[derive(clap::Args)]
pub(crate) struct Search {
    /// First seed [default: a random one]
    #[arg(long)]
    first: Option<u64>,
    /// Number of seeds
    #[arg(long, required_unless_present = "minutes")]
    seeds: Option<u64>,
    /// Start no seed after this many minutes
    #[arg(long)]
    minutes: Option<u32>,
    /// Run one seed in this many twice, and compare the hashes. 0 repeats none
    #[arg(long, default_value_t = 20)]
    repeat_every: u64,
    /// Skip the seeds whose plans lack this text, such as the name of an action
    #[arg(long, default_value = "")]
    containing: String,
    #[command(flatten)]
    options: Options,
}

#[derive(Default)]
struct Findings {
    seeds: u64,
    undecided: u64,
    repeated: u64,
    /// The seeds whose second run had other hashes.
    unrepeatable: Vec<u64>,
    /// The time of all first runs. Each uses one core.
    core_time: Duration,
    situations: BTreeMap<String, u64>,
    /// The reports of the failed seeds, by kind of failure.
    failures: BTreeMap<String, BTreeMap<u64, Report>>,
}

/// Runs one plan, and returns whether it found no bug. The last line has its hashes.
pub(crate) fn show(name: &str, plan: &Plan, options: &Options) -> Result<bool> {
    require_simulation()?;
    let logs = options.output.join(name);
    if logs.exists() {
        std::fs::remove_dir_all(&logs)?;
    }
    std::fs::create_dir_all(&logs)?;
    let (report, steps) = trial::run(plan, Some(&logs))?;
    println!(
        "{:?}\n{steps}\nThe brokers' logs are in {}.",
        plan.setup,
        logs.display()
    );

    for situation in &report.situations {
        println!("reached: {situation}");
    }
    println!("{}", describe(&report.outcome));
    save_shrunk(name, plan, &report, options)?;
    println!("{name}: {}", report.hashes);
    Ok(!matches!(report.outcome, Outcome::Failed(_)))
}

impl Search {
    /// Returns whether the search found no bug.
    pub(crate) fn run(&self) -> Result<bool> {
        require_simulation()?;
        let first = self.first.unwrap_or_else(|| rand::random::<u32>().into());
        println!("Searching from seed {first}.");

        let started = Instant::now();
        let has_time = |_: &u64| {
            self.minutes
                .is_none_or(|it| started.elapsed() < Duration::from_secs(60) * it)
        };
        let seeds = first..first.saturating_add(self.seeds.unwrap_or(u64::MAX));
        let is_wanted = |seed: &u64| workload::plan(*seed).to_string().contains(&self.containing);
        let findings = Mutex::new(Findings::default());
        on_every_core(seeds.take_while(has_time).filter(is_wanted), |seed| {
            self.try_seed(seed, &findings)
        })?;

        let findings = findings.into_inner().unwrap();
        let firsts = findings
            .failures
            .values()
            .filter_map(BTreeMap::first_key_value);
        on_every_core(firsts.take(SHRUNK_MAX), |(seed, report)| {
            save_shrunk(
                &format!("seed-{seed}"),
                &workload::plan(*seed),
                report,
                &self.options,
            )
        })?;

        findings.print();
        Ok(findings.failures.is_empty() && findings.unrepeatable.is_empty())
    }

    fn try_seed(&self, seed: u64, findings: &Mutex<Findings>) -> Result<()> {
        let plan = workload::plan(seed);
        let started = Instant::now();
        let (report, _) = trial::run(&plan, None)?;
        let time = started.elapsed();
        let is_repeated = seed.checked_rem(self.repeat_every) == Some(0);
        let differs = is_repeated && trial::run(&plan, None)?.0.hashes != report.hashes;

        let mut findings = findings.lock().unwrap();
        findings.seeds += 1;
        findings.core_time += time;
        findings.repeated += u64::from(is_repeated);
        findings.unrepeatable.extend(differs.then_some(seed));
        for situation in &report.situations {
            *findings.situations.entry(situation.clone()).or_default() += 1;
        }

        println!(
            "seed {seed} ({time:.1?}) {:.700}",
            describe(&report.outcome).replace('\n', " ")
        );
        match &report.outcome {
            Outcome::Passed => {}
            Outcome::Undecided(_) => findings.undecided += 1,
            Outcome::Failed(message) => {
                findings
                    .failures
                    .entry(kind_of(message))
                    .or_default()
                    .insert(seed, report);
            }
        }
        Ok(())
    }
}

impl Findings {
    fn print(&self) {
        println!("\nSeeds that reached each situation:");
        for (situation, count) in &self.situations {
            println!("{count:7}  {situation}");
        }

        println!();
        for (kind, reports) in &self.failures {
            println!("Failed: {kind} ... in seeds {:?}", reports.keys());
        }
        if !self.unrepeatable.is_empty() {
            println!(
                "Failed: other hashes in a second run of seeds {:?}",
                self.unrepeatable
            );
        }

        let failed: usize = self.failures.values().map(BTreeMap::len).sum();
        let rate = self.seeds as f64 * 3_600.0 / self.core_time.as_secs_f64().max(1.0);
        println!(
            "{} seeds, {failed} failed, {} undecided; {} of {} repeated their hashes; {rate:.0} seeds per core-hour",
            self.seeds,
            self.undecided,
            self.repeated - self.unrepeatable.len() as u64,
            self.repeated,
        );
    }
}

pub(crate) fn describe(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Passed => "passed".to_owned(),
        Outcome::Undecided(message) => format!("undecided: {message}"),
        Outcome::Failed(message) => format!("FAILED: {message}"),
    }
}

/// If a plan has failed, shrinks it and saves the result.
fn save_shrunk(name: &str, plan: &Plan, report: &Report, options: &Options) -> Result<()> {
    let Outcome::Failed(message) = &report.outcome else {
        return Ok(());
    };
    let mut failing = Failing {
        plan: plan.clone(),
        message: message.clone(),
    };
    if options.shrink_seconds > 0 {
        failing.truncate(report.operations)?;
        failing.shrink(Duration::from_secs(options.shrink_seconds))?;
        println!("\n{name} shrinks to:\n{}", failing.plan);
    }

    let file = options.output.join(format!("{name}.jsonl"));
    let comment = failing.message.replace('\n', " ");
    std::fs::create_dir_all(&options.output)?;
    std::fs::write(&file, format!("# {comment}\n{}", failing.plan))?;
    let weakened = std::env::var(WEAKEN_VARIABLE)
        .ok()
        .filter(|it| !it.is_empty());
    let weakened = weakened
        .map(|rule| format!(" WEAKEN={rule}"))
        .unwrap_or_default();
    println!(
        "To repeat the failure: make simulate PLAN={}{weakened}",
        file.display()
    );
    Ok(())
}

fn require_simulation() -> Result<()> {
    obstacle().map_or(Ok(()), |reason| bail!("cannot simulate: {reason}"))
}
