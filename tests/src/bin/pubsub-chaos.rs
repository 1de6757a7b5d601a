//! Injects scheduled faults into clusters of real processes, and checks their guarantees. See
//! `tests/README.md`.

use anyhow::Context;
use clap::{Parser, Subcommand};
use pubsub_tests::chaos::matrix::Cell;
use pubsub_tests::chaos::matrix::programs::Clients;
use pubsub_tests::chaos::matrix::soak::Soak;
use pubsub_tests::chaos::report::Report;
use pubsub_tests::chaos::schedules::named;
use pubsub_tests::chaos::{Options, run};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::sync::watch;

/// Injects faults into clusters of real processes on this machine, following named schedules, and
/// checks that the clusters keep their guarantees.
#[derive(Debug, Parser)]
#[command(name = "pubsub-chaos", version)]
struct Args {
    /// Keep starting new runs for this long, for example 90s or 20m. Each schedule given with
    /// --schedule runs at least once.
    #[arg(long, default_value = "20m", value_parser = duration)]
    duration: Duration,
    /// Seed for all random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Only these schedules, comma-separated [default: all but kill-each-role].
    #[arg(long, value_delimiter = ',')]
    schedule: Vec<String>,
    /// Number of readers per broker that repeatedly read all records.
    #[arg(long, default_value_t = 2)]
    long_readers: usize,
    /// How many times the schedule kill-each-role kills each role with each signal.
    #[arg(long, default_value_t = 50)]
    times: usize,
    /// Directory for the report, in Markdown and JSON.
    #[arg(long, default_value = "target/reports")]
    report: PathBuf,
    /// Directory for the data and logs of runs with violations. Defaults to pubsub-chaos in the
    /// system's temporary directory.
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Directory in which scripts/kafka-clients.sh has installed clients, for `matrix` and `soak` [default: only the CLI runs].
    #[arg(long, global = true)]
    clients: Option<PathBuf>,
    #[command(subcommand)]
    instead: Option<Instead>,
}

/// The tests that can run instead of the fault schedules.
#[derive(Debug, Subcommand)]
enum Instead {
    /// Run the fault matrix, which tests each partial fault with each broker role and cluster size.
    Matrix {
        /// Only the cells (test cases of the matrix) whose name contains one of these strings,
        /// comma-separated.
        #[arg(long, value_delimiter = ',', default_value = "")]
        cells: Vec<String>,
        /// Run only one shard of the cells, such as 2/6 for the second of six. All shards need the
        /// same seed.
        #[arg(long, default_value = "1/1", value_parser = shard)]
        shard: (usize, usize),
    },
    /// Slow down all brokers for the time given by --duration.
    Soak { kind: Soak },
}

fn shard(text: &str) -> Result<(usize, usize), &'static str> {
    let parsed = text
        .split_once('/')
        .and_then(|(shard, count)| shard.parse().ok().zip(count.parse().ok()));
    parsed
        .filter(|(shard, count)| (1..=*count).contains(shard))
        .ok_or("use a part and their number, such as 2/6")
}

async fn matrix(
    filters: &[String],
    (shard, count): (usize, usize),
    options: &Options,
    clients: &Clients,
    interrupted: &watch::Receiver<bool>,
) -> anyhow::Result<Report> {
    let mut cells = Cell::all(options.seed);
    cells.retain(|cell| filters.iter().any(|filter| cell.name().contains(filter)));
    anyhow::ensure!(
        !cells.is_empty(),
        "no cell matches; their names are like disk-hung.leader.3"
    );

    let mut report = Report::new(options.seed);
    for cell in cells
        .iter()
        .skip(shard - 1)
        .step_by(count)
        .take_while(|_| !*interrupted.borrow())
    {
        eprintln!("== {}", cell.name());
        let run = cell.run(options.seed, clients, &options.keep).await?;
        eprintln!("== {}", run.line());
        report.runs.push(run);
    }
    Ok(report)
}

fn duration(text: &str) -> Result<Duration, String> {
    let (number, factor) = match text.strip_suffix('m') {
        Some(minutes) => (minutes, 60),
        None => (text.strip_suffix('s').unwrap_or(text), 1),
    };
    let number: u64 = number
        .parse()
        .map_err(|_| "use a number of seconds or minutes: 90s, 20m".to_owned())?;
    Ok(Duration::from_secs(number * factor))
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    let wanted: Vec<String> = args
        .schedule
        .into_iter()
        .filter(|name| !name.is_empty())
        .collect();
    let set = if wanted.is_empty() {
        "all".to_owned()
    } else {
        wanted.join("+")
    };
    let options = Options {
        duration: args.duration,
        seed: args.seed,
        schedules: named(&wanted)?,
        long_readers: args.long_readers,
        times: args.times,
        keep: args
            .keep
            .unwrap_or_else(|| std::env::temp_dir().join("pubsub-chaos")),
    };
    let (interrupt, interrupted) = watch::channel(false);
    tokio::spawn(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            eprintln!("interrupted: healing, checking and reporting; once more ends at once");
            interrupt.send_replace(true);
            if tokio::signal::ctrl_c().await.is_ok() {
                std::process::exit(130);
            }
        }
        // Never return, so that the sender of the interrupt signal is not dropped. Every run would
        // treat a dropped sender as an interruption.
        std::future::pending::<()>().await;
    });

    let clients = args.clients.map_or(Clients::Cli, Clients::All);
    let (set, report) = match args.instead {
        None => (set, run(&options, interrupted).await?),
        Some(Instead::Matrix { cells, shard }) => {
            let report = matrix(&cells, shard, &options, &clients, &interrupted).await?;
            (format!("matrix-{}-of-{}", shard.0, shard.1), report)
        }
        Some(Instead::Soak { kind }) => {
            let run = kind
                .run(options.duration, options.seed, &clients, &options.keep)
                .await?;
            eprintln!("== {}", run.line());
            (
                run.schedule.clone(),
                Report {
                    runs: vec![run],
                    ..Report::new(options.seed)
                },
            )
        }
    };

    std::fs::create_dir_all(&args.report).context("make the directory of reports")?;
    let base = args.report.join(format!("chaos-{set}-{}", options.seed));
    std::fs::write(base.with_extension("md"), report.markdown()).context("write the report")?;
    std::fs::write(
        base.with_extension("json"),
        serde_json::to_vec_pretty(&report)?,
    )
    .context("write the report")?;
    let broken = report.violations();
    eprintln!(
        "{} runs, {broken} broken rules; report: {}.md",
        report.runs.len(),
        base.display()
    );
    Ok(if broken == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
