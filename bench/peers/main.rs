//! The program that `make bench-peers` runs to compare Pubsub with NATS JetStream and Kafka. The
//! comparison starts in [`compare()`].

mod admin;
mod baseline;
mod catch_up;
mod client;
mod compare;
mod drive;
mod fanout;
mod fetch;
mod figures;
mod http;
mod java;
mod kafka;
mod latency;
mod level;
mod load;
mod mixed;
mod nats;
mod paced;
mod plot;
mod ratios;
mod server;
mod soak;
mod socket;
mod sweep;
mod table;
mod target;
mod threads;
mod transactions;
mod values;
mod wire;

use anyhow::bail;
use clap::Parser;
use compare::{Args, compare};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut end = signal(SignalKind::terminate())?;
    // On a signal, dropping the `compare` future stops the servers that it owns.
    tokio::select! {
        done = compare(&args) => done,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = end.recv() => bail!("told to end"),
    }
}
