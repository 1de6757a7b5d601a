//! The checks that must pass while a fault lasts.

use super::RECOVERY;
use super::alerts::{Alerts, scrape};
use super::faults::Injection;
use super::programs::PARTITIONS;
use crate::chaos::world::{EXTERNAL, World, group_beside_readers};
use crate::cluster::await_condition::{scaled, within};
use crate::history::check::{Rule, Violation};
use crate::history::{History, Span};
use crate::http::Content;
use anyhow::{Context, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The longest request timeout of the workload's clients.
pub(super) const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(6);
/// The highest latency at which the cluster counts as serving. It is less than any injected delay,
/// so a cluster that still waits for a slow broker fails the check.
const LATENCY_MAX: Duration = Duration::from_millis(450);
/// How long all requests must succeed without interruption for the cluster to count as serving. The
/// CPU throttling fault stops and resumes a broker in cycles, and this time is longer than one
/// cycle.
const STEADY: Duration = Duration::from_millis(1_200);
const READINESS_TIMEOUT: Duration = Duration::from_secs(2);
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// Waits until publishes to every partition and offset commits are fast again.
pub(super) async fn serves(
    world: &World,
    injection: &Injection,
    leader: u32,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let witness = injection.witness(world, leader);

    let since = within("the cluster serves", scaled(RECOVERY), async || {
        let since = Instant::now();
        while since.elapsed() < scaled(STEADY) {
            for partition in 0..PARTITIONS {
                probe(world, witness, partition, LATENCY_MAX).await?;
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        Ok(since)
    })
    .await?;

    world.note(format!("the cluster served after {:.1?}", since - started));
    Ok(())
}

/// Checks that every broker that reports itself as ready serves requests on the first attempt. A
/// Kubernetes Service routes clients to any ready broker, and simple clients such as curl do not
/// retry.
pub(super) async fn ready_brokers_serve(
    world: &World,
    injection: &Injection,
) -> anyhow::Result<()> {
    world.lasts(RECOVERY).await;

    for id in world
        .cluster
        .ids()
        .into_iter()
        .filter(|id| injection.has_evidence(*id))
    {
        let url = format!("{}/readyz", world.cluster.url(id));
        let readiness = world
            .http
            .try_send("GET", &url, Content::default(), scaled(READINESS_TIMEOUT))
            .await;
        if !readiness.is_ok_and(|response| response.status == 200) {
            ensure!(
                injection.may_be_unready(id),
                "the healthy broker {id} is not ready"
            );
            continue;
        }

        for partition in 0..PARTITIONS {
            let served = probe(world, id, partition, WORKLOAD_TIMEOUT).await;
            served.with_context(|| format!("broker {id} is ready, but does not serve"))?;
        }
    }
    Ok(())
}

/// Publishes a record through a broker, and commits its offset.
async fn probe(world: &World, via: u32, partition: u32, timeout: Duration) -> anyhow::Result<()> {
    let post = async |path: &str, body: Value| {
        let url = format!("{}{path}", world.cluster.url(via));
        let response = world
            .http
            .try_send(
                "POST",
                &url,
                Content::json(body.to_string()),
                scaled(timeout),
            )
            .await?;
        ensure!(response.status == 200, "{response}");
        Ok(response.json())
    };

    let path = format!("/topics/{EXTERNAL}/publish?acks=all&partition={partition}");
    let offset = post(&path, json!({"value": "probe"})).await?["offset"].take();
    let consumer = group_beside_readers("probe");
    let commit = json!({"topic": EXTERNAL, "partition": partition, "consumer_id": consumer, "offset": offset});
    post("/commit", commit).await.map(drop)
}

/// Waits for the cluster to recover, and then checks how it reports the fault. The health endpoint,
/// the fault metric and an alert must all report the fault. None of the three may blame a healthy
/// broker.
pub(super) async fn is_named(
    world: &World,
    injection: &Injection,
    alerts: &Alerts,
) -> anyhow::Result<()> {
    world.lasts(RECOVERY).await;
    let timeout = scaled(WORKLOAD_TIMEOUT);
    let started = Instant::now();

    loop {
        let series = within(
            "health and the metric name the fault",
            timeout,
            async || {
                is_reported(world, injection).await?;
                Ok(scrape(world).await)
            },
        )
        .await?;

        // `promtool`, which evaluates the alerts, can alone take longer than `timeout` on a busy
        // machine. The timeout is meant to limit only how long the brokers take to report the
        // fault. So let `promtool` finish, and check the elapsed time afterwards.
        let checked = alerts.check(world, injection, series).await;
        if checked.is_ok() || started.elapsed() >= timeout {
            return checked.context("no alert names the fault, or one blames a healthy broker");
        }
    }
}

/// Checks that a healthy broker reports the injected fault, both at its health endpoint and in the
/// metric `pubsub_broker_fault`.
async fn is_reported(world: &World, injection: &Injection) -> anyhow::Result<()> {
    let witness = injection.witness(world, injection.victim);
    let health = world.get_json(witness, "/healthz/cluster").await?;
    let faults = health["faults"]
        .as_array()
        .context("health has no faults")?;
    let reported = format!(
        "broker {witness} reports {} with {}",
        health["status"], health["faults"]
    );

    let entry = faults
        .iter()
        .find(|entry| injection.is_described_by(entry))
        .context(reported.clone())?;
    let is_contradicted = faults
        .iter()
        .any(|entry| injection.is_contradicted_by(entry));
    ensure!(health["status"] != "ok" && !is_contradicted, reported);

    let url = format!("{}/metrics", world.cluster.url(witness));
    let metrics = world.http.get(&url).await?.text();
    ensure!(
        metrics.lines().any(|line| is_series_of(entry, line)),
        "no series for {entry}"
    );
    Ok(())
}

fn is_series_of(entry: &Value, line: &str) -> bool {
    let has_label = |name: &str| {
        let value = entry[name].to_string();
        entry[name].is_null() || line.contains(&format!("{name}=\"{}\"", value.trim_matches('"')))
    };

    line.starts_with("pubsub_broker_fault{")
        && line.ends_with(" 1")
        && ["broker", "cause", "peer"].into_iter().all(has_label)
}

/// Returns a violation for each client of the workload that did not recover from the fault.
///
/// The time allowed is `RECOVERY + WORKLOAD_TIMEOUT` from the start of the fault. A client needs a
/// successful request in the second half of that time. Earlier successes are ignored, because the
/// fault may not have taken effect yet.
pub(super) fn stuck_clients(history: &History, fault: Span) -> Vec<Violation> {
    let allowed =
        u64::try_from(scaled(RECOVERY + WORKLOAD_TIMEOUT).as_millis()).expect("a few seconds");
    let window = fault.began + allowed / 2..fault.ended.min(fault.began + allowed);

    let mut has_followed = BTreeMap::<String, bool>::new();
    let mut record = |client: String, span: Span, is_acked: bool| {
        *has_followed.entry(client).or_default() |= is_acked && window.contains(&span.ended);
    };

    for publish in &history.publishes {
        record(
            format!("publisher {}", publish.publisher),
            publish.span,
            publish.outcome.acked().is_some(),
        );
    }
    for commit in &history.commits {
        record(
            format!("the group in {}", commit.place),
            commit.span,
            commit.outcome.acked().is_some(),
        );
    }
    for job in &history.handled {
        if let Some(ack) = &job.said {
            record(
                format!("the workers in {}", job.place),
                ack.span,
                ack.outcome.acked().is_some(),
            );
        }
    }

    let stuck = has_followed
        .into_iter()
        .filter(|(_, has_followed)| !has_followed);
    stuck
        .map(|(client, _)| {
            Violation::of(
                Rule::ClientsFollow,
                format!("{client} had no success in {window:?} ms"),
            )
        })
        .collect()
}
