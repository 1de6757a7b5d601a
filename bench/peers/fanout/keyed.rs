//! Measures how much streams with a key filter slow down publishing.

use super::audience::{Audience, Transport};
use super::publisher::{Plan, Publisher, key};
use super::report::{Figure, Report, median_ratio, p99_ms, turns};
use super::servers;
use crate::server::System;
use crate::table::median;
use crate::target::Target;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The time for a broker to finish opening or closing streams, and to warm up.
pub(super) const SETTLING: Duration = Duration::from_secs(1);

/// Streams with one key each, and records that are spread over those keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) streams: usize,
    /// Records per second.
    pub(super) rate: usize,
    /// The duration of one latency measurement.
    pub(super) time: Duration,
}

impl Load {
    /// Starts to publish through the broker with this index.
    pub(super) fn publish(
        self,
        target: &Target,
        broker: usize,
        start: Instant,
    ) -> anyhow::Result<Publisher> {
        Publisher::start(Plan {
            address: target.cluster.address(broker),
            topic: target.topic.clone(),
            keys: self.streams,
            rate: self.rate,
            start,
        })
    }
}

pub(super) fn stream_path(topic: &str, index: usize) -> String {
    format!("/topics/{topic}/stream?key={}&from=latest", key(index))
}

/// Measures the p99 of publishes through one of three brokers, with and without streams on it.
pub(super) async fn publish_latency(
    system: &System,
    load: Load,
    rounds: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let target = servers::replicated(system).await?;
    let warm_up = Load {
        time: SETTLING,
        ..load
    };
    measure(&target, warm_up, 0).await?;

    let mut p99 = [Vec::new(), Vec::new()];
    for round in 1..=rounds {
        for index in turns(2, round) {
            let streams = [0, load.streams][index];
            let ms = measure(&target, load, streams).await?;
            eprintln!("publish, round {round}/{rounds}: {streams} streams: p99 {ms:.2} ms");
            p99[index].push(ms);
        }
    }

    let [without, with] = p99;
    let ratio = median_ratio(&with, &without);
    let name = format!("Publish p99 at {}/s", load.rate);
    let loaded = format!("{name} with {} keyed streams", load.streams);
    report.add(Figure::new(
        format!("{name} without streams, ms"),
        median(without),
    ));
    report.add(Figure::new(format!("{loaded}, ms"), median(with)));
    report.add(
        Figure::new(format!("{loaded} ÷ none"), ratio)
            .at_most(2.0)
            .goal(1.2),
    );
    Ok(())
}

/// Returns the p99 in milliseconds. `streams` is either 0 or the number of keys.
async fn measure(target: &Target, load: Load, streams: usize) -> anyhow::Result<f64> {
    let address = target.cluster.address(0);
    let path = |index| stream_path(&target.topic, index);
    let mut audience = Audience::open(Transport::Http1, &address, streams, path).await?;
    sleep(SETTLING).await;

    let publisher = load.publish(target, 0, Instant::now())?;
    sleep(load.time).await;
    let published = publisher.stop().await?;
    if let Some(error) = published.last_error {
        return Err(error.context(format!("{} publishes failed", published.failures)));
    }

    if streams > 0 {
        audience.await_deliveries(published.latencies.len()).await?;
    }
    audience.close().await;
    Ok(p99_ms(published.latencies))
}
