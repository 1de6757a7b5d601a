//! The parts in which all subscribers of one server receive every record: capacity, memory per
//! connection, and CPU time per delivery.

use super::audience::{Audience, Transport};
use super::report::{Figure, Report, median_ratio, turns};
use super::servers::Single;
use crate::server::System;
use crate::table::median;
use crate::threads::Threads;
use anyhow::ensure;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// At most 20 records are broadcast per second.
const BROADCAST_INTERVAL: Duration = Duration::from_millis(50);
/// NATS pings a new connection after about two seconds. That must not count as a delivery's cost.
const SETTLING: Duration = Duration::from_secs(3);

/// Measures a broker's peak memory with `streams` streams that each receive a record.
pub(super) async fn capacity(
    system: &System,
    transport: Transport,
    streams: usize,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (protocol, environment) = if transport == Transport::Http2 {
        ("HTTP/2", vec![("PUBSUB_MAX_STREAMS", streams.to_string())])
    } else {
        ("HTTP/1.1", Vec::new())
    };
    let mut server = Single::start(system, &environment).await?;
    let mut audience = server.subscribe(transport, streams).await?;

    server.publish().await?;
    audience.await_deliveries(streams).await?;
    audience.await_idle().await?;
    let peak_mib = server.cluster.memory_kib(0, "VmHWM:")? as f64 / 1_024.0;

    let name = format!("{protocol} streams on one broker that received a record");
    report.add(Figure::count(name, audience.reached()).at_least(streams as f64));
    let name = format!("Peak memory with {streams} {protocol} streams, MiB");
    report.add(Figure::new(name, peak_mib).at_most(1_024.0));

    audience.close().await;
    Ok(())
}

/// Measures the memory per idle connection. `systems` has Pubsub first.
pub(super) async fn memory(
    systems: &[&System],
    connections: usize,
    rounds: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut kib = vec![Vec::new(); systems.len()];
    for round in 1..=rounds {
        for index in turns(systems.len(), round) {
            let system = systems[index];
            let each = kib_per_connection(system, connections).await?;
            eprintln!(
                "memory, round {round}/{rounds}: {}: {each:.1} KiB",
                system.name
            );
            kib[index].push(each);
        }
    }

    for (index, (system, kib)) in systems.iter().zip(kib).enumerate() {
        let name = format!(
            "Memory per idle connection of {connections}, KiB: {}",
            system.name
        );
        let figure = Figure::new(name, median(kib));
        report.add(if index == 0 {
            figure.at_most(32.0).goal(12.0)
        } else {
            figure
        });
    }
    Ok(())
}

/// Starts a new server, because one that has had connections would reuse their memory.
async fn kib_per_connection(system: &System, connections: usize) -> anyhow::Result<f64> {
    let mut server = Single::start(system, &[]).await?;
    let before = server.cluster.memory_kib(0, "RssAnon:")?;

    let transport = server.transport();
    let mut audience = server.subscribe(transport, connections).await?;
    server.publish().await?;
    audience.await_deliveries(connections).await?;
    if transport == Transport::Nats {
        sleep(SETTLING).await;
    } else {
        audience.await_idle().await?;
    }

    let after = server.cluster.memory_kib(0, "RssAnon:")?;
    audience.close().await;
    Ok(after.saturating_sub(before) as f64 / connections as f64)
}

/// Measures the servers' CPU time per delivery. `systems` has Pubsub first.
pub(super) async fn cpu(
    systems: &[&System],
    subscribers: usize,
    records: usize,
    rounds: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut running = Vec::new();
    for system in systems {
        let server = Single::start(system, &[]).await?;
        let audience = server.subscribe(server.transport(), subscribers).await?;
        running.push((server, audience));
    }
    sleep(SETTLING).await;

    let mut us = vec![Vec::new(); systems.len()];
    for round in 1..=rounds {
        for index in turns(systems.len(), round) {
            let (server, audience) = &mut running[index];
            let earlier_records = us[index].len() * records;
            let each = us_per_delivery(server, audience, earlier_records, records).await?;
            eprintln!(
                "broadcast to {subscribers}, round {round}/{rounds}: {}: {each:.2} µs a delivery",
                systems[index].name
            );
            us[index].push(each);
        }
    }
    for (_server, audience) in running {
        audience.close().await;
    }

    let name = format!("CPU per delivery to {subscribers} subscribers");
    for (system, us) in systems.iter().zip(&us) {
        let name = format!("{name}, µs: {}", system.name);
        report.add(Figure::new(name, median(us.clone())));
    }
    if let [pubsub, nats] = &us[..] {
        let ratio = Figure::new(format!("{name} ÷ NATS"), median_ratio(pubsub, nats));
        report.add(ratio.at_most(1.2).goal(0.7));
    }
    Ok(())
}

/// Publishes each record only after all subscribers have the previous one, so that the server
/// cannot combine deliveries.
async fn us_per_delivery(
    server: &mut Single,
    audience: &mut Audience,
    earlier_records: usize,
    records: usize,
) -> anyhow::Result<f64> {
    let subscribers = audience.size();
    let pids = server.cluster.pids()?;
    let before = Threads::read(&pids);

    for sent in 1..=records {
        let next = Instant::now() + BROADCAST_INTERVAL;
        server.publish().await?;
        audience
            .await_deliveries((earlier_records + sent) * subscribers)
            .await?;
        sleep_until(next).await;
    }

    let spent = Threads::read(&pids).total_since(&before, "");
    ensure!(
        !spent.is_zero(),
        "/proc has no CPU time of the server's threads"
    );
    Ok(spent.as_secs_f64() * 1e6 / (records * subscribers) as f64)
}
