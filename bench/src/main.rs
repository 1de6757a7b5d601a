//! The `pubsub-bench` program, which puts closed-loop load on a running cluster and reports
//! throughput and latency.

use clap::Parser;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    pubsub_bench::run(pubsub_bench::Args::parse()).await
}
