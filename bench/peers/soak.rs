//! The soak test: a long run at a fixed share of the top rate, with retention, compaction and a
//! lagging consumer. Short rounds miss whatever accumulates, such as a leak or deferred work.

use super::client::ReadOptions;
use super::drive;
use super::figures::{Outcome, Seen};
use super::level::{self, Tolerance};
use super::load::{BULK_BATCH, BULK_BYTES, Protocol, Shape, Via};
use super::paced::{self, Schedule};
use super::server::{Cluster, System};
use super::table::median;
use super::target::Target;
use anyhow::{Context, ensure};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

const SHARE_OF_TOP_RATE: f64 = 0.7;
const TOP_RATE_RUN: Duration = Duration::from_secs(10);
const BULK: Shape = Shape::Incompressible(BULK_BATCH);
/// The share of the records that update the keys of the compacted topic, and how they are sent.
const COMPACTED_SHARE: f64 = 0.02;
const KEYED_BATCH: u32 = 100;
const KEYED_CONNECTIONS: usize = 8;
const RETENTION_BYTES: u64 = 512 << 20;
/// The consumer's distance from the log end. It is beyond the brokers' cache of recent batches, and
/// within retention.
const LAG_RECORDS: u64 = RETENTION_BYTES / 2 / BULK_BYTES as u64;
const CONSUMER_PAUSE: Duration = Duration::from_millis(10);
/// Memory and disk use rise and fall with each segment, so a report has the mean of many samples.
const SAMPLING: Duration = Duration::from_secs(1);
/// The share of the offered rate that the brokers must accept.
const ACCEPTED_SHARE_MIN: f64 = 0.95;
/// How long outstanding requests may take after the end.
const DRAIN_MAX: Duration = Duration::from_secs(60);

const THROUGHPUT: Tolerance = Tolerance {
    spread: 1.1,
    drift: 1.05,
};
const LATENCY: Tolerance = Tolerance {
    spread: 3.0,
    drift: 1.5,
};
const SPACE: Tolerance = Tolerance {
    spread: 1.25,
    drift: 1.1,
};

/// One value for each report.
#[derive(Default)]
struct Series {
    mb_per_second: Vec<f64>,
    p99_ms: Vec<f64>,
    memory_mib: Vec<f64>,
    disk_mib: Vec<f64>,
}

/// What the publishers and the consumer have done.
struct Progress {
    /// The acknowledgements of both topics since the last report.
    seen: RefCell<Seen>,
    /// The log end of the topic with retention, and the consumer's next offset in it.
    log_end: Cell<u64>,
    next_offset: Cell<u64>,
}

/// Runs for `time`, and prints a line after each `interval`.
///
/// # Errors
/// Fails if a request fails, if retention overtakes the consumer, or if a series is not level.
#[expect(clippy::print_stdout, reason = "the program's product")]
pub(crate) async fn run(system: &System, time: Duration, interval: Duration) -> anyhow::Result<()> {
    let reports = u32::try_from(time.as_secs() / interval.as_secs())?;
    ensure!(
        reports as usize > level::VALUES_MIN,
        "a soak test needs more than {} reports: make it longer, or lower --report-seconds",
        level::VALUES_MIN
    );

    let cluster = Rc::new(Cluster::start(system)?);
    let create = async |settings: &[(&str, &str)]| {
        Target::create(
            system,
            cluster.clone(),
            Protocol::Http,
            1,
            Via::Leader,
            settings,
        )
        .await
    };
    let retained = create(&[("retention.bytes", RETENTION_BYTES.to_string().as_str())]).await?;
    let compacted = create(&[("cleanup.policy", "compact")]).await?;

    let top = drive::run(&retained, BULK, BULK_BYTES, TOP_RATE_RUN).await?;
    cluster.settle().await?;
    let rate = SHARE_OF_TOP_RATE * top.rate;
    println!(
        "Top rate: {:.1} MB/s. Offered: {:.1} MB/s.\n",
        megabytes(top.rate),
        megabytes(rate)
    );

    let progress = Progress {
        seen: RefCell::default(),
        log_end: Cell::new(top.records),
        next_offset: Cell::new(top.records.saturating_sub(LAG_RECORDS)),
    };
    let time = interval * reports;
    let work = async {
        tokio::try_join!(
            publish(&retained, &compacted, rate, time, &progress),
            consume(&retained, time, &progress),
            report(&cluster, interval, reports, &progress),
        )
    };
    let ((), (), series) = tokio::time::timeout(time + DRAIN_MAX, work)
        .await
        .context("timed out")??;

    let violations = series.violations(megabytes(rate));
    ensure!(
        violations.is_empty(),
        "not level: {}",
        violations.join("; ")
    );
    println!("\nAll four series are level after the first third.");
    Ok(())
}

fn megabytes(records: f64) -> f64 {
    records * BULK_BYTES as f64 / 1e6
}

async fn publish(
    retained: &Target,
    compacted: &Target,
    rate: f64,
    time: Duration,
    progress: &Progress,
) -> anyhow::Result<()> {
    let bulk = drive::connect(retained, BULK, BULK_BYTES).await?;
    let mut keyed = Vec::new();
    for _ in 0..KEYED_CONNECTIONS {
        keyed.extend(drive::connect(compacted, Shape::Spread(KEYED_BATCH), BULK_BYTES).await?);
    }

    let start = Instant::now();
    let schedule = |share: f64, records_per_request| Schedule {
        records_per_second: share * rate,
        records_per_request,
        start,
        end: start + time,
    };
    let count = |records, due| progress.seen.borrow_mut().add(records, due);
    let count_bulk = |records, due| {
        count(records, due);
        progress.log_end.update(|end| end + records);
    };
    tokio::try_join!(
        paced::run(
            bulk,
            schedule(1.0 - COMPACTED_SHARE, BULK_BATCH),
            &count_bulk
        ),
        paced::run(keyed, schedule(COMPACTED_SHARE, KEYED_BATCH), &count),
    )?;
    Ok(())
}

async fn consume(target: &Target, time: Duration, progress: &Progress) -> anyhow::Result<()> {
    let route = &target.routes[0];
    let mut client = target.client(route).await?;
    let mut cursors = route.cursors(progress.next_offset.get());
    let options = ReadOptions {
        binary: true,
        wait_ms: 0,
    };
    let started = Instant::now();
    while started.elapsed() < time {
        if progress.lag() <= LAG_RECORDS {
            tokio::time::sleep(CONSUMER_PAUSE).await;
            continue;
        }
        let read = client.read(&mut cursors, options, |_, _, _| Ok(())).await;
        read.with_context(|| format!("consume with a lag of {} records", progress.lag()))?;
        progress.next_offset.set(cursors[0].next_offset);
    }
    Ok(())
}

#[expect(clippy::print_stdout, reason = "the program's product")]
async fn report(
    cluster: &Cluster,
    interval: Duration,
    reports: u32,
    progress: &Progress,
) -> anyhow::Result<Series> {
    println!(
        "| minute | MB/s | publish p99, ms | memory of all brokers, MiB | disk of all brokers, MiB | lag, records |"
    );
    println!("|---|---|---|---|---|---|");
    let samples = interval.as_secs() / SAMPLING.as_secs();
    let mut ticks = tokio::time::interval_at((Instant::now() + SAMPLING).into(), SAMPLING);
    let mut series = Series::default();
    for number in 1..=reports {
        let since = Instant::now();
        let mut memory_mib = 0.0;
        let mut disk_mib = 0.0;
        for _ in 0..samples {
            ticks.tick().await;
            let memory: u64 = cluster.usage()?.iter().map(|usage| usage.memory_mib).sum();
            memory_mib += memory as f64 / samples as f64;
            disk_mib += (cluster.disk_bytes() >> 20) as f64 / samples as f64;
        }

        let Outcome { rate, p99, .. } = Outcome::of(vec![progress.seen.take()], since.elapsed());
        println!(
            "| {:.1} | {:.1} | {p99:.1} | {memory_mib:.0} | {disk_mib:.0} | {} |",
            (interval * number).as_secs_f64() / 60.0,
            megabytes(rate),
            progress.lag(),
        );
        series.mb_per_second.push(megabytes(rate));
        series.p99_ms.push(p99);
        series.memory_mib.push(memory_mib);
        series.disk_mib.push(disk_mib);
    }
    Ok(series)
}

impl Progress {
    fn lag(&self) -> u64 {
        self.log_end.get().saturating_sub(self.next_offset.get())
    }
}

impl Series {
    fn violations(&self, offered_mb_per_second: f64) -> Vec<String> {
        let checks = [
            ("throughput", &self.mb_per_second, THROUGHPUT),
            ("p99", &self.p99_ms, LATENCY),
            ("memory", &self.memory_mib, SPACE),
            ("disk use", &self.disk_mib, SPACE),
        ];
        let mut violations: Vec<String> = checks
            .into_iter()
            .filter_map(|(name, series, tolerance)| {
                Some(format!("{name} {}", level::violation(series, tolerance)?))
            })
            .collect();

        // Overloaded brokers also have a level throughput.
        let accepted = median(level::after_warm_up(&self.mb_per_second).to_vec());
        if accepted < ACCEPTED_SHARE_MIN * offered_mb_per_second {
            violations.push(format!(
                "the brokers accepted {accepted:.1} of {offered_mb_per_second:.1} MB/s"
            ));
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_throughput_below_the_offered_rate_fails() {
        let series = Series {
            mb_per_second: vec![50.0; 6],
            p99_ms: vec![20.0; 6],
            memory_mib: vec![300.0; 6],
            disk_mib: vec![1_600.0; 6],
        };
        assert!(series.violations(51.0).is_empty());
        assert_eq!(
            series.violations(60.0),
            ["the brokers accepted 50.0 of 60.0 MB/s"]
        );
    }
}
