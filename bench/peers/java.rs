//! Runs Kafka's own performance tool against any server that implements the Kafka protocol.

use super::figures::Outcome;
use super::target::Target;
use anyhow::{Context, ensure};
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;

/// The number of bytes published in each run. It is large enough to make the JVM's startup time
/// insignificant.
const BYTES: usize = 300_000_000;

/// Runs Kafka's producer with records of `record_bytes` bytes, unthrottled and with its defaults:
/// `acks=all`, idempotent, uncompressed.
///
/// # Errors
/// Fails if the tool fails or its output can't be parsed.
pub(crate) async fn run(
    target: &Target,
    jars: &Path,
    record_bytes: usize,
) -> anyhow::Result<Outcome> {
    let records = BYTES / record_bytes;
    let mut java = Command::new("java");
    java.arg("-cp").arg(jars.join("*")).args([
        "-Xmx1g",
        "org.apache.kafka.tools.ProducerPerformance",
        "--topic",
        &target.topic,
    ]);
    java.args([
        "--throughput",
        "-1",
        "--record-size",
        &record_bytes.to_string(),
    ]);
    java.args(["--num-records", &records.to_string(), "--producer-props"]);
    java.arg(format!(
        "bootstrap.servers={}",
        target.cluster.kafka_address(0)
    ))
    .stdin(Stdio::null())
    .kill_on_drop(true);
    let output = java.output().await.context("run java")?;
    let said = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success(),
        "{said}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    outcome(&said, records as u64).with_context(|| format!("it said {said}"))
}

/// Parses the summary line at the end of the output of Kafka's performance tool: `N records sent,
/// N.N records/sec (N.NN MB/sec), … ms avg latency, …, N ms 50th, N ms 95th, N ms 99th, …`.
fn outcome(said: &str, records: u64) -> anyhow::Result<Outcome> {
    let last = said
        .lines()
        .rfind(|line| line.contains("99th"))
        .context("no figures")?;
    let number = |unit: &str| -> anyhow::Result<f64> {
        let part = last
            .split(", ")
            .find(|part| part.contains(unit))
            .with_context(|| format!("no {unit}"))?;
        Ok(part.split(' ').next().unwrap_or_default().parse()?)
    };
    Ok(Outcome {
        records,
        rate: number("records/sec")?,
        p50: number("50th")?,
        p99: number("99th")?,
    })
}
