//! The bulk publisher of the mixed load. It publishes to another topic of the same leader, while
//! [`super::latency`] measures small records.

use super::drive;
use super::load::{BULK_BATCH, BULK_BYTES, Shape, Via};
use super::paced::{self, Schedule};
use super::server::Kind;
use super::target::Target;
use anyhow::bail;
use std::cell::Cell;
use std::time::{Duration, Instant};

const SHAPE: Shape = Shape::Incompressible(BULK_BATCH);
/// The cluster chooses leaders, so topics are created until one has the right leader.
const TOPICS_MAX: u32 = 30;
/// The top rate is measured after `PRIMING`, because the first batches on a topic are slower.
const PRIMING: Duration = Duration::from_millis(500);
const TOP_RATE_RUN: Duration = Duration::from_secs(2);
const SHARE_OF_TOP_RATE: f64 = 0.5;

pub(crate) struct Bulk {
    target: Target,
    /// Records per second of this publisher alone, without pacing.
    top_rate: f64,
    records: Cell<u64>,
}

impl Bulk {
    /// Creates a topic that has the same leader as `neighbor`, and measures its top rate.
    pub(crate) async fn prepare(neighbor: &Target) -> anyhow::Result<Self> {
        let target = topic_with_leader_of(neighbor).await?;
        let priming = drive::run(&target, SHAPE, BULK_BYTES, PRIMING).await?;
        let top = drive::run(&target, SHAPE, BULK_BYTES, TOP_RATE_RUN).await?;
        target.cluster.settle().await?;
        Ok(Self {
            target,
            top_rate: top.rate,
            records: Cell::new(priming.records + top.records),
        })
    }

    /// Returns the size of all values that were published.
    pub(crate) fn payload_bytes(&self) -> u64 {
        self.records.get() * BULK_BYTES as u64
    }

    /// Publishes at half the top rate, and logs the rate that it reached.
    pub(crate) async fn run(&self, time: Duration) -> anyhow::Result<()> {
        let connections = drive::connect(&self.target, SHAPE, BULK_BYTES).await?;
        let earlier = self.payload_bytes();
        let start = Instant::now();
        let schedule = Schedule {
            records_per_second: SHARE_OF_TOP_RATE * self.top_rate,
            records_per_request: BULK_BATCH,
            start,
            end: start + time,
        };
        paced::run(connections, schedule, &|records, _| {
            self.records.update(|sum| sum + records)
        })
        .await?;

        eprintln!(
            "{}: the bulk publisher sent {:.1} MB/s; its top rate is {:.1} MB/s",
            self.target.system.name,
            (self.payload_bytes() - earlier) as f64 / 1e6 / time.as_secs_f64(),
            self.top_rate * BULK_BYTES as f64 / 1e6,
        );
        Ok(())
    }
}

/// Gives all builds of Pubsub the lowest of their top rates. The rates are noisy, and the build
/// with more bulk traffic would seem slower.
pub(crate) fn equalize<'a>(all: impl Iterator<Item = &'a mut Bulk>) {
    let builds: Vec<_> = all
        .filter(|it| matches!(it.target.system.kind, Kind::Pubsub))
        .collect();
    let lowest = builds.iter().map(|it| it.top_rate).fold(f64::MAX, f64::min);
    for bulk in builds {
        bulk.top_rate = lowest;
    }
}

async fn topic_with_leader_of(neighbor: &Target) -> anyhow::Result<Target> {
    let leader = &neighbor.routes[0].address;
    for _ in 0..TOPICS_MAX {
        let cluster = neighbor.cluster.clone();
        let target = Target::create(
            &neighbor.system,
            cluster,
            neighbor.protocol,
            1,
            Via::Leader,
            &[],
        )
        .await?;
        if target.routes[0].address == *leader {
            return Ok(target);
        }
    }
    bail!("none of {TOPICS_MAX} new topics is led by {leader}")
}
