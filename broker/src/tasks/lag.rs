//! Measures the lag of groups and the pools of their coordinators periodically, so that a metrics
//! scrape waits for no other task. Each group is reported by the broker that coordinates it.

mod age;

use crate::cluster::broker::{Broker, Lag};
use crate::service::{Service, monitoring};
use crate::tasks::lag::age::{Ages, ages};
use pubsub_core::control::image::Image;
use pubsub_core::group::coordinator::{Backlogs, Places, Standing};
use pubsub_core::ids::TopicPartition;
use pubsub_core::peer::messages::PartitionEnds;
use pubsub_core::pool::{self, Pool};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between measurements.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of lag series per broker. Each series costs memory in Prometheus.
const SHOWN_MAX: usize = 1_000;

/// Measures the lag of groups periodically, until cancelled. A value that a broker does not report
/// in time is omitted until the next measurement.
///
/// # Errors
/// Never fails.
pub(crate) async fn run(service: Service, cancel: CancellationToken) -> anyhow::Result<()> {
    let broker = service.cluster_layer();
    while cancel
        .run_until_cancelled(tokio::time::sleep(POLL_INTERVAL))
        .await
        .is_some()
    {
        // Cluster health needs these even if nobody scrapes the metrics.
        monitoring::show_pools(&service);
        for (pool, (used, limit)) in broker.inner.groups.pools().await {
            broker.inner.metrics.pools.set(pool, used, limit);
        }

        let coordinated = broker.inner.groups.places().await;
        let places: Vec<_> = coordinated
            .values()
            .flat_map(|groups| groups.values())
            .flatten()
            .collect();
        let ends = broker
            .inner
            .ends
            .of(places.iter().map(|(at, _)| **at).collect())
            .await;
        report_log_starts(broker, &coordinated, &ends).await;
        report_backlogs(broker, &coordinated, &ends).await;

        let oldest = places
            .iter()
            .filter_map(|(at, standing)| Some((**at, standing.oldest_job(ends.get(at)?)?)))
            .collect();
        let ages = ages(&service, oldest).await;
        let image = broker.image();
        let found = image
            .map(|image| lags(&image, &coordinated, &ends, &ages))
            .unwrap_or_default();
        let pools = &broker.inner.metrics.pools;
        pools.set(Pool::LagSeries, found.len(), SHOWN_MAX);
        *broker.lags() = found;
    }
    Ok(())
}

/// Corrects the queues whose lag is too high because they have not noticed a deletion.
async fn report_log_starts(
    broker: &Broker,
    coordinated: &BTreeMap<u32, Places>,
    ends: &BTreeMap<TopicPartition, PartitionEnds>,
) {
    let groups = &broker.inner.groups;
    for (group, places) in coordinated.values().flatten() {
        for (at, standing) in places {
            if let Some(ends) = ends.get(at).filter(|ends| standing.is_overstated(ends)) {
                groups.trimmed(group.clone(), *at, ends.log_start).await;
            }
        }
    }
}

/// Lets the coordinators time the groups that make no progress.
async fn report_backlogs(
    broker: &Broker,
    coordinated: &BTreeMap<u32, Places>,
    ends: &BTreeMap<TopicPartition, PartitionEnds>,
) {
    let progress = |(at, standing): (&TopicPartition, &Standing)| {
        Some((*at, standing.progress(ends.get(at)?)?))
    };
    for (partition, groups) in coordinated {
        let mut backlogs = Backlogs::new();
        for (group, places) in groups {
            backlogs.insert(group.clone(), places.iter().filter_map(progress).collect());
        }
        broker.inner.groups.backlogs(*partition, backlogs).await;
    }
}

/// Returns the lag of each group in each of its topics. The tenants share `SHOWN_MAX` entries,
/// each for those with the most lag and dead letters. A partition whose end offset is unknown adds
/// nothing to the lag.
fn lags(
    image: &Image,
    coordinated: &BTreeMap<u32, Places>,
    ends: &BTreeMap<TopicPartition, PartitionEnds>,
    ages: &Ages,
) -> Vec<Lag> {
    let mut lags = Vec::new();
    for (no, groups) in coordinated {
        for (group, places) in groups {
            let places: Vec<_> = places.iter().collect();
            for of_topic in places.chunk_by(|(one, _), (next, _)| one.topic == next.topic) {
                let Some(entry) = of_topic
                    .first()
                    .and_then(|(at, _)| image.topics.get(&at.topic))
                else {
                    continue;
                };
                let group = group.clone();
                let topic = entry.name.clone();
                let mut lag = Lag {
                    coordinated_in: *no,
                    group,
                    topic,
                    records: 0,
                    complete: true,
                    paused: false,
                    open: None,
                    oldest_seconds: Some(0),
                    dead_letters: None,
                };
                for (at, standing) in of_topic {
                    add(&mut lag, standing, ends.get(at), ages);
                }
                lags.push(lag);
            }
        }
    }
    lags.sort_by_key(|lag| std::cmp::Reverse(lag.records + lag.dead_letters.unwrap_or_default()));
    pool::truncate_fairly(&mut lags, SHOWN_MAX, |lag| {
        image.tenants.of(lag.group.as_str()).map(|(name, _)| name)
    });
    lags
}

/// Adds one partition to a group's lag in its topic.
fn add(lag: &mut Lag, standing: &Standing, ends: Option<&PartitionEnds>, ages: &Ages) {
    lag.records += ends.map_or(0, |ends| standing.lag(ends));
    lag.complete &= ends.is_some();
    lag.paused |= standing.paused;
    let Some(queue) = standing.queue else { return };
    *lag.open.get_or_insert_default() += queue;
    lag.dead_letters = standing.dead_letters;
    let age = ends.and_then(|ends| match standing.oldest_job(ends) {
        Some(oldest) => ages.get(&(ends.partition, oldest)).copied(),
        None => Some(0),
    });
    lag.oldest_seconds = lag
        .oldest_seconds
        .zip(age)
        .map(|(so_far, age)| so_far.max(age));
}
