//! The measurements from one run of a benchmark workload.

use super::server::Usage;
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

/// The measurements of one connection.
#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) records: u64,
    latencies: Vec<Duration>,
}

impl Seen {
    /// Adds `records` to the count for an operation that has just completed, and stores the
    /// operation's latency, measured from `since`.
    pub(crate) fn add(&mut self, records: u64, since: Instant) {
        self.records += records;
        self.latencies.push(since.elapsed());
    }
}

/// The combined measurements of all clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    pub(crate) records: u64,
    /// Records per second.
    pub(crate) rate: f64,
    /// The median latency, in milliseconds. Depending on the workload, this is the duration of a
    /// request, the duration of a transaction, or the time from publish to consumption.
    pub(crate) p50: f64,
    pub(crate) p99: f64,
}

impl Outcome {
    pub(crate) fn of(seen: Vec<Seen>, took: Duration) -> Self {
        let records = seen.iter().map(|one| one.records).sum();
        Self::new(
            records,
            seen.into_iter().flat_map(|one| one.latencies).collect(),
            took,
        )
    }

    pub(crate) fn new(records: u64, mut latencies: Vec<Duration>, took: Duration) -> Self {
        latencies.sort_unstable();
        let at = |percent: usize| {
            latencies
                .get(latencies.len() * percent / 100)
                .map_or(0.0, |latency| latency.as_secs_f64() * 1e3)
        };
        Self {
            records,
            rate: records as f64 / took.as_secs_f64(),
            p50: at(50),
            p99: at(99),
        }
    }
}

/// The clients' measurements and the servers' resource usage.
#[derive(Clone, Debug)]
pub(crate) struct Figures {
    pub(crate) outcome: Outcome,
    /// CPU time of the busiest server, in microseconds per record.
    pub(crate) busiest_us: f64,
    /// CPU time of all servers together, in microseconds per record.
    pub(crate) all_us: f64,
    /// The write amplification: the bytes that a server wrote to disk per byte of record values,
    /// averaged over the servers.
    pub(crate) written: f64,
    /// Memory use of the server that uses the most, in MiB.
    pub(crate) memory: f64,
    /// For each thread name, the CPU time of the busiest such thread, in nanoseconds per byte of
    /// record values. It is empty except for Pubsub under a load of incompressible batches.
    pub(crate) threads: BTreeMap<String, f64>,
}

impl Figures {
    /// Computes the results from three samples of the servers' resource usage. `before` was taken
    /// before the workload, `after` at its end, and `settled` once the servers had stopped writing
    /// to disk.
    pub(crate) fn new(
        outcome: Outcome,
        value_bytes: usize,
        [before, after, settled]: [&[Usage]; 3],
    ) -> Self {
        let each = |end: &[Usage], of: fn(&Usage) -> u64| -> Vec<f64> {
            let spent = end
                .iter()
                .zip(before)
                .map(|(end, start)| of(end).saturating_sub(of(start)));
            spent
                .map(|spent| spent as f64 / outcome.records.max(1) as f64)
                .collect()
        };
        let us = each(after, |it| it.processor_us);
        let written = each(settled, |it| it.written_bytes);
        Self {
            outcome,
            busiest_us: us.iter().copied().fold(0.0, f64::max),
            all_us: us.iter().sum(),
            written: written.iter().sum::<f64>() / (written.len() * value_bytes) as f64,
            memory: after
                .iter()
                .map(|it| it.memory_mib)
                .max()
                .unwrap_or_default() as f64,
            threads: BTreeMap::new(),
        }
    }

    #[cfg(test)]
    pub(crate) fn example(rate: f64, p50: f64, p99: f64) -> Self {
        Self {
            outcome: Outcome {
                records: 1,
                rate,
                p50,
                p99,
            },
            busiest_us: 3.0,
            all_us: 4.0,
            written: 5.0,
            memory: 6.0,
            threads: BTreeMap::new(),
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            outcome: Outcome { rate, p50, p99, .. },
            all_us,
            written,
            memory,
            ..
        } = self;
        write!(
            f,
            "{rate:.0} records/s, {p50:.2} / {p99:.2} ms, {all_us:.2} µs a record, {written:.2} B written a payload \
             byte, {memory:.0} MiB"
        )
    }
}
