//! Closed-loop load: a number of connections, each of which sends its next request when it receives
//! the previous response.
//!
//! A single run is unreliable on a shared machine. Compare runs that alternate within a few
//! minutes, and report medians.

mod connection;
mod figures;
mod follow;
mod take;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use clap::{Parser, ValueEnum};
use connection::Connection;
use figures::Figures;
use pubsub_core::ids::LeaderEpoch;
use pubsub_core::record::{BatchBuilder, ValueKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Measures a running cluster. Sends traffic only to the cluster that --brokers points to.
///
/// Examples
///   pubsub-bench publish --brokers http://127.0.0.1:8081 --topic bench --clients 64
///   pubsub-bench bulk --brokers http://127.0.0.1:8081 --topic bench --clients 4 --records 1000
///   pubsub-bench poll --brokers http://127.0.0.1:8081 --topic bench --clients 8
///   pubsub-bench take --brokers http://127.0.0.1:8081 --topic bench --clients 64 --records 1
///   pubsub-bench stream --brokers http://127.0.0.1:8081 --topic bench --clients 200 --seconds 60
#[derive(Debug, Parser)]
#[command(name = "pubsub-bench", version, verbatim_doc_comment)]
pub struct Args {
    /// The kind of load to generate.
    #[arg(value_enum)]
    mode: Mode,
    /// Broker URL; if you give a list, only the first is used. The command asks this broker which broker leads the topic, and
    /// sends the load to that leader unless --spread is set.
    #[arg(long, env = "PUBSUB_BROKERS", default_value = "http://127.0.0.1:8081")]
    brokers: String,
    /// The topic to publish to or read from; it must already exist.
    #[arg(long, default_value = "bench")]
    topic: String,
    /// Number of connections. Each connection sends one request at a time, unless you set --streams.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Concurrent HTTP/2 streams per connection; 0 uses HTTP/1.1.
    #[arg(long, default_value_t = 0)]
    streams: usize,
    /// Size of each record's value, in bytes.
    #[arg(long, default_value_t = 100)]
    bytes: usize,
    /// Records per batch in mode bulk, or maximum records per response in modes poll and take.
    #[arg(long, default_value_t = 1000)]
    records: usize,
    /// How long to measure, in seconds; at most 300.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Send requests to the broker in --brokers, even if it is not the topic's leader.
    #[arg(long)]
    spread: bool,
    /// In modes publish and bulk, send a new Idempotency-Key with each request.
    #[arg(long)]
    idempotency_keys: bool,
}

/// Kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Publish one JSON record per request.
    Publish,
    /// Publish one binary batch of records per request.
    Bulk,
    /// Read the topic from its start repeatedly, asking for --records records per request.
    Poll,
    /// Read newly published records through streams of server-sent events.
    Stream,
    /// Read newly published records with long polls.
    Wait,
    /// Use the topic as a work queue: workers of one group take records and acknowledge each one.
    Take,
}

/// The template for every request.
struct Plan {
    path: String,
    method: &'static str,
    content_type: &'static str,
    body: Bytes,
    records: u64,
}

/// Runs one measurement and prints one line of JSON.
///
/// # Errors
/// Fails if no broker responds, the topic does not exist, or no request succeeded.
pub async fn run(args: Args) -> anyhow::Result<()> {
    ensure!(
        args.seconds <= 300 && args.clients <= 1_024,
        "at most 300 seconds and 1024 clients"
    );
    let first = args
        .brokers
        .split(',')
        .next()
        .unwrap_or_default()
        .trim()
        .trim_end_matches('/');
    let base = if args.spread {
        first.to_owned()
    } else {
        leader(first, &args.topic).await?
    };
    let address = base
        .strip_prefix("http://")
        .context("the broker's URL must start with http://")?
        .to_owned();
    let begun = Instant::now();
    let mut figures = Figures::default();
    for worker in employ(&args, &address).await? {
        figures.merge(worker.await??);
    }
    let line = figures.line(begun.elapsed());
    ensure!(figures.requests > 0, "no request succeeded: {line}");
    #[expect(clippy::print_stdout, reason = "the program's product")]
    {
        println!("{line}");
    }
    Ok(())
}

/// Opens all connections and spawns workers on them. The workers exit at the deadline.
async fn employ(
    args: &Args,
    address: &str,
) -> anyhow::Result<Vec<tokio::task::JoinHandle<anyhow::Result<Figures>>>> {
    let until = tokio::time::Instant::now() + Duration::from_secs(args.seconds);
    let plan = match args.mode {
        Mode::Publish | Mode::Bulk | Mode::Poll => Some(Arc::new(plan(args)?)),
        Mode::Stream | Mode::Wait | Mode::Take => None,
    };
    let mut workers = Vec::new();
    for _ in 0..args.clients {
        let mut connection = Connection::open(address, args.streams > 0).await?;
        connection.sends_keys = args.idempotency_keys;
        for _ in 0..args.streams.max(1) {
            let connection = connection.clone();
            let topic = args.topic.clone();
            workers.push(match (&plan, args.mode) {
                (Some(plan), _) => tokio::spawn(work(connection, plan.clone(), until)),
                (None, Mode::Stream) => tokio::spawn(follow::stream(connection, topic, until)),
                (None, Mode::Take) => {
                    tokio::spawn(take::work(connection, topic, args.records, until))
                }
                (None, _) => tokio::spawn(follow::wait(connection, topic, until)),
            });
        }
    }
    Ok(workers)
}

async fn leader(broker: &str, topic: &str) -> anyhow::Result<String> {
    let address = broker
        .strip_prefix("http://")
        .context("the broker's URL must start with http://")?;
    let connection = Connection::open(address, false).await?;
    let (status, body) = connection
        .send(
            "GET",
            &format!("/replicas/{topic}"),
            "text/plain",
            Bytes::new(),
        )
        .await?;
    ensure!(
        !matches!(status, 401 | 403),
        "{broker} returned {status}: set PUBSUB_TOKEN to a token that may use topic {topic:?}"
    );
    ensure!(
        status == 200,
        "{broker} returned {status}: does topic {topic:?} exist?"
    );
    let replicas: serde_json::Value = serde_json::from_slice(&body)?;
    let owner = &replicas["owner"];
    let listed = replicas["replicas"]
        .as_array()
        .context("no replicas listed")?;
    let leader = listed
        .iter()
        .find(|replica| &replica["broker_id"] == owner)
        .context("the topic has no leader")?;
    let leader = leader["api_base"]
        .as_str()
        .context("the leader has no address")?;
    // Check that the leader belongs to the same cluster as `broker`. If `broker` is reached through
    // a tunnel, the leader's advertised address may point to a different cluster on this machine.
    ensure!(
        cluster_id(leader).await? == cluster_id(broker).await?,
        "the leader's address {leader} belongs to another cluster; use --spread to measure through {broker}"
    );
    Ok(leader.to_owned())
}

async fn cluster_id(broker: &str) -> anyhow::Result<serde_json::Value> {
    let address = broker
        .strip_prefix("http://")
        .context("the broker's URL must start with http://")?;
    let connection = Connection::open(address, false).await?;
    let (status, body) = connection
        .send("GET", "/metadata", "text/plain", Bytes::new())
        .await?;
    ensure!(status == 200, "{broker} returned {status} for /metadata");
    Ok(serde_json::from_slice::<serde_json::Value>(&body)?["cluster_id"].take())
}

fn plan(args: &Args) -> anyhow::Result<Plan> {
    let value = "x".repeat(args.bytes);
    let topic = &args.topic;
    let publish = format!("/topics/{topic}/publish");
    Ok(match args.mode {
        Mode::Publish => Plan {
            path: publish,
            method: "POST",
            content_type: "application/json",
            body: Bytes::from(serde_json::json!({ "value": value }).to_string()),
            records: 1,
        },
        Mode::Bulk => {
            let mut batch = BatchBuilder::new();
            for _ in 0..args.records {
                batch.push(None, b"", ValueKind::Bytes, value.as_bytes());
            }
            let batch = batch.build(0, LeaderEpoch(0), 0)?;
            Plan {
                path: format!("{publish}?partition=0"),
                method: "POST",
                content_type: "application/vnd.pubsub.batch",
                body: batch.bytes().clone(),
                records: u64::from(batch.count()),
            }
        }
        Mode::Poll => Plan {
            path: format!(
                "/topics/{topic}/records?partition=0&from=0&max_records={}",
                args.records
            ),
            method: "GET",
            content_type: "application/json",
            body: Bytes::new(),
            records: args.records as u64,
        },
        Mode::Stream | Mode::Wait | Mode::Take => {
            bail!("their requests depend on earlier responses")
        }
    })
}

async fn work(
    connection: Connection,
    plan: Arc<Plan>,
    until: tokio::time::Instant,
) -> anyhow::Result<Figures> {
    let mut figures = Figures::default();
    while tokio::time::Instant::now() < until {
        let begun = Instant::now();
        match connection
            .send(
                plan.method,
                &plan.path,
                plan.content_type,
                plan.body.clone(),
            )
            .await
        {
            Ok((200, body)) => figures.success(plan.records, body.len(), begun.elapsed()),
            Ok((status, _)) => figures.failure(status),
            Err(error) => return Err(error.context("the connection was lost")),
        }
    }
    Ok(figures)
}
