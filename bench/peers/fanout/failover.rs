//! Kills the broker of many keyed streams under load, while stalled readers occupy the other two
//! brokers. Afterwards, each stream's records are compared with the log.

mod history;
mod readers;

use super::api::Api;
use super::audience::TIMEOUT;
use super::keyed::{Load, SETTLING};
use super::publisher::key;
use super::report::{Figure, Report, p99_ms};
use super::servers;
use crate::server::{System, until};
use crate::target::Target;
use anyhow::{Context, bail, ensure};
use history::{Faults, History, Record};
use readers::Followers;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The brokers, by index. The publisher uses the first survivor.
const VICTIM: usize = 0;
const SURVIVORS: [usize; 2] = [1, 2];

/// Records that no keyed stream receives. Their 2 MiB are several times what the kernel and a
/// broker buffer for a connection, so they stall a reader at any publish rate.
const FILLER_KEY: &str = "filler";
const FILLER_RECORDS: usize = 128;
const FILLER_BYTES: usize = 16 << 10;
/// The time for the brokers to fill the buffers of the stalled readers.
const STALLING: Duration = Duration::from_secs(3);

/// When the steps of a run took place.
struct Timeline {
    start: Instant,
    without_stalled: Range<Instant>,
    with_stalled: Range<Instant>,
    killed_at: Instant,
}

pub(super) async fn run(
    system: &System,
    load: Load,
    stalled_readers: usize,
    report: &mut Report,
) -> anyhow::Result<()> {
    let target = servers::replicated(system).await?;
    let victim = target.cluster.address(VICTIM);
    let survivors = SURVIVORS.map(|index| target.cluster.address(index));

    // Nothing is published before all streams have started, so each must receive its whole key.
    let followers =
        Followers::open(&target.topic, load.streams, &victim, survivors.clone()).await?;
    let started = followers.wait(TIMEOUT, |_, it| it.is_started).await;
    ensure!(started, "a stream received no event id");

    let start = Instant::now();
    let publisher = load.publish(&target, SURVIVORS[0], start)?;
    let without_stalled = measuring(load.time).await;

    let stalled = readers::stalled(&target.topic, stalled_readers, &survivors).await?;
    timeout(TIMEOUT, publish_filler(&survivors[0], &target.topic))
        .await
        .context("a publish timed out")??;
    sleep(STALLING).await;
    let with_stalled = measuring(load.time).await;

    if let Some(error) = followers.error() {
        bail!("a stream was disconnected before the kill: {error}");
    }
    let killed_at = Instant::now();
    target.cluster.kill(VICTIM)?;

    // Streams that do not resume or that miss records show in the figures.
    followers
        .wait(TIMEOUT, |_, it| it.resumed_at.is_some())
        .await;
    sleep(load.time).await;
    let published = publisher.stop().await?;
    sleep(SETTLING).await;

    let log = until(async || read_log(&target, load.streams).await).await?;
    let is_complete = |index: usize, it: &History| it.deliveries.len() >= log[index].len();
    followers.wait(TIMEOUT, is_complete).await;
    // A duplicate could follow the last record.
    sleep(SETTLING).await;
    let histories = followers.close().await;
    drop(stalled);

    let timeline = Timeline {
        start,
        without_stalled,
        with_stalled,
        killed_at,
    };
    report_resumption(&timeline, &histories, report);
    report_faults(&histories, &log, report);
    report.add(Figure::count(
        "Failover: failed publishes",
        published.failures,
    ));
    report_latency(&timeline, &histories, stalled_readers, report);

    let logged: usize = log.iter().map(BTreeSet::len).sum();
    let acknowledged = published.latencies.len();
    ensure!(
        acknowledged > 0 && logged >= acknowledged,
        "{acknowledged} records were acknowledged, and the log has {logged}"
    );
    Ok(())
}

/// Waits for `time`, and returns that interval. Pauses before and after it keep other steps from
/// affecting its records.
async fn measuring(time: Duration) -> Range<Instant> {
    let start = Instant::now() + SETTLING;
    sleep(SETTLING + time + SETTLING).await;
    start..start + time
}

async fn publish_filler(address: &str, topic: &str) -> anyhow::Result<()> {
    let api = Api::open(address).await?;
    let value = "x".repeat(FILLER_BYTES);
    for _ in 0..FILLER_RECORDS {
        api.publish(topic, Some(FILLER_KEY), &value).await?;
    }
    Ok(())
}

/// Reads the whole topic without a filter, and returns its records by the index of their key.
async fn read_log(target: &Target, keys: usize) -> anyhow::Result<Vec<BTreeSet<Record>>> {
    let api = Api::open(&target.cluster.address(SURVIVORS[0])).await?;
    let indexes: HashMap<String, usize> = (0..keys).map(|index| (key(index), index)).collect();
    let mut log = vec![BTreeSet::new(); keys];

    for partition in 0..target.partitions {
        let mut next: u64 = 0;
        loop {
            let path = format!(
                "/topics/{}/records?partition={partition}&from={next}&max_records=1000",
                target.topic
            );
            let page = api.get(&path).await?;

            for record in page["records"].as_array().context("no records")? {
                ensure!(record["offset"] == next, "{path} skips offset {next}");
                next += 1;
                if let Some(&index) = record["key"].as_str().and_then(|key| indexes.get(key)) {
                    log[index].insert(Record::parse(record)?);
                }
            }
            if next
                >= page["high_watermark"]
                    .as_u64()
                    .context("no high watermark")?
            {
                break;
            }
        }
    }
    Ok(log)
}

fn report_resumption(timeline: &Timeline, histories: &[History], report: &mut Report) {
    let seconds = |history: &History| match history.caught_up_at(timeline.start) {
        Some(at) => at.duration_since(timeline.killed_at).as_secs_f64(),
        None => f64::INFINITY,
    };
    let slowest = histories.iter().map(seconds).fold(0.0, f64::max);

    let stranded = histories.iter().find(|it| it.resumed_at.is_none());
    if let Some(error) = stranded.and_then(|it| it.last_error.as_ref()) {
        eprintln!("a stream did not resume: {error:#}");
    }

    let name = format!(
        "Failover: time until all {} keyed streams have resumed and caught up, s",
        histories.len()
    );
    report.add(Figure::new(name, slowest).at_most(30.0));
}

fn report_faults(histories: &[History], log: &[BTreeSet<Record>], report: &mut Report) {
    let mut faults = Faults::default();
    for (history, logged) in histories.iter().zip(log) {
        faults.add(history, logged);
    }

    let records: usize = log.iter().map(BTreeSet::len).sum();
    report.add(Figure::count(
        "Failover: records compared with the log",
        records,
    ));
    for (name, count) in [
        ("Failover: missing records", faults.gaps),
        ("Failover: duplicates", faults.duplicates),
        (
            "Failover: records out of order or of another key",
            faults.misplaced,
        ),
    ] {
        report.add(Figure::count(name, count).at_most(0.0));
    }
}

fn report_latency(timeline: &Timeline, histories: &[History], stalled: usize, report: &mut Report) {
    let p99 = |is_measured: &dyn Fn(Instant) -> bool| {
        let deliveries = histories.iter().flat_map(|history| &history.deliveries);
        let latencies = deliveries.filter_map(|(record, arrived)| {
            let due = timeline.start + record.due;
            is_measured(due).then(|| arrived.duration_since(due))
        });
        p99_ms(latencies.collect())
    };

    let between = timeline.without_stalled.end..timeline.with_stalled.start;
    for (when, ms) in [
        (
            "without stalled readers".to_owned(),
            p99(&|due| timeline.without_stalled.contains(&due)),
        ),
        (
            format!("while {stalled} readers connect and stall"),
            p99(&|due| between.contains(&due)),
        ),
        (
            format!("with {stalled} stalled readers"),
            p99(&|due| timeline.with_stalled.contains(&due)),
        ),
        (
            "after the kill".to_owned(),
            p99(&|due| due >= timeline.killed_at),
        ),
    ] {
        report.add(Figure::new(format!("Delivery p99 {when}, ms"), ms));
    }
}
