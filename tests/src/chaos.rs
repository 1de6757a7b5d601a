//! Chaos tests, which inject faults into real processes under load. Each named sequence of faults
//! is called a schedule.
//!
//! Each run of a schedule has its own cluster. It also has a workload of publishers, group members,
//! readers of every replica, and administrators. The responses that these clients receive go into
//! one history ([`crate::history`]). After the schedule has injected its faults, all faults are
//! removed and the cluster gets time to recover. The history is then checked against the cluster's
//! final state.
//!
//! A seed determines a schedule's random choices and the order of schedules, but not how the
//! processes react.

mod changes;
mod discovery;
mod kills;
mod links;
pub mod matrix;
pub mod report;
mod roles;
pub mod schedules;
mod settle;
mod volumes;
pub mod world;
mod write_ahead;

use crate::cluster::volume::Volume;
use crate::history::History;
use crate::history::check::check;
use crate::sim::rng::Rng;
use anyhow::Context;
use report::{Report, Run};
use schedules::{SCHEDULES, Schedule};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use world::World;

/// The options of a chaos test: which schedules to run, for how long, and with which seed.
#[derive(Clone, Debug)]
pub struct Options {
    /// New runs start until this time has elapsed. The last run is allowed to finish.
    pub duration: Duration,
    /// Determines all random choices.
    pub seed: u64,
    /// The schedules to run repeatedly in this order. If empty, all schedules run in an order that
    /// the seed determines.
    pub schedules: Vec<Schedule>,
    /// The number of readers per broker that repeatedly read all records.
    pub long_readers: usize,
    /// How many times the `kill-each-role` schedule kills a broker in each role.
    pub times: usize,
    /// Where the data and logs of a run with violations are kept.
    pub keep: PathBuf,
}

/// Runs fault schedules until `options.duration` has elapsed or `interrupted` becomes true. A run
/// that is in progress at that moment still has its results checked.
///
/// # Errors
/// Fails if the harness itself cannot continue.
pub async fn run(
    options: &Options,
    mut interrupted: watch::Receiver<bool>,
) -> anyhow::Result<Report> {
    let begun = Instant::now();
    let mut rng = Rng::new(options.seed);
    let mut report = Report::new(options.seed);
    let mut round = 0;
    loop {
        let mut pass = if options.schedules.is_empty() {
            SCHEDULES.to_vec()
        } else {
            options.schedules.clone()
        };
        if options.schedules.is_empty() {
            shuffle(&mut pass, &mut rng);
        }
        for (place, schedule) in pass.iter().enumerate() {
            // The very first run, and each schedule that was requested by name, runs regardless of
            // the time limit.
            let wanted = round == 0 && (place == 0 || !options.schedules.is_empty());
            if *interrupted.borrow() || (begun.elapsed() >= options.duration && !wanted) {
                if round == 0 {
                    report.not_reached =
                        pass[place..].iter().map(|schedule| schedule.name).collect();
                }
                return Ok(report);
            }
            // The seed depends only on the round and not on the other schedules. Rerunning this
            // schedule alone with the printed seed therefore repeats its random choices.
            let seed = options.seed + round;
            eprintln!("== {} with seed {seed}: {}", schedule.name, schedule.what);
            let run = one(schedule, seed, options, &mut interrupted).await?;
            eprintln!("== {}", run.line());
            report.runs.push(run);
        }
        round += 1;
    }
}

fn shuffle<T>(items: &mut [T], rng: &mut Rng) {
    for place in (1..items.len()).rev() {
        let other = rng.below(u64::try_from(place).expect("a small number") + 1);
        items.swap(place, usize::try_from(other).expect("below a small number"));
    }
}

/// Runs one schedule on its own cluster.
///
/// # Errors
/// Fails if the harness itself cannot continue.
pub async fn one(
    schedule: &Schedule,
    seed: u64,
    options: &Options,
    interrupted: &mut watch::Receiver<bool>,
) -> anyhow::Result<Run> {
    let begun = Instant::now();
    let shape = (schedule.shape)();
    if shape.volume_mib.is_some()
        && let Err(error) = trial()
    {
        let why = format!("it needs file systems of its own, and none can be made here: {error:#}");
        return Ok(Run::skipped(schedule.name, seed, why));
    }
    let mut world = World::start(shape, seed).await?;
    world.read_at_length(options.long_readers);
    let outcome = tokio::select! {
        outcome = (schedule.run)(&world, options.times) => outcome,
        _ = interrupted.wait_for(|interrupted| *interrupted) => {
            world.note("interrupted: what was seen until then is checked");
            Ok(())
        }
    };
    let (settled, world) = settle::settle(world, outcome).await;
    let repeat = format!("make chaos SCHEDULE={} SEED={seed}", schedule.name);
    judge(
        Run::of(schedule.name, seed, &settled.history),
        &settled,
        &world,
        begun,
        &options.keep,
        &repeat,
    )
}

/// Checks the history of a finished run for violations. `repeat` is the command line that
/// reproduces the run.
fn judge(
    mut run: Run,
    settled: &settle::Settled,
    world: &World,
    begun: Instant,
    keep: &Path,
    repeat: &str,
) -> anyhow::Result<Run> {
    run.violations = check(&settled.history, &settled.ending);
    run.violations.extend(write_ahead::judge(&settled.history));
    run.notes.extend_from_slice(&settled.notes);
    run.recovered_ms = settled.recovered_ms;
    run.took_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    if !run.violations.is_empty() {
        accuse(&run, &settled.history, world, keep)?;
        eprintln!("  repeat: {repeat}");
    }
    Ok(run)
}

/// Checks whether volumes can be mounted and frozen.
fn trial() -> anyhow::Result<()> {
    Volume::possible(tempfile::tempdir().context("a temporary directory")?.path())
}

/// Prints a run's violations, and saves its data, logs and history for debugging.
fn accuse(run: &Run, history: &History, world: &World, keep: &Path) -> anyhow::Result<()> {
    for violation in run.violations.iter().take(20) {
        eprintln!("  BROKEN {violation}");
    }
    let kept = kept_at(keep, run);
    world.cluster.keep(&kept)?;
    std::fs::write(kept.join("run.json"), serde_json::to_vec_pretty(run)?)
        .context("write the findings")?;
    std::fs::write(kept.join("history.json"), serde_json::to_vec(history)?)
        .context("write the history")?;
    eprintln!("  data and logs: {}", kept.display());
    Ok(())
}

/// Returns an unused directory path for a run's saved files.
fn kept_at(keep: &Path, run: &Run) -> PathBuf {
    let name = format!("{}-{}", run.schedule, run.seed);
    let places = (0_u32..).map(|number| match number {
        0 => keep.join(&name),
        number => keep.join(format!("{name}-{number}")),
    });
    places
        .into_iter()
        .find(|place| !place.exists())
        .expect("numbers don't run out")
}
