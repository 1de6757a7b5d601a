//! The catch-up benchmark. Readers read a backlog of records from the beginning, and verify the
//! offset and every byte of each value.

use super::client::{Client, ReadOptions};
use super::figures::{Outcome, Seen};
use super::load::Backlog;
use super::target::{Route, Target};
use super::values::Numbered;
use anyhow::ensure;
use futures::future::try_join_all;
use std::time::{Duration, Instant};

/// The number of concurrent readers. Each reader reads the whole topic, and has one connection to
/// each broker that serves the topic.
const READERS: usize = 4;
/// The number of connections to each broker that publish the backlog.
const PUBLISHERS: usize = 16;
/// How long a read waits for records, in milliseconds. A read from a follower may have to wait,
/// because the follower can learn of a commit after the publisher has received its acknowledgement.
const WAIT_MS: i32 = 5_000;

/// Returns the number that is encoded in the test record at this partition and offset.
fn number(partition: u32, offset: u64) -> u64 {
    u64::from(partition) << 40 | offset
}

/// Publishes the backlog of records. Each value encodes the offset at which it must be stored. To
/// keep the values in that order, each partition has only one batch in flight.
pub(crate) async fn fill(target: &Target, backlog: Backlog, bytes: usize) -> anyhow::Result<()> {
    let values = Numbered::new(bytes);
    let publish = async |route: &Route, partitions: &[u32]| {
        let mut client = target.client(route).await?;
        for first in (0..backlog.records).step_by(usize::try_from(backlog.batch)?) {
            for &partition in partitions {
                let offsets = first..first + backlog.batch;
                let batch: Vec<_> = offsets
                    .map(|offset| values.value(number(partition, offset)))
                    .collect();
                client.publish(partition, &batch).await?;
            }
        }
        anyhow::Ok(())
    };
    let shares = target.routes.iter().flat_map(|route| {
        route
            .partitions
            .chunks(route.partitions.len().div_ceil(PUBLISHERS))
            .map(move |share| (route, share))
    });
    try_join_all(shares.map(|(route, share)| publish(route, share))).await?;
    Ok(())
}

/// Reads the whole backlog repeatedly until `time` has elapsed. A pass that is in progress at that
/// moment still runs to the end.
///
/// # Errors
/// Fails if a record is missing, duplicated, out of order or changed.
pub(crate) async fn run(
    target: &Target,
    backlog: Backlog,
    bytes: usize,
    time: Duration,
) -> anyhow::Result<Outcome> {
    let values = Numbered::new(bytes);
    let begun = Instant::now();
    let read = async |route: &Route| {
        let mut client = target.client(route).await?;
        let mut seen = Seen::default();
        while seen.records == 0 || begun.elapsed() < time {
            pass(&mut client, route, backlog, &values, &mut seen).await?;
        }
        anyhow::Ok(seen)
    };
    let seen = try_join_all((0..READERS).flat_map(|_| &target.routes).map(read)).await?;
    Ok(Outcome::of(seen, begun.elapsed()))
}

/// Reads each partition in `route` once, from the first record to the last. A route is a broker
/// together with the partitions that are read from it.
async fn pass(
    client: &mut Client,
    route: &Route,
    backlog: Backlog,
    values: &Numbered,
    seen: &mut Seen,
) -> anyhow::Result<()> {
    let options = ReadOptions {
        binary: backlog.binary,
        wait_ms: WAIT_MS,
    };
    let mut cursors = route.cursors(0);
    while let Some(&first) = cursors.first() {
        let since = Instant::now();
        let mut records = 0;
        let check = |partition, offset, value: &[u8]| {
            ensure!(offset < backlog.records, "a record that was not published");
            ensure!(
                values.number(value)? == number(partition, offset),
                "the value of another record"
            );
            records += 1;
            Ok(())
        };
        client.read(&mut cursors, options, check).await?;
        ensure!(
            records > 0,
            "partition {} returned no records at offset {} of {}",
            first.partition,
            first.next_offset,
            backlog.records
        );
        seen.add(records, since);
        cursors.retain(|cursor| cursor.next_offset < backlog.records);
    }
    Ok(())
}
