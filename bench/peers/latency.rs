//! Publish-to-consume latency: records are published on a fixed schedule while one consumer waits
//! for them.

use super::client::{Client, ReadOptions};
use super::figures::{Outcome, Seen};
use super::target::Target;
use super::values::Numbered;
use anyhow::{Context, ensure};
use futures::future::{try_join, try_join_all};
use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Publishers take turns, so that a slow acknowledgement does not delay the next record. Each has a
/// turn every `TURN_MS`, or every `TURN_FLOORS` latency floors if that is longer.
const TURN_MS: f64 = 32.0;
const TURN_FLOORS: f64 = 3.0;
const PUBLISHERS_MIN: u32 = 32;
/// This many connections fit the usual limit of 1,024 open files.
const PUBLISHERS_MAX: u32 = 900;
/// The delay before the first publish. It gives the consumer's first request time to reach the
/// broker before any record does.
const HEAD_START: Duration = Duration::from_millis(10);
const READ: ReadOptions = ReadOptions {
    binary: false,
    wait_ms: 5_000,
};

/// Publishes `rate` records a second to a topic with one partition, and measures when each one is
/// consumed.
///
/// # Errors
/// When a record is missing, repeated or changed.
pub(crate) async fn run(
    target: &Target,
    rate: u32,
    bytes: usize,
    time: Duration,
    floor_ms: f64,
) -> anyhow::Result<Outcome> {
    let route = &target.routes[0];
    let total = u32::try_from(time.as_millis() * u128::from(rate) / 1_000)?;
    let values = Numbered::new(bytes);
    let count = publisher_count(rate, floor_ms);
    let publishers = try_join_all((0..count).map(|_| target.client(route))).await?;
    let mut consumer = target.client(route).await?;
    consumer.subscribe().await?;
    let in_flight = RefCell::new(HashMap::new());
    let begun = Instant::now() + HEAD_START;
    let publish = async |first: u32, mut client: Client| {
        for number in (first..total).step_by(count as usize) {
            let mut since = begun + Duration::from_secs(number.into()) / rate;
            // If the publisher is early, it sleeps. Latency is then measured from the end of the
            // sleep, to exclude the timer's own delay. If a slow broker has made the publisher
            // late, latency is measured from the scheduled time.
            if Instant::now() < since {
                tokio::time::sleep_until(since.into()).await;
                since = Instant::now();
            }
            in_flight.borrow_mut().insert(u64::from(number), since);
            client.publish(0, &[values.value(number.into())]).await?;
        }
        anyhow::Ok(())
    };
    let consume = async {
        let mut cursors = route.cursors(target.records);
        let mut seen = Seen::default();
        while seen.records < u64::from(total) {
            let earlier = seen.records;
            let arrive = |_, _, value: &[u8]| {
                let since = in_flight.borrow_mut().remove(&values.number(value)?);
                seen.add(
                    1,
                    since.context("a record that was received before, or not published")?,
                );
                Ok(())
            };
            consumer.read(&mut cursors, READ, arrive).await?;
            ensure!(
                seen.records > earlier,
                "only {earlier} of {total} records arrived"
            );
        }
        Ok(seen)
    };
    let publishers = (0..)
        .zip(publishers)
        .map(|(first, client)| publish(first, client));
    let (_, seen) = try_join(try_join_all(publishers), consume).await?;
    Ok(Outcome::of(vec![seen], begun.elapsed()))
}

fn publisher_count(rate: u32, floor_ms: f64) -> u32 {
    let needed = f64::from(rate) * TURN_MS.max(TURN_FLOORS * floor_ms) / 1e3;
    (needed as u32).clamp(PUBLISHERS_MIN, PUBLISHERS_MAX)
}
