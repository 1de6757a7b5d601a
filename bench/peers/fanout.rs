//! The fan-out benchmark, which `make bench-fanout` runs: what many live subscribers cost a broker,
//! and whether they survive its failure.
//!
//! One thread reads all streams. A paced publisher has a second thread, so that reading does not
//! delay its requests.

mod api;
mod audience;
mod broadcast;
mod events;
mod failover;
mod keyed;
mod publisher;
mod report;
mod servers;

use crate::server::{Kind, System};
use anyhow::{Context, ensure};
use clap::builder::RangedU64ValueParser;
use report::{Figure, Report};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::time::Duration;

const PARTS: [&str; 5] = ["capacity", "memory", "broadcast", "publish", "failover"];

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Sizes for --fanout")]
pub(crate) struct Sizes {
    /// capacity: the number of HTTP/1.1 streams.
    #[arg(long, default_value_t = 15_000, value_parser = positive())]
    http1_streams: usize,
    /// capacity: the number of HTTP/2 streams. The goal is 100000.
    #[arg(long, default_value_t = 50_000, value_parser = positive())]
    http2_streams: usize,
    /// memory: the number of idle connections.
    #[arg(long, default_value_t = 10_000, value_parser = positive())]
    idle_connections: usize,
    /// broadcast: the numbers of subscribers, separated by commas.
    #[arg(long, value_delimiter = ',', default_values_t = [250_usize, 5_000], value_parser = positive())]
    subscribers: Vec<usize>,
    /// broadcast: the number of records in a round.
    #[arg(long, default_value_t = 100, value_parser = positive())]
    broadcasts: usize,
    /// publish, failover: the number of streams, each with its own key.
    #[arg(long, default_value_t = 10_000, value_parser = positive())]
    keyed_streams: usize,
    /// publish, failover: the records published per second.
    #[arg(long, default_value_t = 1_000, value_parser = positive())]
    rate: usize,
    /// publish, failover: the duration of one latency measurement, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=300))]
    latency_seconds: u64,
    /// failover: the number of streams that are never read.
    #[arg(long, default_value_t = 1_000)]
    stalled_readers: usize,
}

fn positive() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=1_000_000)
}

/// Runs the parts whose names contain a text of `only`, or all if it is empty, and prints their
/// figures. A part that fails does not stop the others.
///
/// # Errors
/// Fails if a part fails or misses a required figure.
#[expect(clippy::print_stdout, reason = "the program's product")]
pub(crate) async fn run(
    systems: &[System],
    sizes: &Sizes,
    rounds: u32,
    only: &[String],
) -> anyhow::Result<()> {
    let parts = select(only)?;
    raise_open_files_limit()?;

    let pubsub = &systems[0];
    let nats = systems
        .iter()
        .find(|system| system.kind == Kind::Nats { sync: false });
    let compared: Vec<&System> = std::iter::once(pubsub).chain(nats).collect();

    let mut report = Report::default();
    for part in parts {
        if let Err(error) = run_part(part, &compared, sizes, rounds, &mut report).await {
            eprintln!("{part}: {error:#}");
            report.add(Figure::failed(part, &error));
        }
    }

    println!("Rounds: {rounds}.\n\n{report}");
    let missed = report.missed();
    ensure!(missed.is_empty(), "missed: {}", missed.join("; "));
    Ok(())
}

/// `systems` has Pubsub, and then NATS if it is installed.
async fn run_part(
    part: &str,
    systems: &[&System],
    sizes: &Sizes,
    rounds: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let pubsub = systems[0];
    let load = keyed::Load {
        streams: sizes.keyed_streams,
        rate: sizes.rate,
        time: Duration::from_secs(sizes.latency_seconds),
    };

    match part {
        "capacity" => {
            broadcast::capacity(
                pubsub,
                audience::Transport::Http1,
                sizes.http1_streams,
                report,
            )
            .await?;
            broadcast::capacity(
                pubsub,
                audience::Transport::Http2,
                sizes.http2_streams,
                report,
            )
            .await
        }
        "memory" => broadcast::memory(systems, sizes.idle_connections, rounds, report).await,
        "broadcast" => {
            for &subscribers in &sizes.subscribers {
                broadcast::cpu(systems, subscribers, sizes.broadcasts, rounds, report).await?;
            }
            Ok(())
        }
        "publish" => keyed::publish_latency(pubsub, load, rounds, report).await,
        "failover" => failover::run(pubsub, load, sizes.stalled_readers, report).await,
        _ => unreachable!("{part} is not in PARTS"),
    }
}

fn select(only: &[String]) -> anyhow::Result<Vec<&'static str>> {
    for text in only {
        ensure!(
            PARTS.iter().any(|part| part.contains(text.as_str())),
            "no part has {text:?} in its name; the parts are {}",
            PARTS.join(", ")
        );
    }

    let mut parts = PARTS.to_vec();
    parts.retain(|part| only.is_empty() || only.iter().any(|text| part.contains(text.as_str())));
    Ok(parts)
}

fn raise_open_files_limit() -> anyhow::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("raise the limit on open files")
}
