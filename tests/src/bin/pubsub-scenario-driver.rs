//! The Rust client as a small program, for the scenarios that all clients share.
//!
//! Usage: `pubsub-scenario-driver MODE BROKERS TOPIC [GROUP]`. `clients/scenarios/stage.py`
//! describes the modes and their environment variables.

#![allow(clippy::print_stdout, reason = "the scenarios read its output")]

use anyhow::{Context, bail};
use pubsub_client::Client;
use pubsub_client::brokers::parse_list;
use pubsub_client::consumer::{Consumer, ConsumerConfig};
use pubsub_client::filter::Filter;
use pubsub_client::producer::{ProducerConfig, PublishError};
use pubsub_client::record::NewRecord;
use pubsub_client::transport::TransportConfig;
use pubsub_client::wire::client::ReadRecord;
use pubsub_client::work::{Failed, TakenRecord, WorkConfig};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [mode, brokers, topic, rest @ ..] = arguments.as_slice() else {
        bail!("usage: MODE BROKERS TOPIC [GROUP]");
    };
    let mut config = TransportConfig::default();
    config.retry.deadline = duration("DEADLINE_MS")?.unwrap_or(config.retry.deadline);
    let client = Client::with_config(&parse_list(brokers)?, config)?;
    client
        .transport()
        .on_warning(|text| eprintln!("warning: {text}"));
    match (mode.as_str(), rest) {
        ("publish", _) => publish(&client, topic, true).await,
        ("publish-once", _) => publish(&client, topic, false).await,
        ("publish-keyed", _) => publish_keyed(&client, topic).await,
        ("leave", [group]) => leave(&client, topic, group).await,
        ("consume", [group]) if topic.contains('*') => consume_topics(&client, topic, group).await,
        ("consume", [group]) => consume(&client, topic, group).await,
        ("work", [group]) => work(&client, topic, group).await,
        _ => bail!("unknown mode {mode}, or no group"),
    }
}

fn duration(variable: &str) -> anyhow::Result<Option<Duration>> {
    let Ok(text) = std::env::var(variable) else {
        return Ok(None);
    };
    Ok(Some(Duration::from_millis(
        text.parse().with_context(|| format!("read {variable}"))?,
    )))
}

fn text(record: &ReadRecord) -> serde_json::Result<String> {
    serde_json::from_str(record.value.get())
}

async fn publish(client: &Client, topic: &str, idempotent: bool) -> anyhow::Result<()> {
    let producer = client.producer_with(
        topic,
        ProducerConfig {
            idempotent,
            ..ProducerConfig::default()
        },
    );
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match producer.publish(&NewRecord::text(&line)).await {
            Ok(_) => println!("stored"),
            Err(error) => {
                eprintln!("{error}");
                println!(
                    "{}",
                    if matches!(error, PublishError::Unknown(_)) {
                        "unknown"
                    } else {
                        "failed"
                    }
                );
            }
        }
    }
    Ok(())
}

async fn publish_keyed(client: &Client, topic: &str) -> anyhow::Result<()> {
    let key = std::env::var("KEY").context("read KEY")?.parse()?;
    let config = ProducerConfig {
        delay: duration("DELAY_MS")?,
        ..ProducerConfig::default()
    };
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let line = lines.next_line().await?.context("read a value")?;

    let producer = client.producer_with(topic, config);
    let published = producer
        .publish_once(&key, &[NewRecord::text(&line)])
        .await?;
    for delivery in &published.deliveries {
        println!("{}:{}", delivery.placed.partition, delivery.placed.offset);
    }
    println!("{}", published.delay_id.unwrap_or_default());
    println!(
        "{}",
        if published.duplicate {
            "duplicate"
        } else {
            "stored"
        }
    );
    Ok(())
}

/// A Rust consumer has no generator or task of its own, so those ways drop the future of its loop.
async fn leave(client: &Client, topic: &str, group: &str) -> anyhow::Result<()> {
    let way = std::env::var("WAY").context("read WAY")?;
    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut consumer = client
        .consumer(ConsumerConfig::worker(topic, group))
        .await?;

    let cancelled = Notify::new();
    let outcome = tokio::select! {
        outcome = print_until_stop(&mut consumer, &way, &cancelled) => outcome,
        () = cancelled.notified() => Ok(()),
        _ = terminated.recv() => Ok(()),
        _ = interrupted.recv() => Ok(()),
    };
    consumer.leave().await?;
    if way == "caught" { Ok(()) } else { outcome }
}

async fn print_until_stop(
    consumer: &mut Consumer,
    way: &str,
    cancelled: &Notify,
) -> anyhow::Result<()> {
    loop {
        for record in &consumer.poll().await?.records {
            let value = text(record)?;
            println!("{value}");
            if value != "stop" {
                continue;
            }
            match way {
                "error" | "caught" => bail!("boom"),
                "break" | "return" => return Ok(()),
                "generator" | "cancel" => cancelled.notify_one(),
                _ => {}
            }
            std::future::pending::<()>().await;
        }
        consumer.commit().await?;
    }
}

async fn consume(client: &Client, topic: &str, group: &str) -> anyhow::Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    let mut consumer = client
        .consumer(ConsumerConfig::worker(topic, group))
        .await?;
    let outcome = print_records(&mut consumer, &mut terminated).await;
    let left = consumer.leave().await;
    outcome?;
    Ok(left?)
}

async fn print_records(
    consumer: &mut Consumer,
    stop: &mut tokio::signal::unix::Signal,
) -> anyhow::Result<()> {
    loop {
        let batch = tokio::select! {
            batch = consumer.poll() => batch?,
            _ = stop.recv() => return Ok(()),
        };
        for record in &batch.records {
            match text(record)?.as_str() {
                "fail" => bail!("boom"),
                value => println!("{value}"),
            }
        }
        consumer.commit().await?;
    }
}

async fn consume_topics(client: &Client, selector: &str, group: &str) -> anyhow::Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    let config = ConsumerConfig::worker(selector, group);
    let mut consumer = client.topics_consumer(config, Filter::default()).await?;

    loop {
        let polled = tokio::select! {
            polled = consumer.poll() => polled?,
            _ = terminated.recv() => break,
        };
        for selected in &polled.records {
            println!("{}\t{}", selected.topic, text(&selected.record)?);
        }
        consumer.commit().await?;
    }
    Ok(consumer.leave().await?)
}

async fn work(client: &Client, topic: &str, group: &str) -> anyhow::Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    let mut worker = client.worker(WorkConfig::new(topic, group))?;
    if let Some(period) = duration("GRACE_MS")? {
        worker = worker.with_grace_period(period);
    }
    if std::env::var_os("PRIORITY").is_some() {
        worker = worker.with_priority();
    }
    Ok(worker.run(terminated.recv(), handle).await?)
}

async fn handle(taken: TakenRecord) -> Result<(), Failed> {
    let value = text(&taken.record)?;
    println!("start {value} {}", taken.attempt);
    match value.as_str() {
        "fail" => return Err("boom".into()),
        "panic" => panic!("boom"),
        "slow" => tokio::time::sleep(Duration::from_secs(1)).await,
        "hang" => std::future::pending().await,
        _ => {}
    }
    println!("done {value}");
    Ok(())
}
