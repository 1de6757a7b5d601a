//! Publishes batches at a fixed rate, whereas [`super::drive`] publishes as fast as it can.

use super::drive::Connection;
use anyhow::{Context, ensure};
use futures::future::try_join_all;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// When requests are due.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    pub(crate) records_per_second: f64,
    pub(crate) records_per_request: u32,
    pub(crate) start: Instant,
    pub(crate) end: Instant,
}

impl Schedule {
    fn due(&self, request: usize) -> Instant {
        let records = request as f64 * f64::from(self.records_per_request);
        self.start + Duration::from_secs_f64(records / self.records_per_second)
    }
}

/// Sends the requests of `schedule` on the connections in turn. Calls `acknowledged` for each, with
/// the number of its records and the time when it was due. Requests that a slow broker has delayed
/// past the end of the schedule are not sent.
///
/// # Errors
/// Fails if a request is rejected.
pub(crate) async fn run(
    connections: Vec<Connection>,
    schedule: Schedule,
    acknowledged: &dyn Fn(u64, Instant),
) -> anyhow::Result<()> {
    let count = connections.len();
    let publishers = connections
        .into_iter()
        .enumerate()
        .map(|(index, connection)| {
            let due = move |number: u32| schedule.due(number as usize * count + index);
            publish(connection, due, schedule.end, acknowledged)
        });
    try_join_all(publishers).await?;
    Ok(())
}

async fn publish(
    connection: Connection,
    due: impl Fn(u32) -> Instant,
    end: Instant,
    acknowledged: &dyn Fn(u64, Instant),
) -> anyhow::Result<()> {
    let Connection {
        mut stream,
        mut wire,
        in_flight: mut idle,
    } = connection;
    let mut next = 0;
    let mut waiting: HashMap<u32, u32> = HashMap::new();
    let mut input = Vec::with_capacity(64 << 10);
    let mut out = Vec::new();
    loop {
        let now = Instant::now();
        while now < end && due(next) <= now {
            let records = wire.request(next, idle, &mut out);
            if records == 0 {
                break;
            }
            waiting.insert(next, records);
            idle -= records;
            next += 1;
        }
        stream.write_all(&out).await?;
        out.clear();

        let finished = due(next).max(now) >= end;
        if finished && waiting.is_empty() {
            return Ok(());
        }
        // A request that is due and was not sent waits for a response, not for the clock.
        let early = !finished && due(next) > now;
        tokio::select! {
            () = tokio::time::sleep_until(due(next).into()), if early => continue,
            bytes = stream.read_buf(&mut input) => ensure!(bytes? > 0, "the server closed the connection"),
        }

        let mut parsed = 0;
        while let Some(answer) = wire.answer(&input[parsed..])? {
            parsed += answer.bytes;
            if let Some(number) = answer.number {
                let records = waiting
                    .remove(&number)
                    .context("a response without a request")?;
                acknowledged(records.into(), due(number));
                idle += records;
            }
        }
        input.drain(..parsed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_spaced_by_their_records() {
        let start = Instant::now();
        let schedule = Schedule {
            records_per_second: 800.0,
            records_per_request: 200,
            start,
            end: start,
        };
        assert_eq!(schedule.due(0), start);
        assert_eq!(schedule.due(6), start + Duration::from_millis(1_500));
    }
}
