//! Compares Pubsub, NATS JetStream and Kafka on one machine. The systems take turns under the same
//! load, so that noise affects all of them equally.
//!
//! Each load gets new Pubsub and NATS clusters, and new topics on a single Kafka cluster whose JVMs
//! stay warm. Only one cluster is under load at a time. The load generator sends pre-encoded
//! requests ([`super::wire`]), so that it uses little of the CPU that it shares with the servers.

use super::baseline::Baseline;
use super::figures::{Figures, Outcome};
use super::load::{Load, Shape, Work};
use super::mixed::Bulk;
use super::plot::Plot;
use super::ratios::{self, Profile, Report};
use super::server::{Cluster, Kind, System, until};
use super::table::{BEFORE, KAFKA, NATS_SYNCED, OURS, Table};
use super::target::Target;
use super::threads::Threads;
use super::transactions::Producers;
use super::{admin, catch_up, drive, fanout, java, latency, soak, sweep};
use anyhow::{Context, ensure};
use clap::{Parser, value_parser};
use futures::future::try_join;
use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Compares Pubsub with NATS JetStream and Kafka on this machine. `make bench-peers` installs them and calls this.
///
/// Give --before another build of Pubsub to see what a change brings:
///   pubsub-bench-peers --pubsub target/release/pubsub --before /tmp/old/pubsub --only single --rounds 6
#[derive(Debug, Parser)]
#[command(name = "pubsub-bench-peers", version, verbatim_doc_comment)]
pub(crate) struct Args {
    /// Path to a release build of `pubsub`.
    #[arg(long)]
    pubsub: PathBuf,
    /// Path to a baseline build of `pubsub` to compare with. The two builds swap their order in
    /// every round.
    #[arg(long)]
    before: Option<PathBuf>,
    /// Path to `nats-server`. Without it, NATS is skipped.
    #[arg(long)]
    nats: Option<PathBuf>,
    /// Directory of Kafka's jars. Without it, Kafka and the loads that use its Java client are
    /// skipped.
    #[arg(long)]
    kafka: Option<PathBuf>,
    /// Run the loads that use Kafka's Java client, but start no Kafka brokers
    #[arg(long, requires = "kafka")]
    no_kafka_brokers: bool,
    /// How many times each load runs against each system.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The duration of one run of a load, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..=300))]
    seconds: u64,
    /// The maximum time spent warming up Kafka for one load and partition count, in seconds.
    #[arg(long, default_value_t = 120)]
    warm_up_seconds: u64,
    /// Instead of the usual loads, run this many publishers. Each publishes one record of 100 B at
    /// a time and waits for the acknowledgement.
    #[arg(long, group = "mode", value_parser = value_parser!(u32).range(1..=10_000))]
    publishers: Option<u32>,
    /// Run only the loads and systems that the profile's key ratios need.
    #[arg(long, group = "mode")]
    key_ratios: bool,
    /// Instead of the usual loads, measure latency at rising rates, and plot it in this SVG file.
    #[arg(long, group = "mode", value_name = "FILE")]
    sweep: Option<PathBuf>,
    /// Instead of the usual loads, run the soak test on Pubsub for this long.
    #[arg(long, group = "mode", conflicts_with_all = ["before", "only"], value_parser = value_parser!(u64).range(1..=10_000))]
    soak_minutes: Option<u64>,
    /// Instead of the usual loads, measure many live subscribers. The parts, for --only, are
    /// capacity, memory, broadcast, publish and failover.
    #[arg(long, group = "mode", conflicts_with_all = ["before", "seconds"])]
    fanout: bool,
    /// The time between two reports of the soak test, in seconds.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..))]
    report_seconds: u64,
    /// The profile that bench/scripts/peers.sh has set up. This program adds no delays itself.
    #[arg(long, value_enum, default_value_t = Profile::Loopback)]
    profile: Profile,
    /// Run only the loads whose name contains this text. May be repeated.
    #[arg(long)]
    only: Vec<String>,
    /// The first of the 500 ports that the servers may use.
    #[arg(long, default_value_t = 23_000, value_parser = value_parser!(u16).range(1_024..=65_000))]
    port_base: u16,
    #[command(flatten)]
    sizes: fanout::Sizes,
}

/// How long a load runs on a new topic before it is measured.
const PRIMING: Duration = Duration::from_millis(500);
/// Kafka is warmed up with runs of length `WARM_UP_RUN`, until its speed stops rising. The warm-up
/// ends when none of the last `STABLE_RUNS` runs beats the best earlier run by more than
/// `STABLE_FACTOR`.
const STABLE_RUNS: usize = 4;
const WARM_UP_RUN: Duration = Duration::from_secs(2);
/// The length of one Kafka warm-up run for transaction workloads. Transactions run at a low rate,
/// so it takes longer for JIT compilation to have a measurable effect.
const TRANSACTIONS_WARM_UP_RUN: Duration = Duration::from_secs(6);
const STABLE_FACTOR: f64 = 1.05;
/// The warm-up also continues while the JIT compilers of the three JVMs use more than this many
/// cores. With few requests a second, they work for minutes, and the speed rises so slowly that it
/// looks stable.
const COMPILER_CORES_MAX: f64 = 0.15;
/// The JVM's compiler threads have this in their names.
const COMPILER_THREAD: &str = "CompilerThre";
/// If the topics of a load together hold more payload than this, they are replaced with empty ones
/// before the next round. This bounds the disk space that the benchmark uses.
const PAYLOAD_BYTES_MAX: u64 = 1_500_000_000;
/// How much longer than its planned duration a workload may run before it fails with a timeout.
const OVERRUN_MAX: Duration = Duration::from_secs(300);

struct Benchmark<'a> {
    args: &'a Args,
    systems: Vec<System>,
    floor_ms: f64,
    /// The Kafka cluster, started for the first load that needs it.
    kafka: Option<Rc<Cluster>>,
    /// The Java producers, started for the first load that needs them.
    producers: Option<Producers>,
    /// The bulk publishers of a mixed load, by the topic that they run beside.
    bulk: HashMap<String, Bulk>,
    table: Table,
}

/// Runs each load against each system in turn, and prints the tables.
///
/// # Errors
/// Fails if a server can't be started, rejects a request or returns wrong records. The results so
/// far are still printed.
#[expect(clippy::print_stdout, reason = "the program's product")]
pub(crate) async fn compare(args: &Args) -> anyhow::Result<()> {
    let loads = loads(args)?;
    let systems = systems(args);
    let baseline = Baseline::measure()
        .await
        .context("measure the disk and the network")?;
    println!("{}. Profile: {}.\n\n{baseline}", processor(), args.profile);

    if args.fanout {
        return fanout::run(&systems, &args.sizes, args.rounds, &args.only).await;
    }
    if let Some(minutes) = args.soak_minutes {
        let interval = Duration::from_secs(args.report_seconds);
        return soak::run(&systems[0], Duration::from_secs(60 * minutes), interval).await;
    }

    let mut benchmark = Benchmark {
        args,
        systems,
        floor_ms: baseline.floor_ms(),
        kafka: None,
        producers: None,
        bulk: HashMap::new(),
        table: Table::default(),
    };
    let done = async {
        for load in &loads {
            benchmark
                .rounds(load)
                .await
                .with_context(|| load.name.clone())?;
        }
        anyhow::Ok(())
    }
    .await;
    let Benchmark {
        table,
        systems,
        floor_ms,
        ..
    } = &benchmark;
    let ratios = Report {
        table,
        floor_ms: *floor_ms,
    };
    println!(
        "Rounds: {} of {} s.\n\n{table}{ratios}",
        args.rounds, args.seconds
    );
    done?;

    if let Some(path) = &args.sweep {
        let title = format!(
            "Publish-to-consume latency, {} profile (floor: {floor_ms:.1} ms)",
            args.profile
        );
        let plot = Plot {
            title,
            curves: sweep::curves(table, systems),
        };
        std::fs::write(path, plot.to_string())
            .with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

fn loads(args: &Args) -> anyhow::Result<Vec<Load>> {
    if args.fanout {
        return Ok(Vec::new());
    }
    if let Some(publishers) = args.publishers {
        return Ok(vec![Load::of(publishers)]);
    }
    let mut loads = if args.key_ratios {
        ratios::loads(args.profile)
    } else if args.sweep.is_some() {
        sweep::loads()
    } else {
        Load::all()
    };
    loads.retain(|load| {
        args.kafka.is_some() || !matches!(load.work, Work::Tool | Work::Transactions(_))
    });
    let names: Vec<&str> = loads.iter().map(|load| load.name.as_str()).collect();
    for text in &args.only {
        let known = names.iter().any(|name| name.contains(text));
        ensure!(
            known,
            "no load has {text:?} in its name; the loads are:\n{}",
            names.join("\n")
        );
    }
    loads.retain(|load| {
        args.only.is_empty() || args.only.iter().any(|text| load.name.contains(text))
    });
    Ok(loads)
}

fn systems(args: &Args) -> Vec<System> {
    let kafka = args.kafka.as_ref().filter(|_| !args.no_kafka_brokers);
    let all = [
        (OURS, Kind::Pubsub, Some(&args.pubsub), 0),
        (BEFORE, Kind::Pubsub, args.before.as_ref(), 100),
        (
            NATS_SYNCED,
            Kind::Nats { sync: true },
            args.nats.as_ref(),
            200,
        ),
        ("NATS", Kind::Nats { sync: false }, args.nats.as_ref(), 300),
        ("Kafka, synced", Kind::Kafka { sync: true }, kafka, 400),
        (KAFKA, Kind::Kafka { sync: false }, kafka, 400),
    ];
    let system = |(name, kind, program, ports): (_, _, Option<&PathBuf>, u16)| {
        Some(System {
            name,
            kind,
            program: program?.clone(),
            port_base: args.port_base + ports,
        })
    };
    all.into_iter().filter_map(system).collect()
}

/// Describes the processor, including whether it has SHA instructions. Brokers that sign their
/// replication traffic are faster with these instructions.
fn processor() -> String {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let field = |name: &str| {
        Some(
            info.lines()
                .find(|line| line.starts_with(name))?
                .split_once(':')?
                .1
                .trim(),
        )
    };
    let model = field("model name").unwrap_or(std::env::consts::ARCH);
    let numbers = field("cpu family").zip(field("model\t"));
    let numbers = numbers
        .map(|(family, model)| format!(" (family {family}, model {model})"))
        .unwrap_or_default();
    let mut flags = field("flags")
        .or(field("Features"))
        .unwrap_or_default()
        .split(' ');
    let sha = if flags.any(|flag| matches!(flag, "sha_ni" | "sha2")) {
        "with"
    } else {
        "without"
    };
    let count = std::thread::available_parallelism().map_or(1, usize::from);
    format!("Processor: {count} × {model}{numbers}, {sha} SHA instructions")
}

impl Benchmark<'_> {
    async fn rounds(&mut self, load: &Load) -> anyhow::Result<()> {
        let rounds = self.args.rounds;
        self.warm_kafka(load).await?;
        let mut targets = Vec::new();
        for round in 1..=rounds {
            if targets.is_empty() {
                targets = self.targets(load).await?;
            }
            let systems: Vec<&str> = targets.iter().map(|target| target.system.name).collect();
            for index in order(&systems, round) {
                self.round(&mut targets[index], load, round).await?;
            }
            if round == rounds || self.is_full(&targets, load) {
                for target in targets.drain(..) {
                    self.remove(target, load).await?;
                }
            }
        }
        Ok(())
    }

    async fn round(&mut self, target: &mut Target, load: &Load, round: u32) -> anyhow::Result<()> {
        let Args {
            rounds, seconds, ..
        } = *self.args;
        let system = target.system.name;
        let partitions = target.partitions;
        for step in load.steps() {
            let figures = self
                .measure(target, &step, Duration::from_secs(seconds))
                .await?;
            eprintln!(
                "{}, partitions: {partitions}, round {round}/{rounds}: {system}: {figures}",
                step.name
            );

            let saturated =
                matches!(load.work, Work::Sweep) && sweep::is_saturated(&step, &figures.outcome);
            self.table.add(&step.name, partitions, system, figures);
            if saturated {
                break;
            }
        }
        Ok(())
    }

    fn is_full(&self, targets: &[Target], load: &Load) -> bool {
        let records: u64 = targets.iter().map(|target| target.records).sum();
        let bulk_bytes: u64 = self.bulk.values().map(Bulk::payload_bytes).sum();
        records * load.bytes as u64 + bulk_bytes > PAYLOAD_BYTES_MAX
    }

    fn cluster(&mut self, system: &System) -> anyhow::Result<Rc<Cluster>> {
        let shared = matches!(system.kind, Kind::Kafka { .. });
        if let (true, Some(cluster)) = (shared, &self.kafka) {
            return Ok(cluster.clone());
        }
        let cluster = Rc::new(Cluster::start(system).with_context(|| system.name)?);
        if shared {
            self.kafka = Some(cluster.clone());
        }
        Ok(cluster)
    }

    /// Creates a topic for each combination of partition count and system, and primes it by running
    /// the workload for `PRIMING`. All topics of one system are on the same cluster.
    async fn targets(&mut self, load: &Load) -> anyhow::Result<Vec<Target>> {
        let mut clusters = Vec::new();
        for system in self.systems.clone() {
            if load
                .partitions
                .iter()
                .any(|partitions| load.protocol(system.kind, *partitions).is_some())
            {
                clusters.push((self.cluster(&system)?, system));
            }
        }
        let mut targets = Vec::new();
        for &partitions in load.partitions {
            for (cluster, system) in &clusters {
                targets.extend(prepare(system, cluster, load, partitions).await?);
            }
        }
        for target in &mut targets {
            self.measure(target, &load.warm_up(), PRIMING).await?;
            if matches!(load.work, Work::Mixed(_)) {
                let bulk = tokio::time::timeout(OVERRUN_MAX, Bulk::prepare(target)).await;
                self.bulk
                    .insert(target.topic.clone(), bulk.context("timed out")??);
            }
        }
        super::mixed::equalize(self.bulk.values_mut());
        Ok(targets)
    }

    /// Runs the load on Kafka until the JIT compiler no longer makes it faster.
    async fn warm_kafka(&mut self, load: &Load) -> anyhow::Result<()> {
        let kafka = self
            .systems
            .iter()
            .find(|system| matches!(system.kind, Kind::Kafka { sync: false }));
        let Some(system) = kafka.cloned() else {
            return Ok(());
        };
        let load = load.warm_up();
        let limit = Duration::from_secs(self.args.warm_up_seconds);
        let run = if matches!(load.work, Work::Transactions(_)) {
            TRANSACTIONS_WARM_UP_RUN
        } else {
            WARM_UP_RUN
        };
        for &partitions in load
            .partitions
            .iter()
            .filter(|it| load.protocol(system.kind, **it).is_some())
        {
            let cluster = self.cluster(&system)?;
            let mut compiler_cores = Vec::new();
            let mut speeds = Vec::new();
            let mut spent = Duration::ZERO;
            let warming =
                |speeds: &[f64], cores: &[f64], spent| !is_warm(speeds, cores) && spent < limit;
            while warming(&speeds, &compiler_cores, spent) {
                let mut target = prepare(&system, &cluster, &load, partitions)
                    .await?
                    .context("no target")?;
                while warming(&speeds, &compiler_cores, spent)
                    && !self.is_full(std::slice::from_ref(&target), &load)
                {
                    let begun = Instant::now();
                    let earlier = Threads::read(&cluster.pids()?);
                    let outcome = self
                        .measure(&mut target, &load, run.min(limit))
                        .await?
                        .outcome;
                    // The latency workload publishes at a fixed rate, so only its latency can
                    // improve. Use the inverse of the median latency as its speed.
                    speeds.push(if matches!(load.work, Work::Latency(_)) {
                        1e3 / outcome.p50
                    } else {
                        outcome.rate
                    });
                    let compiling =
                        Threads::read(&cluster.pids()?).total_since(&earlier, COMPILER_THREAD);
                    compiler_cores.push(compiling.div_duration_f64(begun.elapsed()));
                    spent += begun.elapsed();
                }
                self.remove(target, &load).await?;
            }
            let state = if is_warm(&speeds, &compiler_cores) {
                "stable"
            } else {
                "NOT STABLE"
            };
            eprintln!(
                "{}, partitions: {partitions}: Kafka is {state} after {spent:.0?}: {speeds:.0?}, with compilers on {compiler_cores:.2?} cores",
                load.name
            );
        }
        Ok(())
    }

    /// Removes the target's topic. If the workload uses transactions, this first verifies the
    /// number of committed records in the topic.
    async fn remove(&mut self, target: Target, load: &Load) -> anyhow::Result<()> {
        if let (Work::Transactions(_), Some(producers)) = (load.work, &mut self.producers) {
            tokio::time::timeout(OVERRUN_MAX, producers.finish(&target))
                .await
                .context("timed out")??;
        }
        self.bulk.remove(&target.topic);
        target.remove().await
    }

    async fn measure(
        &mut self,
        target: &mut Target,
        load: &Load,
        time: Duration,
    ) -> anyhow::Result<Figures> {
        if let (Work::Transactions(_), Kind::Kafka { sync }) = (load.work, target.system.kind) {
            let addresses = [0, 1, 2].map(|broker| target.cluster.kafka_address(broker));
            until(async || admin::sync_internal_logs(&addresses, sync).await).await?;
            target.cluster.settle().await?;
        }
        let pids = match (load.work, target.system.kind) {
            (Work::Publish(Shape::Incompressible(_)), Kind::Pubsub) => target.cluster.pids()?,
            _ => Vec::new(),
        };
        let threads_before = Threads::read(&pids);
        let before = target.cluster.usage()?;
        let outcome = tokio::time::timeout(time + OVERRUN_MAX, self.run(target, load, time)).await;
        let outcome = outcome
            .context("timed out")
            .and_then(|done| done)
            .with_context(|| target.system.name)?;
        let after = target.cluster.usage()?;
        let threads = Threads::read(&pids)
            .busiest_since(&threads_before, outcome.records * load.bytes as u64);
        let settled = target.cluster.settle().await?;
        if !matches!(load.work, Work::CatchUp(_)) {
            target.records += outcome.records;
        }
        Ok(Figures {
            threads,
            ..Figures::new(outcome, load.bytes, [&before, &after, &settled])
        })
    }

    async fn run(
        &mut self,
        target: &Target,
        load: &Load,
        time: Duration,
    ) -> anyhow::Result<Outcome> {
        let jars = self.args.kafka.as_ref().context("no --kafka");
        match load.work {
            Work::Publish(shape) => drive::run(target, shape, load.bytes, time).await,
            Work::Latency(rate) => {
                latency::run(target, rate, load.bytes, time, self.floor_ms).await
            }
            Work::Mixed(rate) => {
                let latency = latency::run(target, rate, load.bytes, time, self.floor_ms);
                let (outcome, ()) = try_join(latency, self.bulk[&target.topic].run(time)).await?;
                Ok(outcome)
            }
            Work::Sweep => unreachable!("a sweep runs as its steps"),
            Work::CatchUp(backlog) => catch_up::run(target, backlog, load.bytes, time).await,
            Work::Tool => java::run(target, jars?, load.bytes).await,
            Work::Transactions(count) => {
                let producers = match &mut self.producers {
                    Some(producers) => producers,
                    None => self.producers.insert(Producers::start(jars?)?),
                };
                producers.run(target, count, load.bytes, time).await
            }
        }
    }
}

/// Creates the topic for a load and publishes its backlog, if any. Returns `None` if the load does
/// not apply to the system.
async fn prepare(
    system: &System,
    cluster: &Rc<Cluster>,
    load: &Load,
    partitions: u32,
) -> anyhow::Result<Option<Target>> {
    let Some(protocol) = load.protocol(system.kind, partitions) else {
        return Ok(None);
    };
    let mut target =
        Target::create(system, cluster.clone(), protocol, partitions, load.via, &[]).await?;
    if let Work::CatchUp(backlog) = load.work {
        let filled =
            tokio::time::timeout(OVERRUN_MAX, catch_up::fill(&target, backlog, load.bytes)).await;
        let filled = filled.context("timed out").and_then(|done| done);
        filled.with_context(|| format!("publish the backlog to {}", system.name))?;
        target.records = backlog.records * u64::from(partitions);
    }
    Ok(Some(target))
}

/// Returns the order in which to measure the systems in a round, as indexes into `systems`. In even
/// rounds, the Pubsub build under test and the baseline build swap places.
fn order(systems: &[&str], round: u32) -> Vec<usize> {
    let mut order: Vec<usize> = (0..systems.len()).collect();
    for (index, pair) in systems.windows(2).enumerate() {
        if round.is_multiple_of(2) && pair == [OURS, BEFORE] {
            order.swap(index, index + 1);
        }
    }
    order
}

fn is_warm(speeds: &[f64], compiler_cores: &[f64]) -> bool {
    let mut recent = compiler_cores.iter().rev().take(STABLE_RUNS);
    is_stable(speeds) && recent.all(|cores| *cores <= COMPILER_CORES_MAX)
}

/// Returns whether the measured speed has stopped rising. The best recent run is compared with the
/// best earlier run. The best runs are the most reliable, because noise on a shared machine can
/// only slow a run down.
fn is_stable(speeds: &[f64]) -> bool {
    let (earlier, recent) = speeds.split_at(speeds.len().saturating_sub(STABLE_RUNS));
    let best = |speeds: &[f64]| speeds.iter().copied().fold(0.0, f64::max);
    !earlier.is_empty() && best(recent) <= STABLE_FACTOR * best(earlier)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_builds_swap_places_in_every_round() {
        let systems = [OURS, BEFORE, "Kafka", OURS, BEFORE];
        assert_eq!(order(&systems, 1), [0, 1, 2, 3, 4]);
        assert_eq!(order(&systems, 2), [1, 0, 2, 4, 3]);
        assert_eq!(order(&[OURS, "Kafka"], 2), [0, 1]);
    }

    #[test]
    fn a_stable_rate_is_not_warm_while_the_compilers_are_busy() {
        assert!(!is_warm(&[100.0; 5], &[0.9, 0.1, 0.6, 0.1, 0.1]));
        assert!(is_warm(&[100.0; 5], &[0.9, 0.1, 0.1, 0.1, 0.1]));
    }

    #[test]
    fn a_rate_is_stable_once_it_has_stopped_rising() {
        assert!(!is_stable(&[100.0; 4]));
        assert!(!is_stable(&[100.0, 102.0, 104.0, 106.0, 108.0]));
        assert!(is_stable(&[10.0, 100.0, 80.0, 104.0, 99.0, 90.0]));
    }
}
