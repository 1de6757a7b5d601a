//! Measures how much a noisy tenant, which sends ten times its publish quota, slows down the
//! publishes of a quiet tenant.
//!
//! Three brokers run with authentication. In each round, the quiet tenant publishes over both HTTP
//! and Kafka's protocol, in three phases: alone, while the noisy tenant uses HTTP, and while the
//! noisy tenant uses Kafka's protocol. The noisy tenant ignores `Retry-After` and throttle times.

#![allow(clippy::print_stdout, reason = "the figures are its output")]

use anyhow::ensure;
use bytes::Bytes;
use clap::Parser;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Record, encode};
use pubsub_tests::quotas::{Team, produced, settings};
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

const PARTITIONS: u32 = 3;
const NOISY_CONNECTIONS: u32 = 12;
const NOISY_RECORD_BYTES: u32 = 32 << 10;
/// The maximum number of records that the noisy tenant's application queues for its connections.
/// When the queue is full, further records are dropped.
const NOISY_QUEUE: usize = 64;
const QUIET_RECORD_BYTES: usize = 1 << 10;
const QUIET_PAUSE: Duration = Duration::from_millis(3);
const ALONE: Duration = Duration::from_secs(5);
/// The duration of the first phase of the noisy tenant's load. In this phase the tenant publishes a
/// burst above its quota, and is then throttled to compensate. The quiet tenant's latencies are
/// measured during this phase too, but the noisy tenant's rates are not.
const BURST: Duration = Duration::from_secs(4);
/// How long the noisy tenant's publish rates are measured. Brokers learn of each other's usage up
/// to a second late, so the rate at which they accept records matches the quota only when averaged
/// over several seconds.
const STEADY: Duration = Duration::from_secs(6);
/// Time for brokers to finish the pending requests of closed Kafka connections.
const SETTLE: Duration = Duration::from_secs(1);
const PROTOCOLS: [&str; 2] = ["HTTP", "Kafka"];

/// Checks that a tenant's p99 publish latency at most doubles while another tenant sends ten times
/// its quota.
#[derive(Debug, Parser)]
struct Args {
    /// The `pubsub` program that runs the brokers.
    #[arg(long)]
    program: PathBuf,
    /// The number of measurement rounds. Each round takes 26 seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The noisy tenant's quota, bytes per second.
    #[arg(long, default_value_t = 1 << 20, value_parser = clap::value_parser!(u32).range(1..))]
    quota: u32,
}

/// One tenant's connection in either protocol.
struct Publisher {
    team: Team,
    /// Selects the broker (over HTTP) or the partition (over Kafka's protocol) that the next
    /// publish goes to.
    turn: u32,
    bytes: usize,
    kafka: Option<(Connection, i32, Bytes)>,
}

impl Publisher {
    async fn open(team: &Team, protocol: &str, turn: u32, bytes: usize) -> Self {
        let partition = (turn % PARTITIONS).cast_signed();
        let mut kafka = None;
        if protocol == "Kafka" {
            kafka = Some((
                team.kafka(partition).await,
                partition,
                encode(&[Record::of(vec![b'x'; bytes])], None),
            ));
        }
        Self {
            team: team.clone(),
            turn,
            bytes,
            kafka,
        }
    }

    /// Publishes one record, and returns whether it was stored.
    async fn publish(&mut self) -> anyhow::Result<bool> {
        let Some((kafka, partition, batch)) = &mut self.kafka else {
            self.turn += 1;
            let answer = self.team.publish(self.turn % 3 + 1, self.bytes).await;
            ensure!([200, 429].contains(&answer.status), "{answer}");
            return Ok(answer.status == 200);
        };
        kafka
            .send_produce(&self.team.topic, *partition, -1, batch)
            .await?;
        let (code, ..) = produced(kafka).await?;
        ensure!(code == 0, "a Produce request failed with code {code}");
        Ok(true)
    }
}

/// Returns the p99 latency of the quiet tenant's publishes in milliseconds, for each protocol.
async fn latencies(team: &Team, duration: Duration) -> anyhow::Result<[f64; 2]> {
    let p99 = async |protocol| {
        let mut publishers = Vec::new();
        for turn in 0..PARTITIONS {
            let mut publisher = Publisher::open(team, protocol, turn, QUIET_RECORD_BYTES).await;
            // Warm up the publisher's HTTP connections.
            for _ in 0..3 {
                publisher.publish().await?;
            }
            publishers.push(publisher);
        }
        let until = Instant::now() + duration;
        let mut all = Vec::new();
        while Instant::now() < until {
            for publisher in &mut publishers {
                let began = Instant::now();
                ensure!(publisher.publish().await?, "the quiet tenant was refused");
                all.push(began.elapsed().as_secs_f64() * 1e3);
                sleep(QUIET_PAUSE).await;
            }
        }
        anyhow::Ok(quantile(all, 99))
    };
    Ok(tokio::try_join!(p99(PROTOCOLS[0]), p99(PROTOCOLS[1]))?.into())
}

/// Runs the noisy tenant's load, and returns two pairs. The first pair has the quiet tenant's p99
/// latencies over HTTP and over Kafka's protocol. The second pair has the rate that the noisy
/// tenant tried to publish and the rate that the brokers stored, both as multiples of its quota.
async fn with_noise(
    quiet: &Team,
    noisy: &Team,
    protocol: &str,
    quota: u32,
) -> anyhow::Result<([f64; 2], [f64; 2])> {
    let [generated, sent, stored] = [(); 3].map(|()| Arc::new(AtomicU64::new(0)));
    let (queue, queued) = mpsc::channel(NOISY_QUEUE);
    let queued = Arc::new(Mutex::new(queued));
    let mut tasks = JoinSet::<anyhow::Result<()>>::new();
    for turn in 0..NOISY_CONNECTIONS {
        let mut publisher =
            Publisher::open(noisy, protocol, turn, NOISY_RECORD_BYTES as usize).await;
        let queued = Arc::clone(&queued);
        let sent = Arc::clone(&sent);
        let stored = Arc::clone(&stored);
        tasks.spawn(async move {
            while queued.lock().await.recv().await.is_some() {
                stored.fetch_add(publisher.publish().await?.into(), Relaxed);
                sent.fetch_add(1, Relaxed);
            }
            Ok(())
        });
    }
    // Over HTTP, the offered load is the number of records sent. Over Kafka's protocol, it is the
    // number of records that the application generates. Counting sent records would understate the
    // Kafka load, because brokers stop reading from a throttled connection, which blocks the
    // sender.
    let offered = if protocol == "Kafka" {
        Arc::clone(&generated)
    } else {
        sent
    };
    tasks.spawn(async move {
        let mut ticks = interval(Duration::from_secs(1) * NOISY_RECORD_BYTES / 10 / quota);
        loop {
            ticks.tick().await;
            // A full queue drops the record.
            let _ = queue.try_send(());
            generated.fetch_add(1, Relaxed);
        }
    });
    let rates = async {
        let counts = || [&offered, &stored].map(|count| count.load(Relaxed) as f64);
        sleep(BURST).await;
        let before = counts();
        let began = Instant::now();
        sleep(STEADY).await;
        let allowed =
            began.elapsed().as_secs_f64() * f64::from(quota) / f64::from(NOISY_RECORD_BYTES);
        [0, 1].map(|index| (counts()[index] - before[index]) / allowed)
    };
    let (p99s, rates) = tokio::join!(latencies(quiet, BURST + STEADY), rates);
    while let Some(ended) = tasks.try_join_next() {
        ended??;
    }
    tasks.shutdown().await;
    if protocol == "Kafka" {
        sleep(SETTLE).await;
    }
    Ok((p99s?, rates))
}

fn quantile(mut all: Vec<f64>, percent: usize) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() * percent / 100]
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let Args {
        program,
        rounds,
        quota,
    } = Args::parse();
    let program = Some(std::path::absolute(program)?);
    let cluster = Arc::new(
        Cluster::ready(Settings {
            program,
            discovery: false,
            static_peers: true,
            ..settings()
        })
        .await,
    );
    let quiet = Team::create(
        &cluster,
        PARTITIONS,
        json!({"publish_bytes_per_second": 1 << 20}),
    )
    .await;
    let noisy = Team::create(
        &cluster,
        PARTITIONS,
        json!({"publish_bytes_per_second": quota}),
    )
    .await;
    latencies(&quiet, SETTLE).await?;
    // `results[i]` has one entry per round for noise over `PROTOCOLS[i]`. An entry holds two
    // latency ratios and two rates. The ratios compare the quiet tenant's p99 with and without
    // noise, over HTTP and over Kafka. The rates are the noisy tenant's offered and stored rates,
    // as multiples of its quota.
    let mut results = [Vec::new(), Vec::new()];
    for round in 1..=rounds {
        let alone = latencies(&quiet, ALONE).await?;
        println!(
            "round {round}, alone: p99 {:.1} ms over HTTP, {:.1} ms over Kafka",
            alone[0], alone[1]
        );
        for noise in if round % 2 == 1 { [0, 1] } else { [1, 0] } {
            let ([http, kafka], [offered, stored]) =
                with_noise(&quiet, &noisy, PROTOCOLS[noise], quota).await?;
            println!(
                "round {round}, {} noise: p99 {http:.1} ms over HTTP, {kafka:.1} ms over Kafka; offered {offered:.1} and stored \
                 {stored:.2} times the quota",
                PROTOCOLS[noise]
            );
            results[noise].push([http / alone[0], kafka / alone[1], offered, stored]);
        }
    }
    println!("\nMedians of {rounds} rounds, with a quota of {quota} bytes per second:\n");
    println!(
        "| Noise | p99 ratio, HTTP | p99 ratio, Kafka | Offered / quota | Stored / quota |\n|---|---|---|---|---|"
    );
    let mut holds = true;
    for (protocol, rounds) in PROTOCOLS.into_iter().zip(results) {
        let [http, kafka, offered, stored] = [0, 1, 2, 3]
            .map(|column| quantile(rounds.iter().map(|round| round[column]).collect(), 50));
        println!("| {protocol} | {http:.2} | {kafka:.2} | {offered:.1} | {stored:.2} |");
        holds &= http <= 2.0 && kafka <= 2.0 && offered >= 9.5 && (0.75..=1.25).contains(&stored);
    }
    let verdict = if holds { "passed" } else { "FAILED" };
    println!(
        "\n{verdict}: ratios must be at most 2, the offer at least 9.5, and the stored rate 0.75 to 1.25"
    );
    Ok(if holds {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
